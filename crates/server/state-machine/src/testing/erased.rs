//! Searches a state for the name of an erased stream. Only tests call it.

use bytes::Bytes;

use crate::{
    View,
    core::{Key, Table},
};
use quorate_proto::event::v1::Erasure;
use quorate_store::StoreError;

impl View {
    /// A row that has a name although `erasure` has removed it. The name must be one that only a stream
    /// has had. It does not count as the start of a partition's name.
    pub fn row_with_erased_name(
        &self,
        name: &str,
        erasure: &Erasure,
    ) -> Result<Option<(Bytes, Bytes)>, StoreError> {
        let mut kinds = Vec::from_iter(erasure.remainders.iter().map(|remainder| &*remainder.kind));
        if self.reader().get(&Key::of(Table::KafkaTopic).raw(name.as_bytes()))?.is_some() {
            kinds.push("topic");
        }
        let has_name = |bytes: &[u8]| {
            let mut rests =
                (0..bytes.len()).filter_map(|at| bytes[at..].strip_prefix(name.as_bytes()));
            rests.any(|rest| !matches!(rest, [b':', b'0'..=b'9', ..]))
        };
        for row in self.reader().scan(&[], None) {
            let (key, value) = row?;
            let remainders = Table::from_byte(key[0])?.declaration().remainders;
            let is_excepted = remainders.iter().any(|kind| kinds.contains(kind));
            if !is_excepted && (has_name(&key) || has_name(&value)) {
                return Ok(Some((key, value)));
            }
        }
        Ok(None)
    }
}
