//! Request ids, by which retries are deduplicated.

use std::{collections::BTreeMap, fmt};

use uuid::Uuid;

use crate::core::error::invalid;
use quorate_proto::{
    command::v1::{Reason, Refusal},
    refusal,
};
use quorate_types::{LogTime, SessionId};

/// How far a session's sequence may be ahead of its low-water mark.
const SEQUENCES_MAX: u64 = 1_024;

/// A chunk of [`Requests`] is split when it has this many.
const CHUNK_REQUESTS_MAX: usize = 128;

/// A request id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestId {
    /// A bare UUID.
    Uuid(Uuid),
    /// A number in a session's sequence.
    Sequence {
        /// The session.
        session: SessionId,
        /// The number of the request.
        sequence: u64,
        /// The client has received the responses to all lower numbers.
        low_water: u64,
    },
}

impl RequestId {
    /// Parses a UUID, or `SESSION:SEQUENCE:LOW_WATER_MARK`.
    ///
    /// # Errors
    /// A refusal with the reason why the id is invalid.
    pub fn parse(text: &str) -> Result<Self, Refusal> {
        if let Ok(uuid) = Uuid::try_parse(text) {
            return Ok(Self::Uuid(uuid));
        }
        let numbers: Option<Vec<u64>> = text.split(':').map(|part| part.parse().ok()).collect();
        let Some([session, sequence, low_water]) = numbers.as_deref() else {
            return Err(invalid(
                "request_id is neither a UUID nor of the form SESSION:SEQUENCE:LOW_WATER_MARK",
            ));
        };
        let session = SessionId::new(*session);
        let sequence = *sequence;
        let low_water = *low_water;
        if session.is_zero() || sequence < low_water {
            return Err(invalid(
                "request_id needs a session, and a sequence not below its low-water mark",
            ));
        }
        if sequence - low_water >= SEQUENCES_MAX {
            return Err(invalid(format!(
                "request_id runs {SEQUENCES_MAX} or more ahead of its low-water mark: \
                 raise the mark as answers arrive"
            )));
        }
        Ok(Self::Sequence { session, sequence, low_water })
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Uuid(uuid) => uuid.fmt(f),
            Self::Sequence { session, sequence, low_water } => {
                write!(f, "{}:{sequence}:{low_water}", session.value())
            }
        }
    }
}

/// Checks the id of a request that opens or closes a session: it cannot be a number in the sequence
/// of that session.
pub(crate) fn check_is_uuid(request_id: &str) -> Result<(), Refusal> {
    match RequestId::parse(request_id) {
        Ok(RequestId::Sequence { .. }) => {
            Err(invalid("request_id of a session's opening or closing must be a UUID"))
        }
        _ => Ok(()),
    }
}

/// The refusal for a request id that belongs to a different request.
pub(crate) fn reused(request_id: impl fmt::Display) -> Refusal {
    let message = "request_id was already used for a different request: generate a new id";
    refusal(Reason::RequestIdReused, message).with("request_id", request_id)
}

/// The user and the namespace to which a request id belongs.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Requester {
    /// The user; 0 without one. Users do not see each other's ids.
    #[prost(uint64, tag = "1")]
    pub(crate) user: u64,
    /// The number of the user's namespace; 0 without one. Each namespace has its own eviction
    /// order.
    #[prost(uint32, tag = "2")]
    pub(crate) window: u32,
}

/// A UUID, in two halves, and its user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RequestKey((u64, u64), u64);

impl RequestKey {
    pub(crate) const fn new(uuid: Uuid, user: u64) -> Self {
        Self(uuid.as_u64_pair(), user)
    }
}

/// What decides when a block of requests is forgotten.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BlockSummary {
    pub(crate) number: u64,
    pub(crate) requests: u64,
    /// When its newest request was remembered.
    pub(crate) time: LogTime,
}

/// The numbers of the blocks in which UUIDs are remembered (`dedup/blocks.rs`), in memory.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    /// Sorted chunks, each by a lower bound of its keys. UUIDv7s ascend, so they would leave the
    /// nodes of a plain tree half empty.
    chunks: BTreeMap<RequestKey, Vec<(RequestKey, u64)>>,
    /// For each window, the block that was last found to be the oldest, unless it has changed since.
    pub(crate) oldest: BTreeMap<u32, BlockSummary>,
}

impl Requests {
    /// The number of a user's UUID; `None` if it is not remembered.
    pub(crate) fn number(&self, uuid: Uuid, user: u64) -> Option<u64> {
        let key = RequestKey::new(uuid, user);
        let (_, chunk) = self.chunks.range(..=key).next_back()?;
        chunk.binary_search_by_key(&key, |pair| pair.0).ok().map(|at| chunk[at].1)
    }

    /// Sets or removes the number of a UUID; returns the previous one.
    pub(crate) fn set(&mut self, key: RequestKey, number: Option<u64>) -> Option<u64> {
        let Some((&bound, chunk)) = self.chunks.range_mut(..=key).next_back() else {
            self.chunks.insert(RequestKey((0, 0), 0), vec![(key, number?)]);
            return None;
        };
        match (chunk.binary_search_by_key(&key, |pair| pair.0), number) {
            (Ok(at), Some(number)) => Some(core::mem::replace(&mut chunk[at].1, number)),
            (Ok(at), None) => {
                let (_, before) = chunk.remove(at);
                if chunk.is_empty() {
                    self.chunks.remove(&bound);
                } else if chunk.len() < chunk.capacity() / 3 {
                    chunk.shrink_to_fit();
                }
                Some(before)
            }
            (Err(at), Some(number)) => {
                if chunk.len() == chunk.capacity() {
                    chunk.reserve_exact(chunk.len() / 8 + 1);
                }
                chunk.insert(at, (key, number));
                if chunk.len() == CHUNK_REQUESTS_MAX {
                    // A copy, because the allocator may keep all of a block that shrinks.
                    let upper = chunk.split_off(CHUNK_REQUESTS_MAX / 2);
                    *chunk = chunk.to_vec();
                    self.chunks.insert(upper[0].0, upper);
                }
                None
            }
            (Err(_), None) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::Rng;

    #[test]
    fn the_numbers_agree_with_a_map_and_take_little_more_space_than_their_pairs() {
        let (mut requests, mut model, mut rng) =
            (Requests::default(), BTreeMap::new(), Rng::new(1));
        let capacity =
            |requests: &Requests| -> usize { requests.chunks.values().map(Vec::capacity).sum() };
        for step in 0..20_000_u64 {
            // Most ids nearly ascend.
            let time = if rng.below(8) == 0 { rng.below(step + 1) } else { step + rng.below(200) };
            let (uuid, user) = (Uuid::from_u64_pair(time, 0), rng.below(2));
            let key = RequestKey::new(uuid, user);
            assert_eq!(requests.number(uuid, user), model.get(&key).copied());
            if rng.below(8) == 0 {
                assert_eq!(requests.set(key, None), model.remove(&key));
            } else {
                assert_eq!(requests.set(key, Some(step)), model.insert(key, step));
            }
        }
        assert!(capacity(&requests) < model.len() * 5 / 4);
        let mut left = Vec::new();
        for (key, number) in model {
            if number.is_multiple_of(50) {
                left.push((key, number));
            } else {
                assert_eq!(requests.set(key, None), Some(number));
            }
        }
        assert!(capacity(&requests) < left.len() * 5);
        for (key, number) in left {
            assert_eq!(requests.set(key, None), Some(number));
        }
        assert!(requests.chunks.is_empty());
    }
}
