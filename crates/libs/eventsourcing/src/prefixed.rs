//! A prefix for all names that the library uses in a cluster, so that it fits into a namespace.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _};
use quorate_client::Client;
use quorate_proto::event::v1::{
    AppendRequest, AppendResponse, Deletion, EventFilter, ReadRequest, RecordedEvent, Removals,
    Stream, SubscribeRequest, SubscribeResponse,
};

use crate::{Batches, Store, StoreError, store::SNAPSHOTS};

/// A cluster in which all streams, keys and consumer groups of this library begin with a prefix.
///
/// Use it in place of a [`Client`]: as a [`Store`], and for [`Keys`](crate::Keys) and a
/// [`ProcessManager`](crate::ProcessManager). The application never sees the prefix, and no call
/// reads beyond it. So with the prefix `shop/`, the role `shop/writer` is enough.
#[derive(Clone, Debug)]
pub struct Prefixed {
    pub(crate) client: Client,
    prefix: String,
}

impl Prefixed {
    /// Uses the names that begin with `prefix`, such as `shop/`.
    pub fn new(client: &Client, prefix: impl Into<String>) -> Self {
        Self { client: client.clone(), prefix: prefix.into() }
    }

    /// A name as the cluster has it.
    pub(crate) fn name(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// Limits filters to the streams with the prefix. No filter selects all of those.
    pub(crate) fn confine(&self, mut filters: Vec<EventFilter>) -> Vec<EventFilter> {
        if filters.is_empty() && !self.prefix.is_empty() {
            filters.push(EventFilter::default());
        }
        for filter in &mut filters {
            filter.stream_prefix.insert_str(0, &self.prefix);
        }
        filters
    }

    /// An event as the application knows it.
    pub(crate) fn strip(&self, mut event: RecordedEvent) -> RecordedEvent {
        self.strip_name(&mut event.stream);
        event
    }

    fn strip_name(&self, name: &mut String) {
        if name.starts_with(&self.prefix) {
            name.drain(..self.prefix.len());
        }
    }

    fn strip_all(&self, events: Vec<RecordedEvent>) -> Vec<RecordedEvent> {
        events.into_iter().map(|event| self.strip(event)).collect()
    }
}

/// With the empty prefix.
impl From<&Client> for Prefixed {
    fn from(client: &Client) -> Self {
        Self::new(client, "")
    }
}

impl From<&Self> for Prefixed {
    fn from(other: &Self) -> Self {
        other.clone()
    }
}

#[async_trait]
impl Store for Prefixed {
    async fn append(&self, mut request: AppendRequest) -> Result<AppendResponse, StoreError> {
        request.stream.insert_str(0, &self.prefix);
        if let Some(condition) = &mut request.condition {
            condition.none_match = self.confine(std::mem::take(&mut condition.none_match));
        }
        self.client.append(request).await
    }

    fn read(&self, mut request: ReadRequest) -> Batches<Vec<RecordedEvent>> {
        if request.stream.is_empty() {
            request.filters = self.confine(request.filters);
        } else {
            request.stream.insert_str(0, &self.prefix);
        }
        let this = self.clone();
        Store::read(&self.client, request).map_ok(move |events| this.strip_all(events)).boxed()
    }

    fn subscribe(&self, mut request: SubscribeRequest) -> Batches<SubscribeResponse> {
        request.filters = self.confine(request.filters);
        let this = self.clone();
        let strip = move |batch: SubscribeResponse| SubscribeResponse {
            events: this.strip_all(batch.events),
            ..batch
        };
        self.client.subscribe(request).map_ok(strip).boxed()
    }

    async fn last_position(&self) -> Result<u64, StoreError> {
        self.client.last_position().await
    }

    async fn identity(&self) -> Result<String, StoreError> {
        self.client.identity().await
    }

    fn location(&self) -> String {
        self.client.location() + &self.prefix
    }

    fn timeout(&self) -> Option<Duration> {
        Some(self.client.timeout())
    }

    fn streams(&self, prefix: &str) -> Batches<Vec<Stream>> {
        let this = self.clone();
        let strip = move |mut streams: Vec<Stream>| {
            streams.iter_mut().for_each(|stream| this.strip_name(&mut stream.name));
            streams
        };
        self.client.streams(&self.name(prefix)).map_ok(strip).boxed()
    }

    async fn describe(&self, stream: &str) -> Result<Option<Stream>, StoreError> {
        let described = self.client.describe(&self.name(stream)).await?;
        Ok(described.map(|described| Stream { name: stream.to_owned(), ..described }))
    }

    async fn deletions(&self, prefix: &str, after: u64) -> Result<Vec<Deletion>, StoreError> {
        let mut deletions = self.client.deletions(&self.name(prefix), after).await?;
        deletions.iter_mut().for_each(|deletion| self.strip_name(&mut deletion.stream));
        Ok(deletions)
    }

    async fn removals(&self, prefix: &str) -> Result<Option<Removals>, StoreError> {
        self.client.removals(&self.name(prefix)).await
    }

    async fn snapshot(&self, key: &str) -> Result<Option<Bytes>, StoreError> {
        Ok(self.client.kv().get(self.name(SNAPSHOTS) + key).await?.map(|pair| pair.value))
    }

    async fn save_snapshot(
        &self,
        key: &str,
        snapshot: Bytes,
        replaces: Option<Bytes>,
    ) -> Result<bool, StoreError> {
        crate::store::replace(&self.client, self.name(SNAPSHOTS) + key, snapshot, replaces).await
    }
}
