//! How commands reach members: by the flags, variables and URLs that etcdctl has.

use super::args::{ArgumentKind, Arguments, Flag};
use super::{FAILED, Failure};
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

static CACERT: Flag = Flag::new(
    "cacert",
    ArgumentKind::Text,
    "",
    "verify certificates of TLS-enabled secure servers using this CA bundle",
);
static CERT: Flag =
    Flag::new("cert", ArgumentKind::Text, "", "identify secure client using this TLS certificate file");
static KEY: Flag = Flag::new("key", ArgumentKind::Text, "", "identify secure client using this TLS key file");
static SKIP_VERIFY: Flag = Flag::new(
    "insecure-skip-tls-verify",
    ArgumentKind::Bool,
    "false",
    "skip server certificate verification; anybody could answer then",
);

static USER: Flag =
    Flag::new("user", ArgumentKind::Text, "", "username[:password] where users are turned on");
static PASSWORD: Flag =
    Flag::new("password", ArgumentKind::Text, "", "password, if --user is given without one");

/// The flags of all commands that ask members.
pub(super) static HOW_TO_CALL: [&Flag; 6] = [&CACERT, &CERT, &KEY, &SKIP_VERIFY, &USER, &PASSWORD];

/// A connection that shows who asks.
pub(super) type Called = InterceptedService<Channel, Shown>;

/// Adds a user's token to each request.
#[derive(Clone)]
pub(super) struct Shown(Option<AsciiMetadataValue>);

impl Interceptor for Shown {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &self.0 {
            request.metadata_mut().insert("token", token.clone());
        }
        Ok(request)
    }
}

/// A user and his password.
fn user(user: &str, password: &str) -> Result<Option<(String, String)>, Failure> {
    match user.split_once(':') {
        _ if user.is_empty() => Ok(None),
        Some((name, inside)) if password.is_empty() => Ok(Some((name.to_owned(), inside.to_owned()))),
        _ if !password.is_empty() => Ok(Some((user.to_owned(), password.to_owned()))),
        _ => Err(Failure::new(FAILED, "--user needs a password: --user=name:password, or --password")),
    }
}

/// Connects to members.
pub(super) struct Calling {
    user: Option<(String, String)>,
    caller: Caller,
    /// Of endpoints that name none.
    scheme: &'static str,
    dial_timeout: Duration,
    /// Why TLS ended last: whoever is turned away for want of a certificate learns it only when the connection stands.
    ended: Ended,
}

type Ended = Arc<Mutex<Option<String>>>;

impl Calling {
    pub(super) fn new(arguments: &Arguments) -> Result<Calling, Failure> {
        Calling::by(arguments, "", arguments.text("endpoints"))
    }

    /// The same by the flags that begin with `prefix`, where they are given.
    pub(super) fn by(arguments: &Arguments, prefix: &str, endpoints: &str) -> Result<Calling, Failure> {
        let own_text =
            |name: &str| Some(arguments.text(&format!("{prefix}{name}"))).filter(|text| !text.is_empty());
        let text = |name| own_text(name).unwrap_or(arguments.text(name));
        let password = if own_text("user").is_some() {
            own_text("password").unwrap_or_default()
        } else {
            text("password")
        };
        let file = |name| Some(text(name)).filter(|file| !file.is_empty()).map(PathBuf::from);
        let own = match (file("cert"), file("key")) {
            (Some(cert), Some(key)) => Some(Pair { cert, key }),
            (None, None) => None,
            _ => return Err(Failure::new(FAILED, "--cert and --key must both be given")),
        };
        let trust = match file("cacert") {
            _ if arguments.boolean("insecure-skip-tls-verify") => Trust::Anybody,
            Some(ca) => Trust::File(ca),
            None => Trust::System,
        };
        let scheme = if own.is_none() && trust == Trust::System { "http" } else { "https" };
        // without a certificate of anybody there may be no authorities on this system, and no need for them
        let trust = if scheme == "http" && !endpoints.contains("https://") { Trust::Anybody } else { trust };
        let suites = Suites { names: Vec::new(), tls12: true, tls13: true };
        let caller = Caller::new(&trust, own.as_ref(), &suites, &[b"h2"]);
        let caller = caller.map_err(|error| Failure::new(FAILED, error))?;
        let dial_timeout = arguments.duration("dial-timeout");
        Ok(Calling {
            user: user(text("user"), password)?,
            caller,
            scheme,
            dial_timeout,
            ended: Ended::default(),
        })
    }

    /// An endpoint as a URL.
    pub(super) fn url(&self, endpoint: &str) -> Result<String, Failure> {
        let url = if endpoint.contains("://") {
            endpoint.to_owned()
        } else {
            format!("{}://{endpoint}", self.scheme)
        };
        match Endpoint::from_shared(url.clone()) {
            Ok(_) => Ok(url),
            Err(error) => Err(Failure::new(FAILED, format!("--endpoints: {endpoint}: {error}"))),
        }
    }

    /// Connects, or says in words why that is not possible.
    pub(super) async fn connect(&self, url: &str) -> Result<Called, String> {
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
        let endpoint = endpoint.connect_timeout(self.dial_timeout);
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
    pub(super) fn status_text(&self, status: &Status) -> String {
        format!("{} ({:?})", self.reason(status), status.code())
    }

    /// What a request was answered, or why the connection ended under it.
    pub(super) fn reason(&self, status: &Status) -> String {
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
