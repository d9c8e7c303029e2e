//! The error of a failed call: the status in the response, or an equivalent if there was no
//! response.
//!
//! The gRPC code is always set. `reason` and `metadata` come from the response's `ErrorInfo`;
//! `docs/reference/errors.md` lists their values. [`Error::outcome_unknown`] returns whether a
//! change may still have taken effect.

use std::{
    collections::{BTreeMap, HashMap},
    error::Error as _,
};

use tonic::{Code, ConnectError, Status, TimeoutExpired};
use tonic_types::{ErrorDetails, StatusExt as _};

use quorate_balance::NotConnected;
use quorate_net::Fault;
use quorate_proto::{
    command::v1::Reason,
    session::v1::RenewalError,
    status::{
        ERROR_DOMAIN, Finality, finality, is_fault, reason_name, reason_of,
        settles_earlier_attempts,
    },
};
use quorate_resilience::grpc::{NotSent, REFUSAL_DOMAIN};
use quorate_types::Duration;

/// A call that failed.
///
/// It converts to a [`Status`], so that a gRPC handler can return it with `?`. The status has the
/// same code, reason and details; if it is unknown whether a change took effect, its code is never
/// UNAVAILABLE, which would invite a retry.
///
/// ```
/// # #[tokio::main]
/// # async fn main() {
/// # let cluster = quorate::testing::Cluster::start(1).await;
/// # let client = cluster.client();
/// use quorate_client::{Client, Reason, SessionId};
/// use tonic::{Code, Status};
///
/// async fn handler(client: Client) -> Result<(), Status> {
///     client.sessions().keep_alive(SessionId::new(99)).await?;
///     Ok(())
/// }
///
/// let status = handler(client.clone()).await.expect_err("there is no such session");
/// assert_eq!(status.code(), Code::NotFound);
/// let error = client.sessions().keep_alive(SessionId::new(99)).await.expect_err("as before");
/// assert_eq!(error.reason(), Some(Reason::SessionNotFound));
/// # }
/// ```
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    code: Code,
    message: String,
    reason: String,
    metadata: BTreeMap<String, String>,
    retry_after: Option<Duration>,
    certainty: Certainty,
    tls_fault: Option<Fault>,
    /// Whether an endpoint neither refused nor completed a connection in time.
    slow_connection: bool,
    /// Whether a node refused a JWT that its file or provider may still replace.
    awaits_token: bool,
}

/// What is known about the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Certainty {
    /// A node refused the request, so it certainly had no effect.
    Refused,
    /// The request was not sent, or no node accepted it, so it certainly had no effect.
    NotProposed,
    /// The request may or may not have taken effect.
    Unknown,
    /// The request took effect, but its result is lost.
    Done,
}

impl Error {
    /// The gRPC code.
    #[must_use]
    pub const fn code(&self) -> Code {
        self.code
    }

    /// A human-readable message.
    #[must_use]
    pub fn message(&self) -> &str {
        &self.message
    }

    /// The reason; `None` if the response had none, or one that this version does not know.
    #[must_use]
    pub fn reason(&self) -> Option<Reason> {
        reason_of(&self.reason)
    }

    /// The reason as text, such as `LOCK_HELD`; empty if the response had none. Besides those of
    /// [`Reason`], there are the reasons of the client's own limits, such as `LIMIT_REACHED`.
    #[must_use]
    pub fn reason_name(&self) -> &str {
        &self.reason
    }

    /// A detail of the reason, such as `leader_address`.
    #[must_use]
    pub fn fact(&self, key: &str) -> Option<&str> {
        self.metadata.get(key).map(String::as_str)
    }

    /// Whether the request may have taken effect anyway. With the reason `RESULT_NOT_KEPT` it did,
    /// and only its result is lost.
    #[must_use]
    pub fn outcome_unknown(&self) -> bool {
        matches!(self.certainty, Certainty::Unknown | Certainty::Done)
    }

    /// Whether the credential was refused (UNAUTHENTICATED) or lacks a grant (PERMISSION_DENIED).
    /// Retrying does not help. The facts `user` and `grant` name what is missing.
    #[must_use]
    pub const fn is_denied(&self) -> bool {
        matches!(self.code, Code::Unauthenticated | Code::PermissionDenied)
    }

