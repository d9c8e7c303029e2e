//! The model of topics and of idempotent producers. It predicts each outcome.

use std::collections::BTreeMap;

use super::{groups::KafkaGroups, step::Step, streams::Streams};
use crate::invariants::Broken;
use quorate_proto::{
    command::v1::{Reason, command::Op, outcome::Result as Done},
    event::v1::StreamLimits,
    kafka::v1::{CreateTopicRequest, DeleteRecordsRequest, ProduceRequest, ProduceResponse},
    partition_stream,
};

const RULE: &str = "topic-of-the-model";
/// A retry of one of a producer's last so many batches gets the first answer.
const BATCHES_KEPT: usize = 5;

/// The topics according to the log.
#[derive(Debug, Default)]
pub(super) struct Partitions {
    /// The bases of the topics that were created.
    created: BTreeMap<String, Vec<u64>>,
    /// By stream, base and id.
    producers: BTreeMap<(String, u64, u64), Producer>,
}

#[derive(Debug, Default)]
struct Producer {
    epoch: u32,
    next_sequence: u32,
    /// The first sequence number and offset of each batch of this epoch.
    batches: Vec<(u32, u64)>,
}

fn streams_of(topic: &str, count: usize) -> Vec<String> {
    (0..count).map(|index| partition_stream(topic, index as u32, count)).collect()
}

impl Partitions {
    /// The stream and base of each partition; none if there is no such topic.
    pub(super) fn of(&self, topic: &str, streams: &Streams) -> Vec<(String, u64)> {
        let implicit = || Vec::from_iter(streams.exists(topic).then_some(0));
        let bases = self.created.get(topic).cloned().unwrap_or_else(implicit);
        streams_of(topic, bases.len()).into_iter().zip(bases).collect()
    }

    /// Follows the erasure of a stream's name, after which its versions start again.
    pub(super) fn erase(&mut self, stream: &str, groups: &mut KafkaGroups) {
        self.producers.retain(|(name, ..), _| name != stream);
        let topic = stream.split(':').next().unwrap_or(stream);
        let count = self.created.get(topic).map_or(1, Vec::len);
        let Some(index) = streams_of(topic, count).iter().position(|name| name == stream) else {
            return;
        };
        groups.drop_offsets(topic, Some(index as u32));
        match self.created.get_mut(topic) {
            Some(bases) if count > 1 => bases[index] = 0,
            _ => drop(self.created.remove(topic)),
        }
    }

