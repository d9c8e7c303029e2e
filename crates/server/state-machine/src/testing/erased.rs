//! Searches a state for the name of an erased stream. Only tests call it.

use bytes::Bytes;

use crate::{
    View,
    core::rows::tables::{Key, Table},
};
use quorate_proto::event::v1::Erasure;
use quorate_store::StoreError;

/// The tables that may keep a name while an erasure lists an object of this kind. The page on erasure
/// has the same exceptions.
const EXCEPTIONS: &[(&str, &[Table])] = &[
    ("query", &[Table::Definition, Table::QueryRoster, Table::QueryInput]),
    ("query", &[Table::Query, Table::QueryState, Table::QueryOutput]),
    ("source", &[Table::Definition]),
    ("group", &[Table::Group, Table::GroupInput]),
    // A command on the group may be remembered during the erasure.
    ("group", &[Table::Request, Table::Sequence]),
    ("role", &[Table::Role]),
    ("prefix", &[Table::PrefixRule, Table::PrefixPass, Table::Timer]),
];

/// The tables that keep the name of a topic with several partitions, whose streams have other names.
const OF_TOPIC: &[Table] = &[Table::KafkaTopic, Table::KafkaOffsets, Table::KafkaGroupTopic];

impl View {
    /// A row that has a name although `erasure` has removed it. The name must be one that only a stream
    /// has had. It does not count as the start of a partition's name.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn row_with_erased_name(
        &self,
        name: &str,
        erasure: &Erasure,
    ) -> Result<Option<(Bytes, Bytes)>, StoreError> {
        let is_listed = |kind: &str| erasure.remainders.iter().any(|it| it.kind == kind);
        let listed = EXCEPTIONS.iter().filter(|(kind, _)| is_listed(kind));
        let mut excepted = Vec::from_iter(listed.flat_map(|(_, tables)| *tables));
        if self.reader().get(&Key::of(Table::KafkaTopic).raw(name.as_bytes()))?.is_some() {
            excepted.extend(OF_TOPIC);
        }
        let has_name = |bytes: &[u8]| {
            let mut rests =
                (0..bytes.len()).filter_map(|at| bytes[at..].strip_prefix(name.as_bytes()));
            rests.any(|rest| !matches!(rest, [b':', b'0'..=b'9', ..]))
        };
        for row in self.reader().scan(&[], None) {
            let (key, value) = row?;
            let is_excepted = excepted.iter().any(|table| **table as u8 == key[0]);
            if !is_excepted && (has_name(&key) || has_name(&value)) {
                return Ok(Some((key, value)));
            }
        }
        Ok(None)
    }
}
