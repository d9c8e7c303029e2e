//! Encodes a revision that is too large to be joined in memory, as one response.
//!
//! gRPC sends a message's length first. So the watch has read the revision once, to measure it, and
//! this file reads it again from history while the client takes it. History does not change, so no
//! view is kept. If a compaction removes a part meanwhile, the stream ends before the message is
//! complete, and the client resumes before the revision.

use prost::{Message as _, encoding::message};
use tonic::Status;

use super::multiplexer::{EVENTS_TAG, LargeRevision, revision_of};
use crate::convert::key_value;
use quorate_api::Replay;
use quorate_etcd_proto::{
    etcdserverpb::WatchResponse,
    mvccpb::{Event, event::EventType},
};
use quorate_proto::kv::v1::{KvEvent, kv_event::Kind};

/// The rest of a response that has begun.
pub(super) struct LargeResponse {
    replay: Replay,
    /// Its `encoded_bytes` are those that were not sent yet.
    rest: LargeRevision,
}

impl LargeResponse {
    /// Also returns the first bytes: the prefix, and `head`, which has all fields but the events.
    pub(super) fn begin(
        head: &WatchResponse,
        rest: LargeRevision,
        replay: Replay,
    ) -> Result<(Self, Vec<u8>), Status> {
        let length = u32::try_from(head.encoded_len() + rest.encoded_bytes).map_err(|_| {
            Status::resource_exhausted("a revision exceeds 4 GiB; watch with `fragment`")
        })?;
        let mut bytes = vec![0];
        bytes.extend(length.to_be_bytes());
        head.encode_raw(&mut bytes);
        Ok((Self { replay, rest }, bytes))
    }

    /// Whether all bytes were returned.
    pub(super) const fn is_complete(&self) -> bool {
        self.rest.encoded_bytes == 0
    }

    /// The next bytes. Every error has the code after which clients resume.
    pub(super) async fn read(&mut self) -> Result<Vec<u8>, Status> {
        let update = self.replay.read().await;
        let update = update.map_err(|refusal| Status::unavailable(refusal.message))?;
        let LargeRevision { revision, filters, encoded_bytes, .. } = self.rest;
        let mut bytes = Vec::new();
        for event in update.events.into_iter().map(event) {
            if revision_of(&event) <= revision && filters.keeps(&event) {
                message::encode(EVENTS_TAG, &event, &mut bytes);
            }
        }
        let is_last = update.revision.cast_signed() >= revision;
        self.rest.encoded_bytes = encoded_bytes
            .checked_sub(bytes.len())
            .filter(|left| *left == 0 || !is_last)
            .ok_or_else(|| Status::unavailable("a revision was compacted while it was sent"))?;
        Ok(bytes)
    }
}

/// Converts a change.
pub(super) fn event(event: KvEvent) -> Event {
    let kind = if event.kind() == Kind::Delete { EventType::Delete } else { EventType::Put };
    Event {
        r#type: kind.into(),
        kv: event.kv.map(key_value),
        prev_kv: event.prev_kv.map(key_value),
    }
}
