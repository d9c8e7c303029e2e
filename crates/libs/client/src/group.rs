//! Consumer groups: sharing the work on events.

mod fetch;
mod interrupted;

use std::sync::Arc;

use tokio::time::Instant;

use crate::{Client, Error, Reason};
use interrupted::Interrupted;
use quorate_proto::group::v1::{
    Action, CreateRequest, CreateResponse, DeleteRequest, DeleteResponse, Delivery,
    DescribeKafkaRequest, DescribeKafkaResponse, DescribeRequest, DescribeResponse, ExtendRequest,
    ExtendResponse, Extension, FetchRequest, FetchResponse, ListKafkaRequest, ListKafkaResponse,
    ListParkedRequest, ListParkedResponse, ListRequest, ListResponse, SeekRequest, SeekResponse,
    SettleParkedRequest, SettleParkedResponse, SettleRequest, SettleResponse, Settlement,
    UpdateRequest, UpdateResponse,
};
use quorate_types::Duration;

/// How long one call of [`Consumer::fetch`] waits at a node.
const FETCH_WAIT: Duration = Duration::from_secs(30);

/// The consumer groups of a cluster.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), quorate_client::Error> {
/// # let cluster = quorate::testing::Cluster::start(1).await;
/// # let client = cluster.client();
/// use quorate_client::pb::group::v1::{Action, Group};
/// use quorate_client::Append;
///
/// let groups = client.groups();
/// groups.create(Group { name: "billing".into(), ..Group::default() }).await?;
/// client.events().append(Append::to("orders").event("Created", "{}")).await?;
///
/// let consumer = groups.consumer("billing", "worker-1");
/// let deliveries = consumer.fetch().await?;
/// assert_eq!(deliveries.len(), 1);
/// consumer.extend(&deliveries).await?; // still working on them
/// consumer.settle(&deliveries, Action::Acknowledge).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Groups {
    client: Client,
}

impl Client {
    /// Consumer groups.
    #[must_use]
    pub fn groups(&self) -> Groups {
        Groups { client: self.clone() }
    }
}

impl Groups {
    /// A consumer of a group. Nothing is sent yet.
    #[must_use]
    pub fn consumer(&self, group: impl Into<String>, name: impl Into<String>) -> Consumer {
        Consumer {
            groups: self.clone(),
            group: group.into(),
            name: name.into(),
            batch_size: None,
            interrupted: Arc::default(),
        }
    }

    /// Creates a group. If it exists with the same settings, it keeps its position, and the
    /// response's `created` is false. An omitted `ack_timeout` or `max_attempts` matches any.
    ///
    /// Not cancel-safe: if dropped, the change may or may not take effect, but never twice.
    ///
    /// # Errors
    /// ALREADY_EXISTS if there is a group with this name and other settings; OUT_OF_RANGE if `from`
    /// is after the next event or was removed, or if `from_time` is in the future; DEADLINE_EXCEEDED
    /// with an unknown outcome; UNAVAILABLE if nothing was proposed.
    pub async fn create(&self, request: impl Into<CreateRequest>) -> Result<CreateResponse, Error> {
        self.client.call::<CreateRequest>(request.into()).await
    }

    /// Creates a group, or gives an existing one the request's `ack_timeout` and `max_attempts`. Call it at
    /// each start of a worker. The group keeps its position, and the settings that the request omits.
    ///
    /// Not cancel-safe, like [`Groups::create`]; repeating it is harmless.
    ///
    /// # Errors
    /// ALREADY_EXISTS if the group has another stream, other filters or another strategy; PERMISSION_DENIED if a
    /// setting differs and the user may not administer the group; otherwise as [`Groups::create`].
    pub async fn declare(&self, request: impl Into<CreateRequest>) -> Result<(), Error> {
        let mut request: CreateRequest = request.into();
        match self.create(request.clone()).await {
            Err(error) if error.reason() == Some(Reason::GroupExists) => {}
            result => return result.map(drop),
        }
        let group = request.group.get_or_insert_default();
        let update = UpdateRequest {
            group: group.name.clone(),
            ack_timeout: group.ack_timeout.take(),
            max_attempts: std::mem::take(&mut group.max_attempts),
            ..Default::default()
        };
        // Without those two, it fails if the group differs in anything else.
        self.create(request).await?;
        self.update(update).await.map(drop)
    }

