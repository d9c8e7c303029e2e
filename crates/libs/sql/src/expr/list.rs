//! Builds a list within the size limit of a value.

use crate::{
    expr::scalar::{Outcome, check_size, weight},
    value::Value,
};

/// Stops as soon as the list is too large.
pub(in crate::expr) fn list(items: impl IntoIterator<Item = Outcome>) -> Outcome {
    let mut bytes = 0;
    let items = items.into_iter().map(|item| {
        bytes += item.as_ref().map_or(0, weight);
        check_size(bytes).and(item)
    });
    items.collect::<Outcome<_>>().map(Value::List)
}
