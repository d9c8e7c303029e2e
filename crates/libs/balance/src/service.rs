//! The balancer from the caller's perspective: pick an endpoint and send.
//!
//! If no endpoint is available, a call waits while connections are being opened, and fails once
//! all of them have failed; with `WaitForReady` it continues to wait. A request that was not sent
//! goes to another endpoint. There are no other retries here.

use std::{
    fmt,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll},
};

use arc_swap::ArcSwap;
use http::{Extensions, Request, Response};
use tokio::{
    sync::watch,
    time::{sleep_until, timeout, timeout_at},
};
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::{Status, body::Body};
use tower::Service;
use tracing::Instrument as _;

use crate::{
    Avoid, BalancerView, BoxFuture, CallError, Connection, Connectivity, Hints, Interceptors,
    MessageCall, MessageOutcome, Prefer, ServedBy,
    connection::message,
    deadline_exceeded,
    load::Call,
    options::Options,
    policy::{Backend, PickInfo, mix},
    report::Reported,
    snapshot::Snapshot,
};
use quorate_resilience::{
    Deadline,
    grpc::{NotSent, Outcome, Tried, code_in, code_of, set_timeout},
};
use quorate_runtime::Clock;
use quorate_types::Duration;

/// How often a request that was not sent goes to another endpoint.
const TRANSPARENT_RETRIES_MAX: u32 = 8;

/// How long a connection that accepts no calls may still look open.
const STALE_LIMIT: Duration = Duration::from_secs(1);

/// The shared state of the callers and the balancer's task.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) options: Options,
    pub(crate) clock: Clock,
    /// The snapshot for callers. The sender notifies waiting callers of a new one.
    pub(crate) snapshot: ArcSwap<Snapshot>,
    pub(crate) published: watch::Sender<()>,
    /// Stops the task.
    pub(crate) stop: CancellationToken,
    /// The panic that has ended the task or its resolver.
    pub(crate) fatal: OnceLock<Arc<str>>,
    tickets: AtomicU64,
}

impl Shared {
    pub(crate) fn new(options: Options) -> Self {
        Self {
            tickets: AtomicU64::new(options.seed),
            options,
            clock: Clock::start(),
            snapshot: ArcSwap::from_pointee(Snapshot::empty()),
            published: watch::Sender::new(()),
            stop: CancellationToken::new(),
            fatal: OnceLock::new(),
        }
    }

    pub(crate) fn publish(&self, snapshot: Snapshot) {
        self.snapshot.store(Arc::new(snapshot));
        self.published.send_replace(());
    }

    fn pick_info(&self, hints: &Hints<'_>) -> PickInfo {
        PickInfo {
            key: hints.key,
            random: mix(self.tickets.fetch_add(1, Ordering::Relaxed)),
            now: self.clock.now(),
        }
    }

    /// Chooses among the available endpoints.
    fn choose(&self, hints: &Hints<'_>) -> Option<Picked> {
        let snapshot = self.snapshot.load();
        Some(self.picked(&snapshot, self.choose_index(&snapshot, hints)?))
    }

    fn picked(&self, snapshot: &Snapshot, index: usize) -> Picked {
        Picked {
            backend: Arc::clone(&snapshot.ready[index]),
            connection: Arc::clone(&snapshot.connections[index]),
            clock: self.clock,
            attempt: 1,
        }
    }

