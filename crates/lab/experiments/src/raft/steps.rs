//! Carries out the steps of a script.

use std::collections::BTreeSet;

use super::{
    member::{Member, Reply},
    run::Run,
    script::{Action, Condition, Script},
};
use crate::cluster::LATENCY_MS;
use quorate_raft::Input;
use quorate_timeline::Event;
use quorate_types::NodeId;

/// Runs a script to its verdict.
pub(crate) fn run(script: &Script) -> Vec<Event> {
    let mut run = Run::new(&script.settings);
    for step in &script.steps {
        step.actions.iter().for_each(|action| run.act(action));
        let expected = step.conditions.iter().all(|condition| run.holds(condition));
        let text = if expected { &step.say } else { &step.otherwise };
        let leader = run.leader().map_or("no node".to_owned(), |id| format!("n{id}"));
        let text = text.replace("{leader}", &leader).replace("{term}", &run.term().to_string());
        run.scene.step(text.split_whitespace().collect::<Vec<_>>().join(" "));
        // Otherwise a fault that the next step ends would be missing from the picture of this one.
        run.tick();
    }
    let verdict = match script.settings.outage_ms {
        Some(limit) => run.clients.available(&run.scene, limit),
        None => run.clients.linearizable(&run.scene),
    };
    run.scene.finish(verdict)
}

impl Run<'_> {
    fn act(&mut self, action: &Action) {
        match *action {
            Action::Wait(ms, ref until) => self.wait(ms, until.as_ref()),
            Action::Timeout(id) => self.time_out(id),
            Action::Elect(id) => {
                // The first attempt may only teach it the current term.
                for _ in 0..2 {
                    self.time_out(id);
                    self.wait(6 * LATENCY_MS, Some(&Condition::Leads(vec![id])));
                }
            }
            Action::Timers => self.timers = true,
            Action::Put(id, ref value) => self.call(id, Some(value)),
            Action::Get(id) => self.call(id, None),
            Action::Load(ms) => self.load_ms = Some(ms),
            Action::Cut(ref some, ref others) => {
                let pairs = some.iter().flat_map(|&a| others.iter().map(move |&b| (a, b)));
                let links: Vec<_> = pairs.flat_map(|(a, b)| [(a, b), (b, a)]).collect();
                let text = format!("{} cut off from {}", names(some), names(others));
                self.scene.fault("cut", &[], &links, text);
                self.cut.extend(links);
            }
            Action::Delay(from, to, ms) => {
                let text = format!("n{from} to n{to} delayed by {ms} ms");
                self.scene.fault("delay", &[], &[(from, to)], text);
                self.cluster.delays.insert((from, to), ms);
            }
            Action::Heal => {
                self.scene.end_faults(|fault| !fault.links.is_empty());
                self.cut.clear();
                self.cluster.delays.clear();
            }
            Action::Crash(id) => {
                self.scene.end_faults(|fault| fault.nodes == [id]);
                self.scene.fault("kill", &[id], &[], format!("n{id} is down"));
                self.crash(id);
            }
            Action::Restart(id) => {
                self.scene.end_faults(|fault| fault.kind == "kill" && fault.nodes == [id]);
                self.start(id);
            }
            Action::Pause(id) => {
                let Some(member) = self.cluster.members.get_mut(&id) else { return };
                member.paused.get_or_insert_default();
                self.scene.fault("pause", &[id], &[], format!("n{id} is paused"));
                // The tick only waits in the queue, but giving it redraws the card as paused.
                self.give(id, Input::Tick);
            }
            Action::Resume(id) => self.resume(id),
            Action::Clock(id, percent) => {
                let Some(member) = self.cluster.members.get_mut(&id) else { return };
                member.percent = percent;
                self.scene.end_faults(|fault| fault.kind == "clock" && fault.nodes == [id]);
                self.scene.fault("clock", &[id], &[], format!("n{id}'s clock runs at {percent} %"));
            }
            Action::Voters(id, ref voters) => {
                let voters = voters.iter().copied().map(NodeId::new).collect();
                self.give(id, Input::ChangeMembers { voters, learners: BTreeSet::new() });
            }
        }
    }

    fn wait(&mut self, ms: u64, until: Option<&Condition>) {
        let end = self.scene.now + ms;
        while self.scene.now < end && !until.is_some_and(|condition| self.holds(condition)) {
            self.tick();
        }
    }

    fn time_out(&mut self, id: u64) {
        let Some(member) = self.cluster.members.get_mut(&id).filter(|member| !member.leads())
        else {
            return;
        };
        member.clock = member.clock.max(member.consensus.raft.next_deadline());
        self.give(id, Input::Tick);
    }

    /// A process may read its sockets in any order. This one reads those of its clients first.
    fn resume(&mut self, id: u64) {
        self.scene.end_faults(|fault| fault.kind == "pause" && fault.nodes == [id]);
        let waiting = self.cluster.members.get_mut(&id).and_then(|member| member.paused.take());
        let mut waiting = waiting.unwrap_or_default();
        waiting.sort_by_key(|input| matches!(input, Input::Message { .. } | Input::Tick));
        waiting.into_iter().for_each(|input| self.give(id, input));
    }

    fn holds(&self, condition: &Condition) -> bool {
        let status = |id| self.cluster.members.get(id).map(|member| member.consensus.raft.status());
        match condition {
            Condition::Not(condition) => !self.holds(condition),
            Condition::Leads(ids) => {
                ids.iter().filter_map(|id| self.cluster.members.get(id)).any(Member::leads)
            }
            Condition::Joint(id) => status(id).is_some_and(|status| status.membership.is_joint()),
            Condition::Term(id, term) => status(id).is_some_and(|node| node.term.value() == *term),
            Condition::Last(id, index) => {
                status(id).is_some_and(|status| status.last.value() == *index)
            }
            Condition::Commit(id, index) => {
                status(id).is_some_and(|status| status.commit.value() == *index)
            }
            Condition::Ok => matches!(self.clients.latest(), Some(Reply::Written | Reply::Read(_))),
            Condition::Read(value) => {
                matches!(self.clients.latest(), Some(Reply::Read(read)) if read.as_ref() == Some(value))
            }
        }
    }
}

fn names(ids: &[u64]) -> String {
    ids.iter().map(|id| format!("n{id}")).collect::<Vec<_>>().join(", ")
}