    pub(super) fn follow(
        &mut self,
        step: &mut Step<'_>,
        streams: &mut Streams,
        groups: &mut KafkaGroups,
    ) -> Result<(), Broken> {
        match step.call {
            Some((Op::Produce(request), _)) => self.produce(request, step, streams)?,
            Some((Op::DeleteRecords(request), _)) => self.delete_records(request, step, streams)?,
            Some((Op::CreateTopic(request), _)) => self.create(request, step, streams, groups)?,
            Some((Op::AlterTopic(request), _)) => {
                let (names, bases): (Vec<_>, Vec<_>) =
                    self.of(&request.name, streams).into_iter().unzip();
                let refusal = names.is_empty().then_some(Reason::TopicNotFound);
                if configure(&names, request.limits, refusal, step, streams)? {
                    self.created.insert(request.name.clone(), bases);
                    step.counts.count("topics changed");
                }
            }
            Some((Op::DeleteTopic(request), _)) => {
                let partitions = self.of(&request.name, streams);
                if step.expect(RULE, partitions.is_empty().then_some(Reason::TopicNotFound))? {
                    partitions.iter().for_each(|(stream, _)| streams.delete(stream));
                    self.created.remove(&request.name);
                    groups.drop_offsets(&request.name, None);
                    step.counts.count("topics deleted");
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn create(
        &mut self,
        request: &CreateTopicRequest,
        step: &mut Step<'_>,
        streams: &mut Streams,
        groups: &mut KafkaGroups,
    ) -> Result<(), Broken> {
        let names = streams_of(&request.name, request.partitions as usize);
        let exists = (!self.of(&request.name, streams).is_empty()).then_some(Reason::TopicExists);
        // The end of an erasure deletes the topic of its stream, so none is created meanwhile.
        let obstacle = names.iter().find_map(|name| match streams.touch(name) {
            stream if stream.exists => Some(Reason::TopicExists),
            stream => stream.is_name_erased.then_some(Reason::ErasureRunning),
        });
        if configure(&names, request.limits, exists.or(obstacle), step, streams)? {
            let bases: Vec<u64> = names.iter().map(|name| streams.version(name)).collect();
            step.counts.add_events("topics recreated", u64::from(bases[0] > 0));
            self.created.insert(request.name.clone(), bases);
            groups.drop_offsets(&request.name, None);
        }
        Ok(())
    }

    fn delete_records(
        &self,
        request: &DeleteRecordsRequest,
        step: &mut Step<'_>,
        streams: &mut Streams,
    ) -> Result<(), Broken> {
        let partition =
            self.of(&request.topic, streams).into_iter().nth(request.partition as usize);
        let Some((name, base)) = partition else {
            return step.expect(RULE, Some(Reason::TopicNotFound)).map(drop);
        };
        let stream = streams.touch(&name);
        let last = request.before_offset.map_or(stream.version, |offset| base + offset);
        if !step.expect(RULE, (last > stream.version).then_some(Reason::FutureRevision))? {
            return Ok(());
        }
        step.counts.add_events("records deleted", last.saturating_sub(stream.trimmed));
        stream.trimmed = stream.trimmed.max(last);
        let start = stream.trimmed - base;
        let holds = matches!(step.call, Some((_, Done::DeleteRecords(deleted))) if deleted.start_offset == start);
        step.require(holds, RULE, || format!("the partition starts at {start}"))
    }

    fn produce(
        &mut self,
        request: &ProduceRequest,
        step: &mut Step<'_>,
        streams: &mut Streams,
    ) -> Result<(), Broken> {
        let partition =
            self.of(&request.topic, streams).into_iter().nth(request.partition as usize);
        let Some((name, base)) = partition else {
            return step.expect(RULE, Some(Reason::TopicNotFound)).map(drop);
        };
        let stream = streams.touch(&name);
        if stream.is_name_erased {
            return step.expect("erasure-refuses-appends", Some(Reason::ErasureRunning)).map(drop);
        }
        let (start_offset, end) = (stream.trimmed - base, stream.version - base);
        let mut expected = ProduceResponse { base_offset: end, start_offset, duplicate: false };
        if let Some(batch) = request.sequence {
            // It may continue after its last batch in a deleted topic, with any number of partitions.
            let follows = |name: &str, base: u64| {
                let range = (name.to_owned(), 0, 0)..(name.to_owned(), base, 0);
                let mut rows = self.producers.range(range);
                let last = rows.rfind(|(key, row)| {
                    let (_, _, id) = key;
                    *id == batch.producer_id && !row.batches.is_empty()
                });
                let next = last.map(|(_, row)| (row.epoch, row.next_sequence));
                next == Some((batch.epoch, batch.first_sequence))
            };
            let other =
                if name == request.topic { format!("{name}:0") } else { request.topic.clone() };
            let continues =
                follows(&name, base) || (request.partition == 0 && follows(&other, u64::MAX));
            let known = self.producers.entry((name.clone(), base, batch.producer_id)).or_default();
            let is_current = batch.epoch == known.epoch;
            let next = if is_current { known.next_sequence } else { 0 };
            let is_next = batch.first_sequence == next || (continues && known.batches.is_empty());
            let mut recent = known.batches.iter().rev().take(BATCHES_KEPT);
            if batch.epoch < known.epoch {
                step.counts.count("batches fenced off");
                return step.expect("producer-order", Some(Reason::ProducerFenced)).map(drop);
            } else if let Some(&(_, offset)) =
                recent.find(|sent| is_current && sent.0 == batch.first_sequence)
            {
                (expected.base_offset, expected.duplicate) = (offset, true);
            } else if !is_next {
                step.counts.count("batches out of sequence");
                return step.expect("producer-order", Some(Reason::OutOfSequence)).map(drop);
            } else {
                known.batches.retain(|_| is_current);
                known.batches.push((batch.first_sequence, end));
                known.epoch = batch.epoch;
                known.next_sequence = batch.first_sequence + request.events.len() as u32;
            }
        }
        let (rule, what) = if expected.duplicate {
            ("producer-once", "batches repeated")
        } else {
            streams.append(&name, &request.events, step.applied.head.time);
            ("producer-offsets", "batches appended")
        };
        step.counts.count(what);
        let holds = matches!(step.call, Some((_, Done::Produce(done))) if *done == expected);
        step.require(holds, rule, || format!("the model answers {expected:?}"))
    }
}

/// Follows a command that sets the limits of these streams. Returns whether it took effect.
fn configure(
    names: &[String],
    limits: Option<StreamLimits>,
    refusal: Option<Reason>,
    step: &Step<'_>,
    streams: &mut Streams,
) -> Result<bool, Broken> {
    let is_erased = limits.is_some() && names.iter().any(|name| streams.touch(name).is_name_erased);
    let is_done = step.expect(RULE, refusal.or(is_erased.then_some(Reason::ErasureRunning)))?;
    if let Some(limits) = limits.filter(|_| is_done) {
        names.iter().for_each(|name| streams.touch(name).compacts = limits.compact());
    }
    Ok(is_done)
}
