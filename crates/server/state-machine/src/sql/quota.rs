//! Resumes the queries that a quota of bytes has paused, once their commit fits.
//!
//! The namespace keeps the fewest bytes that one of them needs, and sets a timer when it has them. So a
//! query that cannot continue causes no entries. Nothing is lost: it reads on from its last commit.

use super::{
    query_row::{QueryRow, query_key},
    roster::Roster,
    view_rows,
};
use crate::core::{
    TimerKind, WriteBuffer,
    tenant::{
        rows::NamespaceRow,
        usage::{ask_to_raise, save_namespace},
    },
};
use quorate_proto::command::v1::Refusal;
use quorate_store::StoreError;
use quorate_types::LogTime;

/// The suffix of the reason for a pause that ends once the quota has free bytes.
const RESUMES: &str = "; the query then resumes by itself";

/// Makes a query that was paused for this refusal wait for free bytes, if they are what it lacks.
pub(super) fn wait(
    buffer: &mut WriteBuffer<'_>,
    id: u64,
    refusal: &Refusal,
) -> Result<(), StoreError> {
    let needed = refusal.metadata.get("needed").and_then(|bytes| bytes.parse::<u64>().ok());
    let Some(needed) = needed else { return Ok(()) };
    let Some(name) = refusal.metadata.get("namespace") else { return Ok(()) };
    let Some(mut namespace) = NamespaceRow::load(buffer, name.as_bytes())? else { return Ok(()) };
    let mut row = QueryRow::load(buffer, id)?;
    // The next owner sends the earlier parts of the commit again, so their deletion is no reason to resume.
    let needed = needed + row.discard_staged(buffer, id)?;
    row.awaits.clone_from(name);
    let quota = refusal.metadata.get("quota").map_or("bytes", String::as_str);
    // The advice of a refusal follows its last colon. No retention of its input makes a view smaller.
    if view_rows::exists(buffer, id)?
        && let Some((facts, _)) = refusal.message.rsplit_once(": ")
    {
        row.reason = format!(
            "{facts}: store less with CREATE OR REPLACE or DROP MATERIALIZED VIEW, or {}",
            ask_to_raise(quota)
        );
    }
    row.reason.push_str(RESUMES);
    buffer.save(query_key(id), &row);
    let awaited = match quota {
        "non_event_bytes" => &mut namespace.awaited_non_event_bytes,
        _ => &mut namespace.awaited_bytes,
    };
    if *awaited == 0 || needed < *awaited {
        *awaited = needed;
    }
    save_namespace(buffer, name.as_bytes(), &mut namespace);
    Ok(())
}

/// Keeps a query paused, because a user has asked for that.
pub(super) fn stop_waiting(buffer: &mut WriteBuffer<'_>, id: u64) -> Result<bool, StoreError> {
    let mut row = QueryRow::load(buffer, id)?;
    if core::mem::take(&mut row.awaits).is_empty() {
        return Ok(false);
    }
    row.reason = row.reason.trim_end_matches(RESUMES).to_owned();
    buffer.save(query_key(id), &row);
    Ok(true)
}

/// Handles the timer of a namespace. A query whose commit does not fit yet is paused again.
pub(crate) fn resume_waiting(
    buffer: &mut WriteBuffer<'_>,
    namespace: &str,
    deadline: LogTime,
) -> Result<(), StoreError> {
    buffer.clear_timer(deadline, TimerKind::QueryResume, namespace.as_bytes());
    let mut roster = Roster::load(buffer)?;
    for query in roster.queries.iter_mut().filter(|query| query.paused) {
        let mut row = QueryRow::load(buffer, query.id)?;
        if row.awaits == namespace {
            row.awaits.clear();
            row.reason.clear();
            buffer.save(query_key(query.id), &row);
            query.paused = false;
        }
    }
    roster.save(buffer)
}
