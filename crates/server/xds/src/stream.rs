//! One client's stream: its subscriptions, and what it was last sent.
//!
//! A resource is sent when the client asks for a new name, or when its content changes. So an
//! acknowledgement gets no response, and a rejected resource is not sent again. A response is built
//! only when there is a slot for it, so a slow client skips states.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    mem,
    sync::Arc,
};

use futures_util::future::select_all;
use prost::Message as _;
use tokio::time::{Instant, sleep_until};
use tonic::Streaming;

use crate::{
    hub::{Hub, Subscription},
    pb::{Any, DiscoveryRequest, DiscoveryResponse, Node},
    resources::{Kind, cluster_names, service},
};
use quorate_api::{Queue, Refusal, Subscriber, traffic::Policy};
use quorate_listener::broken;
use quorate_proto::{command::v1::Reason, refusal};
use quorate_types::Duration;

/// The most names of one kind on a stream.
const NAMES_MAX: usize = 512;
/// The longest name, in bytes: a service and a version in which every byte is escaped.
const NAME_BYTES_MAX: usize = 2 * 3 * 256 + 1;
/// The most bytes of resources in a response. Clients accept messages of 4 MiB.
const RESPONSE_BYTES_MAX: usize = 3 << 20;
/// After this many bytes, further assignments go into the next response.
const ASSIGNMENTS_BYTES: usize = 512 << 10;
/// How long new routes wait for a client to ask for their clusters.
const ROUTE_SWITCH_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Session {
    subscriber: Subscriber,
    hub: Arc<Hub>,
    /// The client, without its metadata.
    node: Node,
    /// The resources that the client wants, by kind and name.
    wanted: [BTreeMap<String, Resource>; 3],
    /// The services of all of them.
    services: BTreeMap<String, Subscription>,
    /// Counts the responses.
    nonce: u64,
}

#[derive(Default)]
struct Resource {
    service: String,
    /// The snapshot with which it was last compared; 0 is none.
    serial: u64,
    /// The hash of what was last sent.
    sent: Option<u64>,
    /// For a listener: the policy by which the client routes, and the latest time for the next one.
    policy: Option<Arc<Policy>>,
    switch_at: Option<Instant>,
}

impl Session {
    pub(crate) fn new(subscriber: Subscriber, hub: Arc<Hub>, node: Node) -> Self {
        let (wanted, services) = Default::default();
        Self { subscriber, hub, node, wanted, services, nonce: 0 }
    }

    /// Serves the stream until the client has ended its requests and has their responses.
    pub(crate) async fn run(
        mut self,
        first: DiscoveryRequest,
        mut requests: Streaming<DiscoveryRequest>,
        queue: Queue<DiscoveryResponse>,
    ) -> Result<(), Refusal> {
        self.receive(first).await?;
        let mut requests_ended = false;
        loop {
            let due = self.switch_routes();
            let outdated = Kind::ALL.into_iter().find(|kind| self.is_outdated(*kind));
            if requests_ended && outdated.is_none() {
                return Ok(());
            }
            let request = tokio::select! {
                request = requests.message(), if !requests_ended => request.map_err(broken)?,
                slot = queue.reserve(), if outdated.is_some() => {
                    let (Ok(slot), Some(kind)) = (slot, outdated) else { return Ok(()) };
                    if let Some(response) = self.response(kind)? {
                        queue.resize(slot, response.encoded_len()).send(response);
                    }
                    continue;
                }
                changed = any_changed(&mut self.services), if outdated.is_none() => {
                    changed?;
                    continue;
                }
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => continue,
            };
            match request {
                Some(request) => self.receive(request).await?,
                None => requests_ended = true,
            }
        }
    }

    async fn receive(&mut self, request: DiscoveryRequest) -> Result<(), Refusal> {
        // No resource of ours refers to another type.
        let kind = Kind::ALL.into_iter().find(|kind| kind.type_url() == request.type_url);
        let Some(kind) = kind else { return Ok(()) };
        if let Some(rejection) = &request.error_detail {
            self.hub.reports.rejected(&self.node, kind, &rejection.message);
        }
        let names = request.resource_names;
        if names.len() > NAMES_MAX || names.iter().any(|name| name.len() > NAME_BYTES_MAX) {
            let message = format!(
                "a stream may have {NAMES_MAX} names of a type, each of up to {NAME_BYTES_MAX} \
                 bytes; this request for {} exceeds that",
                names.len()
            );
            return Err(refusal(Reason::InvalidArgument, message));
        }
        let wanted = &mut self.wanted[kind as usize];
        let mut before = mem::take(wanted);
        for name in BTreeSet::from_iter(names) {
            let new =
                || Resource { service: service(&self.node, kind, &name), ..Resource::default() };
            let resource = before.remove(&name).unwrap_or_else(new);
            wanted.insert(name, resource);
        }
        let services = self.wanted_services();
        if services.iter().eq(self.services.keys()) {
            return Ok(());
        }
        let revision = self.subscriber.set_services(&services).await?;
        self.services.retain(|service, _| services.binary_search(service).is_ok());
        for service in services {
            if !self.services.contains_key(&service) {
                let subscription = self.hub.subscribe(&service, &self.subscriber);
                self.services.insert(service, subscription);
            }
        }
        for subscription in self.services.values() {
            subscription.wait_for_revision(revision).await?;
        }
        Ok(())
    }

