//! The door of a serving thread: tells gRPC from HTTP, checks metadata and deadline, finds the service.
//!
//! ```text
//! request ─┬─ Range, Put, Txn over HTTP/2 ───────────────────────────────────────────> hot
//!          ├─ gRPC over HTTP/2 ─ headers (`early`) ─ method known? ─ metadata ─ who asks (`identity`) ─> service ─> body
//!          └─ anything else ──────────────────────────────────────────────────────> HTTP router
//!                                       the JSON gateway comes back from there, as gRPC
//! ```
//!
//! Rules kept here: what gRPC itself answers is answered in the words of Go's gRPC, which etcd's clients know (an unknown
//! method, a message too large, a deadline); metadata are checked in etcd's order (server/etcdserver/api/v3rpc/interceptor.go).

use super::auth::AuthService;
use super::body::{Body, Incoming, Source};
use super::cluster::ClusterService;
use super::early::is_grpc;
use super::health::HealthService;
use super::identity::{self, By};
use super::kv::KvService;
use super::lease::LeaseService;
use super::locks::LockService;
use super::maintenance::MaintenanceService;
use super::status::{Error, in_gos_words};
use super::undelivered::{Undelivered, WaitsFor};
use super::watch::{WatchCodec, WatchService};
use super::{early, hot, stream};
use crate::audit::{Entry, OfStream};
use crate::config::Config;
use crate::metrics::{Call, Method, RequestKind, Shape};
use crate::proto::etcdserverpb::auth_server::AuthServer;
use crate::proto::etcdserverpb::cluster_server::ClusterServer;
use crate::proto::etcdserverpb::kv_server::KvServer;
use crate::proto::etcdserverpb::lease_server::LeaseServer;
use crate::proto::etcdserverpb::maintenance_server::MaintenanceServer;
use crate::proto::health::health_server::HealthServer;
use crate::proto::v3electionpb::election_server::ElectionServer;
use crate::proto::v3lockpb::lock_server::LockServer;
use crate::serving::Serving;
use bytes::Bytes;
use h2::server::SendResponse;
use h2::{Reason, RecvStream};
use http::{HeaderMap, HeaderValue, Request, Response};
use std::convert::Infallible;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;
use tonic::codec::CompressionEncoding;
use tonic::server::Grpc;
use tower::{Service, ServiceExt as _};

/// The door of one serving thread.
#[derive(Clone)]
pub struct Door {
    inner: Arc<Inner>,
    grpc: bool,
    /// Whether TLS is spoken.
    is_secured: bool,
    /// The user that the client's certificate names.
    user: Option<Arc<str>>,
    /// Where the client is, for the audit log.
    from: Arc<str>,
    /// Its connection counts for as long as this lives, also when it has become a WebSocket.
    _counted: Option<Arc<dyn Send + Sync>>,
}

/// Goes with a request that came over TLS.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Secured;

/// A door as one HTTP/2 connection has it.
pub struct Connected {
    door: Door,
    link: Arc<Link>,
}

/// What the requests of a connection share.
pub(super) struct Link {
    pub(super) inner: Arc<Inner>,
    pub(super) from: Arc<str>,
    pub(super) undelivered: Arc<Undelivered>,
}

pub(super) struct Inner {
    pub(super) serving: Arc<Serving>,
    kv: KvServer<KvService>,
    lease: LeaseServer<LeaseService>,
    cluster: ClusterServer<ClusterService>,
    maintenance: MaintenanceServer<MaintenanceService>,
    auth: AuthServer<AuthService>,
    health: HealthServer<HealthService>,
    lock: LockServer<LockService>,
    election: ElectionServer<LockService>,
    http: Option<axum::Router>,
    pub(super) message_bytes_max: usize,
}

type Answer = Response<tonic::body::Body>;
type Answering = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

impl Door {
    /// A door to this thread's services; without a router whatever is not gRPC is not found.
    pub fn new(serving: Arc<Serving>, http: Option<axum::Router>) -> Door {
        let max = serving.shared.config.grpc_receive_bytes_max();
        macro_rules! service {
            ($server:ident, $service:ident) => {
                $server::new($service { serving: Arc::clone(&serving) })
                    .max_decoding_message_size(max)
                    .accept_compressed(CompressionEncoding::Gzip)
            };
        }
        Door {
            inner: Arc::new(Inner {
                kv: service!(KvServer, KvService),
                lease: service!(LeaseServer, LeaseService),
                cluster: service!(ClusterServer, ClusterService),
                maintenance: service!(MaintenanceServer, MaintenanceService),
                auth: service!(AuthServer, AuthService),
                health: service!(HealthServer, HealthService),
                lock: service!(LockServer, LockService),
                election: service!(ElectionServer, LockService),
                serving,
                http,
                message_bytes_max: max,
            }),
            grpc: true,
            is_secured: false,
            user: None,
            from: "".into(),
            _counted: None,
        }
    }

