//! Connects to the members of a cluster as their client.

use crate::proto::etcdserverpb as pb;
use crate::proto::etcdserverpb::auth_client::AuthClient;
use crate::rpc::status::Error;
use crate::tls::stream::TlsStream;
use crate::tls::{Caller, Pair, Suites, Trust, explain};
use http::Uri;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};

/// What the flags say; a text that is not given is empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reach {
    /// What their names begin with.
    pub(crate) prefix: &'static str,
    pub(crate) cacert: String,
    pub(crate) cert: String,
    pub(crate) key: String,
    pub(crate) user: String,
    pub(crate) password: String,
    pub(crate) trusts_anybody: bool,
    /// TLS also where nothing else asks for it.
    pub(crate) is_secured: bool,
    pub(crate) dial_timeout: Duration,
    /// Time between two pings, and for the answer.
    pub(crate) pings: Option<(Duration, Duration)>,
}

/// A connection that shows who asks.
pub(crate) type Called = InterceptedService<Channel, Shown>;

/// Adds a user's token to each request.
#[derive(Clone)]
pub(crate) struct Shown(Option<AsciiMetadataValue>);

impl Interceptor for Shown {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &self.0 {
            request.metadata_mut().insert("token", token.clone());
        }
        Ok(request)
    }
}

/// A user and his password.
fn user(Reach { prefix, user, password, .. }: &Reach) -> Result<Option<(String, String)>, String> {
    match user.split_once(':') {
        _ if user.is_empty() => Ok(None),
        Some((name, inside)) if password.is_empty() => Ok(Some((name.to_owned(), inside.to_owned()))),
        _ if !password.is_empty() => Ok(Some((user.to_owned(), password.to_owned()))),
        _ => Err(format!(
            "--{prefix}user needs a password: --{prefix}user=name:password, or --{prefix}password"
        )),
    }
}

/// Connects to members.
pub(crate) struct Calling {
    user: Option<(String, String)>,
    caller: Caller,
    /// Of endpoints that name none.
    scheme: &'static str,
    dial_timeout: Duration,
    pings: Option<(Duration, Duration)>,
    /// Why TLS ended last: whoever is turned away for want of a certificate learns it only when the connection stands.
    ended: Ended,
}

type Ended = Arc<Mutex<Option<String>>>;

impl Calling {
    pub(crate) fn of(reach: &Reach, endpoints: &str) -> Result<Calling, String> {
        let file = |name: &String| Some(name).filter(|file| !file.is_empty()).map(PathBuf::from);
        let own = match (file(&reach.cert), file(&reach.key)) {
            (Some(cert), Some(key)) => Some(Pair { cert, key }),
            (None, None) => None,
            _ => return Err(format!("--{0}cert and --{0}key must both be given", reach.prefix)),
        };
        let trust = match file(&reach.cacert) {
            _ if reach.trusts_anybody => Trust::Anybody,
            Some(ca) => Trust::File(ca),
            None => Trust::System,
        };
        let scheme =
            if own.is_none() && trust == Trust::System && !reach.is_secured { "http" } else { "https" };
        // without a certificate of anybody there may be no authorities on this system, and no need for them
        let trust = if scheme == "http" && !endpoints.contains("https://") { Trust::Anybody } else { trust };
        let suites = Suites { names: Vec::new(), tls12: true, tls13: true };
        let caller = Caller::new(&trust, own.as_ref(), &suites, &[b"h2"])?;
        Ok(Calling {
            user: user(reach)?,
            caller,
            scheme,
            dial_timeout: reach.dial_timeout,
            pings: reach.pings,
            ended: Ended::default(),
        })
    }

    /// An endpoint as a URL.
    pub(crate) fn url_of(&self, endpoint: &str) -> Result<String, String> {
        let url = if endpoint.contains("://") {
            endpoint.to_owned()
        } else {
            format!("{}://{endpoint}", self.scheme)
        };
        match Endpoint::from_shared(url.clone()) {
            Ok(_) => Ok(url),
            Err(error) => Err(format!("{endpoint}: {error}")),
        }
    }

