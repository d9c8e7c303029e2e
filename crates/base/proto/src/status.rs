//! Converts refusals to gRPC statuses. The options of each [`Reason`] give its code and finality.
//!
//! Every Quorate status but INTERNAL has an `ErrorInfo` of domain `quorate`, whose reason is the enum's name
//! without its prefix, and a `RetryInfo` if a retry makes sense (AIP-193). UNAVAILABLE means
//! "certainly not proposed", so that any client may retry it; a request that was lost after its
//! proposal is never UNAVAILABLE. `docs/reference/errors.md` documents this mapping.

use core::time::Duration;
use std::collections::{BTreeMap, HashMap};

use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

use crate::command::v1::{Reason, Refusal};

/// The `ErrorInfo` domain of all Quorate statuses.
pub const ERROR_DOMAIN: &str = "quorate";

/// The prefix of the enum's names, which is omitted on the wire.
const REASON_PREFIX: &str = "REASON_";

/// The maximum length of a status message, in bytes; statuses are sent in HTTP/2 headers.
const MESSAGE_BYTES_MAX: usize = 1024;

/// The maximum length of a metadata value in a status, in bytes.
const METADATA_BYTES_MAX: usize = 1024;

/// What a refusal proves about its change, of which earlier attempts may still be in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finality {
    /// No attempt has taken effect, and none will.
    Final,
    /// `Final` or `Reversible`, depending on the metadata; [`is_final`] decides.
    Conditional,
    /// An earlier attempt may get a grant or registration. It has ended, or expires without renewals.
    Expiring,
    /// An earlier attempt has taken effect.
    Done,
    /// Only this attempt had no effect: the state may change, or the request id was not checked.
    Reversible,
    /// This attempt was not proposed, and another one may succeed soon.
    Transient,
    /// This attempt may have taken effect.
    InDoubt,
}

macro_rules! reasons {
    ($($reason:ident => $code:ident, $finality:ident, $retry_after_ms:literal;)*) => {
        /// The gRPC code of a reason.
        #[must_use]
        pub const fn code(reason: Reason) -> Code {
            match reason { $(Reason::$reason => Code::$code,)* }
        }

        /// What a refusal with this reason proves.
        #[must_use]
        pub const fn finality(reason: Reason) -> Finality {
            match reason { $(Reason::$reason => Finality::$finality,)* }
        }

        /// How long to wait before a retry; `None` if retrying the same request makes no sense or is
        /// not safe without a request id.
        #[must_use]
        pub const fn retry_delay(reason: Reason) -> Option<Duration> {
            let millis = match reason { $(Reason::$reason => $retry_after_ms,)* };
            if millis == 0 { None } else { Some(Duration::from_millis(millis)) }
        }
    };
}

include!("../generated/reasons.rs");

/// Whether the outcome of a request is unknown after a refusal with this reason. All other
/// refusals are definite: the request is never applied later.
#[must_use]
pub const fn is_outcome_unknown(reason: Reason) -> bool {
    matches!(finality(reason), Finality::InDoubt)
}

/// Whether a refusal proves that no attempt of its change has taken effect, and that none will.
#[must_use]
pub fn is_final(reason: Reason, metadata: &BTreeMap<String, String>) -> bool {
    if finality(reason) != Finality::Conditional {
        return finality(reason) == Finality::Final;
    }
    let number = |key| metadata.get(key).and_then(|text: &String| text.parse::<u64>().ok());
    match reason {
        // The work of a request depends on the state, but its own size does not.
        Reason::TooLarge => metadata.get("exceeded").or(metadata.get("lease_id")).is_none(),
        // Unlike the id of a session, that of a lease may be used again.
        Reason::SessionNotFound => !metadata.contains_key("lease_id"),
        // An old version never becomes current again, but a deleted stream matches 0.
        Reason::WrongExpectedVersion => number("expected")
            .is_some_and(|expected| expected > 0 && Some(expected) < number("actual_version")),
        _ => false,
    }
}

/// Whether a client reports this refusal even if the outcome of an earlier attempt is unknown.
#[must_use]
pub fn settles_earlier_attempts(reason: Reason, metadata: &BTreeMap<String, String>) -> bool {
    is_final(reason, metadata) || matches!(finality(reason), Finality::Expiring | Finality::Done)
}

/// Whether a status with this code and without a reason shows that the node or a proxy is broken.
#[must_use]
pub const fn is_fault(code: Code) -> bool {
    matches!(code, Code::Cancelled | Code::Unknown | Code::Internal | Code::DataLoss)
}

