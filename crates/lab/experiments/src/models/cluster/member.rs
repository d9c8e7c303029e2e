//! A member: its disk, and while it runs its Raft core, log and state machine.
//!
//! The state is only in memory, so a restart applies the whole log again.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;

use crate::consensus::Consensus;
use crate::models::{
    parameters::instant,
    service::{Answer, IN_MEMORY, empty_machine, hash},
};
use quorate_proto::command::v1::Command;
use quorate_raft::{Config, Entry, Input, Membership, Message, Payload};
use quorate_state_machine::Machine;
use quorate_store::files::{Files as _, MemoryFiles};
use quorate_timeline::Node;
use quorate_types::{Duration, NodeId, Rng};

pub(super) const MEMBERS: u64 = 3;
/// The duration of a sync on a healthy disk.
pub(super) const SYNC_MS: u64 = 5;
const SECTOR_BYTES: usize = 512;

/// The content of a disk, by the names of its files.
type Image = BTreeMap<String, Vec<u8>>;

pub(super) struct Process {
    pub(super) consensus: Consensus,
    pub(super) machine: Machine,
    hash: String,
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
        let membership = Membership::of((1..=MEMBERS).map(NodeId::new));
        let seed = Rng::new(seed).stream(&format!("{} {now}", self.id)).next_u64();
        let config = Config { seed, ..Config::new(NodeId::new(self.id)) };
        let (consensus, last) = Consensus::start(&self.files, config, membership, instant(now))
            .map_err(|error| error.to_string())?;
        let machine = empty_machine();
        let hash = hash(&machine);
        self.process = Some(Process { consensus, machine, hash, calls: BTreeSet::new() });
        Ok(last.as_ref().map_or_else(|| "nothing".into(), name))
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
        if let (Some(process), Some(sector)) = (self.process.take(), torn) {
            process.consensus.write_rest();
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
        self.process.as_ref().is_some_and(|process| process.consensus.is_due(instant(now)))
    }

    /// Handles an input. An error is the reason for which the process must stop.
    pub(super) fn step(&mut self, now: u64, input: Input) -> Result<Output, String> {
        let sync_time = Duration::from_millis(self.sync_ms(now));
        let Some(process) = &mut self.process else { return Ok(Output::default()) };
        if let Input::Propose { commands, .. } = &input {
            process.calls.extend(commands.iter().map(|(ticket, _)| ticket.0));
        }
        let effects = process.consensus.step(instant(now), input, sync_time);
        if let Some(index) = effects.diverged {
            return Err(format!("its committed entry {index} is not the leader's"));
        }
        let mut output = Output { messages: effects.messages, answers: Vec::new() };
        if !effects.committed.is_empty() {
            let applied = process.machine.apply(&effects.committed).map_err(|e| e.to_string())?;
            for (origin, outcome) in applied.outcomes {
                if let Some(Answer::Append(done)) = outcome.result
                    && origin.node_id == self.id
                    && process.calls.remove(&origin.sequence)
                {
                    output.answers.push((origin.sequence, done.last_version));
                }
            }
            process.hash = hash(&process.machine);
        }
        Ok(output)
    }

    pub(super) fn card(&self, now: u64) -> Option<Node> {
        let Process { consensus, hash, .. } = self.process.as_ref()?;
        let mut card = quorate_sim::member_card(self.id, &consensus.raft, name);
        card.disk_ms = Some(self.sync_ms(now) as f64);
        card.details.insert("state hash".into(), hash.clone());
        Some(card)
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
