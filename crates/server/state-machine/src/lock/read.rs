//! Reads of locks from a view.

use super::{
    holds::{self, Hold},
    mode::{Mode, Sharing},
    queue::{self, Queue, QueueSlot, Waiter},
};
use crate::core::{
    Error, Fields, Keyspace, View, duration,
    rows::{
        effect::{Change, ChangeKind},
        keyspace,
        page::page_size,
        write_buffer,
    },
};
use quorate_proto::{
    auth::v1 as auth,
    lock::v1::{
        self, DelayedGrant, DescribeRequest, DescribeResponse, Holder, ListRequest, ListResponse,
        Lock, LockEvent, lock_event::Kind,
    },
};
use quorate_store::{Reader, StoreError};
use quorate_types::{Duration, LogTime, NodeId, SessionId};

/// How many waiters a description lists.
const WAITERS_LISTED_MAX: usize = 1_000;

impl View {
    /// One lock with its queue; a free lock has no holder.
    pub fn lock(&self, name: &str) -> Result<DescribeResponse, StoreError> {
        self.describe_lock(&DescribeRequest { name: name.to_owned(), ..Default::default() })
    }

    /// `lock.v1.LockService/Describe`.
    pub fn describe_lock(&self, request: &DescribeRequest) -> Result<DescribeResponse, StoreError> {
        let DescribeRequest { name, waiter_owner, .. } = request;
        let head = self.head()?;
        let mut lock = self.lock_summary(name)?;
        // The summary already has the oldest holder.
        lock.other_holders =
            self.holders(name).collect::<Result<Vec<_>, _>>()?.into_iter().skip(1).collect();
        for hold in holds::all(self.reader().as_ref(), name)? {
            let Hold { owner, fencing_token, delay_end_ms, .. } = hold?;
            if delay_end_ms > 0 {
                let end_ms = delay_end_ms.saturating_sub(duration::millis(head.time_offset));
                let end_time = Some(LogTime::from_millis(end_ms).to_timestamp());
                lock.delayed.push(DelayedGrant { owner, fencing_token, end_time });
            }
        }
        let range = queue::waiters_key(name).prefix();
        for (position, row) in (1..).zip(self.reader().scan(&range.start, range.end.as_deref())) {
            let waiter: Waiter = write_buffer::decode(row?.1)?;
            if waiter_owner.is_empty() || waiter.owner == *waiter_owner {
                lock.waiters.push(v1::Waiter {
                    position,
                    shared: waiter.mode() == Mode::Shared,
                    permits: waiter.mode().permits(),
                    owner: waiter.owner,
                    session_id: waiter.session_id,
                    enqueue_time: Some(LogTime::from_millis(waiter.enqueue_time_ms).to_timestamp()),
                });
            }
            if lock.waiters.len() == WAITERS_LISTED_MAX {
                break;
            }
        }
        Ok(DescribeResponse { lock: Some(lock), revision: head.revision.value() })
    }

    /// The calls of a node's process that wait for a lock, each with the session that will hold it.
    pub fn waiting_calls(
        &self,
        node: NodeId,
        boot: u64,
    ) -> Result<Vec<(u64, SessionId)>, StoreError> {
        let range = queue::calls_key(node.value(), boot).prefix();
        let calls = self.reader().scan(&range.start, range.end.as_deref());
        let calls = calls.map(|row| {
            let (key, slot) = row?;
            let slot: QueueSlot = write_buffer::decode(slot)?;
            let waiter: Option<Waiter> =
                write_buffer::load(self.reader().as_ref(), &queue::waiter_key(&slot))?;
            let waiter =
                waiter.ok_or_else(|| StoreError::Corrupt(format!("{slot:?} has no waiter")))?;
            Ok((queue::call_sequence(&key)?, waiter.session()))
        });
        calls.collect()
    }

