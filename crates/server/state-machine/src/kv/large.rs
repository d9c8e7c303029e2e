//! Writes that cover more keys than one entry may change: their limits, an estimate of their work, and
//! the steps that carry their deletions out (decision 63).
//!
//! The steps take the pending deletions in order, and the keys of each in ascending order. They leave
//! the rows that one entry would have written at once.

use core::ops::RangeInclusive;

use bytes::Bytes;

use crate::core::{
    Command, Error, Fields, Key, Keyspace, NO_STREAMS, Policy, Record, Require, Requirement, Retry,
    Table, View, WriteBuffer,
    budget::{Budget, ReleaseBudget},
    done, invalid,
    rows::{
        keyspace::{self, ChangeId, Current},
        pending::{Deletion, Pending},
    },
    settings::WRITE_LIMITS,
};
use crate::kv::extent::Extent;
use quorate_proto::{
    command::v1::{Origin, Outcome, Refusal, command::Op, outcome::Result as Answer},
    kv::v1::{
        GetWriteLimitsResponse, SetWriteLimitsRequest, SetWriteLimitsResponse, TxnRequest,
        WriteLimits, compare::Target, request_op::Request, whole_range::SortBy,
    },
};
use quorate_store::{Rows, StoreError};
use quorate_types::{KeyRange, Revision};

/// The longest list of a transaction that any cluster allows. The node that receives a request
/// checks the cluster's own limit, with [`View::check_operations`].
pub(super) const OPS_MAX: usize = 2_048;

/// The limits that can be set.
const KEYS: RangeInclusive<u64> = 1 << 10..=1 << 24;
const BYTES: RangeInclusive<u64> = 4 << 20..=4 << 30;
const OPERATIONS: RangeInclusive<u64> = WRITE_LIMITS.operations..=OPS_MAX as u64;

/// An entry of the timer for pending work removes so many keys for each item that it may release.
const TIMED_KEYS: u64 = 8;
/// Other entries remove one key for so many items, which keeps the delay for writers small.
const SHARE_OF_WRITERS: u64 = 16;

/// Reading a version takes as long as visiting so many keys in the index.
const VERSION_WORK: u64 = 8;
/// Reading this many bytes of a version takes as long as visiting one more key.
const BYTES_PER_WORK: u64 = 256;

/// Gives a write of keys the cluster's limits instead of those of one entry.
pub(super) fn allow(buffer: &mut WriteBuffer<'_>) {
    let limits = buffer.counters.write_limits.unwrap_or(WRITE_LIMITS);
    buffer.budget = Budget::large(limits, buffer.config.limits);
}

impl Command for SetWriteLimitsRequest {
    fn policy(&self) -> Policy<'_> {
        Policy::control(&[], Retry::ByClient(&self.request_id), NO_STREAMS)
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::ADMINISTRATOR);
    }

    fn audit(&self, buffer: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        let WriteLimits { keys, bytes, operations } =
            buffer.counters.write_limits.unwrap_or(WRITE_LIMITS);
        let limits = format!("{keys} keys, {bytes} bytes, {operations} operations");
        vec![Record::new("SetWriteLimits", "", limits)]
    }

    fn check(&self) -> Result<(), Refusal> {
        for (field, value, allowed) in [
            ("keys", self.keys, KEYS),
            ("bytes", self.bytes, BYTES),
            ("operations", self.operations, OPERATIONS),
        ] {
            if value != 0 && !allowed.contains(&value) {
                let (min, max) = allowed.into_inner();
                return Err(invalid(format!(
                    "`{field}` is {value}; it must be from {min} to {max}"
                )));
            }
        }
        Ok(())
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let old = buffer.counters.write_limits.unwrap_or(WRITE_LIMITS);
        let or = |new: u64, old: u64| if new == 0 { old } else { new };
        let limits = WriteLimits {
            keys: or(self.keys, old.keys),
            bytes: or(self.bytes, old.bytes),
            operations: or(self.operations, old.operations),
        };
        if limits != old {
            buffer.counters.write_limits = Some(limits);
        }
        done(SetWriteLimitsResponse { limits: Some(limits) })
    }
}

