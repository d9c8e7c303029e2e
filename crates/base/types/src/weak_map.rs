//! A value for each key that exists only while it is in use, such as a lock for each group.
//!
//! The map keeps no value alive. It removes the keys of dropped values whenever it creates one, so
//! its size is bounded by the number of values that were in use at once.

use std::{
    borrow::Borrow,
    collections::BTreeMap,
    sync::{Arc, Mutex, Weak},
};

use crate::mutex::lock;

/// Gives all concurrent users of a key the same value.
#[derive(Debug)]
pub struct WeakMap<K, V>(Mutex<BTreeMap<K, Weak<V>>>);

impl<K, V> Default for WeakMap<K, V> {
    fn default() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }
}

impl<K: Ord, V> WeakMap<K, V> {
    /// The value that is in use for this key, or else a new one.
    pub fn get_or_insert_with<Q>(&self, key: &Q, new: impl FnOnce() -> V) -> Arc<V>
    where
        K: Borrow<Q>,
        Q: Ord + ToOwned<Owned = K> + ?Sized,
    {
        let mut values = lock(&self.0);
        if let Some(value) = values.get(key).and_then(Weak::upgrade) {
            return value;
        }
        values.retain(|_, value| value.strong_count() > 0);
        let value = Arc::new(new());
        values.insert(key.to_owned(), Arc::downgrade(&value));
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_shared_while_it_is_in_use_and_its_key_is_removed_afterwards() {
        let map = WeakMap::<String, u8>::default();
        let first = map.get_or_insert_with("a", || 1);
        assert_eq!(*map.get_or_insert_with("a", || 2), 1);
        drop(first);
        assert_eq!(*map.get_or_insert_with("b", || 3), 3);
        assert_eq!(lock(&map.0).len(), 1);
    }
}
