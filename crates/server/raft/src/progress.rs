//! What a leader knows of one member: how far its log matches, what is in flight, and when to send
//! again.
//!
//! There are three states. `Probe` searches for the last matching entry with one message at a time.
//! `Replicate` sends a window of messages without waiting for responses. `Snapshot` waits until a
//! snapshot is installed. Each state repeats its request if no response arrives (rule 22).

use std::collections::VecDeque;

use crate::{Config, Reach, log::Log};
use quorate_types::{Duration, Instant, LogIndex, Term};

/// How often a snapshot in flight is requested again, in case the report of its end was lost. The
/// transport ignores the request while a transfer runs, so a snapshot may take any time.
pub(crate) const SNAPSHOT_RETRY_INTERVAL: Duration = Duration::from_secs(600);

#[derive(Clone, Debug, Hash)]
pub(crate) struct Progress {
    /// The highest index known to match the leader's log and to be durable there.
    pub(crate) matched: LogIndex,
    /// The leader's round when `matched` last grew.
    matched_round: u64,
    /// Whether the member's last heartbeat response reported no damage.
    pub(crate) intact: bool,
    /// Whether the same response reported a lack of space or a stalled state machine; true before the first.
    pub(crate) unfit: bool,
    /// Whether the same response reported a stalled disk.
    pub(crate) disk_stalled: bool,
    /// The quorum that the member reaches, according to the same response.
    pub(crate) reach: Reach,
    /// The next index to send.
    pub(crate) next: LogIndex,
    /// The highest commit index sent with an append.
    pub(crate) commit_sent: LogIndex,
    /// The highest round confirmed.
    pub(crate) round: u64,
    /// When the member last responded in this term; initially, when the leader was elected.
    pub(crate) contact: Instant,
    /// Whether the member has responded in this term.
    pub(crate) has_responded: bool,
    /// The last index of the member's most recently installed snapshot.
    pub(crate) installed: LogIndex,
    /// When the member last acknowledged more entries or installed a snapshot.
    pub(crate) advanced_at: Option<Instant>,
    /// The first index of the read from disk that is in flight for the member.
    pub(crate) reading: Option<LogIndex>,
    /// What the leader currently sends.
    pub(crate) state: ProgressState,
}

#[derive(Clone, Debug, Hash)]
pub(crate) enum ProgressState {
    /// Searching for the last matching entry; paused while a probe is in flight.
    Probe { sent: Option<Instant> },
    /// Sending entries without waiting for responses.
    Replicate(Inflight),
    /// Waiting for a snapshot in flight, which covers the log at least up to `through`. After a
    /// failure, waiting for the next attempt. Asks again at `until`.
    Snapshot { until: Instant, failed: bool, through: LogIndex },
}

/// Messages that were sent and have no response yet.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Inflight {
    /// The last index and the size of each message.
    messages: VecDeque<(LogIndex, usize)>,
    bytes: usize,
    /// When the leader last sent into an empty window, received a response, or probed.
    last_activity: Instant,
}

impl Progress {
    /// Whether the member has reported no reason at all why it should not lead.
    pub(crate) const fn is_fit(&self) -> bool {
        self.intact && !self.unfit && !self.disk_stalled
    }

    pub(crate) const fn new(next: LogIndex, now: Instant) -> Self {
        Self {
            matched: LogIndex::ZERO,
            matched_round: 0,
            intact: false,
            unfit: true,
            disk_stalled: false,
            reach: Reach::WithoutLeader,
            next,
            commit_sent: LogIndex::ZERO,
            round: 0,
            contact: now,
            has_responded: false,
            installed: LogIndex::ZERO,
            advanced_at: None,
            reading: None,
            state: ProgressState::Probe { sent: None },
        }
    }

    pub(crate) fn become_probe(&mut self, next: LogIndex) {
        self.next = next.max(self.matched.next());
        self.commit_sent = LogIndex::ZERO;
        self.state = ProgressState::Probe { sent: None };
    }

    pub(crate) fn become_replicate(&mut self, now: Instant) {
        self.next = self.matched.next();
        self.state = ProgressState::Replicate(Inflight {
            messages: VecDeque::new(),
            bytes: 0,
            last_activity: now,
        });
    }

    pub(crate) fn become_snapshot(&mut self, until: Instant, through: LogIndex) {
        self.state = ProgressState::Snapshot { until, failed: false, through };
    }

    pub(crate) fn fail_snapshot(&mut self, retry: Instant) {
        if let ProgressState::Snapshot { until, failed, .. } = &mut self.state {
            *until = retry;
            *failed = true;
        }
    }

    /// The last index that the member has, or will have when the snapshot is installed: it needs
    /// the log after it. `None` if the member may never ask for more.
    pub(crate) fn last_held_index(&self, now: Instant, config: &Config) -> Option<LogIndex> {
        let responds = now.since(self.contact) < config.election_timeout_max;
        match self.state {
            ProgressState::Snapshot { failed: false, through, .. } => Some(through),
            ProgressState::Snapshot { failed: true, .. } => None,
            ProgressState::Probe { .. } | ProgressState::Replicate(_) => {
                (self.has_responded && responds).then_some(self.matched)
            }
        }
    }

