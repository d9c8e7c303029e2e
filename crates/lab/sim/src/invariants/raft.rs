//! Checks Raft figure 3 and durability: leaders, logs, commits and disks across nodes.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use crate::invariants::{Broken, Checks, DurableLog};
use quorate_raft::{
    Entry, HardState, Payload, Raft, Restored, RoleKind, Status,
    quorum::{self, VoteResult},
};
use quorate_types::{LogIndex, NodeId, Term};

/// The last values that may only increase in a process.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Grown {
    hard: HardState,
    applied: LogIndex,
    checked: LogIndex,
    /// The term in which it is the leader, if it is.
    leads: Option<Term>,
}

impl Grown {
    pub(crate) const fn at(restored: &Restored) -> Self {
        let applied = restored.applied;
        Self { hard: restored.hard, applied, checked: LogIndex::ZERO, leads: None }
    }
}

impl Checks {
    /// Checks a step of a node's Raft core. Returns its current values.
    pub(crate) fn stepped(
        &mut self,
        node: usize,
        raft: &Raft,
        status: &Status,
        grown: &Grown,
        durable: &[&DurableLog],
    ) -> Result<Grown, Broken> {
        let id = NodeId::new(node as u64 + 1);
        let hard = raft.hard_state();
        let before = grown.hard;
        let forgets = hard.term == before.term && before.vote.is_some() && hard.vote != before.vote;
        if hard.term < before.term || hard.commit < before.commit || forgets {
            let message = format!("n{id} went from {before:?} to {hard:?}");
            return Err(Broken::new("hard-state-grows", message));
        }
        if status.applied < grown.applied {
            let message = format!("n{id} went from {:?} to {:?}", grown.applied, status.applied);
            return Err(Broken::new("applied-grows", message));
        }
        if status.commit > grown.checked {
            self.committed_by(id, raft, status, grown, durable)?;
        }
        self.goes_by_the_log(id, status)?;
        let leads = (status.role == RoleKind::Leader).then_some(status.term);
        if leads.is_some() {
            self.leads(id, raft, status, grown, durable)?;
        }
        // Raft 5.4.2: a node that was the leader before this step and still is can only have
        // committed by counting.
        let counted = leads.is_some() && leads == grown.leads && status.commit > grown.checked;
        if counted && raft.term_at(status.commit) != leads {
            let message = format!(
                "n{id} leads {:?} and commits {:?} of {:?} by counting",
                status.term,
                status.commit,
                raft.term_at(status.commit)
            );
            return Err(Broken::new("commit-own-term", message));
        }
        Ok(Grown { hard, applied: status.applied, checked: status.commit, leads })
    }

    /// Whether a quorum agrees, of the membership that a node had before or after its step.
    fn is_quorum(
        &self,
        before: &Grown,
        after: &Status,
        agrees: impl Fn(NodeId) -> Option<bool>,
    ) -> bool {
        let result = |applied| quorum::vote_result(self.membership_at(applied), &agrees);
        result(after.applied) == VoteResult::Won || result(before.applied) == VoteResult::Won
    }

    /// The last entry that is known to be committed, with its term.
    pub(crate) fn last_committed(&self) -> (LogIndex, Term) {
        let last = self.committed.last_key_value();
        last.map_or((LogIndex::ZERO, Term::ZERO), |(&index, &(term, _))| (index, term))
    }

    /// Checks that committed entries never change, and are durable on a quorum when they are first
    /// known to be committed, including crashed nodes.
    fn committed_by(
        &mut self,
        id: NodeId,
        raft: &Raft,
        status: &Status,
        grown: &Grown,
        durable: &[&DurableLog],
    ) -> Result<(), Broken> {
        let new = |entry: &&Entry| entry.index > grown.checked && entry.index <= status.commit;
        for entry in raft.entries().filter(new) {
            let value = (entry.term, content(entry));
            let Some(known) = self.committed.get(&entry.index) else {
                let has = |node: NodeId| {
                    let place = usize::try_from(node.value()).ok()?.checked_sub(1)?;
                    Some(durable.get(place)?.has(entry.index, entry.term))
                };
                if !self.is_quorum(grown, status, has) {
                    let message = format!(
                        "n{id} considers {:?} of {:?} committed, but it is not on a quorum's disks",
                        entry.index, entry.term
                    );
                    return Err(Broken::new("committed-is-durable", message));
                }
                self.committed.insert(entry.index, value);
                if let Payload::Membership(membership) = &entry.payload {
                    self.membership_committed(entry.index, membership)?;
                }
                continue;
            };
            if *known != value {
                let message = format!(
                    "{:?} was committed with {:?}, and n{id} has it with {:?}",
                    entry.index, known.0, entry.term
                );
                return Err(Broken::new("committed-never-changes", message));
            }
        }
        Ok(())
    }

