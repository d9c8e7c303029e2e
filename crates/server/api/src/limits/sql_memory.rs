//! Divides the memory for queries among tenants.
//!
//! A query's memory can be taken back, so any tenant may use all that is free. When a query needs more,
//! the tenant that holds most above its share loses: its largest queries are evicted, or the query is
//! refused if it is that tenant's own. Before that, a persistent query takes the memory of interactive ones.
//! Those never evict a persistent one.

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

    /// Records a query's memory, and returns the queries that were evicted for it, with what they held.
    /// `None` refuses it, and changes nothing. Interactive queries get half of `limit`.
    pub(crate) fn resize(&mut self, id: u64, to: Held, limit: usize) -> Option<Vec<(u64, Held)>> {
        let before = self.set(id, to);
        let mut evicted = Vec::new();
        if to.bytes <= before.max(limit / GUARANTEED_FRACTION) {
            return Some(evicted);
        }
        let limit_of = |memory: &Self, kind| match kind {
            QueryKind::Interactive => {
                (limit / 2).min(limit.saturating_sub(memory.bytes(QueryKind::Persistent)))
            }
            QueryKind::Persistent => limit,
        };
        while self.bytes(to.kind) > limit_of(self, to.kind) {
            let victim = self.victim(to.kind, limit_of(self, to.kind));
            let Some((victim, held)) =
                victim.filter(|(_, held)| held.tenant.id() != to.tenant.id())
            else {
                self.set(id, Held { bytes: before, ..to });
                for (id, held) in evicted {
                    self.set(id, held);
                }
                return None;
            };
            self.remove(victim);
            evicted.push((victim, held));
        }
        while self.bytes.iter().sum::<usize>() > limit
            && let Some((victim, held)) = self.victim(QueryKind::Interactive, limit / 2)
            && held.bytes > limit / GUARANTEED_FRACTION
        {
            self.remove(victim);
            evicted.push((victim, held));
        }
        Some(evicted)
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

    /// Among the queries of one kind, the largest of the largest tenant that is above its share.
    fn victim(&self, kind: QueryKind, limit: usize) -> Option<(u64, Held)> {
        let counted =
            || self.queries.iter().filter(|(_, held)| held.kind as usize == kind as usize);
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

    /// The ids of the evicted queries.
    fn resize(memory: &mut SqlMemory, id: u64, to: Held) -> Option<Vec<u64>> {
        memory.resize(id, to, 100).map(|evicted| evicted.into_iter().map(|(id, _)| id).collect())
    }

    #[test]
    fn the_tenant_above_its_share_loses_memory_and_not_the_next_to_grow() {
        let memory = &mut SqlMemory::default();
        for (id, bytes) in [(1, 20), (2, 50), (3, 30)] {
            assert_eq!(resize(memory, id, of(1, Persistent, bytes)), Some(vec![]));
        }
        assert_eq!(resize(memory, 1, of(1, Persistent, 21)), None);
        assert_eq!(resize(memory, 4, of(2, Persistent, 10)), Some(vec![2]));
        assert_eq!(resize(memory, 2, of(1, Persistent, 50)), None, "it cannot take it back");
        assert_eq!(resize(memory, 4, of(2, Persistent, 51)), None, "it would be the largest");
    }

    #[test]
    fn an_interactive_query_never_costs_a_persistent_one_its_memory() {
        let memory = &mut SqlMemory::default();
        resize(memory, 1, of(1, Persistent, 60)).unwrap();
        assert_eq!(resize(memory, 2, of(2, Interactive, 41)), None);
        assert_eq!(resize(memory, 2, of(2, Interactive, 40)), Some(vec![]));
        assert_eq!(resize(memory, 1, of(1, Persistent, 101)), None);
        assert_eq!(resize(memory, 1, of(1, Persistent, 61)), Some(vec![2]));
        assert_eq!([Persistent, Interactive].map(|kind| memory.bytes(kind)), [61, 0]);
    }

    #[test]
    fn the_half_for_interactive_queries_is_divided_too_and_a_refusal_evicts_nothing() {
        let memory = &mut SqlMemory::default();
        resize(memory, 1, of(2, Persistent, 50)).unwrap();
        resize(memory, 2, of(1, Interactive, 25)).unwrap();
        resize(memory, 3, of(1, Interactive, 24)).unwrap();
        assert_eq!(resize(memory, 4, of(2, Interactive, 30)), None);
        assert_eq!(memory.bytes(Interactive), 49);
        assert_eq!(resize(memory, 4, of(2, Interactive, 10)), Some(vec![2]));
    }
}
