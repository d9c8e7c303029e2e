//! A row of a result.

use quorate_proto::sql::v1::ChangeKind;

/// A change of a result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SqlRow {
    /// What happens to the row; always an insert unless the result is updating.
    pub kind: ChangeKind,
    /// The row as a JSON object with one field for each column.
    pub json: String,
}

#[cfg(feature = "serde")]
impl SqlRow {
    /// The row as a value whose fields have the names of columns.
    ///
    /// # Errors
    /// INVALID_ARGUMENT if the row does not fit the type.
    pub fn parse<T: serde::de::DeserializeOwned>(&self) -> Result<T, crate::Error> {
        serde_json::from_str(&self.json).map_err(|error| {
            let name = std::any::type_name::<T>();
            crate::Error::invalid(format!("a row does not fit {name}: {error}"))
        })
    }
}
