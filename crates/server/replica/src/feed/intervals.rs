//! Ranges of keys, found by a key that they contain.
//!
//! An interval tree (Cormen et al., "Introduction to Algorithms", §14.3) on a treap (Seidel and
//! Aragon, 1996). Each operation takes logarithmic time, plus that for each range that it returns.

use bytes::Bytes;

use quorate_types::{KeyRange, Rng};

/// Ranges, each with a value and a unique number.
#[derive(Debug)]
pub(super) struct Intervals<T>(Option<Box<Node<T>>>);

#[derive(Debug)]
struct Node<T> {
    start: Bytes,
    number: u64,
    end: End,
    /// The largest end of a range in this subtree.
    reach: End,
    priority: u64,
    value: T,
    left: Intervals<T>,
    right: Intervals<T>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    Before(Bytes),
    Open,
}

impl End {
    fn is_after(&self, key: &[u8]) -> bool {
        match self {
            Self::Before(end) => key < &end[..],
            Self::Open => true,
        }
    }
}

impl<T> Default for Intervals<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T> Intervals<T> {
    pub(super) fn insert(&mut self, range: &KeyRange, number: u64, value: T) {
        let end = range.end.clone().map_or(End::Open, End::Before);
        let start = range.start.clone();
        let reach = end.clone();
        let priority = Rng::new(number).next_u64();
        let (left, right) = Default::default();
        let node = Node { start, number, end, reach, priority, value, left, right };
        let (before, after) = self.take().split((&range.start, number));
        *self = before.join(Self(Some(node.into()))).join(after);
    }

    /// Removes a range, if it is still there.
    pub(super) fn remove(&mut self, start: &[u8], number: u64) {
        let (before, rest) = self.take().split((start, number));
        *self = before.join(rest.split((start, number + 1)).1);
    }

    /// Removes the ranges that contain a key, and adds their values to `found`.
    pub(super) fn take_containing(&mut self, key: &[u8], found: &mut Vec<T>) {
        let Some(node) = self.0.as_mut().filter(|node| node.reach.is_after(key)) else { return };
        let count = found.len();
        let has_begun = &node.start[..] <= key;
        node.left.take_containing(key, found);
        if has_begun {
            node.right.take_containing(key, found);
        }
        if let Some(node) = self.0.take_if(|node| has_begun && node.end.is_after(key)) {
            found.push(node.value);
            *self = node.left.join(node.right);
        } else if found.len() > count {
            *self = self.0.take().map_or_else(Self::default, Self::of);
        }
    }

    /// Adds all values to `found`.
    pub(super) fn take_all(self, found: &mut Vec<T>) {
        if let Some(node) = self.0 {
            node.left.take_all(found);
            found.push(node.value);
            node.right.take_all(found);
        }
    }

    fn take(&mut self) -> Self {
        core::mem::take(self)
    }

    /// Builds the tree of a node whose children have changed, and recomputes `reach`.
    fn of(mut node: Box<Node<T>>) -> Self {
        let children = [&node.left, &node.right].into_iter().flat_map(|child| &child.0);
        assert!(children.clone().all(|child| child.priority <= node.priority), "a treap is a heap");
        let reach = children.map(|child| &child.reach).fold(&node.end, Ord::max);
        if *reach != node.reach {
            node.reach = reach.clone();
        }
        Self(Some(node))
    }

    /// The ranges before a start and a number, and the others.
    fn split(self, at: (&[u8], u64)) -> (Self, Self) {
        let Some(mut node) = self.0 else { return Default::default() };
        if (&node.start[..], node.number) < at {
            let after;
            (node.right, after) = node.right.take().split(at);
            (Self::of(node), after)
        } else {
            let before;
            (before, node.left) = node.left.take().split(at);
            (before, Self::of(node))
        }
    }

    fn join(self, after: Self) -> Self {
        match (self.0, after.0) {
            (Some(mut left), Some(right)) if left.priority > right.priority => {
                left.right = left.right.take().join(Self(Some(right)));
                Self::of(left)
            }
            (left @ Some(_), Some(mut right)) => {
                right.left = Self(left).join(right.left.take());
                Self::of(right)
            }
            (left, right) => Self(left.or(right)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn depth<T>(tree: &Intervals<T>) -> usize {
        tree.0.as_ref().map_or(0, |node| 1 + depth(&node.left).max(depth(&node.right)))
    }

    #[test]
    fn exactly_the_ranges_that_contain_a_key_are_taken() {
        let (mut tree, mut model, mut rng) = (Intervals::default(), Vec::new(), Rng::new(1));
        let key = |number: u64| Bytes::from(format!("{number:04}"));
        for number in 0..20_000 {
            let start = rng.below(2_000);
            let end = (rng.below(50) > 0).then(|| key(start + rng.below(20)));
            let range = KeyRange { start: key(start), end };
            tree.insert(&range, number, number);
            model.push((number, range));
            if rng.below(3) == 0 {
                let (number, range) = model.remove(rng.below(model.len() as u64) as usize);
                tree.remove(&range.start, number);
            }
            if rng.below(3) == 0 {
                let (key, mut found) = (key(rng.below(2_000)), Vec::new());
                tree.take_containing(&key, &mut found);
                found.sort_unstable();
                let expected = model.extract_if(.., |(_, range)| range.contains(&key));
                assert_eq!(found, Vec::from_iter(expected.map(|(number, _)| number)));
            }
        }
        let mut rest = Vec::new();
        tree.take_all(&mut rest);
        assert_eq!(rest.len(), model.len());
    }

    #[test]
    fn the_tree_stays_shallow_if_all_ranges_are_equal() {
        let mut tree = Intervals::default();
        (0..16_384).for_each(|number| tree.insert(&KeyRange::prefix(b"a"), number, ()));
        assert!(depth(&tree) < 50);
    }
}
