//! The members of a Kafka group, and the front end's real coordinator.
//!
//! The coordinator moves now and then, and the former one continues for a while. A member may freeze
//! beyond its session and then commit, restart, or leave.

use core::mem;
use std::collections::VecDeque;

use bytes::Bytes;

use super::outbox::{LATE_MS_MAX, Outbox, Purpose};
use crate::invariants::{Broken, KAFKA_GROUPS, KafkaGroups};
use quorate_kafka::coordinator::{
    Coordinator, GroupResponse, Identity, Input, Join, Ready, Rejection,
};
use quorate_proto::{
    command::v1::{Reason, command::Op, outcome::Result as Done},
    kafka::v1::{CommitOffsetsRequest, Group},
};
use quorate_types::{Duration, Instant};

const MEMBERS: usize = 3;

#[derive(Debug)]
pub(in crate::world) struct Consumers {
    members: Vec<Member>,
    hosts: [Host; 2],
    /// The host that should coordinate, and until when the other one does too.
    current: usize,
    rival_until: Instant,
    /// The answers for members, by ticket.
    answers: Vec<(u64, GroupResponse)>,
}

/// A front end.
#[derive(Debug, Default)]
struct Host {
    coordinator: Option<Coordinator>,
    inbox: VecDeque<(u64, Input)>,
    saving: Option<Saving>,
}

#[derive(Debug)]
struct Saving {
    number: u64,
    until: Instant,
    answers: Vec<(u64, GroupResponse)>,
}

#[derive(Debug, Default)]
struct Member {
    identity: Identity,
    host: usize,
    stage: Stage,
    generation: u32,
    /// Its open request; 0 if there is none.
    ticket: u64,
    /// When it sends its next request, or repeats the open one.
    due: Instant,
    /// The generation of its last successful commit.
    committed: Option<u32>,
}

#[derive(Debug, Default, PartialEq)]
enum Stage {
    #[default]
    Joining,
    /// With the assignments, if it is the group's leader.
    Syncing(Vec<(String, Bytes)>),
    Consuming,
}

/// A time limit: short during the faults, and then long enough for the slowest disks.
fn limit(outbox: &Outbox, millis: u64) -> Duration {
    Duration::from_millis(if outbox.has_faults { millis } else { 10 * millis })
}

impl Consumers {
    pub(in crate::world) fn new() -> Self {
        let mut members: Vec<Member> = (0..MEMBERS).map(|_| Member::default()).collect();
        members[0].identity.instance_id = Some("static".to_owned());
        let hosts = Default::default();
        let answers = Vec::new();
        Self { members, hosts, current: 0, rival_until: Instant::ZERO, answers }
    }

    /// Whether all members have committed in the stored generation.
    pub(in crate::world) fn have_settled(&self, model: &KafkaGroups) -> bool {
        let has_committed =
            |member: &Member| member.committed.is_some() && member.committed == model.generation();
        self.members.iter().all(has_committed)
    }

    /// `read` returns the group and its revision from a node that may be behind, if one can serve.
    pub(in crate::world) fn act(
        &mut self,
        outbox: &mut Outbox,
        model: &KafkaGroups,
        read: &dyn Fn(&mut Outbox) -> Option<(Group, u64)>,
    ) -> Result<(), Broken> {
        if outbox.fails(200) {
            self.current = 1 - self.current;
            self.rival_until = outbox.within(LATE_MS_MAX);
        }
        for at in 0..self.hosts.len() {
            let is_late =
                self.hosts[at].saving.as_ref().is_some_and(|saving| saving.until <= outbox.now);
            if is_late || (at != self.current && self.rival_until <= outbox.now) {
                self.reset(at);
            }
            let host = &mut self.hosts[at];
            if host.coordinator.is_none() && !host.inbox.is_empty() {
                host.coordinator = read(outbox).map(|(group, revision)| {
                    Coordinator::new(group, revision, outbox.now, outbox.number())
                });
            }
            host.work(outbox, &mut self.answers);
        }
        for (ticket, answer) in mem::take(&mut self.answers) {
            let member = self.members.iter_mut().find(|member| member.ticket == ticket);
            if let Some(member) = member
                && !outbox.fails(100)
            {
                member.answered(answer, outbox, model)?;
            }
        }
        for (number, member) in self.members.iter_mut().enumerate() {
            if member.due <= outbox.now {
                if self.rival_until <= outbox.now || outbox.one_in(3) {
                    member.host = self.current;
                }
                let input = member.request(number, outbox);
                self.hosts[member.host].inbox.push_back((member.ticket, input));
            }
        }
        Ok(())
    }

    /// Drops a coordinator. The members that wait for it send their requests again.
    fn reset(&mut self, host: usize) {
        self.hosts[host] = Host::default();
        let waiting =
            self.members.iter_mut().filter(|member| member.host == host && member.ticket > 0);
        waiting.for_each(|member| member.due = Instant::ZERO);
    }

