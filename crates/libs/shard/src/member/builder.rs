//! The options of a member, and its start.

use std::sync::Arc;

use quorate_client::{Client, ShardWatch};
use quorate_proto::{
    discovery::v1::{Probe, RegisterRequest},
    shard::v1::{DefineRequest, ShardSet},
};
use quorate_types::Duration;
use tokio::sync::watch;

use super::{
    error::Error,
    handle::Member,
    handler::Handler,
    membership::{Membership, Order},
    shared::Shared,
    work::{Start, erase, run_callbacks, send_reports},
};
use crate::{
    follow::{follow, update},
    protocol::Assignment,
};

const TTL_DEFAULT: Duration = Duration::from_secs(10);

impl Member {
    /// Creates a builder for a member of `set` whose gRPC server listens at `address` (`host:port`).
    pub fn builder(
        client: &Client,
        set: impl Into<String>,
        address: impl Into<String>,
    ) -> MemberBuilder {
        MemberBuilder {
            client: client.clone(),
            set: set.into(),
            definition: None,
            instance: RegisterRequest { address: address.into(), ..Default::default() },
            ttl: TTL_DEFAULT,
            weight: 1,
        }
    }
}

/// Builds a [`Member`].
#[derive(Clone, Debug)]
#[must_use]
pub struct MemberBuilder {
    client: Client,
    set: String,
    definition: Option<ShardSet>,
    instance: RegisterRequest,
    ttl: Duration,
    weight: u32,
}

impl MemberBuilder {
    /// Creates the set with default settings unless it exists; 1 to 4,096 shards. This needs the
    /// admin permission on the set. Default: the set must exist.
    pub fn define(self, service: impl Into<String>, shard_count: u32) -> Self {
        self.define_with(ShardSet { service: service.into(), shard_count, ..Default::default() })
    }

    /// As [`MemberBuilder::define`], with these settings. Their name is ignored.
    pub fn define_with(mut self, settings: ShardSet) -> Self {
        self.definition = Some(ShardSet { name: self.set.clone(), ..settings });
        self
    }

    /// The instance's id, at most 256 bytes. A member keeps its shards over a restart only with the
    /// same id. Default: chosen by the cluster.
    pub fn instance_id(mut self, instance_id: impl Into<String>) -> Self {
        self.instance.instance_id = instance_id.into();
        self
    }

    /// The instance's zone.
    pub fn zone(mut self, zone: impl Into<String>) -> Self {
        self.instance.zone = zone.into();
        self
    }

    /// The instance's weight, which determines its share; 1 to 65,535, default 1.
    pub const fn weight(mut self, weight: u32) -> Self {
        self.weight = weight;
        self
    }

    /// Asks the nodes to probe the instance. It gets its share once the probe passes.
    pub fn probe(mut self, probe: Probe) -> Self {
        self.instance.probe = Some(probe);
        self
    }

    /// The member loses its shards this long after its last renewal; 1 s to 24 h, default 10 s.
    pub const fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Registers the instance with the set's service and joins. The shards follow in the background.
    /// Must be called within a tokio runtime.
    ///
    /// If dropped, the instance may join, and is then removed at once with its session.
    ///
    /// # Errors
    /// NOT_FOUND if the set does not exist; ALREADY_EXISTS if it has another service or number of
    /// shards than the definition; INVALID_ARGUMENT for an invalid option; an outage of the cluster.
    pub async fn join<H: Handler>(self, handler: Arc<H>) -> Result<Member, Error> {
        let start = erase(handler, self.set.as_str().into());
        self.start(start).await
    }

    async fn start(self, start: Start) -> Result<Member, Error> {
        let Self { client, set, definition, mut instance, ttl, weight } = self;
        if weight == 0 {
            let refusal = tonic::Status::invalid_argument("the weight must be at least 1");
            return Err(Error::Cluster(refusal.into()));
        }
        instance.weight = weight;
        if definition.is_some() {
            let request =
                DefineRequest { set: definition, if_not_exists: true, ..Default::default() };
            client.shards().define(request).await?;
        }
        let mut watch = client.shards().watch(&set);
        let mut assignment = Assignment::default();
        update(&mut assignment, watch.next().await?);
        instance.service = assignment.set().map(|set| set.service.clone()).unwrap_or_default();
        let shared = Arc::new(Shared::new(client, &set, assignment));
        let mut membership = Membership { shared: Arc::clone(&shared), instance, ttl };
        membership.open().await?;
        let (orders, ordered) = watch::channel(Order::Stay);
        let (publish, result) = watch::channel(None);
        let instance_id = membership.instance.instance_id.as_str().into();
        let member = Member { shared: Arc::clone(&shared), instance_id, orders, result };
        tokio::spawn(async move {
            let work = run_member(membership, ordered, watch, &start);
            let ended = quorate_runtime::catch_panic_async(work).await;
            // After a panic, the session would otherwise keep the shards from other members.
            shared.change(|state| state.session = None);
            publish.send_replace(Some(ended.unwrap_or_else(|panic| Err(Error::Panicked(panic)))));
        });
        Ok(member)
    }
}

/// Follows the assignment, runs the callbacks and sends the reports, until the membership ends.
async fn run_member(
    membership: Membership,
    orders: watch::Receiver<Order>,
    changes: ShardWatch,
    start: &Start,
) -> Result<(), Error> {
    let shared = Arc::clone(&membership.shared);
    let observe = |news: Result<_, quorate_client::Error>| {
        shared.change(|state| {
            state.watch_error = news.as_ref().err().cloned().map(Error::from);
            if let Ok(news) = news {
                update(&mut state.assignment, news);
                state.machine.observe(&state.assignment);
            }
        });
    };
    tokio::select! {
        ended = membership.run(orders) => ended,
        never = follow(&shared.client, &shared.set, changes, observe) => match never {},
        never = run_callbacks(&shared, start) => match never {},
        never = send_reports(&shared) => match never {},
    }
}
