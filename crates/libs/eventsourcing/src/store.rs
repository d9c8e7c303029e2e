//! What the library needs of an event store.

use std::{fmt::Debug, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use quorate_client::{Client, Condition, Put, Reason, Revision, Txn};
use quorate_proto::cluster::v1::StatusRequest;
use quorate_proto::event::v1::{
    AppendRequest, AppendResponse, Deletion, DescribeStreamRequest, EventFilter,
    ListStreamsRequest, ReadRequest, RecordedEvent, Removals, Stream, SubscribeRequest,
    SubscribeResponse,
};

use crate::StoreError;

/// The keys of snapshots begin with this.
pub(crate) const SNAPSHOTS: &str = "eventsourcing/snapshots/";

/// How many nodes are asked for the id of their cluster.
const IDENTITY_ATTEMPTS: u32 = 5;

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

    /// Reads the existing events of `stream`, or those of all streams that match one of the `filters`:
    /// at most `limit`, beginning at the version or position `from`, or `backwards` from there. A
    /// stream that does not exist has no events. The error is [`StoreError::Trimmed`] if `from` is a
    /// version before the first retained one, and not 0.
    fn read(&self, request: ReadRequest) -> Batches<Vec<RecordedEvent>>;

    /// Streams the events that match one of the `filters`, beginning at the position `from`: first
    /// existing ones, then new ones. From a response with `caught_up` until one with `fell_behind` or a
    /// `cluster_id`, no event is removed before it is delivered.
    fn subscribe(&self, request: SubscribeRequest) -> Batches<SubscribeResponse>;

    /// The position of the last event of all streams; 0 if there is none.
    ///
    /// # Errors
    /// If the store cannot be reached.
    async fn last_position(&self) -> Result<u64, StoreError>;

    /// Names the history of the events. It changes if positions can be used again, as after a restore.
    ///
    /// # Errors
    /// If the store cannot be reached.
    async fn identity(&self) -> Result<String, StoreError>;

    /// Where the store is, such as an address. The commands of a process on one aggregate queue if
    /// their stores have the same location.
    fn location(&self) -> String;

    /// The time limit of a call, if there is one. It also ends a command's wait in its queue.
    fn timeout(&self) -> Option<Duration> {
        None
    }

    /// Lists the streams with a prefix, with their `name`, `version`, `first_version`, `last_position`,
    /// `create_time`, and whether their `limits` compact them. `last_removed_position` and `deleted_version` may be 0.
    fn streams(&self, prefix: &str) -> Batches<Vec<Stream>>;

    /// A stream as in [`Store::streams`], also if it is `deleted`; `None` if it never existed.
    ///
    /// # Errors
    /// If the store cannot be reached.
    async fn describe(&self, stream: &str) -> Result<Option<Stream>, StoreError>;

    /// The `stream`, last `version` and `position` of each deletion of a stream with a prefix that
    /// followed an event after a position. An erased name is empty, and matches every prefix.
    ///
    /// # Errors
    /// [`StoreError::Trimmed`] if the store no longer knows all of them.
    async fn deletions(&self, prefix: &str, after: u64) -> Result<Vec<Deletion>, StoreError>;

    /// When the streams with a prefix last lost events. Default: `None`, which means that the store does
    /// not know. Each query then lists the streams, and an erased name counts for every prefix.
    ///
    /// # Errors
    /// If the store cannot be reached.
    async fn removals(&self, _prefix: &str) -> Result<Option<Removals>, StoreError> {
        Ok(None)
    }

    /// The last saved snapshot with this key.
    ///
    /// # Errors
    /// If the store cannot be reached.
    async fn snapshot(&self, key: &str) -> Result<Option<Bytes>, StoreError>;

    /// Saves a snapshot if the saved one is still `replaces`, in one step. Returns whether it did.
    ///
    /// # Errors
    /// If it cannot be saved, for example because it is too large.
    async fn save_snapshot(
        &self,
        key: &str,
        snapshot: Bytes,
        replaces: Option<Bytes>,
    ) -> Result<bool, StoreError>;
}

/// Writes a key if it has the value `old`. The request compares revisions, because values can be large.
pub(crate) async fn replace(
    client: &Client,
    key: String,
    new: Bytes,
    old: Option<Bytes>,
) -> Result<bool, StoreError> {
    let unchanged = match (client.kv().get(key.clone()).await?, old) {
        (None, None) => Condition::missing(key.clone()),
        (Some(saved), Some(old)) if saved.value == old => {
            Condition::unchanged_since(key.clone(), Revision::new(saved.mod_revision))
        }
        _ => return Ok(false),
    };
    Ok(client.kv().txn(Txn::new().when(unchanged).then(Put::new(key, new))).await?.succeeded)
}

