//! Checks configuration documents: each version satisfies its schema, and the history has every
//! version without a gap.
//!
//! A simulated schema is a text with which the content must start.

use prost::Message as _;

use crate::invariants::Broken;
use quorate_proto::config::v1::Document;
use quorate_state_machine::{Applied, ChangeKind, Keyspace, View, catch_refusal};

/// How many versions of a document the state machine keeps.
const VERSIONS_KEPT: u64 = 100;
/// The version with which a read asks for the newest one.
const NEWEST: u64 = 0;

/// Checks the documents that a run of entries has changed.
pub(crate) fn check_documents(applied: &Applied, view: &View) -> Result<(), Broken> {
    let readable = "memory is readable";
    for change in applied.changes.iter().filter(|change| change.keyspace == Keyspace::Configs) {
        let name = String::from_utf8_lossy(&change.kv.key);
        let new = Document::decode(change.kv.value.clone()).expect("the machine wrote it");
        if !new.content.starts_with(&new.schema) {
            return Err(Broken::new("config-valid", format!("{new:?} violates its schema")));
        }
        let get = |version| {
            catch_refusal(view.document(&name, version)).expect(readable).unwrap_or_default()
        };
        let history =
            catch_refusal(view.document_history(&name)).expect(readable).unwrap_or_default();
        let newest = get(NEWEST);
        let oldest = history.last().map_or(0, |kept| kept.revision);
        let versions = (1..=newest.version).rev().take(history.len().max(1));
        let mut is_complete = history.iter().map(|kept| kept.version).eq(versions);
        if change.kind == ChangeKind::Put && newest == new {
            // The row counts the versions since the last deletion.
            is_complete &= history.len() as u64 == change.kv.version.min(VERSIONS_KEPT);
        }
        // A later entry of the run may have deleted the document.
        if change.kind == ChangeKind::Put && (1..=new.revision).contains(&oldest) {
            is_complete &= get(new.version) == new;
            is_complete &=
                new.restored_version == 0 || get(new.restored_version).content == new.content;
        }
        if !is_complete {
            return Err(Broken::new(
                "config-history",
                format!("the history of {name} does not match {new:?}"),
            ));
        }
    }
    Ok(())
}
