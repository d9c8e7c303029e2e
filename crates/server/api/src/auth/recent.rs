//! A map of bounded size that keeps what was used recently.

use std::{collections::HashMap, hash::Hash};

/// Entries with weights, in two generations. When the newer one is full, the older one is dropped.
#[derive(Debug)]
pub(super) struct Recent<K, V> {
    newer: HashMap<K, V>,
    older: HashMap<K, V>,
    /// The weight of the newer generation, and its limit.
    weight: usize,
    weight_max: usize,
}

impl<K: Hash + Eq, V> Recent<K, V> {
    /// A map whose entries weigh about `weight_max` at most.
    pub(super) fn new(weight_max: usize) -> Self {
        Self { newer: HashMap::new(), older: HashMap::new(), weight: 0, weight_max: weight_max / 2 }
    }

    /// An entry, and whether it is dropped soon unless it is inserted again.
    pub(super) fn get(&self, key: &K) -> Option<(&V, bool)> {
        let newer = self.newer.get(key).map(|value| (value, false));
        newer.or_else(|| self.older.get(key).map(|value| (value, true)))
    }

    pub(super) fn insert(&mut self, key: K, value: V, weight: usize) {
        if self.weight >= self.weight_max {
            self.older = core::mem::take(&mut self.newer);
            self.weight = 0;
        }
        self.weight += weight;
        self.newer.insert(key, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_size_is_bounded_and_an_entry_in_use_stays() {
        let mut recent = Recent::new(100);
        recent.insert(0, (), 1);
        for key in 1..1_000 {
            recent.insert(key, (), 1);
            if recent.get(&0).expect("it stays").1 {
                recent.insert(0, (), 1);
            }
        }
        assert!(recent.newer.len() + recent.older.len() <= 100 && recent.get(&1).is_none());
    }
}