    /// The settings and the progress of a group.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// NOT_FOUND if there is no such group; otherwise as [`Groups::list`].
    pub async fn describe(&self, request: DescribeRequest) -> Result<DescribeResponse, Error> {
        self.client.call(request).await
    }

    /// Changes the timeout or the attempts of a group. It keeps its position and its parked events.
    ///
    /// Not cancel-safe, like [`Groups::create`].
    ///
    /// # Errors
    /// INVALID_ARGUMENT if no setting is given; otherwise as [`Groups::delete`].
    pub async fn update(&self, request: UpdateRequest) -> Result<UpdateResponse, Error> {
        self.client.call(request).await
    }

    /// Moves a group to a version, a position or a time. It forgets its open and parked events, so
    /// deliveries in flight can no longer be settled.
    ///
    /// Not cancel-safe, like [`Groups::create`].
    ///
    /// # Errors
    /// As [`Groups::delete`].
    pub async fn seek(&self, request: SeekRequest) -> Result<SeekResponse, Error> {
        self.client.call(request).await
    }

    /// Deletes a group and its parked events.
    ///
    /// Not cancel-safe, like [`Groups::create`].
    ///
    /// # Errors
    /// NOT_FOUND if there is no such group; otherwise as [`Groups::create`].
    pub async fn delete(&self, request: DeleteRequest) -> Result<DeleteResponse, Error> {
        self.client.call(request).await
    }

    /// Lists one page of the groups with their progress.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// UNAVAILABLE or DEADLINE_EXCEEDED if no node responded.
    pub async fn list(&self, request: ListRequest) -> Result<ListResponse, Error> {
        self.client.call(request).await
    }

    /// Lists one page of the groups of Kafka's clients, with their lag.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// As [`Groups::list`].
    pub async fn list_kafka(&self, request: ListKafkaRequest) -> Result<ListKafkaResponse, Error> {
        self.client.call(request).await
    }

    /// Describes a group of Kafka's clients, with its members and offsets.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// NOT_FOUND if there is no such group; otherwise as [`Groups::list`].
    pub async fn describe_kafka(
        &self,
        request: DescribeKafkaRequest,
    ) -> Result<DescribeKafkaResponse, Error> {
        self.client.call(request).await
    }

    /// Fetches events for a consumer once; [`Consumer::fetch`] waits until there are some.
    ///
    /// If dropped, its events are handed back in the background, which counts as an attempt. After an
    /// unknown outcome they are delivered again after the group's `ack_timeout`. So is an event that
    /// ends a wait in the moment of the drop.
    ///
    /// # Errors
    /// NOT_FOUND if there is no such group; DEADLINE_EXCEEDED with an unknown outcome; UNAVAILABLE
    /// if nothing was proposed.
    pub async fn fetch(&self, request: FetchRequest) -> Result<FetchResponse, Error> {
        let wait = match request.wait {
            None => Duration::ZERO,
            Some(wait) => {
                Duration::try_from(wait).map_err(|_| Error::invalid("wait must not be negative"))?
            }
        };
        let began = Instant::now();
        let fetched = self.fetch_once(&request, Duration::ZERO).await?;
        let wait = wait.saturating_sub(began.elapsed());
        if wait.is_zero() || !fetched.deliveries.is_empty() {
            return Ok(fetched);
        }
        self.fetch_once(&request, wait).await
    }

    /// Settles events of a consumer. The response names those for which nothing changed.
    ///
    /// Not cancel-safe, like [`Groups::create`].
    ///
    /// # Errors
    /// As [`Groups::delete`].
    pub async fn settle(&self, request: SettleRequest) -> Result<SettleResponse, Error> {
        self.client.call(request).await
    }

    /// Starts the `ack_timeout` of deliveries again. The response names those that were not extended.
    ///
    /// Not cancel-safe: if dropped, they may or may not be extended; repeating it is harmless.
    ///
    /// # Errors
    /// As [`Groups::delete`].
    pub async fn extend(&self, request: ExtendRequest) -> Result<ExtendResponse, Error> {
        self.client.call(request).await
    }

    /// Lists one page of the parked events of a group.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// NOT_FOUND if there is no such group; otherwise as [`Groups::list`].
    pub async fn list_parked(
        &self,
        request: ListParkedRequest,
    ) -> Result<ListParkedResponse, Error> {
        self.client.call(request).await
    }

