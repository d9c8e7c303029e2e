//! A member: its disk, and while it runs its Raft core, log and state machine.
//!
//! The state is only in memory, so a restart applies the whole log again.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;

use crate::models::{
    parameters::instant,
    service::{Answer, IN_MEMORY, empty_machine, hash},
};
use quorate_proto::command::v1::Command;
use quorate_raft::{
    Append, Config, Entry, HardMark, Held, Input, LogMark, Membership, Message, Payload, Raft,
    Ready, Restored,
};
use quorate_state_machine::Machine;
use quorate_storage::{Wal, WalOptions};
use quorate_store::files::{Files as _, MemoryFiles};
use quorate_timeline::Node;
use quorate_types::{NodeId, Rng};

pub(super) const MEMBERS: u64 = 3;
/// The duration of a sync on a healthy disk.
pub(super) const SYNC_MS: u64 = 5;
const SECTOR_BYTES: usize = 512;

/// The content of a disk, by the names of its files.
type Image = BTreeMap<String, Vec<u8>>;

pub(super) struct Process {
    pub(super) raft: Raft,
    pub(super) machine: Machine,
    hash: String,
    wal: Wal,
    unsynced: Vec<Append>,
    /// When the current sync ends, and how many of `unsynced` it covers.
    syncing: Option<(u64, usize)>,
    durable: (HardMark, LogMark),
    held: Vec<Held>,
    /// The orders whose client waits for this process.
    calls: BTreeSet<u64>,
}

/// What a member sends.
#[derive(Default)]
pub(super) struct Output {
    pub(super) messages: Vec<(NodeId, Message)>,
    /// The orders that it proposed and has now applied, with their versions in the stream.
    pub(super) answers: Vec<(u64, u64)>,
}

#[derive(Default)]
pub(super) struct Member {
    pub(super) id: u64,
    pub(super) process: Option<Process>,
    pub(super) start_at: u64,
    /// Until when a sync takes how long.
    pub(super) slow: (u64, u64),
    files: MemoryFiles,
    /// What survives a power cut, if that is less than what was synced.
    flushed: Option<Image>,
}

impl Member {
    pub(super) fn new(id: u64) -> Self {
        Self { id, ..Self::default() }
    }

    /// Recovers the log, and returns the name of its last entry.
    pub(super) fn start(&mut self, now: u64, seed: u64) -> Result<String, String> {
        let options = WalOptions { segment_bytes: 64 << 10, ..WalOptions::default() };
        let (wal, log) = Wal::open(self.files.clone(), options).map_err(|e| e.to_string())?;
        let (durable, last) = ((log.hard_mark(), log.log_mark()), log.entries.last().map(name));
        let membership = Membership::of((1..=MEMBERS).map(NodeId::new));
        let restored =
            Restored { hard: log.hard, entries: log.entries, membership, ..Default::default() };
        let seed = Rng::new(seed).stream(&format!("{} {now}", self.id)).next_u64();
        let raft =
            Raft::new(Config { seed, ..Config::new(NodeId::new(self.id)) }, restored, instant(now));
        let (machine, (unsynced, syncing, held, calls)) = (empty_machine(), Default::default());
        let hash = hash(&machine);
        self.process =
            Some(Process { raft, machine, hash, wal, unsynced, syncing, durable, held, calls });
        Ok(last.unwrap_or_else(|| "nothing".into()))
    }

    fn image(&self) -> Image {
        let names = self.files.list().expect(IN_MEMORY).into_iter();
        names.filter_map(|name| self.files.read(&name).map(|bytes| (name, bytes))).collect()
    }

    /// Writes the disk's volatile cache out.
    pub(super) fn flush(&mut self) {
        self.flushed = Some(self.image());
    }

