//! Chooses the node for a call, from the known nodes, the current leader, and the balancer.
//!
//! Changes go to the leader if it is known and reachable, all other calls to the node that the
//! policy chooses. Any node answers any request, so a wrong choice only costs an additional hop.
//! The known nodes are the configured endpoints, leaders named in refusals, and the instances of
//! the service `quorate` in the registry.

use std::sync::{Arc, OnceLock, PoisonError, RwLock};

use arc_swap::ArcSwapOption;
use tokio::{sync::watch, time::timeout};
use tonic::{Status, metadata::MetadataMap};

use quorate_balance::{Balancer, BalancerBuilder, Endpoint, Hints, Picked, Resolver};
use quorate_proto::{Effect, LEADER_KEY};
use quorate_types::Duration;

/// The maximum number of known nodes, including those named in refusals.
const NODES_MAX: usize = 64;

/// How long a call waits for the connection to a leader that it has just learned about.
const LEADER_CONNECT_TIMEOUT: Duration = Duration::from_millis(100);

/// Chooses the node for each call of a client and its clones.
#[derive(Debug)]
pub(crate) struct Router {
    /// Created at the first call, which is within a runtime.
    balance: OnceLock<Balancer>,
    builder: BalancerBuilder,
    known: RwLock<KnownNodes>,
    /// The endpoints of the balancer: all known nodes, each address once.
    list: watch::Sender<Vec<Endpoint>>,
    leader: ArcSwapOption<Arc<str>>,
}

#[derive(Debug, Default)]
struct KnownNodes {
    /// Configured, or named in a refusal.
    configured: Vec<Endpoint>,
    registered: Vec<Endpoint>,
}

impl KnownNodes {
    /// All known nodes, each address once. The data in the registry wins, and the address is the
    /// id, so that a node that is both configured and registered counts once.
    fn merged(&self) -> Vec<Endpoint> {
        let mut merged: Vec<Endpoint> = Vec::with_capacity(self.configured.len());
        for endpoint in self.registered.iter().chain(&self.configured) {
            if merged.iter().all(|known| known.address() != endpoint.address()) {
                merged.push(endpoint.clone().with_id(endpoint.address()));
            }
        }
        // In the configured order, so that the first endpoint is tried first.
        let rank = |endpoint: &Endpoint| {
            self.configured.iter().position(|configured| configured.address() == endpoint.address())
        };
        merged.sort_by_key(|endpoint| rank(endpoint).unwrap_or(usize::MAX));
        merged
    }
}

impl Router {
    pub(crate) fn new(endpoints: Vec<Endpoint>, builder: BalancerBuilder) -> Self {
        assert!(!endpoints.is_empty(), "the builder refuses a client without endpoints");
        let known = KnownNodes { configured: endpoints, registered: Vec::new() };
        Self {
            balance: OnceLock::new(),
            builder,
            list: watch::Sender::new(known.merged()),
            known: RwLock::new(known),
            leader: ArcSwapOption::empty(),
        }
    }

    /// A router with the same kind of connections that knows only this node.
    pub(crate) fn only(&self, endpoint: Endpoint) -> Self {
        Self::new(vec![endpoint], self.builder.clone())
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        self.list.borrow().iter().map(|endpoint| endpoint.address().to_owned()).collect()
    }

    pub(crate) fn len(&self) -> usize {
        self.list.borrow().len()
    }

    /// The balancer over the nodes. Must be called within a tokio runtime.
    pub(crate) fn balance(&self) -> &Balancer {
        self.balance.get_or_init(|| {
            let mut list = self.list.subscribe();
            list.mark_changed();
            self.builder.clone().resolve(Nodes(list))
        })
    }

    /// Chooses the node for one attempt. Waits while connections are being made.
    pub(crate) async fn pick(&self, effect: Effect, avoid: &[Arc<str>]) -> Result<Picked, Status> {
        let leader = match effect {
            Effect::Read => None,
            Effect::Write | Effect::Once => self.leader.load_full(),
        };
        let prefer = leader.as_ref().map(|leader| &***leader);
        let prefer = prefer.filter(|leader| avoid.iter().all(|avoided| **avoided != **leader));
        self.balance().pick_by(Hints { prefer, avoid, ..Hints::default() }).await
    }

    /// Chooses a node that is available now.
    pub(crate) fn try_pick(&self, avoid: &[Arc<str>]) -> Option<Picked> {
        self.balance().try_pick_by(&Hints { avoid, ..Hints::default() })
    }

    /// Records the leader that a response names.
    pub(crate) fn record_leader(&self, metadata: &MetadataMap) {
        let Some(address) = metadata.get(LEADER_KEY).and_then(|text| text.to_str().ok()) else {
            return;
        };
        let known = self.leader.load();
        if known.as_ref().is_none_or(|known| ***known != *address) {
            self.leader.store(Some(Arc::new(address.into())));
        }
    }

