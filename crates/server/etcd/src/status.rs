//! Converts refusals to etcd's errors. Its clients compare the texts, so they must stay exactly so.
//!
//! etcd's Go client repeats even a write after DEADLINE_EXCEEDED, after CANCELLED, and after the
//! errors about tokens. So no refusal gets those two codes, and an unknown outcome is "request timed
//! out", as in etcd. After UNAVAILABLE it repeats reads and calls for leases, and reopens streams.

use tonic::{Code, Status, metadata::AsciiMetadataValue};

use quorate_api::Refusal;
use quorate_listener::{LIMIT_KEY, MESSAGE_KEY, OPERATIONS_LIMIT, limit_name};
use quorate_proto::{command::v1::Reason, status::code};

/// The most characters of such a message; it is sent in a header.
const MESSAGE_CHARS_MAX: usize = 1024;

/// One of etcd's errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EtcdError(Code, &'static str);

macro_rules! known {
    ($($name:ident $code:ident $text:literal,)*) => {
        $(pub(crate) const $name: EtcdError = EtcdError(Code::$code, concat!("etcdserver: ", $text));)*
    };
}

known! {
    AUTH_FAILED InvalidArgument "authentication failed, invalid user ID or password",
    AUTH_NOT_ENABLED FailedPrecondition "authentication is not enabled",
    BAD_TRANSFEREE FailedPrecondition "bad leader transferee",
    COMPACTED OutOfRange "mvcc: required revision has been compacted",
    DUPLICATE_KEY InvalidArgument "duplicate key given in txn request",
    EMPTY_KEY InvalidArgument "key is not provided",
    FUTURE_REVISION OutOfRange "mvcc: required revision is a future revision",
    INVALID_MANAGEMENT InvalidArgument "invalid auth management",
    INVALID_SORT InvalidArgument "invalid sort option",
    INVALID_TOKEN Unauthenticated "invalid auth token",
    KEY_NOT_FOUND InvalidArgument "key not found",
    LEASE_EXISTS FailedPrecondition "lease already exists",
    LEASE_NOT_FOUND NotFound "requested lease not found",
    LEASE_PROVIDED InvalidArgument "lease is provided",
    NOT_CAPABLE FailedPrecondition "not capable",
    NO_LEADER Unavailable "no leader",
    NO_SPACE ResourceExhausted "mvcc: database space exceeded",
    NO_USER InvalidArgument "user name is empty",
    PERMISSION_DENIED PermissionDenied "permission denied",
    PERMISSION_NOT_GIVEN InvalidArgument "permission not given",
    PERMISSION_NOT_GRANTED FailedPrecondition "permission is not granted to the role",
    ROLE_EMPTY InvalidArgument "role name is empty",
    ROLE_EXISTS FailedPrecondition "role name already exists",
    ROLE_NOT_FOUND FailedPrecondition "role name not found",
    ROLE_NOT_GRANTED FailedPrecondition "role is not granted to the user",
    ROOT_NOT_FOUND FailedPrecondition "root user does not exist",
    ROOT_WITHOUT_ROLE FailedPrecondition "root user does not have root role",
    TIMEOUT Unavailable "request timed out",
    TOO_LARGE InvalidArgument "request is too large",
    TOO_MANY_OPERATIONS InvalidArgument "too many operations in txn request",
    TOO_MANY_REQUESTS ResourceExhausted "too many requests",
    TRANSFER_TIMEOUT Unknown "request timed out, leader transfer took too long",
    TTL_TOO_LARGE OutOfRange "too large lease TTL",
    USER_EXISTS FailedPrecondition "user name already exists",
    USER_NOT_FOUND FailedPrecondition "user name not found",
    VALUE_PROVIDED InvalidArgument "value is provided",
}

/// The Go client takes this for a call that was never sent, and repeats it at its next endpoint,
/// even if it is a write. So a node can restart without failing writes.
const NOT_SENT: EtcdError = EtcdError(Code::Unavailable, "there is no connection available");