    /// Whether the cluster did not respond: no node is reachable, there is no quorum, or the time
    /// limit was reached. A refused credential or certificate is no outage.
    #[must_use]
    pub const fn is_outage(&self) -> bool {
        matches!(self.code, Code::Unavailable | Code::DeadlineExceeded) && self.tls_fault.is_none()
    }

    /// Why the connection failed because of TLS, or because of plaintext if TLS is required. The
    /// request certainly had no effect.
    #[must_use]
    pub const fn tls_fault(&self) -> Option<Fault> {
        self.tls_fault
    }

    /// Whether a connection neither failed nor succeeded in time: the node or the network may be
    /// slow.
    pub const fn is_slow_connection(&self) -> bool {
        self.slow_connection
    }

    /// Whether the same request may be retried immediately, provided that repeating it is harmless.
    pub(crate) fn is_transient(&self) -> bool {
        match self.certainty {
            Certainty::NotProposed => true,
            Certainty::Unknown => self.code != Code::DeadlineExceeded,
            Certainty::Refused | Certainty::Done => false,
        }
    }

    /// Whether the same request may succeed later.
    pub(crate) fn may_pass(&self) -> bool {
        self.is_transient() || self.is_outage() || self.awaits_token
    }

    /// Whether a node failed instead of refusing: it, or a proxy before it, is broken. Other nodes
    /// may work.
    pub(crate) fn is_fault(&self) -> bool {
        self.reason.is_empty() && is_fault(self.code) && self.certainty == Certainty::Unknown
    }

    /// Whether a refusal proves that earlier attempts of the same change had no effect and will
    /// have none. Not if the node did not check for them, or if its response may no longer be true
    /// when a delayed attempt arrives.
    pub(crate) fn settles_earlier_attempts(&self) -> bool {
        match self.reason() {
            Some(reason) => settles_earlier_attempts(reason, &self.metadata),
            // Permissions and quotas are checked before the request id is.
            None => self.code != Code::ResourceExhausted && !self.is_denied(),
        }
    }

    /// How long the response asks to wait before a retry.
    pub(crate) const fn retry_after(&self) -> Option<Duration> {
        self.retry_after
    }

