//! Whether a node has too little free disk space to accept more data.
//!
//! `disk_guard.rs` measures it. Free space within the state's own file counts, because the store
//! reuses it before the file grows. But it never counts for everything, because the log needs space
//! too (`docs/decisions/0007-disk-space.md`).

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use prost::Message as _;

use arc_swap::ArcSwapOption;

use crate::limits::event_space::{
    APPEND_MARGIN_BYTES, EventLimit, EventLimits, REPORT_TTL, SPACE_FACTOR,
};
use quorate_proto::{
    command::v1::{Command, Reason, Refusal, command},
    refusal,
};
use quorate_raft::{Entry, LogMark, Payload, Raft};
use quorate_state_machine::{Disk, limit_deletion, policy};
use quorate_types::{Duration, Instant, NodeId, plant};

/// The interval for measuring the free space in the state's file while that matters. Measuring
/// persists the state, and merges what frees space.
const REUSABLE_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Events and deletions of keys are limited while less than this is free beyond what they require. A
/// burst of them can take that much between two checks.
const BURST_BYTES: u64 = 512 << 20;
/// Deletions may always take this many bytes, which the state's file has reserved.
const DELETION_BYTES_MIN: u64 = 2 << 20;
/// The most additional free space that is required before writes are accepted again.
const CLEAR_BYTES_MAX: u64 = 16 << 20;

/// A larger reserve counts as this one for commands that may use it. Events leave at most as much again.
const RESERVE_BYTES_MAX: u64 = 256 << 20;
/// Events leave at least this much beyond the required space, because files grow in steps of 16 MiB.
const COORDINATION_BYTES_MIN: u64 = 64 << 20;
/// Until events are rejected they may take this much between two checks, or they would only slow down.
const EVENT_SPARE_BYTES_MIN: u64 = 4 << 20;

/// The log and the state have each reserved this much, which no other program can take.
const PREALLOCATED_BYTES: u64 = 16 << 20;

/// A disk with too little free space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shortage {
    /// The node with that disk.
    pub node: NodeId,
    /// The free space in the file system, in bytes.
    pub free: u64,
    /// The free space within the state's own file, in bytes.
    pub reusable: u64,
    /// The required free space, in bytes.
    pub needed: u64,
}

impl Shortage {
    /// Whether a command is rejected. Fetches and changes of health continue at first, so that
    /// consumers can drain the streams that are to be trimmed.
    fn rejects(&self, op: &command::Op) -> bool {
        match policy(op).disk {
            Disk::AddsEvents | Disk::NeedsSpace => true,
            Disk::UsesReserve => self.is_severe(),
            Disk::AuditedRemoval | Disk::Unrestricted => false,
        }
    }

    /// Whether a quarter of the reserve is used.
    fn is_severe(&self) -> bool {
        self.free.saturating_add(self.reusable) < self.needed.min(RESERVE_BYTES_MAX) * 3 / 4
    }

    /// The refusal for commands that need space.
    pub(crate) fn refusal(&self) -> Refusal {
        let message = format!(
            "node {} has {} MiB left on its disk and needs {} MiB: start any member that is down, or \
             free disk space there; or trim or delete streams, delete keys and run `quorate kv \
             compact` with the revision of the deletion, or delete documents or instances and run \
             `quorate cluster compact`",
            self.node,
            self.free.saturating_add(self.reusable) >> 20,
            self.needed.div_ceil(1 << 20)
        );
        refusal(Reason::NoSpace, message)
            .with("node_id", self.node)
            .with("free_bytes", self.free)
            .with("reusable_bytes", self.reusable)
            .with("needed_bytes", self.needed)
    }
}

/// What a short member may still store of entries that need space.
///
/// The member goes on until a quarter of its reserve is left, because a quorum may need it. Even on a
/// disk without a free byte it takes a few entries, which the leader has proposed before it knew.
#[derive(Debug)]
pub(crate) struct Allowance {
    bytes: u64,
}

impl Default for Allowance {
    fn default() -> Self {
        Self { bytes: u64::MAX }
    }
}