/// A reason's name on the wire: `NOT_LEADER`.
#[must_use]
pub fn reason_name(reason: Reason) -> &'static str {
    let name = reason.as_str_name();
    name.strip_prefix(REASON_PREFIX).unwrap_or(name)
}

/// The reason with this name on the wire; `None` if this version does not know it.
#[must_use]
pub fn reason_of(name: &str) -> Option<Reason> {
    Reason::from_str_name(&format!("{REASON_PREFIX}{name}"))
}

/// Converts a refusal to a status.
#[must_use]
pub fn from_refusal(refusal: Refusal) -> Status {
    let reason = refusal.reason();
    if reason == Reason::Internal {
        // Clients treat it like the failure of a proxy, and try another node.
        return Status::internal(shortened(refusal.message, MESSAGE_BYTES_MAX));
    }
    let metadata: HashMap<String, String> = refusal
        .metadata
        .into_iter()
        .map(|(key, value)| (key, shortened(value, METADATA_BYTES_MAX)))
        .collect();
    let mut details = ErrorDetails::with_error_info(reason_name(reason), ERROR_DOMAIN, metadata);
    if let Some(delay) = retry_delay(reason) {
        details.set_retry_info(Some(delay));
    }
    let message = shortened(refusal.message, MESSAGE_BYTES_MAX);
    let mut status = Status::with_error_details(code(reason), message, details);
    let name = tonic::metadata::MetadataValue::from_static(reason_name(reason));
    status.metadata_mut().insert(crate::REASON_KEY, name);
    status
}

impl From<Refusal> for Status {
    fn from(refusal: Refusal) -> Self {
        from_refusal(refusal)
    }
}

/// The refusal in a Quorate status; `None` if the status was created by something else, such as a
/// proxy or the local transport. A reason that this version does not know is unspecified.
#[must_use]
pub fn to_refusal(status: &Status) -> Option<Refusal> {
    let info = status.get_details_error_info()?;
    if info.domain != ERROR_DOMAIN {
        return None;
    }
    Some(Refusal {
        reason: reason_of(&info.reason).unwrap_or_default().into(),
        message: status.message().to_owned(),
        metadata: info.metadata.into_iter().collect(),
    })
}

/// The reason in a Quorate status; as [`to_refusal`].
#[must_use]
pub fn reason(status: &Status) -> Option<Reason> {
    to_refusal(status).map(|refusal| refusal.reason())
}

