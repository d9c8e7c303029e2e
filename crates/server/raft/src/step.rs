//! Starts a member, and contains the function that every input goes through.
//!
//! A step handles one input, then everything that is due, and then hands out at most one write, one
//! batch of committed entries, and messages. The handlers are in the other files of this folder,
//! one for each part of the algorithm.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    Append, Apply, Config, Entry, HardMark, HardState, Input, LogMark, LogStart, Message, Needed,
    Raft, Ready, Restored, Status,
    log::{Log, backlog::Backlog},
    quorum,
    state::{Applying, FollowerState, PendingWrite, Role, Verification},
    timing::{clocks::Clocks, sync_times::SyncTimes},
};
use quorate_types::{Instant, LogIndex, LogTime, NodeId, Rng, Term, plant};

/// The most batches of committed entries that are handed out and not yet reported as applied.
const APPLY_BATCHES_MAX: usize = 4;

impl Raft {
    /// Starts a member as a follower, with the state that the disk returned.
    ///
    /// # Panics
    /// If `restored` contradicts itself: the log has a gap, or the applied state is ahead of the
    /// log or no longer connected to it. The driver has checked this before.
    #[must_use]
    pub fn new(config: Config, mut restored: Restored, now: Instant) -> Self {
        let log = Log::restore(&mut restored);
        let last = log.last_index();
        assert!(restored.applied <= last, "the state is not ahead of the log");
        assert!(restored.applied >= log.start().index, "the log reaches back to the state");
        let commit = restored.hard.commit.min(last).max(restored.applied);
        let hard = HardState { commit, ..restored.hard };
        let durable_hard = HardMark { term: hard.term, vote: hard.vote };
        let mut rng = Rng::new(config.seed).stream("raft");
        let timeout = rng.between(config.election_timeout_min, config.election_timeout_max);
        Self {
            rng,
            now,
            hard,
            applied: restored.applied,
            membership: restored.membership,
            role: Role::Follower(FollowerState { leader: None, contact: now }),
            // The last entry came from the leader of its term, and so did everything before it.
            accepted: LogMark { leader_term: log.last_term(), index: last },
            durable: last,
            durable_hard,
            deadline: now.after(timeout),
            lost: BTreeMap::new(),
            unreachable: BTreeSet::new(),
            stalled: false,
            damaged: false,
            unfit: false,
            apply_failed: false,
            transfer_retry_at: now,
            verification: if restored.restarted {
                Verification::AwaitsLeader
            } else {
                Verification::Done
            },
            is_lagging: false,
            unheard: false,
            replication_step_downs: 0,
            known_commit: LogIndex::ZERO,
            pre_votes: BTreeMap::new(),
            needed: Needed::default(),
            needed_at: now,
            syncs: SyncTimes::default(),
            clocks: Clocks::default(),
            campaign_floor: commit,
            round: 0,
            handover: None,
            applying: Applying { through: restored.applied, ..Applying::default() },
            backlog: Backlog::default(),
            write: PendingWrite { hard: durable_hard, ..PendingWrite::default() },
            log,
            config,
        }
    }

    /// Handles one input and adds to `ready` what the driver has to do. Time never goes back.
    pub fn step(&mut self, now: Instant, input: Input, ready: &mut Ready) {
        self.now = self.now.max(now);
        match input {
            Input::Message { from, message } => self.on_message(from, message, ready),
            Input::Propose { time, expected_term, commands } => {
                self.on_propose(time, expected_term, commands, ready);
            }
            Input::Read { ticket } => self.on_read(ticket, ready),
            Input::ForwardedRead { ticket, from, term } => {
                self.on_forwarded_read(ticket, from, term, ready)
            }
            Input::Transfer { ticket, target } => self.on_transfer(ticket, target, ready),
            Input::ChangeMembers { voters, learners } => self.on_change_members(voters, &learners),
            Input::Persisted { hard, log } => self.on_persisted(hard, log, ready),
            Input::Applied { index } => self.on_applied(index, ready),
            Input::Purge { through } => self.on_purge(through, ready),
            Input::Evict { through } => self.log.evict(through.min(self.applied)),
            Input::LogRead { read, entries } => self.on_log_read(read, &entries, ready),
            Input::Disconnected { peer } => self.on_disconnected(peer),
            Input::Connected { peer } => self.on_connected(peer),
            Input::SnapshotSent { peer, installed } => self.on_snapshot_sent(peer, installed),
            Input::SnapshotReceived { from, term, index, last_term, time, membership } => {
                let start = LogStart { index, term: last_term, time };
                self.on_snapshot_received(from, term, start, membership, ready);
            }
            Input::DiskStalled(stalled) => self.on_disk_stalled(stalled, ready),
            Input::Damaged(damaged) => self.damaged = damaged,
            Input::Unfit(unfit) => self.on_unfit(unfit, ready),
            Input::ApplyFailed(failed) => self.apply_failed = failed,
            Input::Tick => {}
        }
        // Timeouts come after the input: a process that was paused handles the messages that
        // arrived in the meantime before it decides that the leader is silent.
        self.on_deadlines(ready);
        self.finish_joint();
        self.replicate(ready);
        self.emit_write(ready);
        self.emit_committed(ready);
    }

