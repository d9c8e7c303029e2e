//! The watermarks of the partitions that one source reads. The least of them counts, as in Flink.
//!
//! Producers keep the order of time only within a partition. A partition counts from the first event
//! after its creation, so the watermark does not depend on when the query learns of it.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc};

use quorate_dataflow::{State, Time, Weigh};
use serde::{Deserialize, Serialize};

use crate::decode::Event;
use crate::source::Partition;

/// The name under which all streams that are no partitions share one watermark.
const OTHER_STREAMS: &str = "";

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Mark {
    watermark: Time,
    /// The log time of its last event.
    quiet_since: Time,
    /// Distinguishes it from an earlier partition with its name.
    created_after: u64,
}

impl Weigh for Mark {
    fn heap_bytes(&self) -> usize {
        0
    }
}

#[derive(Default)]
pub(super) struct PartitionWatermarks {
    /// By stream.
    pub(super) marks: State<Arc<str>, Mark>,
    /// The partitions that do not count yet, the oldest last.
    upcoming: Vec<Partition>,
}

impl PartitionWatermarks {
    /// Sets the partitions that exist. One that was deleted no longer counts, and one that was created
    /// again has no time yet.
    pub(super) fn set(&mut self, mut partitions: Vec<Partition>) {
        let existing = BTreeMap::from_iter(
            partitions.iter().map(|partition| (&*partition.stream, partition.created_after)),
        );
        let known = self.marks.range(..).map(|(stream, mark)| (stream.into_owned(), *mark));
        for (stream, mark) in Vec::from_iter(known) {
            match existing.get(&*stream) {
                None if *stream != *OTHER_STREAMS => _ = self.marks.remove(&stream),
                Some(&created_after) if created_after != mark.created_after => {
                    self.marks.insert(stream, Mark { watermark: Time::MIN, created_after, ..mark });
                }
                _ => {}
            }
        }
        partitions.retain(|partition| self.marks.get(&partition.stream.as_str().into()).is_none());
        partitions.sort_by_key(|partition| Reverse(partition.created_after));
        self.upcoming = partitions;
    }

    /// Records the watermark that an event gives.
    pub(super) fn observe(&mut self, event: &Event<'_>, watermark: Time, log_time: Time) {
        let unused = Mark { watermark: Time::MIN, quiet_since: log_time, created_after: 0 };
        while let Some(new) = self.upcoming.pop_if(|next| next.created_after < event.position) {
            self.marks
                .insert(new.stream.into(), Mark { created_after: new.created_after, ..unused });
        }
        if self.marks.is_empty() {
            return;
        }
        let stream = Arc::from(if event.topic.is_some() { event.stream } else { OTHER_STREAMS });
        let before = self.marks.get(&stream).map_or(unused, |mark| *mark);
        let watermark = watermark.max(before.watermark);
        self.marks.insert(stream, Mark { watermark, quiet_since: log_time, ..before });
    }

    /// The least watermark of the partitions that are not idle, with its stream.
    pub(super) fn least(
        &self,
        log_time: Time,
        idle_timeout: Option<i64>,
    ) -> Option<(Time, Arc<str>)> {
        let active = self.marks.range(..).filter(|(_, mark)| {
            idle_timeout.is_none_or(|timeout| log_time.saturating_sub(mark.quiet_since) < timeout)
        });
        let (stream, mark) = active.min_by_key(|(_, mark)| mark.watermark)?;
        Some((mark.watermark, stream.into_owned()))
    }
}
