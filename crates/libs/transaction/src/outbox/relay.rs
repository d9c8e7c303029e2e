//! The relay: marks the first rows as a batch, appends them, and deletes them.
//!
//! After a crash, the marked rows are sent again, and the cluster recognises their event ids. It also
//! recognises each of them alone, so a refused batch is sent row by row, up to the row that is wrong. A
//! relay that has lost its lock can only repeat events; the lock saves work, and safety does not need it.

use std::{convert::Infallible, time::Duration};

use quorate_client::{Client, Reason};
use quorate_proto::event::v1::{AppendRequest, Event};

use super::{
    error::Error,
    table::{Connection, Outbox, Row, list},
};

/// The maximum number of rows in a batch. An append takes that many streams, and all their tags.
const BATCH_ROWS_MAX: usize = 100;

/// The maximum size of the data, tags and metadata in a batch, in bytes; half of what an append takes.
const BATCH_BYTES_MAX: i64 = 2 << 20;

/// The pause after a failure, and between the attempts of a relay that stands by.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Moves the rows of an outbox into streams, each once, the lowest ids first.
///
/// Any number of relays may run for a table: one works, and the others stand by. It takes one connection
/// out of the pool, and needs `write` on the streams.
#[derive(Clone, Debug)]
#[must_use]
pub struct Relay {
    client: Client,
    outbox: Outbox,
    stream: Option<String>,
    interval: Duration,
}

impl Relay {
    /// The maximum of [`Relay::interval`].
    pub const INTERVAL_MAX: Duration = Duration::from_secs(30);

    /// A relay for the outbox in the database of a pool.
    pub fn new(client: Client, outbox: impl Into<Outbox>) -> Self {
        Self { client, outbox: outbox.into(), stream: None, interval: Duration::from_millis(100) }
    }

    /// Sets the stream of rows that name none. All relays of a table need the same one.
    pub fn stream(mut self, stream: impl Into<String>) -> Self {
        self.stream = Some(stream.into());
        self
    }

    /// Sets the pause before an empty table is read again. Default 100 ms; zero reads without a pause. A
    /// longer one than [`Relay::INTERVAL_MAX`] counts as that, because the database closes a silent connection.
    pub fn interval(mut self, interval: Duration) -> Self {
        self.interval = interval.min(Self::INTERVAL_MAX);
        self
    }

    /// Relays until the future is dropped, which is safe at any time. It logs each failure when it first
    /// occurs, and retries every second.
    pub async fn run(&self) -> Infallible {
        let mut logged = String::new();
        loop {
            let Err(error) = self.serve(&mut logged).await;
            let text = error.to_string();
            if text != logged {
                match error {
                    Error::Busy => tracing::info!("standing by"),
                    Error::Row { .. } => tracing::error!(%error, "outbox is blocked"),
                    _ => tracing::warn!(%error, "cannot relay"),
                }
                logged = text;
            }
            pause(RETRY_INTERVAL).await;
        }
    }

    /// Relays until the table is empty, and returns the number of rows. Cancel-safe.
    ///
    /// # Errors
    /// The first failure, such as [`Error::Busy`] or [`Error::Row`]. The rows before it are relayed.
    pub async fn drain(&self) -> Result<usize, Error> {
        let mut connection = self.lock().await?;
        let mut rows = 0;
        let result = loop {
            match self.relay_batch(&mut connection).await {
                Ok(0) => break Ok(rows),
                Ok(count) => rows += count,
                Err(error) => break Err(error),
            }
        };
        connection.close().await;
        result
    }

    /// Relays until a failure. That releases the lock, so that a relay in a better state takes over.
    async fn serve(&self, logged: &mut String) -> Result<Infallible, Error> {
        let mut connection = self.lock().await?;
        let mut outcome = self.relay_batch(&mut connection).await;
        if outcome.is_ok() {
            tracing::info!("relaying");
            logged.clear();
        }
        loop {
            match outcome {
                Ok(0) => pause(self.interval).await,
                Ok(_) => {}
                Err(error) => {
                    connection.close().await;
                    return Err(error);
                }
            }
            outcome = self.relay_batch(&mut connection).await;
        }
    }

    async fn lock(&self) -> Result<Connection, Error> {
        let mut connection = self.outbox.connect().await?;
        let dialect = connection.dialect();
        connection.query(dialect.configure).await?;
        let locked = connection.query(dialect.lock).await?;
        if locked.first().and_then(|row| row.number(0)) == Some(1) {
            return Ok(connection);
        }
        connection.close().await;
        Err(Error::Busy)
    }