    /// The same for one connection: whether it speaks TLS, the name in its certificate if that names a user, and where it comes from.
    pub fn of_connection(
        &self,
        is_secured: bool,
        user: Option<Arc<str>>,
        from: Option<SocketAddr>,
        counted: Arc<dyn Send + Sync>,
    ) -> Door {
        let is_told = self.inner.serving.shared.audit.is_some();
        let from = match from {
            _ if !is_told => Arc::clone(&self.from),
            Some(from) => from.to_string().into(),
            None => "unix".into(),
        };
        Door { is_secured, user, from, _counted: Some(counted), ..self.clone() }
    }

    /// A door to a router alone.
    pub fn http_only(serving: Arc<Serving>, http: axum::Router) -> Door {
        Door { grpc: false, ..Door::new(serving, Some(http)) }
    }

    /// Opens it for one HTTP/2 connection.
    pub fn connected(self) -> Connected {
        let undelivered = Undelivered::new(Arc::clone(&self.inner.serving.shared.undelivered));
        let from = Arc::clone(&self.from);
        let link = Link { inner: Arc::clone(&self.inner), from, undelivered: Arc::new(undelivered) };
        Connected { door: self, link: Arc::new(link) }
    }

    /// Answers a request of an HTTP/2 connection.
    pub(super) async fn answer(&self, request: Request<Source>) -> Response<Body> {
        if !self.grpc {
            self.plain(request).await
        } else if is_grpc(request.headers()) {
            self.inner.grpc(request, self.user.as_ref(), &self.from).await
        } else if Method::from_path(path(request.uri())).is_some() {
            early::another_kind(request.headers()).response().map(Body::plain)
        } else {
            self.plain(request).await
        }
    }

    async fn plain(&self, mut request: Request<Source>) -> Response<Body> {
        if self.is_secured {
            request.extensions_mut().insert(Secured);
        }
        if self.config().grpc_gateway {
            request.extensions_mut().insert(self.clone());
        }
        self.inner.plain(request).await
    }

    pub(crate) fn config(&self) -> &Config {
        &self.inner.serving.shared.config
    }

    /// Waits until the process has room to read a long answer, if the method may have one. It is kept while this lives.
    pub(crate) async fn place_for(&self, method: Method) -> Option<impl Send + use<>> {
        if !matches!(method, Method::Range | Method::Txn) {
            return None;
        }
        Arc::new(Undelivered::new(Arc::clone(&self.inner.serving.shared.undelivered)))
            .wait(WaitsFor::Long)?
            .over()
            .await
    }

    /// A call whose user is not named by the connection's certificate.
    pub(crate) async fn call_for_gateway(
        &self,
        method: Method,
        metadata: HeaderMap,
        messages: axum::body::Body,
    ) -> Response<axum::body::Body> {
        let mut request = Request::new(Source::Made(messages));
        *request.method_mut() = http::Method::POST;
        *request.uri_mut() = format!("/{}/{}", method.service(), method.name()).parse().unwrap_or_default();
        *request.headers_mut() = metadata;
        self.inner.grpc(request, None, &self.from).await.map(axum::body::Body::new)
    }
}

impl Connected {
    /// Serves a request. To be called on the serving thread, within its runtime; returns at once.
    pub fn serve(&self, request: Request<RecvStream>, respond: SendResponse<Bytes>) {
        let shared = &self.link.inner.serving.shared;
        let hot = hot::method(&request).filter(|_| self.door.grpc).and_then(|method| {
            let by = By::new(shared, request.headers(), self.door.user.as_ref());
            by.is_ready(shared).then_some((method, by))
        });
        match hot {
            Some((method, by)) => hot::serve(&self.link, method, by, request, respond),
            None if is_list(request.uri().path()) => {
                drop(tokio::spawn(in_place(Arc::clone(&self.link), self.door.clone(), request, respond)));
            }
            None => drop(tokio::spawn(stream::serve(self.door.clone(), request, respond))),
        }
    }

    /// The answers that the client has not taken.
    pub(crate) fn undelivered(&self) -> &Undelivered {
        &self.link.undelivered
    }
}

impl hyper::service::Service<Request<hyper::body::Incoming>> for Door {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Answering;

