//! What a relay leaves for `status` in `quorate_outbox_state`: where rows can be, and which one blocks.
//!
//! No relay reads it, and a relay works without it.

use super::{error::Error, table::Connection, window::Unread};

/// Stores where the rows are, and the id of the row that blocks with the reason.
pub(super) async fn store(
    connection: &mut Connection,
    unread: &Unread,
    blocked: Option<&(i64, String)>,
) -> Result<(), Error> {
    let unread = connection.literal(&unread.encode());
    let (id, reason) = blocked.map_or_else(
        || ("NULL".to_owned(), "NULL".to_owned()),
        |(id, reason)| (id.to_string(), connection.literal(reason)),
    );
    let or_else = if connection.is_postgres() {
        "ON CONFLICT (id) DO UPDATE SET"
    } else {
        "ON DUPLICATE KEY UPDATE"
    };
    let upsert = format!(
        "INSERT INTO quorate_outbox_state VALUES (1, {unread}, {id}, {reason})
        {or_else} unread = {unread}, blocked_id = {id}, reason = {reason}"
    );
    connection.query(&upsert).await.map(drop)
}

/// What is stored, and the number of parked rows.
#[derive(Default)]
pub(super) struct State {
    pub(super) unread: Option<Unread>,
    /// Only while that row exists.
    pub(super) blocked: Option<(i64, String)>,
    pub(super) parked: u64,
}

/// `None` if the tables are missing, or this user may not read them.
pub(super) async fn load(connection: &mut Connection) -> Result<Option<State>, Error> {
    let select = format!(
        "{} SELECT unread, (SELECT id FROM quorate_outbox WHERE id = blocked_id), reason, parked
        FROM (SELECT count(*) AS parked FROM quorate_outbox_parked) counted
        LEFT JOIN quorate_outbox_state ON id = 1",
        connection.by_index()
    );
    let row = match connection.row(&select).await {
        Ok(row) => row,
        Err(error) if error.is_refusal() => return Ok(None),
        Err(error) => return Err(error),
    };
    Ok(Some(State {
        unread: Unread::decode(connection, &row.text(0).unwrap_or_default()).await?,
        blocked: row.number(1).zip(row.text(2)),
        parked: row.number(3).unwrap_or(0).cast_unsigned(),
    }))
}
