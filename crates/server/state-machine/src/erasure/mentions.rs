//! Finds the name of a stream in outcomes, settings and audit events.
//!
//! Only a whole field that means a stream counts: never a longer name, nor a user or a key that has
//! the same name.

use std::sync::LazyLock;

use crate::core::{Mention, command::policy};
use quorate_proto::command::v1::{Outcome, command::Op};
use serde_json::Value;

/// Where commands leave the names of streams, by their own policies.
static MENTIONS: LazyLock<Vec<Mention>> =
    LazyLock::new(|| Op::all().flat_map(|op| policy(&op).streams).copied().collect());

pub(super) fn outcome_names(outcome: &Outcome, name: &str) -> bool {
    let Some(response) = &outcome.result else { return false };
    MENTIONS
        .iter()
        .any(|mention| matches!(mention, Mention::Outcome(names) if names(response, name)))
}

/// Whether a row has the bytes of a name anywhere. Most rows do not, and need no decoding.
pub(super) fn contains(row: &[u8], name: &str) -> bool {
    row.windows(name.len()).any(|part| part == name.as_bytes())
}

/// Replaces a stream's name by its hash in the data of an audit event; `None` if nothing changes.
/// With `prefixes`, a prefix that equals the name is replaced too. The text is edited, so that its
/// fields keep their order. A quote within a value is escaped, so no value can imitate a field.
pub(super) fn audit_without(
    action: &str,
    data: &[u8],
    name: &str,
    hash: &str,
    prefixes: bool,
) -> Option<String> {
    let object = |text: &str| format!(r#","object":{},"#, Value::from(text));
    let [old, new] = MENTIONS.iter().find_map(|mention| match *mention {
        Mention::AuditObject(own) if own == action => Some([name, hash].map(object)),
        Mention::AuditPrefix(own) if own == action && prefixes => Some([name, hash].map(object)),
        Mention::AuditGrants(own) if own == action => Some([name, hash].map(|text| {
            // A grant is a part of a longer JSON string, so it is escaped and loses the outer
            // quotes.
            let quoted = Value::from(format!(" stream {text:?}")).to_string();
            quoted[1..quoted.len() - 1].to_owned()
        })),
        _ => None,
    })?;
    let data = core::str::from_utf8(data).ok().filter(|data| data.contains(&old))?;
    let mut parts = data.split(&old);
    let mut edited = parts.next()?.to_owned();
    for rest in parts {
        let is_kept = !prefixes && rest.starts_with(" --prefix");
        edited.extend([if is_kept { old.as_str() } else { new.as_str() }, rest]);
    }
    (edited != data).then_some(edited)
}
