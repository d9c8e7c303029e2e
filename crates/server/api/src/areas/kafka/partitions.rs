//! Offsets and sizes of partitions, after everything that was acknowledged before the call.

use std::sync::Arc;

use super::{Each, Kafka, brokers::read_epochs, check_count};
use crate::{call::Call, operation::Permission};
use quorate_proto::command::v1::Refusal;
use quorate_replica::to_refusal;
use quorate_state_machine::{Epochs, Error, Partition, View};
use quorate_store::StoreError;

/// Selects an offset in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetAt {
    /// The first retained offset.
    Start,
    /// The offset of the next record.
    End,
    /// The first record whose timestamp is not before this one, in milliseconds since 1970.
    Time(i64),
    /// The first record with the highest timestamp.
    LatestTime,
    /// The end of what a reader of this leader epoch has in common with the partition.
    EndOfEpoch(i32),
    /// An offset in Kafka's tiered storage. There is none.
    Tiered,
}

/// An offset, and its record's timestamp if a time was searched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundOffset {
    /// The offset.
    pub offset: u64,
    /// In milliseconds since 1970.
    pub time_ms: Option<i64>,
    /// The leader epoch of its record; for [`OffsetAt::EndOfEpoch`], the epoch that ends there.
    pub epoch: i32,
}

/// How far a consumer has read a partition.
#[derive(Clone, Debug)]
pub struct ReadPosition {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The next offset to read.
    pub offset: i64,
    /// The leader epoch of the last record that it has read, if that is known.
    pub epoch: Option<i32>,
}

impl Kafka<'_> {
    /// For each position after records that a restore has lost, where it leaves this partition: at the
    /// end of its epoch, or without one at the partition's end. The result is `None` for the others,
    /// and for partitions that the caller cannot read.
    ///
    /// # Errors
    /// As [`Kafka::offsets`].
    pub async fn lost_positions(
        self,
        positions: Vec<ReadPosition>,
        call: &Call,
    ) -> Result<Vec<Option<FoundOffset>>, Refusal> {
        check_count(positions.len())?;
        let positions = Arc::new(positions);
        let find = || {
            let positions = Arc::clone(&positions);
            self.api.scan_as(call, &Permission::Credential, move |view| {
                let epochs = read_epochs(view)?;
                let each = positions.iter().map(|position| find_lost(view, position, &epochs));
                each.collect::<Result<Vec<_>, _>>().map_err(to_refusal)
            })
        };
        let found = find().await?;
        if found.iter().all(Option::is_none) {
            return Ok(found);
        }
        // The consumer may have read from a node that is ahead of this one.
        self.api.barrier(call.deadline).await?;
        find().await
    }

    /// Finds an offset for each topic, partition and [`OffsetAt`]. The offset is `None` if there is no
    /// such record or epoch. A partition's result may be `TOPIC_NOT_FOUND` or `PERMISSION_DENIED`.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`, `NO_QUORUM`; `TOO_LARGE` above [`NAMES_MAX`](super::NAMES_MAX) partitions.
    pub async fn offsets(
        self,
        places: Vec<(String, u32, OffsetAt)>,
        call: &Call,
    ) -> Result<(Each<Option<FoundOffset>>, Epochs), Refusal> {
        check_count(places.len())?;
        self.api.barrier(call.deadline).await?;
        let places = Arc::new(places);
        let attempt = || {
            let places = Arc::clone(&places);
            self.api.scan_as(call, &Permission::Credential, move |view| {
                let epochs = read_epochs(view)?;
                let find = |(topic, index, at): &(String, u32, OffsetAt)| {
                    let partition = view.partition(topic, *index).map_err(to_refusal)?;
                    find_offset(view, &partition, *at, &epochs).map_err(to_refusal)
                };
                let found: Each<_> = places.iter().map(find).collect();
                Ok((found, epochs))
            })
        };
        let (found, epochs) = self.api.read_each(call, attempt).await?;
        Ok((self.report_denial(found, call), epochs))
    }

    /// The size of each of these partitions at this node, in bytes without compression. It is `None` if
    /// the partition does not exist or cannot be read, or the caller may not read it.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`.
    pub async fn sizes(
        self,
        topics: Vec<(String, Vec<u32>)>,
        call: &Call,
    ) -> Result<Vec<Option<u64>>, Refusal> {
        let read = move |view: &View| {
            let size =
                |topic, index| view.partition_bytes(&view.partition(topic, index).ok()?).ok();
            let sizes = topics.iter().flat_map(|(topic, indexes)| {
                indexes.iter().map(move |index| size(topic.as_str(), *index))
            });
            Ok(sizes.collect())
        };
        self.api.scan_as(call, &Permission::Credential, read).await
    }
}

fn find_lost(
    view: &View,
    position: &ReadPosition,
    epochs: &Epochs,
) -> Result<Option<FoundOffset>, StoreError> {
    let restore = epochs.of_restore();
    if restore == 0 || position.epoch.is_some_and(|epoch| epoch >= restore) {
        return Ok(None);
    }
    let partition = match view.partition(&position.topic, position.partition) {
        Ok(partition) => partition,
        Err(Error::Store(error)) => return Err(error),
        Err(_) => return Ok(None),
    };
    let at = position.epoch.map_or(OffsetAt::End, OffsetAt::EndOfEpoch);
    let end = find_offset(view, &partition, at, epochs)?;
    Ok(end.filter(|end| end.offset.cast_signed() < position.offset))
}

fn find_offset(
    view: &View,
    partition: &Partition,
    at: OffsetAt,
    epochs: &Epochs,
) -> Result<Option<FoundOffset>, StoreError> {
    let timed = |(offset, time_ms)| (offset, Some(time_ms));
    let found = match at {
        OffsetAt::Start => Some((partition.start, None)),
        OffsetAt::End => Some((partition.end, None)),
        OffsetAt::Time(time_ms) => view.offset_since(partition, time_ms)?.map(timed),
        OffsetAt::LatestTime => view.offset_of_latest(partition)?.map(timed),
        OffsetAt::Tiered => None,
        OffsetAt::EndOfEpoch(epoch) => {
            let end = view.end_of_epoch(partition, epoch, epochs)?;
            return Ok(end.map(|(offset, epoch)| FoundOffset { offset, time_ms: None, epoch }));
        }
    };
    let Some((offset, time_ms)) = found else { return Ok(None) };
    Ok(Some(FoundOffset { offset, time_ms, epoch: view.epoch_at(partition, offset, epochs)? }))
}
