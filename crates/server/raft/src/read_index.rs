//! ReadIndex: linearizable reads without writing to the log (thesis §6.4).
//!
//! Reads that arrive during a round of heartbeats wait and join the next one, so a read is
//! confirmed only by a round that was sent after it arrived. The number of a round is never used
//! again, and a response counts only in the term that it names (rule 12).

use crate::{
    Raft, ReadOutcome, Ready, Ticket,
    quorum::{self, VoteResult},
    state::{ReadRound, Role},
};
use quorate_types::{NodeId, Term, plant, planted_helper};

impl Raft {
    pub(crate) fn on_read(&mut self, ticket: Ticket, ready: &mut Ready) {
        let leader = self.leader();
        let Role::Leader(leading) = &mut self.role else {
            ready.reads.push((ticket, ReadOutcome::NotLeader { leader }));
            return;
        };
        plant!(ReadJoinsEarlierRound if join_last_round(&mut leading.reads, ticket) => return);
        leading.reads.waiting.push(ticket);
        let idle = leading.reads.confirmed == self.round;
        if idle && self.knows_commit() {
            self.begin_round(ready);
        }
    }

    /// A round only shows that a quorum was still in this term after the read had arrived. If the
    /// member and this leader form one, as among three, the request itself shows that.
    pub(crate) fn on_forwarded_read(
        &mut self,
        ticket: Ticket,
        from: NodeId,
        term: Term,
        ready: &mut Ready,
    ) {
        let confirms = |id| id == self.config.id || id == from;
        let is_quorum =
            quorum::vote_result(&self.membership, |id| Some(confirms(id))) == VoteResult::Won;
        if is_quorum && term == self.hard.term && self.is_leader() && self.knows_commit() {
            ready.reads.push((ticket, ReadOutcome::Ready { index: self.hard.commit }));
        } else {
            self.on_read(ticket, ready);
        }
    }

    /// Whether this leader knows what is committed, which it does after its first commit (rule 11).
    fn knows_commit(&self) -> bool {
        plant!(ReadBeforeFirstCommit => return true);
        self.leader_ready()
    }

    /// Starts a round. All waiting reads join it if this leader knows the commit index.
    pub(crate) fn begin_round(&mut self, ready: &mut Ready) {
        self.round += 1;
        let known = self.knows_commit();
        let Role::Leader(leading) = &mut self.role else { return };
        if known && !leading.reads.waiting.is_empty() {
            let tickets = std::mem::take(&mut leading.reads.waiting);
            let joined = ReadRound { round: self.round, index: self.hard.commit, tickets };
            leading.reads.joined.push_back(joined);
        }
        self.send_heartbeats(ready);
        self.confirm_rounds(ready);
    }

    /// Answers the reads of all rounds that a quorum has confirmed.
    pub(crate) fn confirm_rounds(&mut self, ready: &mut Ready) {
        let Role::Leader(leading) = &mut self.role else { return };
        let own_id = self.config.id;
        let round = self.round;
        let progress = &leading.progress;
        let answered = |id: NodeId| {
            plant!(ReadWithoutQuorum => return round);
            if id == own_id {
                round
            } else {
                progress.get(&id).map_or(0, |progress| progress.round)
            }
        };
        let Some(confirmed) = quorum::reached(&self.membership, answered) else { return };
        let reads = &mut leading.reads;
        reads.confirmed = reads.confirmed.max(confirmed);
        let answered = reads.joined.partition_point(|joined| joined.round <= confirmed);
        for joined in reads.joined.drain(..answered) {
            let outcome = ReadOutcome::Ready { index: joined.index };
            ready.reads.extend(joined.tickets.into_iter().map(|t| (t, outcome.clone())));
        }
        let idle = reads.confirmed == self.round;
        if idle && !reads.waiting.is_empty() {
            self.begin_queued_reads(ready);
        }
    }

    /// Starts a round for the waiting reads if it can serve them.
    pub(crate) fn begin_queued_reads(&mut self, ready: &mut Ready) {
        let Role::Leader(leading) = &self.role else { return };
        if !leading.reads.waiting.is_empty() && self.leader_ready() {
            self.begin_round(ready);
        }
    }
}

planted_helper! {
    fn join_last_round(reads: &mut crate::state::PendingReads, ticket: Ticket) -> bool {
        reads.joined.back_mut().map(|joined| joined.tickets.push(ticket)).is_some()
    }
}