    /// An invalid request, detected before it was sent.
    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(Code::InvalidArgument, message.into(), Certainty::Refused)
    }

    /// The refusal of one renewal on a stream.
    pub(crate) fn of_renewal(RenewalError { code, reason, message }: RenewalError) -> Self {
        Self { reason, ..Self::new(code.into(), message, Certainty::Refused) }
    }

    /// No endpoints are known.
    pub(crate) fn unresolved(message: String) -> Self {
        Self::new(Code::Unavailable, message, Certainty::NotProposed)
    }

    /// No connection was established in time, and none was refused.
    pub(crate) fn connecting(within: Duration) -> Self {
        let message = format!("no connection within {within:.1?}");
        Self { slow_connection: true, ..Self::unresolved(message) }
    }

    /// A background task has ended without a result.
    pub(crate) fn stopped(task: &str, panic: Option<&quorate_runtime::Panic>) -> Self {
        let message = match panic {
            Some(panic) => format!("{task} {panic}"),
            None => format!("{task} has ended, because its runtime was shut down"),
        };
        Self::new(Code::Internal, message, Certainty::Unknown)
    }

    /// A stream that ended without a status.
    pub(crate) fn broken(message: impl Into<String>) -> Self {
        Self::new(Code::Unavailable, message.into(), Certainty::Unknown)
    }

    /// The time limit was reached. `writes` is whether the request would have changed anything.
    pub(crate) fn deadline(within: Duration, writes: bool, last: Option<&Self>) -> Self {
        // It may be the rest of a limit, such as 999.98 ms.
        let within =
            Duration::from_millis(within.as_micros().div_ceil(1000).try_into().unwrap_or(u64::MAX));
        let unknown = if writes { ", so the outcome is unknown" } else { "" };
        let reason = last.map(|last| format!(" (last failure: {last})")).unwrap_or_default();
        let mut error = Self::new(
            Code::DeadlineExceeded,
            format!("no response within {within:?}{unknown}{reason}"),
            if writes { Certainty::Unknown } else { Certainty::Refused },
        );
        reason_name(Reason::DeadlineExceeded).clone_into(&mut error.reason);
        error
    }

    /// The same error for a request that changes nothing, so that no outcome can be unknown.
    pub(crate) fn of_read(mut self) -> Self {
        if self.outcome_unknown() {
            self.certainty = Certainty::NotProposed;
        }
        self
    }

    /// The same refusal, after its cause was removed.
    pub(crate) fn into_transient(mut self) -> Self {
        self.certainty = Certainty::NotProposed;
        self
    }

    /// The same refusal of a JWT, for a client that may get a new one.
    pub(crate) fn awaiting_token(self) -> Self {
        Self { awaits_token: true, ..self }
    }

    /// Whether the call was denied, and no renewal of its token will change that.
    pub(crate) const fn is_denied_permanently(&self) -> bool {
        self.is_denied() && !self.awaits_token
    }

    /// The same error for a query that has begun to deliver its result.
    pub(crate) fn of_query(mut self) -> Self {
        if self.code == Code::Unavailable {
            self.message = format!(
                "the query was interrupted ({}); if it is run again, it repeats all rows",
                self.message
            );
        }
        self.of_read()
    }

    /// The same error for a request that an earlier attempt may have executed and that cannot be
    /// repeated.
    pub(crate) fn into_unknown(mut self) -> Self {
        self.code = Code::Unknown;
        self.message = format!("the outcome is unknown: {}", self.message);
        reason_name(Reason::OutcomeUnknown).clone_into(&mut self.reason);
        self.certainty = Certainty::Unknown;
        self
    }

    /// The same error, but with all `addresses` if no node could be reached.
    pub(crate) fn of_all(mut self, addresses: &[String]) -> Self {
        if self.tls_fault.is_some() {
            self.message = format!("no connection to {}: {}", addresses.join(", "), self.message);
        } else if self.code == Code::Unavailable && self.reason.is_empty() {
            self.message =
                format!("no node responds at {}: {}", addresses.join(", "), self.message);
        }
        self
    }

    fn new(code: Code, message: String, certainty: Certainty) -> Self {
        Self {
            code,
            message,
            reason: String::new(),
            metadata: BTreeMap::new(),
            retry_after: None,
            certainty,
            tls_fault: None,
            slow_connection: false,
            awaits_token: false,
        }
    }
}

impl From<quorate_balance::Error> for Error {
    fn from(error: quorate_balance::Error) -> Self {
        match error {
            quorate_balance::Error::InvalidEndpoint(message) => Self::invalid(message),
            other => Self::unresolved(other.to_string()),
        }
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        let info = status.get_details_error_info();
        let reason = info.as_ref().map(|info| info.reason.trim_start_matches("REASON_").to_owned());
        let tls_fault = status.source().and_then(Fault::behind);
        let certainty = match tls_fault {
            // A connection carries no requests before both sides have accepted it.
            Some(_) => Certainty::NotProposed,
            None => certainty(&status, reason.as_deref()),
        };
        let never_sent = caused_by::<NotSent>(&status);
        let line = status.message().split_once('\n').map_or(status.message(), |(first, _)| first);
        let message = match (tls_fault, causes(&status)) {
            (Some(fault), _) => fault.explain(&status),
            // The last error is enough if several nodes failed.
            (None, Some(causes)) if never_sent || line.is_empty() => causes,
            (None, Some(causes)) => format!("{line}: {causes}"),
            (None, None) if line.is_empty() => status.code().description().to_lowercase(),
            (None, None) => line.to_owned(),
        };
        Self {
            code: code(&status),
            message,
            reason: reason.unwrap_or_default(),
            metadata: info.map(|info| info.metadata.into_iter().collect()).unwrap_or_default(),
            retry_after: status.get_details_retry_info().and_then(|info| info.retry_delay),
            certainty,
            tls_fault,
            slow_connection: caused_by::<NotConnected>(&status),
            awaits_token: false,
        }
    }
}

