//! Applies each committed entry alone to a shadow machine, and passes it to the models. The nodes must
//! then have the shadow's outcomes.

use std::{collections::BTreeSet, sync::Arc};

use prost::Message as _;

use super::{
    erasures::Erasures,
    groups::KafkaGroups,
    partitions::Partitions,
    step::{READABLE, Step},
    streams::Streams,
};
use crate::{
    Counts,
    invariants::{Broken, Groups, outcomes::Outcomes},
};
use quorate_proto::command::v1::{Command, outcome::Result as Done};
use quorate_raft::{Entry, Payload};
use quorate_state_machine::{Machine, MachineConfig, View};
use quorate_store::MemoryStore;

/// The shadow machine and the models.
#[derive(Debug)]
pub(crate) struct Topics {
    machine: Machine,
    pub(crate) outcomes: Outcomes,
    pub(crate) streams: Streams,
    partitions: Partitions,
    pub(crate) groups: KafkaGroups,
    pub(crate) erasures: Erasures,
    producer_ids: BTreeSet<u64>,
}

impl Topics {
    pub(crate) fn new(config: MachineConfig) -> Self {
        Self {
            machine: Machine::open(Arc::new(MemoryStore::default()), config).expect(READABLE),
            outcomes: Outcomes::default(),
            streams: Streams::default(),
            partitions: Partitions::default(),
            groups: KafkaGroups::default(),
            erasures: Erasures::default(),
            producer_ids: BTreeSet::new(),
        }
    }

    /// Checks the entries that no node has applied before. The model of consumer groups learns what
    /// compaction has removed.
    pub(crate) fn follow(
        &mut self,
        entries: &[Entry],
        readers: &mut Groups,
        counts: &mut Counts,
    ) -> Result<(), Broken> {
        let through = self.machine.head().index;
        for entry in entries.iter().filter(|entry| entry.index > through) {
            self.follow_entry(entry, counts)?;
            readers.compacted(entry.index, &core::mem::take(&mut self.streams.compacted));
        }
        Ok(())
    }

    fn follow_entry(&mut self, entry: &Entry, counts: &mut Counts) -> Result<(), Broken> {
        let timer = self.machine.next_timer();
        let applied = self.machine.apply(core::slice::from_ref(entry)).expect(READABLE);
        self.outcomes.record(&applied);
        let command = match &entry.payload {
            Payload::Command(bytes) => Command::decode(bytes.clone()).unwrap_or_default(),
            _ => Command::default(),
        };
        let outcome = applied.outcomes.iter().find(|outcome| Some(outcome.0) == command.origin);
        let call = command.op.as_ref().zip(outcome.and_then(|outcome| outcome.1.result.as_ref()));
        let rows = self.machine.store().snapshot();
        let view = View::new(Arc::clone(&rows));
        let step = &mut Step { applied: &applied, view: &view, call, counts };
        let Self { streams, partitions, groups, erasures, producer_ids, .. } = self;
        if timer.is_some_and(|due| due <= applied.head.time) {
            streams.touch_compacted();
        }
        // Timers precede the command.
        for name in erasures.advance(step, streams, rows.as_ref())? {
            streams.erase(&name);
            partitions.erase(&name, groups);
        }
        if let Some((_, Done::InitProducer(producer))) = call {
            let is_new = producer_ids.insert(producer.producer_id);
            step.require(is_new, "producer-once", || "the id was given out before".to_owned())?;
        }
        streams.follow(step)?;
        partitions.follow(step, streams, groups)?;
        groups.follow(step, &|topic| partitions.of(topic, streams).len())?;
        streams.compare(step)?;
        erasures.follow(step, streams)
    }
}