    /// Delivers parked events again, or drops them.
    ///
    /// Not cancel-safe, like [`Groups::create`].
    ///
    /// # Errors
    /// As [`Groups::delete`].
    pub async fn settle_parked(
        &self,
        request: SettleParkedRequest,
    ) -> Result<SettleParkedResponse, Error> {
        self.client.call(request).await
    }
}

/// A consumer of a group, with a name that is unique in it.
#[derive(Clone, Debug)]
pub struct Consumer {
    groups: Groups,
    group: String,
    name: String,
    batch_size: Option<u32>,
    interrupted: Arc<Interrupted>,
}

impl Consumer {
    /// The most events of one fetch; 1 to 1,000, default 100. Choose as many as the consumer
    /// processes well within the group's `ack_timeout`.
    #[must_use]
    pub const fn batch_size(mut self, events: u32) -> Self {
        self.batch_size = Some(events);
        self
    }

    /// Waits until there are events for this consumer, and returns a batch of them. Settle or
    /// [extend](Consumer::extend) them within the group's `ack_timeout`.
    ///
    /// Cancel-safe in a loop: if dropped, the next call within 250 ms continues it. Otherwise, or if the
    /// consumer is dropped, its events are handed back, as described at [`Groups::fetch`].
    ///
    /// # Errors
    /// As [`Groups::fetch`]; INVALID_ARGUMENT for a batch size out of range.
    pub async fn fetch(&self) -> Result<Vec<Delivery>, Error> {
        if self.batch_size == Some(0) {
            return Err(Error::invalid("the batch size must be at least 1"));
        }
        let groups = self.groups.clone();
        let request = FetchRequest {
            group: self.group.clone(),
            consumer: self.name.clone(),
            max: self.batch_size.unwrap_or_default(),
            wait: prost_types::Duration::try_from(FETCH_WAIT).ok(),
        };
        let fetch = async move {
            loop {
                let FetchResponse { deliveries } = groups.fetch(request.clone()).await?;
                if !deliveries.is_empty() {
                    return Ok(deliveries);
                }
            }
        };
        self.interrupted.resume_or(Box::pin(fetch)).await
    }

    /// Keeps events for another `ack_timeout`, counted from the call. Returns the positions of those
    /// that this consumer has lost; another one may be processing them.
    ///
    /// Not cancel-safe, like [`Groups::extend`].
    ///
    /// # Errors
    /// As [`Groups::extend`].
    pub async fn extend(&self, events: &[Delivery]) -> Result<Vec<u64>, Error> {
        let extension = |delivery: &Delivery| Extension {
            position: position(delivery),
            delivery_id: delivery.delivery_id,
        };
        let extensions = events.iter().map(extension).collect();
        let request = ExtendRequest { group: self.group.clone(), extensions };
        Ok(self.groups.extend(request).await?.expired)
    }

    /// Settles events in the same way. Returns the positions of those for which nothing changed,
    /// usually because they timed out and were delivered again.
    ///
    /// Not cancel-safe, like [`Groups::create`].
    ///
    /// # Errors
    /// As [`Groups::settle`].
    pub async fn settle(&self, events: &[Delivery], action: Action) -> Result<Vec<u64>, Error> {
        self.settle_with_reason(events, action, "").await
    }

    /// Like [`Consumer::settle`], for events that are retried or parked. The group keeps the reason,
    /// and returns it with the next delivery and in [`Groups::list_parked`]. A reason of more than
    /// 1 KiB is shortened, and ends with `...` then.
    ///
    /// Not cancel-safe, like [`Groups::create`].
    ///
    /// # Errors
    /// As [`Groups::settle`].
    pub async fn settle_with_reason(
        &self,
        events: &[Delivery],
        action: Action,
        reason: &str,
    ) -> Result<Vec<u64>, Error> {
        let settlement = |delivery: &Delivery| Settlement {
            position: position(delivery),
            delivery_id: delivery.delivery_id,
            action: action.into(),
            delay: None,
            reason: Settlement::fit_reason(reason),
        };
        let request = SettleRequest {
            group: self.group.clone(),
            settlements: events.iter().map(settlement).collect(),
            request_id: String::new(),
        };
        Ok(self.groups.settle(request).await?.expired)
    }
}

fn position(delivery: &Delivery) -> u64 {
    delivery.event.as_ref().map_or(0, |event| event.position)
}
