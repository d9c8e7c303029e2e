//! Sets of shards: define, join, report, describe, watch.
//!
//! The crate `quorate-shard` builds members and routers on these calls.

use std::mem;

use crate::{
    Client, Error, Resuming,
    call::{
        RESPONSE_BYTES_MAX,
        reconcile::is_compacted,
        resume::{Disposition, Opened, Resume},
    },
};
use quorate_balance::Picked;
use quorate_proto::shard::v1::{
    DefineRequest, DefineResponse, DeleteRequest, DeleteResponse, DescribeRequest,
    DescribeResponse, JoinRequest, JoinResponse, ListRequest, ListResponse, PinRequest,
    PinResponse, ReportRequest, ReportResponse, ShardEvent, WatchRequest, WatchResponse,
    shard_service_client::ShardServiceClient,
};
use quorate_types::Revision;

/// The sets of shards of a cluster. All calls but `define` and `list` fail with NOT_FOUND for an
/// unknown set.
#[derive(Clone, Debug)]
pub struct Shards {
    client: Client,
}

impl Client {
    /// Sets of shards and their assignments.
    #[must_use]
    pub fn shards(&self) -> Shards {
        Shards { client: self.clone() }
    }
}

impl Shards {
    /// Creates a set, or replaces its settings.
    ///
    /// Not cancel-safe: if dropped, the change may or may not take effect, but never twice.
    ///
    /// # Errors
    /// ALREADY_EXISTS if the set has another service or number of shards; FAILED_PRECONDITION if
    /// there are too many sets; DEADLINE_EXCEEDED with an unknown outcome; UNAVAILABLE if nothing
    /// was proposed.
    pub async fn define(&self, request: DefineRequest) -> Result<DefineResponse, Error> {
        self.client.call(request).await
    }

    /// Deletes a set. Not cancel-safe, like [`Shards::define`].
    ///
    /// # Errors
    /// FAILED_PRECONDITION while a member is present or a shard is held.
    pub async fn delete(&self, request: DeleteRequest) -> Result<DeleteResponse, Error> {
        self.client.call(request).await
    }

    /// Makes an instance a member. Not cancel-safe, like [`Shards::define`].
    ///
    /// # Errors
    /// NOT_FOUND if the instance or the session does not exist; FAILED_PRECONDITION if the instance
    /// has another session, or the set is full.
    pub async fn join(&self, request: JoinRequest) -> Result<JoinResponse, Error> {
        self.client.call(request).await
    }

    /// Reports steps of moves and results of loads. Not cancel-safe; repeating it is harmless.
    ///
    /// # Errors
    /// INVALID_ARGUMENT for more than 256 of them.
    pub async fn report(&self, request: ReportRequest) -> Result<ReportResponse, Error> {
        self.client.call(request).await
    }

    /// Pins a shard to a member, or removes the pin. Not cancel-safe, like [`Shards::define`].
    ///
    /// # Errors
    /// NOT_FOUND if the instance is no member.
    pub async fn pin(&self, request: PinRequest) -> Result<PinResponse, Error> {
        self.client.call(request).await
    }

    /// Returns a set with its members and a page of its shards. Cancel-safe.
    ///
    /// # Errors
    /// As [`Shards::list`].
    pub async fn describe(&self, request: DescribeRequest) -> Result<DescribeResponse, Error> {
        self.client.call(request).await
    }

    /// Returns a page of the sets. Cancel-safe.
    ///
    /// # Errors
    /// UNAVAILABLE or DEADLINE_EXCEEDED if no node responded.
    pub async fn list(&self, request: ListRequest) -> Result<ListResponse, Error> {
        self.client.call(request).await
    }

    /// Streams a set, its members and its shards: a snapshot, then each change. After an
    /// interruption it continues at another node, with a new snapshot.
    pub fn watch(&self, set: impl Into<String>) -> ShardWatch {
        let stream = Resuming::new(self.client.clone(), WatchRequest { name: set.into() });
        ShardWatch { stream, reopenings: 0, snapshot: Some(Vec::new()) }
    }
}

/// A whole snapshot of a set, or changes after it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardUpdate {
    /// Whether the events replace all earlier ones.
    pub is_snapshot: bool,
    /// The events, in order.
    pub events: Vec<ShardEvent>,
    /// All changes up to this coordination revision have been delivered.
    pub revision: Revision,
}

/// A watch of a set, from [`Shards::watch`].
#[derive(Debug)]
#[must_use = "nothing is streamed before it is polled"]
pub struct ShardWatch {
    stream: Resuming<WatchRequest>,
    /// The interruptions that were noticed.
    reopenings: u64,
    /// The beginning of a snapshot, until the stream has caught up.
    snapshot: Option<Vec<ShardEvent>>,
}

impl ShardWatch {
    /// As [`Resuming::breaks`].
    #[must_use]
    pub const fn breaks(&self) -> u64 {
        self.stream.breaks()
    }

    /// The next update; the first is a snapshot. Cancel-safe.
    ///
    /// # Errors
    /// NOT_FOUND if the set does not exist; otherwise as [`Resuming::next`]. An error ends the watch.
    pub async fn next(&mut self) -> Result<ShardUpdate, Error> {
        loop {
            let response = self.stream.next().await?;
            let response = response.ok_or_else(|| Error::broken("the watch has ended"))?;
            let reopenings = self.stream.reopenings();
            if mem::replace(&mut self.reopenings, reopenings) != reopenings {
                self.snapshot = Some(Vec::new());
            }
            let WatchResponse { mut events, revision, caught_up, .. } = response;
            let revision = Revision::new(revision);
            let Some(snapshot) = &mut self.snapshot else {
                if events.is_empty() {
                    continue;
                }
                return Ok(ShardUpdate { is_snapshot: false, events, revision });
            };
            snapshot.append(&mut events);
            if caught_up && let Some(events) = self.snapshot.take() {
                return Ok(ShardUpdate { is_snapshot: true, events, revision });
            }
        }
    }
}

impl Resume for WatchRequest {
    type Response = WatchResponse;

    async fn open(self, node: Picked) -> Opened<WatchResponse> {
        let mut stub = ShardServiceClient::new(node).max_decoding_message_size(RESPONSE_BYTES_MAX);
        stub.watch(self).await
    }

    fn begins_anew(&self, error: &Error) -> bool {
        is_compacted(error)
    }

    fn advance(&mut self, _: &mut WatchResponse) -> Disposition {
        Disposition::Deliver
    }
}
