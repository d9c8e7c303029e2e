//! Nets the changes that one event causes into at most one change of each key.

use std::collections::BTreeMap;

use quorate_sql::{Change, Column, Row, encode_key};

/// The row of one key before and after an event. They differ.
#[derive(Debug, PartialEq)]
pub(crate) struct KeyedChange {
    /// As [`encode_key`] gives it.
    pub(crate) key: Vec<u8>,
    pub(crate) before: Option<Row>,
    pub(crate) after: Option<Row>,
}

/// One of several rows with the same key.
#[derive(Debug, PartialEq)]
pub(crate) struct DuplicateKey(pub(crate) Row);

/// The result is in the order of the keys. Within an event, a key may briefly have several rows.
pub(crate) fn net(
    columns: &[Column],
    key: &[usize],
    changes: Vec<Change<Row>>,
) -> Result<Vec<KeyedChange>, DuplicateKey> {
    let all: Vec<_> = (0..columns.len()).collect();
    let mut counted = BTreeMap::new();
    for Change { kind, row } in changes {
        let identity = (encode_key(key, &row), encode_key(&all, &row));
        counted.entry(identity).or_insert((row, 0_i64)).1 += if kind.adds() { 1 } else { -1 };
    }
    let mut netted: Vec<KeyedChange> = Vec::new();
    for ((key, _), (row, count)) in counted.into_iter().filter(|(_, (_, count))| *count != 0) {
        let mut change = netted.pop_if(|last| last.key == key).unwrap_or(KeyedChange {
            key,
            before: None,
            after: None,
        });
        let slot = if count > 0 { &mut change.after } else { &mut change.before };
        if slot.is_some() || count.abs() > 1 {
            return Err(DuplicateKey(row));
        }
        *slot = Some(row);
        netted.push(change);
    }
    Ok(netted)
}

#[cfg(test)]
mod tests {
    use quorate_sql::{ChangeKind, Type, Value};

    use super::*;

    #[test]
    fn the_order_of_an_events_changes_does_not_matter_and_two_rows_of_a_key_are_an_error() {
        let columns = ["k", "v"].map(|name| Column { name: name.into(), ty: Type::BigInt });
        let row = |k, v| vec![Value::Int(k), Value::Int(v)];
        let add = |k, v| Change::insert(row(k, v));
        let remove = |k, v| Change { kind: ChangeKind::Delete, row: row(k, v) };
        let changes =
            vec![add(2, 6), remove(2, 5), remove(1, 1), add(1, 1), add(2, 7), remove(2, 6)];
        let key = encode_key(&[0], &row(2, 0));
        let update = KeyedChange { key, before: Some(row(2, 5)), after: Some(row(2, 7)) };
        assert_eq!(net(&columns, &[0], changes), Ok(vec![update]));
        for second in [1, 2] {
            let twice = vec![add(1, 1), add(1, second)];
            assert_eq!(net(&columns, &[0], twice), Err(DuplicateKey(row(1, second))));
        }
    }
}
