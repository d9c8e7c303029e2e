//! Logs refusals for size, with the name of the limit.
//!
//! The user of an application often sees only a vague error. Every status of every call passes here, also
//! one from before the request is decoded, so a new limit needs no code. Of many refusals, only some
//! are logged and the others counted.

use http::HeaderMap;
use tonic::{Code, Status};

use quorate_api::Refusal;
use quorate_proto::{command::v1::Reason, status::to_refusal};
use quorate_runtime::Clock;
use quorate_types::LogLimit;

/// The trailer with the name of the limit, in a protocol whose errors have no details.
pub const LIMIT_KEY: &str = "quorate-limit";

/// The trailer with our own message about an error of such a protocol.
pub const MESSAGE_KEY: &str = "quorate-message";

/// The name of the limits on the lists of a transaction.
pub const OPERATIONS_LIMIT: &str = "operations of a transaction";

/// How often a line may be written.
const LINES_PER_SECOND: u32 = 1;

/// How many lines may be written at once.
const LINES_BURST: u32 = 20;

/// The name of the limit that a request has exceeded; `None` for any other refusal. Unless the refusal
/// has a better one, that is the setting in its message, or else the message's subject.
#[must_use]
pub fn limit_name(refusal: &Refusal) -> Option<&str> {
    let fact = |name| refusal.metadata.get(name).map(String::as_str);
    let message = &refusal.message;
    match refusal.reason() {
        Reason::InvalidArgument if fact("rule") == Some("too_many_operations") => {
            return Some(OPERATIONS_LIMIT);
        }
        Reason::InvalidArgument
            if fact("limit").is_some() || message.contains("; the limit is") => {}
        Reason::DeadlineExceeded => return fact("exceeded"),
        Reason::TooLarge => {}
        _ => return None,
    }
    let setting = message.split(' ').find(|word| word.starts_with("--"));
    let subject = message.split_once(" has ").map(|(subject, _)| subject);
    let subject = subject.map(|text| text.rsplit_once("the ").map_or(text, |(_, noun)| noun));
    Some(match fact("exceeded") {
        Some("keys") => "keys of a write",
        Some("bytes") => "bytes of a write",
        Some(name) => name,
        None if fact("lease_id").is_some() => "keys of a lease",
        None => setting.or(subject).unwrap_or("request"),
    })
}

const fn may_exceed(code: Code) -> bool {
    matches!(code, Code::InvalidArgument | Code::DeadlineExceeded)
}

/// Writes the log lines.
#[derive(Debug)]
pub(crate) struct ExceededLog {
    clock: Clock,
    lines: LogLimit,
}

impl Default for ExceededLog {
    fn default() -> Self {
        Self { clock: Clock::start(), lines: LogLimit::new(LINES_PER_SECOND, LINES_BURST) }
    }
}

impl ExceededLog {
    /// Logs the status in these headers or trailers if it is a refusal for size.
    pub(crate) fn log_if_exceeded(&self, method: &str, code: Code, headers: &HeaderMap) {
        let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
        if let Some(limit) = text(LIMIT_KEY) {
            self.write(method, limit, text(MESSAGE_KEY));
        } else if may_exceed(code)
            && let Some(status) = Status::from_header_map(headers)
        {
            self.log_status_if_exceeded(method, &status);
        }
    }

    /// The same for a status of the native protocol.
    pub(crate) fn log_status_if_exceeded(&self, method: &str, status: &Status) {
        if may_exceed(status.code())
            && let Some(refusal) = to_refusal(status)
            && let Some(limit) = limit_name(&refusal)
        {
            self.write(method, limit, Some(&refusal.message));
        }
    }

    fn write(&self, method: &str, limit: &str, reason: Option<&str>) {
        let Some(omitted) = self.lines.pass(self.clock.now()) else { return };
        let left_out = (omitted > 0).then_some(omitted);
        tracing::warn!(method, limit, reason, left_out, "a request exceeds a limit");
    }
}