/// Carries out a part of the pending deletions; runs after each entry.
pub(crate) fn step(buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
    if buffer.head.kv.deleting_from.is_zero() {
        return Ok(());
    }
    buffer.pending = None;
    let released = buffer.config.limits.released;
    let keys = if buffer.timed { released * TIMED_KEYS } else { released / SHARE_OF_WRITERS };
    let mut budget = ReleaseBudget::new(keys.max(1));
    loop {
        let first = Pending::rows(buffer, &buffer.head).next().transpose()?;
        buffer.head.kv.deleting_from =
            Revision::new(first.as_ref().map_or(0, |first| first.revision));
        let Some(mut deletion) = first.filter(|first| budget.take(first.start.len())) else {
            return Ok(());
        };
        if carry_out(buffer, &mut deletion, &mut budget)? {
            buffer.delete(deletion.key(Table::Deletion));
        } else {
            buffer.save(deletion.key(Table::Deletion), &deletion);
        }
    }
}

/// The rows below a prefix whose rest is in a range.
fn scan_below<'a>(buffer: &'a WriteBuffer<'_>, prefix: &Key, range: &KeyRange) -> Rows<'a> {
    let end = range.end.as_ref().map(|end| prefix.clone().raw(end).bytes());
    let end = end.or_else(|| prefix.clone().prefix().end);
    let rows = buffer.scan(&prefix.clone().raw(&range.start), end.as_deref());
    let length = prefix.len();
    Box::new(rows.map(move |row| row.map(|(key, value)| (key.slice(length..), value))))
}

/// The next keys that a deletion may have deleted: at least one, and then as far as the budget allows.
/// Also returns the first key after them.
fn next_keys(
    buffer: &WriteBuffer<'_>,
    deletion: &Deletion,
    budget: &mut ReleaseBudget,
) -> Result<(Vec<Bytes>, Option<Bytes>), StoreError> {
    // The deletion of a range has no session; that of a lease covers only its own keys.
    let listed = match deletion.session {
        0 => Key::of(Table::Current),
        session => Key::of(Table::Bound).u64(session),
    };
    // Merges the keys that still have their rows with those whose deleted version was set aside.
    let mut sources = [listed.u8(Keyspace::User.byte()), deletion.key(Table::DeletedKey)]
        .map(|prefix| scan_below(buffer, &prefix, &deletion.range()));
    let mut heads = [sources[0].next().transpose()?, sources[1].next().transpose()?];
    let mut keys = Vec::new();
    while let Some(key) = heads.iter().flatten().map(|(key, _)| key).min().cloned() {
        if !keys.is_empty() && !budget.take(key.len()) {
            return Ok((keys, Some(key)));
        }
        for (head, source) in heads.iter_mut().zip(&mut sources) {
            if head.as_ref().is_some_and(|(head, _)| *head == key) {
                *head = source.next().transpose()?;
            }
        }
        keys.push(key);
    }
    Ok((keys, None))
}

/// Removes the next keys of a pending deletion. Returns whether the deletion is complete.
fn carry_out(
    buffer: &mut WriteBuffer<'_>,
    deletion: &mut Deletion,
    budget: &mut ReleaseBudget,
) -> Result<bool, StoreError> {
    let (keys, rest) = next_keys(buffer, deletion, budget)?;
    for key in keys {
        let set_aside = deletion.key(Table::DeletedKey).raw(&key);
        let replaced = match keyspace::current(buffer, Keyspace::User, &key)? {
            Some(current) if deletion.hides(&key, current.origin()) => {
                buffer.remove_current(&keyspace::current_key(Keyspace::User, &key), current)?;
                current.id
            }
            _ => {
                let Some(row) = buffer.get(&set_aside)? else { continue };
                buffer.delete(set_aside);
                ChangeId::decode(&mut Fields::of_value(&row))?
            }
        };
        // The deletion of a range has counted its space before, because that may be limited.
        if deletion.session != 0 {
            buffer.counters.deletion_bytes += keyspace::deletion_bytes(&key);
        }
        let revision = Revision::new(deletion.revision);
        let id = ChangeId { revision, sub: deletion.next, in_kv_table: true };
        buffer.record_deletion(Keyspace::User, key, id, replaced)?;
        deletion.next += 1;
    }
    let Some(rest) = rest else { return Ok(true) };
    deletion.start = rest;
    Ok(false)
}

/// Keys that a write visits.
struct Scan {
    range: KeyRange,
    reads_values: bool,
    is_past: bool,
    limit: u64,
}

