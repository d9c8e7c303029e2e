//! The write buffer of a run of entries: the store, overlaid with the changes of the run.
//!
//! Entries are applied one after the other and committed in one batch. Each *unit* of work is
//! atomic, whether it handles timers or a command: a rejected one is rolled back. This file never
//! writes to the store itself.

mod deletions;
mod difference;
mod growth;
mod overlay;
mod revisions;
pub(crate) mod timers;
mod touched;

use core::ops::RangeInclusive;
use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use prost::Message;

use self::{overlay::Overlay, touched::Touched};
use crate::core::{
    access::rights::{AuthHead, Rights},
    audit::Record,
    budget::{Budget, ReleaseBudget},
    request_id::{RequestKey, Requester, Requests},
    rows::{
        applied::{Applied, EffectCounts},
        block::StoredEvent,
        effect::End,
        head::{self, Counters, Head, KvHead},
        sizes::Growth,
        tables::{Fields, Key, Table},
    },
    settings::MachineConfig,
};
use quorate_proto::{
    command::v1::{Origin, Outcome},
    kv::v1::TxnResponse,
};
use quorate_raft::Entry;
use quorate_store::{
    Reader, Rows, StoreError,
    changes::{Changes, Value},
};
use quorate_types::{LogIndex, LogTime, Position, Revision, SessionId, Term};

/// The changes of a smaller command may always share its memory, in bytes.
const SHARED_COMMAND_BYTES_MAX: usize = 1 << 10;

/// A run of entries that is being applied.
pub(crate) struct WriteBuffer<'a> {
    /// The entry's log time.
    pub(crate) now: LogTime,
    /// The entry's index.
    pub(crate) index: LogIndex,
    /// The entry's term.
    pub(crate) term: Term,
    /// The position of the state, including this run. Only `take_revision` changes
    /// `revision`; appends of events change the position.
    pub(crate) head: Head,
    /// The internal counters.
    pub(crate) counters: Counters,
    /// The results so far. The effects of a rejected command are removed.
    pub(crate) applied: Applied,
    /// The settings of the state machine.
    pub(crate) config: &'a MachineConfig,
    /// Receives what one area reports to others.
    pub(crate) observer: &'static dyn Observer,
    /// The positions of the remembered requests; changed only through [`WriteBuffer::set_request`].
    pub(crate) requests: Requests,
    /// The remaining budget of the unit of work.
    pub(crate) budget: Budget,
    /// The entry's remaining budget for releasing what ended sessions held.
    pub(crate) release_budget: ReleaseBudget,
    /// The work that the entry has spent on removed events: for consumer groups and for prefixes.
    pub(crate) removal_work: u64,
    /// Whether the timer for pending work created the entry, or it is treated that way.
    pub(crate) timed: bool,
    /// The approximate size of the run's rows and outcomes, in bytes.
    pub(crate) weight: usize,
    /// The caller of the command that is being applied; `None` for a node, and for timers.
    pub(crate) rights: Option<Arc<Rights>>,
    /// The address of that caller, if the command has it.
    pub(crate) caller_address: Option<core::net::IpAddr>,
    /// The changes of usage that are not written yet, by namespace (`core/tenant/usage.rs`).
    pub(crate) growth: BTreeMap<Vec<u8>, Growth>,
    /// Whether the unit has freed some usage.
    pub(crate) has_freed: bool,
    /// A failed read of the count of overhead. Writes cannot fail, so `usage::settle` returns it.
    pub(crate) counting_error: Option<StoreError>,
    /// What the unit's commit of a transaction did to keys. Its outcome omits that, but the audit
    /// log needs it.
    pub(crate) committed_keys: Option<TxnResponse>,
    /// The record of the current command, if it ends something of another user, or starts an erasure.
    pub(crate) intervention: Option<Record>,
    /// The pending deletions, if the unit has read them since their last change.
    pub(crate) pending: Option<Arc<super::pending::Pending>>,
    /// The hash of the cluster's id, if the run has read it since its last change.
    pub(crate) salt: Option<u64>,
    /// How many keys the run has removed. Each later scan of their range passes them.
    pub(crate) removed_keys: usize,
    /// How many changes there were before the entry.
    changes_before: usize,
    store: &'a dyn Reader,
    overlay: Overlay,
    timers_moved: bool,
    /// No timer is due before this time. The bound may be too early, never too late.
    timers_from: Option<LogTime>,
    unit: Unit,
}

