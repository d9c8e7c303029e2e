//! What a materialized view has changed since its last commit: each row once, and the log of all steps.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use prost::Message as _;

use quorate_proto::command::v1::{ViewChange, ViewChunk};
use quorate_state_machine::ChunkWriter;

/// The sizes of an item of `rows` and of `latest` on a 64-bit machine, as the outbox counts its own.
const ROW_BYTES: usize = 104;
const LATEST_BYTES: usize = 40;
#[cfg(target_pointer_width = "64")]
const _: () =
    assert!(size_of::<ViewChange>() == ROW_BYTES && size_of::<(Bytes, usize)>() == LATEST_BYTES);

#[derive(Debug, Default)]
pub(crate) struct ViewChanges {
    rows: VecDeque<ViewChange>,
    /// The index of each key's last change in `rows`, until they are sealed.
    latest: BTreeMap<Bytes, usize>,
    log: VecDeque<ViewChunk>,
    pub(crate) writer: ChunkWriter,
    /// The encoded size of `rows` and `log`.
    bytes: usize,
}

impl ViewChanges {
    /// Adds a change of the rows. If it `merges`, it joins the earlier change that it continues.
    pub(crate) fn add(&mut self, change: ViewChange, merges: bool) {
        if let Some(&index) = self.latest.get(&change.key)
            && self.rows[index].after == change.before
        {
            let earlier = &mut self.rows[index];
            self.bytes -= earlier.encoded_len();
            earlier.after = change.after;
            self.bytes += earlier.encoded_len();
            return;
        }
        if merges {
            self.latest.insert(change.key.clone(), self.rows.len());
        }
        self.bytes += change.encoded_len();
        self.rows.push_back(change);
    }

    /// Adds a change to the log.
    pub(crate) fn log(&mut self, change: &ViewChange) {
        if let Some(chunk) = self.writer.add(change) {
            self.bytes += chunk.encoded_len();
            self.log.push_back(chunk);
        }
    }

    /// Ends the changes of a commit. Take them all before the next one is added.
    pub(crate) fn seal(&mut self) {
        self.latest.clear();
        self.rows.retain(|change| change.before != change.after);
        self.log.extend(self.writer.finish());
        let rows = self.rows.iter().map(ViewChange::encoded_len);
        self.bytes = rows.chain(self.log.iter().map(ViewChunk::encoded_len)).sum();
    }

    /// Removes the first rows, and then chunks, up to about `bytes_max`.
    pub(crate) fn take(
        &mut self,
        rows_max: usize,
        bytes_max: usize,
    ) -> (Vec<ViewChange>, Vec<ViewChunk>) {
        let left = self.bytes.saturating_sub(bytes_max);
        let mut rows = Vec::new();
        while self.bytes > left
            && rows.len() < rows_max
            && let Some(change) = self.rows.pop_front()
        {
            self.bytes -= change.encoded_len();
            rows.push(change);
        }
        let mut log = Vec::new();
        while self.bytes > left
            && log.len() < rows_max
            && let Some(chunk) = self.log.pop_front()
        {
            self.bytes -= chunk.encoded_len();
            log.push(chunk);
        }
        (rows, log)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty() && self.log.is_empty()
    }

    pub(crate) fn rows(&self) -> usize {
        self.rows.len()
    }

    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes + self.rows.len() * ROW_BYTES + 2 * self.latest.len() * LATEST_BYTES
    }
}
