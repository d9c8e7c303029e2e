//! Appends the batch of a producer to a partition, all of it or nothing.

use crate::{
    core::{
        Command, Disk, Error, Policy, Precheck, QuotaCheck, Rate, Record, Require, Retry,
        WriteBuffer, done, invalid, limits::too_many,
    },
    event::append::{append_batch, check_content},
    kafka::{
        producers::{self, SequenceCheck},
        rows::{check_topic, load_partition, partitions_requirement},
    },
};
use quorate_proto::{
    RECORD_TYPE,
    auth::v1::Access,
    command::v1::{Origin, Outcome, Refusal, outcome::Result as Answer},
    kafka::v1::{ProduceRequest, ProduceResponse},
};

/// The maximum number of records of a batch: more than fit into 1 MiB of Kafka's format.
pub const RECORDS_MAX: usize = 1 << 17;

/// How often the type may change within a batch. Each change may cost a row of the index.
const TYPE_CHANGES_MAX: usize = 1 << 14;

impl Command for ProduceRequest {
    fn policy(&self) -> Policy<'_> {
        Policy {
            subject: self.topic.as_bytes(),
            retry: Retry::WithoutId,
            disk: Disk::NeedsSpace,
            rate: Rate::CountedEarlier,
            quota: QuotaCheck::Enforced,
            precheck: Precheck::None,
            streams: &[],
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(partitions_requirement(
            Access::Write,
            (&self.topic, Some(self.partition)),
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
            check_content(event)
        })
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let (partition, row) = load_partition(buffer, &self.topic, self.partition)?;
        row.check_not_erasing(&partition.stream)?;
        let count = u32::try_from(self.events.len()).expect("at most `RECORDS_MAX`");
        let mut producer = None;
        if let Some(batch) = &self.sequence {
            let place = (row.id, partition.base);
            match producers::check_sequence(buffer, &partition.stream, place, batch, count)? {
                SequenceCheck::Append(state) => producer = Some((batch, state)),
                SequenceCheck::Duplicate { base_offset } => {
                    let start_offset = partition.start;
                    return done(ProduceResponse { base_offset, start_offset, duplicate: true });
                }
            }
        }
        let row = append_batch(buffer, &partition.stream, &self.events, RECORD_TYPE)?;
        let base_offset = partition.end;
        if let Some((batch, state)) = producer {
            producers::record(
                buffer,
                (row.id, partition.base),
                state,
                (batch, count, base_offset),
            )?;
        }
        let start_offset = partition.start_in(&row);
        done(ProduceResponse { base_offset, start_offset, duplicate: false })
    }
}
