//! Adds the client's token to each request, and keeps it off plaintext networks.
//!
//! It wraps the connections, so every attempt and every stream has the token, at every node that
//! the client finds. A request that already has an `authorization` header keeps it.

use std::{
    fmt,
    future::ready,
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
};

use http::{HeaderName, HeaderValue, Request, Response, header::AUTHORIZATION};
use tokio::time::{Instant, sleep};
use tonic::body::Body;

use crate::{Error, client::spare::Spreading};
use quorate_balance::{CallError, Connect, Connection, Endpoint, MessageCall, MessageOutcome};
use quorate_net::Token;
use quorate_resilience::{BoxError, BoxFuture};
use quorate_types::Duration;

/// When a new connection shows its credential by itself. Short commands have ended by then.
const INTRODUCTION_DELAY: Duration = Duration::from_millis(250);

/// How often a token is read while calls succeed.
const READ_INTERVAL: Duration = Duration::from_secs(1);

/// How long calls and streams wait for a new JWT after the first refusal of the last one. Whatever
/// renews the token may be late, or have another clock than the cluster.
const RENEWAL_WAIT: Duration = Duration::from_secs(5);

/// The header of a JWT. HPACK indexes it, but never `authorization`, so a connection carries the
/// kilobytes once.
const JWT_HEADER: HeaderName = HeaderName::from_static("token");

/// Returns the current token.
pub(crate) type Provider = Arc<dyn Fn() -> Result<Token, BoxError> + Send + Sync>;

/// Where a token comes from.
#[derive(Clone)]
pub(crate) enum Source {
    Fixed(Token),
    Changing(Provider),
}

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if matches!(self, Self::Fixed(_)) { "Fixed" } else { "Changing" })
    }
}

/// The token of a client and its clones.
pub(crate) struct Credential {
    source: Source,
    created_at: Instant,
    current: Mutex<Current>,
}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credential").field("source", &self.source).finish_non_exhaustive()
    }
}

struct Current {
    header: HeaderValue,
    is_jwt: bool,
    read_at: Instant,
    changed_at: Option<Instant>,
    /// When a node first refused this token.
    refused_at: Option<Instant>,
}

impl Current {
    fn new(token: &Token, changed_at: Option<Instant>) -> Self {
        let header = header(token);
        let is_jwt = token.is_jwt();
        Self { header, is_jwt, read_at: Instant::now(), changed_at, refused_at: None }
    }
}

impl Credential {
    pub(crate) fn new(source: Source) -> Result<Self, Error> {
        let token = match &source {
            Source::Fixed(token) => token.clone(),
            Source::Changing(read) => read().map_err(|why| Error::invalid(why.to_string()))?,
        };
        let current = Mutex::new(Current::new(&token, None));
        Ok(Self { source, created_at: Instant::now(), current })
    }

    /// Makes the refusal of a request that began at `start` transient if the token has been replaced
    /// since then, or may be replaced in a moment.
    pub(crate) fn review(&self, refusal: Error, start: Instant) -> Error {
        let is_renewable = self.is_renewable();
        let mut current = self.current(Duration::ZERO);
        let is_replaced = current.changed_at.is_some_and(|at| at >= start);
        let refusal = if is_renewable { refusal.awaiting_token() } else { refusal };
        if is_replaced {
            return refusal.into_transient();
        }
        let refused_at = *current.refused_at.get_or_insert_with(Instant::now);
        // A JWT that is wrong from the start, as that of a person on the next day, is reported at once.
        let is_late = is_renewable && refused_at >= self.created_at + READ_INTERVAL;
        if is_late && refused_at.elapsed() < RENEWAL_WAIT {
            return refusal.into_transient();
        }
        refusal
    }

    /// The header that shows the current token.
    fn header(&self) -> (HeaderName, HeaderValue) {
        let current = self.current(READ_INTERVAL);
        let name = if current.is_jwt { JWT_HEADER } else { AUTHORIZATION };
        (name, current.header.clone())
    }