/// The state from which a run starts, besides the rows.
#[derive(Default)]
pub(crate) struct RunStart {
    pub(crate) head: Head,
    pub(crate) counters: Counters,
    pub(crate) requests: Requests,
}

impl RunStart {
    /// Loads the start of a run that is never stored. It omits the index of remembered requests.
    pub(crate) fn without_requests(reader: &dyn Reader) -> Result<Self, StoreError> {
        let (head, counters) = head::load(reader)?;
        Ok(Self { head, counters, requests: Requests::default() })
    }
}

/// The result of a run.
pub(crate) struct Finished {
    /// The batch to commit.
    pub(crate) batch: Changes,
    pub(crate) applied: Applied,
    pub(crate) counters: Counters,
    pub(crate) requests: Requests,
    /// Whether a timer was set or cleared.
    pub(crate) timers_moved: bool,
    /// No timer is due before this time; `None` if no timer is set.
    pub(crate) timers_from: Option<LogTime>,
}

/// The current unit of work, with the data to undo it.
#[derive(Debug, Default)]
struct Unit {
    /// For each request that was remembered or forgotten, its previous position.
    requests: Vec<(RequestKey, Option<u64>)>,
    auth: AuthHead,
    timers_from: Option<LogTime>,
    revision: Revision,
    compact_revision: Revision,
    kv: KvHead,
    position: Position,
    notices: u64,
    time_offset: quorate_types::Duration,
    counters: Counters,
    effects: EffectCounts,
    /// The rows that changed in the newest revision of each counter; none before the first change.
    touched: [Touched; 2],
}

impl core::fmt::Debug for WriteBuffer<'_> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("WriteBuffer").field("index", &self.index).field("head", &self.head).finish()
    }
}

impl<'a> WriteBuffer<'a> {
    /// Starts a run at the current head.
    pub(crate) fn new(
        store: &'a dyn Reader,
        config: &'a MachineConfig,
        observer: &'static dyn Observer,
        start: RunStart,
    ) -> Self {
        let RunStart { head, counters, requests } = start;
        Self {
            requests,
            budget: Budget::new(config.limits),
            release_budget: ReleaseBudget::default(),
            removal_work: 0,
            timed: false,
            weight: 0,
            rights: None,
            caller_address: None,
            growth: BTreeMap::new(),
            has_freed: false,
            counting_error: None,
            committed_keys: None,
            intervention: None,
            pending: None,
            salt: None,
            removed_keys: 0,
            changes_before: 0,
            now: head.time,
            index: head.index,
            term: head.term,
            unit: Unit { position: head.position, ..Unit::default() },
            head,
            counters,
            applied: Applied::default(),
            config,
            observer,
            store,
            overlay: Overlay::default(),
            timers_moved: false,
            timers_from: Some(LogTime::ZERO),
        }
    }

    /// Sets the time before which no timer is due; `None` if no timer is set.
    pub(crate) fn expect_timers_from(&mut self, next: Option<LogTime>) {
        self.timers_from = next;
    }

    /// Reserves memory for the effects of this many entries.
    pub(crate) fn reserve(&mut self, entries: usize) {
        self.applied.outcomes.reserve(entries);
        self.applied.changes.reserve(entries);
    }

    /// Starts an entry.
    pub(crate) fn enter(&mut self, entry: &Entry) {
        self.now = entry.time.max(self.now);
        self.index = entry.index;
        self.term = entry.term;
        self.head.index = entry.index;
        self.head.term = entry.term;
        self.head.time = self.now;
        self.release_budget = ReleaseBudget::new(self.config.limits.released);
        self.removal_work = 0;
        self.timed = false;
        self.changes_before = self.applied.changes.len();
    }

