//! What all services share.

use std::sync::Arc;

use quorate_api::Api;
use quorate_types::Duration;

pub(crate) use quorate_listener::{Responses, broken, parts, streamed};

/// The version of etcd that a node reports. Clients choose the features that they use by it.
pub const VERSION: &str = "3.7.0";

/// Implements all services.
#[derive(Clone, Debug)]
pub(crate) struct Translator {
    pub(crate) api: Arc<Api>,
    /// How often an idle watch with `progress_notify` reports its revision.
    pub(crate) progress_interval: Duration,
}
