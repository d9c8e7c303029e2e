//! Decides whether a call is retried after a failure, and whether its outcome is unknown.
//!
//! A call is *in doubt* once one of its attempts may have taken effect. A change that is in doubt
//! ends with a definite refusal only if that refusal also rules out an effect of the earlier
//! attempts.
//!
//! These functions use neither the clock nor the network; [`super::attempts`] acts on them.

use tonic::Code;

use crate::Error;
use quorate_proto::Effect;

/// Why a decision is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// An attempt failed.
    Failed,
    /// A retry would be harmless, but no further attempt is allowed.
    OutOfAttempts,
    /// A retry would be harmless, but there is no time for it.
    OutOfTime,
}

/// How a call continues or ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RetryDecision {
    /// Another attempt may follow.
    Retry,
    /// The call fails with the error, which states what is known about the outcome.
    Fail,
    /// The call fails with `OUTCOME_UNKNOWN`, whatever the error is.
    Unknown,
    /// The call fails with `DEADLINE_EXCEEDED`; the outcome of a change is unknown.
    Expired,
}

/// The decision for a call whose last error is `error`. `in_doubt` is whether another attempt may
/// have taken effect.
pub(super) fn decide(effect: Effect, in_doubt: bool, cause: Cause, error: &Error) -> RetryDecision {
    let may_have_changed = effect != Effect::Read && (in_doubt || error.outcome_unknown());
    match cause {
        Cause::Failed if error.code() == Code::DeadlineExceeded => RetryDecision::Expired,
        Cause::Failed if error.is_transient() => {
            let could_apply_twice = effect == Effect::Once && error.outcome_unknown();
            if could_apply_twice { RetryDecision::Unknown } else { RetryDecision::Retry }
        }
        Cause::Failed if may_have_changed && !error.settles_earlier_attempts() => {
            RetryDecision::Unknown
        }
        Cause::OutOfAttempts if may_have_changed && !error.outcome_unknown() => {
            RetryDecision::Unknown
        }
        Cause::OutOfTime if may_have_changed => RetryDecision::Expired,
        Cause::Failed | Cause::OutOfAttempts | Cause::OutOfTime => RetryDecision::Fail,
    }
}

/// Whether the error of one of two concurrent attempts makes the other's response needless.
pub(super) fn decides_both(effect: Effect, error: &Error) -> bool {
    !error.is_transient() && (effect == Effect::Read || error.settles_earlier_attempts())
}

#[cfg(test)]
mod tests {
    use quorate_proto::{command::v1::Reason, refusal, status::from_refusal};
    use tonic::Status;

    use super::{
        Cause::{Failed, OutOfAttempts, OutOfTime},
        RetryDecision::{Expired, Fail, Retry, Unknown},
        *,
    };

    fn refused(reason: Reason) -> Error {
        from_refusal(refusal(reason, "a sentence")).into()
    }

    #[test]
    fn a_change_is_reported_as_refused_only_if_no_attempt_can_have_taken_effect() {
        let unsent = Error::unresolved("no endpoints".to_owned());
        let not_leader = refused(Reason::NotLeader);
        let cut = Error::broken("the connection was closed");
        let lost = refused(Reason::OutcomeUnknown);
        let proxy = Error::from(Status::internal("a proxy"));
        let late = refused(Reason::DeadlineExceeded);
        let held = refused(Reason::LockHeld);
        let forgotten = refused(Reason::RequestForgotten);
        let full = refused(Reason::NoSpace);
        let absent = refused(Reason::ConfigNotFound);
        let conflict = |expected: u64| {
            let wrong =
                refusal(Reason::WrongExpectedVersion, "a sentence").with("actual_version", 2);
            Error::from(from_refusal(wrong.with("expected", expected)))
        };
        let (outdated, exists) = (conflict(1), conflict(0));
        let done = refused(Reason::ResultNotKept);
        let stranger = refused(Reason::Unauthenticated);
        let denied = refused(Reason::PermissionDenied);
        let over_quota = refused(Reason::QuotaExceeded);
        let too_fast = refused(Reason::RateLimited);
        let calls = [
            (Effect::Read, false),
            (Effect::Read, true),
            (Effect::Write, false),
            (Effect::Write, true),
            (Effect::Once, false),
        ];
        // The verdicts are in the order of `calls`.
        let table = [
            (Failed, &unsent, [Retry, Retry, Retry, Retry, Retry]),
            (Failed, &not_leader, [Retry, Retry, Retry, Retry, Retry]),
            (Failed, &cut, [Retry, Retry, Retry, Retry, Unknown]),
            (Failed, &lost, [Retry, Retry, Retry, Retry, Unknown]),
            (Failed, &proxy, [Retry, Retry, Retry, Retry, Unknown]),
            (Failed, &late, [Expired, Expired, Expired, Expired, Expired]),
            (Failed, &held, [Fail, Fail, Fail, Fail, Fail]),
            (Failed, &done, [Fail, Fail, Fail, Fail, Fail]),
            (Failed, &forgotten, [Fail, Fail, Fail, Unknown, Fail]),
            (Failed, &absent, [Fail, Fail, Fail, Unknown, Fail]),
            (Failed, &outdated, [Fail, Fail, Fail, Fail, Fail]),
            (Failed, &exists, [Fail, Fail, Fail, Unknown, Fail]),
            (Failed, &full, [Fail, Fail, Fail, Unknown, Fail]),
            (Failed, &stranger, [Fail, Fail, Fail, Unknown, Fail]),
            (Failed, &denied, [Fail, Fail, Fail, Unknown, Fail]),
            (Failed, &over_quota, [Fail, Fail, Fail, Unknown, Fail]),
            (Failed, &too_fast, [Retry, Retry, Retry, Retry, Retry]),
            (OutOfTime, &too_fast, [Fail, Fail, Fail, Expired, Fail]),
            (OutOfAttempts, &not_leader, [Fail, Fail, Fail, Unknown, Fail]),
            // This error itself says that the outcome is unknown.
            (OutOfAttempts, &cut, [Fail, Fail, Fail, Fail, Fail]),
            (OutOfTime, &not_leader, [Fail, Fail, Fail, Expired, Fail]),
            (OutOfTime, &cut, [Fail, Fail, Expired, Expired, Expired]),
        ];
        for (cause, error, expected) in table {
            let verdicts = calls.map(|(effect, in_doubt)| decide(effect, in_doubt, cause, error));
            assert_eq!(verdicts, expected, "{cause:?}: {error:?}");
        }
    }

    #[test]
    fn a_concurrent_attempt_is_awaited_unless_the_refusal_holds_for_it_too() {
        let table = [
            (Reason::NotLeader, [false, false]),
            (Reason::OutcomeUnknown, [false, false]),
            (Reason::LockHeld, [true, true]),
            (Reason::NoSpace, [true, false]),
        ];
        for (reason, expected) in table {
            let error = refused(reason);
            let settled = [Effect::Read, Effect::Write].map(|effect| decides_both(effect, &error));
            assert_eq!(settled, expected, "{reason:?}");
        }
    }
}
