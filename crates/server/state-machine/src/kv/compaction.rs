//! Compaction: discards the history up to a revision.
//!
//! Reads follow the compact revision at once. The rows behind it are deleted a few at each entry,
//! in the order of the changes, so that no entry takes long and every node deletes the same rows.
//! Each revision counter has its own compact revision and its own sweep.
//!
//! A watch of keys may start at the compact revision. So the sweep frees what the deletions of that
//! revision replaced, but leaves their own small rows until the next compaction.

use super::retention;
use crate::core::{
    Command, Error, Keyspace, NO_STREAMS, Policy, Record, Require, Requirement, Retry, WriteBuffer,
    access::requirement::cluster as cluster_names,
    done,
    rows::{
        effect::ChangeKind,
        head::{HISTORIES, Swept},
        keyspace::{self, ChangeId},
        read::{check_revision, compacted},
    },
};
use quorate_proto::{
    auth::v1::Kind,
    command::v1::{Origin, Outcome, Refusal, outcome::Result as Answer},
    kv::v1::{CompactRequest, CompactResponse},
};
use quorate_store::StoreError;
use quorate_types::{Revision, plant};

/// How many changes an entry sweeps at least. Twice the number of its own changes is added, so that
/// the sweep is faster than any writer.
const SWEEP_STEPS: usize = 32;

/// How many changes are swept by an entry that the timer for pending work created. This frees the
/// disk of an idle cluster, and of one whose disks are full.
const SWEEP_STEPS_TIMED: usize = 512;

/// The maximum number of bytes of changes, approximately, that an entry reads for the sweep.
const SWEEP_BYTES: usize = 4 << 20;

impl Command for CompactRequest {
    fn policy(&self) -> Policy<'_> {
        Policy::freeing(&[], Retry::ByNode(&self.request_id), NO_STREAMS)
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::write(Kind::Cluster, cluster_names::COMPACTION));
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        vec![Record::new(
            "Compact",
            self.revision,
            if self.coordination { "coordination" } else { "keys" },
        )]
    }

    fn check(&self) -> Result<(), Refusal> {
        Ok(())
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let head = &mut buffer.head;
        let keyspace = if self.coordination { Keyspace::Locks } else { Keyspace::User };
        let newest = head.revision_of(keyspace);
        let mut revision = Revision::new(self.revision);
        if self.coordination && revision.is_zero() {
            revision = newest;
        } else if revision <= head.compact_revision_of(keyspace) {
            return Err(compacted(head, keyspace, revision).into());
        }
        check_revision(head, keyspace, revision)?;
        head.compact(keyspace, revision);
        plant!(KvCompactionTakesLocks => head.compact_revision = revision.clamp(head.compact_revision, head.revision));
        done(CompactResponse { revision: newest.value() })
    }
}

/// Does the next step of automatic compaction and of the sweeps; runs after each entry.
pub(crate) fn step(buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
    let of_keys = retention::current(&buffer.counters, buffer.config);
    retention::compact_by_size(buffer, of_keys.bytes);
    for keyspace in HISTORIES {
        let retained = match keyspace {
            Keyspace::User => of_keys.revisions,
            _ => buffer.config.retained_revisions,
        };
        let newest = buffer.head.revision_of(keyspace).value();
        let kept = newest - buffer.head.compact_revision_of(keyspace).value();
        // A tenth of slack keeps the compact revision from moving with every write.
        if retained > 0 && kept > retained.saturating_add(retained / 10) {
            buffer.head.compact(keyspace, Revision::new(newest - retained));
        }
        if has_unswept_changes(buffer, keyspace) {
            sweep(buffer, keyspace)?;
        }
    }
    Ok(())
}

/// Whether compacted changes are left to sweep.
pub(crate) fn is_behind(buffer: &WriteBuffer<'_>) -> bool {
    HISTORIES.into_iter().any(|keyspace| has_unswept_changes(buffer, keyspace))
}

/// Stops the node if the revisions of a counter contradict each other.
pub(crate) fn check(buffer: &WriteBuffer<'_>) {
    for keyspace in HISTORIES {
        let compact = buffer.head.compact_revision_of(keyspace);
        assert!(compact <= buffer.head.revision_of(keyspace), "only past revisions are compacted");
        let swept = swept(buffer, keyspace).revision;
        assert!(swept <= compact.value(), "only compacted revisions are swept");
    }
}

/// Whether compacted changes of one counter are left to sweep.
pub(crate) fn has_unswept_changes(buffer: &WriteBuffer<'_>, keyspace: Keyspace) -> bool {
    swept(buffer, keyspace).revision < buffer.head.compact_revision_of(keyspace).value()
}

