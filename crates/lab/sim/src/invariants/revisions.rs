//! Checks the two revision counters: each numbers only its own changes, without a gap, and keeps
//! its own history (decision 31).

use crate::invariants::Broken;
use quorate_proto::kv::v1::{KeyValue, RangeRequest};
use quorate_state_machine::{
    Applied, ChangeFilter, ChangeList, ChangePosition, Head, Keyspace, View, catch_refusal,
};
use quorate_types::{KeyRange, Revision};

/// Checks that readers see the keys of a large deletion go at once, and watchers all or none of them.
fn check_deletion(view: &View, head: &Head, at: Revision, range: &KeyRange) -> Result<(), Broken> {
    if at <= head.kv.compact_revision {
        return Ok(());
    }
    let keys = |revision: Revision| {
        let (key, range_end) = range.clone().into_wire();
        let revision = revision.value();
        let request = RangeRequest { key, range_end, revision, ..Default::default() };
        view.range(&request).expect("the revision is kept").kvs
    };
    let mut others = keys(at.previous());
    let left = keys(at);
    let before = others.len() as u64;
    let after = left.len() as u64;
    // The range of an ended lease starts with one of its keys.
    let lease = others.first().map_or(0, |first| first.lease_id);
    others.retain(|kv| kv.lease_id != lease);
    let is_gone = left.is_empty() || (lease != 0 && left == others);
    let filter = ChangeFilter::new(Keyspace::User, range.clone());
    let list = view.changes(&filter, ChangePosition::after(at.previous()), usize::MAX);
    let ChangeList { changes, position, .. } = list.expect("the revision is kept");
    let events =
        changes.iter().filter(|change| change.kv.mod_revision == at.value()).count() as u64;
    if is_gone && after < before && (position.revision < at || events == before - after) {
        return Ok(());
    }
    let message =
        format!("revision {at} leaves {after} of {before} keys; a watch gets {events} events");
    Err(Broken::new("deletion-is-whole", message))
}

/// Checks a run of entries. Automatic compaction keeps `retained` revisions.
pub(crate) fn check_revisions(
    before: &Head,
    applied: &Applied,
    view: &View,
    retained: u64,
) -> Result<(), Broken> {
    let head = &applied.head;
    check_dense(before, applied)?;
    applied.deletions.iter().try_for_each(|(at, range)| check_deletion(view, head, *at, range))?;
    check_compaction(before, head, retained)?;
    check_past_read(applied, view)
}

/// Checks that each counter has advanced by exactly the revisions of its own changes.
fn check_dense(before: &Head, applied: &Applied) -> Result<(), Broken> {
    let head = &applied.head;
    // `Locks` stands for all keyspaces that share the coordination counter.
    for part in [Keyspace::User, Keyspace::Locks] {
        let own = applied
            .changes
            .iter()
            .filter(|change| (change.keyspace == Keyspace::User) == (part == Keyspace::User));
        let mut used: Vec<_> = own.map(|change| change.kv.mod_revision).collect();
        if part == Keyspace::User && !applied.deletions.is_empty() {
            used.extend(applied.deletions.iter().map(|(revision, _)| revision.value()));
            used.sort_unstable();
        }
        used.dedup();
        let mut old = before.revision_of(part).value();
        let new = head.revision_of(part).value();
        // A skip leaves a gap, and compacts up to its end.
        if part == Keyspace::User && applied.leapt {
            old = old.max(head.kv.compact_revision.value());
            used.retain(|&revision| revision > old);
        }
        // The founding takes revision 1 of keys without a change.
        let is_founded = part == Keyspace::User && old == 0 && used.first() != Some(&1);
        if new < old || !used.iter().copied().eq(old + 1 + u64::from(is_founded)..=new) {
            let message = format!("the revision of {part:?} went from {old} to {new} by {used:?}");
            return Err(Broken::new("revisions-dense", message));
        }
    }
    Ok(())
}

/// Checks that a compaction of keys does not shorten the history of coordination.
fn check_compaction(before: &Head, head: &Head, retained: u64) -> Result<(), Broken> {
    // Simulated clients compact only keys.
    let kept = head.revision.value() - head.compact_revision.value();
    let is_compacted = head.compact_revision != before.compact_revision;
    if is_compacted && (retained == 0 || kept < retained) {
        let message = format!("only {kept} coordination revisions are kept");
        return Err(Broken::new("compaction-separate", message));
    }
    Ok(())
}

/// Reads the last changed key just before its change, which must return the replaced version.
fn check_past_read(applied: &Applied, view: &View) -> Result<(), Broken> {
    let head = &applied.head;
    let last = applied.changes.iter().rfind(|change| change.keyspace == Keyspace::User);
    let Some(change) = last else { return Ok(()) };
    let key = &change.kv.key;
    let revision = change.kv.mod_revision - 1;
    if revision < head.compact_revision_of(Keyspace::User).value().max(1) {
        return Ok(());
    }
    let read = |keys_only| {
        let request = RangeRequest { key: key.clone(), revision, keys_only, ..Default::default() };
        catch_refusal(view.range(&request)).expect("the store is in memory")
    };
    // A key that does not own exactly its buffer is a slice, and keeps a whole row allocated.
    let is_slice =
        |kv: KeyValue| !kv.key.try_into_mut().is_ok_and(|key| key.capacity() == key.len());
    if read(true).is_ok_and(|page| page.kvs.into_iter().any(is_slice)) {
        let message = format!("{key:?} at revision {revision} keeps its row in memory");
        return Err(Broken::new("answer-keeps-no-row", message));
    }
    let found = read(false).map(|page| page.kvs.first().map_or(0, |kv| kv.mod_revision));
    if found != Ok(change.replaced.value()) {
        let message =
            format!("at revision {revision}, {key:?} is of {found:?}, not {}", change.replaced);
        return Err(Broken::new("past-is-readable", message));
    }
    Ok(())
}