impl EtcdError {
    /// The text that clients compare.
    pub(crate) const fn text(self) -> &'static str {
        self.1
    }

    /// The error with our own message in its trailer.
    pub(crate) fn with_message(self, message: &str) -> Status {
        with_trailer(self.into(), MESSAGE_KEY, message)
    }
}

fn with_trailer(mut status: Status, key: &'static str, text: &str) -> Status {
    let printable = |letter| if matches!(letter, ' '..='~') { letter } else { '?' };
    let text: String = text.chars().take(MESSAGE_CHARS_MAX).map(printable).collect();
    let value = AsciiMetadataValue::try_from(text.trim()).expect("it is printable ASCII");
    status.metadata_mut().insert(key, value);
    status
}

impl From<EtcdError> for Status {
    /// Each error for a size names a limit, so that the listener logs it.
    fn from(error: EtcdError) -> Self {
        let status = Self::new(error.0, error.1);
        match error {
            TOO_LARGE => with_trailer(status, LIMIT_KEY, "request"),
            TOO_MANY_OPERATIONS => with_trailer(status, LIMIT_KEY, OPERATIONS_LIMIT),
            _ => status,
        }
    }
}

/// The error with the message of a refusal, and the name of its limit.
fn for_refusal(error: EtcdError, refusal: &Refusal) -> Status {
    let status = error.with_message(&refusal.message);
    match limit_name(refusal) {
        Some(name) => with_trailer(status, LIMIT_KEY, name),
        None => status,
    }
}

/// Converts a refusal. If etcd has no such error, it keeps its code and its message.
pub(crate) fn status(refusal: Refusal) -> Status {
    let fact = |name: &str| refusal.metadata.get(name).map(String::as_str);
    let known = match refusal.reason() {
        Reason::InvalidArgument if fact("rule") == Some("duplicate_key") => DUPLICATE_KEY,
        Reason::InvalidArgument if fact("rule") == Some("too_many_operations") => {
            TOO_MANY_OPERATIONS
        }
        Reason::TooLarge => TOO_LARGE,
        Reason::Compacted => COMPACTED,
        Reason::FutureRevision => FUTURE_REVISION,
        Reason::KeyNotFound => KEY_NOT_FOUND,
        Reason::SessionNotFound => LEASE_NOT_FOUND,
        Reason::LeaseExists => LEASE_EXISTS,
        Reason::NotLeader | Reason::NoQuorum => NO_LEADER,
        Reason::Draining | Reason::TokenNotChecked => NOT_SENT,
        // Clients resume a stream only after this code.
        Reason::Overloaded if fact("stream").is_some() => {
            return Status::unavailable(refusal.message);
        }
        Reason::Overloaded | Reason::RateLimited => TOO_MANY_REQUESTS,
        Reason::NoSpace | Reason::QuotaExceeded => NO_SPACE,
        // etcd takes any common name as a user, and `etcdctl endpoint health` accepts this error.
        Reason::Unauthenticated if fact("common_name").is_some() => PERMISSION_DENIED,
        Reason::Unauthenticated if fact("token") == Some("absent") => NO_USER,
        Reason::Unauthenticated => INVALID_TOKEN,
        Reason::PermissionDenied => PERMISSION_DENIED,
        Reason::AuthNotInitialized => AUTH_NOT_ENABLED,
        Reason::AuthObjectExists if fact("user").is_some() => USER_EXISTS,
        Reason::AuthObjectExists if fact("role").is_some() => ROLE_EXISTS,
        Reason::AuthObjectNotFound if fact("user").is_some() => USER_NOT_FOUND,
        Reason::AuthObjectNotFound if fact("role").is_some() => ROLE_NOT_FOUND,
        Reason::AuthObjectNotFound if fact("rule") == Some("no_grant") => PERMISSION_NOT_GRANTED,
        Reason::AuthObjectNotFound if fact("rule") == Some("no_membership") => ROLE_NOT_GRANTED,
        Reason::AuthObjectNotFound if fact("rule") == Some("no_root") => ROOT_NOT_FOUND,
        Reason::AuthObjectNotFound if fact("rule") == Some("no_root_role") => ROOT_WITHOUT_ROLE,
        Reason::LastAdministrator => INVALID_MANAGEMENT,
        Reason::NotAVoter => BAD_TRANSFEREE,
        Reason::TransferAborted => TRANSFER_TIMEOUT,
        Reason::FeatureLevelTooLow => NOT_CAPABLE,
        // After each of these, the request may have had an effect.
        Reason::OutcomeUnknown
        | Reason::DeadlineExceeded
        | Reason::Unspecified
        | Reason::ResultNotKept
        | Reason::GrantEnded
        | Reason::WaitCancelled => TIMEOUT,
        reason => {
            let message: String = refusal.message.chars().take(MESSAGE_CHARS_MAX).collect();
            return Status::new(code(reason), message);
        }
    };
    for_refusal(known, &refusal)
}

