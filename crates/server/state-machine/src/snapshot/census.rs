//! Counts the content of a state, for metrics and for people who inspect a backup.

use crate::{
    Keyspace, View,
    core::{
        Key, Table,
        rows::{head::Counts, read, write_buffer},
    },
    event::stream::StreamRow,
};
use quorate_store::StoreError;
use quorate_types::KeyRange;

/// The number of rows of each kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Census {
    /// Keys of users, with those that a pending deletion has yet to remove.
    pub keys: u64,
    /// Keys of users that no pending deletion hides.
    pub live_keys: u64,
    /// Sessions.
    pub sessions: u64,
    /// Grants of locks.
    pub locks: u64,
    /// Registered instances, the cluster's nodes included.
    pub instances: u64,
    /// Event streams that exist.
    pub streams: u64,
    /// Events that can be read.
    pub events: u64,
    /// Rows of any kind.
    pub rows: u64,
}

impl View {
    /// The numbers of keys, sessions and locks. Reads one row.
    pub fn counts(&self) -> Result<Counts, StoreError> {
        Ok(self.counters()?.counts)
    }

    /// Counts the content of the state. Reads every row.
    pub fn census(&self) -> Result<Census, StoreError> {
        let current = |keyspace: Keyspace| Key::of(Table::Current).u8(keyspace.byte());
        let mut streams = 0;
        let mut events = 0_u64;
        let rows = Key::of(Table::Stream).prefix();
        // Deleted streams keep their rows, and removed events keep theirs until they are swept.
        for row in self.reader().scan(&rows.start, rows.end.as_deref()) {
            let stream: StreamRow = write_buffer::decode(row?.1)?;
            streams += u64::from(stream.exists());
            events = events.saturating_add(stream.count());
        }
        let mut keys = 0;
        let mut live_keys = 0;
        for key in read::existing_in(self.reader().as_ref(), &self.head()?, &KeyRange::prefix(b""))?
        {
            keys += 1;
            live_keys += u64::from(key?.is_some());
        }
        Ok(Census {
            keys,
            live_keys,
            sessions: self.count(Key::of(Table::Session))?,
            locks: self.count(current(Keyspace::Locks))?,
            instances: self.count(current(Keyspace::Instances))?,
            streams,
            events,
            rows: self.count_range(&[], None)?,
        })
    }

    fn count(&self, prefix: Key) -> Result<u64, StoreError> {
        let range = prefix.prefix();
        self.count_range(&range.start, range.end.as_deref())
    }

    fn count_range(&self, start: &[u8], end: Option<&[u8]>) -> Result<u64, StoreError> {
        let mut count = 0;
        for row in self.reader().scan(start, end) {
            row?;
            count += 1;
        }
        Ok(count)
    }
}
