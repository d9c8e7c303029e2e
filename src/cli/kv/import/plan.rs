//! The first pass over etcd: finds the leases, the order of their keys, and all that exceeds a
//! limit. It writes nothing.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tonic::Code;

use crate::cli::{
    Error,
    kv::import::{
        limits::{Folders, Limits, Size, shown},
        source::{Head, Source},
    },
    output::{Progress, lease_id},
};
use quorate_etcd_proto::mvccpb::KeyValue;
use quorate_proto::{command::v1::command::Op, kv::v1::PutRequest};
use quorate_state_machine::validate;

/// What an import copies.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The revision of etcd.
    pub(super) revision: u64,
    pub(super) keys: u64,
    pub(super) leases: BTreeMap<i64, Lease>,
    /// The keys that have a lease, with their creation revisions and in that order.
    pub(super) leased: Vec<(i64, Bytes)>,
    /// The leases that ended before their TTL was read. etcd has deleted their keys.
    pub(super) ended: BTreeSet<i64>,
    /// The number of those keys.
    pub(super) skipped_keys: u64,
    /// What works on etcd, and would be refused here.
    pub(super) warnings: Vec<String>,
    limits: Limits,
    folders: Folders,
    first_problem: Option<String>,
    problems: u64,
}

#[derive(Debug, Default)]
pub(super) struct Lease {
    /// The granted TTL, in seconds.
    pub(super) ttl: i64,
    size: Size,
}

impl Plan {
    pub(super) async fn read(source: &Source, head: Head, limits: Limits) -> Result<Self, Error> {
        let mut plan = Self { revision: head.revision, limits, ..Self::default() };
        // A client may hold a lease that has no key yet. Such a lease belongs to no prefix.
        if source.range.start.is_empty() {
            plan.add_leases(source.ttls(source.lease_ids().await?).await?);
        }
        let mut pages = source.pages(head.revision);
        let mut progress = Progress::every(1);
        while let Some(page) = pages.next().await? {
            let is_new =
                |id: &i64| *id != 0 && !plan.leases.contains_key(id) && !plan.ended.contains(id);
            let new: BTreeSet<i64> = page.iter().map(|kv| kv.lease).filter(is_new).collect();
            plan.add_leases(source.ttls(new).await?);
            page.iter().for_each(|kv| plan.add_key(kv));
            progress.bar("checking", plan.keys + plan.skipped_keys, head.keys);
        }
        let listed = plan.keys + plan.skipped_keys;
        if listed != head.keys {
            return Err(Error::failed(format!("etcd listed {listed} of its {} keys", head.keys)));
        }
        plan.finish()
    }

    /// Whether this key is copied.
    pub(super) fn includes(&self, kv: &KeyValue) -> bool {
        !self.ended.contains(&kv.lease)
    }

    fn add_leases(&mut self, ttls: Vec<(i64, Option<i64>)>) {
        for (id, ttl) in ttls {
            if let Some(ttl) = ttl {
                self.leases.insert(id, Lease { ttl, ..Lease::default() });
            } else {
                self.ended.insert(id);
            }
        }
    }

    fn add_key(&mut self, kv: &KeyValue) {
        if !self.includes(kv) {
            self.skipped_keys += 1;
            return;
        }
        self.keys += 1;
        self.folders.add(&kv.key, self.limits);
        let key = kv.key.clone();
        let value = kv.value.clone();
        let put = Op::Put(PutRequest { key, value, ..PutRequest::default() });
        if let Err(refusal) = validate(&put) {
            self.add_problem(format!("{}: {}", key_name(&kv.key), refusal.message));
        }
        if let Some(lease) = self.leases.get_mut(&kv.lease) {
            lease.size.add(&kv.key);
            // A slice of the page would keep all of it in memory.
            self.leased.push((kv.create_revision, Bytes::copy_from_slice(&kv.key)));
        }
    }

    fn add_problem(&mut self, problem: String) {
        self.first_problem.get_or_insert(problem);
        self.problems += 1;
    }

    fn finish(mut self) -> Result<Self, Error> {
        let excesses = self.leases.iter().filter_map(|(id, lease)| {
            Some(format!("lease {}: {}", lease_id(*id), self.limits.excess(lease.size)?))
        });
        for excess in Vec::from_iter(excesses) {
            self.add_problem(excess);
        }
        if let Some(first) = &self.first_problem {
            let what = match self.problems {
                1 => format!("cannot import {first}"),
                all => format!("cannot import {all} keys or leases; the first is {first}"),
            };
            let hint = "nothing was written; change or delete that in etcd, or import the other prefixes one by one with --prefix";
            return Err(Error::with_hint(what, hint).with_status(Code::InvalidArgument));
        }
        self.leased.sort_unstable();
        self.warnings = std::mem::take(&mut self.folders).finish(self.limits, self.leases.len());
        Ok(self)
    }
}

/// A key in a message.
pub(super) fn key_name(key: &[u8]) -> String {
    format!("key {}", shown(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The error for so many keys with such sizes and the lease 255.
    fn refusal(
        limits: Limits,
        keys: usize,
        key_bytes: usize,
        value_bytes: usize,
    ) -> Option<String> {
        let mut plan = Plan { limits, ..Plan::default() };
        plan.add_leases(vec![(255, Some(60))]);
        let (key, value) = (vec![b'k'; key_bytes].into(), vec![0; value_bytes].into());
        let kv = KeyValue { key, value, lease: 255, ..Default::default() };
        (0..keys).for_each(|_| plan.add_key(&kv));
        let error = plan.finish().err()?;
        assert_eq!(error.exit_code(), 67);
        Some(error.to_string())
    }

    #[test]
    fn a_key_value_or_lease_above_a_limit_is_named_before_anything_is_written() {
        let writes =
            quorate_proto::kv::v1::WriteLimits { keys: 10_000, bytes: 4 << 20, operations: 128 };
        let limits = Limits { writes };
        for (keys, key_bytes, value_bytes) in [(10_000, 1, 0), (512, 8_192, 0), (1, 1, 3 << 19)] {
            assert_eq!(refusal(limits, keys, key_bytes, value_bytes), None);
        }
        assert_eq!(refusal(limits, 1, 3 << 19, 0), None);
        assert!(refusal(limits, 10_001, 1, 0).expect("it is too large").contains("kv limits"));
        for (keys, key_bytes, value_bytes, expected) in [
            (10_001, 1, 0, "import lease 00000000000000ff: it has 10001 keys"),
            (513, 8_192, 0, "513 keys of 4202496 bytes"),
            (2, 2 << 20, 0, "2 keys or leases; the first is key \"kkk"),
            (1, 1, (3 << 19) + 1, "import key \"k\": the value has 1572865 bytes"),
        ] {
            let error = refusal(limits, keys, key_bytes, value_bytes).expect(expected);
            assert!(error.contains(expected) && error.len() < 300, "{error}");
        }
    }
}