impl Scan {
    /// The work for one key, in visits of the index of keys.
    fn work_for(&self, current: Current) -> u64 {
        if self.reads_values { VERSION_WORK + u64::from(current.bytes) / BYTES_PER_WORK } else { 1 }
    }
}

/// The scan of a range; `None` for a single key whose value is not read.
fn scan_of(key: &Bytes, end: &Bytes, reads_values: bool) -> Option<Scan> {
    if end.is_empty() && !reads_values {
        return None;
    }
    let range = KeyRange::from_wire(key, end);
    Some(Scan { range, reads_values, is_past: false, limit: u64::MAX })
}

fn add_scans(txn: &TxnRequest, scans: &mut Vec<Scan>) {
    scans.extend(txn.compare.iter().filter_map(|compare| {
        scan_of(&compare.key, &compare.range_end, matches!(compare.target, Some(Target::Value(_))))
    }));
    for request in txn.success.iter().chain(&txn.failure).flat_map(|op| &op.request) {
        match request {
            Request::Range(range) => {
                let by_value = range.whole.is_some_and(|whole| whole.sort_by() == SortBy::Value);
                let is_past = range.revision != 0;
                let is_page = range.whole.is_none() && !range.count_only && !is_past;
                let limit = if is_page && range.limit > 0 { range.limit } else { u64::MAX };
                let scan = scan_of(&range.key, &range.range_end, by_value || is_past);
                scans.extend(scan.map(|scan| Scan { is_past, limit, ..scan }));
            }
            Request::DeleteRange(range) => {
                scans.extend(scan_of(&range.key, &range.range_end, false))
            }
            Request::Put(put) => scans.extend(scan_of(&put.key, &Bytes::new(), put.keep_value)),
            Request::Txn(nested) => add_scans(nested, scans),
        }
    }
}

/// The ranges and values that a write of keys may read, in either branch.
pub struct Scans {
    all: Vec<Scan>,
    /// The work for the elements of a wide transaction.
    own_work: u64,
}

impl core::fmt::Debug for Scans {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_tuple("Scans").field(&self.all.len()).finish()
    }
}

impl Scans {
    /// The scans of a command; `None` if it has none, like most.
    #[must_use]
    pub fn of(op: &Op) -> Option<Self> {
        let mut scans = Vec::new();
        match op {
            Op::DeleteRange(range) => scans.extend(scan_of(&range.key, &range.range_end, false)),
            _ => add_scans(op.txn()?, &mut scans),
        }
        let own_work = op.txn().map_or(0, |txn| Extent::of(txn).work());
        (!scans.is_empty() || own_work > 0).then_some(Self { all: scans, own_work })
    }

    /// Estimates the work of the scans in a state, in visits of the index of keys, up to `max`.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn work(&self, view: &View, max: u64) -> Result<u64, StoreError> {
        let reader = view.reader().as_ref();
        let mut work = self.own_work;
        for scan in self.all.iter().filter(|scan| !scan.range.is_empty()) {
            let keys = keyspace::currents(reader, Keyspace::User, &scan.range);
            let keys = keys.take(usize::try_from(scan.limit).unwrap_or(usize::MAX));
            // Each key that was deleted since a past revision has a waypoint.
            let waypoints = scan.is_past.then(|| {
                let end = scan.range.end.as_ref().map(|end| keyspace::waypoints(end).bytes());
                let end = end.or_else(|| Key::of(Table::Waypoint).prefix().end);
                reader.scan(&keyspace::waypoints(&scan.range.start), end.as_deref())
            });
            let waypoints = waypoints.into_iter().flatten().map(|row| row.map(|_| VERSION_WORK));
            for step in
                keys.map(|row| row.map(|(_, current)| scan.work_for(current))).chain(waypoints)
            {
                work += step?;
                if work >= max {
                    return Ok(max);
                }
            }
        }
        Ok(work.min(max))
    }
}

impl View {
    /// `kv.v1.KvService/GetWriteLimits`.
    pub fn write_limits(&self) -> Result<GetWriteLimitsResponse, StoreError> {
        let counters = self.counters()?;
        let limits = counters.write_limits.unwrap_or(WRITE_LIMITS);
        Ok(GetWriteLimitsResponse { limits: Some(limits) })
    }
}

#[cfg(test)]
mod pending_tests;
#[cfg(test)]
mod tests;
