//! The load shedding layer: rejects the calls that its handle does not admit.

use std::{collections::HashMap, fmt, sync::Arc};

use http::{Request, Response};
use tokio::time::Instant as TokioInstant;
use tonic::{Code, body::Body};

use super::LoadShedHandle;
use crate::{
    layers::{
        exempt::Exempt,
        refusal::Refusal,
        service::{Classes, take_ready},
    },
    load_shed::ValidConfig,
};
use quorate_types::Duration;

/// When to retry a rejected call: it takes some intervals to drain a queue.
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// The `ErrorInfo` reason of rejected calls.
pub const LOAD_SHED: &str = "LOAD_SHED";

/// Rejects calls by class while a queue is not draining. Clones share the state. Health checks
/// bypass it.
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
    handle: LoadShedHandle,
    classes: Option<Classes>,
    exempt: Exempt,
}

impl GrpcLoadShedLayer {
    /// Starts without shedding.
    #[must_use]
    pub fn new(config: ValidConfig) -> Self {
        Self { handle: LoadShedHandle::new(config), classes: None, exempt: Exempt::default() }
    }

    /// Assigns a class to each call: 0 is shed last. By default all calls have class 0, which is
    /// only shed immediately if the configuration has one class.
    #[must_use]
    pub fn by_class(self, class: impl Fn(&Request<Body>) -> u8 + Send + Sync + 'static) -> Self {
        Self { classes: Some(Arc::new(class)), ..self }
    }

    /// Applies the layer to `grpc.health.v1.Health` too, which bypasses it by default.
    #[must_use]
    pub fn limit_health_checks(self) -> Self {
        Self { exempt: self.exempt.without_health_checks(), ..self }
    }

    /// A handle for statistics, and for reporting delays of queues behind the layer.
    #[must_use]
    pub fn handle(&self) -> LoadShedHandle {
        self.handle.clone()
    }
}

impl fmt::Debug for GrpcLoadShedLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GrpcLoadShedLayer").field("stats", &self.handle().stats()).finish()
    }
}

layer! {
    /// A service with load shedding.
    GrpcLoadShed from GrpcLoadShedLayer
}

service!(
    GrpcLoadShed<S>,
    S::Error,
    fn call(&mut self, request: Request<Body>) -> Self::Future {
        if self.layer.exempt.contains(&request) {
            return Box::pin(self.inner.call(request));
        }
        let class = self.layer.classes.as_ref().map_or(0, |classes| classes(&request));
        let handle = self.layer.handle();
        let mut inner = take_ready(&mut self.inner);
        let called = TokioInstant::now();
        Box::pin(async move {
            handle.measure(class, called).await;
            if handle.admit(class) { inner.call(request).await } else { Ok(refuse(class)) }
        })
    }
);

fn refuse(class: u8) -> Response<Body> {
    let message = format!(
        "the server is overloaded and rejected the call before it began; calls of class {class} are \
         shed before more important ones; retry later"
    );
    let facts = HashMap::from([("class".to_owned(), class.to_string())]);
    let code = Code::ResourceExhausted;
    let reason = LOAD_SHED;
    Refusal { code, reason, message, retry_after: Some(RETRY_AFTER), facts }.into_response()
}