    /// Restarts the random numbers, which only choose timeouts. The exhaustive exploration calls this
    /// after each step, so that states do not differ by the number of draws.
    pub const fn reseed(&mut self, seed: u64) {
        self.rng = Rng::new(seed);
    }

    /// The latest time for the next call of [`Raft::step`], with [`Input::Tick`] if there is no
    /// other input.
    #[must_use]
    pub fn next_deadline(&self) -> Instant {
        let own = match &self.role {
            Role::Leader(leading) => {
                let transfer = leading.transfer.as_ref().map(|transfer| transfer.until);
                transfer.unwrap_or(Instant::FAR).min(leading.heartbeat_due)
            }
            _ => self.deadline,
        };
        own.min(self.handover.as_ref().map_or(Instant::FAR, |handover| handover.until))
    }

    /// The status of the cluster as this member sees it.
    #[must_use]
    pub fn status(&self) -> Status {
        Status {
            role: self.role_kind(),
            term: self.hard.term,
            leader: self.leader(),
            leader_ready: self.leader_ready(),
            leader_unreachable: self.is_leader_unreachable(),
            first: self.log.first_index(),
            last: self.log.last_index(),
            commit: self.hard.commit,
            applied: self.applied,
            membership: self.membership.clone(),
        }
    }

    /// The current term, vote and commit index, durable or not.
    #[must_use]
    pub const fn hard_state(&self) -> HardState {
        self.hard
    }

    /// The entries that are in memory, in order.
    pub fn entries(&self) -> impl DoubleEndedIterator<Item = &Entry> {
        self.log.iter()
    }

    /// The term at an index; `None` if the entry was removed or does not exist yet.
    #[must_use]
    pub fn term_at(&self, index: LogIndex) -> Option<Term> {
        self.log.term(index)
    }

    /// Sets the reading of this node's own wall clock. Call it before [`Raft::step`], often enough
    /// to notice when the clock is set.
    pub fn set_clock(&mut self, now: Instant, shown: LogTime) {
        self.clocks.report(self.config.id, shown, now);
    }

    /// The latest time that the wall clocks of a quorum have reached; zero until this member knows
    /// the clocks of a quorum.
    #[must_use]
    pub fn quorum_clock(&self, now: Instant) -> LogTime {
        plant!(LogTimeOfOneClock => return self.clocks.of(self.config.id, now));
        let clock = |member| self.clocks.of(member, now);
        quorum::reached(&self.membership, clock).unwrap_or_default()
    }

    /// The reading of each voter's wall clock, if known.
    pub fn voter_clocks(&self, now: Instant) -> impl Iterator<Item = (NodeId, LogTime)> {
        let voters = self.membership.voters.union(&self.membership.outgoing);
        let clocks = voters.map(move |&voter| (voter, self.clocks.of(voter, now)));
        clocks.filter(|(_, clock)| *clock != LogTime::ZERO)
    }

    /// The index of the last entry.
    #[must_use]
    pub fn last_index(&self) -> LogIndex {
        self.log.last_index()
    }

    /// The log time of the last entry.
    #[must_use]
    pub fn last_time(&self) -> LogTime {
        self.log.last_time()
    }

    /// The last index up to which the unapplied entries fit in the limit.
    pub(crate) fn fits_through(&mut self) -> LogIndex {
        // Entries before the log's start are in a snapshot that is being installed.
        let applied = self.applied.max(self.log.start().index);
        self.backlog.fit(&self.log, applied, self.config.unapplied_bytes_max)
    }

    /// Whether the state machine is so far behind the commit index that commands which make the log
    /// grow should be rejected.
    pub fn is_behind(&mut self) -> bool {
        self.fits_through() < self.hard.commit
    }

    /// Whether committed entries were handed out whose end is not yet reported as applied.
    pub fn is_applying(&self) -> bool {
        !self.applying.batch_ends.is_empty()
    }