    pub(in crate::world) fn saved(&mut self, number: u64, done: &Done) {
        for at in 0..self.hosts.len() {
            let host = &mut self.hosts[at];
            let Some(saving) = host.saving.take_if(|saving| saving.number == number) else {
                continue;
            };
            if let (Done::SaveKafkaGroup(saved), Some(coordinator)) = (done, &mut host.coordinator)
            {
                coordinator.saved(saved.revision);
                self.answers.extend(saving.answers);
            } else {
                self.reset(at);
            }
        }
    }

    pub(in crate::world) fn committed(&mut self, member: usize, generation: u32, done: &Done) {
        let member = &mut self.members[member];
        let Done::Refusal(refusal) = done else {
            member.committed = Some(generation);
            return;
        };
        let fences = [Reason::UnknownMember, Reason::WrongGeneration, Reason::Rebalancing];
        let is_current = member.stage == Stage::Consuming && member.generation == generation;
        if is_current && fences.contains(&refusal.reason()) {
            member.stage = Stage::Joining;
        }
    }
}

impl Host {
    /// Steps the coordinator until it has to save the group.
    fn work(&mut self, outbox: &mut Outbox, delivered: &mut Vec<(u64, GroupResponse)>) {
        if self.saving.is_some() {
            return;
        }
        let Some(coordinator) = self.coordinator.as_mut() else { return };
        if coordinator.deadline().is_some_and(|due| due <= outbox.now) {
            self.inbox.push_back((0, Input::Tick));
        }
        while let Some((ticket, input)) = self.inbox.pop_front() {
            let Ready { save, answers } = coordinator.step(outbox.now, ticket, input);
            let Some(save) = save else {
                delivered.extend(answers);
                continue;
            };
            let number = outbox.number();
            let until = outbox.now.after(limit(outbox, 1_500));
            outbox.send(Op::SaveKafkaGroup(save), Some(Purpose::Save { number }));
            self.saving = Some(Saving { number, until, answers });
            return;
        }
    }
}

impl Member {
    fn request(&mut self, number: usize, outbox: &mut Outbox) -> Input {
        self.ticket = outbox.number();
        self.due = outbox.now.after(limit(outbox, 2_000));
        if outbox.fails(60) {
            // The consumer restarts, with or without leaving.
            let former = self.identity.clone();
            self.identity.member_id = String::new();
            self.stage = Stage::Joining;
            if outbox.one_in(2) {
                return Input::Leave(vec![former]);
            }
        }
        let identity = self.identity.clone();
        let generation = self.generation;
        match &self.stage {
            Stage::Joining => Input::Join(Join {
                identity,
                asks_for_id: number == 1,
                session_timeout: limit(outbox, 1_000),
                rebalance_timeout: limit(outbox, 800),
                protocol_type: "consumer".to_owned(),
                protocols: vec![("range".to_owned(), Bytes::new())],
                ..Join::default()
            }),
            Stage::Syncing(all) => {
                Input::Sync { identity, generation, protocol: None, assignments: all.clone() }
            }
            Stage::Consuming => {
                let commit = CommitOffsetsRequest {
                    group: KAFKA_GROUPS[0].to_owned(),
                    generation: Some(generation),
                    member_id: identity.member_id.clone(),
                    offsets: outbox.offsets(),
                    request_id: String::new(),
                };
                let purpose = Purpose::Commit { member: number, generation };
                outbox.send(Op::CommitOffsets(commit), Some(purpose));
                Input::Heartbeat { identity, generation }
            }
        }
    }

    fn answered(
        &mut self,
        answer: GroupResponse,
        outbox: &mut Outbox,
        model: &KafkaGroups,
    ) -> Result<(), Broken> {
        let pause = if answer == GroupResponse::Alive { 600 } else { 40 };
        let pause = if outbox.fails(40) { LATE_MS_MAX } else { pause };
        self.ticket = 0;
        self.due = outbox.within(pause);
        let id = &mut self.identity.member_id;
        match answer {
            GroupResponse::Joined(joined) => {
                *id = joined.member_id;
                self.generation = joined.generation;
                let assign = |(member, _): (Identity, Bytes)| {
                    (member.member_id, Bytes::from(outbox.number().to_string()))
                };
                self.stage = Stage::Syncing(joined.members.into_iter().map(assign).collect());
                model.check_answer(&(self.generation, id.clone(), None))?;
            }
            GroupResponse::Synced(assignment) => {
                self.stage = Stage::Consuming;
                model.check_answer(&(self.generation, id.clone(), Some(assignment)))?;
            }
            GroupResponse::Alive | GroupResponse::Left(_) => {}
            GroupResponse::Rejected(rejection) => {
                self.stage = Stage::Joining;
                match rejection {
                    Rejection::MemberIdRequired(offered) => *id = offered,
                    Rejection::UnknownMember | Rejection::FencedInstance => id.clear(),
                    _ => {}
                }
            }
        }
        Ok(())
    }
}
