//! Checks that events leave a tenth of each quota of bytes, and that other commands can use it.

use std::collections::BTreeMap;

use super::model::READABLE;
use crate::invariants::{Broken, recorded::recorded};
use quorate_proto::{
    AUDIT_STREAM,
    auth::v1::Usage,
    command::v1::{command::Op, outcome::Result as Done},
};
use quorate_state_machine::{Applied, View, policy};

/// Checks a command that had its entry to itself, given the usage before that entry.
pub(super) fn check(
    op: &Op,
    done: Option<&Done>,
    applied: &Applied,
    before: &BTreeMap<String, Usage>,
    view: &View,
) -> Result<(), Broken> {
    let broken =
        |fault: String| Err(Broken::new("events-leave-reserve", format!("{op:?} {fault}")));
    let has_events = recorded(applied).iter().any(|event| event.stream != AUDIT_STREAM);
    if has_events && !policy(op).adds_events() {
        return broken("appends events, and its policy does not declare that".to_owned());
    }
    let refusal = match done {
        Some(Done::Refusal(refusal)) if refusal.metadata.contains_key("needed") => Some(refusal),
        _ => None,
    };
    if !has_events && refusal.is_none() {
        return Ok(());
    }
    for namespace in view.namespaces(&Default::default()).expect(READABLE).namespaces {
        let Some(old) = before.get(&namespace.name) else { continue };
        let quotas = namespace.quotas.unwrap_or_default();
        let new = namespace.usage;
        for (name, quota) in
            [("bytes", quotas.bytes()), ("non_event_bytes", quotas.non_event_bytes())]
        {
            let used = |of: Usage| of.bytes - if name == "bytes" { 0 } else { of.event_bytes };
            // The outcome of a numbered request is stored after the check.
            let is_numbered = policy(op).request_id().contains(':');
            let bytes = |of: Usage| used(of) - if is_numbered { of.overhead_bytes } else { 0 };
            let limit = if policy(op).adds_events() { quota - quota / 10 } else { quota };
            if has_events && quota > 0 && bytes(new.unwrap_or_default()) > bytes(*old).max(limit) {
                return broken(format!("led to {new:?} of {quota} {name}"));
            }
            if let Some(refusal) = refusal
                && refusal.metadata["namespace"] == namespace.name
                && refusal.metadata["quota"] == name
                && refusal.metadata["needed"]
                    .parse()
                    .is_ok_and(|more: u64| used(*old) + more <= limit)
            {
                return broken(format!("fits beside {old:?}, and led to {refusal:?}"));
            }
        }
    }
    Ok(())
}
