//! The queue of a lock or an election, as etcd's `concurrency` package keeps it, so that both can share
//! one. Each lease has the key `NAME/LEASE`, and the key that was created first holds the lock or
//! leads.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt as _;
use tokio::{sync::oneshot, time::sleep};

use quorate_api::{Api, Call, Refusal};
use quorate_proto::{
    command::v1::Reason,
    kv::v1::{
        Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchRequest,
        WholeRange,
        compare::{Operator, Target},
        kv_event::Kind,
        request_op::Request,
        whole_range::SortBy,
    },
    refusal,
    session::v1::OpenSessionRequest,
};
use quorate_types::{Duration, KeyRange};

/// The TTL of the lease that etcd grants to a caller without one. Nothing renews it.
const DEFAULT_TTL: Duration = Duration::from_secs(60);

/// The delay before a removal is repeated.
const REMOVAL_RETRY_DELAY: Duration = Duration::from_millis(500);

/// The queue of a name.
#[derive(Clone, Debug)]
pub(super) struct Queue {
    api: Arc<Api>,
    prefix: Vec<u8>,
}

/// A key in a queue.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) key: Bytes,
    pub(super) lease: i64,
    pub(super) created: u64,
    /// The revision at which this call wrote it.
    pub(super) written: u64,
}

/// An entry and a revision at which it is the first; `None` if its key was deleted before that.
type QueueOutcome = Result<Option<(Entry, u64)>, Refusal>;

impl Queue {
    pub(super) fn new(api: &Arc<Api>, name: &[u8]) -> Self {
        Self { api: Arc::clone(api), prefix: [name, b"/"].concat() }
    }

    /// A read of the first entry.
    pub(super) fn first(&self) -> RangeRequest {
        let (key, range_end) = KeyRange::prefix(&self.prefix).into_wire();
        let whole = WholeRange { sort_by: SortBy::CreateRevision.into(), ..WholeRange::default() };
        RangeRequest { key, range_end, limit: 1, whole: Some(whole), ..RangeRequest::default() }
    }

    /// Joins the queue and waits until the entry is first. A call that fails or is dropped leaves
    /// the queue.
    pub(super) async fn wait_until_first(
        self,
        lease: i64,
        value: Bytes,
        mut call: Call,
    ) -> QueueOutcome {
        let mut waiting = call.clone().into_waiting()?;
        let (mut caller, turn) = oneshot::channel();
        // The task outlives the call, because only the outcome of the put shows what to remove.
        call.set_deadline(None);
        tokio::spawn(async move {
            let entry = match self.join(lease, value, call).await {
                Ok(entry) => entry,
                Err(refusal) => return drop(caller.send(Err(refusal))),
            };
            let turn = self.wait(&entry, &waiting, &mut caller).await;
            let has_failed = turn.is_err();
            let is_abandoned = caller.send(turn).is_err();
            if has_failed || is_abandoned {
                waiting.set_deadline(None);
                self.remove(self.leave(entry), waiting).await;
            }
        });
        turn.await.unwrap_or_else(|_| Err(refusal(Reason::Internal, "the waiter's task has ended")))
    }

    /// Repeats a removal until an outage has ended, because the key would block the queue as long as its
    /// lease lives. The permit of the waiting call bounds the number of these tasks.
    async fn remove(&self, leave: TxnRequest, call: Call) {
        use Reason::{DeadlineExceeded, NoQuorum, NotLeader, OutcomeUnknown, Overloaded};
        while let Err(refusal) = self.api.change_retried(leave.clone(), call.clone()).await {
            let is_transient = matches!(
                refusal.reason(),
                DeadlineExceeded | NoQuorum | NotLeader | OutcomeUnknown | Overloaded
            );
            if !is_transient || self.api.admission().drain().requests.is_cancelled() {
                return tracing::debug!(reason = %refusal.message, "cannot remove a waiter");
            }
            sleep(REMOVAL_RETRY_DELAY).await;
        }
    }

    /// Removes the key of a call that has failed, unless another call with its lease may have become
    /// first. One that wrote later has changed the key. If one wrote earlier, it is not first only as
    /// long as an older key exists. The calls may arrive in any order.
    fn leave(&self, entry: Entry) -> TxnRequest {
        let remove = delete_if(entry.key, Target::ModRevision(entry.written));
        if entry.created == entry.written {
            return remove;
        }
        let RangeRequest { key, range_end, .. } = self.first();
        let operator = Operator::Greater.into();
        let target = Some(Target::CreateRevision(entry.created - 1));
        TxnRequest {
            compare: vec![Compare { key, range_end, operator, target }],
            failure: vec![RequestOp { request: Some(Request::Txn(remove)) }],
            ..TxnRequest::default()
        }
    }

