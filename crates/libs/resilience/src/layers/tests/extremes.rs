//! Each setting at zero and at its largest value: it is refused by name, or calls work with it.

use http::{Request, Response};
use tonic::{Code, Status, body::Body};
use tower::{Layer, Service, ServiceExt as _, service_fn, util::BoxCloneService};

use crate::{
    ConfigError, Duration, Instant, Rng, backoff, circuit_breaker as breaker,
    concurrency_limit as limit, deadline, ewma, hedge, layers::*, load_shed, log_limit::LogLimit,
    outlier, rate_limit, retry, retry_budget as budget,
};

/// Zero and the largest values of a type.
trait Extremes: Sized {
    fn extremes() -> Vec<Self>;
}

macro_rules! extremes {
    ($($type:ty: $($value:expr),+;)+) => {$(
        impl Extremes for $type {
            fn extremes() -> Vec<Self> {
                vec![$($value),+]
            }
        }
    )+};
}

extremes! {
    u8: 0, u8::MAX;
    u32: 0, u32::MAX;
    usize: 0, usize::MAX;
    f64: 0.0, f64::MAX, f64::INFINITY, f64::NAN;
    Duration: Duration::ZERO, Duration::MAX;
}

impl<T: Extremes> Extremes for Option<T> {
    fn extremes() -> Vec<Self> {
        T::extremes().into_iter().map(Some).collect()
    }
}

/// The defaults, with each field in turn at each of its extremes. `$accepted` has `y` for each
/// that `$validate` accepts and `n` for the others. Evaluates to the accepted ones.
macro_rules! accepted {
    ($type:ty, $validate:expr; $($field:ident $accepted:literal),+) => {{
        let mut valid = Vec::new();
        $(let mut found = String::new();
        for value in Extremes::extremes() {
            let mut config = <$type>::default();
            config.$field = value;
            let result: Result<_, ConfigError> = $validate(config);
            found.push(if result.is_ok() { 'y' } else { 'n' });
            valid.extend(result);
        }
        assert_eq!(found, $accepted, "{}.{}", stringify!($type), stringify!($field));)+
        valid
    }};
}

type Backend = BoxCloneService<Request<Body>, Response<Body>, Status>;

/// Sends rounds of concurrent calls, of which some fail. Each must end, and a good one must pass.
async fn works<L>(layer: L)
where
    L: Layer<Backend>,
    L::Service: Service<Request<Body>, Response = Response<Body>, Error: std::fmt::Debug> + Clone,
{
    let service = layer.layer(BoxCloneService::new(service_fn(async |request: Request<Body>| {
        tokio::time::sleep_until(tokio::time::Instant::now() + Duration::from_millis(5)).await;
        let mut status = Status::new(*request.extensions().get().expect("it has a code"), "");
        let forever = u64::MAX.to_string().parse().expect("digits");
        if request.extensions().get() == Some(&1_u8) {
            status.metadata_mut().insert("grpc-retry-pushback-ms", forever);
        }
        Ok(status.into_http())
    })));
    let call = async |code: Code, number: u8| {
        let mut request = Request::new(Body::empty());
        request.extensions_mut().insert(code);
        request.extensions_mut().insert(number);
        request.extensions_mut().insert(Repeatable(true));
        let due = tokio::time::Instant::now() + Duration::from_secs(60);
        request.extensions_mut().insert(Due::at(due));
        code_of(&service.clone().oneshot(request).await.expect("it is answered"))
    };
    assert_eq!(call(Code::Ok, 0).await, Some(Code::Ok));
    for _ in 0..40 {
        tokio::join!(call(Code::Unavailable, 0), call(Code::Unavailable, 1), call(Code::Ok, 2));
    }
}