    /// Relays one batch, and returns its number of rows; 0 if the table is empty.
    async fn relay_batch(&self, connection: &mut Connection) -> Result<usize, Error> {
        let (ids, events) = self.read_batch(connection).await?;
        let Some(first) = ids.first() else { return Ok(0) };
        connection.change(&format!("UPDATE quorate_outbox SET batch = {first}"), &ids).await?;
        match self.deliver(connection, &ids, &events).await {
            Err(Error::Row { .. }) if ids.len() > 1 => {
                for at in 0..ids.len() {
                    self.deliver(connection, &ids[at..=at], &events[at..=at]).await?;
                }
            }
            delivered => delivered?,
        }
        Ok(ids.len())
    }

    /// The marked rows, or else the first ones; only up to a row that is no event.
    async fn read_batch(
        &self,
        connection: &mut Connection,
    ) -> Result<(Vec<i64>, Vec<Event>), Error> {
        let bytes = connection.dialect().bytes;
        let select = format!(
            "SELECT id, batch, {bytes} FROM quorate_outbox ORDER BY id LIMIT {BATCH_ROWS_MAX}"
        );
        let chosen = choose(&connection.query(&select).await?);
        let (mut ids, mut events) = (Vec::new(), Vec::new());
        if chosen.is_empty() {
            return Ok((ids, events));
        }
        let select = format!(
            "SELECT id, event_id, stream, event_key, event_type, data, content_type, tags, metadata
            FROM quorate_outbox WHERE id IN ({}) ORDER BY id",
            list(&chosen)
        );
        for row in connection.query(&select).await? {
            let id = row.number(0).expect("the id was selected as a number");
            match self.event(row) {
                Ok(event) => events.push(event),
                Err(reason) if ids.is_empty() => return Err(Error::Row { id, reason }),
                Err(_) => break,
            }
            ids.push(id);
        }
        Ok((ids, events))
    }

    fn event(&self, mut row: Row) -> Result<Event, String> {
        let data = row.take(5).map(Into::into);
        // Both databases send text columns as UTF-8.
        let mut text =
            |column| row.take(column).map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        // Without an id, a repeated append would not be recognised.
        let id = text(1).filter(|id| !id.is_empty()).ok_or("its `event_id` is empty")?;
        let stream = text(2).or_else(|| self.stream.clone());
        Ok(Event {
            id,
            stream: stream.ok_or("it has no `stream`, and the relay has none either (--stream)")?,
            key: text(3).map(Into::into),
            r#type: text(4).unwrap_or_default(),
            data,
            content_type: text(6).unwrap_or_default(),
            // Serializers write a missing list or map as JSON's `null`.
            tags: serde_json::from_str::<Option<_>>(text(7).as_deref().unwrap_or("null"))
                .map_err(|error| format!("its `tags` are no JSON array of strings: {error}"))?
                .unwrap_or_default(),
            metadata: serde_json::from_str::<Option<_>>(text(8).as_deref().unwrap_or("null"))
                .map_err(|error| format!("its `metadata` is no JSON object of strings: {error}"))?
                .unwrap_or_default(),
            ..Event::default()
        })
    }

    /// Appends events and deletes their rows. A refusal that a row can cause names the first row.
    async fn deliver(
        &self,
        connection: &mut Connection,
        ids: &[i64],
        events: &[Event],
    ) -> Result<(), Error> {
        let request = AppendRequest { events: events.to_vec(), ..AppendRequest::default() };
        self.client.events().append(request).await.map_err(|error| match error.reason() {
            Some(
                Reason::InvalidArgument
                | Reason::TooLarge
                | Reason::EventIdExists
                | Reason::PermissionDenied
                | Reason::QuotaExceeded,
            ) => Error::Row { id: ids[0], reason: error.to_string() },
            _ => Error::Append(error),
        })?;
        connection.change("DELETE FROM quorate_outbox", ids).await
    }
}

/// The ids of the next batch, from rows with the columns id, batch and bytes.
fn choose(rows: &[Row]) -> Vec<i64> {
    let marked = rows.iter().find_map(|row| row.number(1));
    let (mut ids, mut bytes) = (Vec::new(), 0);
    for row in rows.iter().filter(|row| row.number(1) == marked) {
        bytes += row.number(2).unwrap_or(0);
        if bytes > BATCH_BYTES_MAX && !ids.is_empty() {
            break;
        }
        ids.extend(row.number(0));
    }
    ids
}

#[expect(clippy::disallowed_methods, reason = "the relay polls its table")]
async fn pause(duration: Duration) {
    tokio::time::sleep(duration).await;
}