/// Converts the refusal of a request that was converted. If it is invalid and breaks no rule of etcd,
/// it exceeds a limit of ours, such as that of keys.
pub(crate) fn refused(refusal: Refusal) -> Status {
    if refusal.reason() == Reason::InvalidArgument && !refusal.metadata.contains_key("rule") {
        return for_refusal(TOO_LARGE, &refusal);
    }
    status(refusal)
}

/// The error for the path of one of etcd's RPCs that `proto/etcd` does not declare. It names the
/// command to use. No client retries UNIMPLEMENTED.
pub(crate) fn unsupported(path: &str) -> Option<Status> {
    let method = path.strip_prefix("/etcdserverpb.")?;
    let advice = match method.split_once('/')? {
        ("Cluster", "MemberAdd") => "run `quorate cluster add`",
        ("Cluster", "MemberRemove") => "run `quorate cluster remove`",
        ("Cluster", "MemberPromote") => "run `quorate cluster promote`",
        ("Cluster", "MemberUpdate") => "run `quorate cluster replace`",
        ("Maintenance", "Downgrade") => "start nodes with `--feature-level-max` before an upgrade",
        _ => return None,
    };
    Some(Status::unimplemented(format!("this is Quorate, which has no such call: {advice}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::{refusal, status::is_outcome_unknown};

    #[test]
    fn clients_resume_a_stream_that_has_ended_for_lack_of_memory() {
        let full = || refusal(Reason::Overloaded, "a sentence");
        assert_eq!(status(full()).code(), Code::ResourceExhausted);
        assert_eq!(status(full().with("stream", "ended")).code(), Code::Unavailable);
    }

    #[test]
    fn the_go_client_repeats_no_write_that_may_have_taken_effect() {
        for reason in (0..1_000).filter_map(|number| Reason::try_from(number).ok()) {
            let status = status(refusal(reason, "a sentence"));
            let is_of_context = matches!(status.code(), Code::DeadlineExceeded | Code::Cancelled);
            assert!(!is_of_context, "{reason:?}");
            if is_outcome_unknown(reason) || reason == Reason::ResultNotKept {
                let is_failure = status.code() == Code::Internal;
                assert!(is_failure || status.message() == TIMEOUT.text(), "{reason:?}");
            }
        }
    }

    #[test]
    fn our_sentence_is_in_the_trailer_and_not_in_the_text() {
        let status = status(refusal(Reason::TooLarge, format!("key \"ä\n\"{}", "x".repeat(5_000))));
        assert_eq!(status.message(), "etcdserver: request is too large");
        let message = status.metadata().get(MESSAGE_KEY).unwrap().to_str().unwrap();
        assert!(message.starts_with("key \"??\"x") && message.len() == MESSAGE_CHARS_MAX);
        assert!(status.details().is_empty(), "Go compares the details too");
    }

    #[test]
    fn a_refused_call_names_the_command_to_use() {
        let refused = unsupported("/etcdserverpb.Cluster/MemberAdd").unwrap();
        assert_eq!(refused.code(), Code::Unimplemented);
        assert!(refused.message().contains("`quorate cluster add`"));
        assert!(unsupported("/etcdserverpb.Auth/Authenticate").is_none());
    }
}
