//! Samples each node, and in a lab makes its rules follow the desired faults.
//!
//! Each address has a task and a connection of its own, so a silent node delays no other, and nothing
//! needs a quorum. Outside of a lab it changes nothing, and rests while there is no subscriber.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use tokio::time::{Instant, MissedTickBehavior, interval_at};
use tokio_util::task::AbortOnDropHandle;
use tonic::Code;

use super::{
    desired::{DesiredFaults, Step},
    fault::{Rule, RuleId},
    feed::lock,
    shared::{INTERVAL, Shared},
};
use quorate_client::Client;
use quorate_proto::cluster::v1::{ObserveRequest, ObserveResponse};
use quorate_runtime::boxed;
use quorate_timeline::{Note, What};

/// The time limit of a call.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// How long sampling continues without subscribers, so that a page that reloads keeps its history.
const LINGER: Duration = Duration::from_secs(30);

/// The intervals per point of a chart, and between the samples of a second address.
const SLOWER: u32 = 5;

/// Never returns.
pub(super) async fn run(shared: Arc<Shared>) {
    loop {
        if !shared.is_lab {
            shared.feed.wait_for_subscriber().await;
        }
        collect(&shared).await;
        lock(&shared.picture).clear();
        *lock(&shared.desired) = DesiredFaults::new(Arc::clone(&shared.feed));
        shared.feed.clear();
    }
}

/// Samples the cluster until that is no longer needed.
async fn collect(shared: &Arc<Shared>) {
    let mut samplers = BTreeMap::new();
    // Batches lie between the samples, so that none has only some of the nodes.
    let first = Instant::now() + INTERVAL / 2 - into_interval(shared.feed.now());
    let mut ticks = interval_at(first, INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut needed_at = Instant::now();
    for phase in (0..SLOWER).cycle() {
        ticks.tick().await;
        if shared.is_lab || shared.feed.has_subscribers() {
            needed_at = Instant::now();
        } else if needed_at.elapsed() > LINGER {
            return;
        }
        let mut picture = lock(&shared.picture);
        let addresses: BTreeSet<String> =
            shared.client.endpoints().into_iter().chain(picture.addresses()).collect();
        samplers.retain(|address, _| addresses.contains(address));
        for address in addresses {
            samplers.entry(address.clone()).or_insert_with(|| {
                AbortOnDropHandle::new(tokio::spawn(boxed(sample(Arc::clone(shared), address))))
            });
        }
        if phase == 0 {
            picture.tick();
        }
        shared.feed.flush();
    }
}

/// How long before the time `ms` its interval began. All nodes are sampled at these beginnings;
/// otherwise a follower would often seem to be ahead of its leader.
fn into_interval(ms: f64) -> Duration {
    Duration::from_secs_f64((ms / 1e3) % INTERVAL.as_secs_f64())
}

/// Samples the node at one address.
async fn sample(shared: Arc<Shared>, address: String) {
    let Ok(client) = shared.client.with_timeout(CALL_TIMEOUT).at(&address) else { return };
    let mut is_explained = shared.is_lab;
    let mut is_confirming = false;
    loop {
        let edition = *shared.edition.borrow();
        let asked = shared.feed.now();
        let began = Instant::now();
        let mut pause = INTERVAL;
        match client.cluster().observe(ObserveRequest {}).await {
            Ok(seen) => {
                is_explained = shared.is_lab;
                let node = lock(&shared.picture).sampled(&address, asked, &seen);
                if node.is_none() {
                    pause *= SLOWER;
                }
                if let Some(node) = node {
                    // After a change, the new rules must be recorded before a client can clear them.
                    is_confirming = follow(&shared, &client, node, &seen).await && !is_confirming;
                    if is_confirming {
                        continue;
                    }
                    shared.set_followed(node, edition);
                }
            }
            // The node runs, and refuses calls.
            Err(error) if error.code() == Code::ResourceExhausted => {}
            Err(error) => {
                lock(&shared.picture).failed(&address);
                if !std::mem::replace(&mut is_explained, true) {
                    let text = format!("{address} does not respond: {}", error.message());
                    shared.feed.emit(What::Note(Note { text, step: false }));
                }
            }
        }
        shared.rest(edition, began + pause - into_interval(asked)).await;
    }
}

/// Makes a node follow the desired faults; returns whether it differed. The next sample shows what
/// is left.
async fn follow(shared: &Shared, client: &Client, node: u64, seen: &ObserveResponse) -> bool {
    let members = lock(&shared.picture).members();
    let steps = lock(&shared.desired).reconcile(node, seen, &members);
    if steps.is_empty() || !shared.is_lab {
        return false;
    }
    let lab = client.lab();
    for step in steps {
        let fault = if let Step::Add { fault, .. } = step { Some(fault) } else { None };
        let fail = |why: &str| {
            lock(&shared.desired)
                .fail(|id, _| Some(id) == fault, &format!("node {node} refuses the fault: {why}"));
        };
        let error = match step {
            _ if !seen.lab => {
                fail("it was started without --lab");
                break;
            }
            Step::Add { rule: Rule::Link(fault), lease, .. } => {
                lab.add_link_fault(fault, lease).await.err()
            }
            Step::Add { rule: Rule::Node(fault), lease, .. } => {
                lab.add_node_fault(fault, lease).await.err()
            }
            Step::Clear(RuleId::Link(id)) => lab.clear_link_faults(&[id]).await.err(),
            Step::Clear(RuleId::Node(id)) => lab.clear_node_faults(&[id]).await.err(),
        };
        if let Some(error) = error {
            if matches!(error.code(), Code::InvalidArgument | Code::ResourceExhausted) {
                fail(error.message());
            }
            break;
        }
    }
    true
}
