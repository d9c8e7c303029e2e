//! The watermarks of the partitions that one source reads. The least of them counts, as in Flink.
//!
//! Producers keep the order of time only within a partition. A partition counts from the first event
//! after its creation, so the watermark does not depend on when the query learns of it.

use std::{cmp::Reverse, collections::BTreeSet, sync::Arc};

use quorate_dataflow::{State, Time};

use crate::decode::Event;
use crate::source::Partition;

/// The name under which all streams that are no partitions share one watermark.
const OTHER_STREAMS: &str = "";

#[derive(Default)]
pub(super) struct PartitionWatermarks {
    /// By stream: its watermark, and the log time of its last event.
    pub(super) marks: State<Arc<str>, (Time, Time)>,
    /// The partitions that do not count yet, the oldest last.
    upcoming: Vec<Partition>,
}

impl PartitionWatermarks {
    /// Sets the partitions that exist. One that was deleted no longer counts.
    pub(super) fn set(&mut self, mut partitions: Vec<Partition>) {
        let existing = BTreeSet::from_iter(partitions.iter().map(|partition| &*partition.stream));
        let known = self.marks.range(..).map(|(stream, _)| Arc::clone(stream));
        for stream in Vec::from_iter(known) {
            if *stream != *OTHER_STREAMS && !existing.contains(&*stream) {
                self.marks.remove(&stream);
            }
        }
        partitions.retain(|partition| self.marks.get(&partition.stream.as_str().into()).is_none());
        partitions.sort_by_key(|partition| Reverse(partition.created_after));
        self.upcoming = partitions;
    }

    /// Records the watermark that an event gives.
    pub(super) fn observe(&mut self, event: &Event<'_>, watermark: Time, log_time: Time) {
        while let Some(new) = self.upcoming.pop_if(|next| next.created_after < event.position) {
            self.marks.insert(new.stream.into(), (Time::MIN, log_time));
        }
        if self.marks.is_empty() {
            return;
        }
        let stream = Arc::from(if event.topic.is_some() { event.stream } else { OTHER_STREAMS });
        let before = self.marks.get(&stream).map_or(Time::MIN, |(before, _)| *before);
        self.marks.insert(stream, (watermark.max(before), log_time));
    }

    /// The least watermark of the partitions that are not idle, with its stream.
    pub(super) fn least(&self, log_time: Time, idle_timeout: Option<i64>) -> Option<(Time, &str)> {
        let active = self.marks.range(..).filter(|(_, (_, quiet_since))| {
            idle_timeout.is_none_or(|timeout| log_time.saturating_sub(*quiet_since) < timeout)
        });
        let marks = active.map(|(stream, (watermark, _))| (*watermark, &**stream));
        marks.min_by_key(|(watermark, _)| *watermark)
    }
}
