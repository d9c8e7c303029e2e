//! The load shedding layer: measures delays, and rejects calls.
//!
//! The runtime's delay is how long a runnable task waits for its turn: from the call of the
//! service until its future is polled, plus the time for one more pass through the run queue. At
//! most one call per millisecond makes that second measurement.
//!
//! The shedder is behind a short lock, because its interval, observations and pressure must be
//! consistent.

use std::{
    collections::HashMap,
    fmt,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll},
};

use http::{Request, Response};
use tokio::{task::yield_now, time::Instant as TokioInstant};
use tonic::{Code, body::Body};
use tower::{Layer, Service};

use crate::{
    layers::{BoxError, BoxFuture, refusal::Refusal},
    load_shed::{Change, Shedder, State, Stats, ValidConfig},
};
use quorate_runtime::Clock;
use quorate_types::{Duration, Instant};

/// When to retry a rejected call: it takes some intervals to drain a queue.
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// The `ErrorInfo` reason of rejected calls.
pub const LOAD_SHED: &str = "LOAD_SHED";

/// The minimum interval between measurements of the run queue.
const PROBE_INTERVAL: Duration = Duration::from_millis(1);

/// Returns the class of a call; 0 is the most important.
type Classes = Arc<dyn Fn(&Request<Body>) -> u8 + Send + Sync>;

/// Rejects calls by class while a queue is not draining. Clones share the state.
///
/// ```
/// use quorate_resilience::{layers::load_shed::GrpcLoadShedLayer, load_shed::ValidConfig, Duration};
/// use tonic::{Status, body::Body};
/// use tower::{Service, ServiceBuilder, ServiceExt as _, service_fn};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// // For a tonic server: `Server::builder().layer(shed)`.
/// let class = |request: &http::Request<Body>| match request.uri().path() {
///     "/shop.v1.Shop/Pay" => 0,
///     "/shop.v1.Shop/Search" => 3,
///     _ => 1,
/// };
/// let shed = GrpcLoadShedLayer::new(ValidConfig::default()).by_class(class);
/// let handle = shed.handle();
/// let service = service_fn(async |_: http::Request<Body>| {
///     Ok::<_, std::convert::Infallible>(Status::ok("").into_http::<Body>())
/// });
/// let mut service = ServiceBuilder::new().layer(shed).service(service);
///
/// // A queue behind the layer, such as a pool of workers, can report its delay too.
/// handle.observe(3, Duration::from_millis(2));
/// let request = http::Request::post("/shop.v1.Shop/Search").body(Body::empty())?;
/// let response = service.ready().await?.call(request).await?;
/// assert_eq!(response.headers()["grpc-status"], "0");
/// assert_eq!(handle.stats().shed, [0; 8]);
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct GrpcLoadShedLayer {
    shared: Arc<Shared>,
    classes: Option<Classes>,
}

struct Shared {
    clock: Clock,
    machine: Mutex<Shedder>,
    /// The time of the last measurement of the run queue, in nanoseconds.
    probed: AtomicU64,
    /// The result of that measurement, in nanoseconds.
    runtime: AtomicU64,
    /// Whether a queue reports its delays, including zero. Then the calls that measure the run
    /// queue must not report for it.
    told: AtomicBool,
}

impl GrpcLoadShedLayer {
    /// Starts without shedding.
    #[must_use]
    pub fn new(config: ValidConfig) -> Self {
        Self { shared: LoadShedHandle::new(config).0, classes: None }
    }

    /// Assigns a class to each call: 0 is shed last. By default all calls have class 0, which is
    /// only shed immediately if the configuration has one class.
    #[must_use]
    pub fn by_class(self, class: impl Fn(&Request<Body>) -> u8 + Send + Sync + 'static) -> Self {
        Self { classes: Some(Arc::new(class)), ..self }
    }

    /// A handle for statistics, and for reporting delays of queues behind the layer.
    #[must_use]
    pub fn handle(&self) -> LoadShedHandle {
        LoadShedHandle(Arc::clone(&self.shared))
    }
}

impl Shared {
    fn machine(&self) -> MutexGuard<'_, Shedder> {
        self.machine.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a delay in a queue, plus that of the runtime.
    fn observe(&self, class: u8, delay: Duration, now: Instant) {
        let delay = delay.saturating_add(Duration::from_nanos(self.runtime.load(Relaxed)));
        let changed = self.machine().observe(class, delay, now);
        match changed {
            None => {}
            Some(Change::Sheds { class }) => {
                let delay_ms = delay.as_millis();
                tracing::warn!(
                    class,
                    delay_ms,
                    "queue is not draining, shedding this class and less important ones"
                );
            }
            Some(Change::Calm) => tracing::info!("queue has drained, load shedding stopped"),
        }
    }

