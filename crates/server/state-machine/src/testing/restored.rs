//! A restore in one step, and the check that it holds deletion by age.

use std::sync::Arc;

use super::{Harness, MapStore};
use crate::{FEATURE_LEVEL, Machine, MachineConfig, restore};
use quorate_proto::{
    cluster::v1::ReleaseRestoreRequest,
    command::v1::{AdvanceTime, FoundCluster, command::Op},
};
use quorate_store::{Batch, Store};

/// Longer than every default age.
const IDLE_MS: u64 = 60 * 86_400_000;

impl Harness {
    /// Another cluster's node over a backup of this state, before its first entry.
    pub(crate) fn restored(&self) -> Self {
        let store = Arc::new(MapStore::default());
        let rows = self.store.rows().iter().map(|(k, v)| (k.clone(), Some(v.clone()))).collect();
        store.commit(Batch { rows }).unwrap();
        restore(store.as_ref(), "digest").unwrap();
        let machine = Machine::open(Arc::clone(&store) as _, MachineConfig::default()).unwrap();
        Self { actor: None, machine, store, now_ms: self.now_ms + 1_000, term: self.term + 1 }
    }

    /// Checks that a restored state keeps something until the release of retention, and no longer.
    #[track_caller]
    pub(crate) fn check_held(mut self, is_kept: impl Fn(&Self) -> bool) {
        let cluster_id = "6f1d7b1e-0000-4000-8000-00000000000f".into();
        let found = FoundCluster { cluster_id, members: Vec::new(), state_format: FEATURE_LEVEL };
        self.apply(Op::FoundCluster(found));
        self.idle();
        assert!(is_kept(&self), "it was deleted before the release");
        let release = ReleaseRestoreRequest { retention: true, ..Default::default() };
        self.apply(Op::ReleaseRestore(release));
        self.idle();
        assert!(!is_kept(&self), "it was kept after the release");
    }

    fn idle(&mut self) {
        let end = self.now_ms + IDLE_MS;
        while let Some(due) = self.machine.next_timer().filter(|due| due.as_millis() <= end) {
            self.now_ms = self.now_ms.max(due.as_millis());
            self.apply(Op::AdvanceTime(AdvanceTime {}));
        }
        self.now_ms = end;
    }
}
