//! Follows the registry, and runs the probes that are this node's share (decision 20).
//!
//! An instance belongs to the serving node with the highest hash of both their keys (rendezvous
//! hashing). Nodes need not agree at every moment, because the log ignores stale reports.

use std::{collections::BTreeMap, mem, sync::Arc};

use bytes::Bytes;
use tokio::time::{Instant, sleep_until};
use tokio_util::task::AbortOnDropHandle;
use tower::BoxError;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{
    probe::{Probes, Subject},
    targets::ProbeTargets,
};
use quorate_proto::{
    NODE_SERVICE,
    discovery::v1::{Health, Instance},
};
use quorate_replica::Handle;
use quorate_state_machine::{Change, ChangeFilter, ChangeKind, Keyspace, View, decode_instance};
use quorate_store::StoreError;
use quorate_types::{Duration, KeyRange, Revision};

/// How often the feed is read. Waiting for it instead would wake this task at every write.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The most bytes of rows that are read from the state at once.
const PIECE_BYTES_MAX: usize = 512 << 10;

/// Probes the share of the node that is registered as `instance_id`, as long as it is polled.
pub(crate) async fn probe_share(node: Handle, instance_id: String, targets: ProbeTargets) -> ! {
    let me = xxh3_64(instance_id.as_bytes());
    let probes = Probes::new(node.clone(), targets);
    let mut shares = Shares::default();
    let mut tasks = BTreeMap::new();
    loop {
        sleep_until(Instant::now() + POLL_INTERVAL).await;
        if let Err(error) = follow(&node, &mut shares).await {
            tracing::debug!(%error, "cannot read the instances to probe");
        }
        if !mem::take(&mut shares.changed) {
            continue;
        }
        let mut before = mem::take(&mut tasks);
        for (key, subject) in shares.of(me) {
            let running = before.remove(key).filter(|(probed, _)| probed == subject);
            let task = running.unwrap_or_else(|| {
                let task = tokio::spawn(Arc::clone(&probes).repeat(subject.clone()));
                (subject.clone(), AbortOnDropHandle::new(task))
            });
            tasks.insert(key.clone(), task);
        }
        node.metrics().set_probed_instances(tasks.len());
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
    subjects: BTreeMap<Bytes, Subject>,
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
        let before = (self.nodes.remove(&key), self.subjects.remove(&key));
        if *kind == ChangeKind::Put {
            let instance = decode_instance(kv.value.clone())?;
            if instance.service == NODE_SERVICE && instance.health() == Health::Passing {
                self.nodes.insert(key.clone(), xxh3_64(instance.instance_id.as_bytes()));
            } else if let Instance { service, instance_id, address, probe: Some(probe), .. } =
                instance
            {
                let create_revision = kv.create_revision;
                let subject = Subject { service, instance_id, create_revision, address, probe };
                self.subjects.insert(key.clone(), subject);
            }
        }
        self.changed |= (before.0.as_ref(), before.1.as_ref())
            != (self.nodes.get(&key), self.subjects.get(&key));
        Ok(())
    }

    /// The share of a node. If no node is registered, as can happen with full disks, each has all.
    fn of(&self, node: u64) -> impl Iterator<Item = (&Bytes, &Subject)> {
        self.subjects.iter().filter(move |(key, _)| {
            let owner = self.nodes.values().max_by_key(|node| xxh3_64_with_seed(key, **node));
            owner.is_none_or(|owner| *owner == node)
        })
    }
}
