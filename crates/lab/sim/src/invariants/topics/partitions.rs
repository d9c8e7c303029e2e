//! The model of topics and of idempotent producers. It predicts each outcome.

use std::collections::{BTreeMap, BTreeSet};

use super::{groups::KafkaGroups, step::Step, streams::Streams};
use crate::invariants::Broken;
use quorate_proto::{
    command::v1::{Reason, command::Op, outcome::Result as Done},
    event::v1::StreamLimits,
    kafka::v1::{
        CreatePartitionsRequest, CreateTopicRequest, DeleteRecordsRequest, ProduceRequest,
        ProduceResponse,
    },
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
    /// Their settings, and the cluster's `message.max.bytes`.
    configs: BTreeMap<String, BTreeMap<String, String>>,
    batch_bytes_max: Option<u32>,
    /// The topics that began with one partition, which has kept its stream.
    grown: BTreeSet<String>,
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
        self.names(topic, bases.len()).into_iter().zip(bases).collect()
    }

    fn names(&self, topic: &str, count: usize) -> Vec<String> {
        let mut names = streams_of(topic, count);
        if self.grown.contains(topic) {
            topic.clone_into(&mut names[0]);
        }
        names
    }

    /// Whether the name of a stream suggests a partition of a topic with several, but is none.
    pub(super) fn is_beside_topic(&self, stream: &str) -> bool {
        let topic = stream.split(':').next().unwrap_or(stream);
        let count = self.created.get(topic).map_or(0, Vec::len);
        count > 1 && self.names(topic, count).iter().all(|name| name != stream)
    }

    /// Follows the erasure of a stream's name, after which its versions start again.
    pub(super) fn erase(&mut self, stream: &str, groups: &mut KafkaGroups) {
        self.producers.retain(|(name, ..), _| name != stream);
        let topic = stream.split(':').next().unwrap_or(stream);
        let count = self.created.get(topic).map_or(1, Vec::len);
        let Some(index) = self.names(topic, count).iter().position(|name| name == stream) else {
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
        self.configs.retain(|name, _| self.created.contains_key(name));
        match step.call {
            Some((Op::SetTopicDefaults(request), Done::SetTopicDefaults(_))) => {
                let bytes = request.settings.get("message.max.bytes");
                self.batch_bytes_max = bytes.and_then(|bytes| bytes.parse().ok());
            }
            Some((Op::Produce(request), _)) => self.produce(request, step, streams)?,
            Some((Op::DeleteRecords(request), _)) => self.delete_records(request, step, streams)?,
            Some((Op::CreateTopic(request), _)) => self.create(request, step, streams, groups)?,
            Some((Op::CreatePartitions(request), _)) => self.grow(request, step, streams)?,
            Some((Op::AlterTopic(request), _)) => {
                let (names, bases): (Vec<_>, Vec<_>) =
                    self.of(&request.name, streams).into_iter().unzip();
                let refusal = names.is_empty().then_some(Reason::TopicNotFound);
                if configure(&names, request.limits, refusal, step, streams)? {
                    self.created.insert(request.name.clone(), bases);
                    let configs = self.configs.entry(request.name.clone()).or_default();
                    configs.extend(request.configs.clone());
                    step.counts.count("topics changed");
                }
            }
            Some((Op::DeleteTopic(request), _)) => {
                let partitions = self.of(&request.name, streams);
                if step.expect(RULE, partitions.is_empty().then_some(Reason::TopicNotFound))? {
                    partitions.iter().for_each(|(stream, _)| streams.delete(stream));
                    self.created.remove(&request.name);
                    self.grown.remove(&request.name);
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
        let obstacle = obstacle(&names, streams);
        if configure(&names, request.limits, exists.or(obstacle), step, streams)? {
            let bases: Vec<u64> = names.iter().map(|name| streams.version(name)).collect();
            step.counts.add_events("topics recreated", u64::from(bases[0] > 0));
            self.created.insert(request.name.clone(), bases);
            self.configs.insert(request.name.clone(), request.configs.clone());
            groups.drop_offsets(&request.name, None);
        }
        Ok(())
    }

    /// Whether a batch exceeds the limit of its topic, and whether the topic stamps its records.
    fn settings(&self, request: &ProduceRequest) -> (bool, bool) {
        let setting = |name| self.configs.get(&request.topic)?.get(name);
        let own = setting("max.message.bytes").and_then(|bytes| bytes.parse().ok());
        let is_too_large = own.or(self.batch_bytes_max).is_some_and(|max| request.sent_bytes > max);
        (is_too_large, setting("message.timestamp.type").is_some())
    }

    fn grow(
        &mut self,
        CreatePartitionsRequest { name, partitions, .. }: &CreatePartitionsRequest,
        step: &mut Step<'_>,
        streams: &mut Streams,
    ) -> Result<(), Broken> {
        let (old, mut bases): (Vec<_>, Vec<_>) = self.of(name, streams).into_iter().unzip();
        let added =
            Vec::from_iter(streams_of(name, *partitions as usize).into_iter().skip(old.len()));
        let refusal = match old.first() {
            None => Some(Reason::TopicNotFound),
            Some(_) if added.is_empty() => Some(Reason::InvalidArgument),
            Some(first) if streams.touch(first).is_name_erased => Some(Reason::ErasureRunning),
            Some(_) => obstacle(&added, streams),
        };
        if !step.expect(RULE, refusal)? {
            return Ok(());
        }
        let compacts = streams.touch(&old[0]).compacts;
        for stream in &added {
            streams.touch(stream).compacts = compacts;
            bases.push(streams.version(stream));
        }
        self.created.insert(name.clone(), bases);
        self.grown.extend((old.len() == 1).then(|| name.clone()));
        step.counts.count("topics grown");
        let found = (0..*partitions).filter_map(|index| step.view.partition(name, index).ok());
        let found = Vec::from_iter(found.map(|partition| (partition.stream, partition.base)));
        let holds = found == self.of(name, streams);
        step.require(holds, "partitions-stay", || format!("the partitions are {found:?}"))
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
        let start_offset = stream.trimmed - base;
        let end = stream.version - base;
        let (is_too_large, is_stamped) = self.settings(request);
        // Only batches without a sequence have a size here.
        if is_too_large {
            return step.expect("batch-size-limit", Some(Reason::TooLarge)).map(drop);
        }
        let mut expected = ProduceResponse { base_offset: end, start_offset, ..Default::default() };
        if let Some(batch) = request.sequence {
            let continues = self.continues_deleted_topic(request, &name, base);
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
                expected.base_offset = offset;
                expected.duplicate = true;
            } else if !is_next {
                step.counts.count("batches out of sequence");
                return step.expect("producer-order", Some(Reason::OutOfSequence)).map(drop);
            } else {
                if !is_current {
                    known.batches.clear();
                }
                known.batches.push((batch.first_sequence, end));
                known.epoch = batch.epoch;
                known.next_sequence = batch.first_sequence + request.events.len() as u32;
            }
        }
        let (rule, what) = if expected.duplicate {
            ("producer-once", "batches repeated")
        } else {
            streams.append(&name, &request.events, step.applied.head.time);
            let view = &step.view;
            let topic = &request.topic;
            let partition = view.partition(topic, request.partition).ok();
            let codec = partition.and_then(|found| view.fetch_codec(topic, &found, end).ok());
            let holds = codec == Some(request.codec);
            step.require(holds, "fetch-codec", || format!("it is fetched with codec {codec:?}"))?;
            ("producer-offsets", "batches appended")
        };
        step.counts.count(what);
        // The time of a repeated batch is unknown once it is trimmed.
        let has_time = is_stamped && expected.base_offset >= start_offset;
        let holds = matches!(step.call, Some((_, Done::Produce(done)))
            if ProduceResponse { append_time_ms: None, ..*done } == expected
                && done.append_time_ms.is_some() == has_time);
        step.require(holds, rule, || format!("the model answers {expected:?}"))
    }

    /// Whether a batch follows its producer's last batch in a deleted topic of the same name, which may
    /// have had any number of partitions.
    fn continues_deleted_topic(&self, request: &ProduceRequest, name: &str, base: u64) -> bool {
        let Some(batch) = request.sequence else { return false };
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
        let other = if name == request.topic { format!("{name}:0") } else { request.topic.clone() };
        follows(name, base) || (request.partition == 0 && follows(&other, u64::MAX))
    }
}

/// Why these streams cannot become partitions. The end of an erasure would delete their topic.
fn obstacle(names: &[String], streams: &mut Streams) -> Option<Reason> {
    names.iter().find_map(|name| match streams.touch(name) {
        stream if stream.exists => Some(Reason::TopicExists),
        stream => stream.is_name_erased.then_some(Reason::ErasureRunning),
    })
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
    if let Some(limits) = limits
        && is_done
    {
        names.iter().for_each(|name| streams.touch(name).compacts = limits.compact());
    }
    Ok(is_done)
}
