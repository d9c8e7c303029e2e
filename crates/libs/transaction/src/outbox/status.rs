//! What waits in an outbox, and whether a relay works on it.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{
    access::{check_reader, check_relay},
    error::Error,
    lock::{Pulse, UNKNOWN_BEAT},
    schema::check_layout,
    state,
    table::{Connection, Outbox},
};

/// How long the next beat of a relay is awaited.
const BEAT_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause between two reads of a relay's beat.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What waits in an outbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// The number of committed rows.
    pub rows: u64,
    /// The id of the first row, and the time since it was inserted.
    pub oldest: Option<(i64, Duration)>,
    /// Whether a relay has worked during the call. One that fails, is frozen or is cut off does not count.
    pub has_relay: bool,
    /// The id of the row that blocks the relay; [`Outbox::blockage`] has the reason.
    pub blocked: Option<i64>,
    /// The number of parked rows.
    pub parked: u64,
    /// False as long as [`Error::Outdated`] or [`Error::NoGrant`] applies. Then `blocked` and `parked` may be missing.
    pub is_current: bool,
}

impl Outbox {
    /// Counts the rows that wait. If a relay has the lock, it first waits for its next sign of life, which
    /// comes every second, for at most 5 s.
    ///
    /// # Errors
    /// If the database cannot be reached or refuses; [`Error::NoTable`]; [`Error::Unfit`] if rows are hidden.
    pub async fn status(&self) -> Result<Status, Error> {
        let mut connection = self.connect().await?;
        let has_relay = has_relay(&mut connection).await?;
        let status = count(&mut connection).await;
        connection.close().await;
        Ok(Status { has_relay, ..status? })
    }

    /// As [`Outbox::status`], but it looks for no relay: `has_relay` is false.
    ///
    /// # Errors
    /// As [`Outbox::status`].
    pub async fn backlog(&self) -> Result<Status, Error> {
        let mut connection = self.connect().await?;
        let status = count(&mut connection).await;
        connection.close().await;
        status
    }

    /// The [`Error::Row`] that a relay has last met, if that row still waits.
    ///
    /// # Errors
    /// If the database cannot be reached.
    pub async fn blockage(&self) -> Result<Option<Error>, Error> {
        let mut connection = self.connect().await?;
        let state = state::load(&mut connection).await;
        connection.close().await;
        Ok(state?.and_then(|state| state.blocked).map(|(id, reason)| Error::Row { id, reason }))
    }

    /// Checks that a relay could read, mark and delete all rows. A relay repeats this every second.
    ///
    /// # Errors
    /// [`Error::NoTable`] or [`Error::Unfit`]; other errors if the database cannot be asked.
    pub async fn check(&self) -> Result<(), Error> {
        let mut connection = self.connect().await?;
        check_layout(&mut connection).await?;
        let checked = check_relay(&mut connection).await;
        connection.close().await;
        checked.map(drop)
    }
}

async fn count(connection: &mut Connection) -> Result<Status, Error> {
    check_reader(connection).await?;
    check_layout(connection).await?;
    let state = state::load(connection).await?;
    let is_current = state.is_some();
    let state::State { unread, blocked, parked } = state.unwrap_or_default();
    // The count mentions `batch` because `Unread::rows` needs a column other than `id`.
    let select = format!(
        "{} SELECT total, lowest, (SELECT {} FROM quorate_outbox WHERE id = lowest)
        FROM (SELECT count(coalesce(batch, 0)) AS total, min(id) AS lowest FROM {}) counted",
        connection.by_index(),
        connection.dialect().age_ms,
        unread.unwrap_or_default().rows(connection)
    );
    let row = connection.row(&select).await?;
    let count = |column| row.number(column).unwrap_or(0).max(0).cast_unsigned();
    let oldest = row.number(1).map(|id| (id, Duration::from_millis(count(2))));
    let blocked = blocked.map(|(id, _)| id);
    Ok(Status { rows: count(0), oldest, has_relay: false, blocked, parked, is_current })
}

/// A lock or a lease outlasts its relay, so only a new beat counts.
async fn has_relay(connection: &mut Connection) -> Result<bool, Error> {
    let deadline = Instant::now() + BEAT_TIMEOUT;
    let Some(first) = Pulse::read(connection).await?.beat else { return Ok(false) };
    while Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        let Some(beat) = Pulse::read(connection).await?.beat else { break };
        if beat != first || beat == UNKNOWN_BEAT {
            return Ok(true);
        }
    }
    Ok(false)
}