    async fn measure(&self, class: u8, called: TokioInstant) {
        if self.probes(self.clock.now()) {
            yield_now().await;
            let delay = u64::try_from(called.elapsed().as_nanos()).unwrap_or(u64::MAX);
            self.runtime.store(delay, Relaxed);
            if !self.told.load(Relaxed) {
                self.observe(class, Duration::ZERO, self.clock.now());
            }
        }
    }

    /// Whether this call should measure the run queue.
    fn probes(&self, now: Instant) -> bool {
        let probed = self.probed.load(Relaxed);
        let due = Instant::from_nanos(probed).after(PROBE_INTERVAL);
        now >= due && self.probed.compare_exchange(probed, now.as_nanos(), Relaxed, Relaxed).is_ok()
    }
}

impl<S> Layer<S> for GrpcLoadShedLayer {
    type Service = GrpcLoadShed<S>;

    fn layer(&self, inner: S) -> GrpcLoadShed<S> {
        GrpcLoadShed { inner, layer: self.clone() }
    }
}

impl fmt::Debug for GrpcLoadShedLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GrpcLoadShedLayer").field("stats", &self.handle().stats()).finish()
    }
}

/// Access to the state of load shedding. Cheap to clone.
#[derive(Clone)]
pub struct LoadShedHandle(Arc<Shared>);

/// The state and the statistics of load shedding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoadShedStats {
    /// The current state.
    pub state: State,
    /// The current pressure; see [`Shedder::pressure`].
    pub pressure: u32,
    /// The number of admitted calls per class.
    pub admitted: [u64; 8],
    /// The number of rejected calls per class.
    pub shed: [u64; 8],
}

impl LoadShedHandle {
    /// Load shedding without a layer, for a server that admits its calls itself.
    #[must_use]
    pub fn new(config: ValidConfig) -> Self {
        let clock = Clock::start();
        let machine = Mutex::new(Shedder::new(config, clock.now()));
        let (probed, runtime, told) = Default::default();
        Self(Arc::new(Shared { clock, machine, probed, runtime, told }))
    }

    /// Records how long a call of a class waited in a queue behind the layer; report calls that
    /// did not wait too. The layer adds the runtime's own delay.
    pub fn observe(&self, class: u8, delay: Duration) {
        if !self.0.told.load(Relaxed) {
            self.0.told.store(true, Relaxed);
        }
        self.0.observe(class, delay, self.0.clock.now());
    }

    /// Measures the runtime's delay if a measurement is due: the time from `called` until the task
    /// has its turn. The layer does this itself; this method is for code that is not a tower
    /// service.
    pub async fn measure(&self, class: u8, called: TokioInstant) {
        self.0.measure(class, called).await;
    }

    /// Whether a call of a class can begin. The layer checks this itself; this method is for calls
    /// whose class is only determined while they are in flight.
    #[must_use]
    pub fn admit(&self, class: u8) -> bool {
        self.0.machine().admit(class, self.0.clock.now())
    }

    /// The current state and statistics.
    #[must_use]
    pub fn stats(&self) -> LoadShedStats {
        let machine = self.0.machine();
        let Stats { admitted, shed } = machine.stats();
        LoadShedStats { state: machine.state(), pressure: machine.pressure(), admitted, shed }
    }
}

impl fmt::Debug for LoadShedHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LoadShedHandle").field("stats", &self.stats()).finish()
    }
}

/// A service with load shedding.
#[derive(Clone, Debug)]
pub struct GrpcLoadShed<S> {
    inner: S,
    layer: GrpcLoadShedLayer,
}

impl<S> Service<Request<Body>> for GrpcLoadShed<S>
where
    S: Service<Request<Body>, Response = Response<Body>> + Clone + Send + 'static,
    S::Error: Into<BoxError> + Send,
    S::Future: Send,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<Result<Response<Body>, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let class = self.layer.classes.as_ref().map_or(0, |classes| classes(&request));
        let shared = Arc::clone(&self.layer.shared);
        let clone = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, clone);
        let called = TokioInstant::now();
        Box::pin(async move {
            shared.measure(class, called).await;
            let now = shared.clock.now();
            let admitted = shared.machine().admit(class, now);
            if admitted { inner.call(request).await } else { Ok(refuse(class)) }
        })
    }
}

fn refuse(class: u8) -> Response<Body> {
    let message = format!(
        "the server is overloaded and rejected the call before it began; calls of class {class} are \
         shed before more important ones; retry later"
    );
    let facts = HashMap::from([("class".to_owned(), class.to_string())]);
    let (code, reason) = (Code::ResourceExhausted, LOAD_SHED);
    Refusal { code, reason, message, retry_after: Some(RETRY_AFTER), facts }.into_response()
}
