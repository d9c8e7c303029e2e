//! Chooses what a leader sends to each member next: a probe, entries, the commit index or a snapshot.
//!
//! The choice follows the member's [`Progress`]. The parent module handles the responses.

use std::collections::BTreeMap;

use crate::{
    AppendRequest, Config, Entry, Message, Raft, ReadLog, Ready, SendSnapshot,
    log::{Log, cost_bytes},
    progress::{Progress, ProgressState, SNAPSHOT_RETRY_INTERVAL},
    state::Role,
};
use quorate_types::{Instant, LogIndex, NodeId, Term};

/// The most bytes of entries in a probe. It is enough for the first entry of a term, and little is
/// wasted if the probe is rejected.
const PROBE_BYTES_MAX: usize = 64 << 10;

/// What a leader needs to send appends to any member.
struct AppendSender<'a> {
    config: &'a Config,
    log: &'a Log,
    lost: &'a BTreeMap<NodeId, Instant>,
    now: Instant,
    term: Term,
    commit: LogIndex,
    applied: LogIndex,
    round: u64,
}

impl Raft {
    /// The sender and the members of a leader.
    fn sender(&mut self) -> Option<(AppendSender<'_>, &mut BTreeMap<NodeId, Progress>)> {
        let Role::Leader(leading) = &mut self.role else { return None };
        let sender = AppendSender {
            config: &self.config,
            log: &self.log,
            lost: &self.lost,
            now: self.now,
            term: self.hard.term,
            commit: self.hard.commit,
            applied: self.applied,
            round: self.round,
        };
        Some((sender, &mut leading.progress))
    }

    /// Sends every member the entries that its window allows.
    pub(crate) fn replicate(&mut self, ready: &mut Ready) {
        let Some((sender, members)) = self.sender() else { return };
        for (&to, progress) in members {
            sender.send(to, progress, ready);
        }
    }

    /// Sends the entries that were read from disk, if the member still needs them next.
    pub(crate) fn send_stored(&mut self, read: ReadLog, mut entries: &[Entry], ready: &mut Ready) {
        let Some((sender, members)) = self.sender() else { return };
        let Some(progress) = members.get_mut(&read.peer) else { return };
        progress.reading.take_if(|from| *from == read.from);
        let config = sender.config;
        while let ProgressState::Replicate(inflight) = &progress.state
            && !inflight.is_full(config)
            && entries.first().is_some_and(|first| first.index == progress.next)
        {
            let mut bytes = 0;
            let fitting = entries.iter().take(config.append_entries_max).take_while(|entry| {
                bytes += cost_bytes(entry);
                bytes <= config.append_bytes_max
            });
            let (message, rest) = entries.split_at(fitting.count().max(1));
            sender.push(read.peer, progress, message.to_vec(), ready);
            entries = rest;
        }
    }

    pub(super) fn probe_stalled_members(&mut self, ready: &mut Ready) {
        let Some((sender, members)) = self.sender() else { return };
        for (&to, progress) in members {
            if !progress.on_timer(sender.now, sender.config) {
                continue;
            }
            if matches!(progress.state, ProgressState::Snapshot { .. }) {
                ready.snapshots.push(SendSnapshot { to, term: sender.term });
            } else {
                sender.push(to, progress, Vec::new(), ready);
            }
        }
    }
}

impl AppendSender<'_> {
    fn send(&self, to: NodeId, progress: &mut Progress, ready: &mut Ready) {
        loop {
            if matches!(progress.state, ProgressState::Snapshot { .. }) {
                return;
            }
            if self.log.term(progress.next.previous()).is_none() {
                self.send_snapshot(to, progress, ready);
                return;
            }
            let more = progress.next <= self.log.last_index();
            let is_stored = progress.next <= self.log.start().index;
            let limit = match &progress.state {
                ProgressState::Probe { sent: None } if is_stored => 0,
                ProgressState::Replicate(inflight) if is_stored => {
                    if progress.reading.is_none()
                        && !inflight.is_full(self.config)
                        && let Some(bytes_max) = inflight.read_bytes(self.config)
                    {
                        let from = progress.next;
                        let through = self.log.start().index;
                        progress.reading = Some(from);
                        ready.log_reads.push(ReadLog { peer: to, from, through, bytes_max });
                    }
                    return;
                }
                ProgressState::Probe { sent: None } => PROBE_BYTES_MAX,
                ProgressState::Replicate(inflight) if more && !inflight.is_full(self.config) => {
                    self.config.append_bytes_max
                }
                ProgressState::Replicate(_) if progress.commit_sent < self.commit => {
                    self.send_commit(to, progress, ready);
                    return;
                }
                _ => return,
            };
            let entries =
                if more && limit > 0 { self.entries(progress.next, limit) } else { vec![] };
            let done = entries.is_empty();
            self.push(to, progress, entries, ready);
            if done {
                return;
            }
        }
    }

    /// No entries are left that could carry the new commit index, so it is added to an append that
    /// was not sent yet, or sent alone.
    fn send_commit(&self, to: NodeId, progress: &mut Progress, ready: &mut Ready) {
        let unsent = ready.messages.iter_mut().rev().find_map(|(peer, message)| match message {
            Message::AppendRequest(request) if *peer == to => Some(request),
            _ => None,
        });
        match unsent.filter(|request| request.term == self.term) {
            Some(request) => {
                request.commit = self.commit;
                progress.commit_sent = self.commit;
            }
            None => self.push(to, progress, Vec::new(), ready),
        }
    }

    fn entries(&self, from: LogIndex, bytes_max: usize) -> Vec<Entry> {
        let limit = bytes_max.min(self.config.append_bytes_max);
        self.log.slice(from, self.log.last_index(), limit, self.config.append_entries_max)
    }

    fn push(&self, to: NodeId, progress: &mut Progress, entries: Vec<Entry>, ready: &mut Ready) {
        let prev_index = progress.next.previous();
        let Some(prev_term) = self.log.term(prev_index) else { return };
        let last = entries.last().map(|entry| entry.index);
        match &mut progress.state {
            ProgressState::Probe { sent } => *sent = Some(self.now),
            ProgressState::Replicate(inflight) => {
                if let Some(last) = last {
                    inflight.push(last, entries.iter().map(cost_bytes).sum(), self.now);
                    progress.next = last.next();
                }
            }
            ProgressState::Snapshot { .. } => return,
        }
        progress.commit_sent = progress.commit_sent.max(self.commit);
        let term = self.term;
        let commit = self.commit;
        let round = self.round;
        let request = AppendRequest { term, prev_index, prev_term, entries, commit, round };
        ready.messages.push((to, Message::AppendRequest(request)));
    }

    /// The log no longer reaches back to the member's last entry (Raft §7). A member that does not
    /// respond gets no snapshot.
    fn send_snapshot(&self, to: NodeId, progress: &mut Progress, ready: &mut Ready) {
        let silence = self.now.since(progress.contact);
        let reachable = progress.has_responded && !self.lost.contains_key(&to);
        if reachable && silence < self.config.election_timeout_max {
            progress.become_snapshot(self.now.after(SNAPSHOT_RETRY_INTERVAL), self.applied);
            ready.snapshots.push(SendSnapshot { to, term: self.term });
        }
    }
}
