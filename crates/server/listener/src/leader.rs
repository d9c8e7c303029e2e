//! Adds the leader's address to every response, so that clients learn it without being refused.
//!
//! The header is prepared when the leader or its address changes: a response takes no lock.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use http::{HeaderMap, HeaderName, HeaderValue};

use quorate_proto::LEADER_KEY;

pub(crate) const LEADER: HeaderName = HeaderName::from_static(LEADER_KEY);

/// The leader's client address, if known to this node. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct LeaderHint(Arc<ArcSwapOption<HeaderValue>>);

impl LeaderHint {
    /// Changes the address; `None` if no leader is known.
    pub fn set(&self, address: Option<String>) {
        self.0.store(address.and_then(|address| address.try_into().ok()).map(Arc::new));
    }

    pub(crate) fn get(&self) -> Option<Arc<HeaderValue>> {
        self.0.load_full()
    }

    /// Adds the hint to the headers of a response, if a leader is known.
    pub(crate) fn annotate(&self, headers: &mut HeaderMap) {
        if let Some(leader) = self.0.load().as_deref() {
            headers.insert(LEADER, leader.clone());
        }
    }
}
