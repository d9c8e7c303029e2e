//! Divides the coordinator's memory among namespaces.
//!
//! As with the limits of the state, a namespace may use at most as much as then remains free.

use std::collections::BTreeMap;

/// What the groups use, in bytes.
#[derive(Debug, Default)]
pub(super) struct Shares {
    all: usize,
    namespaces: BTreeMap<String, usize>,
}

impl Shares {
    /// Records the new size of a group, and returns by how much it may grow within `limit`.
    pub(super) fn resize(&mut self, group: &str, from: usize, to: usize, limit: usize) -> usize {
        self.all = self.all + to - from;
        let free = limit.saturating_sub(self.all);
        let Some((namespace, _)) = group.split_once('/') else { return free };
        let own = self.namespaces.get(namespace).unwrap_or(&0) + to - from;
        if own == 0 {
            self.namespaces.remove(namespace);
        } else if to != from {
            self.namespaces.insert(namespace.to_owned(), own);
        }
        free.saturating_sub(own) / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namespace_leaves_as_much_free_as_it_uses() {
        let mut shares = Shares::default();
        assert_eq!(shares.resize("shop/a", 0, 30, 100), 20);
        assert_eq!(shares.resize("shop/b", 0, 20, 100), 0);
        assert_eq!(shares.resize("bank/a", 0, 0, 100), 25);
        assert_eq!(shares.resize("plain", 0, 10, 100), 40);
        assert_eq!(shares.resize("shop/a", 30, 0, 100), 25);
        assert_eq!(shares.resize("shop/b", 20, 0, 100), 45);
        assert!(shares.namespaces.is_empty());
    }
}
