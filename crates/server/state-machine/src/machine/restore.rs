//! Turns the state in a backup into the first state of a new cluster (decision 6).
//!
//! [`restore`] runs once on every founding node, on the same rows, and so produces the same rows.
//! [`leap`] runs at the first command, whose time all nodes agree on; the entries before it have
//! the time of the backup. No number that the old cluster may have assigned after the backup is
//! used again: revisions, and with them fencing tokens, and the numbers of sessions and instances
//! leap past them. Positions of events have no gaps and continue.
//!
//! A restore also holds back locks and deletion by age (decision 76).

pub(super) mod holds;
mod report;
mod text;

pub use holds::RESTORE_WAIT_MAX;
pub use text::restore_lines;

use crate::{
    cluster::{
        self,
        restores::{Ancestor, RestoreRow},
    },
    core::{
        End, Fields, Key, Keyspace, Record, Table, WriteBuffer,
        budget::ReleaseBudget,
        duration, miscounted,
        rows::{
            head::{self, HISTORIES, Head},
            write_buffer::{self, Finished, RunStart},
        },
        settings::MachineConfig,
        tenant::usage,
    },
    dedup, discovery, erasure,
    event::audit,
    kafka, lock,
    machine::reports::Areas,
    session::{self, Kind, SessionRow, ending},
    shard,
    sql::roster,
};
use quorate_raft::Membership;
use quorate_store::{Store, StoreError};
use quorate_types::{Duration, LogTime, Revision, SessionId};

/// How far revisions leap if the clock of the founding leader is unusable, because it shows a time
/// before the one that the old cluster's revisions correspond to.
const LEAP_WITHOUT_CLOCK: u64 = 1 << 40;

/// The revision of keys leaps to the tens of microseconds since this time, the start of 2026. That stays
/// below [`ROUNDED_REVISION`] until 2057, and assumes fewer than 100,000 revisions a second on average.
const KEYS_ORIGIN_MS: u64 = 1_767_225_600_000;

/// From this number on, Lua's JSON rounds.
const ROUNDED_REVISION: u64 = 100_000_000_000_000;

/// The shortest default of the wait for locks.
const DEFAULT_WAIT_MIN: Duration = Duration::from_secs(60);

/// The longest default of that wait.
const DEFAULT_WAIT_MAX: Duration = Duration::from_secs(600);

/// The settings of a restore. Founders whose settings give different states refuse each other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RestoreOptions {
    /// For how long no lock is granted, at most [`RESTORE_WAIT_MAX`]. The default is the longest TTL among
    /// the backup's holders, from 60 s to 10 minutes, or the rest of the backup's own wait if that is longer.
    pub lock_wait: Option<Duration>,
    /// Revisions, fencing tokens and ids leap at least to this number, at most 2^53.
    pub revision_min: u64,
}

/// Like [`restore_with`], with the default settings.
///
/// # Errors
/// If the store fails or its rows cannot be read.
pub fn restore(store: &dyn Store, restored_from: &str) -> Result<Head, StoreError> {
    restore_with(store, restored_from, RestoreOptions::default())
}

/// Turns the rows of a backup into the first state of a new cluster. `digest` identifies the
/// backup. The store is not persisted.
///
/// The old cluster's id, members, node registrations, waiters for locks and history are deleted.
/// Sessions stay and their TTLs start again. What is bound to them stays too: keys, instances and
/// held locks, except those of shards.
///
/// # Errors
/// If the store fails or its rows cannot be read.
pub fn restore_with(
    store: &dyn Store,
    digest: &str,
    options: RestoreOptions,
) -> Result<Head, StoreError> {
    let (head, counters) = head::load(store)?;
    let config = MachineConfig::default();
    let requests = dedup::blocks::load(store)?;
    let mut buffer =
        WriteBuffer::new(store, &config, &Areas, RunStart { head, counters, requests });
    buffer.begin();
    // No call waits for this, so all work is done at once.
    buffer.release_budget = ReleaseBudget::unlimited();
    buffer.timed = true;
    let row = describe(&buffer, digest, options)?;
    // Queues come first: a lock of an ended session must not go to a caller of the old cluster.
    restore_sessions(&mut buffer)?;
    while buffer.counters.ended_sessions > 0 {
        ending::step(&mut buffer)?;
    }
    discovery::remove_nodes(&mut buffer)?;
    shard::revoke_all(&mut buffer)?;
    roster::disown(&mut buffer)?;
    erasure::forget_purges(&mut buffer)?;
    cluster::archives::forget_archives(&mut buffer)?;
    cluster::disown(&mut buffer, &source(digest, &row, options))?;
    buffer.head.membership = Membership::default();
    for keyspace in HISTORIES {
        buffer.head.compact(keyspace, buffer.head.revision_of(keyspace));
    }
    buffer.counters.restored = true;
    usage::settle(&mut buffer)?;
    holds::hold(&mut buffer, row.lock_wait_ms);
    row.save(&mut buffer);
    // Kafka's consumers must join again, and so notice the restore.
    kafka::dismiss_members(&mut buffer)?;
    usage::settle(&mut buffer)?;
    let Finished { batch, applied, .. } = buffer.finish();
    store.commit_changes(batch)?;
    Ok(applied.head)
}

