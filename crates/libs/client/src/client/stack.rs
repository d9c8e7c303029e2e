//! What guards a client's calls: a circuit breaker per node, and a concurrency limit.
//!
//! | calls | limit | breaker |
//! |---|---|---|
//! | unary calls | each attempt, together with its hedge, has one slot from before its node is chosen until the response | each attempt |
//! | attempts with less than [`BREAKER_TIME_MIN`] left | as above | skipped |
//! | calls that wait for a lock, streams | skipped | skipped |
//! | the background calls of guards | skipped | skipped |
//!
//! All calls avoid nodes with an open breaker if there are others. The limit is outermost, so that
//! waiting for a slot does not count against any node. Retries and their pauses are decided
//! elsewhere.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use tokio::{sync::OwnedSemaphorePermit, time::Instant};
use tonic::{Code, Status};
use tonic_types::StatusExt as _;

use crate::{Error, client::router::Router};
use quorate_resilience::{
    Breaker, ConfigError, Limiter, backoff,
    breaker::{self, Verdict},
    grpc::NotSent,
    limiter, retry,
};
use quorate_types::{Duration, lock};

/// Attempts with less time left do not count in the breakers, because a healthy node may not
/// respond that long during an election.
pub(crate) const BREAKER_TIME_MIN: Duration = Duration::from_millis(500);

/// How long a call with this much time left waits at most for an attempt that ignores the breakers.
pub(crate) fn breaker_bypass_wait(left: Duration) -> Duration {
    left.saturating_sub(BREAKER_TIME_MIN / 2)
}

/// The default maximum of calls in flight: as many as a node accepts in total and per connection
/// (`calls_max`, `streams_per_connection_max`). A node rejects more.
const IN_FLIGHT_MAX: usize = 4_096;

/// The default maximum number of queued calls.
const QUEUE_MAX: usize = 65_536;

/// The settings of a client.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) circuit_breaker: Option<breaker::Config>,
    pub(crate) concurrency_limit: Option<limiter::Config>,
    /// `None` disables retries.
    pub(crate) retry: Option<retry::Config>,
    pub(crate) hedge: bool,
    pub(crate) batching: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            circuit_breaker: Some(breaker()),
            concurrency_limit: Some(limit()),
            retry: Some(retry()),
            hedge: true,
            batching: true,
        }
    }
}

/// Opens after three failures in a row. Failure rates are not used: the outlier detection handles
/// nodes that fail sometimes.
fn breaker() -> breaker::Config {
    breaker::Config {
        consecutive_failures: Some(3),
        failure_rate: None,
        open: backoff::Config {
            base: Duration::from_millis(500),
            factor: 2.0,
            jitter: 0.2,
            max: Duration::from_secs(2),
        },
        probe_successes: 1,
        ..breaker::Config::default()
    }
}

