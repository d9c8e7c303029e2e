//! Adds the client's token to each request, and keeps it off plaintext networks.
//!
//! It wraps the connections, so every attempt and every stream has the token, at every node that
//! the client finds. A request that already has an `authorization` header keeps it.

use std::{
    future::ready,
    net::SocketAddr,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use http::{HeaderValue, Request, Response, header::AUTHORIZATION};
use tokio::time::Instant;
use tonic::body::Body;

use crate::Error;
use quorate_balance::{CallError, Connect, Connection, Endpoint, Http2Connector};
use quorate_net::Token;
use quorate_resilience::layers::{BoxError, BoxFuture};
use quorate_types::Duration;

/// How often a token's file is read while calls succeed.
const READ_INTERVAL: Duration = Duration::from_secs(1);

/// Where a token comes from.
#[derive(Clone, Debug)]
pub(crate) enum Source {
    Fixed(Token),
    File(PathBuf),
}

/// The token of a client and its clones.
#[derive(Debug)]
pub(crate) struct Credential {
    source: Source,
    current: Mutex<Current>,
}

#[derive(Debug)]
struct Current {
    /// The header is marked as sensitive, so neither `Debug` nor HPACK's table has it.
    header: HeaderValue,
    read_at: Instant,
    changed_at: Option<Instant>,
}

impl Credential {
    pub(crate) fn new(source: Source) -> Result<Self, Error> {
        let header = match &source {
            Source::Fixed(token) => header(token),
            Source::File(path) => header(
                &Token::from_file(path).map_err(|reason| Error::invalid(reason.to_string()))?,
            ),
        };
        let current = Mutex::new(Current { header, read_at: Instant::now(), changed_at: None });
        Ok(Self { source, current })
    }

    /// Whether a request that began at `start` may have had an older token than the file has now.
    pub(crate) fn changed_since(&self, start: Instant) -> bool {
        self.current(Duration::ZERO).changed_at.is_some_and(|at| at >= start)
    }

    /// The token, as it was at most `age` ago. The last one stays in use while its file is missing
    /// or half written.
    fn current(&self, age: Duration) -> MutexGuard<'_, Current> {
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        if let Source::File(path) = &self.source
            && current.read_at.elapsed() >= age
        {
            current.read_at = Instant::now();
            if let Ok(new) = Token::from_file(path).map(|token| header(&token))
                && new != current.header
            {
                current.header = new;
                current.changed_at = Some(Instant::now());
            }
        }
        current
    }
}

fn header(token: &Token) -> HeaderValue {
    let text = format!("Bearer {}", token.expose());
    let mut header = HeaderValue::try_from(text).expect("a token is ASCII");
    header.set_sensitive(true);
    header
}

/// Opens connections whose requests have the token.
#[derive(Debug)]
pub(crate) struct Connector {
    pub(crate) inner: Http2Connector,
    pub(crate) credential: Arc<Credential>,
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
        let (connecting, credential) = (self.inner.connect(endpoint), Arc::clone(&self.credential));
        Box::pin(async move {
            let inner = connecting.await?;
            Ok(Arc::new(Authenticated { inner, credential }) as Arc<dyn Connection>)
        })
    }
}

struct Authenticated {
    inner: Arc<dyn Connection>,
    credential: Arc<Credential>,
}

impl Connection for Authenticated {
    fn call(&self, mut request: Request<Body>) -> BoxFuture<Result<Response<Body>, CallError>> {
        let token = || self.credential.current(READ_INTERVAL).header.clone();
        request.headers_mut().entry(AUTHORIZATION).or_insert_with(token);
        self.inner.call(request)
    }

    fn at_once_max(&self) -> usize {
        self.inner.at_once_max()
    }

    fn closed(&self) -> BoxFuture<Option<BoxError>> {
        self.inner.closed()
    }
}
