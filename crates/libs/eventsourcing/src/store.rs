//! What the library needs of an event store.

use std::fmt::Debug;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream::BoxStream};
use quorate_client::{Client, Put, Range, Reason};
use quorate_proto::event::v1::{
    AppendRequest, AppendResponse, ListStreamsRequest, ReadRequest, RecordedEvent,
    SubscribeRequest, SubscribeResponse,
};

use crate::StoreError;

/// The keys of snapshots begin with this.
pub(crate) const SNAPSHOTS: &str = "eventsourcing/snapshots/";

/// Batches of events, or an error at the end.
pub type Batches<T> = BoxStream<'static, Result<T, StoreError>>;

/// A store of events, such as a [`Client`] of Quorate or a [`MemoryStore`](crate::MemoryStore).
///
/// The requests are those of Quorate's `EventService`, and only their fields that are mentioned here
/// are used. [`conformance::check`](crate::conformance::check) tests an implementation.
#[async_trait]
pub trait Store: Debug + Send + Sync + 'static {
    /// Appends `events` to `stream` in one step, if the stream has the `expected_version` and no
    /// event matches the `condition`.
    ///
    /// # Errors
    /// [`StoreError::Conflict`] if it does not or one does.
    async fn append(&self, request: AppendRequest) -> Result<AppendResponse, StoreError>;

    /// Reads the existing events of `stream` after the version `from - 1`, or those of all streams
    /// that match one of the `filters`. A stream that does not exist has no events.
    fn read(&self, request: ReadRequest) -> Batches<Vec<RecordedEvent>>;

    /// Streams the events that match one of the `filters`, beginning at the position `from`: first
    /// existing ones, then new ones.
    fn subscribe(&self, request: SubscribeRequest) -> Batches<SubscribeResponse>;

    /// The position of the last event of all streams; 0 if there is none.
    ///
    /// # Errors
    /// If the store cannot be reached.
    async fn last_position(&self) -> Result<u64, StoreError>;

    /// The last saved snapshot with this key, or an older one.
    ///
    /// # Errors
    /// If the store cannot be reached.
    async fn snapshot(&self, key: &str) -> Result<Option<Bytes>, StoreError>;

    /// Saves a snapshot.
    ///
    /// # Errors
    /// If it cannot be saved, for example because it is too large.
    async fn save_snapshot(&self, key: &str, snapshot: Bytes) -> Result<(), StoreError>;
}

#[async_trait]
impl Store for Client {
    async fn append(&self, request: AppendRequest) -> Result<AppendResponse, StoreError> {
        Ok(self.events().append(request).await?)
    }

    fn read(&self, request: ReadRequest) -> Batches<Vec<RecordedEvent>> {
        let batches = self.events().read(request).filter_map(async |response| match response {
            Ok(response) => Some(Ok(response.events)),
            Err(error) if error.reason() == Some(Reason::StreamNotFound) => None,
            Err(error) => Some(Err(error.into())),
        });
        batches.boxed()
    }

    fn subscribe(&self, request: SubscribeRequest) -> Batches<SubscribeResponse> {
        let events = self.events();
        let subscription = async move { events.subscribe(request).await };
        futures_util::stream::once(subscription).try_flatten().map_err(StoreError::from).boxed()
    }

    async fn last_position(&self) -> Result<u64, StoreError> {
        let request = ListStreamsRequest { page_size: 1, ..ListStreamsRequest::default() };
        Ok(self.events().list_streams(request).await?.last_position)
    }

    async fn snapshot(&self, key: &str) -> Result<Option<Bytes>, StoreError> {
        let range = Range::key(format!("{SNAPSHOTS}{key}")).stale();
        Ok(self.kv().range(range).await?.kvs.pop().map(|pair| pair.value))
    }

    async fn save_snapshot(&self, key: &str, snapshot: Bytes) -> Result<(), StoreError> {
        self.kv().put(Put::new(format!("{SNAPSHOTS}{key}"), snapshot)).await?;
        Ok(())
    }
}