    /// Whether it is a JWT that its file or provider replaces.
    fn is_renewable(&self) -> bool {
        matches!(self.source, Source::Changing(_)) && self.current(READ_INTERVAL).is_jwt
    }

    /// The token, as it was at most `age` ago. The last one stays in use while its file is missing
    /// or half written.
    fn current(&self, age: Duration) -> MutexGuard<'_, Current> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        if let Source::Changing(read) = &self.source
            && current.read_at.elapsed() >= age
        {
            current.read_at = Instant::now();
            if let Ok(new) = read().map(|token| Current::new(&token, Some(Instant::now())))
                && new.header != current.header
            {
                *current = new;
            }
        }
        current
    }
}

fn header(token: &Token) -> HeaderValue {
    let scheme = if token.is_jwt() { "" } else { "Bearer " };
    let text = [scheme, token.expose()].concat();
    let mut header = HeaderValue::try_from(text).expect("a token is ASCII");
    header.set_sensitive(!token.is_jwt());
    header
}

/// Opens connections that show a credential: the token on each request, or a certificate.
#[derive(Debug)]
pub(crate) struct Connector {
    pub(crate) inner: Spreading,
    pub(crate) credential: Option<Arc<Credential>>,
    pub(crate) has_tls: bool,
}

impl Connector {
    /// Refuses an endpoint to which the token would cross a network in plaintext.
    pub(crate) fn check(&self, endpoint: &Endpoint) -> Result<(), Error> {
        let address = endpoint.address();
        let is_loopback = match address.parse::<SocketAddr>() {
            Ok(address) => address.ip().to_canonical().is_loopback(),
            Err(_) => address.starts_with("localhost:"),
        };
        if self.has_tls || is_loopback {
            return Ok(());
        }
        Err(Error::invalid(format!(
            "endpoint {address:?} is not on loopback, so a token needs TLS; configure the CA to trust"
        )))
    }
}

impl Connect for Connector {
    fn connect(&self, endpoint: &Endpoint) -> BoxFuture<Result<Arc<dyn Connection>, BoxError>> {
        if let Err(error) = self.check(endpoint) {
            return Box::pin(ready(Err(error.into())));
        }
        let connecting = self.inner.connect(endpoint);
        let credential = self.credential.clone();
        Box::pin(async move {
            let inner = connecting.await?;
            let connection = Arc::new(Authenticated { inner, credential });
            tokio::spawn(introduce(Arc::downgrade(&connection)));
            Ok(connection as Arc<dyn Connection>)
        })
    }
}

/// Shows the credential with a health check. A connection to a standby node may get no other call, and a
/// node closes those that have not authenticated.
async fn introduce(connection: Weak<Authenticated>) {
    sleep(INTRODUCTION_DELAY).await;
    let request = Request::post("/grpc.health.v1.Health/Check")
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        // An empty message.
        .body(Body::new("\0".repeat(5)))
        .expect("it is well formed");
    if let Some(answer) = connection.upgrade().map(|connection| connection.call(request)) {
        let _ignored = tokio::time::timeout(RENEWAL_WAIT, answer).await;
    }
}

struct Authenticated {
    inner: Arc<dyn Connection>,
    credential: Option<Arc<Credential>>,
}

impl Connection for Authenticated {
    fn call(&self, mut request: Request<Body>) -> BoxFuture<Result<Response<Body>, CallError>> {
        if let Some(credential) = &self.credential
            && !request.headers().contains_key(AUTHORIZATION)
        {
            let (name, value) = credential.header();
            request.headers_mut().insert(name, value);
        }
        self.inner.call(request)
    }

    fn offer(&self, call: &mut MessageCall) -> Option<BoxFuture<MessageOutcome>> {
        call.credential = self.credential.as_deref().map(Credential::header);
        self.inner.offer(call)
    }

    fn concurrency_max(&self) -> usize {
        self.inner.concurrency_max()
    }

    fn closed(&self) -> BoxFuture<Option<BoxError>> {
        self.inner.closed()
    }
}