/// The first event of a read.
pub(crate) async fn first_event(
    store: &dyn Store,
    request: ReadRequest,
) -> Result<Option<RecordedEvent>, StoreError> {
    let events = store.read(ReadRequest { limit: 1, ..request }).try_concat().await?;
    Ok(events.into_iter().next())
}

#[async_trait]
impl Store for Client {
    async fn append(&self, request: AppendRequest) -> Result<AppendResponse, StoreError> {
        self.events().append(request).await.map_err(|error| match error.reason() {
            // A restore has lost what the command has read, so it is decided again.
            Some(Reason::WrongIdentity) if !error.outcome_unknown() => {
                StoreError::Conflict(error.message().to_owned())
            }
            _ => error.into(),
        })
    }

    fn read(&self, request: ReadRequest) -> Batches<Vec<RecordedEvent>> {
        // Snapshots and views verify their last event, wherever they were stored.
        let events = self.without_restore_check().events();
        let batches = events.read(request).filter_map(async |response| match response {
            Ok(response) => Some(Ok(response.events)),
            Err(error) if error.reason() == Some(Reason::StreamNotFound) => None,
            Err(error) => Some(Err(error.into())),
        });
        batches.boxed()
    }

    fn subscribe(&self, request: SubscribeRequest) -> Batches<SubscribeResponse> {
        let events = self.events();
        let subscription = async move { events.subscribe(request).await };
        stream::once(subscription).try_flatten().map_err(StoreError::from).boxed()
    }

    async fn last_position(&self) -> Result<u64, StoreError> {
        let request = ListStreamsRequest { page_size: 1, ..ListStreamsRequest::default() };
        Ok(self.events().list_streams(request).await?.last_position)
    }

    async fn identity(&self) -> Result<String, StoreError> {
        // A node that has just started learns the id from the leader, and so with a linearizable read.
        for _ in 0..IDENTITY_ATTEMPTS {
            let id = self.cluster().status(StatusRequest { local: true }).await?.cluster_id;
            if !id.is_empty() {
                return Ok(id);
            }
            self.last_position().await?;
        }
        Err(StoreError::Other("the nodes do not know the id of their cluster yet".into()))
    }

    fn location(&self) -> String {
        self.endpoints().into_iter().min().unwrap_or_default()
    }

    fn timeout(&self) -> Option<Duration> {
        Some(Self::timeout(self))
    }

    fn streams(&self, prefix: &str) -> Batches<Vec<Stream>> {
        let first = ListStreamsRequest { prefix: prefix.to_owned(), ..Default::default() };
        let pages = stream::try_unfold(self.pages(first), async |mut pages| {
            Ok::<_, StoreError>(pages.next().await?.map(|page| (page.streams, pages)))
        });
        pages.boxed()
    }

    async fn describe(&self, stream: &str) -> Result<Option<Stream>, StoreError> {
        let request = DescribeStreamRequest { stream: stream.to_owned(), stale: false };
        match self.events().describe_stream(request).await {
            Err(error) if error.reason() == Some(Reason::StreamNotFound) => Ok(None),
            response => Ok(response?.stream),
        }
    }

    async fn deletions(&self, prefix: &str, after: u64) -> Result<Vec<Deletion>, StoreError> {
        // Types do not apply to notices, so this subscription reads no events.
        let types = vec!["eventsourcing/none".to_owned()];
        let request = SubscribeRequest {
            from: after + 1,
            filters: vec![EventFilter {
                stream_prefix: prefix.to_owned(),
                types,
                tags: Vec::new(),
            }],
            deletions: true,
            // From the very first notice, if the caller has seen no event.
            from_deletion: u64::from(after == 0),
            ..SubscribeRequest::default()
        };
        let mut responses = self.without_restore_check().events().subscribe(request).await?;
        let mut deletions = Vec::new();
        while let Some(response) = responses.next().await? {
            let is_wanted = |notice: &Deletion| !notice.redacted && notice.position > after;
            deletions.extend(response.deletions.into_iter().filter(is_wanted));
            if response.caught_up {
                return Ok(deletions);
            }
        }
        Err(StoreError::Other("the subscription ended".into()))
    }

    async fn removals(&self, prefix: &str) -> Result<Option<Removals>, StoreError> {
        let request =
            ListStreamsRequest { prefix: prefix.into(), page_size: 1, ..Default::default() };
        Ok(self.events().list_streams(request).await?.removals)
    }

    async fn snapshot(&self, key: &str) -> Result<Option<Bytes>, StoreError> {
        Ok(self.kv().get(format!("{SNAPSHOTS}{key}")).await?.map(|pair| pair.value))
    }

    async fn save_snapshot(
        &self,
        key: &str,
        snapshot: Bytes,
        replaces: Option<Bytes>,
    ) -> Result<bool, StoreError> {
        replace(self, format!("{SNAPSHOTS}{key}"), snapshot, replaces).await
    }
}
