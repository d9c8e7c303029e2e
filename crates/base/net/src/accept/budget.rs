//! A budget of connections and bytes, and the choice of the connection that makes way when it is
//! exceeded. It closes nothing, and has no clock: a higher id is a younger connection.

use std::{collections::BTreeMap, net::IpAddr};

use crate::limits::network_of;

/// A source with more than this part of a full budget makes way before all others.
const SOURCE_SHARE_DIVISOR: usize = 8;

/// A listener, and the [network](network_of) of a caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Source {
    pub(crate) listener: &'static str,
    network: IpAddr,
}

impl Source {
    pub(crate) fn new(listener: &'static str, address: IpAddr) -> Self {
        Self { listener, network: network_of(address) }
    }
}

/// An amount of both resources.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Size {
    pub(crate) connections: usize,
    pub(crate) bytes: usize,
}

/// The connections of one class.
#[derive(Debug)]
pub(crate) struct ConnectionBudget {
    max: Size,
    bytes: usize,
    /// The source and the bytes of each connection.
    connections: BTreeMap<u64, (Source, usize)>,
    sources: BTreeMap<Source, Size>,
}

impl ConnectionBudget {
    pub(crate) const fn new(max: Size) -> Self {
        Self { max, bytes: 0, connections: BTreeMap::new(), sources: BTreeMap::new() }
    }

    /// Adds a connection that is not in the budget.
    pub(crate) fn insert(&mut self, id: u64, source: Source, bytes: usize) {
        self.connections.insert(id, (source, bytes));
        let size = self.sources.entry(source).or_default();
        size.connections += 1;
        size.bytes += bytes;
        self.bytes += bytes;
    }

    /// Removes a connection, and returns its bytes.
    pub(crate) fn remove(&mut self, id: u64) -> Option<usize> {
        let (source, bytes) = self.connections.remove(&id)?;
        let size = self.sources.get_mut(&source)?;
        size.connections -= 1;
        size.bytes -= bytes;
        self.bytes -= bytes;
        if size.connections == 0 {
            self.sources.remove(&source);
        }
        Some(bytes)
    }

    /// Whether one more connection fits, also into the share of its source.
    pub(crate) fn has_space(&self, source: Source, bytes: usize) -> bool {
        let own = self.sources.get(&source).copied().unwrap_or_default();
        self.connections.len() < self.max.connections
            && self.bytes + bytes <= self.max.bytes
            && own.connections < self.max.connections / SOURCE_SHARE_DIVISOR
            && own.bytes + bytes <= self.max.bytes / SOURCE_SHARE_DIVISOR
    }

    /// Whether more than half of the connections or a third of the bytes are in use. The first calls
    /// could then exceed the budget, because a large token triples a connection's bytes.
    pub(crate) fn is_crowded(&self) -> bool {
        self.is_crowded_without(Size::default())
    }

    /// Whether the budget is crowded even without a [larger](Self::larger) source, which is evicted first.
    pub(crate) fn is_crowded_for(&self, source: Source) -> bool {
        self.is_crowded() && self.is_crowded_without(self.larger(source).unwrap_or_default())
    }

    /// The size of the largest source, if that is another one and above its share. It makes way first.
    pub(crate) fn larger(&self, source: Source) -> Option<Size> {
        let sizes = self.sources.iter();
        let (largest, size) = sizes.max_by_key(|(_, size)| (size.bytes, size.connections))?;
        let is_above = size.bytes > self.max.bytes / SOURCE_SHARE_DIVISOR
            || size.connections > self.max.connections / SOURCE_SHARE_DIVISOR;
        (is_above && *largest != source).then_some(*size)
    }

    fn is_crowded_without(&self, size: Size) -> bool {
        self.connections.len() - size.connections > self.max.connections / 2
            || self.bytes - size.bytes > self.max.bytes / 3
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        self.connections.len() > self.max.connections || self.bytes > self.max.bytes
    }

    /// The connection that makes way: the oldest of the source that has most, or the oldest of all
    /// if no source is above its share. If bytes are short, age is weighted by them, so that a few
    /// large connections cannot displace all small ones.
    pub(crate) fn victim(&self) -> Option<u64> {
        let lacks_bytes = self.bytes > self.max.bytes;
        let amount = |size: &Size| if lacks_bytes { size.bytes } else { size.connections };
        let largest = self.sources.iter().max_by_key(|(_, size)| amount(size));
        let above = largest
            .filter(|(_, size)| amount(size) > amount(&self.max) / SOURCE_SHARE_DIVISOR)
            .map(|(source, _)| source);
        let mut candidates = self
            .connections
            .iter()
            .filter(|(_, (source, _))| above.is_none_or(|above| above == source));
        let victim = if lacks_bytes {
            let by_age = candidates.rev().zip(1_usize..);
            by_age.max_by_key(|((_, (_, bytes)), age)| bytes.saturating_mul(*age))?.0
        } else {
            candidates.next()?
        };
        Some(*victim.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX: Size = Size { connections: 100, bytes: 6_400 };

    /// How many later connections one of 100 bytes from 10.0.0.1 outlives in a full budget, up to
    /// 1,000. `flood` gives the address and the bytes of each other connection.
    fn outlived(flood: impl Fn(u64) -> (String, usize)) -> u64 {
        let mut budget = ConnectionBudget::new(MAX);
        for id in 0..=2_000 {
            let (address, bytes) = if id == 1_000 { ("10.0.0.1".into(), 100) } else { flood(id) };
            budget.insert(id, Source::new("client", address.parse().unwrap()), bytes);
            while budget.is_exceeded() {
                let victim = budget.victim().unwrap();
                if victim == 1_000 {
                    return id - victim;
                }
                budget.remove(victim);
            }
        }
        1_000
    }

    #[test]
    fn a_flood_from_one_network_displaces_only_its_own_connections() {
        for bytes in [1, 100, 5_000] {
            assert_eq!(outlived(|_| ("10.0.0.2".into(), bytes)), 1_000);
            assert_eq!(outlived(|id| (format!("2001:db8::{id:x}"), bytes)), 1_000);
        }
    }

    #[test]
    fn a_new_connection_outlives_many_from_its_own_address_or_from_all_addresses() {
        for bytes in [1, 100, 500] {
            let same = outlived(|_| ("::ffff:10.0.0.1".into(), bytes));
            let all = outlived(|id| (format!("2001:db8:{id:x}::1"), bytes));
            assert!(same >= 64 && all >= 64, "{bytes} bytes: {same}, {all}");
        }
        assert_eq!(outlived(|_| ("10.0.0.1".into(), 1)), 100, "the oldest makes way");
    }
}