/// The record of a restore, from the unchanged state of the backup.
fn describe(
    buffer: &WriteBuffer<'_>,
    digest: &str,
    options: RestoreOptions,
) -> Result<RestoreRow, StoreError> {
    let mut ancestors = cluster::restores::ancestors(buffer)?;
    let head = &buffer.head;
    ancestors.push(Ancestor {
        cluster_id: cluster::id(buffer)?.map(|id| id.to_string()).unwrap_or_default(),
        index: head.index.value(),
        position: head.position.value(),
        revision: head.kv_revision().value(),
        notices: head.notices,
        entry_number: buffer.entry_number(),
        time_ms: head.time_of_day().as_millis(),
        coordination_revision: head.revision.value(),
        erasure_id: erasure::last_id(buffer)?,
        next_revision: 0,
    });
    let longest_ttl = lock::longest_ttl(buffer)?;
    // The holders for which the backup's cluster was waiting may still work.
    let left = buffer.counters.holds.lock_wait().unwrap_or_default();
    let default = longest_ttl.clamp(DEFAULT_WAIT_MIN, DEFAULT_WAIT_MAX).max(left);
    let wait = options.lock_wait.unwrap_or(default);
    Ok(RestoreRow {
        ancestors,
        digest: digest.to_owned(),
        longest_ttl_ms: duration::millis(longest_ttl),
        lock_wait_ms: duration::millis(wait.min(RESTORE_WAIT_MAX)),
        start_ms: None,
        auth_id: buffer.counters.auth_id,
        revision_min: options.revision_min,
    })
}

/// What founders compare before they exchange entries: the digest, and each setting that has shaped the state.
fn source(digest: &str, row: &RestoreRow, options: RestoreOptions) -> String {
    let mut source = digest.to_owned();
    if options.lock_wait.is_some() {
        let wait = Duration::from_millis(row.lock_wait_ms);
        source = format!("{source} with restore_lock_wait {wait:?}");
    }
    if options.revision_min > 0 {
        source = format!("{source} with restore_revision_min {}", options.revision_min);
    }
    source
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

/// A clock in the unit of some numbers: what it showed at the backup, and what it shows now.
#[derive(Clone, Copy)]
struct Readings {
    backup: u64,
    now: u64,
}

impl Readings {
    /// A number above all that have followed `last`, and above those of earlier restores of this backup.
    ///
    /// Numbers grow more slowly than the clock, so those that were behind it still are. Others keep their
    /// lead. It is rounded up, so that backups of the same weeks get the same one.
    fn beyond(self, last: u64) -> u64 {
        let lead = last.checked_sub(self.backup).map_or(0, |lead| lead / LEAP_WITHOUT_CLOCK + 2);
        lead.saturating_mul(LEAP_WITHOUT_CLOCK).saturating_add(self.now.max(self.backup))
    }
}

/// Leaps past all numbers that were ever assigned, to the microseconds since 1970. No cluster makes
/// a million changes per second for long, so a later cluster always has higher numbers, even if one
/// backup is restored twice. Keys follow a slower clock.
pub(crate) fn leap(buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
    let mut row = RestoreRow::load(buffer)?.ok_or_else(|| miscounted("restores"))?;
    let backup = row.ancestors.last_mut().ok_or_else(|| miscounted("restores"))?;
    let backup_time = LogTime::from_millis(backup.time_ms);
    let today = buffer.time_of_day();
    let floor = row.revision_min;

    let micros = |time: LogTime| time.as_millis().saturating_mul(1_000);
    let fast = Readings {
        backup: micros(backup_time.after(buffer.head.time_offset)),
        now: micros(buffer.now),
    };
    let tens = |time: LogTime| time.as_millis().saturating_sub(KEYS_ORIGIN_MS).saturating_mul(100);
    let slow = Readings { backup: tens(backup_time), now: tens(today) };
    let beyond = |last: u64| fast.beyond(last).max(floor);

    for keyspace in HISTORIES {
        let last = buffer.head.revision_of(keyspace).value();
        // A revision of keys that is so high may have followed the fast clock, and must keep to it.
        let clock = if keyspace == Keyspace::User && last < ROUNDED_REVISION { slow } else { fast };
        let revision = Revision::new(clock.beyond(last).max(floor));
        buffer.head.set_revision(keyspace, revision);
        buffer.head.compact(keyspace, revision);
    }
    buffer.counters.id_base = beyond(buffer.entry_number()) - buffer.index.value();
    buffer.counters.restored = false;
    buffer.applied.leapt = true;
    if buffer.head.auth.version != 0 {
        buffer.counters.auth_id = beyond(buffer.counters.auth_id);
    }
    backup.next_revision = buffer.head.kv_revision().value();
    row.start_ms = Some(today.as_millis());
    row.save(buffer);
    holds::start_ticking(buffer);
    cluster::epochs::record_restore(buffer)?;
    let detail = "users, grants and tokens are those of the backup";
    audit::append(buffer, Record::new("Restore", "", detail))
}

#[cfg(test)]
mod tests;