/// The last revision to sweep. The changes of a pending deletion are not all written yet.
fn sweepable(buffer: &WriteBuffer<'_>, keyspace: Keyspace) -> Revision {
    let compact = buffer.head.compact_revision_of(keyspace);
    let deleting = buffer.head.kv.deleting_from;
    if keyspace != Keyspace::User || deleting.is_zero() {
        compact
    } else {
        compact.min(deleting.previous())
    }
}

fn swept(buffer: &WriteBuffer<'_>, keyspace: Keyspace) -> Swept {
    if keyspace == Keyspace::User { buffer.counters.kv_swept } else { buffer.counters.swept }
}

/// Deletes the versions that the next changes replaced. A change that created the current version
/// of a row stays until it is replaced.
fn sweep(buffer: &mut WriteBuffer<'_>, keyspace: Keyspace) -> Result<(), StoreError> {
    let min_steps = if buffer.timed { SWEEP_STEPS_TIMED } else { SWEEP_STEPS };
    let steps = min_steps + 2 * buffer.changes_of_entry().len();
    let of_keys = keyspace == Keyspace::User;
    let mut through = sweepable(buffer, keyspace);
    let Swept { revision, changes } = swept(buffer, keyspace);
    // `left` is the revision whose deletions an earlier sweep kept for watches; 0 if there is none.
    // Only one is recorded, so it is finished, and its deletions are removed, before any later one.
    let mut left = buffer.counters.left_revision;
    if of_keys && left != 0 {
        if revision == left {
            return sweep_retained_deletions(buffer, steps);
        }
        through = Revision::new(left);
    }
    let from = Revision::new(revision).next();
    let mut swept = Swept { revision: through.value(), changes: 0 };
    let mut dead = Vec::with_capacity(steps);
    let mut pointers = Vec::new();
    let mut bytes = 0;
    let mut freed = 0;
    for (step, row) in (1..).zip(keyspace::changes(buffer, keyspace, from, changes, through)) {
        let row = row?;
        let ChangeId { revision, sub, .. } = row.id;
        if !row.replaced.revision.is_zero() {
            dead.push(row.replaced.key());
        }
        let is_deletion = row.kind == ChangeKind::Delete;
        // A watch may start at the compact revision, and must still see its deletions.
        let stays = of_keys && revision == through && is_deletion;
        plant!(DeletionSweptAtCompactRevision => let stays = false);
        if stays {
            left = revision.value();
        } else if is_deletion {
            dead.push(row.id.key());
        }
        if row.has_waypoint {
            let key = row.kv()?.key;
            pointers.push(keyspace::waypoints(&key).u64(revision.value()).bytes());
            if is_deletion {
                freed += keyspace::deletion_bytes(&key);
            }
        }
        bytes += row.bytes();
        if step == steps || bytes > SWEEP_BYTES {
            swept = Swept { revision: revision.previous().value(), changes: sub + 1 };
            break;
        }
    }
    for key in dead.iter().map(|key| &key[..]).chain(pointers.iter().map(|key| &key[..])) {
        buffer.delete(key);
    }
    if of_keys {
        buffer.counters.kv_swept = swept;
        buffer.counters.left_revision = left;
        buffer.counters.deletion_bytes = buffer.counters.deletion_bytes.saturating_sub(freed);
    } else {
        buffer.counters.swept = swept;
    }
    Ok(())
}

/// Deletes the next rows of deletions that were left at an earlier compact revision.
fn sweep_retained_deletions(buffer: &mut WriteBuffer<'_>, steps: usize) -> Result<(), StoreError> {
    let revision = Revision::new(buffer.counters.left_revision);
    let first = buffer.counters.left_changes;
    let mut dead = Vec::new();
    let mut bytes = 0;
    let mut left_revision = 0;
    let mut left_changes = 0;
    for (step, row) in
        (1..).zip(keyspace::changes(buffer, Keyspace::User, revision, first, revision))
    {
        let row = row?;
        if row.kind == ChangeKind::Delete {
            dead.push(row.id.key());
        }
        bytes += row.bytes();
        if step == steps || bytes > SWEEP_BYTES {
            left_revision = revision.value();
            left_changes = row.id.sub + 1;
            break;
        }
    }
    dead.iter().for_each(|key| buffer.delete(key));
    buffer.counters.left_revision = left_revision;
    buffer.counters.left_changes = left_changes;
    Ok(())
}

#[cfg(test)]
mod model_tests;
#[cfg(test)]
mod tests;