    /// Writes the key of a lease. Unlike etcd it does so even if the key exists, which keeps its
    /// position: otherwise the late removal by a cancelled call could take the lock from its retry.
    async fn join(&self, lease: i64, value: Bytes, call: Call) -> Result<Entry, Refusal> {
        let lease = lease_or_new(&self.api, lease, &call).await?;
        let sign = if lease < 0 { "-" } else { "" };
        let suffix = format!("{sign}{:x}", lease.unsigned_abs());
        let key = Bytes::from([&self.prefix[..], suffix.as_bytes()].concat());
        let put = PutRequest {
            key: key.clone(),
            value,
            lease_id: lease,
            prev_kv: true,
            ..PutRequest::default()
        };
        let put = self.api.change_retried(put, call).await?;
        let created = put.prev_kv.map_or(put.revision, |before| before.create_revision);
        Ok(Entry { key, lease, created, written: put.revision })
    }

    /// Waits for the entries before this one, the last one first, so that a deletion wakes one waiter.
    async fn wait(
        &self,
        entry: &Entry,
        call: &Call,
        caller: &mut oneshot::Sender<QueueOutcome>,
    ) -> QueueOutcome {
        let whole = WholeRange {
            sort_by: SortBy::CreateRevision.into(),
            descending: true,
            max_create_revision: Some(entry.created - 1),
            ..WholeRange::default()
        };
        // This node has applied the put, so its state has all earlier entries that still exist.
        let before =
            RangeRequest { whole: Some(whole), keys_only: true, stale: true, ..self.first() };
        let mut has_waited = false;
        loop {
            let mut before = self.api.range_whole(before.clone(), call.clone()).await?;
            // This node may have seen the last deletion late, when the lease had already ended.
            let stale = !(has_waited && before.kvs.is_empty());
            let key = entry.key.clone();
            let own = RangeRequest { key, keys_only: true, stale, ..RangeRequest::default() };
            let own = self.api.read(own, call.clone()).await?;
            if own.kvs.first().is_none_or(|kv| kv.create_revision != entry.created) {
                return Ok(None);
            }
            let Some(last) = before.kvs.pop() else {
                return Ok(Some((entry.clone(), own.revision)));
            };
            has_waited = true;
            tokio::select! {
                deleted = self.deletion(last.key, before.revision, call) => deleted?,
                deleted = self.deletion(entry.key.clone(), own.revision, call) => deleted?,
                () = caller.closed() => return Ok(None),
            }
        }
    }

    /// Waits until a key may have been deleted after a revision.
    async fn deletion(&self, key: Bytes, after: u64, call: &Call) -> Result<(), Refusal> {
        let request = WatchRequest { key, start_revision: after + 1, ..WatchRequest::default() };
        let mut updates = self.api.watch_locally(request, call.clone()).await?;
        while let Some(update) = updates.next().await {
            match update {
                Ok(update) if update.events.iter().all(|event| event.kind() != Kind::Delete) => {}
                Err(refusal) if refusal.reason() != Reason::Compacted => return Err(refusal),
                _ => break,
            }
        }
        Ok(())
    }
}

/// The lease of a request, or a new one if that is 0.
pub(super) async fn lease_or_new(api: &Api, lease: i64, call: &Call) -> Result<i64, Refusal> {
    if lease != 0 {
        return Ok(lease);
    }
    let lease_id = (quorate_runtime::seed() >> 1).max(1).cast_signed();
    let ttl = DEFAULT_TTL.try_into().ok();
    let open = OpenSessionRequest { ttl, lease_id, ..OpenSessionRequest::default() };
    api.change_retried(open, call.clone()).await.map(|_| lease_id)
}

/// A transaction that runs one operation if a field of a key has this value.
pub(super) fn only_if(key: Bytes, target: Target, request: Request) -> TxnRequest {
    let operator = Operator::Equal.into();
    let target = Some(target);
    TxnRequest {
        compare: vec![Compare { key, operator, target, ..Compare::default() }],
        success: vec![RequestOp { request: Some(request) }],
        ..TxnRequest::default()
    }
}

/// A transaction that deletes a key if a field of it has this value.
pub(super) fn delete_if(key: Bytes, target: Target) -> TxnRequest {
    let delete = DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() };
    only_if(key, target, Request::DeleteRange(delete))
}
