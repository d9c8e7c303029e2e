//! Repeats a change under a request id, for protocols whose clients have no such ids.
//!
//! Once an attempt has ended with an unknown outcome, the change either succeeds or its outcome
//! stays unknown: that attempt may still be applied after any refusal.

use std::sync::{
    LazyLock,
    atomic::{AtomicU64, Ordering},
};

use tokio::time::{Instant, sleep, sleep_until};
use uuid::Uuid;

use crate::{
    call::Call,
    change::{Change, response_to},
    node::Api,
};
use quorate_proto::{
    command::v1::{Reason, Refusal, command::Op, outcome},
    refusal,
    status::is_outcome_unknown,
};
use quorate_replica::Needs;
use quorate_resilience::backoff;
use quorate_state_machine::{Retry, policy};
use quorate_types::Duration;

/// The time for all attempts of a change whose caller cannot retry it safely. It is that of etcd,
/// whose clients rely on an answer by then.
pub const RETRY_TIMEOUT: Duration = Duration::from_secs(7);

/// The backoff before a retry; doubled each time.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(160);

/// How long a change that arrives during an outage waits for its end. etcd's Go client makes 100
/// attempts, so it outlasts a longer outage of all nodes than [`RETRY_TIMEOUT`].
const OUTAGE_WAIT: Duration = Duration::from_millis(100);

/// What follows a refused attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RetryAction {
    /// Retry with the same id.
    Retry,
    /// Retry with a later id, because this node's clock is behind.
    RetryWithNewId,
    /// The change fails with this refusal.
    Fail,
    /// The change fails with `OUTCOME_UNKNOWN`.
    Unknown,
}

/// `may_have_applied` is whether an earlier attempt has an unknown outcome; `has_time` is whether
/// another attempt fits before the deadline.
const fn decide(reason: Reason, may_have_applied: bool, has_time: bool) -> RetryAction {
    match reason {
        Reason::NotLeader | Reason::NoQuorum | Reason::OutcomeUnknown if has_time => {
            RetryAction::Retry
        }
        // Retry under overload only if an earlier outcome is unknown.
        Reason::Overloaded | Reason::RateLimited if may_have_applied && has_time => {
            RetryAction::Retry
        }
        Reason::RequestForgotten if !may_have_applied && has_time => RetryAction::RetryWithNewId,
        _ if may_have_applied && !is_outcome_unknown(reason) => RetryAction::Unknown,
        _ => RetryAction::Fail,
    }
}

impl Api {
    /// Fails if this node has an outage that does not end soon.
    pub(crate) async fn outlast_outage(&self) -> Result<(), Refusal> {
        let outage = || self.admission().outages.current(Needs::CurrentState);
        if outage().is_some() {
            sleep(OUTAGE_WAIT).await;
            outage().map_or(Ok(()), Err)?;
        }
        Ok(())
    }

    /// Executes a request for keys or sessions at most once, and retries it through a failover.
    /// This method replaces the request's id. Other requests get one attempt. A request that arrives
    /// during an outage gets none, so that its client uses another node soon.
    ///
    /// # Errors
    /// As [`Api::execute`]. A refusal is definite only if no attempt can take effect.
    pub async fn change_retried<C: Change>(
        &self,
        request: C,
        call: Call,
    ) -> Result<C::Response, Refusal> {
        response_to::<C>(self.execute_retried(request.into_command(), call).await?)
    }

