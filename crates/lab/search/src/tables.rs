//! Compares the declarations of the state machine's tables with what its rows hold, and with what a restore
//! does to them. The rule `counters-equal-rows` covers their quotas, because the count follows the declarations.

use std::{collections::BTreeSet, sync::LazyLock};

use bytes::Bytes;

use crate::{
    member::Error,
    requests::{PAYLOAD_MARK, PERSONAL_STREAM},
    store::State,
};
use quorate_state_machine::{Declaration, Keyspace, Restore, Streams, Table};

/// A table, or a part of the keyspace.
struct Declared {
    name: String,
    prefix: Vec<u8>,
    declaration: Declaration,
}

static DECLARED: LazyLock<Vec<Declared>> = LazyLock::new(|| {
    let tables = Table::all().map(|table| Declared {
        name: format!("Table::{table:?}"),
        prefix: vec![table as u8],
        declaration: table.declaration(),
    });
    let parts = Keyspace::all().map(|part| Declared {
        name: format!("Keyspace::{part:?}"),
        prefix: vec![Table::Current as u8, part as u8],
        declaration: part.declaration(),
    });
    tables.chain(parts).collect()
});

fn declared(key: &[u8]) -> impl Iterator<Item = &'static Declared> {
    DECLARED
        .iter()
        .filter(move |declared| declared.prefix[0] == key[0] && key.starts_with(&declared.prefix))
}

/// The tables that restores have changed.
#[derive(Clone, Debug, Default)]
pub struct Coverage(BTreeSet<&'static str>);

impl Coverage {
    /// Adds that of another log.
    pub fn add(&mut self, other: &Self) {
        self.0.extend(&other.0);
    }

    /// The tables that no restore has changed, although they declare it.
    #[must_use]
    pub fn missing(&self) -> Vec<&'static str> {
        let changed =
            DECLARED.iter().filter(|declared| declared.declaration.restore == Restore::Changed);
        changed
            .map(|declared| declared.name.as_str())
            .filter(|name| !self.0.contains(name))
            .collect()
    }

    /// Checks the rows that a restore has changed, and those that it has left.
    pub(crate) fn check_restore(&mut self, restored: &State) -> Result<(), Error> {
        let ends_session = restored.changes.iter().any(|(key, value)| {
            value.is_none() && [Table::Session as u8, Table::EndedSession as u8].contains(&key[0])
        });
        for (key, _) in restored.changes.iter() {
            for Declared { name, declaration: Declaration { restore, .. }, .. } in declared(key) {
                self.0.insert(name.as_str());
                if *restore == Restore::Kept || (*restore == Restore::Released && !ends_session) {
                    return Err(
                        format!("{name} is {restore:?}, but a restore changes {key:?}").into()
                    );
                }
            }
        }
        for Declared { name, prefix, declaration } in DECLARED.iter() {
            let first = restored.rows.range(Bytes::copy_from_slice(prefix)..).next();
            let left = first.filter(|(key, _)| key.starts_with(prefix));
            if let (Restore::Cleared, Some((key, _))) = (declaration.restore, left) {
                return Err(format!("{name} is Cleared, but a restore leaves {key:?}").into());
            }
        }
        Ok(())
    }
}

/// Checks the rows that an entry has written.
pub(crate) fn check_entry(state: &State) -> Result<(), Error> {
    for (key, value) in state.changes.iter() {
        let Some(value) = value else { continue };
        let has = |text: &str| contains(key, text) || contains(value, text);
        let has_name = has(PERSONAL_STREAM);
        let has_payload = has(PAYLOAD_MARK);
        for Declared { name, declaration, .. } in declared(key) {
            let is_true = match declaration.streams {
                Streams::Free => !has_name && !has_payload,
                Streams::Name => !has_payload,
                Streams::Payload => !has_name,
                Streams::Both => true,
            };
            if !is_true {
                let streams = declaration.streams;
                return Err(format!("{name} is {streams:?}, but has {key:?}: {value:?}").into());
            }
        }
    }
    Ok(())
}

fn contains(bytes: &[u8], text: &str) -> bool {
    let text = text.as_bytes();
    bytes.windows(text.len()).any(|part| part[0] == text[0] && part == text)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use quorate_state_machine::Quota;

    /// The state after a change that has written one row.
    fn written(table: Table, value: &'static str) -> State {
        let (key, value) = (Bytes::from(vec![table as u8, 0]), Bytes::from(value));
        let changes = Arc::new(vec![(key.clone(), Some(value.clone()))]);
        State { rows: Arc::new([(key, value)].into()), hash: 0, changes }
    }

    #[test]
    fn a_row_that_contradicts_its_declaration_is_found() {
        let mut coverage = Coverage::default();
        for (table, value, is_true) in [
            (Table::Session, PERSONAL_STREAM, false),
            (Table::Session, PAYLOAD_MARK, false),
            (Table::Stream, PERSONAL_STREAM, true),
            (Table::Stream, PAYLOAD_MARK, false),
            (Table::EventLabel, PERSONAL_STREAM, false),
        ] {
            assert_eq!(check_entry(&written(table, value)).is_ok(), is_true, "{table:?}");
        }
        for table in [Table::Stream, Table::KvChange, Table::Waiter] {
            assert!(coverage.check_restore(&written(table, "")).is_err(), "{table:?}");
        }
        assert!(coverage.check_restore(&written(Table::Session, "")).is_ok());
    }

    #[test]
    fn the_rows_that_tenants_add_count_against_a_quota_or_a_share() {
        for Declared { name, declaration, .. } in DECLARED.iter() {
            let served =
                core::iter::successors(Some(*declaration), |declaration| match declaration.quota {
                    Quota::With(table) => Some(table.declaration()),
                    _ => None,
                });
            let last = served.take(DECLARED.len()).last().expect("the chain has a start");
            assert!(!matches!(last.quota, Quota::With(_)), "{name} counts in a circle");
        }
    }
}