    /// Starts a unit of work, whose changes are atomic and share a revision.
    pub(crate) fn begin(&mut self) {
        self.budget = Budget::new(self.config.limits);
        self.committed_keys = None;
        self.intervention = None;
        self.pending = None;
        self.has_freed = false;
        self.overlay.mark();
        self.unit.effects = self.applied.effect_counts();
        let unit = &mut self.unit;
        let head = &self.head;
        unit.requests.clear();
        unit.touched.iter_mut().for_each(Touched::clear);
        unit.timers_from = self.timers_from;
        unit.counters = self.counters;
        unit.revision = head.revision;
        unit.compact_revision = head.compact_revision;
        unit.kv = head.kv;
        unit.position = head.position;
        unit.auth = head.auth;
        unit.notices = head.notices;
        unit.time_offset = head.time_offset;
    }

    /// Undoes everything since [`WriteBuffer::begin`]. The unit stays open.
    pub(crate) fn rollback(&mut self) {
        self.applied.truncate_effects(self.unit.effects);
        self.overlay.undo();
        self.pending = None;
        self.salt = None;
        if !self.unit.requests.is_empty() {
            // Blocks have changed, and a summary may be of one that is undone.
            self.requests.oldest.clear();
        }
        for (key, number) in core::mem::take(&mut self.unit.requests).into_iter().rev() {
            self.requests.set(key, number);
        }
        self.head.revision = self.unit.revision;
        self.head.compact_revision = self.unit.compact_revision;
        self.head.kv = self.unit.kv;
        self.head.auth = self.unit.auth;
        self.growth.clear();
        self.head.position = self.unit.position;
        self.head.notices = self.unit.notices;
        self.counters = self.unit.counters;
        self.unit.touched = Default::default();
        self.timers_from = self.unit.timers_from;
    }

    /// A number that no other entry of this cluster has, nor any entry of the cluster that it was
    /// restored from. Ids are derived from it.
    pub(crate) fn entry_number(&self) -> u64 {
        self.counters.id_base + self.index.value()
    }

    /// The user of the command that is being applied, and its namespace.
    pub(crate) fn requester(&self) -> Requester {
        self.rights.as_ref().map_or_else(Requester::default, |rights| Requester {
            user: rights.actor().user_id,
            window: rights.home().map_or(0, |home| home.number),
        })
    }

    /// The namespace in whose shares the caller's rows count; empty without one.
    pub(crate) fn share_owner(&self) -> &str {
        let home = self.rights.as_ref().and_then(|rights| rights.home());
        home.map_or("", |home| &home.name)
    }

    /// How many events the unit of work has appended.
    pub(crate) fn events_of_unit(&self) -> u64 {
        self.head.position.value() - self.unit.position.value()
    }

    /// The changes of the keyspace that the entry has made.
    pub(crate) fn changes_of_entry(&self) -> &[super::effect::Change] {
        &self.applied.changes[self.changes_before..]
    }

    /// Copies the data of the unit's changes if they are a small part of their command.
    /// They are slices of it, and the feed, which counts only their size, would keep all of it.
    pub(crate) fn detach_from_command(&mut self, command_bytes: usize) {
        if command_bytes <= SHARED_COMMAND_BYTES_MAX {
            return;
        }
        let changes = &mut self.applied.changes[self.unit.effects.changes..];
        let parts: Vec<&mut Bytes> =
            changes.iter_mut().map(|change| &mut change.kv.value).collect();
        if parts.iter().map(|part| part.len()).sum::<usize>() < command_bytes / 2 {
            for part in parts {
                *part = Bytes::copy_from_slice(part);
            }
        }
    }

    /// Ends the run.
    pub(crate) fn finish(mut self) -> Finished {
        assert!(self.growth.is_empty(), "all changes of usage are written");
        let row = head::encode(&self.head, &self.counters);
        self.overlay.set(&head::key(), Value::Owned(row));
        self.applied.head = self.head;
        Finished {
            batch: self.overlay.changes,
            applied: self.applied,
            counters: self.counters,
            requests: self.requests,
            timers_moved: self.timers_moved,
            timers_from: self.timers_from,
        }
    }
}

