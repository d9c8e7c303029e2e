//! Divides the memory for queries among tenants.
//!
//! A query's memory can be taken back, so any tenant may use all that is free. When a query needs more,
//! the tenant that holds most above its share loses: its largest queries are evicted, or the query is
//! refused if it is that tenant's own.

use std::{cmp::Reverse, collections::BTreeMap};

use quorate_metrics::QueryKind;
use quorate_net::Tenant;

/// A query is never refused this fraction of the memory, so that large queries cannot end small ones.
const GUARANTEED_FRACTION: usize = 512;

/// What a query holds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Held {
    pub(crate) tenant: Tenant,
    pub(crate) kind: QueryKind,
    pub(crate) bytes: usize,
}

/// The memory of a node's queries.
#[derive(Clone, Debug, Default)]
pub(crate) struct SqlMemory {
    queries: BTreeMap<u64, Held>,
    /// The sums, by [`QueryKind`].
    bytes: [usize; 2],
}

impl SqlMemory {
    pub(crate) const fn bytes(&self, kind: QueryKind) -> usize {
        self.bytes[kind as usize]
    }

    /// Records a query's memory, and returns the queries that were evicted for it, with the bytes that
    /// they held. `None` refuses it, and changes nothing. Interactive queries get half of `limit`.
    pub(crate) fn resize(&mut self, id: u64, to: Held, limit: usize) -> Option<Vec<(u64, usize)>> {
        let before = self.set(id, to);
        if to.bytes <= before.max(limit / GUARANTEED_FRACTION) {
            return Some(Vec::new());
        }
        let mut evicted = Vec::new();
        let half = matches!(to.kind, QueryKind::Interactive).then_some((true, limit / 2));
        for (is_of_kind, limit) in half.into_iter().chain([(false, limit)]) {
            let counts = |held: &Held| !is_of_kind || held.kind as usize == to.kind as usize;
            while (if is_of_kind { self.bytes(to.kind) } else { self.bytes.iter().sum() }) > limit {
                let victim = self.victim(counts, limit);
                let victim = victim.filter(|(_, held)| held.tenant.id() != to.tenant.id());
                let Some((victim, held)) = victim else {
                    self.set(id, Held { bytes: before, ..to });
                    for (id, held) in evicted {
                        self.set(id, held);
                    }
                    return None;
                };
                self.remove(victim);
                evicted.push((victim, held));
            }
        }
        Some(evicted.into_iter().map(|(id, held)| (id, held.bytes)).collect())
    }

    /// Returns the bytes that the query held.
    pub(crate) fn remove(&mut self, id: u64) -> usize {
        let Some(held) = self.queries.remove(&id) else { return 0 };
        self.bytes[held.kind as usize] -= held.bytes;
        held.bytes
    }

    /// Returns the bytes that the query held before.
    fn set(&mut self, id: u64, held: Held) -> usize {
        let before = self.queries.insert(id, held).map_or(0, |before| before.bytes);
        self.bytes[held.kind as usize] = self.bytes(held.kind) - before + held.bytes;
        before
    }

    /// The largest query of the largest tenant that is above its share.
    fn victim(&self, counts: impl Fn(&Held) -> bool, limit: usize) -> Option<(u64, Held)> {
        let counted = || self.queries.iter().filter(|(_, held)| counts(held));
        // The tenant of a long query may be from a time with fewer namespaces, so the smallest share holds.
        let mut tenants = BTreeMap::new();
        for (_, held) in counted() {
            let (bytes, share) = tenants.entry(held.tenant.id()).or_insert((0, usize::MAX));
            *bytes += held.bytes;
            *share = held.tenant.share(limit).min(*share);
        }
        let rank = |&(id, held): &(&u64, &Held)| {
            let (bytes, share) = tenants[&held.tenant.id()];
            (bytes > share, bytes, held.bytes, Reverse(*id))
        };
        counted().max_by_key(rank).map(|(id, held)| (*id, *held))
    }
}

#[cfg(test)]
mod tests {
    use QueryKind::{Interactive, Persistent};

    use super::*;

    fn of(number: u32, kind: QueryKind, bytes: usize) -> Held {
        Held { tenant: Tenant::namespace(number, 2), kind, bytes }
    }

    #[test]
    fn the_tenant_above_its_share_loses_memory_and_not_the_next_to_grow() {
        let mut memory = SqlMemory::default();
        for (id, bytes) in [(1, 20), (2, 50), (3, 30)] {
            assert_eq!(memory.resize(id, of(1, Persistent, bytes), 100), Some(vec![]));
        }
        assert_eq!(memory.resize(1, of(1, Persistent, 21), 100), None);
        assert_eq!(memory.resize(4, of(2, Persistent, 10), 100), Some(vec![(2, 50)]));
        assert_eq!(memory.resize(2, of(1, Persistent, 50), 100), None, "it cannot take it back");
        assert_eq!(memory.resize(4, of(2, Persistent, 51), 100), None, "it would be the largest");
        assert_eq!(
            memory.resize(5, Held { tenant: Tenant::UNLIMITED, ..of(1, Interactive, 45) }, 100),
            Some(vec![(3, 30)])
        );
        assert_eq!([Persistent, Interactive].map(|kind| memory.bytes(kind)), [30, 45]);
    }

    #[test]
    fn the_half_for_interactive_queries_is_divided_too_and_a_refusal_evicts_nothing() {
        let mut memory = SqlMemory::default();
        memory.resize(1, of(2, Persistent, 50), 100).unwrap();
        memory.resize(2, of(1, Interactive, 25), 100).unwrap();
        memory.resize(3, of(1, Interactive, 24), 100).unwrap();
        assert_eq!(memory.resize(4, of(2, Interactive, 30), 100), None);
        assert_eq!(memory.bytes(Interactive), 49);
        assert_eq!(memory.resize(4, of(2, Interactive, 10), 100), Some(vec![(2, 25)]));
    }
}