    fn call(&self, request: Request<hyper::body::Incoming>) -> Answering {
        let door = self.clone();
        // of HTTP/1, which gRPC does not speak
        Box::pin(async move { Ok(door.plain(request.map(Source::Hyper)).await) })
    }
}

impl Inner {
    async fn plain(&self, request: Request<Source>) -> Response<Body> {
        let Some(router) = self.http.clone() else {
            let mut response = Response::new(Body::plain(tonic::body::Body::empty()));
            *response.status_mut() = http::StatusCode::NOT_FOUND;
            return response;
        };
        match router.oneshot(request.map(axum::body::Body::new)).await {
            Ok(response) => response.map(|body| Body::plain(tonic::body::Body::new(body))),
        }
    }

    /// An entry of the audit log, if there is one. What is asked for on a stream of requests is written down there.
    pub(super) fn entry(&self, method: Method, from: &Arc<str>) -> Option<Box<Entry>> {
        let audit = self.serving.shared.audit.as_ref()?;
        let is_told = method.shape() != Shape::BidiStream && method.service() != "grpc.health.v1.Health";
        is_told.then(|| Box::new(Entry::new(audit, method, from)))
    }

    async fn grpc(
        &self,
        mut request: Request<Source>,
        certificate: Option<&Arc<str>>,
        from: &Arc<str>,
    ) -> Response<Body> {
        let timeout = match early::check(request.method(), request.headers()) {
            Ok(timeout) => timeout,
            Err(refused) => return refused.response().map(Body::plain),
        };
        let Some(method) = Method::from_path(path(request.uri())) else {
            return unknown(path(request.uri())).into_http::<tonic::body::Body>().map(Body::plain);
        };
        let metrics = &self.serving.shared.metrics;
        let call = Call::start(Arc::clone(metrics), method);
        if method.shape() != Shape::BidiStream {
            call.received();
        }
        let mut entry = self.entry(method, from);
        let answer = match self.check(request.headers(), method) {
            Ok(()) => {
                let by = By::new(&self.serving.shared, request.headers(), certificate);
                if let Some(audit) = &self.serving.shared.audit {
                    let (audit, from) = (Arc::clone(audit), Arc::clone(from));
                    request.extensions_mut().insert(OfStream { audit, from });
                }
                let heard = entry.as_mut().map(|entry| entry.listen());
                let request = request.map(|body| Incoming::new(body, Arc::clone(metrics), method, heard));
                self.within(timeout, self.enter(method, by, request, &mut entry)).await
            }
            Err(error) => error.status().into_http(),
        };
        // these two are meant to wait
        if method.shape() == Shape::Unary && !matches!(method, Method::Lock | Method::Campaign) {
            self.tell_if_slow(method, call.began().elapsed());
        }
        // The time that a stream may still take; what is unary has its answer.
        let deadline = timeout
            .filter(|_| method.shape() != Shape::Unary)
            .map(|timeout| Box::pin(tokio::time::sleep_until((call.began() + timeout).into())));
        Body::of_call(translated(answer), Arc::clone(metrics), (call, entry), deadline)
    }

    pub(super) fn tell_if_slow(&self, method: Method, took: Duration) {
        let expected = self.serving.shared.config.warning_unary_request_duration;
        if !expected.is_zero() && took > expected {
            tracing::warn!(
                "response type" = %format_args!("/{}/{}", method.service(), method.name()),
                "time spent" = ?took,
                "expected-duration" = ?expected,
                why = "request took too long",
                "request stats"
            );
        }
    }

    async fn within(&self, timeout: Option<Duration>, answer: impl Future<Output = Answer>) -> Answer {
        let Some(timeout) = timeout else { return answer.await };
        match tokio::time::timeout(timeout, answer).await {
            Ok(answer) => answer,
            Err(_) => Error::DeadlineExceeded.status().into_http(),
        }
    }

    /// What etcd's interceptors check: the client's version, and whether it insists on a leader.
    pub(super) fn check(&self, headers: &HeaderMap, method: Method) -> Result<(), Error> {
        let shared = &self.serving.shared;
        if let Some(version) = headers.get("client-api-version") {
            let version =
                std::str::from_utf8(version.as_bytes()).map_err(|_| Error::InvalidClientApiVersion)?;
            let kind = if method.shape() == Shape::Unary { RequestKind::Unary } else { RequestKind::Stream };
            shared.metrics.client_request(kind, version);
        }
        if requires_leader(headers) && shared.node.status().leader == 0 {
            return Err(Error::NoLeader);
        }
        Ok(())
    }