/// Rows.
impl WriteBuffer<'_> {
    /// The value of a row.
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.overlay.changes.get(key).map_or_else(|| self.store.get(key), Ok)
    }

    /// The message in a row.
    pub(crate) fn load<M: Message + Default>(&self, key: &[u8]) -> Result<Option<M>, StoreError> {
        self.get(key)?.map(decode).transpose()
    }

    /// The message in a table of a single row, which is usually absent. The run remembers that, so
    /// a chore after each entry needs no search.
    pub(crate) fn load_single<M: Message + Default>(
        &mut self,
        table: Table,
    ) -> Result<Option<M>, StoreError> {
        if self.overlay.absent == Some(table as u8) {
            return Ok(None);
        }
        let row = self.load(&Key::of(table))?;
        self.overlay.absent = row.is_none().then_some(table as u8);
        Ok(row)
    }

    /// Writes a row.
    pub(crate) fn put(&mut self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) {
        self.set(key.as_ref(), Value::Owned(value.into()));
    }

    /// Writes a short row without an allocation.
    pub(crate) fn put_copy(&mut self, key: impl AsRef<[u8]>, value: &[u8]) {
        self.set(key.as_ref(), Value::Borrowed(value));
    }

    /// Writes a message into a row.
    pub(crate) fn save<M: Message>(&mut self, key: impl AsRef<[u8]>, message: &M) {
        self.put(key, message.encode_to_vec());
    }

    /// Deletes a row, present or not.
    pub(crate) fn delete(&mut self, key: impl AsRef<[u8]>) {
        self.set(key.as_ref(), Value::Deleted);
    }

    /// The rows from `start` (inclusive) to `end` (exclusive), ascending. Lazy: the first row
    /// costs one step.
    pub(crate) fn scan<'s>(&'s self, start: &[u8], end: Option<&[u8]>) -> Rows<'s> {
        self.overlay.over(self.store.scan(start, end), start, end, false)
    }

    /// The rows of a range, descending.
    pub(crate) fn scan_back<'s>(&'s self, start: &[u8], end: Option<&[u8]>) -> Rows<'s> {
        self.overlay.over(self.store.scan_back(start, end), start, end, true)
    }

    /// The rows whose keys start with `prefix`, ascending.
    pub(crate) fn scan_prefix(&self, prefix: Key) -> Rows<'_> {
        let range = prefix.prefix();
        self.scan(&range.start, range.end.as_deref())
    }

    /// Reads as many rows of a range as the entry may still release. Returns whether none are left.
    pub(crate) fn scan_within_budget<T>(
        &mut self,
        start: &[u8],
        end: Option<&[u8]>,
        read: impl Fn(Bytes, Bytes) -> Result<T, StoreError>,
    ) -> Result<(Vec<T>, bool), StoreError> {
        let mut rows = Vec::new();
        let mut release_budget = self.release_budget;
        let mut all = true;
        for row in self.scan(start, end) {
            let (key, value) = row?;
            all = release_budget.take(key.len());
            if !all {
                break;
            }
            rows.push(read(key, value)?);
        }
        self.release_budget = release_budget;
        Ok((rows, all))
    }

    /// Records the number of the block in which a UUID is remembered; `None` if it is forgotten.
    pub(crate) fn set_request(&mut self, key: RequestKey, number: Option<u64>) {
        let before = self.requests.set(key, number);
        self.unit.requests.push((key, before));
    }

    fn set(&mut self, key: &[u8], value: Value<'_>) {
        if self.counts_overhead() {
            self.report_change(key, value.bytes());
        }
        self.weight += key.len() + value.bytes().map_or(0, <[u8]>::len);
        self.overlay.set(key, value);
    }
}

/// Calls and timers.
impl WriteBuffer<'_> {
    /// Completes a call; with sequence 0, no call waits.
    pub(crate) fn complete(&mut self, origin: &Origin, outcome: impl Into<Outcome>) {
        if origin.sequence != 0 {
            let outcome = outcome.into();
            self.weight += outcome.encoded_len();
            self.applied.outcomes.push((*origin, outcome));
        }
    }
}

/// Decodes the message in a row; its bytes fields share the row's memory.
pub(crate) fn decode<M: Message + Default>(row: impl bytes::Buf) -> Result<M, StoreError> {
    M::decode(row).map_err(|error| StoreError::Corrupt(format!("a row is malformed: {error}")))
}

