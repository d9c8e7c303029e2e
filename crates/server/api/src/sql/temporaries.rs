//! Temporary sources and views.
//!
//! A node stores no temporary definitions. The client sends them with each statement, and gets the
//! new list after a change. They grant no rights: a statement needs the grants on everything that
//! they read.

use quorate_persistent_query::{Definitions, at_start, invalid_sql, kind};
use quorate_proto::{
    command::v1::{Reason, Refusal},
    refusal,
    sql::v1::{ExecuteRequest, ExecuteResponse, Temporaries, execute_response::Part},
};
use quorate_sql::Statement;
use quorate_state_machine::kind_name;

/// The most temporary definitions of a script, and the most bytes of their statements.
const COUNT_MAX: usize = 100;
const BYTES_MAX: usize = 128 << 10;

fn check_size(statements: &[String]) -> Result<(), Refusal> {
    let bytes: usize = statements.iter().map(String::len).sum();
    if statements.len() <= COUNT_MAX && bytes <= BYTES_MAX {
        return Ok(());
    }
    let message = format!(
        "a script has at most {COUNT_MAX} temporary definitions with {BYTES_MAX} bytes: drop some"
    );
    Err(refusal(Reason::TooLarge, message).with("bytes", bytes).with("limit", BYTES_MAX))
}

/// Makes the temporary definitions of a request visible to its statement.
pub(super) fn load(definitions: &mut Definitions, request: &ExecuteRequest) -> Result<(), Refusal> {
    let Some(Temporaries { statements }) = &request.temporaries else { return Ok(()) };
    check_size(statements)?;
    for sql in statements {
        definitions.add_local(sql).map_err(|error| {
            refusal(Reason::InvalidSql, format!("a statement in `temporaries` is wrong: {error}"))
        })?;
    }
    Ok(())
}

/// The response to a CREATE TEMPORARY or DROP TEMPORARY; `None` for any other statement.
pub(super) fn change(
    definitions: &Definitions,
    request: &ExecuteRequest,
    statement: &Statement,
) -> Result<Option<ExecuteResponse>, Refusal> {
    let (Statement::Create { temporary: true, object, name, .. }
    | Statement::Drop { temporary: true, object, name, .. }) = statement
    else {
        return Ok(None);
    };
    let Some(Temporaries { mut statements }) = request.temporaries.clone() else {
        let message = "a temporary definition lasts for one script: use `quorate sql`, or \
            `sql_script` of a client, or set `temporaries`";
        return Err(invalid_sql(at_start(message.into())));
    };
    let old = definitions.local(name).filter(|old| statements.contains(&old.sql));
    let is_same_kind = old.is_some_and(|old| old.kind() == kind(*object));
    let what = format!("temporary {} {name}", kind_name(kind(*object)));
    let is_other = |sql: &String| old.is_none_or(|old| old.sql != *sql);
    let message = match statement {
        Statement::Create { .. } if old.is_none() => {
            statements.push(request.sql.trim().to_owned());
            format!("created {what}")
        }
        Statement::Create { or_replace: true, .. } if is_same_kind => {
            statements.retain(is_other);
            statements.push(request.sql.trim().to_owned());
            format!("replaced {what}")
        }
        Statement::Create { if_not_exists: true, .. } if is_same_kind => {
            format!("{what} exists already")
        }
        Statement::Create { .. } => {
            let message =
                format!("the temporary \"{name}\" exists: drop it first, or choose another name");
            return Err(refusal(Reason::DefinitionExists, message).with("name", name));
        }
        _ if is_same_kind => {
            statements.retain(is_other);
            format!("dropped {what}")
        }
        Statement::Drop { if_exists: true, .. } => format!("{what} does not exist"),
        _ => {
            let message = format!("there is no {what}: SHOW SOURCES and SHOW VIEWS list the names");
            return Err(refusal(Reason::DefinitionNotFound, message).with("name", name));
        }
    };
    check_size(&statements)?;
    let part = Some(Part::Message(message));
    let temporaries = Some(Temporaries { statements });
    Ok(Some(ExecuteResponse { part, temporaries, ..ExecuteResponse::default() }))
}