    async fn enter(
        &self,
        method: Method,
        by: By,
        mut request: Request<Incoming>,
        entry: &mut Option<Box<Entry>>,
    ) -> Answer {
        let shared = &self.serving.shared;
        let by = match by.ready(&self.serving).await {
            Ok(by) => by,
            Err(error) => return error.status().into_http(),
        };
        if let Some(entry) = entry {
            entry.is_of(by.user(shared).ok().flatten());
        }
        if let Err(error) = identity::enter(shared, method, &by) {
            return error.status().into_http();
        }
        request.extensions_mut().insert(by);
        self.serve(method, request).await
    }

    async fn serve(&self, method: Method, request: Request<Incoming>) -> Answer {
        match method.service() {
            "etcdserverpb.KV" => infallible(self.kv.clone().call(request).await),
            "etcdserverpb.Watch" => self.watch(request).await,
            "etcdserverpb.Lease" => infallible(self.lease.clone().call(request).await),
            "etcdserverpb.Cluster" => infallible(self.cluster.clone().call(request).await),
            "etcdserverpb.Maintenance" => infallible(self.maintenance.clone().call(request).await),
            "etcdserverpb.Auth" => infallible(self.auth.clone().call(request).await),
            "v3lockpb.Lock" => infallible(self.lock.clone().call(request).await),
            "v3electionpb.Election" => infallible(self.election.clone().call(request).await),
            _ => infallible(self.health.clone().call(request).await),
        }
    }

    async fn watch(&self, request: Request<Incoming>) -> Answer {
        let require_leader = requires_leader(request.headers());
        let (by, audit) = (By::of(request.extensions()), request.extensions().get().cloned());
        let service = WatchService { serving: Arc::clone(&self.serving), require_leader, by, audit };
        let mut grpc = Grpc::new(WatchCodec)
            .max_decoding_message_size(self.message_bytes_max)
            .accept_compressed(CompressionEncoding::Gzip);
        grpc.streaming(service, request).await
    }
}

/// Whether an answer may hold any number of keys at once.
fn is_list(path: &str) -> bool {
    matches!(path, "/etcdserverpb.KV/Range" | "/etcdserverpb.KV/Txn")
}

/// Serves a request whose answer may be long, but not the short way: it has a place as those do, until it is all given to h2.
async fn in_place(
    link: Arc<Link>,
    door: Door,
    request: Request<RecvStream>,
    mut respond: SendResponse<Bytes>,
) {
    let Some(waiting) = link.undelivered.wait(WaitsFor::Long) else {
        return respond.send_reset(Reason::REFUSED_STREAM);
    };
    let _held = tokio::select! {
        held = waiting.over() => held,
        _ = poll_fn(|cx| respond.poll_reset(cx)) => return,
    };
    stream::serve(door, request, respond).await;
}

/// A request's path as gRPC has it: with what stands behind a question mark.
pub(super) fn path(uri: &http::Uri) -> &str {
    uri.path_and_query().map_or("", http::uri::PathAndQuery::as_str)
}

fn infallible(answer: Result<Answer, Infallible>) -> Answer {
    match answer {
        Ok(answer) => answer,
    }
}

fn requires_leader(headers: &HeaderMap) -> bool {
    headers.get("hasleader").is_some_and(|value| value.as_bytes() == b"true")
}

/// Puts what tonic says of a message that is too large, or compressed in an unknown way, into Go's words.
fn translated(answer: Answer) -> Answer {
    let told = answer.headers().get("grpc-status");
    let may_be = told.is_some_and(|code| [8, 11, 12].into_iter().any(|one| *code == HeaderValue::from(one)));
    if !may_be {
        return answer;
    }
    match Status::from_header_map(answer.headers()).and_then(|status| in_gos_words(&status)) {
        Some(status) => status.into_http(),
        None => answer,
    }
}

/// What Go's gRPC says to a path it does not serve.
fn unknown(path: &str) -> Status {
    let Some((service, method)) = path.strip_prefix('/').and_then(|path| path.rsplit_once('/')) else {
        return Status::unimplemented(format!("malformed method name: {path:?}"));
    };
    if Method::all().any(|known| known.service() == service) {
        Status::unimplemented(format!("unknown method {method} for service {service}"))
    } else {
        Status::unimplemented(format!("unknown service {service}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_path_is_refused_in_gos_words() {
        let told = |path| unknown(path).message().to_owned();
        assert_eq!(told("/etcdserverpb.KV/Nope"), "unknown method Nope for service etcdserverpb.KV");
        assert_eq!(told("/v2.Lock/Lock"), "unknown service v2.Lock");
        assert_eq!(told("/nope"), "malformed method name: \"/nope\"");
    }
}
