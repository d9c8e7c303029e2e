//! The count of a namespace that is created over existing rows, while these change.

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

/// How many objects of each feature exist before the namespace.
const OBJECTS: u64 = 16;

fn create_namespace(shop: &mut Shop, bytes: u64) {
    let quotas = Some(with!(Quotas { bytes: Some(bytes) }));
    shop.as_node(Op::CreateNamespace(with!(CreateNamespaceRequest {
        name: "shop".into(),
        quotas
    })));
}

fn filled() -> Shop {
    let mut shop = Shop::without_namespace();
    // The command that creates the namespace counts about so many rows itself.
    for number in 0..2_000 {
        shop.h.ok(put(&format!("shop/0/{number}"), ""));
    }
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
    let old = filled();
    for seed in 0..12 {
        let (mut shop, mut rng, mut steps) = (old.reopened(false), Rng::new(seed), 0);
        create_namespace(&mut shop, 0);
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
        shop.free(delete("shop/0/", "shop/00"));
        ["shop/in", "shop/out"].into_iter().for_each(|stream| shop.delete_stream(stream));
        shop.wait(5_000);
        let deleted = shop.h.view().streams(&with!(ListStreamsRequest { deleted: true })).unwrap();
        let names = deleted.streams.iter().map(|stream| 96 + stream.name.len() as u64);
        assert_eq!(shop.usage().bytes, names.sum::<u64>(), "seed {seed}");
    }
}

#[test]
fn a_recount_takes_bounded_steps_and_a_namespace_that_it_leaves_above_its_quota_loses_nothing() {
    let mut shop = filled();
    let before = shop.h.state();
    create_namespace(&mut shop, 1_000);
    while shop.h.namespace().counting {
        let read = shop.h.store.read().rows;
        shop.as_node(Op::AdvanceTime(AdvanceTime {}));
        assert!(shop.h.store.read().rows - read < 300);
    }
    assert_eq!(shop.h.reason(put("shop/k", "")), Some(Reason::QuotaExceeded));
    let after = shop.h.state();
    let audit = [Table::Event, Table::Stream, Table::StreamEvent, Table::EventLabel]
        .map(|table| table as u8);
    let changed = before.iter().filter(|(key, row)| after.get(*key) != Some(row));
    assert_eq!(
        Vec::from_iter(changed.map(|(key, _)| key[0]).filter(|table| !audit.contains(table))),
        [0_u8; 0]
    );
}