fn shortened(mut text: String, bytes_max: usize) -> String {
    if text.len() > bytes_max {
        text.truncate(text.floor_char_boundary(bytes_max));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::refusal;
    use prost::Message as _;
    use quorate_fuzz as fuzz;

    static PAGE: std::sync::LazyLock<String> = std::sync::LazyLock::new(|| {
        std::fs::read_to_string("../../../docs/reference/errors.md").expect("the page exists")
    });

    /// The reasons that clients see.
    fn reasons() -> impl Iterator<Item = Reason> {
        let all = (1..1_000).filter_map(|number| Reason::try_from(number).ok());
        all.filter(|reason| *reason != Reason::Internal)
    }

    #[test]
    fn a_failure_of_the_node_has_no_details() {
        let status = from_refusal(refusal(Reason::Internal, "a block is damaged"));
        assert_eq!((status.code(), status.details()), (Code::Internal, &[][..]));
    }

    #[test]
    fn every_reason_goes_to_its_code_and_comes_back() {
        for reason in reasons() {
            let sent = refusal(reason, "no").with("leader_id", 3);
            let status = from_refusal(sent.clone());
            assert_eq!(status.code(), code(reason), "{reason:?}");
            assert_eq!(status.message(), "no");
            assert_eq!(to_refusal(&status), Some(sent), "{reason:?}");
            let info = status.get_details_error_info().unwrap();
            assert_eq!(
                (info.reason.as_str(), info.domain.as_str()),
                (reason_name(reason), "quorate")
            );
            assert_eq!(
                status.get_details_retry_info().and_then(|info| info.retry_delay),
                retry_delay(reason),
                "{reason:?}"
            );
        }
    }

    #[test]
    fn unavailable_is_always_safe_to_retry_and_unknown_never_claims_it() {
        for reason in reasons() {
            let unavailable = code(reason) == Code::Unavailable;
            if unavailable {
                assert!(!is_outcome_unknown(reason), "{reason:?}");
                assert!(retry_delay(reason).is_some(), "{reason:?}");
            }
            if is_outcome_unknown(reason) {
                assert!(matches!(code(reason), Code::Unknown | Code::DeadlineExceeded));
                assert_eq!(retry_delay(reason), None, "{reason:?}");
            }
        }
    }

    #[test]
    fn the_rules_of_clients_match_the_vectors_that_python_shares() {
        let vectors = include_str!("../../../../proto/quorate/options/v1/vectors.txt");
        for line in vectors.lines().filter(|line| !line.starts_with('#')) {
            let words = Vec::from_iter(line.split(' '));
            if words[0] == "faults" {
                let faults = (0..=16).map(Code::from_i32).filter(|code| is_fault(*code));
                assert_eq!(words[1..], Vec::from_iter(faults.map(code_name)));
                continue;
            }
            let facts = words[2..].iter().filter_map(|fact| fact.split_once('='));
            let metadata = facts.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
            let settles = settles_earlier_attempts(reason_of(words[1]).unwrap(), &metadata);
            assert_eq!(settles, words[0] == "settles", "{line}");
        }
        for reason in reasons().filter(|reason| finality(*reason) == Finality::Conditional) {
            let case = format!("\nsettles {} ", reason_name(reason));
            assert!(vectors.contains(&case), "{reason:?} needs its condition in vectors.txt");
        }
    }

    #[test]
    fn the_page_lists_every_reason_with_its_code() {
        for reason in reasons() {
            let name = reason_name(reason);
            assert!(PAGE.contains(&format!("\n### `{name}`\n")), "{name} has no section");
            let start = format!("| [`{name}`](");
            let row = PAGE.lines().find(|line| line.starts_with(&start));
            let row =
                row.unwrap_or_else(|| panic!("docs/reference/errors.md has no row for {reason:?}"));
            let columns: Vec<&str> = row.trim_matches('|').split('|').map(str::trim).collect();
            assert_eq!(columns.len(), 3, "{row}");
            assert_eq!(columns[1], format!("`{}`", code_name(code(reason))), "{row}");
            match retry_delay(reason) {
                Some(delay) => assert_eq!(columns[2], format!("{} ms", delay.as_millis()), "{row}"),
                None => assert!(!columns[2].ends_with("ms"), "{row}"),
            }
        }
        let rows = PAGE.lines().filter(|line| line.starts_with("| [`")).count();
        assert_eq!(rows, reasons().count(), "the page lists a reason that does not exist");
    }

    #[test]
    fn others_statuses_are_not_taken_for_ours() {
        assert_eq!(to_refusal(&Status::unavailable("a proxy")), None);
        let details = ErrorDetails::with_error_info("NOT_LEADER", "elsewhere", HashMap::new());
        let foreign = Status::with_error_details(Code::Unavailable, "x", details);
        assert_eq!(reason(&foreign), None);
        let details =
            ErrorDetails::with_error_info("FROM_THE_FUTURE", ERROR_DOMAIN, HashMap::new());
        let newer = Status::with_error_details(Code::Unavailable, "x", details);
        assert_eq!(reason(&newer), Some(Reason::Unspecified));
    }

    #[test]
    fn long_texts_are_cut_at_a_character() {
        let status = from_refusal(refusal(Reason::LockHeld, "ä".repeat(2_000)));
        assert_eq!(status.message().len(), MESSAGE_BYTES_MAX);
        let status = from_refusal(refusal(Reason::LockHeld, "x").with("owner", "ä".repeat(2_000)));
        assert_eq!(to_refusal(&status).unwrap().metadata["owner"].len(), METADATA_BYTES_MAX);
    }

    fn code_name(code: Code) -> String {
        let mut name = String::new();
        for letter in format!("{code:?}").chars() {
            if letter.is_uppercase() && !name.is_empty() {
                name.push('_');
            }
            name.push(letter.to_ascii_uppercase());
        }
        name
    }

    #[test]
    fn fuzz_refusals() {
        let target = fuzz::Target::new("refusals", 2_000).allocating(512, 256 << 10);
        let make = |rng: &mut _| {
            let bytes = fuzz::message("quorate.command.v1.Refusal", rng);
            if quorate_types::Rng::below(rng, 2) == 0 { bytes } else { fuzz::mutate(&[bytes], rng) }
        };
        target.made(make, |input, rng| {
            if let Ok(refusal) = Refusal::decode(input) {
                let status = from_refusal(refusal.clone());
                let back = reason(&status).unwrap_or(Reason::Internal);
                assert_eq!(back, refusal.reason());
                // As it comes from a server that is not ours, or from a broken proxy.
                let details = fuzz::mutate(&[status.details().to_vec()], rng);
                let other = Status::with_details(Code::Aborted, "no", details.into());
                let _ = (to_refusal(&other), reason(&other));
            }
            let noise = Status::with_details(Code::Unknown, "", input.to_vec().into());
            let _ = to_refusal(&noise);
        });
    }
}
