//! Damages one file of a node. The node must then stop with a remedy, or start with all that it has
//! made durable. Only damage that leaves a valid file may take data away, which the cluster repairs.

use std::collections::BTreeMap;

use crate::{
    invariants::Broken,
    plan::{Damage, DataFile, Fault, Mounted, Rot},
};
use quorate_replica::replica::Event;
use quorate_storage::Wal;
use quorate_store::files::{Files as _, MemoryFiles};
use quorate_types::{Duration, Instant, LogIndex, Rng};

use super::{
    World, WorldEvent,
    node::{Node, place},
};

/// The size of a zeroed block, in bytes.
const BLOCK: usize = 4_096;
/// How long before the damage the files are copied. A young file is only in the later copies.
const COPY_AGES_MS: [u64; 3] = [3_000, 1_000, 300];

impl World {
    /// Schedules the copies that later replace files.
    pub(super) fn plan_copies(&mut self) {
        for timed in self.plan.faults.clone() {
            if let Fault::Damage { how: Damage::OlderCopy, .. } = timed.fault {
                for age in COPY_AGES_MS {
                    let at = Duration::from_millis(timed.at_ms.saturating_sub(age).max(1));
                    self.at(Instant::ZERO.after(at), WorldEvent::CopyFiles);
                }
            }
        }
    }

    /// Copies the files of all nodes that have no copy yet.
    pub(super) fn copy_files(&mut self) {
        for me in &mut self.nodes {
            // The true rows of an older copy with damage would be unknown.
            let state = contents(&me.store.files).filter(|_| !me.store.was_damaged());
            for (name, bytes) in contents(&me.files).chain(state) {
                me.copies.entry(name).or_insert(bytes);
            }
        }
    }

    /// Kills a node and damages its file; `false` if it does not run or has no such file.
    pub(super) fn damage(&mut self, node: usize, file: DataFile, how: Damage, for_ms: u64) -> bool {
        let copies = core::mem::take(&mut self.nodes[node].copies);
        self.nodes.iter_mut().for_each(|other| other.copies.clear());
        if self.nodes.iter().any(|other| other.lost || !other.disks.accepted) {
            return false;
        }
        let me = &mut self.nodes[node];
        let wal = me.process.as_ref().and_then(|process| process.wal.as_ref());
        let Some((sequence, offset)) = wal.map(Wal::proven) else { return false };
        let Some(name) = choose(me, file, (how == Damage::OlderCopy).then_some(&copies)) else {
            return false;
        };
        self.kill(node);
        let me = &mut self.nodes[node];
        let files = if file == DataFile::State { &me.store.files } else { &me.files };
        let changed_to = spoil(files, &name, how, copies.get(&name), &mut me.rng);
        let proven = if name == format!("{sequence:016x}.wal") { offset as usize } else { 0 };
        let leaves_valid_log = match how {
            Damage::OlderCopy => true,
            Damage::Zeroed | Damage::Flipped => changed_to > proven,
            Damage::Deleted | Damage::Emptied | Damage::Truncated => false,
        };
        me.may_lack_tail = file == DataFile::NewestSegment && leaves_valid_log;
        if me.may_lack_tail {
            me.durable.may_lose_tail();
        }
        match how {
            _ if file != DataFile::State => {}
            Damage::Deleted | Damage::Emptied | Damage::OlderCopy => me.store.accept_any_rows(),
            Damage::Truncated | Damage::Zeroed | Damage::Flipped => me.store.expect_damage(),
        }
        me.damaged = true;
        me.evicted = LogIndex::ZERO;
        self.start_again(node, for_ms, true, &format!("its file {name} is damaged: {how:?}"))
    }

    /// Kills a node, and starts it once with wrong files, and later with its own. The other member is the
    /// next one. `false` if the node does not run, or if damage may hide the owner of the other's files.
    pub(super) fn mount_wrongly(&mut self, node: usize, finds: Mounted, for_ms: u64) -> bool {
        let next = (node + 1) % self.nodes.len();
        let other = &self.nodes[next];
        let is_intact = other.log_begun && !other.damaged && !other.store.was_damaged();
        let is_possible = finds == Mounted::NoLog || (next != node && is_intact);
        if !is_possible || !self.kill(node) {
            return false;
        }
        let me = &self.nodes[node];
        let other = &self.nodes[next];
        let checked = match finds {
            Mounted::NoLog => me.check_owner(&MemoryFiles::new(), &me.store.files),
            Mounted::OtherLog => me.check_owner(&other.files, &me.store.files),
            Mounted::OtherState => me.check_owner(&me.files, &other.store.files),
        };
        if checked.is_ok() {
            let message = format!("node {} starts although it finds {finds:?}", node + 1);
            self.found.get_or_insert(Broken::new("files-are-its-own", message));
        }
        self.start_again(node, for_ms, true, &format!("is killed, and then finds {finds:?}"))
    }