    fn on_message(&mut self, from: NodeId, message: Message, ready: &mut Ready) {
        // Messages that were in flight when the connection broke would have arrived long ago. So
        // there is a new connection, and the report of it was lost or overtaken (rule 22).
        let long = self.config.election_timeout_max;
        if self.lost.get(&from).is_some_and(|broke| self.now.since(*broke) >= long) {
            self.on_connected(from);
        }
        match message {
            Message::VoteRequest(request) => self.on_vote_request(from, &request, ready),
            Message::VoteResponse(response) => self.on_vote_response(from, &response, ready),
            Message::AppendRequest(request) => self.on_append_request(from, request, ready),
            Message::AppendResponse(response) => self.on_append_response(from, &response, ready),
            Message::Heartbeat(heartbeat) => self.on_heartbeat(from, &heartbeat, ready),
            Message::HeartbeatResponse(response) => {
                self.on_heartbeat_response(from, &response, ready);
            }
            Message::TimeoutNow(timeout) => self.on_timeout_now(from, &timeout, ready),
        }
    }

    /// Handles everything that is due.
    fn on_deadlines(&mut self, ready: &mut Ready) {
        if self.is_leader() {
            self.on_leader_deadlines(ready);
        } else if self.now >= self.deadline {
            self.on_election_timeout(ready);
        }
        self.expire_handover(ready);
    }

    fn on_persisted(&mut self, hard: HardMark, log: LogMark, ready: &mut Ready) {
        self.syncs.ended(hard, log, self.is_disk_outpaced(), self.now);
        let was_vote_pending = self.is_own_vote_pending();
        self.durable_hard = self.durable_hard.max(hard);
        if was_vote_pending && !self.is_own_vote_pending() {
            self.on_vote_durable();
        }
        // A late completion of an earlier leader's entries is ignored (rule 15). They may have been
        // replaced; if not, this leader's mark covers them.
        if log.leader_term == self.accepted.leader_term {
            self.durable = self.durable.max(log.index.min(self.accepted.index));
        }
        if self.durable < self.accepted.index {
            // The disk continues with the writes that have waited for this sync.
            self.syncs.began(self.hard_mark(), self.accepted, self.now);
        }
        self.tally(ready);
        self.advance_commit(ready);
        self.transfer_if_unfit(ready);
    }

    fn on_applied(&mut self, index: LogIndex, ready: &mut Ready) {
        let before = self.applied;
        self.applied = before.max(index.min(self.applying.through));
        let Applying { batch_ends, installing, .. } = &mut self.applying;
        while batch_ends.front().is_some_and(|&end| end <= index) {
            batch_ends.pop_front();
        }
        if installing.is_some_and(|snapshot| snapshot <= index) {
            *installing = None;
        }
        // This must run before the applied entries are removed from the log.
        self.fits_through();
        self.apply_memberships(before, ready);
    }

    /// Hands out at most one write in each step. A changed term or vote is in the same write as the
    /// entries, so that everything passes through one queue (rule 16).
    fn emit_write(&mut self, ready: &mut Ready) {
        let hard_mark = self.hard_mark();
        let write = &mut self.write;
        let log_changed =
            write.reset_to.is_some() || write.truncate_from.is_some() || !write.entries.is_empty();
        if !log_changed && !write.mark && hard_mark == write.hard {
            return;
        }
        self.syncs.began(hard_mark, self.accepted, self.now);
        let entries = std::mem::take(&mut write.entries);
        let write =
            std::mem::replace(write, PendingWrite { hard: hard_mark, ..PendingWrite::default() });
        ready.appends.push(Append {
            hard: self.hard,
            reset_to: write.reset_to,
            truncate_from: write.truncate_from,
            entries,
            hard_mark,
            log_mark: self.accepted,
        });
    }

    /// Hands out entries that are committed and durable here, one batch in each step. A state that
    /// is ahead of its own log could not be restored after a crash.
    fn emit_committed(&mut self, ready: &mut Ready) {
        let Applying { through, batch_ends, installing } = &mut self.applying;
        let end = self.hard.commit.min(self.durable);
        let blocked = installing.is_some() || batch_ends.len() >= APPLY_BATCHES_MAX;
        if blocked || ready.apply.is_some() || *through >= end {
            return;
        }
        let entries = self.log.slice(through.next(), end, self.config.apply_bytes_max, usize::MAX);
        *through = entries.last().expect("there is at least one").index;
        batch_ends.push_back(*through);
        ready.apply = Some(Apply { entries });
    }

    /// The mark of the current term and vote.
    pub(crate) const fn hard_mark(&self) -> HardMark {
        HardMark { term: self.hard.term, vote: self.hard.vote }
    }

    pub(crate) fn is_recent(&self, contact: Instant) -> bool {
        self.now.since(contact) < self.config.election_timeout_max
    }
}
