//! The layers of a client's calls: a circuit breaker per node, and a concurrency limit.
//!
//! | calls | limit | breaker |
//! |---|---|---|
//! | unary calls | each attempt, together with its hedge, has one slot from before its node is chosen until the response | each attempt |
//! | attempts with less than [`BREAKER_TIME_MIN`] left | as above | skipped |
//! | calls that wait for a lock, streams | skipped | skipped |
//! | the renewals of guards | skipped | skipped |
//!
//! All calls avoid nodes with an open breaker if there are others. The limit is outermost, so that
//! waiting for a slot does not count against any node. Retries and their pauses are decided
//! elsewhere.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{
            AtomicU64,
            Ordering::{AcqRel, Acquire, Relaxed},
        },
    },
};

use http::HeaderMap;
use tokio::time::Instant;
use tonic::{Code, Status};
use tonic_types::StatusExt as _;
use tower::util::Either;

use crate::Error;
use quorate_balance::Picked;
use quorate_resilience::{
    backoff,
    circuit_breaker::{self, State, Verdict},
    concurrency_limit::{self, Ended},
    hang,
    layers::{
        CircuitBreakerHandle, ConcurrencyLimitHandle, GrpcCircuitBreaker, GrpcCircuitBreakerLayer,
        Outcome,
        concurrency_limit::{Entry, Permit, sample_of},
    },
    retry,
};
use quorate_runtime::Clock;
use quorate_types::Duration;

/// Attempts with less time left do not count in the breakers, because a healthy node may not
/// respond that long during an election.
pub(crate) const BREAKER_TIME_MIN: Duration = Duration::from_millis(500);

/// After how long without a response a node counts as failing, if another one was asked too.
pub(crate) fn silence_timeout(silence: Duration) -> Duration {
    silence.max(BREAKER_TIME_MIN)
}

/// How long a call with this much time left waits at most for an attempt that ignores the breakers.
pub(crate) fn breaker_bypass_wait(left: Duration) -> Duration {
    left.saturating_sub(BREAKER_TIME_MIN / 2)
}

/// The default maximum of calls in flight: as many as a node accepts in total and per connection
/// (`calls_max`, `streams_per_connection_max`). A node rejects more.
const IN_FLIGHT_MAX: usize = 4_096;

/// The default maximum number of queued calls.
const QUEUE_MAX: usize = 65_536;

/// The maximum time in the queue: every call has its own, shorter limit.
const QUEUE_WAIT_MAX: Duration = Duration::from_hours(24);

/// The chosen node of an attempt, behind its breaker if the call uses one.
pub(crate) type Node = Either<GrpcCircuitBreaker<Picked>, Picked>;

/// The settings of a client.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) circuit_breaker: Option<circuit_breaker::ValidConfig>,
    pub(crate) concurrency_limit: Option<concurrency_limit::ValidConfig>,
    /// `None` disables retries.
    pub(crate) retry: Option<retry::ValidConfig>,
    pub(crate) hedge: bool,
    pub(crate) batching: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            circuit_breaker: Some(breaker().validate().expect("its settings are in range")),
            concurrency_limit: Some(limit().validate().expect("its settings are in range")),
            retry: Some(retry().validate().expect("its settings are in range")),
            hedge: true,
            batching: true,
        }
    }
}

/// Opens after three failures, each of a call that began after the previous one had failed: so a
/// single restart, which breaks many calls at once, opens no breaker. Failure rates are not used:
/// the outlier detection handles nodes that fail sometimes, and without rates a success takes no
/// lock.
fn breaker() -> circuit_breaker::Config {
    circuit_breaker::Config {
        consecutive_failures: Some(3),
        bursts_count_once: true,
        failure_rate: None,
        open: backoff::Config {
            base: Duration::from_millis(500),
            factor: 2.0,
            jitter: 0.2,
            max: Duration::from_secs(2),
        },
        probe_timeout: Duration::from_secs(1),
        ..circuit_breaker::Config::default()
    }
}

fn limit() -> concurrency_limit::Config {
    concurrency_limit::Config {
        queue_max: QUEUE_MAX,
        queue_wait_max: QUEUE_WAIT_MAX,
        ..concurrency_limit::Config::fixed(IN_FLIGHT_MAX)
    }
}

/// A short backoff, because a cluster elects a leader within a second. A call has as many attempts
/// as its time allows.
fn retry() -> retry::Config {
    retry::Config {
        attempts_max: u32::MAX,
        base: Duration::from_millis(10),
        max: Duration::from_millis(250),
        ..retry::Config::default()
    }
}