    /// Ends the process and empties the disk's cache. With a `torn` sector, the rest of the current
    /// write reaches the disk.
    pub(super) fn cut_power(&mut self, torn: Option<u64>) {
        let mut image = self.flushed.clone().unwrap_or_else(|| self.image());
        if let (Some(mut process), Some(sector)) = (self.process.take(), torn) {
            process.sync(process.unsynced.len());
            for (name, old) in &mut image {
                let new = self.files.read(name).unwrap_or_default();
                let sectors = old.chunks_mut(SECTOR_BYTES).zip(new.chunks(SECTOR_BYTES));
                for (number, (old, new)) in (1..).zip(sectors.filter(|(old, new)| old != new)) {
                    if number != sector {
                        old.copy_from_slice(new);
                    }
                }
            }
        }
        self.files = MemoryFiles::new();
        image.iter().for_each(|(name, bytes)| self.files.put(name, bytes));
    }

    const fn sync_ms(&self, now: u64) -> u64 {
        if now < self.slow.0 { self.slow.1 } else { SYNC_MS }
    }

    /// Whether a timer or the end of a sync is due.
    pub(super) fn is_due(&self, now: u64) -> bool {
        self.process.as_ref().is_some_and(|process| {
            process.raft.next_deadline() <= instant(now)
                || process.syncing.is_some_and(|(end, _)| end <= now)
        })
    }

    /// Handles an input. An error is the reason for which the process must stop.
    pub(super) fn step(&mut self, now: u64, input: Input) -> Result<Output, String> {
        let (sync_ms, mut output, mut ready) =
            (self.sync_ms(now), Output::default(), Ready::default());
        let Some(process) = &mut self.process else { return Ok(output) };
        if let Some((_, count)) = process.syncing.take_if(|(end, _)| *end <= now) {
            process.sync(count);
            let (hard, log) = process.durable;
            process.raft.step(instant(now), Input::Persisted { hard, log }, &mut ready);
        }
        if let Input::Propose { commands, .. } = &input {
            process.calls.extend(commands.iter().map(|(ticket, _)| ticket.0));
        }
        process.raft.step(instant(now), input, &mut ready);
        if let Some(diverged) = ready.diverged {
            return Err(format!("its committed entry {} is not the leader's", diverged.index));
        }
        while let Some(apply) = ready.apply.take() {
            let applied = process.machine.apply(&apply.entries).map_err(|e| e.to_string())?;
            for (origin, outcome) in applied.outcomes {
                if let Some(Answer::Append(done)) = outcome.result
                    && origin.node_id == self.id
                    && process.calls.remove(&origin.sequence)
                {
                    output.answers.push((origin.sequence, done.last_version));
                }
            }
            process.hash = hash(&process.machine);
            process.raft.step(
                instant(now),
                Input::Applied { index: applied.head.index },
                &mut ready,
            );
        }
        process.unsynced.append(&mut ready.appends);
        if process.syncing.is_none() && !process.unsynced.is_empty() {
            process.syncing = Some((now + sync_ms, process.unsynced.len()));
        }
        process.held.append(&mut ready.held);
        let (hard, log) = process.durable;
        let free = process.held.extract_if(.., |held| held.hard <= hard && held.log <= log);
        output.messages = free.map(|held| (held.to, held.message)).chain(ready.messages).collect();
        Ok(output)
    }

    pub(super) fn card(&self, now: u64) -> Option<Node> {
        let Process { raft, hash, .. } = self.process.as_ref()?;
        let mut card = quorate_sim::member_card(self.id, raft, name);
        card.disk_ms = Some(self.sync_ms(now) as f64);
        card.details.insert("state hash".into(), hash.clone());
        Some(card)
    }
}

impl Process {
    fn sync(&mut self, count: usize) {
        for append in self.unsynced.drain(..count) {
            self.wal.append(&append).expect(IN_MEMORY);
            self.durable =
                (self.durable.0.max(append.hard_mark), self.durable.1.max(append.log_mark));
        }
        self.wal.sync().expect(IN_MEMORY);
    }
}

/// The number of the order in an entry.
pub(super) fn order_in(entry: &Entry) -> Option<u64> {
    let Payload::Command(bytes) = &entry.payload else { return None };
    Some(Command::decode(bytes.clone()).ok()?.origin?.sequence)
}

fn name(entry: &Entry) -> String {
    match order_in(entry) {
        Some(order) => format!("order {order}"),
        None if entry.payload == Payload::Noop => "the start of a term".into(),
        None => "an unreadable entry".into(),
    }
}
