//! What all removals of events share: one budget of work for each entry, and their reports.

use crate::core::{
    WriteBuffer,
    rows::{block::StoredEvent, write_buffer::RemovalObserver},
};
use quorate_store::StoreError;
use quorate_types::{Duration, LogTime};

/// Whether the entry must leave further removed events to a later one, because accounting for them
/// in many groups has taken its share of the budget.
pub(crate) const fn is_spent(buffer: &WriteBuffer<'_>) -> bool {
    buffer.removal_work >= buffer.config.limits.keys
}

/// Counts towards that share one row or event that compaction or an erasure has read and may have
/// changed. With the default limits, an entry handles 1,250 small ones, or 5 MB.
pub(crate) const fn spend(buffer: &mut WriteBuffer<'_>, bytes: usize) {
    buffer.removal_work = buffer.removal_work.saturating_add(work_of(bytes));
}

/// The units of work that [`spend`] counts for a row or event of this size.
pub(crate) const fn work_of(bytes: usize) -> u64 {
    16 + (bytes / 256) as u64
}

/// Counts work that takes the whole share.
pub(crate) fn spend_all(buffer: &mut WriteBuffer<'_>) {
    buffer.removal_work = buffer.removal_work.max(buffer.config.limits.keys);
}

/// When work that starts now resumes. If the share is already spent, this work resumes before the
/// work that spent it, so that neither starves.
pub(crate) fn resume_time(buffer: &WriteBuffer<'_>) -> LogTime {
    buffer.now.after(Duration::from_millis(if is_spent(buffer) { 5 } else { 10 }))
}

/// Reports the events of one stream whose rows a step removes. A step that removes none costs nothing.
#[derive(Default)]
pub(super) struct RemovalReport(Option<Box<dyn RemovalObserver>>);

impl RemovalReport {
    pub(super) fn add(
        &mut self,
        buffer: &mut WriteBuffer<'_>,
        event: &StoredEvent,
    ) -> Result<(), StoreError> {
        let observer = match &mut self.0 {
            Some(observer) => observer,
            empty => empty.insert(buffer.observer.removal_began(buffer, event.stream())?),
        };
        observer.event_removed(buffer, event)
    }

    pub(super) fn finish(self, buffer: &mut WriteBuffer<'_>) -> Result<(), StoreError> {
        self.0.map_or(Ok(()), |observer| observer.removal_ended(buffer))
    }
}