    /// Switches to the leader that a refusal named. Returns whether that is another node than
    /// `at`, so that it can be tried immediately.
    pub(crate) fn follow(&self, at: Option<&str>, address: &str) -> bool {
        let Ok(endpoint) = Endpoint::new(address) else { return false };
        let is_known = || self.list.borrow().iter().any(|known| known.address() == address);
        if !is_known() {
            let mut known = self.known.write().unwrap_or_else(PoisonError::into_inner);
            if known.configured.len() >= NODES_MAX {
                return false;
            }
            if !is_known() {
                known.configured.push(endpoint);
                self.list.send_replace(known.merged());
            }
        }
        self.leader.store(Some(Arc::new(address.into())));
        at != Some(address)
    }

    /// Waits a short time for the connection to a new node.
    pub(crate) async fn await_connection(&self, address: &str) {
        // After the time limit, another node is used.
        let _ = timeout(LEADER_CONNECT_TIMEOUT, self.balance().settled(address)).await;
    }

    /// Updates the nodes from the registry.
    pub(crate) fn registered(&self, mut nodes: Vec<Endpoint>) {
        nodes.truncate(NODES_MAX);
        self.change_registered(|registered| *registered = nodes);
    }

    /// Called if the registry cannot be read. Nodes that were draining may have restarted since,
    /// so none counts as draining any more. Their addresses are kept: they may be the only
    /// reachable ones.
    pub(crate) fn registry_lost(&self) {
        self.change_registered(|registered| {
            for node in registered {
                *node = node.clone().draining(false);
            }
        });
    }

    fn change_registered(&self, change: impl FnOnce(&mut Vec<Endpoint>)) {
        let mut known = self.known.write().unwrap_or_else(PoisonError::into_inner);
        change(&mut known.registered);
        let merged = known.merged();
        self.list.send_if_modified(|list| {
            let changed = *list != merged;
            if changed {
                *list = merged;
            }
            changed
        });
    }
}

/// Provides the router's nodes to the balancer.
#[derive(Debug)]
struct Nodes(watch::Receiver<Vec<Endpoint>>);

impl Resolver for Nodes {
    async fn next(&mut self) -> Result<Vec<Endpoint>, quorate_balance::Error> {
        match self.0.changed().await {
            Ok(()) => Ok(self.0.borrow_and_update().clone()),
            Err(_) => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoint(address: &str) -> Endpoint {
        Endpoint::new(address).expect("it is well formed")
    }

    fn router(addresses: &[&str]) -> Router {
        Router::new(
            addresses.iter().map(|address| endpoint(address)).collect(),
            Balancer::builder(),
        )
    }

    #[test]
    fn a_hint_is_followed_also_to_a_node_not_known_before() {
        let router = router(&["a:1", "b:2"]);
        assert!(router.follow(Some("a:1"), "b:2"));
        assert!(!router.follow(Some("b:2"), "b:2"), "it is asked already");
        assert!(router.follow(Some("b:2"), "c:3"));
        assert_eq!(router.addresses(), ["a:1", "b:2", "c:3"]);
        assert!(!router.follow(Some("c:3"), "not an address"));
    }

    #[test]
    fn what_is_registered_is_known_beside_what_was_given() {
        let router = router(&["a:1", "b:2"]);
        let moved = endpoint("c:3").with_id("node-1");
        let leaving = endpoint("b:2").with_id("node-2").draining(true);
        router.registered(vec![moved, leaving]);
        assert_eq!(router.addresses(), ["a:1", "b:2", "c:3"]);
        let list = router.list.borrow().clone();
        assert_eq!(list[1].id(), "b:2", "it is the one that was given");
        assert!(list[1].is_draining());
        router.registry_lost();
        assert_eq!(router.addresses(), ["a:1", "b:2", "c:3"]);
        let is_draining = router.list.borrow().iter().any(Endpoint::is_draining);
        assert!(!is_draining, "it is unknown whether it still drains");
        router.registered(Vec::new());
        assert_eq!(router.addresses(), ["a:1", "b:2"]);
    }

    #[test]
    fn the_leader_is_learnt_from_any_answer() {
        let router = router(&["a:1"]);
        let mut metadata = MetadataMap::new();
        router.record_leader(&metadata);
        assert!(router.leader.load().is_none());
        metadata.insert(LEADER_KEY, "b:2".parse().expect("it is ASCII"));
        router.record_leader(&metadata);
        assert_eq!(router.leader.load_full().map(|leader| leader.to_string()), Some("b:2".into()));
        assert_eq!(router.addresses(), ["a:1"], "a hint alone makes no node known");
    }
}