    /// Connects, or says in words why that is not possible.
    pub(crate) async fn connect(&self, url: &str) -> Result<Called, String> {
        let channel = self.channel(url).await?;
        let token = match &self.user {
            None => None,
            Some((name, password)) => self.token(channel.clone(), name, password).await?,
        };
        Ok(InterceptedService::new(channel, Shown(token)))
    }

    /// A token for the user; none where users are turned off.
    async fn token(
        &self,
        channel: Channel,
        name: &str,
        password: &str,
    ) -> Result<Option<AsciiMetadataValue>, String> {
        let request = pb::AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
        match AuthClient::new(channel).authenticate(request).await {
            Ok(answer) => {
                answer.into_inner().token.parse().map(Some).map_err(|_| "the token is unreadable".to_owned())
            }
            Err(status) if status.message() == Error::AuthNotEnabled.text() => Ok(None),
            Err(status) => Err(self.status_text(&status)),
        }
    }

    async fn channel(&self, url: &str) -> Result<Channel, String> {
        let endpoint = Endpoint::from_shared(url.to_owned()).map_err(|error| format!("{url}: {error}"))?;
        let (caller, ended) = (self.caller.clone(), Arc::clone(&self.ended));
        let dial = tower::service_fn(move |uri: Uri| {
            let (caller, ended) = (caller.clone(), Arc::clone(&ended));
            async move { dial(&uri, &caller, ended).await.map(TokioIo::new) }
        });
        let mut endpoint = endpoint.connect_timeout(self.dial_timeout);
        if let Some((every, timeout)) = self.pings {
            endpoint = endpoint.http2_keep_alive_interval(every).keep_alive_timeout(timeout);
        }
        endpoint.connect_with_connector(dial).await.map_err(|error| {
            // the last cause is the system's word
            let mut cause: &dyn std::error::Error = &error;
            while let Some(deeper) = cause.source() {
                cause = deeper;
            }
            format!("cannot connect to {}: {cause}", endpoint.uri())
        })
    }

    /// The same with its code.
    pub(crate) fn status_text(&self, status: &Status) -> String {
        format!("{} ({:?})", self.reason(status), status.code())
    }

    /// What a request was answered, or why the connection ended under it.
    pub(crate) fn reason(&self, status: &Status) -> String {
        self.ended.lock().take().unwrap_or_else(|| status.message().to_owned())
    }
}

async fn dial(uri: &Uri, caller: &Caller, ended: Ended) -> io::Result<Dialed> {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_secured = uri.scheme_str() == Some("https");
    let port = uri.port_u16().unwrap_or(if is_secured { 443 } else { 80 });
    let socket = TcpStream::connect((host, port)).await?;
    socket.set_nodelay(true)?;
    if !is_secured {
        return Ok(Dialed::Plain(socket));
    }
    let mut stream = TlsStream::new(socket, caller.begin(host).map_err(io::Error::other)?);
    stream.shake_hands().await.map_err(|error| explained(&error).map_or(error, io::Error::other))?;
    Ok(Dialed::Secured(Box::new(stream), ended))
}

fn explained(error: &io::Error) -> Option<String> {
    error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()).map(explain)
}

/// A connection to a member.
enum Dialed {
    Plain(TcpStream),
    Secured(Box<TlsStream<TcpStream>>, Ended),
}

/// Keeps why TLS ended.
fn told<T>(polled: Poll<io::Result<T>>, ended: &Ended) -> Poll<io::Result<T>> {
    if let Poll::Ready(Err(error)) = &polled
        && let Some(why) = explained(error)
    {
        *ended.lock() = Some(why);
    }
    polled
}

impl AsyncRead for Dialed {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Dialed::Plain(stream) => Pin::new(stream).poll_read(cx, buf),
            Dialed::Secured(stream, ended) => told(Pin::new(stream).poll_read(cx, buf), ended),
        }
    }
}

impl AsyncWrite for Dialed {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Dialed::Plain(stream) => Pin::new(stream).poll_write(cx, bytes),
            Dialed::Secured(stream, ended) => told(Pin::new(stream).poll_write(cx, bytes), ended),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Dialed::Plain(stream) => Pin::new(stream).poll_flush(cx),
            Dialed::Secured(stream, ended) => told(Pin::new(stream).poll_flush(cx), ended),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Dialed::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            Dialed::Secured(stream, _) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}
