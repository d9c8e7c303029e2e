//! The model of Kafka's groups and their committed offsets. It predicts each outcome.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::step::{READABLE, Step};
use crate::invariants::Broken;
use quorate_proto::{
    command::v1::{Reason, command::Op, outcome::Result as Done},
    kafka::v1::{CommitOffsetsRequest, DeleteOffsetsRequest, Group, Offset, SaveGroupRequest},
};

/// The groups of the workload. Only the first has members.
pub(crate) const KAFKA_GROUPS: [&str; 2] = ["members", "manual"];

const RULE: &str = "kafka-group-of-the-model";

/// The groups according to the log.
#[derive(Debug, Default)]
pub(crate) struct KafkaGroups {
    /// Each with its revision.
    stored: BTreeMap<String, (Group, u64)>,
    last_revision: u64,
    /// By group, topic and partition.
    offsets: BTreeMap<(String, String, u32), Offset>,
    /// Each generation and member that was ever saved, without its assignment and with it.
    saved: BTreeSet<(u32, String, Option<Bytes>)>,
    /// Whether the current entry has changed them.
    is_changed: bool,
}

impl KafkaGroups {
    /// The generation of the group that has members.
    pub(crate) fn generation(&self) -> Option<u32> {
        self.stored.get(KAFKA_GROUPS[0]).map(|(group, _)| group.generation)
    }

    /// The revision of a group; 0 if it does not exist.
    pub(crate) fn revision(&self, name: &str) -> u64 {
        self.stored.get(name).map_or(0, |stored| stored.1)
    }

    /// Checks that a coordinator has saved what it answers, so that no rival has answered otherwise.
    pub(crate) fn check_answer(&self, answer: &(u32, String, Option<Bytes>)) -> Result<(), Broken> {
        if self.saved.contains(answer) {
            return Ok(());
        }
        let message = format!("no save has this generation, member and assignment: {answer:?}");
        Err(Broken::new("kafka-answer-is-saved", message))
    }

    pub(super) fn drop_offsets(&mut self, topic: &str, partition: Option<u32>) {
        self.offsets
            .retain(|key, _| key.1 != topic || partition.is_some_and(|index| index != key.2));
        self.is_changed = true;
    }

    /// Follows a command. `partitions` returns their number in a topic.
    pub(super) fn follow(
        &mut self,
        step: &mut Step<'_>,
        partitions: &dyn Fn(&str) -> usize,
    ) -> Result<(), Broken> {
        match step.call {
            Some((Op::SaveKafkaGroup(request), _)) => self.save(request, step)?,
            Some((Op::CommitOffsets(request), _)) => self.commit(request, step, partitions)?,
            Some((Op::DeleteKafkaGroup(request), _)) => {
                let refusal = match self.stored.get(&request.name) {
                    Some((group, _)) => {
                        (!group.members.is_empty()).then_some(Reason::GroupNotEmpty)
                    }
                    None => Some(Reason::GroupNotFound),
                };
                if step.expect(RULE, refusal)? {
                    self.stored.remove(&request.name);
                    self.offsets.retain(|key, _| key.0 != request.name);
                    step.counts.count("Kafka groups deleted");
                }
            }
            Some((Op::DeleteOffsets(request), _)) => self.delete_offsets(request, step)?,
            _ if self.is_changed => {}
            _ => return Ok(()),
        }
        self.is_changed = false;
        for name in KAFKA_GROUPS {
            let found = step.view.kafka_group(name).expect(READABLE);
            let known = self.stored.get(name);
            step.require(found.as_ref() == known, RULE, || format!("{found:?} is not {known:?}"))?;
            let found = step.view.committed_offsets(name).expect(READABLE);
            let known =
                || self.offsets.iter().filter(|(key, _)| key.0 == name).map(|(_, offset)| offset);
            step.require(found.iter().eq(known()), "offsets-of-the-model", || {
                format!("{name} has {found:?}, not {:?}", Vec::from_iter(known()))
            })?;
        }
        Ok(())
    }

    /// Stores a group under the revision that the state has chosen, which must be new.
    fn store(&mut self, group: Group, revision: u64, step: &Step<'_>) -> Result<(), Broken> {
        let last = core::mem::replace(&mut self.last_revision, revision);
        self.stored.insert(group.name.clone(), (group, revision));
        step.require(revision > last, RULE, || format!("revision {revision} follows {last}"))
    }

    fn save(&mut self, request: &SaveGroupRequest, step: &mut Step<'_>) -> Result<(), Broken> {
        let group = request.group.clone().unwrap_or_default();
        let is_stale = request.expected_revision != self.revision(&group.name);
        step.expect("coordinator-fenced", is_stale.then_some(Reason::WrongGeneration))?;
        step.counts.count(if is_stale { "coordinators fenced off" } else { "Kafka groups saved" });
        let Some((_, Done::SaveKafkaGroup(done))) = step.call else { return Ok(()) };
        for member in &group.members {
            for assignment in [None, group.assigned.then(|| member.assignment.clone())] {
                self.saved.insert((group.generation, member.member_id.clone(), assignment));
            }
        }
        self.store(group, done.revision, step)
    }

    fn delete_offsets(
        &mut self,
        request: &DeleteOffsetsRequest,
        step: &mut Step<'_>,
    ) -> Result<(), Broken> {
        let refusal = match self.stored.get(&request.group) {
            None => Some(Reason::GroupNotFound),
            Some((group, _)) if group.members.is_empty() => None,
            Some((_, revision)) => {
                (*revision != request.expected_revision).then_some(Reason::WrongGeneration)
            }
        };
        if step.expect("offset-deletion-fenced", refusal)? {
            for at in &request.partitions {
                let key = (request.group.clone(), at.topic.clone(), at.partition);
                if self.offsets.remove(&key).is_some() {
                    step.counts.count("offsets deleted");
                }
            }
        }
        Ok(())
    }

    fn commit(
        &mut self,
        request: &CommitOffsetsRequest,
        step: &mut Step<'_>,
        partitions: &dyn Fn(&str) -> usize,
    ) -> Result<(), Broken> {
        let group = self.stored.get(&request.group).map(|(group, _)| group);
        let is_owner = match request.generation {
            None => group.is_none_or(|group| group.members.is_empty()),
            Some(generation) => group.is_some_and(|group| {
                (group.generation, group.assigned) == (generation, true)
                    && group.members.iter().any(|member| member.member_id == request.member_id)
            }),
        };
        step.require(is_owner == step.refusal().is_none(), "commit-fenced", || {
            format!("{group:?}")
        })?;
        step.counts.count(if is_owner { "offsets committed" } else { "commits fenced off" });
        let Some((_, Done::CommitOffsets(done))) = step.call else { return Ok(()) };
        let mut unknown = Vec::new();
        for (index, offset) in (0_u32..).zip(&request.offsets) {
            if (offset.partition as usize) < partitions(&offset.topic) {
                let key = (request.group.clone(), offset.topic.clone(), offset.partition);
                self.offsets.insert(key, offset.clone());
            } else {
                unknown.push(index);
            }
        }
        if group.is_none() && unknown.len() < request.offsets.len() {
            let revision =
                step.view.kafka_group(&request.group).expect(READABLE).map_or(0, |stored| stored.1);
            self.store(Group { name: request.group.clone(), ..Group::default() }, revision, step)?;
        }
        step.require(done.unknown == unknown, "offsets-of-the-model", || {
            format!("{unknown:?} are unknown")
        })
    }
}
