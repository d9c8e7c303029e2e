//! Finds the name of a stream in outcomes, settings and audit events.
//!
//! Only a whole field that means a stream counts: never a longer name, nor a user or a key that has
//! the same name.

use quorate_proto::{
    auth::v1::{Kind, Role},
    command::v1::{Outcome, outcome::Result as Answer},
    event::v1::AppendResponse,
    group::v1::Group,
};
use serde_json::Value;

/// The actions in the audit log whose object is a stream, or is often named after one.
const STREAM_ACTIONS: [&str; 11] = [
    "SetStreamLimits",
    "SetPrefixLimits",
    "TrimStream",
    "DeleteStream",
    "RedactEvent",
    "EraseStream",
    "CreateTopic",
    "AlterTopic",
    "DeleteTopic",
    "DeleteRecords",
    "DropDefinition",
];

/// Whether a row has the bytes of a name anywhere. Most have not, and need no decoding.
pub(super) fn contains(row: &[u8], name: &str) -> bool {
    row.windows(name.len()).any(|part| part == name.as_bytes())
}

/// Whether the settings of a group have the name.
pub(super) fn group_names(group: &Group, name: &str) -> bool {
    group.stream == name || group.filters.iter().any(|filter| filter.stream_prefix == name)
}

/// Whether a grant of a role has the name.
pub(super) fn role_names(role: &Role, name: &str) -> bool {
    role.grants.iter().any(|grant| grant.kind() == Kind::Stream && grant.name == name.as_bytes())
}

/// Whether an outcome has the name.
pub(super) fn outcome_names(outcome: &Outcome, name: &str) -> bool {
    let append =
        |it: &AppendResponse| it.stream == name || it.streams.iter().any(|it| it.stream == name);
    let group = |it: Option<&Group>| it.is_some_and(|it| group_names(it, name));
    let role = |it: Option<&Role>| it.is_some_and(|it| role_names(it, name));
    match &outcome.result {
        Some(Answer::Append(it)) => append(it),
        Some(Answer::Write(it)) => it.events.as_ref().is_some_and(append),
        Some(Answer::SetStreamLimits(it)) => it
            .stream
            .as_ref()
            .is_some_and(|it| it.name == name || it.limits_prefix.as_deref() == Some(name)),
        Some(Answer::SetPrefixLimits(it)) => it.rule.as_ref().is_some_and(|it| it.prefix == name),
        Some(Answer::TrimStream(it)) => it.stream == name,
        Some(Answer::DeleteStream(it)) => it.stream == name,
        Some(Answer::CreateGroup(it)) => group(it.group.as_ref()),
        Some(Answer::UpdateGroup(it)) => group(it.group.as_ref()),
        Some(Answer::SeekGroup(it)) => group(it.progress.as_ref().and_then(|it| it.group.as_ref())),
        Some(Answer::CreateRole(it)) => role(it.role.as_ref()),
        Some(Answer::UpdateRole(it)) => role(it.role.as_ref()),
        _ => false,
    }
}

/// The data of an audit event with the hash for the name; `None` if it does not have the name. The
/// text is edited, so that its fields keep their order. A quote within a value is escaped, so no value
/// can imitate what is searched for.
pub(super) fn audit_without(action: &str, data: &[u8], name: &str, hash: &str) -> Option<String> {
    let [old, new] = if STREAM_ACTIONS.contains(&action) {
        [name, hash].map(|it| format!(r#","object":{},"#, Value::from(it)))
    } else if matches!(action, "CreateRole" | "UpdateRole") {
        [name, hash].map(|it| {
            let quoted = Value::from(format!(" stream {it:?}")).to_string();
            quoted[1..quoted.len() - 1].to_owned()
        })
    } else {
        return None;
    };
    let data = core::str::from_utf8(data).ok()?;
    data.contains(&old).then(|| data.replace(&old, &new))
}
