//! Applies each committed entry alone to a shadow machine, and passes it to the models. The nodes must
//! then have the shadow's outcomes.

use std::{collections::BTreeSet, sync::Arc};

use super::{
    erasures::Erasures, groups::KafkaGroups, ids::TopicIds, partitions::Partitions, step::Step,
    streams::Streams,
};
use crate::{
    Counts,
    invariants::{
        Broken, Groups,
        recorded::command_of,
        shadow::{Shadow, result_of},
    },
};
use quorate_proto::command::v1::outcome::Result as Done;
use quorate_raft::Entry;
use quorate_state_machine::{MachineConfig, View};
use quorate_store::MemoryStore;

/// The shadow machine and the models.
#[derive(Debug)]
pub(crate) struct Topics {
    pub(in crate::invariants) shadow: Shadow,
    pub(crate) streams: Streams,
    partitions: Partitions,
    ids: TopicIds,
    pub(crate) groups: KafkaGroups,
    pub(crate) erasures: Erasures,
    producer_ids: BTreeSet<u64>,
}

impl Topics {
    pub(crate) fn new(config: MachineConfig) -> Self {
        Self {
            shadow: Shadow::new(Arc::new(MemoryStore::default()), config),
            streams: Streams::default(),
            partitions: Partitions::default(),
            ids: TopicIds::default(),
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
        let through = self.shadow.machine.head().index;
        for entry in entries.iter().filter(|entry| entry.index > through) {
            self.follow_entry(entry, counts)?;
            readers.compacted(entry.index, &core::mem::take(&mut self.streams.compacted));
        }
        Ok(())
    }

    fn follow_entry(&mut self, entry: &Entry, counts: &mut Counts) -> Result<(), Broken> {
        let timer = self.shadow.machine.next_timer();
        let applied = self.shadow.apply(entry);
        let command = command_of(entry);
        let call = command.op.as_ref().zip(result_of(&command, &applied));
        let rows = self.shadow.machine.store().snapshot();
        let view = View::new(Arc::clone(&rows));
        let step = &mut Step { applied: &applied, view: &view, call, counts };
        let Self { streams, partitions, ids, groups, erasures, producer_ids, .. } = self;
        if timer.is_some_and(|due| due <= applied.head.time) {
            streams.touch_compacted();
        }
        // Timers precede the command.
        for name in erasures.advance(step, streams, rows.as_ref())? {
            streams.erase(&name);
            ids.erase(&name);
            partitions.erase(&name, groups);
        }
        if let Some((_, Done::InitProducer(producer))) = call {
            let is_new = producer_ids.insert(producer.producer_id);
            step.require(is_new, "producer-once", || "the id was given out before".to_owned())?;
        }
        streams.follow(step, &|stream| partitions.is_beside_topic(stream))?;
        partitions.follow(step, streams, groups)?;
        ids.follow(step)?;
        groups.follow(step, &|topic| partitions.of(topic, streams).len())?;
        streams.compare(step)?;
        erasures.follow(step, streams)
    }
}