/// The layers of a client and its clones.
#[derive(Debug)]
pub(crate) struct Stack {
    breakers: Option<Arc<Breakers>>,
    limit: Option<Arc<Entry>>,
    /// Whether attempts go through the breakers, instead of only avoiding open ones.
    uses_breakers: bool,
    retry: Option<retry::ValidConfig>,
    hedges: bool,
    batches: bool,
}

impl Stack {
    pub(crate) fn new(settings: Settings) -> Self {
        let Settings { circuit_breaker, concurrency_limit, retry, hedge, batching } = settings;
        let entry = |config| Entry::new(config, Clock::start(), "this client".to_owned());
        Self {
            breakers: circuit_breaker.map(Breakers::new).map(Arc::new),
            limit: concurrency_limit.map(entry).map(Arc::new),
            uses_breakers: true,
            retry,
            hedges: hedge,
            batches: batching,
        }
    }

    /// The layers for renewals, which may use any node.
    pub(crate) fn for_renewals(&self) -> Self {
        Self {
            breakers: self.breakers.clone(),
            uses_breakers: false,
            ..Self::new(Settings {
                circuit_breaker: None,
                concurrency_limit: None,
                batching: false,
                ..Settings::default()
            })
        }
    }

    /// `None` if retries are disabled.
    pub(crate) const fn retry(&self) -> Option<retry::ValidConfig> {
        self.retry
    }

    /// How streams reconnect, and the backoff of calls in general.
    pub(crate) fn pauses(&self) -> retry::ValidConfig {
        self.retry.or_else(|| retry().validate().ok()).expect("the default is in range")
    }

    /// Whether attempts go through breakers.
    pub(crate) const fn uses_breakers(&self) -> bool {
        self.uses_breakers && self.breakers.is_some()
    }

    pub(crate) const fn hedges(&self) -> bool {
        self.hedges
    }

    /// Whether small calls may share a stream.
    pub(crate) const fn batches(&self) -> bool {
        self.batches
    }

    /// Acquires the permit of an attempt, waiting until the call's own time limit. `None` if there
    /// is no concurrency limit.
    ///
    /// # Errors
    /// RESOURCE_EXHAUSTED if the limit rejects the attempt. Nothing was sent then.
    pub(crate) async fn acquire_permit(
        &self,
        give_up_at: Option<Instant>,
    ) -> Result<Option<Permit>, Error> {
        let Some(limit) = &self.limit else { return Ok(None) };
        match limit.enter_until(0, give_up_at).await {
            Ok(permit) => Ok(Some(permit)),
            Err(reason) => {
                let response = limit.answer(reason);
                Err(Status::from_header_map(response.headers()).expect("a refusal has one").into())
            }
        }
    }

    /// A node for one attempt with this much time left. Its breaker may reject the request.
    pub(crate) fn with_breaker(&self, picked: Picked, left: Option<Duration>) -> Node {
        let uses_breaker =
            self.uses_breakers() && left.is_some_and(|left| left >= BREAKER_TIME_MIN);
        match &self.breakers {
            Some(breakers) if uses_breaker => {
                let address = Arc::clone(picked.shared_address());
                Either::Left(breakers.layer.layer_for(&address, picked))
            }
            _ => Either::Right(picked),
        }
    }

    /// The addresses of nodes whose breaker would reject a call now.
    pub(crate) fn refusing(&self) -> Vec<Arc<str>> {
        self.breakers.as_ref().map(|breakers| breakers.refusing()).unwrap_or_default()
    }

    pub(crate) fn circuit_breaker(&self) -> Option<CircuitBreakerHandle> {
        self.breakers.as_ref().map(|breakers| breakers.layer.handle())
    }

    pub(crate) fn concurrency_limit(&self) -> Option<ConcurrencyLimitHandle> {
        self.limit.clone().map(ConcurrencyLimitHandle::from)
    }
}

/// Reports the result of an attempt to the concurrency limit. An election shows nothing about the
/// load, and neither does a short deadline.
pub(crate) fn release_permit<R>(permit: Option<Permit>, response: &Result<R, Status>) {
    let Some(permit) = permit else { return };
    let ended = match response.as_ref().map_or_else(Status::code, |_| Code::Ok) {
        Code::Unavailable => Ended::Ignored,
        Code::DeadlineExceeded | Code::Cancelled if permit.age() < BREAKER_TIME_MIN => {
            Ended::Ignored
        }
        code => sample_of(Outcome::Status(code), permit.age()),
    };
    permit.end(ended);
}

