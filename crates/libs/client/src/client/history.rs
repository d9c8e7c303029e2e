//! Remembers from which cluster a client has its versions and positions (decision 76).
//!
//! A restored cluster has a new id, and assigns the lost numbers again. Each request with such a number
//! names the clusters that the number may come from, and the node refuses it unless it is older than the
//! backup. A number comes from a later cluster only if a response of that cluster has shown it, so a
//! client must read again what it relies on. Until it meets a second cluster, it stores no numbers.

use std::{
    any::Any,
    collections::HashMap,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    mem,
    sync::{Arc, Mutex},
};

use tonic::metadata::MetadataMap;

use crate::client::shown::{How, Shown, shown};
use quorate_proto::{
    CLUSTER_ID_KEY,
    kept::{Counter, Kept, Role, kept},
};
use quorate_types::lock;

/// At least so many of the last streams, keys and documents are remembered, and at most twice as many.
const NAMES_MIN: usize = 50_000;

/// The most clusters that a request names.
const CLUSTERS_MAX: usize = 8;

/// Stands for clusters whose ids are lost or malformed. No node shares a number with it.
const UNKNOWN: &str = "unknown";

/// What a client and its clones know about the origin of their numbers.
#[derive(Debug, Default)]
pub(crate) struct History(Mutex<Memory>);

#[derive(Debug, Default)]
struct Memory {
    /// The clusters that a number may come from; the last one has responded last.
    clusters: Vec<Arc<str>>,
    /// What the responses have shown since there are several, by the hash of a counter and its name.
    recent: HashMap<u64, Seen>,
    older: HashMap<u64, Seen>,
}

/// The numbers of one counter that one cluster has shown.
#[derive(Debug)]
struct Seen {
    cluster: Arc<str>,
    all: Bounds,
    /// The numbers that a reader has passed.
    read: Bounds,
    /// The last number that was listed.
    listed: u64,
    /// The last number that this client has written.
    written: u64,
}

/// The lowest and the highest of some numbers.
#[derive(Debug)]
struct Bounds {
    low: u64,
    high: u64,
}

impl Bounds {
    const EMPTY: Self = Self { low: u64::MAX, high: 0 };

    fn contains(&self, value: u64) -> bool {
        (self.low..=self.high).contains(&value)
    }

    fn widen(&mut self, value: u64) {
        self.low = self.low.min(value);
        self.high = self.high.max(value);
    }
}

impl Seen {
    fn includes(&self, Kept { value, role, .. }: Kept<'_>) -> bool {
        match role {
            // That this client has written or listed later events does not mean that it has read these.
            Role::Cursor => {
                self.read.contains(value) || value == self.listed || value == self.written
            }
            Role::Condition => self.all.contains(value),
            Role::Choice => value <= self.all.high,
        }
    }
}

impl History {
    /// The history of a client whose numbers come from these clusters, separated by commas.
    pub(crate) fn of(ids: &str) -> Self {
        let is_legal = !ids.is_empty() && ids.bytes().all(|byte| byte.is_ascii_graphic());
        let ids = if is_legal { ids } else { UNKNOWN };
        let clusters = ids.split(',').map(Arc::from).collect();
        Self(Mutex::new(Memory { clusters, ..Memory::default() }))
    }

    /// All clusters that a number may come from, separated by commas; empty before the first response.
    pub(crate) fn all(&self) -> String {
        lock(&self.0).clusters.join(",")
    }

    /// The cluster that has responded last.
    pub(crate) fn latest(&self) -> Option<Arc<str>> {
        lock(&self.0).clusters.last().cloned()
    }

    /// From now on, all numbers come from the cluster that has responded last.
    pub(crate) fn accept(&self) {
        let mut memory = lock(&self.0);
        *memory =
            Memory { clusters: memory.clusters.pop().into_iter().collect(), ..Memory::default() };
    }

    /// The clusters that the numbers of a request may come from; `None` if there is nothing to check.
    pub(crate) fn origins(&self, request: &dyn Any) -> Option<Arc<str>> {
        let mut numbers = kept(request);
        numbers.retain(|number| number.counter != Counter::Revision);
        if numbers.is_empty() {
            return None;
        }
        let memory = lock(&self.0);
        if memory.clusters.len() <= 1 {
            return memory.clusters.first().cloned();
        }
        let mut origins = Vec::new();
        for number in numbers {
            let key = key(number.counter, number.name);
            match memory.recent.get(&key).or_else(|| memory.older.get(&key)) {
                Some(seen) if seen.includes(number) => origins.push(&*seen.cluster),
                _ => return Some(memory.clusters.join(",").into()),
            }
        }
        origins.sort_unstable();
        origins.dedup();
        Some(origins.join(",").into())
    }

    /// Notes the cluster that a response names, and returns its id.
    pub(crate) fn responded(&self, metadata: &MetadataMap) -> Option<Arc<str>> {
        let id = metadata.get(CLUSTER_ID_KEY)?.to_str().ok()?;
        let clusters = &mut lock(&self.0).clusters;
        if clusters.last().is_none_or(|last| **last != *id) {
            clusters.retain(|known| **known != *id);
            clusters.push(id.into());
            if clusters.len() > CLUSTERS_MAX {
                clusters.remove(0);
                clusters[0] = UNKNOWN.into();
            }
        }
        clusters.last().cloned()
    }

    /// Records the numbers that a cluster has shown in its response to a request.
    pub(crate) fn record(&self, cluster: &Arc<str>, request: &dyn Any, response: &dyn Any) {
        let mut memory = lock(&self.0);
        if memory.clusters.len() > 1 {
            shown(request, response, &mut |number| memory.add(cluster, number));
        }
    }
}

impl Memory {
    fn add(&mut self, cluster: &Arc<str>, Shown { counter, name, value, how }: Shown<'_>) {
        let key = key(counter, name);
        let known = self.recent.remove(&key).or_else(|| self.older.remove(&key));
        let mut seen = known.filter(|seen| seen.cluster == *cluster).unwrap_or_else(|| {
            let cluster = Arc::clone(cluster);
            Seen { cluster, all: Bounds::EMPTY, read: Bounds::EMPTY, listed: 0, written: 0 }
        });
        seen.all.widen(value);
        match how {
            How::Read => seen.read.widen(value),
            How::Listed => seen.listed = value,
            How::Written => seen.written = value,
            How::Mentioned => {}
        }
        if self.recent.len() >= NAMES_MIN {
            self.older = mem::take(&mut self.recent);
        }
        self.recent.insert(key, seen);
    }
}

fn key(counter: Counter, name: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    (counter, name).hash(&mut hasher);
    hasher.finish()
}
