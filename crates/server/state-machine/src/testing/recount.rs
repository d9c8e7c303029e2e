//! Compares each counter of the state with a count of the rows that it stands for.
//!
//! The work grows with the state, so only tests call it. An area counts its own private rows.

use crate::{
    Keyspace, View,
    auth::{counting, overhead},
    core::{
        Fields, Key, Table, decode,
        rows::{
            head::{self, Counters, Counts},
            keyspace::LeaseSize,
            recount::Recount,
        },
        text,
    },
    dedup,
    event::{
        span::spans,
        stream::{StreamRow, unswept_key},
    },
    group, kafka, lock, transaction,
};
use quorate_store::StoreError;

impl View {
    /// Counts the rows again.
    ///
    /// # Errors
    /// The first counter that differs from the count.
    pub fn recount(&self) -> Result<(), StoreError> {
        let recount = Recount { reader: self.reader().as_ref() };
        let (head, counters) = head::load(recount.reader)?;
        recount.counters(&counters)?;
        recount.streams()?;
        recount.leases()?;
        dedup::blocks::recount(&recount, &counters)?;
        group::recount(&recount, head.position)?;
        kafka::recount(&recount)?;
        kafka::recount_offsets(&recount)?;
        lock::recount(&recount)?;
        crate::discovery::recount(&recount)?;
        transaction::recount(&recount)?;
        crate::sql::recount(&recount)?;
        crate::erasure::recount(&recount)?;
        overhead::compare_sizes(&recount)?;
        counting::recount(&recount)
    }
}

impl Recount<'_> {
    fn counters(&self, counters: &Counters) -> Result<(), StoreError> {
        // Without `..`, so that a new counter has to be listed.
        let Counters {
            counts: Counts { keys, sessions, locks },
            decisions,
            ended_sessions,
            deleted_groups,
            groups,
            prefix_rules,
            users,
            roles,
            namespaces,
            counting_namespaces,
            // `dedup::blocks::recount` has these.
            request_count: _,
            request_bytes: _,
            namespace_requests: _,
            request_windows: _,
            // An estimate.
            deletion_bytes: _,
            // These are positions, times, ids and settings.
            format: _,
            swept: _,
            kv_swept: _,
            left_revision: _,
            left_changes: _,
            retained: _,
            newer_history: _,
            request_first: _,
            request_next: _,
            forgotten_ms: _,
            restored: _,
            holds: _,
            work_due_ms: _,
            id_base: _,
            counted_position: _,
            counting: _,
            auth_id: _,
            request_tick: _,
            last_expired_window: _,
            write_limits: _,
        } = *counters;
        let current = |keyspace: Keyspace| Key::of(Table::Current).u8(keyspace.byte());
        self.equal_rows("keys", keys, current(Keyspace::User))?;
        self.equal_rows("locks", locks, current(Keyspace::Locks))?;
        for (stored, table) in [
            (sessions, Table::Session),
            (decisions.next - decisions.first, Table::FinishedDecision),
            (ended_sessions, Table::EndedSession),
            (deleted_groups, Table::GroupSweep),
            (groups, Table::Group),
            (groups, Table::GroupInput),
            (prefix_rules, Table::PrefixRule),
            (users, Table::User),
            (users, Table::UserName),
            (roles, Table::Role),
            (namespaces, Table::Namespace),
            (counting_namespaces, Table::NamespaceCount),
        ] {
            self.equal_rows(&format!("the table {table:?}"), stored, Key::of(table))?;
        }
        Ok(())
    }

    fn streams(&self) -> Result<(), StoreError> {
        let mut blocks = 0;
        for (key, row) in self.rows(Key::of(Table::Stream))? {
            let name = text(&key[1..])?;
            let row = decode::<StreamRow>(row)?;
            let mut events = 0;
            let mut bytes = 0;
            for span in spans(self.reader, &row, 1) {
                let block = span?.block(self.reader)?;
                blocks += 1;
                events += block.events().count() as u64;
                bytes += block.events().map(|event| event.size() as u64).sum::<u64>();
            }
            self.equal(&format!("the events of {name:?}"), row.events_stored, events)?;
            self.equal(&format!("the bytes of {name:?}"), row.bytes_stored, bytes)?;
            let is_listed = self.reader.get(&unswept_key(&name))?.is_some();
            self.equal(
                &format!("the sweeps of {name:?}"),
                row.has_unswept_rows().into(),
                is_listed.into(),
            )?;
        }
        self.equal_rows("the blocks of all streams", blocks, Key::of(Table::Event))
    }

    fn leases(&self) -> Result<(), StoreError> {
        for (key, row) in self.rows(Key::of(Table::LeaseSize))? {
            let session = Fields::of_key(&key).u64()?;
            let size = decode::<LeaseSize>(row)?;
            let bound = Key::of(Table::Bound).u64(session).u8(Keyspace::User.byte());
            let start = bound.len();
            let keys = self.rows(bound)?;
            self.equal("a lease's keys", size.keys, keys.len() as u64)?;
            let bytes = keys.iter().map(|(key, _)| (key.len() - start) as u64).sum();
            self.equal("a lease's bytes", size.bytes, bytes)?;
        }
        Ok(())
    }
}