    /// The services of all wanted resources, sorted and without repetitions.
    fn wanted_services(&self) -> Vec<String> {
        let resources = self.wanted.iter().flat_map(BTreeMap::values);
        BTreeSet::from_iter(resources.map(|entry| &entry.service)).into_iter().cloned().collect()
    }

    /// Gives each listener its new policy once the client has the clusters for it, and returns when
    /// the next one is due anyway. grpc-go uses a route before it has set up the route's cluster, and
    /// fails the calls in between. So it first gets the new routes behind the old ones.
    fn switch_routes(&mut self) -> Option<Instant> {
        let [listeners, _, assignments] = &mut self.wanted;
        let is_sent =
            |name: &String| assignments.get(name).is_some_and(|resource| resource.sent.is_some());
        for listener in listeners.values_mut() {
            let next = Arc::clone(&self.services[&listener.service].snapshot().policy);
            if listener.policy.as_ref() == Some(&next) {
                listener.switch_at = None;
                continue;
            }
            let has =
                |policy: &Policy| cluster_names(&listener.service, policy).iter().all(is_sent);
            let waits = !has(&next) && listener.policy.as_deref().is_some_and(has);
            let now = Instant::now();
            if !waits || now >= *listener.switch_at.get_or_insert(now + ROUTE_SWITCH_TIMEOUT) {
                listener.policy = Some(next);
                listener.switch_at = None;
                // This makes the listener outdated, so that it is built again.
                listener.serial = 0;
            }
        }
        listeners.values().filter_map(|listener| listener.switch_at).min()
    }

    fn is_outdated(&self, kind: Kind) -> bool {
        let mut resources = self.wanted[kind as usize].values();
        resources.any(|entry| entry.serial != self.services[&entry.service].snapshot().serial)
    }

    /// The next response of a kind, unless the client has all that was examined.
    fn response(&mut self, kind: Kind) -> Result<Option<DiscoveryResponse>, Refusal> {
        self.switch_routes();
        // A client deletes the listeners and clusters that a response omits.
        let is_whole = kind != Kind::Assignment;
        let zone = self.node.locality.as_ref().map_or("", |locality| locality.zone.as_str());
        let mut resources = Vec::new();
        let mut is_changed = false;
        let mut bytes = 0;
        let mut revision = 0;
        for (name, resource) in &mut self.wanted[kind as usize] {
            let snapshot = self.services[&resource.service].snapshot();
            if !is_whole && (resource.serial == snapshot.serial || bytes > ASSIGNMENTS_BYTES) {
                continue;
            }
            let (value, hash) =
                match resource.policy.as_ref().filter(|policy| **policy != snapshot.policy) {
                    Some(earlier) => snapshot.announcement(name, earlier),
                    None => snapshot.resource(kind, name, zone),
                };
            bytes += value.len();
            if bytes > RESPONSE_BYTES_MAX {
                let message = format!(
                    "this stream's resources of type {kind:?} exceed {RESPONSE_BYTES_MAX} bytes; \
                     use fewer services or shorter policies"
                );
                return Err(refusal(Reason::TooLarge, message).with("limit", RESPONSE_BYTES_MAX));
            }
            resource.serial = snapshot.serial;
            let is_new = resource.sent.replace(hash) != Some(hash);
            is_changed |= is_new;
            if is_new || is_whole {
                revision = snapshot.revision.max(revision);
                resources.push(Any { type_url: kind.type_url().to_owned(), value });
            }
        }
        self.nonce += u64::from(is_changed);
        Ok(is_changed.then(|| DiscoveryResponse {
            version_info: revision.to_string(),
            resources,
            type_url: kind.type_url().to_owned(),
            nonce: self.nonce.to_string(),
        }))
    }
}

async fn any_changed(services: &mut BTreeMap<String, Subscription>) -> Result<(), Refusal> {
    let mut changes = Vec::new();
    for subscription in services.values_mut() {
        changes.push(Box::pin(subscription.changed()));
    }
    if changes.is_empty() { pending().await } else { select_all(changes).await.0 }
}
