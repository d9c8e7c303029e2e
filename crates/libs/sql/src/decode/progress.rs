//! Counts the nested values of one event, and records where its decoding fails.

use std::cell::{Cell, OnceCell, RefCell};

use serde::de;

use crate::value::Type;

/// The most elements of arrays and fields of nested rows in one event. The event's size does not
/// bound them, because `{}` has a NULL for every declared field.
pub(super) const MAX_NESTED_VALUES: usize = 1 << 19;

/// Why an event does not fit the declared fields.
#[derive(Debug, PartialEq, thiserror::Error)]
#[error("{message}")]
pub(crate) struct DecodeError {
    pub(crate) message: String,
    /// The declared type of the value in the data that does not fit, if that is the error.
    pub(super) refused_type: Option<Type>,
}

impl DecodeError {
    pub(super) fn new(message: impl Into<String>) -> Self {
        Self { message: message.into(), refused_type: None }
    }
}

/// The state of decoding one event.
#[derive(Default)]
pub(super) struct Progress {
    nested_values: Cell<usize>,
    /// After an error, the names of the fields that contain it.
    pub(super) path: RefCell<Vec<String>>,
    /// After an error, the type of the innermost value that contains it.
    refused_type: OnceCell<Type>,
}

impl Progress {
    pub(super) fn count<E: de::Error>(&self, values: usize) -> Result<(), E> {
        self.nested_values.update(|count| count + values);
        if self.nested_values.get() > MAX_NESTED_VALUES {
            return Err(E::custom(format_args!("more than {MAX_NESTED_VALUES} nested values")));
        }
        Ok(())
    }

    /// An error passes through the enclosing values too, so only the first type is kept.
    #[cold]
    pub(super) fn refuse(&self, ty: &Type) {
        self.refused_type.get_or_init(|| ty.clone());
    }

    #[cold]
    pub(super) fn explain(&self, error: &serde_json::Error) -> DecodeError {
        let path = self.path.borrow().join(".");
        if !error.is_data() {
            DecodeError::new(format!("the data is not valid JSON: {error}"))
        } else if path.is_empty() {
            DecodeError::new("the data is not a JSON object")
        } else {
            let error = error.to_string();
            let why = error.rsplit_once(" at line ").map_or(&*error, |(why, _)| why);
            let message = format!("field `{path}`: {why}");
            DecodeError { message, refused_type: self.refused_type.get().cloned() }
        }
    }
}
