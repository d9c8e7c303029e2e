//! The end of a simulation: after the faults have stopped, the nodes must agree on a leader,
//! accept writes at every node, have equal states, and have lost nothing that clients were
//! promised.

use std::collections::BTreeSet;

use crate::{
    invariants::{Broken, Checks, queries::check_output},
    workload::{Intent, Planned},
};
use quorate_raft::RoleKind;
use quorate_state_machine::{View, catch_refusal};
use quorate_types::{Duration, SessionId};

use super::{World, WorldEvent, node::Node, state::Phase};

/// After this time without faults, clients no longer pause.
const LATE: Duration = Duration::from_secs(2);
/// The time limit of each phase: clients may wait in the queues of many locks, one after the other.
const HEALS: Duration = Duration::from_secs(240);
/// The time limit for open calls when nothing else happens: longer than any timeout.
const ENDS: Duration = Duration::from_secs(8);
/// The maximum time without a leader in that phase, however slow the disks are.
const LEADS: Duration = Duration::from_secs(60);
/// The polling interval.
const LOOK: Duration = Duration::from_millis(100);
/// The number of the client that reads everything at the end.
const AUDITOR: u64 = 900;

impl World {
    pub(super) fn next_phase(&mut self) -> Result<(), Broken> {
        match self.phase {
            Phase::Faults => {
                self.note(None, "faults stop");
                self.complete_upgrades();
                self.end_faults();
                self.phase = Phase::Healing { since: self.now, led: self.now };
            }
            Phase::Healing { since, led } => {
                let led = if self.leader().is_some() { self.now } else { led };
                self.phase = Phase::Healing { since, led };
                if self.now.since(led) > LEADS {
                    let Broken { message, .. } = self.does_not_heal("a leader");
                    return Err(Broken::new("leader-elected", message));
                }
                let waited = self.now.since(since);
                if waited > LATE {
                    self.clients.hurry();
                }
                let done = self.is_repaired(waited)?
                    && self.clients.all_done()
                    && self.analyst.is_none()
                    && self.application.is_none()
                    && self.fleet.is_none()
                    && self.cast.is_none();
                if done && self.leader().is_some() && self.members_are_settled() {
                    self.begin_audit();
                    self.phase = Phase::Audit { since: self.now };
                } else if waited > HEALS {
                    return Err(self.does_not_heal(
                        "a leader, and all answers, results and changes of members",
                    ));
                }
            }
            Phase::Audit { since } => {
                if let Some(message) = self.unserved.take() {
                    return Err(Broken::new("serves-again", message));
                }
                if self.clients.all_done() {
                    self.phase = Phase::Settling { since: self.now };
                } else if self.now.since(since) > HEALS {
                    return Err(self.does_not_heal("an answer to the last reads and writes"));
                }
            }
            Phase::Settling { since } => {
                let open = self.unfinished_calls();
                let agree = self.agree();
                let bound = if agree { self.bound_to_ended_sessions() } else { Vec::new() };
                if agree && self.damaged_node_leads() {
                    if self.now.since(since) > ENDS {
                        let message = "a node with damaged data keeps leading";
                        return Err(Broken::new("damaged-leader-hands-over", message));
                    }
                } else if agree && self.readers_caught_up() && open.is_empty() && bound.is_empty() {
                    self.check_end()?;
                    self.check_final_level()?;
                    self.phase = Phase::Over;
                } else if !bound.is_empty() && self.now.since(since) > ENDS {
                    let message = format!("{bound:?} have ended, but keys are still bound to them");
                    return Err(Broken::new("ended-session-keeps-nothing", message));
                } else if let (Some(open), true) = (open.first(), self.now.since(since) > ENDS) {
                    return Err(Broken::new("every-call-ends", open.clone()));
                } else if self.now.since(since) > HEALS {
                    return Err(self.does_not_heal("all nodes, and all readers, to catch up"));
                }
            }
            Phase::Over => {}
        }
        self.after(LOOK, WorldEvent::Phase);
        Ok(())
    }

    pub(super) fn does_not_heal(&self, what: &str) -> Broken {
        let stand = |(at, node): (usize, &Node)| match &node.process {
            Some(process) => {
                let status = process.replica.status();
                format!(
                    "n{} is {:?} in {:?}, last {:?}, commit {:?}, applied {:?}",
                    at + 1,
                    status.role,
                    status.term,
                    status.last,
                    status.commit,
                    process.feed.head().index
                )
            }
            None if node.lost => format!("n{} is gone", at + 1),
            None => format!("n{} is not running", at + 1),
        };
        let mut nodes: Vec<String> = self.nodes.iter().enumerate().map(stand).collect();
        if !self.members_are_settled() {
            let roster = self.newest_roster();
            let states = roster.members().map(|node| (node.node_id, node.state(), node.priority));
            nodes.push(format!("members (id, state, priority): {:?}", Vec::from_iter(states)));
        }
        Broken::new("heals", format!("timed out waiting for {what}: {}", nodes.join("; ")))
    }

    /// The leader with a quorum, if there is one.
    pub(super) fn leader(&self) -> Option<usize> {
        self.nodes.iter().position(|node| {
            node.process.as_ref().is_some_and(|process| {
                let status = process.replica.status();
                status.role == RoleKind::Leader && status.leader_ready
            })
        })
    }

