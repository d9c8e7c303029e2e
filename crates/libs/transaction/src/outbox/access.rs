//! Checks that a connection sees and may change all rows of the outbox.
//!
//! A poll cannot find that out: the table also looks empty on a standby, without the right to delete, and
//! under row-level security. The checks change no row and fire no trigger.

use super::{error::Error, table::Connection};

/// The columns that a relay reads.
const COLUMNS: &str =
    "id, batch, event_id, stream, event_key, event_type, data, content_type, tags, metadata";

/// What a relay needs, between `GRANT` and the name of its role.
const RIGHTS: &str = "SELECT, UPDATE, DELETE ON quorate_outbox TO";

const HIDDEN: &str = "row-level security may hide rows of quorate_outbox; give this role a policy \
                      with USING (true), or BYPASSRLS";

/// MySQL's SQLSTATE for a missing privilege.
const ACCESS_DENIED: &str = "42000";

/// The SQLSTATE for a write in a read-only transaction.
const READ_ONLY_TRANSACTION: &str = "25006";

/// Checks all that a relay needs. In PostgreSQL, returns the table's oid.
pub(super) async fn check_relay(connection: &mut Connection) -> Result<Option<i64>, Error> {
    if !connection.dialect().is_postgres {
        return check_mysql(connection).await.map(|()| None);
    }
    let problems = [
        ("pg_is_in_recovery()", "the server is a standby; connect to the primary"),
        (
            "current_setting('transaction_read_only')::bool",
            "transactions are read-only; turn default_transaction_read_only off for this role",
        ),
        (
            &format!(
                "false = ANY (SELECT has_column_privilege('quorate_outbox', name, 'SELECT')
                FROM unnest('{{{COLUMNS}}}'::text[]) name)"
            ),
            "the role may not read the rows; run GRANT#",
        ),
        (
            "NOT has_column_privilege('quorate_outbox', 'batch', 'UPDATE')",
            "the role may not mark rows; run GRANT#",
        ),
        (
            "NOT has_table_privilege('quorate_outbox', 'DELETE')",
            "the role may not delete rows; run GRANT#",
        ),
        (&hides_rows("r, w, d"), HIDDEN),
    ];
    refuse_any(connection, &problems).await.map(Some)
}

/// Checks that a count of the rows is complete.
pub(super) async fn check_reader(connection: &mut Connection) -> Result<(), Error> {
    if connection.dialect().is_postgres {
        refuse_any(connection, &[(&hides_rows("r"), HIDDEN)]).await?;
    }
    Ok(())
}

/// Fails with the message of the first condition that holds, where `#` is the rest of a `GRANT`. Otherwise
/// returns the table's oid.
async fn refuse_any(connection: &mut Connection, problems: &[(&str, &str)]) -> Result<i64, Error> {
    let cases =
        problems.iter().enumerate().map(|(at, (holds, _))| format!("WHEN {holds} THEN {at} "));
    let cases = String::from_iter(cases);
    let select = format!(
        "SELECT 'quorate_outbox'::regclass::oid, CASE {cases} END, quote_ident(current_user)"
    );
    let row = connection.row(&select).await?;
    match row.number(1).and_then(|at| problems.get(usize::try_from(at).ok()?)) {
        Some((_, message)) => {
            let grant = format!(" {RIGHTS} {}", row.text(2).unwrap_or_default());
            Err(Error::Unfit(message.replace('#', &grant)))
        }
        None => Ok(row.number(0).unwrap_or_default()),
    }
}

/// A condition that holds unless the role's policies pass every row, for each of these values of `polcmd`.
fn hides_rows(commands: &str) -> String {
    format!(
        "row_security_active('quorate_outbox') AND EXISTS (
        SELECT FROM unnest('{{{commands}}}'::\"char\"[]) command WHERE (
            SELECT bool_or(polpermissive AND is_open) AND bool_and(polpermissive OR is_open)
            FROM pg_policy, coalesce(pg_get_expr(polqual, polrelid) = 'true', NOT polpermissive) is_open
            WHERE polrelid = 'quorate_outbox'::regclass AND polcmd IN ('*', command) AND EXISTS (
                SELECT FROM unnest(polroles) member
                WHERE CASE member WHEN 0 THEN true ELSE pg_has_role(member, 'USAGE') END)
        ) IS NOT TRUE)"
    )
}

/// MySQL has no function for privileges, but checks them for statements that match no row.
async fn check_mysql(connection: &mut Connection) -> Result<(), Error> {
    // An administrator could write to a replica, and would break it.
    let read_only = "SELECT concat(@@global.read_only) NOT IN ('0', 'OFF'), current_user()";
    let session = connection.row(read_only).await?;
    if session.number(0) == Some(1) {
        let message = "the server is read-only, as a standby is; connect to the primary";
        return Err(Error::Unfit(message.to_owned()));
    }
    let statements = format!(
        "SELECT {COLUMNS} FROM quorate_outbox WHERE false;
        UPDATE quorate_outbox SET batch = NULL WHERE false; DELETE FROM quorate_outbox WHERE false"
    );
    match connection.query(&statements).await {
        Err(Error::Database(sqlx::Error::Database(error))) => Err(match error.code().as_deref() {
            Some(ACCESS_DENIED) => Error::Unfit(format!(
                "{}; run GRANT {RIGHTS} '{}'",
                error.message(),
                session.text(1).unwrap_or_default().replace('@', "'@'")
            )),
            Some(READ_ONLY_TRANSACTION) => {
                Error::Unfit("transactions are read-only; turn tx_read_only off".to_owned())
            }
            _ => Error::Database(sqlx::Error::Database(error)),
        }),
        other => other.map(drop),
    }
}
