//! Follows the registry, and runs the probes that are this node's share (decision 20).
//!
//! An instance belongs to the serving node with the highest hash of both their keys (rendezvous
//! hashing). Nodes need not agree at every moment, because the log ignores stale reports. The
//! node with the second highest hash confirms the removal of an instance that stays critical.

use std::{collections::BTreeMap, mem, sync::Arc};

use bytes::Bytes;
use tokio::{task::JoinHandle, time::sleep};
use tokio_util::task::AbortOnDropHandle;
use tower::BoxError;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{
    probe::{ProbedInstance, Probes, RemovalCandidate, strip_probe},
    targets::ProbeTargets,
};
use quorate_proto::{
    NODE_SERVICE,
    discovery::v1::{Health, Instance},
};
use quorate_replica::Handle;
use quorate_runtime::boxed;
use quorate_state_machine::{Change, ChangeFilter, ChangeKind, Keyspace, View, decode_instance};
use quorate_store::StoreError;
use quorate_types::{Duration, KeyRange, Revision};

/// How often the feed is read. Waiting for it instead would wake this task at every write.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The most bytes of rows that are read from the state at once.
const PIECE_BYTES_MAX: usize = 512 << 10;

/// Probes the share of the node that is registered as `instance_id`, as long as it is polled.
pub(crate) async fn probe_share(node: Handle, instance_id: String, targets: ProbeTargets) {
    let own_id = xxh3_64(instance_id.as_bytes());
    let probes = Probes::new(node.clone(), targets);
    let mut shares = Shares::default();
    let mut tasks = BTreeMap::new();
    let mut confirmations = BTreeMap::new();
    loop {
        sleep(POLL_INTERVAL).await;
        if let Err(error) = follow(&node, &mut shares).await {
            tracing::debug!(%error, "cannot read the instances to probe");
        }
        if !mem::take(&mut shares.changed) {
            continue;
        }
        let subjects = shares.subjects.iter().filter(|(key, _)| shares.is_probed_by(key, own_id));
        reconcile_tasks(&mut tasks, subjects, |subject| {
            tokio::spawn(boxed(Arc::clone(&probes).repeat(subject)))
        });
        let candidates =
            shares.candidates.iter().filter(|(key, _)| shares.is_confirmed_by(key, own_id));
        reconcile_tasks(&mut confirmations, candidates, |candidate| {
            tokio::spawn(boxed(Arc::clone(&probes).confirm(candidate)))
        });
        node.metrics().set_probed_instances(tasks.len());
    }
}

/// Keeps one task running for each wanted instance, and restarts it if the instance has changed.
fn reconcile_tasks<'a, T: Clone + PartialEq + 'a>(
    tasks: &mut BTreeMap<Bytes, (T, AbortOnDropHandle<()>)>,
    wanted: impl Iterator<Item = (&'a Bytes, &'a T)>,
    start: impl Fn(T) -> JoinHandle<()>,
) {
    let mut before = mem::take(tasks);
    for (key, instance) in wanted {
        let running = before.remove(key).filter(|(old, _)| old == instance);
        let task = running
            .unwrap_or_else(|| (instance.clone(), AbortOnDropHandle::new(start(instance.clone()))));
        tasks.insert(key.clone(), task);
    }
}

/// Catches up from the feed, or from the state if the feed does not reach back far enough.
async fn follow(node: &Handle, shares: &mut Shares) -> Result<(), BoxError> {
    let Some(batches) =
        node.feed().after_revision(Keyspace::Instances, shares.revision, usize::MAX)
    else {
        let view = node.view();
        *shares = quorate_runtime::blocking(move || Shares::read(&view)).await??;
        return Ok(());
    };
    for batch in batches {
        batch.changes.iter().try_for_each(|change| shares.apply(change))?;
        shares.revision = batch.revision;
    }
    Ok(())
}

/// The instances with probes, and the nodes that share them, by the keys of their rows.
#[derive(Debug, Default)]
struct Shares {
    revision: Revision,
    subjects: BTreeMap<Bytes, ProbedInstance>,
    candidates: BTreeMap<Bytes, RemovalCandidate>,
    /// The hash of each serving node's instance id.
    nodes: BTreeMap<Bytes, u64>,
    /// Set if a share may have changed.
    changed: bool,
}

impl Shares {
    fn read(view: &View) -> Result<Self, StoreError> {
        let revision = view.head()?.revision;
        let mut shares = Self { revision, changed: true, ..Self::default() };
        let all = ChangeFilter::new(Keyspace::Instances, KeyRange::prefix(b""));
        let mut next = Some(Bytes::new());
        while let Some(from) = next {
            let piece = view.rows(&all, &from, revision, PIECE_BYTES_MAX)?;
            piece.rows.iter().try_for_each(|row| shares.apply(row))?;
            next = piece.next;
        }
        Ok(shares)
    }

    fn apply(&mut self, Change { keyspace, kind, kv, .. }: &Change) -> Result<(), StoreError> {
        if *keyspace != Keyspace::Instances {
            return Ok(());
        }
        // A copy, because a slice would keep the whole row in memory.
        let key = Bytes::copy_from_slice(&kv.key);
        let old_node = self.nodes.remove(&key);
        let old_subject = self.subjects.remove(&key);
        let old_candidate = self.candidates.remove(&key);
        if *kind == ChangeKind::Put {
            let instance = decode_instance(kv.value.clone())?;
            self.candidates
                .extend(RemovalCandidate::of(&instance).map(|candidate| (key.clone(), candidate)));
            if instance.service == NODE_SERVICE && instance.health() == Health::Passing {
                self.nodes.insert(key.clone(), xxh3_64(instance.instance_id.as_bytes()));
            } else if let Instance { service, instance_id, address, probe: Some(probe), .. } =
                instance
            {
                let create_revision = kv.create_revision;
                let probe = strip_probe(probe);
                let subject =
                    ProbedInstance { service, instance_id, create_revision, address, probe };
                self.subjects.insert(key.clone(), subject);
            }
        }
        self.changed |= old_node.as_ref() != self.nodes.get(&key)
            || old_subject.as_ref() != self.subjects.get(&key)
            || old_candidate.as_ref() != self.candidates.get(&key);
        Ok(())
    }

    /// The serving node with the highest hash for an instance, apart from `except`.
    fn highest(&self, key: &[u8], except: Option<u64>) -> Option<u64> {
        let nodes = self.nodes.values().copied().filter(|node| Some(*node) != except);
        nodes.max_by_key(|node| xxh3_64_with_seed(key, *node))
    }

    /// If no node is registered, as can happen with full disks, each probes all instances.
    fn is_probed_by(&self, key: &[u8], node: u64) -> bool {
        self.highest(key, None).is_none_or(|owner| owner == node)
    }

    /// A node confirms its own probes only if no other one serves.
    fn is_confirmed_by(&self, key: &[u8], node: u64) -> bool {
        let owner = self.highest(key, None);
        self.highest(key, owner).or(owner).is_none_or(|second| second == node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_node_confirms_a_removal_and_it_is_not_the_one_that_probes() {
        for count in 1..=5_u64 {
            let nodes = (0..count).map(|node| (Bytes::from(node.to_string()), node)).collect();
            let shares = Shares { nodes, ..Shares::default() };
            for key in (0..20_u8).map(|n| [n]) {
                let second =
                    Vec::from_iter((0..count).filter(|n| shares.is_confirmed_by(&key, *n)));
                assert_eq!(second.len(), 1);
                assert_eq!(shares.is_probed_by(&key, second[0]), count == 1);
            }
        }
    }
}