    /// Checks that there is one leader per term, elected by durable votes, with all entries that
    /// were committed before.
    fn leads(
        &mut self,
        id: NodeId,
        raft: &Raft,
        status: &Status,
        grown: &Grown,
        durable: &[&DurableLog],
    ) -> Result<(), Broken> {
        let first = !self.leaders.contains_key(&status.term);
        let leader = *self.leaders.entry(status.term).or_insert(id);
        if leader != id {
            let message = format!("n{leader} and n{id} both lead {:?}", status.term);
            return Err(Broken::new("election-safety", message));
        }
        if !first {
            return Ok(());
        }
        let voted = |node: NodeId| {
            let hard = durable.get(usize::try_from(node.value()).ok()?.checked_sub(1)?)?.hard;
            Some(hard.term > status.term || (hard.term, hard.vote) == (status.term, Some(id)))
        };
        if !self.is_quorum(grown, status, voted) {
            let message =
                format!("n{id} leads {:?} without a quorum of durable votes", status.term);
            return Err(Broken::new("votes-are-durable", message));
        }
        for (&index, &(term, _)) in self.committed.range(status.first..) {
            if term < status.term && raft.term_at(index) != Some(term) {
                let message = format!("n{id} leads {:?} without {index:?}", status.term);
                return Err(Broken::new("leader-completeness", message));
            }
        }
        Ok(())
    }

    /// Checks that a process finds at least the data on its disk that was known to be durable.
    pub(crate) fn restarted(
        &self,
        node: usize,
        raft: &Raft,
        promised: &DurableLog,
    ) -> Result<(), Broken> {
        if promised.is_lost() {
            return Ok(());
        }
        let hard = raft.hard_state();
        let was = promised.hard;
        let forgets = hard.term == was.term && was.vote.is_some() && hard.vote != was.vote;
        if hard.term < was.term || forgets {
            let [was, is] = [was, hard].map(|state| match state.vote {
                Some(vote) => format!("term {} and a vote for n{vote}", state.term),
                None => format!("term {} and no vote", state.term),
            });
            let message = format!("n{} had {was} on disk, but starts with {is}", node + 1);
            return Err(Broken::new("durable-is-kept", message));
        }
        let first = raft.status().first;
        let start = LogIndex::new(first.value() - 1);
        let had = promised.entries.get(&start);
        if had.is_some_and(|&had| raft.term_at(start) != Some(had)) {
            // The node starts from a snapshot, with a gap after its previous log.
            return Ok(());
        }
        for (&index, &term) in promised.entries.range(first..) {
            let kept = raft.term_at(index);
            // An unacknowledged write may have replaced or restarted the log.
            let later = kept.is_some_and(|kept| kept > term);
            if kept != Some(term) && !later && hard.term == was.term {
                let message = format!(
                    "n{} had {index:?} of {term:?} durable and starts with {kept:?} there",
                    node + 1
                );
                return Err(Broken::new("durable-is-kept", message));
            }
        }
        Ok(())
    }

    /// Checks that logs that agree on an entry agree below it.
    pub(crate) fn ended(&self, rafts: &[&Raft]) -> Result<(), Broken> {
        for (at, one) in rafts.iter().enumerate() {
            for other in &rafts[at + 1..] {
                log_matching(one, other)?;
            }
        }
        let missing = (1..).zip(self.committed.keys()).find(|(at, index)| *at != index.value());
        match missing {
            Some((at, _)) => {
                let message = format!("entry {at} was never committed, but a later one was");
                Err(Broken::new("committed-without-gap", message))
            }
            None => Ok(()),
        }
    }
}

fn log_matching(one: &Raft, other: &Raft) -> Result<(), Broken> {
    let mut agree = false;
    let mut entries: Vec<&Entry> = one.entries().collect();
    entries.reverse();
    for entry in entries {
        let Some(term) = other.term_at(entry.index) else { continue };
        if agree && term != entry.term {
            let message = format!("two logs differ at {:?} and agree above it", entry.index);
            return Err(Broken::new("log-matching", message));
        }
        agree |= term == entry.term;
    }
    Ok(())
}

/// A hash of an entry's content.
pub(super) fn content(entry: &Entry) -> u64 {
    match &entry.payload {
        Payload::Command(bytes) => xxhash_rust::xxh3::xxh3_64(bytes),
        other => {
            let message = format!("{other:?}");
            BuildHasherDefault::<DefaultHasher>::new().hash_one(message)
        }
    }
}
