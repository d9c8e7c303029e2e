//! What the messages show of elections (Raft §5.2): one vote for each copy and term, and one leader with a majority.
//!
//! Each vote passes a relay before its candidate can count it, so these rules see all votes.

use std::{collections::BTreeMap, time::Duration};

use super::messages::RequestVote;
use crate::{history::Line, run::Violation};

/// A vote for another copy.
#[derive(Clone, Copy)]
pub(super) struct Vote {
    pub(super) time: Duration,
    pub(super) voter: u64,
    pub(super) request: RequestVote,
}

#[derive(Default)]
pub(super) struct Rules {
    pub(super) copies: u64,
    /// The candidate and the time, by term and voter. A candidate votes for itself.
    votes: BTreeMap<(u64, u64), (u64, Duration)>,
    /// The leader and the time of its first message, by term.
    leaders: BTreeMap<u64, (u64, Duration)>,
    /// The term in which each copy has last accepted a leader, and when.
    followers: BTreeMap<u64, (u64, Duration)>,
    pub(super) last_vote: Option<Vote>,
}

impl Rules {
    pub(super) fn new(copies: u64) -> Self {
        Self { copies, ..Self::default() }
    }

    pub(super) fn vote(
        &mut self,
        now: Duration,
        voter: u64,
        request: RequestVote,
    ) -> Result<(), Box<Violation>> {
        let RequestVote { term, candidate_id: candidate, .. } = request;
        if voter != candidate {
            self.last_vote = Some(Vote { time: now, voter, request });
        }
        let (first, time) = *self.votes.entry((term, voter)).or_insert((candidate, now));
        if first == candidate {
            return Ok(());
        }
        let line = |time, candidate| Line {
            time,
            text: format!("copy {voter} votes for copy {candidate} in term {term}"),
        };
        Err(violation(
            format!("copy {voter} has voted twice in term {term}"),
            vec![line(time, first), line(now, candidate)],
        ))
    }

    /// A copy sends AppendEntries.
    pub(super) fn lead(
        &mut self,
        now: Duration,
        leader: u64,
        term: u64,
    ) -> Result<(), Box<Violation>> {
        let (first, time) = *self.leaders.entry(term).or_insert((leader, now));
        if first != leader {
            return Err(violation(
                format!("term {term} has two leaders"),
                vec![leads(time, first, term), leads(now, leader, term)],
            ));
        }
        let others = (1..=self.copies).filter(|voter| *voter != leader);
        let votes = 1 + others
            .filter(|voter| {
                self.votes.get(&(term, *voter)).is_some_and(|(candidate, _)| *candidate == leader)
            })
            .count() as u64;
        if votes > self.copies / 2 {
            return Ok(());
        }
        Err(violation(
            format!("copy {leader} leads term {term} with {votes} of {} votes", self.copies),
            vec![leads(now, leader, term)],
        ))
    }

    /// A copy answers AppendEntries in its leader's term.
    pub(super) fn follow(&mut self, now: Duration, follower: u64, term: u64) {
        self.followers.insert(follower, (term, now));
    }

    /// The newest leader that a majority has followed after `since`.
    pub(super) fn leader_since(&self, since: Duration) -> Option<u64> {
        let (term, (leader, _)) = self.leaders.last_key_value()?;
        let followers =
            self.followers.values().filter(|(followed, time)| followed == term && *time > since);
        let majority = 1 + followers.count() as u64 > self.copies / 2;
        if majority { Some(*leader) } else { None }
    }

    /// The number of elections that a copy has begun after `since`.
    pub(super) fn campaigns_since(&self, copy: u64, since: Duration) -> usize {
        self.votes
            .iter()
            .filter(|((_, voter), (candidate, time))| {
                *voter == copy && *candidate == copy && *time > since
            })
            .count()
    }

    /// The last two elections before `end`, for a story.
    pub(super) fn elections_before(&self, end: Duration) -> Vec<Line> {
        let earlier = self.leaders.iter().rev().filter(|(_, (_, time))| *time < end);
        earlier.take(2).map(|(term, (leader, time))| leads(*time, *leader, *term)).collect()
    }
}

fn leads(time: Duration, leader: u64, term: u64) -> Line {
    Line { time, text: format!("copy {leader} begins to lead term {term}") }
}

fn violation(text: String, lines: Vec<Line>) -> Box<Violation> {
    Box::new(Violation { text, lines, ..Violation::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(1);

    fn vote(rules: &mut Rules, voter: u64, candidate_id: u64, term: u64) -> Option<String> {
        let request = RequestVote { term, candidate_id, ..RequestVote::default() };
        rules.vote(NOW, voter, request).err().map(|violation| violation.text)
    }

    #[test]
    fn a_copy_may_repeat_its_vote_but_not_change_it_within_a_term() {
        let mut rules = Rules::new(3);
        assert_eq!(
            [vote(&mut rules, 2, 1, 5), vote(&mut rules, 2, 1, 5), vote(&mut rules, 2, 3, 6)],
            [None, None, None]
        );
        assert_eq!(vote(&mut rules, 2, 3, 5).unwrap(), "copy 2 has voted twice in term 5");
        assert_eq!(vote(&mut rules, 2, 2, 6).unwrap(), "copy 2 has voted twice in term 6");
    }

    #[test]
    fn a_term_has_one_leader_which_a_majority_has_elected() {
        let mut rules = Rules::new(3);
        assert_eq!(
            rules.lead(NOW, 1, 4).unwrap_err().text,
            "copy 1 leads term 4 with 1 of 3 votes"
        );
        vote(&mut rules, 2, 1, 5);
        rules.lead(NOW, 1, 5).unwrap();
        assert_eq!(rules.lead(NOW, 3, 5).unwrap_err().text, "term 5 has two leaders");
    }

    #[test]
    fn a_leader_counts_only_while_a_majority_follows_it() {
        let mut rules = Rules::new(3);
        vote(&mut rules, 2, 1, 5);
        rules.lead(NOW, 1, 5).unwrap();
        assert_eq!(rules.leader_since(Duration::ZERO), None);
        rules.follow(NOW, 3, 5);
        assert_eq!(rules.leader_since(Duration::ZERO), Some(1));
        assert_eq!(rules.leader_since(NOW), None);
    }
}