    fn choose_index(&self, snapshot: &Snapshot, hints: &Hints<'_>) -> Option<usize> {
        if let Some(address) = hints.prefer {
            let at = |backend: &Arc<Backend>| backend.endpoint().address() == address;
            let preferred = snapshot.ready.iter().position(at);
            if let Some(index) = preferred.filter(|index| !snapshot.is_full(*index)) {
                return Some(index);
            }
        }
        let call = self.pick_info(hints);
        let slow_start =
            if self.options.policy.warms_up() { self.options.slow_start } else { None };
        // Uses separate random bits, because the policy used the call's.
        let roll = || (mix(call.random) >> 32) as f64 / f64::from(u32::MAX);
        snapshot.pick(call, |index, is_first| {
            let backend = &snapshot.ready[index];
            let address = backend.endpoint().address();
            if hints.avoid.iter().any(|avoided| **avoided == *address) || snapshot.is_full(index) {
                return false;
            }
            slow_start.is_none_or(|slow| {
                let share = slow.share(backend.ready_for(call.now));
                // Only for the first choice: with repeated attempts, a warming endpoint with few
                // calls would be chosen in the end.
                share >= 1.0 || (is_first && roll() < share)
            })
        })
    }

    /// Chooses an endpoint, and waits for one if the call should.
    async fn choose_or_wait(&self, hints: &Hints<'_>) -> Result<Picked, Status> {
        match self.choose(hints) {
            Some(picked) => Ok(picked),
            None => self.wait_and_choose(hints).await,
        }
    }

    /// Fails if the balancer was shut down, or if all endpoints have failed and the call does not wait.
    fn check_may_wait(&self, wait_for_ready: bool) -> Result<(), Status> {
        let snapshot = self.snapshot.load();
        let is_shut_down = snapshot.state == Connectivity::Shutdown;
        let fails_fast = snapshot.state == Connectivity::TransientFailure && !wait_for_ready;
        if !is_shut_down && !fails_fast {
            return Ok(());
        }
        match snapshot.failure.clone() {
            Some(failure) => Err(NotSent::status(failure.message, failure.cause)),
            None => Err(NotSent::status("no endpoint is available".into(), None)),
        }
    }

    async fn wait_and_choose(&self, hints: &Hints<'_>) -> Result<Picked, Status> {
        let waits = hints.wait_for_ready.unwrap_or(self.options.wait_for_ready);
        let mut published = self.published.subscribe();
        loop {
            published.mark_unchanged();
            if let Some(picked) = self.choose(hints) {
                return Ok(picked);
            }
            self.check_may_wait(waits)?;
            if published.changed().await.is_err() {
                return Err(NotSent::status("the balancer was shut down".into(), None));
            }
        }
    }
}

/// A load balancer. Cheap to clone; clones share their connections, which close when the last
/// clone is dropped.
///
/// It is a [`tower::Service`] for gRPC requests: pass it to a client generated by tonic. Put
/// [`HashKey`](super::HashKey), [`WaitForReady`](super::WaitForReady), [`Prefer`] or [`Avoid`] into
/// the extensions of a request to set options for that call; a response's extensions contain
/// [`ServedBy`]. The deadline in `grpc-timeout` is enforced on this side too, with
/// DEADLINE_EXCEEDED. Its expiry counts against the endpoint, unless the extensions have it as an
/// inherited [`Deadline`].
///
/// Each attempt has a `tracing` span `attempt` at level debug, with its `endpoint` and the number
/// of the `attempt`.
///
/// Dropping the future of a call cancels it at the endpoint.
#[derive(Clone, Debug)]
pub struct Balancer {
    shared: Arc<Shared>,
    _stop: Arc<DropGuard>,
}