    /// `lock.v1.LockService/List`.
    pub fn locks(&self, request: &ListRequest) -> Result<ListResponse, Error> {
        // The first key after all grants of a lock: their rows continue the name with a zero byte.
        let after = |name: &str| holds::key(name.as_bytes()).u8(1).bytes();
        let range = holds::key(request.prefix.as_bytes()).prefix();
        let mut start = range.start.clone().max(after(&request.page_token));
        let size = page_size(request.page_size);
        let mut response =
            ListResponse { revision: self.head()?.revision.value(), ..ListResponse::default() };
        let rest = |start: &bytes::Bytes| quorate_types::KeyRange {
            start: start.clone(),
            ..range.clone()
        };
        while let Some(row) =
            self.scan_visible(auth::Kind::Lock, holds::key(b""), rest(&start)).next()
        {
            if response.locks.len() == size {
                let last = response.locks.last().map(|lock| lock.name.clone());
                response.next_page_token = last.unwrap_or_default();
                break;
            }
            let (name, _) = holds::split_row(Fields::of_key(&row?.0).rest())?;
            // The ranges of a grant on one shard set can include locks of another (`core/access/names.rs`).
            if self.viewer().is_none_or(|rights| rights.may_read(auth::Kind::Lock, &name)) {
                response.locks.push(self.lock_summary(&name)?);
            }
            start = after(&name);
        }
        Ok(response)
    }

    /// The session that holds a lock with this token; `None` if no session does.
    pub fn lock_session(
        &self,
        name: &str,
        fencing_token: u64,
    ) -> Result<Option<SessionId>, StoreError> {
        holds::holder(self.reader().as_ref(), name, fencing_token)
    }

    /// The holders of a lock, oldest first.
    fn holders(&self, name: &str) -> impl Iterator<Item = Result<Holder, StoreError>> {
        let rows = keyspace::rows(self.reader().as_ref(), Keyspace::Locks, &holds::lock_rows(name));
        rows.map(|row| Ok(write_buffer::decode::<Lock>(row?.value)?.holder.unwrap_or_default()))
    }

    /// A lock with its oldest holder and its counts.
    fn lock_summary(&self, name: &str) -> Result<Lock, StoreError> {
        let reader = self.reader().as_ref();
        let queue: Option<Queue> = write_buffer::load(reader, &queue::queue_key(name))?;
        Ok(Lock {
            name: name.to_owned(),
            holder: self.holders(name).next().transpose()?,
            waiter_count: queue.map_or(0, |queue| queue.count),
            grant_count: match holds::exclusive(reader, name)? {
                Some(_) => 1,
                None => Sharing::load(reader, name)?.grants,
            },
            ..Lock::default()
        })
    }
}

/// The longest TTL among the holders of all locks; zero without any.
pub(crate) fn longest_ttl(reader: &dyn Reader) -> Result<Duration, StoreError> {
    let mut longest = Duration::ZERO;
    for row in keyspace::rows(reader, Keyspace::Locks, &quorate_types::KeyRange::prefix(b"")) {
        let holder = write_buffer::decode::<Lock>(row?.value)?.holder.unwrap_or_default();
        longest = longest.max(holder.ttl.and_then(|ttl| ttl.try_into().ok()).unwrap_or_default());
    }
    Ok(longest)
}

/// A change of [`Keyspace::Locks`] as watchers receive it.
#[must_use]
pub fn lock_event(change: &Change) -> LockEvent {
    // The state machine wrote this row, so it can be decoded.
    let (kind, lock) = match change.kind {
        ChangeKind::Put => {
            (Kind::Granted, write_buffer::decode(change.kv.value.clone()).unwrap_or_default())
        }
        ChangeKind::Delete => {
            let (name, token) = holds::split_row(&change.kv.key).unwrap_or_default();
            let holder = token.map(|fencing_token| Holder { fencing_token, ..Holder::default() });
            (token.map_or(Kind::Freed, |_| Kind::Left), Lock { name, holder, ..Lock::default() })
        }
    };
    LockEvent { kind: kind.into(), lock: Some(lock), revision: change.kv.mod_revision }
}
