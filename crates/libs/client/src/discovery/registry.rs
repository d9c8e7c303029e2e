//! Watches the instances of a service in the registry of a Quorate cluster.

use std::{collections::BTreeMap, sync::Arc};

use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::Code;

use crate::{Client, Error, InstanceWatch};
use quorate_balance::{Endpoint, Resolver};
use quorate_proto::{
    NODE_SERVICE,
    discovery::v1::{
        Health, Instance, InstanceEvent, InstanceState, WatchRequest, instance_event::Kind,
    },
};
use quorate_runtime::catch_panic_async;
use quorate_types::Duration;

/// The delay before a failed watch is started again.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Resolves the instances of a service by watching them.
///
/// While the registry is unavailable, the last list stays valid, and changes are delivered
/// afterwards. Instances whose address is not `host:port` are omitted.
///
/// Instances that are critical or in maintenance are omitted too. Those with a warning are a last
/// resort, like draining ones, unless they outnumber the passing ones, which could be overloaded.
#[derive(Debug)]
#[must_use]
pub struct Registry {
    client: Client,
    service: String,
    watch: Option<InstanceWatch>,
    /// Set when the watch failed.
    pause_until: Option<Instant>,
    instances: BTreeMap<String, Instance>,
    /// Whether the watch has delivered the complete initial list.
    complete: bool,
}

impl Registry {
    /// Watches `service` through `client`.
    pub fn new(client: Client, service: impl Into<String>) -> Self {
        Self {
            client,
            service: service.into(),
            watch: None,
            pause_until: None,
            instances: BTreeMap::new(),
            complete: false,
        }
    }

    fn take(&mut self, event: InstanceEvent) {
        let kind = event.kind();
        let Some(instance) = event.instance else { return };
        let id = instance.instance_id.clone();
        match kind {
            Kind::Removed => self.instances.remove(&id),
            _ => self.instances.insert(id, instance),
        };
    }

    fn endpoints(&self) -> Vec<Endpoint> {
        let count = |health| self.instances.values().filter(|seen| seen.health() == health).count();
        let excludes_warning = count(Health::Warning) <= count(Health::Passing);
        let endpoint = |instance: &Instance| match instance.health() {
            Health::Critical | Health::Maintenance => None,
            Health::Draining if instance.checked_health() == Health::Critical => None,
            Health::Warning => Some(endpoint_of(instance)?.draining(excludes_warning)),
            Health::Passing | Health::Draining | Health::Unspecified => endpoint_of(instance),
        };
        self.instances.values().filter_map(endpoint).collect()
    }
}

impl Resolver for Registry {
    async fn next(&mut self) -> Result<Vec<Endpoint>, quorate_balance::Error> {
        self.next_list()
            .await
            .map_err(|error| quorate_balance::Error::Unresolved(error.to_string()))
    }
}

impl Registry {
    /// The instances after their next change, or why the watch has failed.
    async fn next_list(&mut self) -> Result<Vec<Endpoint>, Error> {
        if let Some(until) = self.pause_until {
            sleep_until(until).await;
            self.pause_until = None;
        }
        loop {
            let watch = self.watch.get_or_insert_with(|| {
                let request = WatchRequest { service: self.service.clone() };
                self.client.discovery().watch(request)
            });
            let error = match watch.next().await {
                Ok(Some(reported)) => {
                    reported.events.into_iter().for_each(|event| self.take(event));
                    self.complete |= reported.caught_up;
                    // An incomplete list would look as if the rest had been removed.
                    if self.complete {
                        return Ok(self.endpoints());
                    }
                    continue;
                }
                Ok(None) => Error::unresolved("the registry watch ended".to_owned()),
                Err(error) => error,
            };
            self.restart();
            return Err(error);
        }
    }

    /// A new watch delivers the complete list, without instances that were removed in the meantime.
    fn restart(&mut self) {
        self.watch = None;
        self.complete = false;
        self.instances.clear();
        self.pause_until = Some(Instant::now() + RETRY_DELAY);
    }
}

/// Converts an instance to an endpoint.
fn endpoint_of(instance: &Instance) -> Option<Endpoint> {
    let endpoint = Endpoint::new(&instance.address).ok()?;
    Some(
        endpoint
            .with_id(&instance.instance_id)
            .in_zone(&instance.zone)
            .with_weight(instance.weight)
            .with_generation(instance.revision)
            .draining(instance.state() == InstanceState::Draining),
    )
}

/// The delay after a denial, which nodes log. A new token or mode may end the denial.
const DENIED_RETRY_DELAY: Duration = Duration::from_secs(30);

/// Updates the router with the registered nodes until the guard is dropped. `client` must not hold
/// the guard itself.
pub(crate) fn follow_registry(client: Client) -> DropGuard {
    let stop = CancellationToken::new();
    let guard = stop.clone().drop_guard();
    tokio::spawn(stop.run_until_cancelled_owned(async move {
        let router = Arc::clone(&client.router);
        let mut registry = Registry::new(client, NODE_SERVICE);
        loop {
            let listed = catch_panic_async(registry.next_list()).await.unwrap_or_else(|panic| {
                tracing::error!(%panic, "watch of the nodes failed");
                registry.restart();
                Err(Error::stopped("the watch of the nodes", Some(&panic)))
            });
            match listed {
                Ok(nodes) => router.registered(nodes),
                Err(error) if error.code() == Code::Unimplemented => return,
                Err(error) => {
                    tracing::debug!(%error, "registry of nodes unavailable");
                    router.registry_lost();
                    if error.is_denied() {
                        sleep(DENIED_RETRY_DELAY).await;
                    }
                }
            }
        }
    }));
    guard
}
