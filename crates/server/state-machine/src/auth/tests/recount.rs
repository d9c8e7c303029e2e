//! The count of the overhead after the level rises, while the rows of level 1 change.

use std::sync::Arc;

use super::features::{FEATURES, Shop, name_of, with};
use crate::{
    Machine, Table, restore,
    testing::{Harness, MapStore, delete, put},
};
use quorate_proto::{
    auth::v1::{CreateNamespaceRequest, Quotas},
    command::v1::{AdvanceTime, Reason, command::Op},
    event::v1::ListStreamsRequest,
};
use quorate_store::{Batch, Store};
use quorate_types::Rng;

/// How many objects of each feature level 1 has written.
const OBJECTS: u64 = 16;

fn filled_at_level_1() -> Shop {
    let mut shop = Shop::at_level_1(0);
    for (feature, fill, _) in FEATURES {
        (0..OBJECTS).for_each(|number| fill(&mut shop, &name_of(feature, number)));
    }
    shop.wait(5_000);
    shop
}

impl Shop {
    /// Another node with the same rows, as after a restart, a snapshot or a restore.
    fn reopened(&self, is_restored: bool) -> Self {
        let (store, rows) = (Arc::new(MapStore::default()), self.h.store.rows());
        let rows = rows.iter().map(|(key, value)| (key.clone(), Some(value.clone()))).collect();
        store.commit(Batch { rows }).unwrap();
        if is_restored {
            restore(store.as_ref(), "a backup").unwrap();
        }
        let machine = Machine::open(Arc::clone(&store) as Arc<dyn Store>, Self::config()).unwrap();
        Self { h: Harness { machine, store, ..self.h }, sessions: self.sessions.clone() }
    }
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn a_recount_ends_with_the_exact_usage_whatever_changes_meanwhile() {
    let old = filled_at_level_1();
    for seed in 0..12 {
        let (mut shop, mut rng, mut steps) = (old.reopened(false), Rng::new(seed), 0);
        shop.raise();
        while shop.h.namespace().counting {
            let (feature, fill, free) = FEATURES[rng.below(FEATURES.len() as u64) as usize];
            let name = name_of(feature, rng.below(OBJECTS + 2));
            match rng.below(12) {
                0 => shop = shop.reopened(rng.below(2) == 0),
                1..4 => fill(&mut shop, &name),
                _ => free(&mut shop, &name),
            }
            steps += 1;
        }
        assert!(steps > 10, "seed {seed}: {steps}");
        shop.h.view().recount().unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        if seed > 1 {
            continue;
        }
        // Without the count's own functions: only the names of deleted streams are left in the end.
        for (feature, _, free) in FEATURES {
            (0..OBJECTS + 2).for_each(|number| free(&mut shop, &name_of(feature, number)));
        }
        shop.free(delete("shop/large", ""));
        ["shop/in", "shop/out"].into_iter().for_each(|stream| shop.delete_stream(stream));
        shop.wait(5_000);
        let deleted = shop.h.view().streams(&with!(ListStreamsRequest { deleted: true })).unwrap();
        let names = deleted.streams.iter().map(|stream| 96 + stream.name.len() as u64);
        assert_eq!(shop.usage().bytes, names.sum::<u64>(), "seed {seed}");
    }
}

#[test]
fn a_recount_takes_bounded_steps_and_a_namespace_that_it_leaves_above_its_quota_loses_nothing() {
    let mut shop = filled_at_level_1();
    let data = shop.usage().bytes;
    shop.set_quota(data + 1_000);
    let before = shop.h.state();
    shop.raise();
    assert_eq!(shop.h.reason(put("shop/k", &"x".repeat(2_000))), Some(Reason::QuotaExceeded));
    while shop.h.namespace().counting {
        let read = shop.h.store.read().rows;
        shop.as_node(Op::AdvanceTime(AdvanceTime {}));
        assert!(shop.h.store.read().rows - read < 300);
    }
    let usage = shop.usage();
    assert!(usage.bytes > 2 * data && usage.bytes - usage.overhead_bytes == data, "{usage:?}");
    assert_eq!(shop.h.reason(put("shop/k", "")), Some(Reason::QuotaExceeded));
    let after = shop.h.state();
    let changed = before.iter().filter(|(key, row)| after.get(*key) != Some(row));
    assert_eq!(Vec::from_iter(changed.map(|(key, _)| key[0])), [Table::Namespace as u8]);
}

#[test]
fn a_count_of_level_1_that_the_raise_interrupts_is_exact_too() {
    let mut shop = Shop::at_level_1(0);
    shop.h.log_in("admin");
    (0..2_500).for_each(|number| shop.h.ok(put(&format!("new/{number:04}"), "v")));
    let quotas = Some(Quotas::default());
    shop.h.ok(Op::CreateNamespace(with!(CreateNamespaceRequest { name: "new".into(), quotas })));
    shop.raise();
    for op in [delete("new/0000", ""), delete("new/2499", "")] {
        assert!(shop.h.namespace().counting);
        shop.h.ok(op);
    }
    shop.wait(1_000);
    assert_eq!((shop.usage().keys, shop.usage().bytes), (2_498, 2_498 * (9 + 96)));
}
