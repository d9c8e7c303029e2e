//! The settings of a channel.

use std::{fmt, sync::Arc, time::Duration};

use crate::ByPath;
use quorate_resilience::{
    breaker::{self, Verdict},
    grpc::Outcome,
    limiter, retry, retry_budget,
};

/// Builds a [`Channel`](crate::Channel).
///
/// ```no_run
/// use std::time::Duration;
///
/// use quorate_service::{Channel, client::Client};
///
/// # fn example(cluster: &Client) -> Result<(), Box<dyn std::error::Error>> {
/// let prices = Channel::builder()
///     .response_timeout(Duration::from_secs(1))
///     .repeatable(|path| path.ends_with("/Get"))
///     .discover(cluster, "prices")?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[must_use]
pub struct ChannelBuilder {
    pub(super) response_timeout: Duration,
    pub(super) deadline: Option<Duration>,
    pub(super) repeatable: ByPath,
    pub(super) exempt: ByPath,
    pub(super) breaker: breaker::Config,
    pub(super) verdict: fn(Outcome) -> Verdict,
    pub(super) retry: retry::Config,
    pub(super) budget: Option<retry_budget::Config>,
    pub(super) limit: limiter::Config,
}

impl Default for ChannelBuilder {
    fn default() -> Self {
        Self {
            response_timeout: Duration::from_secs(10),
            deadline: None,
            repeatable: Arc::new(|_| false),
            exempt: Arc::new(|_| false),
            breaker: breaker::Config::default(),
            verdict: Outcome::verdict,
            retry: retry::Config::default(),
            budget: Some(retry_budget::Config::default()),
            limit: limiter::Config::new(1_024),
        }
    }
}

impl ChannelBuilder {
    /// How long a call without its own timeout waits for the start of its response, including the
    /// queue and all attempts. It is not sent to the server, and ends no stream that has begun.
    /// Default 10 s. With zero, such calls fail unsent; `Duration::MAX` is no limit.
    pub const fn response_timeout(mut self, limit: Duration) -> Self {
        self.response_timeout = limit;
        self
    }

    /// Gives every call a deadline of at most this, which is sent to the server and ends streams
    /// too. Default: only the request's own timeout, and the deadline of the call that is being served.
    pub const fn deadline(mut self, limit: Duration) -> Self {
        self.deadline = Some(limit);
        self
    }

    /// Names the methods that can safely be executed twice, by their path, such as
    /// `/shop.v1.Prices/Get`. Default: none. [`Repeatable`](crate::Repeatable) in the extensions of a
    /// request overrides it.
    pub fn repeatable(mut self, by_path: impl Fn(&str) -> bool + Send + Sync + 'static) -> Self {
        self.repeatable = Arc::new(by_path);
        self
    }

    /// Names the methods whose response may begin late, such as uploads and long polls. They need no
    /// permit, and have no response timeout. Default: none. Health checks never need a permit.
    pub fn exempt(mut self, by_path: impl Fn(&str) -> bool + Send + Sync + 'static) -> Self {
        self.exempt = Arc::new(by_path);
        self
    }

    /// Sets the retries of calls that were certainly not sent, or are repeatable. Default: 4
    /// attempts, with pauses from 50 ms; a server can ask for a pause of up to 2 s.
    pub const fn retry(mut self, config: retry::Config) -> Self {
        self.retry = config;
        self
    }

    /// Sets the budget of retries, or none. Default: 20 % of the calls, and 10 a second.
    pub const fn retry_budget(mut self, budget: Option<retry_budget::Config>) -> Self {
        self.budget = budget;
        self
    }

    /// Sets the breaker of the whole service. Default [`breaker::Config::default`].
    pub const fn circuit_breaker(mut self, config: breaker::Config) -> Self {
        self.breaker = config;
        self
    }

    /// Sets what each outcome counts as for the breaker. Default [`Outcome::verdict`].
    pub const fn verdict(mut self, verdict: fn(Outcome) -> Verdict) -> Self {
        self.verdict = verdict;
        self
    }

    /// Limits the calls whose response has not begun. Default: 1,024, and as many in a queue for at
    /// most 1 s. A call waits at most half of a time limit that this process has set.
    pub const fn concurrency_limit(mut self, config: limiter::Config) -> Self {
        self.limit = config;
        self
    }
}

impl fmt::Debug for ChannelBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChannelBuilder")
            .field("response_timeout", &self.response_timeout)
            .field("deadline", &self.deadline)
            .finish_non_exhaustive()
    }
}