impl From<Error> for Status {
    fn from(mut error: Error) -> Self {
        if error.code == Code::Unavailable && error.outcome_unknown() {
            error = error.into_unknown();
        }
        let mut details = ErrorDetails::new();
        if !error.reason.is_empty() {
            let domain = if error.reason().is_some() { ERROR_DOMAIN } else { REFUSAL_DOMAIN };
            details.set_error_info(error.reason, domain, HashMap::from_iter(error.metadata));
        }
        if error.retry_after.is_some() {
            details.set_retry_info(error.retry_after);
        }
        Self::with_error_details(error.code, error.message, details)
    }
}

/// A broken connection is UNAVAILABLE to the caller, whatever tonic's code is.
fn code(status: &Status) -> Code {
    if caused_by::<TimeoutExpired>(status) {
        return Code::DeadlineExceeded;
    }
    if status.source().is_some() && status.code() != Code::ResourceExhausted {
        return Code::Unavailable;
    }
    status.code()
}

/// A status with a source was created on this side: the connection failed.
fn certainty(status: &Status, reason: Option<&str>) -> Certainty {
    if status.source().is_some() {
        let never_left = caused_by::<ConnectError>(status) || caused_by::<NotSent>(status);
        return if never_left { Certainty::NotProposed } else { Certainty::Unknown };
    }
    match (status.code(), reason.and_then(reason_of).map(finality)) {
        (Code::Unavailable, _) if reason.is_some() => Certainty::NotProposed,
        (Code::ResourceExhausted, Some(Finality::Transient)) => Certainty::NotProposed,
        (Code::Unavailable | Code::DeadlineExceeded, _) => Certainty::Unknown,
        (Code::Unknown, Some(Finality::InDoubt)) => Certainty::Unknown,
        (_, Some(Finality::Done)) => Certainty::Done,
        // The connection failed before or during the response.
        (code, _) if reason.is_none() && is_fault(code) => Certainty::Unknown,
        _ => Certainty::Refused,
    }
}

fn caused_by<E: std::error::Error + 'static>(status: &Status) -> bool {
    let mut cause = status.source();
    while let Some(error) = cause {
        if error.is::<E>() {
            return true;
        }
        cause = error.source();
    }
    false
}