    /// Whether the rejection of an append that was sent in `round` proves that the member has lost
    /// entries (rule 33). The rejection of an earlier append may only be late.
    pub(crate) fn has_lost(&self, rejected: LogIndex, round: u64) -> bool {
        let is_waiting = matches!(self.state, ProgressState::Snapshot { .. });
        rejected <= self.matched && round > self.matched_round && !is_waiting
    }

    /// Forgets what the member has acknowledged, as if it had just been probed at `rejected`.
    pub(crate) fn forget_matched(&mut self, rejected: LogIndex) {
        self.matched = LogIndex::ZERO;
        self.installed = LogIndex::ZERO;
        self.become_probe(rejected.next());
    }

    /// The member's log matches up to `index`; `round` is the leader's current one.
    pub(crate) fn on_matched(&mut self, index: LogIndex, round: u64, log: &Log, now: Instant) {
        if index > self.matched {
            self.matched_round = round;
            self.matched = index;
            self.advanced_at = Some(now);
        }
        self.next = self.next.max(self.matched.next());
        match &mut self.state {
            ProgressState::Replicate(inflight) => inflight.free(index, now),
            // A late response that leaves a gap changes nothing.
            ProgressState::Probe { .. } | ProgressState::Snapshot { .. }
                if self.matched < log.origin().index => {}
            ProgressState::Probe { .. } | ProgressState::Snapshot { .. } => {
                self.become_replicate(now);
            }
        }
    }

    /// The log was cut and may no longer reach back to a member that stopped responding.
    pub(crate) fn on_purged(&mut self, log: &Log) {
        let replicates = matches!(self.state, ProgressState::Replicate(_));
        if replicates && log.term(self.next.previous()).is_none() {
            self.become_probe(self.next);
        }
    }

    /// The member rejected `rejected`. Its log has entries of `term` from `index` on, or ends
    /// before `index` if `term` is zero (Raft §5.3, back-tracking by term).
    pub(crate) fn on_conflict(
        &mut self,
        rejected: LogIndex,
        index: LogIndex,
        term: Term,
        log: &Log,
    ) {
        let stale = match self.state {
            ProgressState::Probe { .. } => {
                rejected <= self.matched || rejected != self.next.previous()
            }
            ProgressState::Replicate(_) => rejected <= self.matched || rejected >= self.next,
            ProgressState::Snapshot { .. } => true,
        };
        if stale {
            return;
        }
        let before = rejected.previous();
        let previous = if term.is_zero() {
            index.previous().min(before)
        } else {
            // The member's terms up to `rejected` are at most `term`, so entries of a later term
            // cannot match. If this log has no entry of that term, none of the member's entries of
            // it match.
            let last = log.last_at_most(term, before);
            if log.term(last) == Some(term) { last } else { last.min(index.previous()) }
        };
        self.become_probe(previous.next());
    }

    /// The connection broke or was established again, so messages in flight are probably lost.
    pub(crate) fn on_connection(&mut self) {
        match self.state {
            ProgressState::Probe { .. } => self.become_probe(self.next),
            ProgressState::Replicate(_) => self.become_probe(self.matched.next()),
            ProgressState::Snapshot { failed: true, .. } => self.become_probe(self.next),
            // The transport reports the end of the snapshot's transfer.
            ProgressState::Snapshot { failed: false, .. } => {}
        }
    }

    /// Ends a wait that has timed out. Returns whether to request the snapshot again, or to send an
    /// empty append: it costs no entries, and its response shows whether the member misses some.
    pub(crate) fn on_timer(&mut self, now: Instant, config: &Config) -> bool {
        let timeout = config.heartbeat_interval.saturating_mul(2);
        match &mut self.state {
            ProgressState::Probe { sent } => {
                if sent.is_some_and(|sent| now.since(sent) >= timeout) {
                    *sent = None;
                }
                false
            }
            ProgressState::Replicate(inflight) => {
                let ask =
                    !inflight.messages.is_empty() && now.since(inflight.last_activity) >= timeout;
                if ask {
                    inflight.last_activity = now;
                }
                ask
            }
            ProgressState::Snapshot { until, failed: false, .. } if now >= *until => {
                *until = now.after(SNAPSHOT_RETRY_INTERVAL);
                true
            }
            ProgressState::Snapshot { until, .. } => {
                if now >= *until {
                    let next = self.next;
                    self.become_probe(next);
                }
                false
            }
        }
    }
}

impl Inflight {
    /// How many bytes to read from disk; `None` until half of the window is free, so that reads are
    /// few and large.
    pub(crate) fn read_bytes(&self, config: &Config) -> Option<usize> {
        let half = config.inflight_bytes_max / 2;
        (self.bytes <= half).then_some(half)
    }

    pub(crate) fn is_full(&self, config: &Config) -> bool {
        self.messages.len() >= config.inflight_messages_max
            || self.bytes >= config.inflight_bytes_max
    }

    pub(crate) fn push(&mut self, last: LogIndex, bytes: usize, now: Instant) {
        if self.messages.is_empty() {
            self.last_activity = now;
        }
        self.messages.push_back((last, bytes));
        self.bytes += bytes;
    }

    fn free(&mut self, through: LogIndex, now: Instant) {
        while let Some(&(last, bytes)) = self.messages.front()
            && last <= through
        {
            self.messages.pop_front();
            self.bytes -= bytes;
            self.last_activity = now;
        }
    }
}