impl Allowance {
    /// Follows a check of the disk.
    pub(crate) fn renew(&mut self, shortage: Option<Shortage>) {
        let Some(Shortage { free, needed, .. }) = shortage else {
            *self = Self::default();
            return;
        };
        let in_reserve = free.saturating_sub(needed / 4);
        let preallocated = self.bytes.min(PREALLOCATED_BYTES).min(needed / 2);
        self.bytes = in_reserve.max(preallocated);
    }

    /// Also allows the last quarter of the reserve, because the quorum waits for this member. Otherwise
    /// no deletion could commit behind the entries that the leader has proposed already.
    pub(crate) fn release_reserve(&mut self, shortage: Shortage) {
        self.bytes = self.bytes.max(shortage.free.saturating_sub(PREALLOCATED_BYTES));
    }

    pub(crate) const fn is_used_up(&self) -> bool {
        self.bytes == 0
    }

    /// Takes the space for an entry, and returns whether it may be stored.
    pub(crate) fn take(&mut self, entry: &Entry) -> bool {
        if self.is_used_up() {
            return false;
        }
        self.bytes = self.bytes.saturating_sub(entry.payload.len() as u64 * SPACE_FACTOR);
        true
    }
}

/// Whether an entry is of a kind that a leader refuses, at the latest, during a severe shortage.
pub(crate) fn adds_data(entry: &Entry) -> bool {
    let Payload::Command(command) = &entry.payload else { return false };
    let Ok(Command { op: Some(op), .. }) = Command::decode(command.clone()) else { return false };
    match policy(&op).disk {
        Disk::AddsEvents | Disk::NeedsSpace | Disk::UsesReserve => true,
        Disk::AuditedRemoval | Disk::Unrestricted => false,
    }
}

/// Whether the owner of a stored query commits, or resumes it.
const fn is_work_of_query(op: &command::Op) -> bool {
    match op {
        command::Op::CommitQuery(_) | command::Op::CommitQueries(_) => true,
        command::Op::ResumeQuery(resume) => resume.epoch != 0,
        _ => false,
    }
}

/// The last check of a member's disk.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SpaceReport {
    pub(crate) shortage: Option<Shortage>,
    /// The space that deletions of keys may take, in bytes; `None` is no limit.
    pub(crate) deletion_limit: Option<u64>,
}

impl SpaceReport {
    pub(crate) const fn is_empty(&self) -> bool {
        self.shortage.is_none() && self.deletion_limit.is_none()
    }
}

/// The disks that are nearly full: this node's and, on a leader, those of the other voters.
#[derive(Debug)]
pub(crate) struct Shortages {
    own_id: NodeId,
    pub(crate) own: SpaceReport,
    /// The reports of other nodes that are not empty, and when they arrived.
    reports: BTreeMap<NodeId, (SpaceReport, Instant)>,
    pub(crate) events: EventLimits,
    pub(crate) allowance: Allowance,
    /// The end of this node's log when it last had no space for a leader's next entry.
    pub(crate) stopped_at: Option<LogMark>,
}

impl Shortages {
    pub(crate) fn new(own_id: NodeId) -> Self {
        Self {
            own_id,
            own: SpaceReport::default(),
            reports: BTreeMap::new(),
            events: EventLimits::default(),
            allowance: Allowance::default(),
            stopped_at: None,
        }
    }

    pub(crate) fn of(&self, node: NodeId) -> SpaceReport {
        if node == self.own_id {
            return self.own;
        }
        self.reports.get(&node).map(|(report, _)| *report).unwrap_or_default()
    }

    pub(crate) fn report(&mut self, node: NodeId, at: Instant, report: SpaceReport) {
        if report.is_empty() {
            self.reports.remove(&node);
        } else {
            self.reports.insert(node, (report, at));
        }
    }

    /// Removes the reports that were not repeated in time.
    pub(crate) fn expire_reports(&mut self, now: Instant) {
        self.reports.retain(|_, (_, at)| now < at.after(REPORT_TTL));
    }

