//! The Raft core over its write-ahead log, for all experiments that run a cluster.
//!
//! The caller supplies the clock, the network and the state machine.

use quorate_raft::{
    Append, Config, Entry, HardMark, Held, Input, LogMark, Membership, Message, ProposeOutcome,
    Raft, ReadOutcome, Ready, Restored, Ticket,
};
use quorate_storage::{Wal, WalOptions};
use quorate_store::files::MemoryFiles;
use quorate_types::{Duration, Instant, LogIndex, NodeId};

/// What follows from an input.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    /// The messages that may be sent, because the writes that they depend on are durable.
    pub(crate) messages: Vec<(NodeId, Message)>,
    pub(crate) proposals: Vec<(Ticket, ProposeOutcome)>,
    /// The core counts these as applied, so apply them before answering a read.
    pub(crate) committed: Vec<Entry>,
    pub(crate) reads: Vec<(Ticket, ReadOutcome)>,
    /// A committed entry that is not the leader's.
    pub(crate) diverged: Option<LogIndex>,
}

#[derive(Debug)]
pub(crate) struct Consensus {
    pub(crate) raft: Raft,
    wal: Wal,
    unsynced: Vec<Append>,
    /// When the current sync ends, and how many of `unsynced` it covers.
    syncing: Option<(Instant, usize)>,
    durable: (HardMark, LogMark),
    held: Vec<Held>,
}

impl Consensus {
    /// Recovers the log on `disk`, and also returns its last entry.
    pub(super) fn start(
        disk: &MemoryFiles,
        config: Config,
        membership: Membership,
        now: Instant,
    ) -> Result<(Self, Option<Entry>), quorate_storage::Error> {
        let options = WalOptions { segment_bytes: 64 << 10, ..WalOptions::default() };
        let (wal, log) = Wal::open(disk.clone(), options)?;
        let durable = (log.hard_mark(), log.log_mark());
        let last = log.entries.last().cloned();
        let restored =
            Restored { hard: log.hard, entries: log.entries, membership, ..Restored::default() };
        let raft = Raft::new(config, restored, now);
        Ok((
            Self { raft, wal, unsynced: Vec::new(), syncing: None, durable, held: Vec::new() },
            last,
        ))
    }

    /// Whether a timer or the end of a sync is due.
    pub(crate) fn is_due(&self, now: Instant) -> bool {
        self.raft.next_deadline() <= now || self.syncing.is_some_and(|(end, _)| end <= now)
    }

    /// Handles an input. A sync that begins now takes `sync_time`, which may be zero.
    pub(crate) fn step(&mut self, now: Instant, input: Input, sync_time: Duration) -> Effects {
        let mut ready = Ready::default();
        let mut committed = Vec::new();
        self.finish_sync(now, &mut ready);
        self.raft.step(now, input, &mut ready);
        // A sync that takes no time may commit entries and cause more writes within this step.
        loop {
            while let Some(apply) = ready.apply.take() {
                committed.extend(apply.entries);
                if let Some(&Entry { index, .. }) = committed.last() {
                    self.raft.step(now, Input::Applied { index }, &mut ready);
                }
            }
            self.unsynced.append(&mut ready.appends);
            if self.syncing.is_none() && !self.unsynced.is_empty() {
                self.syncing = Some((now.after(sync_time), self.unsynced.len()));
            }
            if !self.finish_sync(now, &mut ready) {
                break;
            }
        }
        self.held.append(&mut ready.held);
        let (hard, log) = self.durable;
        let free = self.held.extract_if(.., |held| held.hard <= hard && held.log <= log);
        Effects {
            messages: free.map(|held| (held.to, held.message)).chain(ready.messages).collect(),
            proposals: ready.proposals,
            committed,
            reads: ready.reads,
            diverged: ready.diverged.map(|diverged| diverged.index),
        }
    }

    /// Ends the process after writing all that it has not synced.
    pub(super) fn write_rest(mut self) {
        self.write(self.unsynced.len());
    }

    /// Returns whether a sync has ended.
    fn finish_sync(&mut self, now: Instant, ready: &mut Ready) -> bool {
        let Some((_, count)) = self.syncing.take_if(|(end, _)| *end <= now) else { return false };
        self.write(count);
        let (hard, log) = self.durable;
        self.raft.step(now, Input::Persisted { hard, log }, ready);
        true
    }

    fn write(&mut self, count: usize) {
        for append in self.unsynced.drain(..count) {
            self.wal.append(&append).expect("the disk is in memory");
            let (hard, log) = self.durable;
            self.durable = (hard.max(append.hard_mark), log.max(append.log_mark));
        }
        self.wal.sync().expect("the disk is in memory");
    }
}
