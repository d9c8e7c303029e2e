//! The grants that a statement needs beyond those of its command.
//!
//! A statement is planned against the definitions that its caller may read. So no error or hint can
//! name another one, and a forbidden name is denied in the same way whether it exists or not.

use std::borrow::Cow;

use quorate_persistent_query::Definitions;
use quorate_proto::auth::v1::{Access, Kind};
use quorate_sql::{Selection, Statement};
use quorate_state_machine::{Names, RequiredAccess};

/// What the caller must be allowed to read. For a SELECT, this holds as long as it runs.
pub(super) fn of_statement(
    statement: &Statement,
    known: &Definitions,
) -> Vec<RequiredAccess<'static>> {
    match statement {
        Statement::Select(query) | Statement::Explain(query) => {
            let stored = query.uses().iter().filter(|name| known.local(name).is_none());
            let definitions = stored.map(|name| of_definition(name));
            definitions.chain(query.selections().iter().map(of_events)).collect()
        }
        Statement::Create { selections, .. } => selections.iter().map(of_events).collect(),
        // A list is filtered, a shown name may be a stream, and the command of a change declares the rest.
        Statement::Show(_)
        | Statement::ShowStreams
        | Statement::ShowCreate(_)
        | Statement::Describe(_)
        | Statement::DescribeStream(_)
        | Statement::Set(_)
        | Statement::Insert { .. }
        | Statement::CreateMaterialized { .. }
        | Statement::Drop { .. }
        | Statement::Pause(_)
        | Statement::Resume { .. } => Vec::new(),
    }
}

pub(super) fn of_definition(name: &str) -> RequiredAccess<'static> {
    RequiredAccess::new(Access::Read, Kind::Sql, Names::exact(name)).into_owned()
}

fn of_events(selection: &Selection) -> RequiredAccess<'static> {
    let name = Cow::Owned(selection.stream.clone().into_bytes());
    let names = if selection.prefix { Names::Prefix(name) } else { Names::Exact(name) };
    RequiredAccess::new(Access::Read, Kind::Stream, names)
}