    /// Whether every disk has plenty of space, as far as this node knows.
    pub(crate) fn is_empty(&self) -> bool {
        self.own.is_empty() && self.reports.is_empty() && self.events.is_empty()
    }

    /// The leader's refusal of a command for which no quorum has space. Otherwise its events count as
    /// proposed.
    pub(crate) fn refuse(&mut self, command: &Bytes, raft: &Raft) -> Option<Refusal> {
        if self.is_empty() {
            return None;
        }
        let op = Command::decode(command.clone()).ok()?.op?;
        let obstacle = |node| self.of(node).shortage.filter(|shortage| shortage.rejects(&op));
        let decisive = self.decisive_member(raft, |node| obstacle(node).is_none());
        plant!(ShortMemberVetoes => let decisive = *self.reports.keys().next().unwrap_or(&decisive));
        if let Some(shortage) = obstacle(decisive) {
            return Some(shortage.refusal());
        }
        // During a transfer the core holds the command back, and the next leader gets it.
        if obstacle(self.own_id).is_some() && !raft.is_transferring() {
            let message = "the leader lacks disk space, and waits to hand over: try again";
            return Some(refusal(Reason::Overloaded, message).with("node_id", self.own_id));
        }
        let decisive = self.decisive_member(raft, |node| self.events.space_of(node));
        if is_work_of_query(&op)
            && let Err(refusal) = self.events.admit_query(decisive)
        {
            return Some(refusal);
        }
        if policy(&op).adds_events() {
            return self.events.take(command.len(), decisive).err();
        }
        None
    }

    /// The command to propose: with the highest limit that a quorum allows, if it deletes keys.
    pub(crate) fn limited(&self, command: Bytes, raft: &Raft) -> Bytes {
        if self.is_empty() {
            return command;
        }
        let limit_of = |node| self.of(node).deletion_limit;
        let decisive = self.decisive_member(raft, |node| limit_of(node).unwrap_or(u64::MAX));
        let limited = limit_of(decisive).and_then(|limit| {
            let command = Command::decode(command.clone()).ok()?;
            Some(Command { op: Some(limit_deletion(command.op?, limit)?), ..command })
        });
        limited.map_or(command, |limited| limited.encode_to_vec().into())
    }

    /// The member with the least `space` in the quorum that has the most. Without any quorum nothing
    /// commits, and only the leader's own disk is at stake.
    fn decisive_member<T: Ord + Copy>(&self, raft: &Raft, space: impl Fn(NodeId) -> T) -> NodeId {
        let reached = raft.reached_by_active_quorum(|node| (space(node), node));
        reached.map_or(self.own_id, |(_, node)| node)
    }
}

/// The result of the last check, available without waiting.
#[derive(Debug, Default)]
pub(crate) struct SpaceStatus {
    free: AtomicU64,
    shortage: ArcSwapOption<Shortage>,
    /// Whether this node votes, and its disk is too full for events.
    pub(crate) rejects_events: AtomicBool,
    /// The free space that events must leave, in bytes.
    pub(crate) events_need: AtomicU64,
    /// Whether the node stores no more entries until it has space.
    is_waiting: AtomicBool,
    /// The free space that a refused snapshot needs, in bytes; 0 if there is none.
    pub(crate) snapshot_needs: AtomicU64,
}

impl SpaceStatus {
    /// The free space in the file system, in bytes; 0 before the first check.
    pub(crate) fn free(&self) -> u64 {
        self.free.load(Ordering::Relaxed)
    }

    pub(crate) fn set_waiting(&self, is_waiting: bool) {
        self.is_waiting.store(is_waiting, Ordering::Relaxed);
    }

    /// The shortage, if there is one.
    pub(crate) fn shortage(&self) -> Option<Shortage> {
        self.shortage.load().as_deref().copied()
    }

    /// The free space that the node waits for in order to catch up, in bytes; 0 if it does not wait.
    pub(crate) fn catch_up_needs(&self) -> u64 {
        let shortage = if self.is_waiting.load(Ordering::Relaxed) { self.shortage() } else { None };
        let log =
            shortage.map_or(0, |short| short.needed.saturating_add(clear_margin(short.needed)));
        log.max(self.snapshot_needs.load(Ordering::Relaxed))
    }

