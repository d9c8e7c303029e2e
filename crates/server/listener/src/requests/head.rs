//! What a call brings beside its message, as typed values.

use bytes::Bytes;
use http::{HeaderMap, HeaderValue};

use quorate_api::Principal;
use quorate_net::Caller;
use quorate_proto::{
    BASE_KEY, CLUSTER_ID_KEY, TRACEPARENT, TraceParent, UNSAMPLED_KEY, VIEW_WAIT_KEY,
};
use quorate_types::Duration;

/// What a call's metadata asks for.
#[derive(Clone, Debug, Default)]
pub struct CallOptions {
    /// The clusters that have issued the request's versions and positions.
    pub(super) origins: Option<Bytes>,
    pub(super) is_base: bool,
    pub(super) view_wait: Option<Duration>,
    pub(super) parent: Option<TraceParent>,
    pub(super) is_unsampled: bool,
}

impl CallOptions {
    /// Takes one entry of the metadata. It ignores other keys, and treats a malformed value as absent.
    pub fn set(&mut self, key: &str, value: &[u8]) {
        let text = || str::from_utf8(value).ok();
        match key {
            CLUSTER_ID_KEY => self.origins = Some(Bytes::copy_from_slice(value)),
            BASE_KEY => self.is_base = true,
            VIEW_WAIT_KEY => {
                self.view_wait = text().and_then(|ms| ms.parse().ok()).map(Duration::from_millis)
            }
            TRACEPARENT => self.parent = text().and_then(|parent| parent.parse().ok()),
            UNSAMPLED_KEY => self.is_unsampled = true,
            _ => {}
        }
    }

    /// The options in the headers of a request. Of a repeated header, the first value counts.
    pub(super) fn of(headers: &HeaderMap) -> Self {
        let mut options = Self::default();
        for key in
            headers.keys().filter(|key| key.as_str().starts_with("quorate-") || *key == TRACEPARENT)
        {
            options.set(key.as_str(), headers.get(key).map_or(&[], HeaderValue::as_bytes));
        }
        options
    }
}

/// Who calls, how long it waits, and what else it asks for.
#[derive(Debug)]
pub struct CallHead {
    /// The caller's credential.
    pub principal: Principal,
    /// The caller's connection.
    pub connection: Caller,
    /// Counts from the entry. Without it, a read or a change has a minute.
    pub timeout: Option<Duration>,
    /// Its metadata.
    pub options: CallOptions,
}