/// The breakers of all nodes, by address.
struct Breakers {
    layer: GrpcCircuitBreakerLayer,
    /// The number of state changes of all breakers.
    changes: Arc<AtomicU64>,
    /// The value of `changes` at which no breaker rejected calls: until the next change, no check
    /// is necessary.
    all_closed_at: AtomicU64,
}

impl Breakers {
    fn new(config: circuit_breaker::ValidConfig) -> Self {
        // A change must not continue after its caller has left.
        let hang = hang::Config { extends: false, ..hang::Config::default() };
        let hang = hang.validate().expect("the default limit is in range");
        let layer = GrpcCircuitBreakerLayer::new(config).hang(hang).judge(classify);
        let changes = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&changes);
        layer.handle().observe(move |_, _| {
            counted.fetch_add(1, AcqRel);
        });
        Self { layer, changes, all_closed_at: AtomicU64::new(0) }
    }

    fn refusing(&self) -> Vec<Arc<str>> {
        let changes = self.changes.load(Acquire);
        if self.all_closed_at.load(Relaxed) == changes {
            return Vec::new();
        }
        let handle = self.layer.handle();
        let refusing = handle.refusing();
        // A breaker that is not open can only reject calls after another change.
        let settled = |state| !matches!(state, State::HalfOpen);
        if refusing.is_empty() && handle.states().iter().all(|(_, state)| settled(*state)) {
            self.all_closed_at.store(changes, Relaxed);
        }
        refusing
    }
}

impl fmt::Debug for Breakers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.layer.fmt(f)
    }
}

/// Classifies the result of an attempt for its node's breaker. A node that gives a reason works,
/// even if it is not the leader, knows no leader, drains or is overloaded.
fn classify(outcome: Outcome, status: &HeaderMap) -> Verdict {
    match outcome {
        Outcome::Cancelled | Outcome::Status(Code::Unimplemented) => Verdict::Neutral,
        Outcome::Broken => Verdict::Failure,
        Outcome::Status(
            Code::Unknown
            | Code::DeadlineExceeded
            | Code::Internal
            | Code::Unavailable
            | Code::DataLoss,
        ) if !has_reason(status) => Verdict::Failure,
        Outcome::Status(_) => Verdict::Success,
    }
}

fn has_reason(status: &HeaderMap) -> bool {
    let info = Status::from_header_map(status).and_then(|status| status.get_details_error_info());
    info.is_some_and(|info| !info.reason.is_empty())
}

#[cfg(test)]
mod tests {
    use tonic_types::ErrorDetails;

    use super::*;

    fn classification_of(status: Status) -> Verdict {
        let code = status.code();
        classify(Outcome::Status(code), status.into_http::<()>().headers())
    }

    #[test]
    fn a_node_that_gives_a_reason_lives() {
        for code in [Code::Unavailable, Code::Unknown, Code::Internal, Code::DeadlineExceeded] {
            let details = ErrorDetails::with_error_info("NO_QUORUM", "quorate", []);
            let reported = Status::with_error_details(code, "a sentence", details);
            assert_eq!(classification_of(reported), Verdict::Success, "{code:?}");
            assert_eq!(
                classification_of(Status::new(code, "a sentence")),
                Verdict::Failure,
                "{code:?}"
            );
        }
        assert_eq!(classification_of(Status::not_found("no")), Verdict::Success);
        assert_eq!(classification_of(Status::resource_exhausted("full")), Verdict::Success);
        assert_eq!(classification_of(Status::unimplemented("older")), Verdict::Neutral);
        let none = HeaderMap::new();
        assert_eq!(classify(Outcome::Broken, &none), Verdict::Failure);
        assert_eq!(classify(Outcome::Cancelled, &none), Verdict::Neutral);
    }

    #[test]
    fn renewals_have_neither_limit_nor_switches() {
        let stack = Stack::new(Settings { retry: None, hedge: false, ..Settings::default() });
        let renewals = stack.for_renewals();
        assert!(renewals.concurrency_limit().is_none() && !renewals.uses_breakers());
        assert!(renewals.retry().is_some() && renewals.hedges() && !renewals.batches());
        assert!(renewals.breakers.is_some(), "they go around open ones");
    }
}