/// The queue has no time limit, because every call has its own.
const fn limit() -> limiter::Config {
    limiter::Config { limit: IN_FLIGHT_MAX, queue_max: QUEUE_MAX, queue_timeout: Duration::MAX }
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

/// The breakers, the limit and the switches of a client and its clones.
#[derive(Debug)]
pub(crate) struct Stack {
    breakers: Option<Arc<Breakers>>,
    limit: Option<Limiter>,
    /// Whether attempts go through the breakers, instead of only avoiding open ones.
    uses_breakers: bool,
    retry: Option<retry::Config>,
    hedges: bool,
    batches: bool,
}

/// The breakers of all nodes.
#[derive(Debug)]
struct Breakers {
    config: breaker::Config,
    by_address: Mutex<BTreeMap<Arc<str>, Breaker>>,
}

impl Stack {
    pub(crate) fn new(settings: Settings) -> Result<Self, ConfigError> {
        let Settings { circuit_breaker, concurrency_limit, retry, hedge, batching } = settings;
        circuit_breaker.iter().try_for_each(breaker::Config::validate)?;
        retry.iter().try_for_each(retry::Config::validate)?;
        let breakers = |config| Arc::new(Breakers { config, by_address: Mutex::default() });
        let limiter = |config| Limiter::new("this client", config);
        Ok(Self {
            breakers: circuit_breaker.map(breakers),
            limit: concurrency_limit.map(limiter).transpose()?,
            uses_breakers: true,
            retry,
            hedges: hedge,
            batches: batching,
        })
    }

    /// For calls that make one attempt at one node.
    pub(crate) const fn without_retries() -> Self {
        Self {
            breakers: None,
            limit: None,
            uses_breakers: false,
            retry: None,
            hedges: false,
            batches: false,
        }
    }

    /// For the background calls of guards, which may use any node.
    pub(crate) fn for_guards(&self) -> Self {
        Self {
            breakers: self.breakers.clone(),
            retry: Some(retry()),
            hedges: true,
            ..Self::without_retries()
        }
    }

    /// `None` if retries are disabled.
    pub(crate) const fn retry(&self) -> Option<retry::Config> {
        self.retry
    }

    /// How streams reconnect, and the backoff of calls in general.
    pub(crate) fn pauses(&self) -> retry::Config {
        self.retry.unwrap_or_else(retry)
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
    ) -> Result<Option<OwnedSemaphorePermit>, Error> {
        let Some(limit) = &self.limit else { return Ok(None) };
        let left = |at: Instant| at.saturating_duration_since(Instant::now());
        let permit = limit.acquire_within(give_up_at.map_or(Duration::MAX, left)).await;
        Ok(Some(permit.map_err(Status::from)?))
    }

    /// The breaker of a node. A new one removes those of nodes that `router` no longer knows.
    pub(crate) fn breaker(&self, address: &str, router: &Router) -> Option<Breaker> {
        let Breakers { config, by_address } = &**self.breakers.as_ref()?;
        if let Some(breaker) = lock(by_address).get(address) {
            return Some(breaker.clone());
        }
        let known = router.addresses();
        let mut by_address = lock(by_address);
        by_address.retain(|address, _| known.iter().any(|known| **known == **address));
        let new = || Breaker::new(address, *config).expect("the settings were checked");
        Some(by_address.entry(address.into()).or_insert_with(new).clone())
    }

    /// The addresses of nodes whose breaker would reject a call now.
    pub(crate) fn refusing(&self) -> Vec<Arc<str>> {
        let Some(breakers) = &self.breakers else { return Vec::new() };
        let by_address = lock(&breakers.by_address);
        let refusing = by_address.iter().filter(|(_, breaker)| breaker.refuses());
        refusing.map(|(address, _)| Arc::clone(address)).collect()
    }

    pub(crate) fn concurrency_limit(&self) -> Option<Limiter> {
        self.limit.clone()
    }
}

/// What a failed attempt says about its node. A node that gives a reason works, even if it is not
/// the leader, knows no leader, drains or is overloaded.
pub(crate) fn verdict(status: &Status) -> Verdict {
    let has_reason = || status.get_details_error_info().is_some_and(|info| !info.reason.is_empty());
    match status.code() {
        _ if NotSent::is_in(status) => Verdict::Neutral,
        Code::Unimplemented => Verdict::Neutral,
        // The transport has failed.
        _ if std::error::Error::source(status).is_some() => Verdict::Failure,
        Code::Unknown
        | Code::DeadlineExceeded
        | Code::Internal
        | Code::Unavailable
        | Code::DataLoss
            if !has_reason() =>
        {
            Verdict::Failure
        }
        _ => Verdict::Success,
    }
}

#[cfg(test)]
mod tests {
    use tonic_types::ErrorDetails;

    use super::*;

    #[test]
    fn a_node_that_gives_a_reason_lives() {
        for code in [Code::Unavailable, Code::Unknown, Code::Internal, Code::DeadlineExceeded] {
            let details = ErrorDetails::with_error_info("NO_QUORUM", "quorate", []);
            let reported = Status::with_error_details(code, "a sentence", details);
            assert_eq!(verdict(&reported), Verdict::Success, "{code:?}");
            assert_eq!(verdict(&Status::new(code, "a sentence")), Verdict::Failure, "{code:?}");
        }
        assert_eq!(verdict(&Status::not_found("no")), Verdict::Success);
        assert_eq!(verdict(&Status::resource_exhausted("full")), Verdict::Success);
        assert_eq!(verdict(&Status::unimplemented("older")), Verdict::Neutral);
        let reset = Status::from_error(std::io::Error::other("connection reset").into());
        assert_eq!(verdict(&reset), Verdict::Failure);
        assert_eq!(verdict(&NotSent::status("closed".into(), None)), Verdict::Neutral);
    }

    #[test]
    fn the_calls_of_guards_have_neither_limit_nor_switches() {
        let stack = Stack::new(Settings { retry: None, hedge: false, ..Settings::default() });
        let guards = stack.unwrap().for_guards();
        assert!(guards.concurrency_limit().is_none() && !guards.uses_breakers());
        assert!(guards.retry().is_some() && guards.hedges() && !guards.batches());
        assert!(guards.breakers.is_some(), "they go around open ones");
    }
}
