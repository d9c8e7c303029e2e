//! Follows each service once for all streams of this node, as long as one of them has it.
//!
//! After a change, a task reads the whole service and publishes a [`Snapshot`], which keeps the encoded
//! resources. It pauses between two reads, so a burst of changes becomes a few updates. Nothing here
//! authorizes a caller: a stream subscribes only to what its `Subscriber` allows.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, Weak},
};

use bytes::Bytes;
use prost::Message as _;
use tokio::{
    sync::{Notify, watch},
    task::AbortHandle,
    time::{Instant, sleep},
};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    endpoints::{self, Target},
    hosts::Hosts,
    reports::Reports,
    resources::{self, Kind},
};
use quorate_api::{Refusal, ServiceReader, ServiceState, Subscriber, traffic::Policy};
use quorate_metrics::Metrics;
use quorate_proto::{command::v1::Reason, refusal};
use quorate_types::{Duration, lock};

/// The shortest delay after a read. A slow read is followed by a delay of its own length.
const READ_INTERVAL_MIN: Duration = Duration::from_millis(20);
/// The most encoded resources that a snapshot keeps. Clients choose their names.
const ENCODED_MAX: usize = 64;

/// A resource, and a hash of it.
type Encoded = (Bytes, u64);

/// A service as clients get it.
#[derive(Debug, Default)]
pub(crate) struct Snapshot {
    service: String,
    /// Counts the snapshots of a service from 1.
    pub(crate) serial: u64,
    pub(crate) revision: u64,
    pub(crate) policy: Arc<Policy>,
    targets: Vec<Target>,
    /// The zones that clients may prefer.
    zones: BTreeSet<String>,
    /// By kind, name and zone.
    encoded: Mutex<BTreeMap<(Kind, String, String), Encoded>>,
}

impl Snapshot {
    /// A listener that still routes by an earlier policy, and also names the clusters of this one.
    pub(crate) fn announcement(&self, name: &str, earlier: &Policy) -> Encoded {
        let bytes =
            resources::listener(name, &self.service, &[earlier, &*self.policy]).encode_to_vec();
        let hash = xxh3_64(&bytes);
        (Bytes::from(bytes), hash)
    }

    /// A resource of this service for a client in a zone.
    pub(crate) fn resource(&self, kind: Kind, name: &str, zone: &str) -> Encoded {
        let zone = if kind == Kind::Assignment && self.zones.contains(zone) { zone } else { "" };
        let key = (kind, name.to_owned(), zone.to_owned());
        let kept = || lock(&self.encoded);
        if let Some(encoded) = kept().get(&key) {
            return encoded.clone();
        }
        let bytes = match kind {
            Kind::Listener => {
                resources::listener(name, &self.service, &[&*self.policy]).encode_to_vec()
            }
            Kind::Cluster => resources::cluster(name, &self.policy).encode_to_vec(),
            Kind::Assignment => {
                let (_, version) = resources::subject(kind, name);
                let endpoints =
                    endpoints::localities(&self.targets, &self.policy, version.as_deref(), zone);
                resources::assignment(name, endpoints, &self.policy).encode_to_vec()
            }
        };
        let hash = xxh3_64(&bytes);
        let encoded = (Bytes::from(bytes), hash);
        let mut kept = kept();
        if kept.len() < ENCODED_MAX {
            kept.insert(key, encoded.clone());
        }
        encoded
    }
}

/// The services that are followed.
#[derive(Debug)]
pub(crate) struct Hub {
    services: Mutex<BTreeMap<String, Weak<SharedService>>>,
    pub(crate) reports: Reports,
}

/// What the subscriptions to one service share. Its task ends with it.
#[derive(Debug)]
struct SharedService {
    hub: Arc<Hub>,
    service: String,
    snapshot: watch::Receiver<Arc<Snapshot>>,
    /// The revision of the last read, which may have changed nothing; `None` before the first.
    read: watch::Receiver<Option<u64>>,
    /// Asks for a read.
    wake: Arc<Notify>,
    task: AbortHandle,
}

impl Drop for SharedService {
    fn drop(&mut self) {
        self.task.abort();
        let mut services = lock(&self.hub.services);
        // A successor may have taken the entry.
        if services.get(&self.service).is_some_and(|entry| entry.strong_count() == 0) {
            services.remove(&self.service);
        }
    }
}

impl Hub {
    pub(crate) fn new(metrics: Metrics) -> Arc<Self> {
        Arc::new(Self { services: Mutex::default(), reports: Reports::new(metrics) })
    }