/// Decodes text from a row or its key.
pub(crate) fn text(bytes: &[u8]) -> Result<String, StoreError> {
    let text = core::str::from_utf8(bytes);
    text.map(str::to_owned)
        .map_err(|error| StoreError::Corrupt(format!("a row is malformed: {error}")))
}

/// The message in a row of any reader.
pub(crate) fn load<M: Message + Default>(
    reader: &dyn Reader,
    key: &[u8],
) -> Result<Option<M>, StoreError> {
    reader.get(key)?.map(decode).transpose()
}

/// Reads of the state work on a run as they do on a view.
impl Reader for WriteBuffer<'_> {
    fn is_cancelled(&self) -> bool {
        self.store.is_cancelled()
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        WriteBuffer::get(self, key)
    }

    fn scan<'s>(&'s self, start: &[u8], end: Option<&[u8]>) -> Rows<'s> {
        WriteBuffer::scan(self, start, end)
    }

    fn scan_back<'s>(&'s self, start: &[u8], end: Option<&[u8]>) -> Rows<'s> {
        WriteBuffer::scan_back(self, start, end)
    }
}

pub(crate) fn read_number(value: &[u8]) -> Result<u64, StoreError> {
    Fields::of_value(value).u64()
}

/// Receives what a lower area reports, so that it need not know the higher areas that must follow.
///
/// A report is handled at once, in the same unit of work. `machine/reports.rs` passes each on.
pub(crate) trait Observer: Sync {
    /// A row that counts against a quota is about to get this value; `None` deletes it.
    fn row_changing(
        &self,
        buffer: &mut WriteBuffer<'_>,
        table: Table,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), StoreError>;

    /// A session that may wait for locks has ended. It is reported again until this returns true.
    fn waiter_ended(
        &self,
        buffer: &mut WriteBuffer<'_>,
        session: SessionId,
        why: End,
    ) -> Result<bool, StoreError>;

    /// The session that holds the grant in this row has ended.
    fn holder_ended(
        &self,
        buffer: &mut WriteBuffer<'_>,
        row: &[u8],
        why: End,
    ) -> Result<(), StoreError>;

    /// The instance in this row was deleted because its session has expired.
    fn instance_expired(&self, buffer: &mut WriteBuffer<'_>, row: &[u8]) -> Result<(), StoreError>;

    /// A grant of this lock has ended, and no waiter has taken its place.
    fn grant_ended(&self, buffer: &mut WriteBuffer<'_>, lock: &str) -> Result<(), StoreError>;

    /// Members have left the roster.
    fn members_retired(&self, buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError>;

    /// Readers no longer see these versions of a stream, the last of which has this position.
    fn events_trimmed(
        &self,
        buffer: &mut WriteBuffer<'_>,
        stream: &str,
        versions: RangeInclusive<u64>,
        last: Position,
    ) -> Result<(), StoreError>;

    /// Compaction has removed tombstones of a stream. Each has its position, and the number of the last
    /// entry before which an earlier event of its key may have been readable.
    fn tombstones_removed(
        &self,
        buffer: &mut WriteBuffer<'_>,
        stream: &str,
        tombstones: &[(Position, u64)],
    ) -> Result<(), StoreError>;

    /// A step begins to remove the rows of events. The result receives each of them.
    fn removal_began(
        &self,
        buffer: &mut WriteBuffer<'_>,
        stream: &str,
    ) -> Result<Box<dyn RemovalObserver>, StoreError>;

    /// The rows of these trimmed versions are gone.
    fn events_swept(
        &self,
        buffer: &mut WriteBuffer<'_>,
        stream: &str,
        versions: RangeInclusive<u64>,
    ) -> Result<(), StoreError>;
}

/// Receives the events that one step removes from one stream.
pub(crate) trait RemovalObserver {
    fn event_removed(
        &mut self,
        buffer: &mut WriteBuffer<'_>,
        event: &StoredEvent,
    ) -> Result<(), StoreError>;

    fn removal_ended(self: Box<Self>, buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError>;
}

#[cfg(test)]
mod tests;