impl Balancer {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        let stop = Arc::new(shared.stop.clone().drop_guard());
        Self { shared, _stop: stop }
    }

    /// Chooses an endpoint for one call; the result sends that call and no other. `hints` as in a
    /// request's extensions. Waits as a call does. Cancel-safe.
    ///
    /// # Errors
    /// UNAVAILABLE with [`NotSent`] as its source if no endpoint is available.
    pub async fn pick(&self, hints: &Extensions) -> Result<Picked, Status> {
        self.pick_by(Hints::of(hints)).await
    }

    /// As [`Balancer::pick`].
    pub async fn pick_by(&self, hints: Hints<'_>) -> Result<Picked, Status> {
        self.shared.choose_or_wait(&hints).await
    }

    /// Chooses an available endpoint without waiting, as a call does first. `None` if there is
    /// none.
    #[must_use]
    pub fn try_pick(&self, hints: &Extensions) -> Option<Picked> {
        self.try_pick_by(&Hints::of(hints))
    }

    /// As [`Balancer::try_pick`].
    pub fn try_pick_by(&self, hints: &Hints<'_>) -> Option<Picked> {
        self.shared.choose(hints)
    }

    /// Waits until the endpoint with this id is available, and chooses it whatever the policy and
    /// its load. Cancel-safe.
    ///
    /// # Errors
    /// UNAVAILABLE with [`NotSent`] as its source if the balancer was shut down.
    pub async fn pick_endpoint(&self, id: &str) -> Result<Picked, Status> {
        let mut published = self.shared.published.subscribe();
        loop {
            let snapshot = self.snapshot();
            if let Some(index) = snapshot.ready.iter().position(|ready| ready.endpoint().id() == id)
            {
                return Ok(self.shared.picked(&snapshot, index));
            }
            let is_over = snapshot.state == Connectivity::Shutdown;
            drop(snapshot);
            if is_over || published.changed().await.is_err() {
                return Err(NotSent::status("the balancer was shut down".into(), None));
            }
        }
    }

    /// The panic that has ended the balancer's task or its resolver, if there was one. It is
    /// permanent: create a new balancer. Without its resolver, it still calls the last endpoints.
    #[must_use]
    pub fn error(&self) -> Option<&str> {
        self.shared.fatal.get().map(|fatal| &**fatal)
    }

    /// The combined state of all endpoints; never `Ready` after an [`error`](Self::error).
    #[must_use]
    pub fn connectivity(&self) -> Connectivity {
        self.shared.snapshot.load().state
    }

    /// Waits until an endpoint is available. Cancel-safe.
    ///
    /// # Errors
    /// UNAVAILABLE if all endpoints have failed, or after an [`error`](Self::error).
    pub async fn ready(&self) -> Result<(), Status> {
        self.pick(&Extensions::new()).await.map(drop)?;
        self.error().map_or(Ok(()), |error| Err(NotSent::status(error.into(), None)))
    }

    /// Waits until an endpoint that is connecting is either available or has failed. Cancel-safe.
    pub async fn settled(&self, address: &str) {
        let mut published = self.shared.published.subscribe();
        loop {
            published.mark_unchanged();
            let is_settled = {
                let snapshot = self.shared.snapshot.load();
                let mut members = snapshot.members.iter();
                let known = members.find(|known| known.endpoint.address() == address);
                snapshot.state == Connectivity::Shutdown
                    || known.is_some_and(|known| {
                        matches!(known.state, Connectivity::Ready | Connectivity::TransientFailure)
                    })
            };
            if is_settled || published.changed().await.is_err() {
                return;
            }
        }
    }

    pub(crate) fn snapshot(&self) -> Arc<Snapshot> {
        self.shared.snapshot.load_full()
    }

    /// The current state, for people and support; with the feature `serde` also as JSON.
    #[must_use]
    pub fn view(&self) -> BalancerView {
        let snapshot = self.shared.snapshot.load();
        BalancerView::of(&self.shared.options, &snapshot, self.error(), self.shared.clock.now())
    }
}

impl Service<Request<Body>> for Balancer {
    type Response = Response<Body>;
    type Error = Status;
    type Future = BoxFuture<Result<Response<Body>, Status>>;

    /// Always ready: if necessary, the call itself waits for an endpoint.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin(send(self.clone(), request))
    }
}

