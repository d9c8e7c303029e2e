//! The state that callers see: the available endpoints, and the picker that chooses among them.
//!
//! Immutable; replaced when anything changes.

use std::{fmt, sync::Arc};

use crate::{
    BoxError, Connection, Connectivity, Endpoint, Load,
    policy::{Backend, PickInfo, Picker, mix},
};

/// How often an unsuitable choice is repeated before the next best endpoint is used.
const CHOICES_MAX: u32 = 4;

pub(crate) struct Snapshot {
    /// The endpoints for new calls; their connections have the same indexes.
    pub(crate) ready: Vec<Arc<Backend>>,
    pub(crate) connections: Vec<Arc<dyn Connection>>,
    /// Exists if any endpoint is available.
    pub(crate) picker: Option<Arc<dyn Picker>>,
    /// The combined state of all endpoints.
    pub(crate) state: Connectivity,
    pub(crate) failure: Option<Failure>,
    /// The error of the resolver, if it failed last.
    pub(crate) resolver_error: Option<Arc<str>>,
    /// Whether too many endpoints are excluded, so that those get calls as well.
    pub(crate) panics: bool,
    pub(crate) members: Vec<MemberStatus>,
}

/// Why no endpoint is available.
#[derive(Clone)]
pub(crate) struct Failure {
    pub(crate) message: Arc<str>,
    /// The error of one of the connections.
    pub(crate) cause: Option<Arc<BoxError>>,
}

/// An endpoint, for status queries.
#[derive(Clone, Debug)]
pub(crate) struct MemberStatus {
    pub(crate) endpoint: Endpoint,
    pub(crate) load: Arc<Load>,
    pub(crate) state: Connectivity,
    pub(crate) healthy: bool,
    pub(crate) ejected: bool,
    pub(crate) ejections: u64,
    pub(crate) error: Option<Arc<str>>,
}

impl Snapshot {
    /// Before the first list of endpoints.
    pub(crate) const fn empty() -> Self {
        Self {
            ready: Vec::new(),
            connections: Vec::new(),
            picker: None,
            state: Connectivity::Connecting,
            failure: None,
            resolver_error: None,
            panics: false,
            members: Vec::new(),
        }
    }

    /// Whether an endpoint has as many calls as its connection allows.
    pub(crate) fn is_full(&self, at: usize) -> bool {
        self.ready[at].load().in_flight() as usize >= self.connections[at].concurrency_max()
    }

    /// Chooses an endpoint for a call. `suits` can reject a choice, and gets whether it is the
    /// first one; if all are rejected, the first choice is used.
    pub(crate) fn pick(
        &self,
        mut call: PickInfo,
        suits: impl Fn(usize, bool) -> bool,
    ) -> Option<usize> {
        let picker = self.picker.as_ref()?;
        let first = picker.pick(&self.ready, &call);
        if suits(first, true) {
            return Some(first);
        }
        for _ in 1..CHOICES_MAX {
            call.random = mix(call.random);
            let again = picker.pick(&self.ready, &call);
            if suits(again, false) {
                return Some(again);
            }
        }
        let other = (1..self.ready.len())
            .map(|step| (first + step) % self.ready.len())
            .find(|&other| suits(other, false));
        Some(other.unwrap_or(first))
    }
}

impl fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Snapshot")
            .field("state", &self.state)
            .field("picker", &self.picker)
            .field("members", &self.members)
            .finish_non_exhaustive()
    }
}