    /// Like [`Api::change_retried`], for a command, which may also be one of Kafka's topics and
    /// groups.
    ///
    /// # Errors
    /// As [`Api::change_retried`].
    pub async fn execute_retried(
        &self,
        mut op: Op,
        mut call: Call,
    ) -> Result<outcome::Result, Refusal> {
        self.outlast_outage().await?;
        if !matches!(policy(&op).retry, Retry::ByNode(_)) || op.request_id_mut().is_none() {
            return self.execute(op, call).await;
        }
        let limit = Instant::now() + RETRY_TIMEOUT;
        let deadline = call.deadline.map_or(limit, |deadline| deadline.min(limit));
        call.deadline = Some(deadline);
        let mut id = generate_id(self.node.time_of_day().as_millis());
        let mut may_have_applied = false;
        let mut failures = 0;
        loop {
            // The clone shares keys and values.
            let mut attempt = op.clone();
            *attempt.request_id_mut().expect("it was checked above") = id.to_string();
            let refused = match self.execute(attempt, call.clone()).await {
                Ok(result) => return Ok(result),
                Err(refused) => refused,
            };
            let resume = Instant::now() + backoff::doubled(PAUSE_MIN, failures, PAUSE_MAX);
            match decide(refused.reason(), may_have_applied, resume + PAUSE_MAX < deadline) {
                RetryAction::Retry => may_have_applied |= is_outcome_unknown(refused.reason()),
                RetryAction::RetryWithNewId => {
                    id = generate_id(cluster_time_ms(&refused).saturating_add(1))
                }
                RetryAction::Fail => return Err(refused),
                RetryAction::Unknown => return Err(unknown(&refused)),
            }
            sleep_until(resume).await;
            failures += 1;
        }
    }
}

/// A UUIDv7 (RFC 9562) of this time. A counter with a random start saves a system call for each
/// write.
fn generate_id(time_ms: u64) -> Uuid {
    static NEXT: LazyLock<AtomicU64> =
        LazyLock::new(|| AtomicU64::new(Uuid::new_v4().as_u64_pair().1));
    let number = NEXT.fetch_add(1, Ordering::Relaxed) & (u64::MAX >> 2);
    // 48 bits of time and version 7, then the two bits of the variant and 62 of the counter.
    Uuid::from_u64_pair((time_ms << 16) | 0x7000, (0b10 << 62) | number)
}

/// The time up to which the cluster may have forgotten requests, from `REQUEST_FORGOTTEN`.
fn cluster_time_ms(refused: &Refusal) -> u64 {
    refused.metadata.get("cluster_time_ms").and_then(|time| time.parse().ok()).unwrap_or(0)
}

fn unknown(last: &Refusal) -> Refusal {
    let message = format!(
        "an earlier attempt may have taken effect: read the state; the last one was refused: {}",
        last.message
    );
    refusal(Reason::OutcomeUnknown, message)
}

#[cfg(test)]
mod tests {
    use super::{
        RetryAction::{Fail, Retry, RetryWithNewId, Unknown},
        *,
    };

    #[test]
    fn a_failover_is_retried_while_there_is_time() {
        // The columns: in time, in time and in doubt, late, late and in doubt.
        let cases = [(false, true), (true, true), (false, false), (true, false)];
        for (reason, expected) in [
            (Reason::NoQuorum, [Retry, Retry, Fail, Unknown]),
            (Reason::NotLeader, [Retry, Retry, Fail, Unknown]),
            (Reason::OutcomeUnknown, [Retry, Retry, Fail, Fail]),
            (Reason::DeadlineExceeded, [Fail, Fail, Fail, Fail]),
            (Reason::Overloaded, [Fail, Retry, Fail, Unknown]),
            (Reason::RequestForgotten, [RetryWithNewId, Unknown, Fail, Unknown]),
            (Reason::SessionNotFound, [Fail, Unknown, Fail, Unknown]),
        ] {
            let decided = cases
                .map(|(may_have_applied, has_time)| decide(reason, may_have_applied, has_time));
            assert_eq!(decided, expected, "{reason:?}");
        }
    }

    #[test]
    fn a_change_in_doubt_keeps_its_id_and_gets_no_definite_refusal() {
        for reason in (0..1_000).filter_map(|number| Reason::try_from(number).ok()) {
            for next in [true, false].map(|has_time| decide(reason, true, has_time)) {
                assert_ne!(next, RetryWithNewId, "{reason:?}");
                assert!(next != Fail || is_outcome_unknown(reason), "{reason:?}");
            }
        }
    }

    #[test]
    fn ids_differ_and_show_their_time() {
        let [first, second] = [1_700_000_000_123; 2].map(generate_id);
        assert_ne!(first, second);
        assert_eq!(first.get_variant(), uuid::Variant::RFC4122);
        assert_eq!(first.get_timestamp().unwrap().to_unix(), (1_700_000_000, 123_000_000));
    }
}
