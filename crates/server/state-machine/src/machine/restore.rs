//! Turns the state in a backup into the first state of a new cluster (decision 6).
//!
//! [`restore`] runs once on every founding node, on the same rows, and so produces the same rows.
//! [`leap`] runs at the first command, whose time all nodes agree on; the entries before it have
//! the time of the backup. No number that the old cluster may have assigned after the backup is
//! used again: revisions, and with them fencing tokens, and the numbers of sessions and instances
//! leap past them. Positions of events have no gaps and continue.

use crate::{
    cluster,
    core::{
        End, Fields, Key, Record, Table, WriteBuffer,
        budget::ReleaseBudget,
        rows::{
            head::{self, HISTORIES, Head},
            write_buffer::{self, Finished},
        },
        settings::MachineConfig,
        tenant::usage,
    },
    dedup, discovery, erasure,
    event::audit,
    lock,
    machine::reports::Areas,
    session::{self, Kind, SessionRow, ending},
    shard,
    sql::roster,
};
use quorate_raft::Membership;
use quorate_store::{Store, StoreError};
use quorate_types::{Revision, SessionId};

/// How far revisions leap if the clock of the founding leader is unusable, because it shows a time
/// before the one that the old cluster's revisions correspond to.
const LEAP_WITHOUT_CLOCK: u64 = 1 << 40;

/// Turns the rows of a backup into the first state of a new cluster. `restored_from` identifies the
/// backup. The store is not persisted.
///
/// The old cluster's id, members, node registrations, waiters for locks and history are deleted.
/// Sessions stay and their TTLs start again. What is bound to them stays too: keys, instances and
/// held locks, except those of shards.
///
/// # Errors
/// If the store fails or its rows cannot be read.
pub fn restore(store: &dyn Store, restored_from: &str) -> Result<Head, StoreError> {
    let (head, counters) = head::load(store)?;
    let config = MachineConfig::default();
    let requests = dedup::load(store)?;
    let mut buffer = WriteBuffer::new(store, &config, &Areas, (head, counters), requests);
    buffer.begin();
    // No call waits for this, so all work is done at once.
    (buffer.release_budget, buffer.timed) = (ReleaseBudget::unlimited(), true);
    // Queues come first: a lock of an ended session must not go to a caller of the old cluster.
    restore_sessions(&mut buffer)?;
    while buffer.counters.ended_sessions > 0 {
        ending::step(&mut buffer)?;
    }
    discovery::remove_nodes(&mut buffer)?;
    shard::revoke_all(&mut buffer)?;
    roster::disown(&mut buffer)?;
    erasure::forget_purges(&mut buffer)?;
    cluster::disown(&mut buffer, restored_from)?;
    buffer.head.membership = Membership::default();
    for keyspace in HISTORIES {
        buffer.head.compact(keyspace, buffer.head.revision_of(keyspace));
    }
    buffer.counters.restored = true;
    usage::settle(&mut buffer)?;
    let Finished { batch, applied, .. } = buffer.finish();
    store.commit_changes(batch)?;
    Ok(applied.head)
}

/// Keeps the sessions of a restored state and restarts their TTLs. Sessions that were opened to
/// wait for a lock end, because the nodes that parked those calls no longer exist.
fn restore_sessions(buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
    let rows: Vec<(SessionId, SessionRow)> = buffer
        .scan_prefix(Key::of(Table::Session))
        .map(|row| {
            let (key, value) = row?;
            Ok((SessionId::new(Fields::of_key(&key).u64()?), write_buffer::decode(value)?))
        })
        .collect::<Result<_, StoreError>>()?;
    for (session, _) in &rows {
        lock::leave_queues(buffer, *session, End::Closed)?;
    }
    for (session, mut row) in rows {
        if row.kind() == Kind::Waiting {
            ending::end(buffer, &[session], End::Closed)?;
        } else {
            row.remaining_ms = row.ttl_ms;
            session::save_started(buffer, session, row);
        }
    }
    Ok(())
}

/// Leaps past all numbers that were ever assigned, to the microseconds since 1970. No cluster makes
/// a million changes per second for long, so a later cluster always has higher numbers, even if one
/// backup is restored twice.
pub(crate) fn leap(buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
    let clock = buffer.now.as_millis().saturating_mul(1_000);
    let beyond = |last: u64| if clock > last { clock } else { last + LEAP_WITHOUT_CLOCK };
    for keyspace in HISTORIES {
        let revision = Revision::new(beyond(buffer.head.revision_of(keyspace).value()));
        buffer.head.set_revision(keyspace, revision);
        buffer.head.compact(keyspace, revision);
    }
    buffer.counters.id_base = beyond(buffer.entry_number()) - buffer.index.value();
    buffer.counters.restored = false;
    buffer.applied.leapt = true;
    if buffer.head.auth.version != 0 {
        buffer.counters.auth_id = beyond(buffer.counters.auth_id);
    }
    let detail = "users, grants and tokens are those of the backup";
    audit::append(buffer, Record::new("Restore", "", detail))
}

#[cfg(test)]
mod tests;
