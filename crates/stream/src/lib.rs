//! Stream operators.

/// What a change does to a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    /// `+I`
    Insert,
    /// `-U`
    UpdateBefore,
    /// `+U`
    UpdateAfter,
    /// `-D`
    Delete,
}

impl ChangeKind {
    /// Whether the row is added.
    pub fn adds(self) -> bool {
        matches!(self, Self::Insert | Self::UpdateAfter)
    }

    /// Flink's symbol.
    pub fn symbol(self) -> &'static str {
        ["+I", "-U", "+U", "-D"][self as usize]
    }
}

/// A change of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change<T> {
    /// What happens to the row.
    pub kind: ChangeKind,
    /// The row.
    pub row: T,
}
