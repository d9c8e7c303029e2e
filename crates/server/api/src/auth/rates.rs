//! The writes per second of each namespace on this node, as token buckets.
//!
//! A bucket holds the writes of one second. A request passes while tokens are left, and may make
//! the balance negative, so a batch is never too large and the average holds.

use std::{collections::BTreeMap, sync::Mutex};

use tokio::time::Instant;

use quorate_proto::{
    auth::v1::{Access, Kind, Namespace},
    command::v1::{Reason, Refusal, command::Op},
    refusal,
};
use quorate_replica::{Handle, to_refusal};
use quorate_state_machine::{Rate, Requirement, Requires, Rights, namespace_of};
use quorate_types::{Duration, lock};

/// A change of permissions counts as this many writes, because all open calls are authorized again.
const PERMISSION_CHANGE_WRITES: f64 = 50.0;

/// The buckets of a node.
#[derive(Debug, Default)]
pub(crate) struct Rates(Mutex<Buckets>);

#[derive(Debug, Default)]
struct Buckets {
    /// The version of the permissions that the rates are from.
    version: u64,
    limited: BTreeMap<Vec<u8>, Bucket>,
}

#[derive(Clone, Copy, Debug)]
struct Bucket {
    per_second: f64,
    left: f64,
    at: Instant,
}

/// A request that must wait.
#[derive(Debug)]
pub(crate) struct RateLimited {
    pub(crate) refusal: Refusal,
    pub(crate) until: Instant,
}

impl Bucket {
    /// Refills the bucket, and returns how long a request must wait.
    fn wait(&mut self, now: Instant) -> Duration {
        let refill = now.saturating_duration_since(self.at).as_secs_f64() * self.per_second;
        (self.left, self.at) = (self.per_second.min(self.left + refill), now);
        Duration::from_secs_f64((1.0 - self.left).max(0.0) / self.per_second)
    }
}

impl Buckets {
    fn configure(&mut self, namespaces: Vec<Namespace>, now: Instant) {
        let bucket = |namespace: Namespace| {
            let per_second = namespace.quotas?.writes_per_second.filter(|rate| *rate > 0)? as f64;
            let full = Bucket { per_second, left: per_second, at: now };
            let old = self.limited.get(namespace.name.as_bytes());
            let old = old.filter(|old| old.per_second == per_second);
            Some((namespace.name.into_bytes(), *old.unwrap_or(&full)))
        };
        self.limited = namespaces.into_iter().filter_map(bucket).collect();
    }

    /// Takes all writes of a request, or none. `writes` reports each with its namespace.
    fn take(
        &mut self,
        now: Instant,
        writes: impl Fn(&mut dyn FnMut(&[u8], f64)),
    ) -> Option<RateLimited> {
        let mut limited = None;
        writes(&mut |name, _| {
            let Some(bucket) = self.limited.get_mut(name).filter(|_| limited.is_none()) else {
                return;
            };
            let wait = bucket.wait(now);
            if !wait.is_zero() {
                let (name, limit) = (String::from_utf8_lossy(name), bucket.per_second);
                let message = format!(
                    "namespace {name:?} has used its {limit} writes per second: wait {wait:.1?}, or \
                     raise the quota with `quorate namespace update`"
                );
                let refusal = refusal(Reason::RateLimited, message).with("namespace", name);
                let refusal = refusal.with("quota", "writes_per_second").with("limit", limit);
                limited = Some(RateLimited { refusal, until: now + wait });
            }
        });
        if limited.is_none() {
            writes(&mut |name, count| {
                self.limited.get_mut(name).into_iter().for_each(|bucket| bucket.left -= count)
            });
        }
        limited
    }
}

impl Rates {
    /// Counts a command that was allowed, as its policy says.
    pub(crate) fn admit(
        &self,
        node: &Handle,
        rights: &Rights,
        op: &Op,
        rate: Rate,
    ) -> Result<Option<RateLimited>, Refusal> {
        match rate {
            Rate::Free | Rate::CountedEarlier => Ok(None),
            Rate::Counted | Rate::CountedWithLocks if rights.head().version == 0 => Ok(None),
            Rate::Counted => self.take(node, rights, op, false),
            Rate::CountedWithLocks => self.take(node, rights, op, true),
        }
    }

    /// Counts one write for each name that a request writes.
    pub(crate) fn take(
        &self,
        node: &Handle,
        rights: &Rights,
        request: &dyn Requires,
        counts_locks: bool,
    ) -> Result<Option<RateLimited>, Refusal> {
        let mut buckets = lock(&self.0);
        if buckets.version < rights.head().version {
            let all = node.view().namespaces(&Default::default()).map_err(to_refusal)?;
            buckets.configure(all.namespaces, Instant::now());
            buckets.version = rights.head().version;
        }
        if buckets.limited.is_empty() {
            return Ok(None);
        }
        let home = rights.home().map(|home| home.name.as_bytes());
        Ok(buckets.take(Instant::now(), |write| {
            let mut is_change = false;
            request.requires(&mut |requirement| match requirement {
                // The remaining requirements are the grants that the change concerns.
                _ if is_change => {}
                Requirement::Grant(grant)
                    if grant.access != Access::Read && grant.kind != Kind::Cluster =>
                {
                    let namespace = namespace_of(grant.kind, grant.names.first());
                    let is_counted =
                        (grant.kind != Kind::Lock || counts_locks) && grant.names.is_exact();
                    namespace.filter(|_| is_counted).into_iter().for_each(|name| write(name, 1.0));
                }
                Requirement::Partitions { topic, writes, .. } => {
                    let namespace = namespace_of(Kind::Stream, topic.as_bytes());
                    namespace.into_iter().for_each(|name| write(name, writes as f64));
                }
                Requirement::AnyWrite => home.into_iter().for_each(|name| write(name, 1.0)),
                Requirement::AnyMode => {
                    is_change = true;
                    home.into_iter().for_each(|name| write(name, PERMISSION_CHANGE_WRITES));
                }
                _ => {}
            });
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::auth::v1::Quotas;

    #[test]
    fn a_namespace_gets_its_rate_on_average_and_takes_nothing_from_others() {
        let namespace = |name: &str, rate| Namespace {
            name: name.to_owned(),
            quotas: Some(Quotas { writes_per_second: Some(rate), ..Quotas::default() }),
            ..Namespace::default()
        };
        let (mut buckets, now) = (Buckets::default(), Instant::now());
        let all = vec![namespace("a", 10), namespace("b", 10), namespace("free", 0)];
        buckets.configure(all.clone(), now);
        assert!(buckets.take(now, |write| write(b"a", 29.0)).is_none(), "a batch may leave a debt");
        buckets.configure(all, now);
        let both = |write: &mut dyn FnMut(&[u8], f64)| {
            [b"b", b"a"].into_iter().for_each(|name| write(name, 10.0))
        };
        let limited = buckets.take(now, both).expect("the debt is kept");
        assert_eq!((limited.until - now).as_secs(), 2);
        assert!(buckets.take(now, |write| write(b"b", 1.0)).is_none(), "a refusal takes nothing");
        assert!(buckets.take(now, |write| write(b"free", 1e9)).is_none());
        assert!(buckets.take(limited.until, |write| write(b"a", 1.0)).is_none());
    }
}
