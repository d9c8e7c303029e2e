//! A member of a group, as its coordinator knows it.

use bytes::Bytes;

use super::interface::Join;
use quorate_proto::kafka::v1 as pb;
use quorate_types::{Duration, Instant};

/// The bytes charged for a member, an assignor or an unused member id, beside their text.
pub(super) const ENTRY_BYTES: usize = 256;

/// The tags, lengths and timeouts of a stored member.
const ENCODING_BYTES: usize = 40;

#[derive(Debug)]
pub(super) struct Member {
    /// Its stored form. The metadata is that of the chosen assignor.
    pub(super) stored: pb::Member,
    pub(super) protocols: Vec<(String, Bytes)>,
    /// The ticket of its join during a rebalance, or else of its sync. Its session does not expire
    /// meanwhile, because its heartbeats would wait behind that request.
    pub(super) waiting: Option<u64>,
    pub(super) expires: Instant,
}

impl Member {
    pub(super) fn new(member_id: String, join: Join, now: Instant) -> Self {
        let millis = |span: Duration| u32::try_from(span.as_millis()).unwrap_or(u32::MAX);
        let stored = pb::Member {
            member_id,
            instance_id: join.identity.instance_id,
            client_id: join.client_id,
            client_host: join.client_host,
            session_timeout_ms: millis(join.session_timeout),
            rebalance_timeout_ms: millis(join.rebalance_timeout),
            ..pb::Member::default()
        };
        let expires = now.after(join.session_timeout);
        Self { stored, protocols: join.protocols, waiting: None, expires }
    }

    /// A member that an earlier coordinator saved. Its session starts again.
    pub(super) fn restored(stored: pb::Member, protocol: &str, now: Instant) -> Self {
        let protocols = vec![(protocol.to_owned(), stored.metadata.clone())];
        let mut member = Self { stored, protocols, waiting: None, expires: now };
        member.renew(now);
        member
    }

    pub(super) fn renew(&mut self, now: Instant) {
        self.expires = now.after(Duration::from_millis(self.stored.session_timeout_ms.into()));
    }

    pub(super) fn metadata(&self, protocol: &str) -> Option<&Bytes> {
        self.protocols.iter().find(|(name, _)| name == protocol).map(|(_, metadata)| metadata)
    }

    /// Its memory without its assignment.
    pub(super) fn bytes(&self) -> usize {
        let protocols =
            self.protocols.iter().map(|(name, metadata)| ENTRY_BYTES + name.len() + metadata.len());
        ENTRY_BYTES + self.names_bytes() + protocols.sum::<usize>()
    }

    /// The most that is stored of it without its assignment: only one assignor's metadata is.
    pub(super) fn stored_bytes(&self) -> usize {
        let metadata = self.protocols.iter().map(|(_, metadata)| metadata.len()).max();
        ENCODING_BYTES + self.names_bytes() + metadata.unwrap_or(0)
    }

    fn names_bytes(&self) -> usize {
        let pb::Member { member_id, instance_id, client_id, client_host, .. } = &self.stored;
        let ids = member_id.len() + instance_id.as_ref().map_or(0, String::len);
        ids + client_id.len() + client_host.len()
    }
}