/// Sends a request, and sends it to another endpoint if it could not be sent. The call keeps the
/// balancer alive, even if all its handles are dropped.
fn send(
    balance: Balancer,
    mut request: Request<Body>,
) -> impl Future<Output = Result<Response<Body>, Status>> + Send {
    let deadline = Deadline::of(&request);
    avoid_tried(&mut request);
    // A block instead of an async function, which would store the request twice.
    async move {
        let shared = &balance.shared;
        let mut retries = 0;
        // Subscribes only if a request was returned.
        let mut published: Option<watch::Receiver<()>> = None;
        loop {
            if let Some(published) = &mut published {
                published.mark_unchanged();
            }
            let at_once = shared.choose(&Hints::of(request.extensions()));
            let waited = retries > 0 || at_once.is_none();
            let picked = match at_once {
                Some(picked) => picked,
                None => {
                    let hints = Hints::of(request.extensions());
                    let chosen = Box::pin(shared.wait_and_choose(&hints));
                    in_time(deadline, chosen).await??
                }
            };
            match deadline.map(Deadline::left) {
                Some(Duration::ZERO) => return Err(deadline_exceeded()),
                Some(left) if waited => set_timeout(request.headers_mut(), left),
                _ => {}
            }
            if let Some(tried) = request.extensions().get::<Tried>() {
                tried.note(Arc::clone(picked.backend.endpoint().shared_address()));
            }
            let (again, error) = match picked.send(request, deadline, retries + 1).await {
                Ok(answered) => return Ok(answered),
                Err(CallError::Broken(error)) => return Err(Status::from_error(error)),
                Err(CallError::NotSent(again, error)) => (again, error),
            };
            retries += 1;
            request = *again;
            let hints = request.extensions_mut();
            let mut avoid = hints.remove::<Avoid>().unwrap_or_default();
            let is_second = avoid.0.iter().any(|avoided| **avoided == *picked.address());
            // There was no other endpoint. The closed connection is about to be noticed, and then
            // there may be one.
            let published = published.get_or_insert_with(|| shared.published.subscribe());
            let seen = Box::pin(timeout(STALE_LIMIT, published.changed()));
            let stuck = is_second && in_time(deadline, seen).await?.is_err();
            if stuck || retries > TRANSPARENT_RETRIES_MAX {
                let message = format!("{}: {error}", picked.address());
                return Err(NotSent::status(message.into(), Some(Arc::new(error))));
            }
            avoid.0.push(picked.address().into());
            hints.insert(avoid);
            hints.remove::<Prefer>();
        }
    }
}

/// Limits waiting for an endpoint by the deadline of the call. After sending, the deadline is
/// enforced elsewhere.
async fn in_time<T>(
    deadline: Option<Deadline>,
    wait: impl Future<Output = T>,
) -> Result<T, Status> {
    match deadline {
        None => Ok(wait.await),
        Some(deadline) => {
            timeout_at(deadline.instant(), wait).await.map_err(|_| deadline_exceeded())
        }
    }
}

/// Makes a later attempt of a call avoid the endpoints of earlier ones.
fn avoid_tried(request: &mut Request<Body>) {
    let Some(tried) = request.extensions().get::<Tried>() else { return };
    let addresses = tried.addresses();
    if !addresses.is_empty() {
        request.extensions_mut().get_or_insert_default::<Avoid>().0.extend(addresses);
        request.extensions_mut().remove::<Prefer>();
    }
}

/// An endpoint that was chosen for a call.
#[derive(Clone)]
#[must_use]
pub struct Picked {
    backend: Arc<Backend>,
    connection: Arc<dyn Connection>,
    clock: Clock,
    /// The number of the attempt, for the span.
    attempt: u32,
}

impl Picked {
    /// Sets the number of the attempt; the first is 1.
    pub fn for_attempt(self, attempt: u32) -> Self {
        Self { attempt, ..self }
    }

    /// The same endpoint, with requests that pass these interceptors.
    pub fn intercepted(self, interceptors: &Interceptors) -> Self {
        Self { connection: interceptors.over(self.connection), ..self }
    }

    /// The endpoint's address, as `host:port`.
    #[must_use]
    pub fn address(&self) -> &str {
        self.backend.endpoint().address()
    }

    /// As [`Picked::address`].
    pub fn shared_address(&self) -> &Arc<str> {
        self.backend.endpoint().shared_address()
    }

