//! What all services share.

use std::sync::Arc;

use quorate_api::Api;
use quorate_types::Duration;

pub(crate) use quorate_listener::{Responses, broken, parts, streamed};

/// The version of etcd that a node reports. Clients choose the features that they use by it.
pub const VERSION: &str = "3.7.0";

/// The timers of watches.
#[derive(Clone, Copy, Debug)]
pub struct WatchOptions {
    /// How often an idle watch with `progress_notify` reports its revision.
    pub progress_interval: Duration,
    /// How long a stream without the metadata `hasleader` outlasts an outage for lack of a leader.
    pub leaderless_timeout: Duration,
}

/// Implements all services.
#[derive(Clone, Debug)]
pub(crate) struct Translator {
    pub(crate) api: Arc<Api>,
    pub(crate) watches: WatchOptions,
    pub(crate) has_peer_tls: bool,
}
