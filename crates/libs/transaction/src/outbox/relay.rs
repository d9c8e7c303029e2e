//! The relay: marks the first rows as a batch, appends them, and deletes them.
//!
//! After a crash, the marked rows are sent again, and the cluster recognises their event ids. It also
//! recognises each of them alone, so a refused batch is sent row by row, up to the row that is wrong. A
//! relay that has lost its lock can only repeat events; the lock saves work, and safety does not need it.

use std::{
    convert::Infallible,
    future::pending,
    mem,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use quorate_client::{Client, Reason};
use quorate_proto::event::v1::{AppendRequest, Event};
use tokio::time::{Instant, sleep, sleep_until};

use super::{
    error::Error,
    lock::Lock,
    parked, state,
    table::{Connection, EVENT_COLUMNS, Outbox, Row},
    window::Window,
};

/// The maximum size of the data, tags and metadata in a batch, in bytes; half of what an append takes.
const BATCH_BYTES_MAX: i64 = 2 << 20;

/// The pause after a failure, and between the attempts of a relay that stands by.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The indexes in a row that has `id` and then [`EVENT_COLUMNS`].
mod column {
    pub(super) const EVENT_ID: usize = 1;
    pub(super) const STREAM: usize = 2;
    pub(super) const KEY: usize = 3;
    pub(super) const TYPE: usize = 4;
    pub(super) const DATA: usize = 5;
    pub(super) const CONTENT_TYPE: usize = 6;
    pub(super) const TAGS: usize = 7;
    pub(super) const METADATA: usize = 8;
}

/// Moves the rows of an outbox into streams, each once, the lowest ids first.
///
/// Any number of relays may run for a table: one works, and the others stand by. It takes one connection
/// out of the pool, and needs `write` on the streams. For PgBouncer, give the pool `extra_float_digits(None)`.
#[derive(Clone, Debug)]
#[must_use]
pub struct Relay {
    client: Client,
    outbox: Outbox,
    stream: Option<String>,
    interval: Duration,
    memory: Arc<Mutex<Memory>>,
}

/// What a relay keeps between batches. It starts anew after a failure of the database.
#[derive(Debug, Default)]
struct Memory {
    window: Window,
    /// The blocking row and the reason that `status` can read.
    stored: Option<(i64, String)>,
    has_warned: bool,
}

impl Memory {
    /// Logs the first refusal to store the state. Only `status` reads that, so the relay continues.
    fn warn_once(&mut self, refusal: &Error) {
        if self.has_warned {
            return;
        }
        self.has_warned = true;
        let error =
            if matches!(refusal, Error::NoTable) { Error::Outdated } else { Error::NoGrant };
        tracing::warn!(%error, "cannot store the relay's state");
    }
}

impl Relay {
    /// The maximum of [`Relay::interval`].
    pub const INTERVAL_MAX: Duration = Duration::from_secs(30);

    /// A relay for the outbox in the database of a pool.
    pub fn new(client: Client, outbox: impl Into<Outbox>) -> Self {
        let outbox = outbox.into();
        let interval = Duration::from_millis(100);
        Self { client, outbox, stream: None, interval, memory: Arc::default() }
    }

    /// Sets the stream of rows that name none. All relays of a table need the same one.
    pub fn stream(mut self, stream: impl Into<String>) -> Self {
        self.stream = Some(stream.into());
        self
    }

    /// Sets the pause before an empty table is read again. Default 100 ms; zero reads without a pause. A
    /// longer one than [`Relay::INTERVAL_MAX`] counts as that.
    pub fn interval(mut self, interval: Duration) -> Self {
        self.interval = interval.min(Self::INTERVAL_MAX);
        self
    }

    /// Relays until the future is dropped, which is safe at any time. It logs each failure when it first
    /// occurs, and retries every second.
    pub async fn run(&self) -> Infallible {
        self.run_until(pending(), |_| ()).await
    }

    /// As [`Relay::run`], until `stop` completes. Then another relay can take over at once, also behind a
    /// pooler. For metrics, `report` gets the number of rows of each batch, 0 at least every second while
    /// this relay finds none, and each failure, including [`Error::Busy`].
    pub async fn run_until<T>(
        &self,
        stop: impl Future<Output = T>,
        mut report: impl FnMut(Result<usize, &Error>),
    ) -> T {
        let mut held = None;
        let relay = async {
            let mut logged = String::new();
            loop {
                let Err(error) = self.serve(&mut held, &mut logged, &mut report).await;
                report(Err(&error));
                let text = error.to_string();
                if text != logged {
                    match error {
                        Error::Busy => tracing::info!("standing by"),
                        Error::Row { .. } => tracing::error!(%error, "outbox is blocked"),
                        _ => tracing::warn!(%error, "cannot relay"),
                    }
                    logged = text;
                }
                // A relay in a better state may take over.
                if let Some(lock) = held.take() {
                    lock.release().await;
                }
                sleep(RETRY_INTERVAL).await;
            }
        };
        let stopped = tokio::select! {
            never = relay => never,
            stopped = stop => stopped,
        };
        if let Some(lock) = held {
            lock.release().await;
        }
        stopped
    }

    /// Relays until the table is empty, and returns the number of rows. Cancel-safe.
    ///
    /// # Errors
    /// The first failure, such as [`Error::Busy`] or [`Error::Row`]. The rows before it are relayed.
    pub async fn drain(&self) -> Result<usize, Error> {
        let mut lock = Lock::take(&self.outbox).await?;
        let drain = async {
            let mut rows = 0;
            loop {
                match self.relay_batch(&mut lock.connection).await? {
                    0 => return Ok(rows),
                    count => rows += count,
                }
                lock.renew().await?;
            }
        };
        let result = drain.await;
        lock.release().await;
        result
    }

    /// Relays until a failure. The lock stays in `held`, also if the future is dropped.
    async fn serve(
        &self,
        held: &mut Option<Lock>,
        logged: &mut String,
        report: &mut impl FnMut(Result<usize, &Error>),
    ) -> Result<Infallible, Error> {
        let lock = held.insert(Lock::take(&self.outbox).await?);
        let mut rows = self.relay_batch(&mut lock.connection).await?;
        logged.clear();
        tracing::info!("relaying");
        if lock.is_unleased() {
            tracing::warn!(
                "relay has no lease, so `status` cannot see it; run `quorate outbox init`"
            );
        }
        loop {
            report(Ok(rows));
            let poll = Instant::now() + if rows == 0 { self.interval } else { Duration::ZERO };
            while lock.due < poll {
                sleep_until(lock.due).await;
                lock.renew().await?;
                report(Ok(0));
            }
            // The timer would round a pause of zero up.
            if Instant::now() < poll {
                sleep_until(poll).await;
            }
            rows = self.relay_batch(&mut lock.connection).await?;
        }
    }

    /// Relays one batch, and returns its number of rows; 0 if the table is empty.
    async fn relay_batch(&self, connection: &mut Connection) -> Result<usize, Error> {
        // The memory is put back only at the end, so an early return or a cancellation resets it.
        let mut memory = mem::take(&mut *self.memory());
        let result = self.relay_next(connection, &mut memory.window).await;
        let blocked = match &result {
            Ok(_) | Err(Error::Append(_)) => None,
            Err(Error::Row { id, reason }) => Some((*id, reason.clone())),
            Err(_) => return result,
        };
        if memory.window.take_progress() || blocked != memory.stored {
            match state::store(connection, memory.window.unread(), blocked.as_ref()).await {
                Ok(()) => memory.stored = blocked,
                Err(error) if !error.is_refusal() => return result.and(Err(error)),
                Err(refusal) => memory.warn_once(&refusal),
            }
        }
        *self.memory() = memory;
        result
    }

    fn memory(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn relay_next(
        &self,
        connection: &mut Connection,
        window: &mut Window,
    ) -> Result<usize, Error> {
        let (ids, events) = self.read_batch(connection, window).await?;
        let Some(first) = ids.first() else { return Ok(0) };
        connection.change(&format!("UPDATE quorate_outbox SET batch = {first}"), &ids).await?;
        match self.deliver(connection, &ids, &events).await {
            Err(Error::Row { .. }) if ids.len() > 1 => {
                for at in 0..ids.len() {
                    match self.deliver(connection, &ids[at..=at], &events[at..=at]).await {
                        // These rows count, and the next batch meets the failure again.
                        Err(Error::Row { .. } | Error::Append(_)) if at > 0 => return Ok(at),
                        delivered => delivered?,
                    }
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
        window: &mut Window,
    ) -> Result<(Vec<i64>, Vec<Event>), Error> {
        let columns = format!("id, {EVENT_COLUMNS}");
        let mut ids = Vec::new();
        let mut events = Vec::new();
        // The chosen rows may be parked or deleted meanwhile.
        while ids.is_empty() {
            let chosen = choose(&window.poll(connection).await?);
            if chosen.is_empty() {
                break;
            }
            for row in connection.select(&columns, &chosen).await? {
                let id = row.number(0).expect("the id was selected as a number");
                match self.event(row) {
                    Ok(event) => events.push(event),
                    Err(reason) if ids.is_empty() => return Err(Error::Row { id, reason }),
                    Err(_) => break,
                }
                ids.push(id);
            }
        }
        Ok((ids, events))
    }

    fn event(&self, mut row: Row) -> Result<Event, String> {
        let data = row.take(column::DATA).map(Into::into);
        // Both databases send text columns as UTF-8.
        let text = |column| row.text(column);
        // Without an id, a repeated append would not be recognised.
        let id =
            text(column::EVENT_ID).filter(|id| !id.is_empty()).ok_or("its `event_id` is empty")?;
        let stream = text(column::STREAM).or_else(|| self.stream.clone());
        Ok(Event {
            id,
            stream: stream.ok_or("it has no `stream`, and the relay has none either (--stream)")?,
            key: text(column::KEY).map(Into::into),
            r#type: text(column::TYPE).unwrap_or_default(),
            data,
            content_type: text(column::CONTENT_TYPE).unwrap_or_default(),
            // Serializers write a missing list or map as JSON's `null`.
            tags: serde_json::from_str::<Option<_>>(
                text(column::TAGS).as_deref().unwrap_or("null"),
            )
            .map_err(|error| format!("its `tags` are no JSON array of strings: {error}"))?
            .unwrap_or_default(),
            metadata: serde_json::from_str::<Option<_>>(
                text(column::METADATA).as_deref().unwrap_or("null"),
            )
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
                | Reason::QuotaExceeded
                | Reason::TopicExists
                | Reason::ErasureRunning,
            ) => Error::Row { id: ids[0], reason: error.to_string() },
            _ => Error::Append(error),
        })?;
        if connection.change("DELETE FROM quorate_outbox", ids).await? >= ids.len() as u64 {
            return Ok(());
        }
        // Fewer rows were deleted than appended: something keeps them, or they were removed meanwhile.
        if !connection.select("id", ids).await?.is_empty() {
            let why = "rows of quorate_outbox remain after their DELETE; remove the trigger or rule that keeps them";
            return Err(Error::Unfit(why.to_owned()));
        }
        parked::forget(connection, ids.iter().zip(events.iter().map(|event| &*event.id))).await
    }
}

/// The ids of the next batch, from rows with the columns id, batch and bytes.
fn choose(rows: &[Row]) -> Vec<i64> {
    let marked = rows.iter().find_map(|row| row.number(1));
    let mut ids = Vec::new();
    let mut bytes = 0;
    for row in rows.iter().filter(|row| row.number(1) == marked) {
        bytes += row.number(2).unwrap_or(0);
        if bytes > BATCH_BYTES_MAX && !ids.is_empty() {
            break;
        }
        ids.extend(row.number(0));
    }
    ids
}