    /// The endpoint and its statistics.
    #[must_use]
    pub fn backend(&self) -> &Backend {
        &self.backend
    }

    /// Sends a call without an HTTP request; `None` if the connection does not
    /// [take](Connection::offer) it. Its deadline is enforced on this side too.
    pub fn offer(
        &self,
        call: &mut MessageCall,
    ) -> Option<impl Future<Output = MessageOutcome> + use<>> {
        let outcome = self.connection.offer(call)?;
        let span =
            tracing::debug_span!("attempt", endpoint = self.address(), attempt = self.attempt);
        let load = Arc::clone(self.backend.shared_load());
        let counted = Call::start(load, self.clock, call.deadline.map(Deadline::own));
        Some(message::report(counted, outcome, call.deadline).instrument(span))
    }

    /// Sends one attempt and waits for the start of the response, in a separate span.
    fn send(
        &self,
        request: Request<Body>,
        deadline: Option<Deadline>,
        attempt: u32,
    ) -> impl Future<Output = Result<Response<Body>, CallError>> + Send {
        let span = tracing::debug_span!("attempt", endpoint = self.address(), attempt);
        let call = Call::start(Arc::clone(self.backend.shared_load()), self.clock, deadline);
        let answer = span.in_scope(|| self.connection.call(request));
        let attempt = async move {
            let mut response = exchange(call, answer, deadline).await?;
            let endpoint = self.backend.endpoint();
            response.extensions_mut().insert(ServedBy {
                id: Arc::clone(endpoint.shared_id()),
                address: Arc::clone(endpoint.shared_address()),
            });
            Ok(response)
        };
        attempt.instrument(span)
    }
}

/// Waits for the start of the response until the deadline, and reports it to the statistics.
async fn exchange(
    mut call: Call,
    answer: BoxFuture<Result<Response<Body>, CallError>>,
    deadline: Option<Deadline>,
) -> Result<Response<Body>, CallError> {
    let mut timer = deadline.map(|deadline| Box::pin(sleep_until(deadline.instant())));
    let answered = match &mut timer {
        None => answer.await,
        Some(timer) => tokio::select! {
            biased;
            answered = answer => answered,
            () = timer => return Err(CallError::Broken(deadline_exceeded().into())),
        },
    };
    let mut response = match answered {
        Ok(response) => response,
        // This only shows that the connection is closed, not that the endpoint fails.
        Err(not_sent @ CallError::NotSent(..)) => {
            call.ended(Outcome::NotSent);
            return Err(not_sent);
        }
        Err(CallError::Broken(error)) => return Err(CallError::Broken(call.broke(error))),
    };
    if let Some(code) = code_of(&response) {
        call.ended(Outcome::Status(code));
        if code_in(response.headers()).is_none() {
            // tonic would take a proxy's error page for an open stream of malformed messages.
            let status = Status::new(code, format!("the response is HTTP {}", response.status()));
            status.add_header(response.headers_mut()).expect("it has no details");
        }
        return Ok(response);
    }
    call.responded();
    Ok(response.map(|body| Body::new(Reported::new(body, call, timer))))
}

impl fmt::Debug for Picked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Picked").field("endpoint", self.backend.endpoint()).finish_non_exhaustive()
    }
}

impl Service<Request<Body>> for Picked {
    type Response = Response<Body>;
    type Error = Status;
    type Future = BoxFuture<Result<Response<Body>, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let picked = self.clone();
        Box::pin(async move {
            let deadline = Deadline::of(&request);
            match picked.send(request, deadline, picked.attempt).await {
                Ok(answered) => Ok(answered),
                Err(CallError::Broken(error)) => Err(Status::from_error(error)),
                Err(CallError::NotSent(_, error)) => {
                    let message = format!("{}: {error}", picked.address());
                    Err(NotSent::status(message.into(), Some(Arc::new(error))))
                }
            }
        })
    }
}
