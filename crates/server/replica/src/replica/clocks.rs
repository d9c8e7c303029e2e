//! The time of proposals, and what the members tell each other about the time of day.

use crate::{
    replica::{Jobs, Replica},
    time::cluster_clock::{DEVIATION_MAX, JUMP_MIN},
};
use quorate_proto::raft::v1::ForwardRequest;
use quorate_raft::{
    Message, Ready, RoleKind, TimeReport,
    quorum::{self, VoteResult},
};
use quorate_types::{Duration, Instant, LogTime};

/// Clocks that differ by no more than this confirm each other.
const AGREEMENT_MAX: Duration = Duration::from_secs(60);

impl Replica {
    /// The cluster's time of day, and a jump of the clocks that it has not followed.
    pub fn cluster_time(&self, now: Instant) -> TimeReport {
        self.cluster_clock.report(now)
    }

    /// The time that the clocks of a quorum have reached. With few responding voters, a single clock can
    /// hold that back. So the cluster's time counts instead while a clock confirms it, and no majority is behind.
    pub(crate) fn quorum_clock(&self, now: Instant) -> LogTime {
        let clocks = self.raft.quorum_clock(now);
        let Some(known) = self.cluster_clock.read(now) else { return clocks };
        let is_behind = |shown: LogTime| known.since(shown) > DEVIATION_MAX;
        if clocks == LogTime::ZERO || !is_behind(clocks) {
            return clocks;
        }
        // A node that was cut off may know a time that was repaired since, so a large step needs the log's support.
        let logged = self.log_clock.time_of_day(now, self.raft.last_time());
        let is_safe = known.since(clocks) <= JUMP_MIN || known.since(logged) < logged.since(clocks);
        let confirms = |(_, shown)| !is_behind(shown) && shown <= known.after(DEVIATION_MAX);
        let holds = is_safe
            && self.raft.voter_clocks(now).any(confirms)
            && self.clock_vote(now, is_behind) != VoteResult::Won;
        if holds { known } else { clocks }
    }

    /// Whether the clocks of a quorum meet a condition.
    fn clock_vote(&self, now: Instant, meets: impl Fn(LogTime) -> bool) -> VoteResult {
        quorum::vote_result(&self.status.membership, |node| {
            self.raft.voter_clocks(now).find(|(id, _)| *id == node).map(|(_, shown)| meets(shown))
        })
    }

    /// The time that the clocks of a quorum have reached, without a jump that is not accepted.
    fn clocks(&self, now: Instant) -> LogTime {
        self.cluster_clock.limit(now, self.quorum_clock(now))
    }

    /// The log time that an entry proposed now would have.
    pub(super) fn log_time(&self, now: Instant) -> LogTime {
        self.log_clock.read(now, self.clocks(now), self.raft.last_time())
    }

    /// How far log time is ahead of the clocks of a quorum, as the leader sees it.
    pub(crate) fn log_time_lead(&self, now: Instant) -> Duration {
        self.log_clock.lead(now, self.quorum_clock(now), self.raft.last_time())
    }

    /// The time for proposals. Only a leader knows it: what another member knows of the others'
    /// clocks may date from the last time when it led, and the clocks may have been set since.
    pub(super) fn advance_log_clock(&mut self, now: Instant) -> LogTime {
        let last = self.raft.last_time();
        if self.status.role != RoleKind::Leader {
            self.log_clock.follow();
            return last;
        }
        let clocks = self.quorum_clock(now);
        if clocks != LogTime::ZERO {
            let agrees =
                |shown: LogTime| shown.since(clocks).max(clocks.since(shown)) <= AGREEMENT_MAX;
            // If the vote is lost, too many clocks differ for any further report to help.
            let is_certain = self.clock_vote(now, agrees) != VoteResult::Pending;
            let logged = self.log_clock.time_of_day(now, last);
            self.cluster_clock.observe(now, clocks, logged, is_certain);
        }
        self.log_clock.turn(now, self.cluster_clock.limit(now, clocks), last)
    }

    /// Learns the time from a message.
    pub(super) fn hear_time(&mut self, now: Instant, message: &Message) {
        match message {
            Message::Heartbeat(heartbeat) if heartbeat.term >= self.status.term => {
                self.cluster_clock.hear_leader(now, heartbeat.time);
            }
            Message::VoteResponse(vote) => self.cluster_clock.hear_voter(now, vote.time),
            _ => {}
        }
    }

    /// Adds the time to the messages that carry it.
    pub(super) fn report_time(&self, now: Instant, ready: &mut Ready) {
        let held = ready.held.iter_mut().map(|held| &mut held.message);
        for message in ready.messages.iter_mut().map(|(_, message)| message).chain(held) {
            match message {
                Message::Heartbeat(heartbeat) => heartbeat.time = self.cluster_time(now),
                Message::VoteResponse(vote) => vote.time = self.cluster_time(now),
                _ => {}
            }
        }
    }

    /// An operator accepts a jump of the clocks. The caller repeats this until the jump has ended.
    pub(super) fn accept_clock_jump(&mut self, now: Instant, jobs: &mut Jobs) {
        match self.status.leader {
            Some(leader) if leader != self.config.raft.id => {
                let request = ForwardRequest { accepts_clock_jump: true, ..Default::default() };
                jobs.forwards.push((leader, request));
            }
            Some(_) => self.cluster_clock.accept_jump(now, self.raft.quorum_clock(now)),
            None => {}
        }
    }
}