#[tokio::test(start_paused = true)]
async fn extreme_settings_of_deadlines_retries_and_hedges_are_refused_or_work() {
    use budget::{Config::*, RetryBudget};
    for config in accepted!(deadline::Config, deadline::Config::validate;
        default "ny", max "ny", margin "yn")
    {
        works(GrpcDeadlineLayer::new(config)).await;
        works(GrpcServerDeadlineLayer::new(config)).await;
    }
    works(GrpcResponseTimeoutLayer::new(Duration::MAX)).await;
    works(GrpcResponseTimeoutLayer::new(Duration::MAX - Duration::from_nanos(1))).await;
    for config in accepted!(retry::Config, retry::Config::validate;
        attempts_max "ny", base "nn", factor "nnnn", max "ny", pushback_max "yy", attempt_min "yy")
    {
        works(GrpcRetryLayer::new(config)).await;
        let (pushback, deadline) =
            (retry::Pushback::After(Duration::MAX), deadline::Deadline::NEVER);
        let failed = retry::Failed { attempts: 1, may_repeat: true, pushback, deadline };
        let decision = config.decide(&failed, Instant::ZERO, &mut Rng::new(1), || true);
        assert!(matches!(decision, retry::Decision::GiveUp(_)));
        let pause = retry::Pauses::new(config, Rng::new(1)).next_pause(Some(Duration::MAX));
        assert_eq!(pause, config.config().max);
    }
    let shares = accepted!(budget::Share, |config| Share(config).validate();
        ratio "ynnn", per_second_min "yn", window "nn");
    accepted!(budget::Tokens, |config| Tokens(config).validate(); max "nn", ratio "nnnn");
    for config in shares {
        let budget = std::sync::Arc::new(RetryBudget::new(config));
        works(GrpcRetryLayer::new(Default::default()).budget(budget)).await;
    }
    accepted!(hedge::Config, hedge::Config::validate; copies_max "nn");
    let with = |delay| hedge::Config { delay, ..Default::default() }.validate();
    assert!(with(hedge::Delay::Fixed(Duration::MAX)).is_err());
    let delays = accepted!(hedge::Percentile, |config| with(hedge::Delay::Percentile(config));
        share "nnnn", min "yn", max "nn");
    for config in delays.into_iter().chain([with(hedge::Delay::Fixed(Duration::ZERO)).unwrap()]) {
        works(GrpcHedgeLayer::new(config)).await;
    }
    for size in usize::extremes() {
        works(GrpcRetryLayer::new(Default::default()).body_bytes_max(size)).await;
        works(GrpcHedgeLayer::new(Default::default()).body_bytes_max(size)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn extreme_settings_of_breakers_are_refused_or_work() {
    let mut configs = accepted!(breaker::Config, breaker::Config::validate;
        consecutive_failures "ny", failure_rate "nn", minimum_calls "ny", probes "nn",
        probe_successes "ny", probe_timeout "ny");
    let with = |open| breaker::Config { open, ..Default::default() }.validate();
    configs.extend(accepted!(backoff::Config, with;
        base "ny", factor "nnnn", jitter "ynnn", max "yy"));
    for config in configs {
        works(GrpcCircuitBreakerLayer::new(config)).await;
    }
    for (span, count) in Duration::extremes().into_iter().zip(u32::extremes()) {
        use breaker::Window::{Calls, Time};
        let second = Duration::from_secs(1);
        for window in
            [Calls(count), Time { span, buckets: 1 }, Time { span: second, buckets: count }]
        {
            assert!(breaker::Config { window, ..Default::default() }.validate().is_err());
        }
        let slow = |threshold, percent| {
            let slow_rate = Some(breaker::SlowRate { threshold, percent });
            breaker::Config { slow_rate, ..Default::default() }.validate().is_ok()
        };
        assert_eq!((slow(span, 50), slow(second, count)), (!span.is_zero(), false));
    }
    for keys in usize::extremes() {
        works(GrpcCircuitBreakerLayer::new(Default::default()).by_path().keys_max(keys)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn extreme_settings_of_limits_are_refused_or_work() {
    use limit::Algorithm::{Aimd, Gradient2, Vegas};
    let mut configs = accepted!(limit::Config, limit::Config::validate;
        initial "yy", min "nn", max "nn", window "yn", window_samples "ny", queue_max "yy",
        queue_wait_max "yy");
    let with = |algorithm| limit::Config { algorithm, ..Default::default() }.validate();
    configs.extend(accepted!(limit::Aimd, |config| with(Aimd(config));
        backoff "nnnn", latency_max "ny", growth "ynnn", heeded_from "yy"));
    configs.extend(accepted!(limit::Vegas, |config| with(Vegas(config));
        alpha "nnnn", beta "nnnn", smoothing "nnnn", probe "ny"));
    configs.extend(accepted!(limit::Gradient2, |config| with(Gradient2(config));
        tolerance "nnnn", smoothing "nnnn", queue "nn", long_window "nn"));
    let forever = limit::Config { queue_wait_max: Duration::MAX, ..limit::Config::fixed(1) };
    for config in configs.into_iter().chain([forever.validate().unwrap()]) {
        works(GrpcConcurrencyLimitLayer::new(config).by_class(|_| u8::MAX)).await;
    }
    for config in accepted!(load_shed::Config, load_shed::Config::validate;
        target "nn", interval "nn", classes "nn", never_shed "yn")
    {
        works(GrpcLoadShedLayer::new(config).by_class(|_| u8::MAX)).await;
    }
    for config in accepted!(rate_limit::Config, rate_limit::Config::validate;
        rate "nn", period "nn", burst "ny")
    {
        works(GrpcRateLimitLayer::new(config)).await;
    }
    for (keys, wait) in usize::extremes().into_iter().zip(Duration::extremes()) {
        works(GrpcBulkheadLayer::with_keys_max(Default::default(), keys, |_| "a".into())).await;
        works(GrpcRateLimitLayer::new(Default::default()).by_path().keys_max(keys).wait(wait))
            .await;
    }
    for count in u32::extremes() {
        assert_eq!(LogLimit::new(count, count).pass(Instant::ZERO), Some(0));
    }
}

#[test]
fn extreme_settings_of_estimates_and_ejection_are_refused_or_work() {
    for config in accepted!(ewma::Config, ewma::Config::validate; decay "nn", seed "yy", floor "ny")
    {
        let latency = ewma::PeakEwma::new(config, Instant::ZERO);
        assert!(!latency.cost(Instant::FAR).is_zero());
        latency.observe(Duration::MAX, Instant::ZERO);
        assert!(latency.cost(Instant::ZERO) > Duration::from_hours(1));
    }
    let base = outlier::Config::default();
    let mut configs = accepted!(outlier::Config, outlier::Config::validate;
        interval "nn", base_ejection_time "ny", max_ejection_time "yy", max_ejection_percent "yn");
    configs.extend(accepted!(outlier::SuccessRate,
        |config| outlier::Config { success_rate: Some(config), ..base }.validate();
        stdev_factor "yy", enforcement_percentage "yn", minimum_hosts "yy", request_volume "ny"));
    configs.extend(accepted!(outlier::FailurePercentage,
        |config| outlier::Config { failure_percentage: Some(config), ..base }.validate();
        threshold "yn", enforcement_percentage "yn", minimum_hosts "yy", request_volume "ny"));
    configs.extend(accepted!(outlier::ConsecutiveFailures,
        |config| outlier::Config { consecutive_failures: Some(config), ..base }.validate();
        threshold "ny", enforcement_percentage "yn"));
    for config in configs {
        let (mut detector, mut rng) = (outlier::Detector::new(config, Instant::ZERO), Rng::new(1));
        let mut events = Vec::new();
        for minute in 1..10 {
            for host in 0..6 {
                let tally = detector.insert(host);
                (0..200).for_each(|_| _ = tally.record(host != 0));
            }
            events
                .extend(detector.tick(Instant::ZERO.after(Duration::from_mins(minute)), &mut rng));
        }
        assert!(matches!(events[0], outlier::Event::Ejected { host: 0, .. }), "{config:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_scope_with_extreme_limits_ends_its_task_and_runs_the_cleanup() {
    for limit in Duration::extremes() {
        let scope = Scope::new().with_grace(limit).with_cleanup_limit(limit);
        scope.spawn_with("task", async |task| {
            task.cleanup("cleanup", async {});
            task.cancelled().await;
        });
        tokio::task::yield_now().await;
        let outcome = scope.close("the test ends").await;
        assert_eq!((outcome.counts.done, outcome.counts.cleanups), (1, 1));
    }
}
