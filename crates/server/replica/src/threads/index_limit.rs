//! Refuses new keys while the index of keys takes more memory than its limit.
//!
//! Each node checks the requests of its own clients before it proposes them, so the limit is not part
//! of the log. Everything else continues: overwrites, deletions, locks, sessions and events. Each version
//! of a long key takes memory too, so their puts end at half of the limit.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;

use crate::threads::shared::NodeShared;
use quorate_proto::{
    command::v1::{Reason, Refusal, command::Op},
    kv::v1::RangeRequest,
    refusal,
};
use quorate_state_machine::{Precheck, SHORT_KEY_BYTES_MAX, policy};

impl NodeShared {
    /// Reads the size of the index from the store, and logs if it has crossed the limit.
    pub(crate) fn measure_index(&self) {
        let bytes = self.store.load().index_bytes();
        let was_full = self.index.is_reached();
        self.index.bytes.store(bytes, Relaxed);
        let limit = self.index.max.load(Relaxed);
        self.metrics.set_index(bytes, limit);
        match (was_full, self.index.is_reached()) {
            (false, true) => {
                tracing::warn!(bytes, limit, "the index is full: new keys are rejected")
            }
            (true, false) => tracing::info!(bytes, limit, "the index accepts new keys again"),
            _ => {}
        }
    }

    /// Rejects a command that may create a key while the index is full.
    pub(crate) fn admit_keys(&self, op: &Op) -> Result<(), Refusal> {
        let bytes = self.index.bytes.load(Relaxed);
        let limit = self.index.max.load(Relaxed);
        if limit == 0 || bytes <= limit / 2 {
            return Ok(());
        }
        let Precheck::NewKeys(keys) = policy(op).precheck else { return Ok(()) };
        let view = self.view();
        let is_new = |key: &Bytes| {
            let request = RangeRequest { key: key.clone(), count_only: true, ..Default::default() };
            // A key that cannot be read may exist, and must not be refused for that.
            view.range(&request).is_ok_and(|found| found.count == 0)
        };
        let rest = if keys.any(|key| key.len() > SHORT_KEY_BYTES_MAX) {
            "keys above 8 KiB may use half of that, and their history counts until it is compacted"
        } else if bytes > limit && keys.any(is_new) {
            "existing keys can still be written"
        } else {
            return Ok(());
        };
        let node = self.directory.node_id;
        let message = format!(
            "the index of keys takes {bytes} bytes of memory on node {node}, and its limit is \
             {limit}: delete keys, locks, instances or documents, or raise --index-memory; {rest}"
        );
        let refusal = refusal(Reason::NoSpace, message).with("node_id", node);
        Err(refusal.with("index_bytes", bytes).with("limit", limit))
    }
}