    pub(crate) fn admit_reserve(&self) -> Result<(), Refusal> {
        let shortage = self.shortage.load();
        shortage
            .as_deref()
            .filter(|shortage| shortage.is_severe())
            .map_or(Ok(()), |shortage| Err(shortage.refusal()))
    }

    /// Stores the result of a check; returns the previous shortage.
    pub(crate) fn set(&self, free: u64, shortage: Option<Shortage>) -> Option<Shortage> {
        self.free.store(free, Ordering::Relaxed);
        self.shortage.swap(shortage.map(Arc::new)).as_deref().copied()
    }
}

/// The additional free space that ends a shortage, in bytes.
fn clear_margin(needed: u64) -> u64 {
    (needed / 8).min(CLEAR_BYTES_MAX)
}

/// The free space that is enough, in bytes.
fn wanted(needed: u64, was_short: bool) -> u64 {
    needed.saturating_add(if was_short { clear_margin(needed) } else { 0 })
}

/// The state of the guard.
#[derive(Debug)]
pub(crate) struct SpaceGuard {
    node: NodeId,
    /// The required free space; 0 disables the guard.
    pub(crate) needed: u64,
    short: bool,
    rejects_events: bool,
    /// The free space within the state's file, and when it was measured.
    reusable: Option<(Instant, u64)>,
}

impl SpaceGuard {
    pub(crate) const fn new(node: NodeId, needed: u64) -> Self {
        Self { node, needed, short: false, rejects_events: false, reusable: None }
    }

    /// The free space that events must leave, in bytes.
    pub(crate) fn events_need(&self) -> u64 {
        match self.needed {
            0 => 0,
            needed => {
                needed.saturating_add(needed.clamp(COORDINATION_BYTES_MIN, RESERVE_BYTES_MAX))
            }
        }
    }

    /// Evaluates the current free space. `measure_reusable` measures the free space in the state's
    /// file; it is only called if the result depends on it.
    pub(crate) fn check(
        &mut self,
        now: Instant,
        free: u64,
        measure_reusable: impl FnOnce() -> u64,
    ) -> Option<Shortage> {
        let node = self.node;
        let needed = self.needed;
        if free < wanted(needed, self.short) {
            self.measure(now, measure_reusable);
        }
        self.short = self.spare(free, needed, self.short).is_none();
        self.short.then(|| Shortage { node, free, reusable: self.known_reusable(), needed })
    }

    /// Like [`SpaceGuard::check`], for the space that events may take. `None` while much is free.
    pub(crate) fn check_events(
        &mut self,
        now: Instant,
        free: u64,
        measure_reusable: impl FnOnce() -> u64,
    ) -> Option<EventLimit> {
        let needed = self.events_need();
        // Space within the state's file must also let stored queries resume.
        let is_plenty =
            needed == 0 || free >= needed.saturating_add(APPEND_MARGIN_BYTES + CLEAR_BYTES_MAX);
        if is_plenty {
            self.reusable = None;
        } else {
            self.measure(now, measure_reusable);
        }
        let spare = self.spare(free, needed, self.rejects_events);
        self.rejects_events = spare.is_none();
        let spare = spare.map_or(0, |spare| spare.max(EVENT_SPARE_BYTES_MIN));
        let is_near = needed > 0 && free < needed.saturating_add(BURST_BYTES);
        is_near.then_some(EventLimit { needed, spare })
    }

    fn measure(&mut self, now: Instant, measure_reusable: impl FnOnce() -> u64) {
        if self.reusable.is_none_or(|(at, _)| now.since(at) >= REUSABLE_CHECK_INTERVAL) {
            self.reusable = Some((now, measure_reusable()));
        }
    }

