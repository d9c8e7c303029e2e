//! The table of a `describe` command: one row for each fact about one object.

use crate::cli::output::{
    show::Shown,
    table::{Table, optional},
};

/// Names with their values; `-` for an empty value.
pub(crate) fn fields(facts: impl IntoIterator<Item = (&'static str, String)>) -> Shown {
    let mut table = Table::new(&["FIELD", "VALUE"]);
    for (name, value) in facts {
        table.row([name.into(), optional(&value).into()]);
    }
    table.into()
}
