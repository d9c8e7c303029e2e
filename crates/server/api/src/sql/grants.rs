//! The grants that a statement needs beyond those of its command.
//!
//! A statement is planned against the definitions that its caller may read. So no error or hint can
//! name another one, and a forbidden name is denied in the same way whether it exists or not.

use quorate_persistent_query::Definitions;
use quorate_proto::auth::v1::{Access, Kind};
use quorate_sql::{Selection, Statement};
use quorate_state_machine::{Names, Require, RequiredAccess, Requirement, Requires};

/// What a statement reads.
#[derive(Clone, Debug, Default)]
pub(super) struct Reads {
    definitions: Vec<String>,
    selections: Vec<Selection>,
}

impl Requires for Reads {
    fn requires<'a>(&'a self, require: Require<'_, 'a>) {
        self.definitions.iter().for_each(|name| require(Requirement::Grant(of_definition(name))));
        for Selection { stream, prefix, .. } in &self.selections {
            require(if *prefix {
                Requirement::Grant(RequiredAccess::new(
                    Access::Read,
                    Kind::Stream,
                    Names::prefix(stream),
                ))
            } else {
                Requirement::Source(stream)
            });
        }
    }
}

/// What the caller must be allowed to read. For a SELECT, this holds as long as it runs.
pub(super) fn of_statement(statement: &Statement, known: &Definitions) -> Reads {
    match statement {
        Statement::Select(query) | Statement::Explain(query) => {
            let stored = query.uses().iter().filter(|name| known.local(name).is_none());
            Reads { definitions: stored.cloned().collect(), selections: query.selections() }
        }
        Statement::Create { selections, .. } => {
            Reads { definitions: Vec::new(), selections: selections.clone() }
        }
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
        | Statement::Resume { .. } => Reads::default(),
    }
}

pub(super) fn of_definition(name: &str) -> RequiredAccess<'static> {
    RequiredAccess::new(Access::Read, Kind::Sql, Names::exact(name)).into_owned()
}
