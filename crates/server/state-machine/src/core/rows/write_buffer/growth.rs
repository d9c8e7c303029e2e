//! Reports each change of a row that counts as overhead, so that no area has to.

use crate::core::rows::{
    sizes::Size,
    tables::{Quota, Table},
    write_buffer::WriteBuffer,
};

impl WriteBuffer<'_> {
    /// Whether the overhead of rows is counted.
    pub(crate) const fn counts_overhead(&self) -> bool {
        self.counters.namespaces > 0
    }

    /// Reports a change of a row to the observer, if its table declares an overhead.
    pub(super) fn report_change(&mut self, key: &[u8], value: Option<&[u8]>) {
        let Some(Ok(table)) = key.first().map(|byte| Table::from_byte(*byte)) else { return };
        match table.declaration().quota {
            // Puts and appends have read the old row anyway, and report the change themselves.
            Quota::Bytes(Size::Indexed | Size::Stream) => {}
            Quota::Bytes(_) | Quota::Overhead(_) | Quota::ById(_) => {
                if let Err(error) = self.observer.row_changing(self, table, key, value) {
                    self.counting_error.get_or_insert(error);
                }
            }
            _ => {}
        }
    }
}