/// The last cause of a failed connection: the system's error.
fn causes(status: &Status) -> Option<String> {
    let mut cause = status.source()?;
    while let Some(next) = cause.source() {
        cause = next;
    }
    let text = cause.to_string();
    (text != status.message()).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_reason(code: Code, reason: &str) -> Error {
        let facts = [("leader_address".to_owned(), "127.0.0.1:7402".to_owned())];
        let details = ErrorDetails::with_error_info(reason, "quorate", facts);
        Status::with_error_details(code, "a sentence", details).into()
    }

    #[test]
    fn unavailable_with_a_reason_is_certainly_not_proposed() {
        let error = with_reason(Code::Unavailable, "NOT_LEADER");
        assert!(error.is_transient() && !error.outcome_unknown());
        assert_eq!((error.reason(), error.message()), (Some(Reason::NotLeader), "a sentence"));
        assert_eq!(error.fact("leader_address"), Some("127.0.0.1:7402"));
    }

    #[test]
    fn a_status_keeps_what_is_known_and_never_invites_a_retry_of_an_unknown_outcome() {
        let refused = with_reason(Code::FailedPrecondition, "LOCK_HELD");
        let status = Status::from(refused.clone());
        assert_eq!((status.code(), status.message()), (refused.code(), refused.message()));
        let back = Error::from(status);
        assert_eq!(back.reason(), Some(Reason::LockHeld));
        assert_eq!(back.fact("leader_address"), Some("127.0.0.1:7402"));

        let lost = Status::from(Error::broken("the connection was closed"));
        assert_eq!(lost.code(), Code::Unknown);
        assert_eq!(Error::from(lost).reason(), Some(Reason::OutcomeUnknown));
        let read = Status::from(Error::broken("the connection was closed").of_read());
        assert_eq!(read.code(), Code::Unavailable);
        let limited = Status::from(with_reason(Code::ResourceExhausted, "LIMIT_REACHED"));
        assert_eq!(Error::from(limited).reason_name(), "LIMIT_REACHED");
    }

    #[test]
    fn unavailable_without_a_reason_is_not_ours_and_promises_nothing() {
        let error = Error::from(Status::unavailable("some proxy"));
        assert!(error.is_transient() && error.outcome_unknown());
    }

    #[test]
    fn a_lost_proposal_is_unknown_and_a_refusal_is_final() {
        let lost = with_reason(Code::Unknown, "OUTCOME_UNKNOWN");
        assert!(lost.is_transient() && lost.outcome_unknown());
        let refused = with_reason(Code::FailedPrecondition, "LOCK_HELD");
        assert!(!refused.is_transient() && !refused.outcome_unknown());
    }

    #[test]
    fn a_change_whose_result_is_lost_is_neither_refused_nor_sent_again() {
        let done = with_reason(Code::AlreadyExists, "RESULT_NOT_KEPT");
        assert!(done.outcome_unknown() && !done.is_transient() && done.settles_earlier_attempts());
    }

    #[test]
    fn what_fails_without_a_reason_may_be_done_and_another_node_may_work() {
        for status in
            [Status::unknown("a proxy"), Status::internal("a disk"), Status::cancelled("a proxy")]
        {
            let fault = Error::from(status);
            assert!(fault.is_fault() && fault.is_transient() && fault.outcome_unknown(), "{fault}");
        }
        let lost = with_reason(Code::Unknown, "OUTCOME_UNKNOWN");
        assert!(!lost.is_fault() && !Error::from(Status::not_found("no")).is_fault());
    }

    #[test]
    fn not_every_refusal_settles_the_outcome_of_an_earlier_attempt() {
        let settles = |code, reason| with_reason(code, reason).settles_earlier_attempts();
        assert!(settles(Code::FailedPrecondition, "WRONG_FENCING_TOKEN"));
        assert!(settles(Code::NotFound, "SESSION_NOT_FOUND"));
        assert!(settles(Code::FailedPrecondition, "GRANT_ENDED"));
        assert!(!settles(Code::FailedPrecondition, "REQUEST_FORGOTTEN"));
        assert!(!settles(Code::FailedPrecondition, "SESSION_EXPIRED"));
        assert!(!settles(Code::NotFound, "STREAM_NOT_FOUND"));
        assert!(!settles(Code::ResourceExhausted, "NO_SPACE"));
        assert!(!settles(Code::NotFound, "KEY_NOT_FOUND"));
        assert!(!settles(Code::AlreadyExists, "LEASE_EXISTS"));
        let mut no_lease = with_reason(Code::NotFound, "SESSION_NOT_FOUND");
        no_lease.metadata.insert("lease_id".to_owned(), "7".to_owned());
        assert!(!no_lease.settles_earlier_attempts());
        for (expected, is_settled) in [("7", true), ("9", false), ("no stream", false)] {
            let facts = [("expected", expected), ("actual_version", "8")];
            let facts = facts.map(|(fact, value)| (fact.to_owned(), value.to_owned()));
            let details = ErrorDetails::with_error_info("WRONG_EXPECTED_VERSION", "quorate", facts);
            let refused = Status::with_error_details(Code::Aborted, "a sentence", details);
            assert_eq!(Error::from(refused).settles_earlier_attempts(), is_settled, "{expected}");
        }
    }

    #[test]
    fn an_expired_deadline_is_unknown_for_changes_only_and_never_sent_again() {
        let change = Error::deadline(Duration::from_secs(5), true, None);
        assert!(change.outcome_unknown() && !change.is_transient());
        assert!(change.message().contains("the outcome is unknown"), "{change}");
        let read = Error::deadline(Duration::from_nanos(999_987_777), false, None);
        assert_eq!(read.message(), "no response within 1s");
        assert!(!read.outcome_unknown() && !read.is_transient());
        assert!(!with_reason(Code::DeadlineExceeded, "DEADLINE_EXCEEDED").is_transient());
    }
}
