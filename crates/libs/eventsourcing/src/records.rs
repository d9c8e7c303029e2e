//! What an operator has decided for a reader: parked events, accepted gaps, an accepted restore.
//!
//! Each decision is an event in a stream of the reader. So it has a time and a reason, holds for all
//! processes and for views in memory, and can be appended with the command line. A reader looks at
//! this stream only before it would stop.

use std::{sync::Arc, time::SystemTime};

use futures_util::TryStreamExt as _;
use quorate_proto::event::v1::{AppendRequest, Event, ReadRequest};
use serde::{Deserialize, Serialize};

use crate::{Recorded, Store, StoreError, codec::JSON};

pub(crate) const PARKED: &str = "Parked";
pub(crate) const GAPS_ACCEPTED: &str = "GapsAccepted";
pub(crate) const RESTORE_ACCEPTED: &str = "RestoreAccepted";
/// A process manager has a new consumer group, which counts its missed events from 0.
pub(crate) const GROUP_CREATED: &str = "GroupCreated";

/// An event that an operator has parked.
#[derive(Clone, Debug, PartialEq)]
pub struct Parked {
    /// The position of the event.
    pub position: u64,
    /// The operator's reason.
    pub reason: String,
    /// When it was parked.
    pub time: SystemTime,
}

/// The payload of a record.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    /// The position of a parked event, or of a view after a restore.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) position: Option<u64>,
    /// How many events a consumer group has missed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) missed: Option<u64>,
    pub(crate) reason: String,
}

impl Record {
    pub(crate) fn because(reason: &str) -> Self {
        Self { reason: reason.to_owned(), ..Self::default() }
    }
}

/// The gaps that an operator has accepted.
#[derive(Clone, Copy, Default)]
pub(crate) struct Accepted {
    /// Events up to this position may be missing.
    pub(crate) position: u64,
    /// A consumer group may have missed so many events.
    pub(crate) missed: u64,
}

/// The records of one reader.
#[derive(Clone, Debug)]
pub(crate) struct Records {
    store: Arc<dyn Store>,
    stream: String,
}

impl Records {
    /// `readers` is `projections`, `processes` or `queries`. No aggregate's stream has such a name.
    pub(crate) fn new(store: &Arc<dyn Store>, readers: &str, name: &str) -> Self {
        Self { store: Arc::clone(store), stream: format!("eventsourcing/{readers}/{name}") }
    }

    pub(crate) async fn add(&self, kind: &str, record: Record) -> Result<(), StoreError> {
        let data = serde_json::to_vec(&record).expect("it has only numbers and text");
        let event = Event {
            r#type: kind.to_owned(),
            data: Some(data.into()),
            content_type: JSON.to_owned(),
            ..Event::default()
        };
        let stream = self.stream.clone();
        let events = vec![event];
        self.store.append(AppendRequest { stream, events, ..Default::default() }).await.map(drop)
    }

    pub(crate) async fn park(&self, position: u64, reason: &str) -> Result<(), StoreError> {
        let last = self.store.last_position().await?;
        if !(1..=last).contains(&position) {
            let message = format!("no event has the position {position}; the last one is {last}");
            return Err(StoreError::Other(message.into()));
        }
        self.add(PARKED, Record { position: Some(position), ..Record::because(reason) }).await
    }

    pub(crate) async fn parked(&self) -> Result<Vec<Parked>, StoreError> {
        let mut parked = Vec::new();
        for (event, record) in self.read().await? {
            // A mistyped position must not park an event of the future.
            if event.record().r#type == PARKED
                && let Some(position) = record.position
                && position < event.position()
            {
                parked.push(Parked { position, reason: record.reason, time: event.time() });
            }
        }
        Ok(parked)
    }

    pub(crate) async fn is_parked(&self, position: u64) -> Result<bool, StoreError> {
        let parked = unless_denied(self.parked().await)?;
        Ok(parked.iter().any(|parked| parked.position == position))
    }

    pub(crate) async fn accepted(&self) -> Result<Accepted, StoreError> {
        let mut accepted = Accepted::default();
        for (event, record) in unless_denied(self.read().await)? {
            match event.record().r#type.as_str() {
                GAPS_ACCEPTED => {
                    accepted.position = event.position() - 1;
                    accepted.missed = record.missed.unwrap_or(accepted.missed);
                }
                GROUP_CREATED => accepted.missed = 0,
                _ => {}
            }
        }
        Ok(accepted)
    }

    async fn read(&self) -> Result<Vec<(Recorded, Record)>, StoreError> {
        let request = ReadRequest { stream: self.stream.clone(), ..ReadRequest::default() };
        let mut records = Vec::new();
        for event in self.store.read(request).try_concat().await? {
            match serde_json::from_slice(event.data.as_deref().unwrap_or(b"{}")) {
                Ok(record) => records.push((Recorded::new(event, false), record)),
                Err(error) => {
                    tracing::warn!(stream = self.stream, event.version, %error, "malformed record");
                }
            }
        }
        Ok(records)
    }
}

/// A reader that may not read its records has no exceptions, and reports its own reason to stop.
fn unless_denied<T>(records: Result<Vec<T>, StoreError>) -> Result<Vec<T>, StoreError> {
    match records {
        Err(error) if error.of_cluster().is_some_and(quorate_client::Error::is_denied) => {
            Ok(Vec::new())
        }
        records => records,
    }
}