    /// The space beyond `needed`, in bytes; `None` if there is too little.
    fn spare(&self, free: u64, needed: u64, was_short: bool) -> Option<u64> {
        let wanted = wanted(needed, was_short);
        // The log grows in its own files, however much space the state's file has.
        let for_log = free.checked_sub(wanted / 4)?;
        Some(free.saturating_add(self.known_reusable()).checked_sub(wanted)?.min(for_log))
    }

    fn known_reusable(&self) -> u64 {
        self.reusable.map_or(0, |(_, bytes)| bytes)
    }

    /// The space that deletions of keys may take until they are compacted, in bytes, given this free
    /// space: all but half of the required space. `None` while much is free.
    pub(crate) fn deletion_limit(&self, free: u64) -> Option<u64> {
        let available = free.saturating_add(self.known_reusable());
        let is_near = self.needed > 0 && free < self.needed.saturating_add(BURST_BYTES);
        is_near.then(|| available.saturating_sub(self.needed / 2).max(DELETION_BYTES_MIN))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;
    use quorate_proto::{
        command::v1::{AdvanceTime, Command, command::Op},
        kv::v1::{CompactRequest, DeleteRangeRequest, PutRequest},
    };
    use quorate_raft::{Entry, Payload};
    use quorate_state_machine::{COMMAND_VERSION, Machine, MachineConfig};
    use quorate_store::Engine;
    use quorate_store::Store as _;
    use quorate_types::{LogTime, Term};

    const NEEDED: u64 = 1_000_000;

    fn at(seconds: u64) -> Instant {
        Instant::ZERO.after(Duration::from_secs(seconds))
    }

    fn guard() -> SpaceGuard {
        SpaceGuard::new(NodeId::new(2), NEEDED)
    }

    #[test]
    fn it_is_short_below_what_is_needed_and_well_again_a_little_above() {
        let mut guard = guard();
        assert_eq!(guard.check(at(1), NEEDED, || panic!("not asked while there is room")), None);
        let short = guard.check(at(2), NEEDED - 1, || 0).expect("short");
        assert_eq!((short.node.value(), short.free, short.needed), (2, NEEDED - 1, NEEDED));
        assert!(guard.check(at(3), NEEDED + 1, || 0).is_some(), "no to and fro at the edge");
        assert_eq!(guard.check(at(4), NEEDED + NEEDED / 8, || 0), None);
        assert_eq!(guard.check(at(5), NEEDED, || 0), None, "back to the plain bound");
    }

    #[test]
    fn space_inside_the_state_counts_but_the_log_needs_some_outside() {
        let mut guard = guard();
        assert_eq!(guard.check(at(1), NEEDED / 2, || NEEDED), None);
        let asked_again = || panic!("the answer is kept for a while");
        assert_eq!(guard.check(at(2), NEEDED / 2, asked_again), None);
        assert!(guard.check(at(3), NEEDED / 4 - 1, || 0).is_some(), "the log has too little");
        assert!(guard.check(at(20), NEEDED / 2, || NEEDED / 2).is_some());
        assert_eq!(guard.check(at(40), NEEDED / 2, || NEEDED), None, "freed space counts");
    }

    #[test]
    fn deletions_are_limited_before_a_shortage_and_small_ones_are_always_possible() {
        let needed = 256 << 20;
        let guard = SpaceGuard::new(NodeId::new(1), needed);
        assert_eq!(guard.deletion_limit(needed + BURST_BYTES), None);
        assert_eq!(guard.deletion_limit(2 * needed), Some(needed * 3 / 2));
        assert_eq!(guard.deletion_limit(0), Some(DELETION_BYTES_MIN));
        assert_eq!(SpaceGuard::new(NodeId::new(1), 0).deletion_limit(0), None);
    }

    #[test]
    fn events_stop_well_before_a_shortage_and_continue_once_the_state_has_free_space() {
        let mut guard = SpaceGuard::new(NodeId::new(1), 256 << 20);
        let mut spare_mib = |seconds, free_mib: u64, reusable_mib: u64| {
            let (now, free, reusable) = (at(seconds), free_mib << 20, || reusable_mib << 20);
            let limit = guard.check_events(now, free, reusable);
            assert_eq!(guard.check(now, free, reusable), None);
            limit.map(|limit| limit.spare >> 20)
        };
        assert_eq!(spare_mib(0, 1_024, 0), None);
        assert_eq!(spare_mib(10, 612, 0), Some(100));
        assert_eq!(spare_mib(20, 512, 0), Some(4));
        assert_eq!(spare_mib(30, 511, 0), Some(0));
        assert_eq!(spare_mib(40, 511, 16), Some(0), "the limit does not flap");
        assert_eq!(spare_mib(50, 511, 37), Some(20));
        assert_eq!(spare_mib(60, 127, 999), Some(0), "the log has too little");
        assert_eq!(SpaceGuard::new(NodeId::new(1), 0).check_events(at(1), 0, || 0), None);
    }

    #[test]
    fn without_a_bound_it_never_is_short() {
        let mut guard = SpaceGuard::new(NodeId::new(1), 0);
        assert_eq!(guard.check(at(1), 0, || panic!("not asked")), None);
        let mut guard = SpaceGuard::new(NodeId::new(1), u64::MAX);
        assert!(guard.check(at(1), u64::MAX - 1, || 0).is_some());
        assert_eq!(guard.check(at(2), u64::MAX, || 0), None, "nothing overflows");
    }

    #[test]
    fn the_refusal_names_node_and_bytes() {
        let shortage = guard().check(at(1), 5, || 7).expect("short");
        let refusal = shortage.refusal();
        assert_eq!(refusal.reason(), Reason::NoSpace);
        for (key, value) in [
            ("node_id", "2"),
            ("free_bytes", "5"),
            ("reusable_bytes", "7"),
            ("needed_bytes", "1000000"),
        ] {
            assert_eq!(refusal.metadata[key], value);
        }
    }

    #[test]
    fn deleting_and_compacting_keys_ends_a_shortage_though_nothing_is_written() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("rows");
        let store = Arc::new(Engine::open_path(&path).expect("a store"));
        let mut machine =
            Machine::open(store.clone(), MachineConfig::default()).expect("an empty state");
        let mut time = LogTime::from_millis(1);
        let mut apply = |machine: &mut Machine, op| {
            let command = Command { version: COMMAND_VERSION, op: Some(op), ..Default::default() };
            time = machine.next_timer().unwrap_or(time);
            let entry = Entry {
                index: machine.head().index.next(),
                term: Term::new(1),
                time,
                payload: Payload::Command(command.encode_to_vec().into()),
            };
            machine.apply(&[entry]).expect("it applies");
        };
        for key in 0..400 {
            let (key, value) = (format!("{key:03}").into(), vec![7; 10_000].into());
            apply(&mut machine, Op::Put(PutRequest { key, value, ..Default::default() }));
        }
        let reusable = |store: &Engine| store.reusable_bytes().expect("it is readable");
        let reserved = reusable(&store);
        let needed = reserved * 3 / 2;
        let mut guard = SpaceGuard::new(NodeId::new(2), needed);
        let size = || std::fs::metadata(&path).expect("a file").blocks() * 512;
        let size_before = size();
        let mut check = |seconds, store| {
            let reusable = reusable(store);
            // Space that the file returned is free in the file system.
            let free = needed - reserved - 1 + size_before.saturating_sub(size());
            guard.check(at(seconds), free, || reusable)
        };
        assert!(check(10, &store).is_some(), "the disk is short");
        let all =
            DeleteRangeRequest { key: "0".into(), range_end: "\0".into(), ..Default::default() };
        apply(&mut machine, Op::DeleteRange(all));
        let revision = machine.head().kv_revision().value();
        apply(&mut machine, Op::Compact(CompactRequest { revision, ..Default::default() }));
        let mut entries = 0;
        while machine.next_timer().is_some() {
            apply(&mut machine, Op::AdvanceTime(AdvanceTime {}));
            entries += 1;
            assert!(entries < 100, "the sweep comes to an end");
        }
        assert_eq!(check(30, &store), None);
    }
}