    /// Damages places in the file of a node's state; `false` if it is no member yet, or no more.
    ///
    /// A run that loses a row ends before its final checks. So a single voter gets only the damage that it
    /// can correct, and a whole state is lost only while two other voters have theirs and none is lost.
    pub(super) fn rot(&mut self, node: usize, how: Rot, places: u8) -> bool {
        if self.nodes[node].lost || self.nodes[node].cluster.is_none() {
            return false;
        }
        let voters = &self.checks.newest_membership().1.voters;
        let mut others = voters.iter().map(|id| place(*id)).filter(|other| *other != node);
        let how = if others.clone().count() == 0 { Rot::Bit } else { how };
        let has_state = |other: &Node| !other.lost && !other.wiped && other.store.opens();
        let may_be_lost =
            others.clone().count() >= 2 && others.all(|other| has_state(&self.nodes[other]));
        let me = &mut self.nodes[node];
        let bases = me.store.readable_bases();
        (0..places).for_each(|_| me.store.rot(how, may_be_lost, &mut me.state_rng));
        let left = me.store.readable_bases();
        me.destroyed_bases.extend(bases.into_iter().filter(|base| !left.contains(base)));
        self.note(Some(node), &format!("its state is damaged in {places} places: {how:?}"));
        true
    }

    /// Raises a node's alarm.
    pub(super) fn raise_alarm(&mut self, node: usize) -> bool {
        self.nodes[node].has_alarm = true;
        self.note(Some(node), "meets a wrong checksum");
        self.give(node, Event::Damaged(true));
        true
    }

    /// Whether a node with the alarm leads although a voter without it runs.
    pub(super) fn damaged_node_leads(&self) -> bool {
        let is_intact_voter = |node: &Node| {
            let Some(process) = &node.process else { return false };
            let voters = &process.replica.status().membership.voters;
            !node.has_alarm && voters.contains(&process.directory.node_id)
        };
        self.leader().is_some_and(|leader| self.nodes[leader].has_alarm)
            && self.nodes.iter().any(is_intact_voter)
    }
}

fn contents(files: &MemoryFiles) -> impl Iterator<Item = (String, Vec<u8>)> {
    let names = files.list().unwrap_or_default().into_iter();
    names.filter_map(|name| files.read(&name).map(|bytes| (name, bytes)))
}

/// The name of a file of this kind, among those that have a copy if `copies` is given.
fn choose(
    me: &mut Node,
    file: DataFile,
    copies: Option<&BTreeMap<String, Vec<u8>>>,
) -> Option<String> {
    let files = if file == DataFile::State { &me.store.files } else { &me.files };
    let listed = files.list().unwrap_or_default().into_iter();
    let (mut segments, others): (Vec<String>, _) = listed.partition(|name| name.ends_with(".wal"));
    let newest = segments.pop();
    let mut names = match file {
        DataFile::NewestSegment => Vec::from_iter(newest),
        DataFile::OlderSegment => segments,
        DataFile::Spare | DataFile::State => others,
    };
    names.retain(|name| copies.is_none_or(|copies| copies.contains_key(name)));
    (!names.is_empty()).then(|| names.swap_remove(me.rng.below(names.len() as u64) as usize))
}

/// Damages a file durably, and returns the offset up to which bytes were overwritten.
fn spoil(
    files: &MemoryFiles,
    name: &str,
    how: Damage,
    copy: Option<&Vec<u8>>,
    rng: &mut Rng,
) -> usize {
    let mut bytes = files.read(name).unwrap_or_default();
    // Most of a file is padding, which would hide nearly every damage.
    let used: Vec<usize> = (0..bytes.len()).filter(|&at| bytes[at] != 0).collect();
    let at = used.get(rng.below(used.len().max(1) as u64) as usize).copied().unwrap_or(0);
    let mut end = (at + 1).min(bytes.len());
    match how {
        Damage::Deleted => {
            files.heal();
            files.remove(name).and_then(|()| files.sync_dir()).expect("the disk has no fault");
            return 0;
        }
        Damage::Emptied => bytes.clear(),
        // File systems cut at the ends of blocks more often than elsewhere.
        Damage::Truncated if rng.below(2) == 0 => bytes.truncate(end.next_multiple_of(512)),
        Damage::Truncated => bytes.truncate(end),
        Damage::Zeroed => {
            end = end.next_multiple_of(BLOCK).min(bytes.len());
            bytes[at - at % BLOCK..end].fill(0);
        }
        Damage::Flipped => bytes[at..end].iter_mut().for_each(|byte| *byte ^= 1 << rng.below(8)),
        Damage::OlderCopy => bytes = copy.cloned().unwrap_or_default(),
    }
    files.put(name, &bytes);
    end
}
