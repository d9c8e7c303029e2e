//! Appends the batch of a producer to a partition, all of it or nothing.

use prost::Message as _;

use crate::{
    core::{
        Command, Disk, Error, Policy, Precheck, QuotaCheck, Rate, Record, Require, Retry,
        WriteBuffer, done, invalid,
        limits::{check_size, too_many},
    },
    event::append::{RECORD_BYTES_MAX, check_description},
    kafka::{
        codecs::{self, CODECS},
        producers::{self, Batch, PartitionId, SequenceCheck},
        rows::{check_topic, load_partition, partitions_requirement},
        settings,
    },
};
use quorate_proto::{
    auth::v1::Access,
    command::v1::{Origin, Outcome, Refusal, outcome::Result as Answer},
    event::v1::Event,
    kafka::v1::{ProduceRequest, ProduceResponse},
};

/// The maximum number of records of a batch: more than fit into 1 MiB of Kafka's format.
pub const RECORDS_MAX: usize = 1 << 17;

/// How often the type may change within a batch. Each change may cost a row of the index.
const TYPE_CHANGES_MAX: usize = 1 << 14;

/// Checks a record. Unlike a native event, it has one limit for its key, value and headers together.
fn check_record(event: &Event) -> Result<(), Refusal> {
    check_description(event)?;
    check_size("a record, with its key and headers,", event.encoded_len(), RECORD_BYTES_MAX)
}

impl Command for ProduceRequest {
    fn policy(&self) -> Policy<'_> {
        Policy {
            subject: self.topic.as_bytes(),
            retry: Retry::WithoutId,
            disk: Disk::AddsEvents,
            rate: Rate::CountedEarlier,
            quota: QuotaCheck::Enforced,
            precheck: Precheck::None,
            streams: &[],
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(partitions_requirement(
            Access::Write,
            &self.topic,
            Some(self.partition),
            self.events.len(),
        ));
    }

    fn may_audit(&self) -> bool {
        false
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        Vec::new()
    }

    fn check(&self) -> Result<(), Refusal> {
        check_topic(&self.topic)?;
        self.sequence.as_ref().map_or(Ok(()), producers::check)?;
        if self.codec as usize >= CODECS.len() {
            return Err(invalid(format!("`codec` is {}; use 0 to 4", self.codec)));
        }
        match self.events.len() {
            0 => return Err(invalid("the batch is empty; send at least one record")),
            count if count > RECORDS_MAX => return Err(too_many("the batch", count, RECORDS_MAX)),
            _ => {}
        }
        let changes =
            self.events.windows(2).filter(|pair| pair[0].r#type != pair[1].r#type).count();
        if changes > TYPE_CHANGES_MAX {
            return Err(too_many("the batch's sequence of types", changes, TYPE_CHANGES_MAX));
        }
        self.events.iter().try_for_each(|event| {
            if !(event.id.is_empty() && event.stream.is_empty() && event.tags.is_empty()) {
                return Err(invalid("a record has no `id`, `stream` or `tags`"));
            }
            check_record(event)
        })
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let (partition, row) = load_partition(buffer, &self.topic, self.partition)?;
        row.check_not_erasing(&partition.stream)?;
        let count = u32::try_from(self.events.len()).expect("at most `RECORDS_MAX`");
        let mut producer = None;
        if let Some(sequence) = &self.sequence {
            let id = PartitionId { stream_id: row.id, base: partition.base };
            let batch = Batch { sequence, count };
            let stream = &partition.stream;
            match producers::check_sequence(buffer, stream, id, batch, self.follows_pending)? {
                SequenceCheck::Append(state) => producer = Some((batch, state)),
                SequenceCheck::Duplicate { base_offset } => {
                    let append_time_ms =
                        settings::earlier_append_time(buffer, &partition, &row, base_offset)?;
                    return done(ProduceResponse {
                        base_offset,
                        start_offset: partition.start,
                        duplicate: true,
                        append_time_ms,
                    });
                }
            }
        }
        // A batch that was appended is never refused when it is repeated, so this comes second.
        settings::check_batch(buffer, self, &partition)?;
        let row = settings::append(buffer, &partition, &self.events)?;
        codecs::remember(buffer, &partition.stream, &row, self.codec);
        let base_offset = partition.end;
        if let Some((batch, state)) = producer {
            // A stream gets its id with its first event, so the id is read again.
            let id = PartitionId { stream_id: row.id, base: partition.base };
            producers::record(buffer, id, state, batch, base_offset)?;
        }
        let start_offset = partition.start_in(&row);
        let now = buffer.time_of_day().as_millis().cast_signed();
        let append_time_ms = partition.has_append_time.then_some(now);
        done(ProduceResponse { base_offset, start_offset, duplicate: false, append_time_ms })
    }
}
