//! A store in memory, for tests of applications.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use quorate_proto::event::v1::{
    AppendRequest, AppendResponse, Event, EventFilter, ExpectedState, ReadRequest, RecordedEvent,
    SubscribeRequest, SubscribeResponse, append_request::Expected,
};
use tokio::sync::watch;

use crate::{Store, StoreError, clock, store::Batches};

/// A store without a server: for tests, and lost with the process.
#[derive(Clone, Debug, Default)]
pub struct MemoryStore {
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    log: Mutex<Log>,
    /// The last position.
    last: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct Log {
    events: Vec<RecordedEvent>,
    versions: BTreeMap<String, u64>,
    snapshots: BTreeMap<String, Bytes>,
}

impl MemoryStore {
    /// An empty store.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    fn log(&self) -> MutexGuard<'_, Log> {
        self.shared.log.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Log {
    fn check(&self, request: &AppendRequest) -> Result<(), StoreError> {
        let version = self.version(&request.stream);
        let holds = match request.expected {
            None => true,
            Some(Expected::ExpectedVersion(expected)) => expected == version,
            Some(Expected::ExpectedState(state)) => match ExpectedState::try_from(state) {
                Ok(ExpectedState::NoStream) => version == 0,
                Ok(ExpectedState::Exists) => version > 0,
                _ => true,
            },
        };
        if !holds {
            let message = format!("stream \"{}\" is at version {version}", request.stream);
            return Err(StoreError::Conflict(message));
        }
        let Some(condition) = &request.condition else { return Ok(()) };
        let mut newer = self.events.iter().skip_while(|event| event.position <= condition.after);
        match newer.find(|event| condition.none_match.iter().any(|filter| matches(filter, event))) {
            None => Ok(()),
            Some(event) => {
                let message = format!("the event at position {} matches", event.position);
                Err(StoreError::Conflict(message))
            }
        }
    }

    fn version(&self, stream: &str) -> u64 {
        self.versions.get(stream).copied().unwrap_or_default()
    }

    fn push(&mut self, stream: &str, event: Event) {
        let version = self.version(stream) + 1;
        self.versions.insert(stream.to_owned(), version);
        self.events.push(RecordedEvent {
            stream: stream.to_owned(),
            version,
            position: self.last() + 1,
            id: event.id,
            r#type: event.r#type,
            data: event.data,
            metadata: event.metadata,
            tags: event.tags,
            record_time: Some(clock::now().into()),
            content_type: event.content_type,
            key: event.key,
            headers: event.headers,
            event_time: event.event_time,
            redacted: false,
        });
    }

    fn last(&self) -> u64 {
        u64::try_from(self.events.len()).expect("a length fits")
    }
}

/// Whether an event matches a filter, as the proto defines it.
fn matches(filter: &EventFilter, event: &RecordedEvent) -> bool {
    event.stream.starts_with(&filter.stream_prefix)
        && (filter.types.is_empty() || filter.types.contains(&event.r#type))
        && filter.tags.iter().all(|tag| event.tags.contains(tag))
}

#[async_trait]
impl Store for MemoryStore {
    async fn append(&self, request: AppendRequest) -> Result<AppendResponse, StoreError> {
        let mut log = self.log();
        log.check(&request)?;
        let (before, first_version) = (log.last(), log.version(&request.stream) + 1);
        for event in request.events {
            log.push(&request.stream, event);
        }
        let response = AppendResponse {
            first_version,
            last_version: log.version(&request.stream),
            first_position: before + 1,
            last_position: log.last(),
            stream: request.stream,
            ..AppendResponse::default()
        };
        self.shared.last.send_replace(response.last_position);
        Ok(response)
    }

    fn read(&self, request: ReadRequest) -> Batches<Vec<RecordedEvent>> {
        let ReadRequest { stream, from, filters, .. } = request;
        let selected = |event: &&RecordedEvent| {
            let number = if stream.is_empty() { event.position } else { event.version };
            (stream.is_empty() || event.stream == stream)
                && number >= from
                && (filters.is_empty() || filters.iter().any(|filter| matches(filter, event)))
        };
        let events = self.log().events.iter().filter(selected).cloned().collect();
        stream::iter([Ok(events)]).boxed()
    }

    fn subscribe(&self, request: SubscribeRequest) -> Batches<SubscribeResponse> {
        let changes = self.shared.last.subscribe();
        let begin = (self.clone(), changes, request, false);
        let responses =
            stream::unfold(begin, async |(store, mut changes, mut request, caught_up)| {
                // Only after the first response, which may be without events.
                if caught_up {
                    let from = request.from;
                    changes.wait_for(|last| *last >= from).await.ok()?;
                }
                let position = *changes.borrow_and_update();
                let read = ReadRequest {
                    stream: request.stream.clone(),
                    from: request.from,
                    filters: request.filters.clone(),
                    ..ReadRequest::default()
                };
                let mut events = store.read(read).next().await?.ok()?;
                events.retain(|event| event.position <= position);
                request.from = position + 1;
                let response = SubscribeResponse {
                    events,
                    position,
                    caught_up: !caught_up,
                    ..Default::default()
                };
                Some((Ok(response), (store, changes, request, true)))
            });
        responses.boxed()
    }

    async fn last_position(&self) -> Result<u64, StoreError> {
        Ok(self.log().last())
    }

    async fn snapshot(&self, key: &str) -> Result<Option<Bytes>, StoreError> {
        Ok(self.log().snapshots.get(key).cloned())
    }

    async fn save_snapshot(&self, key: &str, snapshot: Bytes) -> Result<(), StoreError> {
        self.log().snapshots.insert(key.to_owned(), snapshot);
        Ok(())
    }
}