    /// Subscribes to one of the subscriber's services. Call [`Subscription::wait_for_revision`] next.
    pub(crate) fn subscribe(self: &Arc<Self>, service: &str, by: &Subscriber) -> Subscription {
        let mut services = lock(&self.services);
        let shared = services.get(service).and_then(Weak::upgrade).unwrap_or_else(|| {
            let publisher = Publisher {
                hub: Arc::clone(self),
                service: service.to_owned(),
                snapshot: watch::Sender::new(Arc::default()),
                read: watch::Sender::new(None),
                wake: Arc::default(),
                hosts: Hosts::default(),
                omitted: 0,
            };
            let shared = Arc::new(SharedService {
                hub: Arc::clone(self),
                service: service.to_owned(),
                snapshot: publisher.snapshot.subscribe(),
                read: publisher.read.subscribe(),
                wake: Arc::clone(&publisher.wake),
                task: tokio::spawn(publisher.run(by.reader(service))).abort_handle(),
            });
            services.insert(service.to_owned(), Arc::downgrade(&shared));
            shared
        });
        Subscription { snapshot: shared.snapshot.clone(), shared }
    }
}

/// One stream's interest in a service.
#[derive(Debug)]
pub(crate) struct Subscription {
    shared: Arc<SharedService>,
    snapshot: watch::Receiver<Arc<Snapshot>>,
}

impl Subscription {
    /// Waits until the snapshot has all changes up to a revision that this node has applied. A client
    /// that comes from another node must not get an older state.
    pub(crate) async fn wait_for_revision(&self, revision: u64) -> Result<(), Refusal> {
        let mut reads = self.shared.read.clone();
        loop {
            let read = *reads.borrow_and_update();
            match read {
                Some(read) if read >= revision => return Ok(()),
                Some(_) => self.shared.wake.notify_one(),
                None => {}
            }
            reads.changed().await.map_err(|_| unreadable())?;
        }
    }

    pub(crate) fn snapshot(&self) -> Arc<Snapshot> {
        Arc::clone(&self.snapshot.borrow())
    }

    /// Waits until there may be a new snapshot.
    pub(crate) async fn changed(&mut self) -> Result<(), Refusal> {
        self.snapshot.changed().await.map_err(|_| unreadable())
    }
}

fn unreadable() -> Refusal {
    refusal(Reason::Internal, "this node cannot read the service; use another node")
}

/// The task of a service.
struct Publisher {
    hub: Arc<Hub>,
    service: String,
    snapshot: watch::Sender<Arc<Snapshot>>,
    read: watch::Sender<Option<u64>>,
    wake: Arc<Notify>,
    hosts: Hosts,
    /// The number of omitted instances, as it was last reported.
    omitted: usize,
}

impl Publisher {
    async fn run(mut self, mut reader: ServiceReader) {
        loop {
            let began = Instant::now();
            let state = match reader.read().await {
                Ok(state) => state,
                Err(Refusal { message, .. }) => {
                    tracing::warn!(
                        service = self.service,
                        reason = message,
                        "cannot read a service"
                    );
                    return;
                }
            };
            let revision = state.revision;
            let pause = began.elapsed().max(READ_INTERVAL_MIN);
            let names: BTreeSet<&str> =
                state.instances.iter().filter_map(endpoints::host_name).collect();
            self.hosts.follow(names, reader.tenant(), &self.wake).await;
            self.publish(state);
            self.read.send_replace(Some(revision));
            sleep(pause).await;
            tokio::select! {
                () = reader.changed(revision) => {}
                () = self.wake.notified() => {}
            }
        }
    }

    fn publish(&mut self, state: ServiceState) {
        let ServiceState { revision, instances, has_more, policy } = state;
        let (targets, unresolved) =
            endpoints::targets(&instances, &|host| self.hosts.address(host));
        let omitted = unresolved.len() + usize::from(has_more);
        if omitted != self.omitted {
            let reason = match unresolved.first() {
                Some(instance) if instance.lookup_denied => format!(
                    "{} is not looked up, because its registration lacked the grant `write cluster probes`",
                    instance.address
                ),
                Some(instance) => format!("no IP address for {}", instance.address),
                None => format!("the service has more than {} instances", instances.len()),
            };
            self.hub.reports.omitted(&self.service, self.omitted, omitted, &reason);
            self.omitted = omitted;
        }
        let last = Arc::clone(&self.snapshot.borrow());
        if last.serial == 0 || last.policy != policy || last.targets != targets {
            let zones = if policy.prefer_zone {
                targets.iter().map(|target| target.zone.clone()).collect()
            } else {
                BTreeSet::new()
            };
            let serial = last.serial + 1;
            let encoded = Mutex::default();
            let service = self.service.clone();
            let snapshot = Snapshot { service, serial, revision, policy, targets, zones, encoded };
            self.snapshot.send_replace(Arc::new(snapshot));
        }
    }
}

impl Drop for Publisher {
    fn drop(&mut self) {
        // Removes this service's omitted instances from the metric; nothing is logged.
        self.hub.reports.omitted(&self.service, self.omitted, 0, "");
    }
}