    /// Writes and reads everything through each intact node, and checks that each lock is free or
    /// becomes free within a TTL.
    fn begin_audit(&mut self) {
        let mut keys = BTreeSet::new();
        let mut locks = BTreeSet::new();
        let mut services = BTreeSet::new();
        let mut streams = BTreeSet::new();
        for planned in &self.plan.intents {
            match &planned.intent {
                Intent::Get { key, .. }
                | Intent::Put { key }
                | Intent::PutLocked { key, .. }
                | Intent::Delete { key }
                | Intent::Cas { key } => drop(keys.insert(key.clone())),
                Intent::Txn { keys: some } => keys.extend(some.iter().cloned()),
                Intent::Acquire { lock, .. } => drop(locks.insert(lock.clone())),
                Intent::Register { service, .. } => drop(services.insert(service.clone())),
                Intent::Append { stream, .. } => drop(streams.insert(stream.clone())),
                _ => {}
            }
        }
        let want = |client, intent| Planned { client, think_ms: 0, intent };
        let ttl = |planned: &Planned| match planned.intent {
            Intent::Acquire { ttl_ms, .. } | Intent::OpenSession { ttl_ms } => ttl_ms,
            _ => 0,
        };
        let longest = self.plan.intents.iter().map(ttl).max().unwrap_or(0).max(5_000);
        let mut first = true;
        for node in 0..self.nodes.len() {
            if self.nodes[node].lost {
                continue;
            }
            let number = AUDITOR + node as u64;
            let mut intents = vec![Intent::Put { key: "end".into() }];
            intents.extend(keys.iter().map(|key| Intent::Get { key: key.clone(), stale: false }));
            intents.extend(services.iter().map(|s| Intent::Resolve { service: s.clone() }));
            intents.extend(streams.iter().map(|s| Intent::ReadStream { stream: s.clone() }));
            if self.plan.settings.records_events() {
                intents.push(Intent::ReadStream { stream: String::new() });
            }
            if core::mem::take(&mut first) {
                for lock in &locks {
                    let lock = lock.clone();
                    // The longest TTL of the workload, plus an election.
                    let acquire = Intent::Acquire {
                        lock: lock.clone(),
                        ttl_ms: 5_000,
                        wait_ms: longest + 10_000,
                        in_session: false,
                    };
                    intents.extend([acquire, Intent::Release { lock }]);
                }
            }
            let intents = intents.into_iter().map(|intent| want(number, intent)).collect();
            let client = self.clients.add(number, node, intents);
            self.think(client);
        }
    }

    /// The calls that nodes have not answered.
    fn unfinished_calls(&self) -> Vec<String> {
        let running = self.nodes.iter().enumerate();
        let running = running.filter_map(|(at, node)| Some((at, node.process.as_ref()?)));
        let ends = running.flat_map(|(at, process)| {
            let ends = process.replica.unfinished_calls().into_iter();
            ends.map(move |end| format!("n{} has {end}", at + 1))
        });
        ends.collect()
    }

    /// Ended sessions to which something is still bound, in the state of any node.
    fn bound_to_ended_sessions(&self) -> Vec<SessionId> {
        let process = self.nodes.iter().find_map(|node| node.process.as_ref());
        let view = process.map(|process| View::new(process.store.readable()));
        view.map_or_else(Vec::new, |view| view.ended_sessions().expect("memory is readable"))
    }

    /// Whether all intact nodes have applied the same entry and have the same state.
    fn agree(&self) -> bool {
        let mut stands = BTreeSet::new();
        for node in self.nodes.iter().filter(|node| !node.lost) {
            let Some(process) = &node.process else { return false };
            let status = process.replica.status();
            if status.commit != process.feed.head().index || status.last != status.commit {
                return false;
            }
            stands.insert((status.term, status.commit));
        }
        stands.len() == 1
    }

    fn check_end(&mut self) -> Result<(), Broken> {
        let whole = || self.nodes.iter().filter(|node| !node.lost);
        let mut hashes = whole().filter_map(|node| {
            let process = node.process.as_ref()?;
            let view = View::new(process.store.readable());
            let head = view.head().expect("memory is readable");
            let hash =
                catch_refusal(view.state_hash(head.kv_revision())).expect("the store is in memory");
            Some((process.store.hash(), hash.expect("the head is never compacted")))
        });
        let first = hashes.next();
        if hashes.any(|hash| Some(&hash) != first.as_ref()) {
            return Err(Broken::new("state-equal", "the nodes' states differ at the end"));
        }
        drop(hashes);
        let mut directories = whole().filter_map(|node| Some(&node.process.as_ref()?.directory));
        if let Some(mute) = directories.find(|directory| !directory.may_vote()) {
            let message = format!("n{} has caught up and may not vote", mute.node_id);
            return Err(Broken::new("members-may-vote", message));
        }
        drop(directories);
        if let Some(process) = self.nodes.iter().find_map(|node| node.process.as_ref()) {
            let view = View::new(process.store.readable());
            Checks::filters_agree(&view)?;
            let kept = view.counts().expect("memory is readable");
            let found = view.census().expect("memory is readable");
            if (kept.keys, kept.sessions, kept.locks) != (found.keys, found.sessions, found.locks) {
                let message = format!("the state reports {kept:?} and has {found:?}");
                return Err(Broken::new("counts-equal-census", message));
            }
            if self.plan.settings.queries {
                check_output(&view)?;
            }
        }
        let rafts: Vec<_> = self
            .nodes
            .iter()
            .filter_map(|node| node.process.as_ref())
            .map(|process| process.replica.raft())
            .collect();
        self.checks.ended(&rafts)?;
        let lost = self.nodes.iter().any(|node| node.lost);
        let may = self.plan.faults.iter().any(|timed| timed.fault.loses_disk());
        if lost && !may && self.plan.settings.founders == 0 {
            return Err(Broken::new("disk-opens", "a node lost its disk that no fault took"));
        }
        Ok(())
    }
}
