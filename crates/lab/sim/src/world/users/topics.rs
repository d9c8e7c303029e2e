//! Connects the users of topics to the nodes, and searches the members' disks when an erasure is done.
//! After the faults, all batches get an answer, the group settles, and compaction and erasures end.

use core::mem;

use crate::world::{World, WorldEvent, state::Phase};
use crate::{
    invariants::{Broken, Erased, KAFKA_GROUPS, Topics},
    world::actors::topics::{
        cast::Cast,
        outbox::{Call, LATE_MS_MAX, Outbox, Purpose},
    },
};
use quorate_proto::{command::v1::outcome::Result as Done, kafka::v1::Group};
use quorate_raft::Entry;
use quorate_state_machine::View;
use quorate_types::{Duration, Rng};

/// The interval of the users' steps.
const TICK: Duration = Duration::from_millis(20);
/// The time with a leader in which all must settle, even if a sync takes as long as an election.
const SETTLES: Duration = Duration::from_secs(150);

impl World {
    pub(in crate::world) fn begin_topics(&mut self, rng: Rng) {
        self.checks.topics = Some(Box::new(Topics::new(self.plan.settings.machine())));
        self.cast = Some(Box::new(Cast::new(rng)));
        self.after(Duration::from_secs(1), WorldEvent::CastDue);
    }

    /// Checks the entries that a node is about to apply.
    pub(in crate::world) fn follow_topics(&mut self, entries: &[Entry]) -> Result<(), Broken> {
        let Some(topics) = &mut self.checks.topics else { return Ok(()) };
        topics.follow(entries, &mut self.checks.groups, &mut self.counts)?;
        for Erased { id, members, secrets } in mem::take(&mut topics.erasures.done) {
            // A fault may have put an older copy of a file back.
            for member in members.into_iter().filter(|id| !self.nodes[*id as usize - 1].damaged) {
                let node = &self.nodes[member as usize - 1];
                for (what, files) in [("log", &node.files), ("state", &node.store.files)] {
                    if let Some(secret) = secrets.iter().find(|secret| files.holds(secret)) {
                        let message =
                            format!("erasure {id} is done, and n{member}'s {what} has {secret:?}");
                        return Err(Broken::new("erased-from-disks", message));
                    }
                }
            }
        }
        Ok(())
    }

    /// Lets each user take a step.
    pub(in crate::world) fn cast_due(&mut self) -> Result<(), Broken> {
        let Some(mut cast) = self.cast.take() else { return Ok(()) };
        let model = self.checks.topics.as_deref().expect("a plan with topics has one");
        let Cast { outbox, producers, consumers, operator, .. } = &mut *cast;
        outbox.now = self.now;
        outbox.has_faults = self.phase == Phase::Faults;
        producers.iter_mut().for_each(|producer| producer.act(outbox));
        consumers.act(outbox, &model.groups, &|outbox| self.read_group(outbox))?;
        operator.act(outbox, model, &self.checks.groups);
        if !cast.outbox.has_faults && self.leader().is_some() {
            cast.healed_for += TICK;
        }
        // Late requests may arrive until then.
        if cast.healed_for > Duration::from_millis(LATE_MS_MAX) {
            match self.unsettled(&cast, model) {
                // All has settled: the cast is not put back, which ends its steps.
                None => return Ok(()),
                Some(broken) if cast.healed_for > SETTLES => return Err(broken),
                Some(_) => {}
            }
        }
        for (at, call) in mem::take(&mut cast.outbox.sent) {
            self.at(at, WorldEvent::CastCalls(Box::new(call)));
        }
        self.cast = Some(cast);
        self.after(TICK, WorldEvent::CastDue);
        Ok(())
    }

    /// The violation if nothing changes any more.
    fn unsettled(&self, cast: &Cast, model: &Topics) -> Option<Broken> {
        if let Some(batch) = cast.producers.iter().find_map(|producer| producer.open.front()) {
            return Some(Broken::new("producer-continues", format!("{batch:?} has no answer")));
        }
        if let Some(message) = model.erasures.unfinished(&|id| self.nodes[id as usize - 1].lost) {
            return Some(Broken::new("erasure-ends", message));
        }
        if !cast.consumers.have_settled(&model.groups) {
            let message = format!("generation {:?} lacks a commit", model.groups.generation());
            return Some(Broken::new("kafka-group-settles", message));
        }
        let (stream, version) = model.streams.uncompacted()?;
        Some(Broken::new("compaction-ends", format!("{stream} keeps version {version}")))
    }

    fn read_group(&self, outbox: &mut Outbox) -> Option<(Group, u64)> {
        let nodes = Some(self.led_nodes()).filter(|nodes| !nodes.is_empty())?;
        let process = self.nodes[outbox.pick(&nodes)].process.as_deref()?;
        let stored = View::new(process.store.readable()).kafka_group(KAFKA_GROUPS[0]);
        let new = || (Group { name: KAFKA_GROUPS[0].to_owned(), ..Group::default() }, 0);
        Some(stored.expect("memory is readable").unwrap_or_else(new))
    }

    /// Passes a command to a node.
    pub(in crate::world) fn cast_calls(&mut self, Call { op, purpose }: Call) {
        let nodes = self.led_nodes();
        if nodes.is_empty() {
            return;
        }
        let Some(cast) = self.cast.as_mut() else { return };
        let node = cast.outbox.pick(&nodes);
        let boot = self.nodes[node].boots;
        let sequence = self.propose(node, op);
        if let (Some(cast), Some(sequence), Some(purpose)) = (&mut self.cast, sequence, purpose) {
            cast.pending.insert((node, boot, sequence), purpose);
        }
    }

    /// Handles the outcome of a command that is not a client's. The users repeat what gets none.
    pub(in crate::world) fn cast_settled(
        &mut self,
        node: usize,
        sequence: u64,
        done: Option<&Done>,
    ) {
        let (Some(cast), Some(done)) = (self.cast.as_deref_mut(), done) else { return };
        let purpose = cast.pending.remove(&(node, self.nodes[node].boots, sequence));
        let Some(purpose) = purpose else { return };
        let is_lost = cast.outbox.fails(20);
        if is_lost {
            return;
        }
        match (purpose, done) {
            (Purpose::Init { producer }, Done::InitProducer(init)) => {
                cast.producers[producer].got_id(init.producer_id);
            }
            (Purpose::Batch { producer, sequence, is_oldest }, _) => {
                cast.producers[producer].answered(sequence, is_oldest, done);
            }
            (Purpose::Save { number }, _) => cast.consumers.saved(number, done),
            (Purpose::Commit { member, generation }, _) => {
                cast.consumers.committed(member, generation, done);
            }
            _ => {}
        }
    }
}
