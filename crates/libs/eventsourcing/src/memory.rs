//! A store in memory, for tests of applications.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use quorate_proto::event::v1::{
    AppendRequest, AppendResponse, Deletion, Event, ExpectedState, ReadRequest, RecordedEvent,
    Removals, Stream, SubscribeRequest, SubscribeResponse, append_request::Expected,
};
use tokio::sync::watch;
use uuid::Uuid;

use crate::{Store, StoreError, clock, selection::matches, store::Batches};

/// A store without a server: for tests, and lost with the process. It never removes events.
#[derive(Clone, Debug)]
pub struct MemoryStore {
    id: Uuid,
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
    streams: BTreeMap<String, Stream>,
    snapshots: BTreeMap<String, Bytes>,
}

impl Default for MemoryStore {
    fn default() -> Self {
        Self { id: Uuid::new_v4(), shared: Arc::default() }
    }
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
        self.streams.get(stream).map_or(0, |stream| stream.version)
    }

    fn push(&mut self, stream: &str, event: Event) {
        let version = self.version(stream) + 1;
        let position = self.last() + 1;
        let record_time = Some(clock::now().into());
        let described = self.streams.entry(stream.to_owned()).or_insert_with(|| Stream {
            name: stream.to_owned(),
            first_version: 1,
            create_time: record_time,
            ..Stream::default()
        });
        described.version = version;
        described.last_position = position;
        self.events.push(RecordedEvent {
            stream: stream.to_owned(),
            version,
            position,
            id: if event.id.is_empty() { Uuid::new_v4().to_string() } else { event.id },
            r#type: event.r#type,
            data: event.data,
            metadata: event.metadata,
            tags: event.tags,
            record_time,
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

#[async_trait]
impl Store for MemoryStore {
    async fn append(&self, request: AppendRequest) -> Result<AppendResponse, StoreError> {
        let mut log = self.log();
        log.check(&request)?;
        let before = log.last();
        let first_version = log.version(&request.stream) + 1;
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
        let ReadRequest { stream, from, filters, limit, backwards, .. } = request;
        let selected = |event: &&RecordedEvent| {
            let number = if stream.is_empty() { event.position } else { event.version };
            (stream.is_empty() || event.stream == stream)
                && (from == 0 || if backwards { number <= from } else { number >= from })
                && (filters.is_empty() || filters.iter().any(|filter| matches(filter, event)))
        };
        let log = self.log();
        let limit = usize::try_from(limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        let found = log.events.iter().filter(selected);
        let events = if backwards {
            found.rev().take(limit).cloned().collect()
        } else {
            found.take(limit).cloned().collect()
        };
        stream::iter([Ok(events)]).boxed()
    }

    fn subscribe(&self, request: SubscribeRequest) -> Batches<SubscribeResponse> {
        let changes = self.shared.last.subscribe();
        let begin = (self.clone(), changes, request, None::<u64>);
        let responses =
            stream::unfold(begin, async |(store, mut changes, mut request, reported)| {
                // Only after the first response, which may be without events.
                if let Some(reported) = reported {
                    changes.wait_for(|last| *last > reported).await.ok()?;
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
                // `from` is a position for all streams, but a version for one stream.
                if request.stream.is_empty() {
                    request.from = position + 1;
                } else if let Some(last) = events.last() {
                    request.from = last.version + 1;
                }
                let response = SubscribeResponse {
                    events,
                    position,
                    caught_up: reported.is_none(),
                    ..Default::default()
                };
                Some((Ok(response), (store, changes, request, Some(position))))
            });
        responses.boxed()
    }

    async fn last_position(&self) -> Result<u64, StoreError> {
        Ok(self.log().last())
    }

    async fn identity(&self) -> Result<String, StoreError> {
        Ok(self.id.to_string())
    }

    fn location(&self) -> String {
        self.id.to_string()
    }

    fn streams(&self, prefix: &str) -> Batches<Vec<Stream>> {
        let is_listed = |stream: &&Stream| stream.name.starts_with(prefix);
        stream::iter([Ok(self.log().streams.values().filter(is_listed).cloned().collect())]).boxed()
    }

    async fn describe(&self, stream: &str) -> Result<Option<Stream>, StoreError> {
        Ok(self.log().streams.get(stream).cloned())
    }

    async fn deletions(&self, _prefix: &str, _after: u64) -> Result<Vec<Deletion>, StoreError> {
        Ok(Vec::new())
    }

    async fn removals(&self, _prefix: &str) -> Result<Option<Removals>, StoreError> {
        Ok(Some(Removals::default()))
    }

    async fn snapshot(&self, key: &str) -> Result<Option<Bytes>, StoreError> {
        Ok(self.log().snapshots.get(key).cloned())
    }

    async fn save_snapshot(
        &self,
        key: &str,
        snapshot: Bytes,
        replaces: Option<Bytes>,
    ) -> Result<bool, StoreError> {
        let snapshots = &mut self.log().snapshots;
        let is_unchanged = snapshots.get(key) == replaces.as_ref();
        if is_unchanged {
            snapshots.insert(key.to_owned(), snapshot);
        }
        Ok(is_unchanged)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_subscription_to_one_stream_skips_no_version() {
        let store = MemoryStore::new();
        let request = SubscribeRequest { stream: "own".into(), ..Default::default() };
        let mut responses = store.subscribe(request);
        for version in 1..=3 {
            for stream in ["other", "own"] {
                let events = vec![Event::default()];
                let request = AppendRequest { stream: stream.into(), events, ..Default::default() };
                store.append(request).await.expect("it has no condition");
            }
            let response = responses.next().await.expect("it is open").expect("it cannot fail");
            let versions: Vec<_> = response.events.iter().map(|event| event.version).collect();
            assert_eq!(versions, [version]);
            assert!(responses.next().now_or_never().is_none(), "it waits for the next append");
        }
    }
}
