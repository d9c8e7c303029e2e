//! Compares the state with that at the start of the unit of work.

use std::collections::BTreeSet;

use crate::core::rows::write_buffer::{WriteBuffer, overlay::Before};
use quorate_store::StoreError;

impl WriteBuffer<'_> {
    /// Whether the unit has changed anything. A row that it has written as it was does not count.
    pub(crate) fn has_changed(&self) -> Result<bool, StoreError> {
        let unit = &self.unit;
        let head = &self.head;
        if (unit.revision, unit.compact_revision) != (head.revision, head.compact_revision)
            || (unit.kv, unit.position, unit.auth) != (head.kv, head.position, head.auth)
            || (unit.time_offset, unit.counters) != (head.time_offset, self.counters)
        {
            return Ok(true);
        }
        // Only a key's first change has replaced its value from before the unit.
        let mut compared = BTreeSet::new();
        for (key, replaced) in self.overlay.since_mark().filter(|(key, _)| compared.insert(*key)) {
            let before = match replaced {
                Before::Stored => self.store.get(key)?,
                Before::Changed(value) => value,
            };
            if before != self.get(key)? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
