//! Keys: ranges, transactions that only read, and watches.

use std::sync::Arc;

use crate::{
    admission::Memory,
    call::Call,
    node::{Api, revision, set_trace_subject},
    read::Read,
    watch::Watch,
};
use quorate_proto::{
    command::v1::{Refusal, command::Op, outcome},
    kv::v1::{
        GetRetentionRequest, GetRetentionResponse, GetWriteLimitsRequest, GetWriteLimitsResponse,
        RangeRequest, RangeResponse, WatchRequest, WatchResponse,
    },
};
use quorate_replica::{
    streaming::{Changes, Updates, follow},
    to_refusal,
};
use quorate_state_machine::{Keyspace, View, validate_range};
use quorate_types::{KeyRange, Revision};

impl Read for RangeRequest {
    fn check(&self, call: &Call) -> Result<(), Refusal> {
        validate_range(self)?;
        set_trace_subject(&self.key);
        if self.is_short() { Ok(()) } else { call.admit_list() }
    }

    fn is_short(&self) -> bool {
        self.range_end.is_empty()
    }

    fn required_revision(&self) -> u64 {
        self.revision
    }

    fn run(&self, view: &View) -> Result<RangeResponse, Refusal> {
        view.range(self).map_err(to_refusal)
    }
}

impl Read for GetRetentionRequest {
    fn is_short(&self) -> bool {
        true
    }

    fn run(&self, view: &View) -> Result<GetRetentionResponse, Refusal> {
        view.retention().map_err(to_refusal)
    }
}

impl Read for GetWriteLimitsRequest {
    fn is_short(&self) -> bool {
        true
    }

    fn run(&self, view: &View) -> Result<GetWriteLimitsResponse, Refusal> {
        view.write_limits().map_err(to_refusal)
    }
}

impl Watch for WatchRequest {
    type Response = WatchResponse;

    async fn open(
        self: Arc<Self>,
        api: &Arc<Api>,
        call: Call,
    ) -> Result<Updates<WatchResponse>, Refusal> {
        check_watch(&self)?;
        let range = KeyRange::from_wire(&self.key, &self.range_end);
        let changes = Changes::new(api.node.clone(), Keyspace::User, range).with_prev(self.prev_kv);
        let (cursor, opening) = if self.start_revision == 0 {
            let revision = revision(&api.view(false, &call).await?, Keyspace::User)?;
            (changes.caught_up(revision), vec![registered(revision)])
        } else {
            let after = Revision::new(self.start_revision).previous();
            (changes.catching_up(after), Vec::new())
        };
        Ok(follow(api.scope(call), opening, cursor, WatchResponse::from))
    }
}

impl Api {
    /// Reads a whole range with a small limit; [`Api::read_ranges`] serves the others. The range counts
    /// against the memory of the caller's connection while it is read.
    ///
    /// # Errors
    /// As [`Api::read`]; `TOO_LARGE` if it needs more memory than a connection gets.
    pub async fn range_whole(
        &self,
        mut request: RangeRequest,
        call: Call,
    ) -> Result<RangeResponse, Refusal> {
        request.whole.get_or_insert_default();
        if request.is_short() {
            return self.read(request, call).await;
        }
        request.check(&call)?;
        if !request.stale {
            self.barrier(call.deadline).await?;
        }
        let memory = Memory::of(&call);
        let request = Arc::new(request);
        let range = Arc::clone(&request);
        let read = move |view: &View| {
            let mut held = None;
            let mut reserve = |bytes| memory.hold_read(&mut held, bytes);
            view.range_whole(&range, &mut reserve).map_err(to_refusal)
        };
        self.scan_as(&call, &*request, read).await
    }

    /// Executes a read-only transaction, which needs no log entry, and does not delay writes. Its
    /// response is whole and bounded, for callers that embed it, unlike that of [`Api::read_ranges`].
    pub(crate) async fn read_txn(&self, op: Op, call: &Call) -> Result<outcome::Result, Refusal> {
        call.admit_list()?;
        self.barrier(call.deadline).await?;
        let op = Arc::new(op);
        let txn = Arc::clone(&op);
        let read = move |view: &View| {
            let Op::Txn(request) = &*txn else { unreachable!("the caller has matched it") };
            view.txn(request).map_err(to_refusal)
        };
        self.scan_as(call, &*op, read).await.map(outcome::Result::Txn)
    }
}

/// The first response to a new watch: everything after `revision` will be delivered.
fn registered(revision: Revision) -> WatchResponse {
    WatchResponse { revision: revision.value(), caught_up: true, ..Default::default() }
}

pub(super) fn check_watch(request: &WatchRequest) -> Result<(), Refusal> {
    let key = request.key.clone();
    let range_end = request.range_end.clone();
    let range = RangeRequest { key, range_end, ..Default::default() };
    validate_range(&range)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watch_of_no_key_is_refused() {
        assert!(check_watch(&WatchRequest::default()).is_err());
        assert!(check_watch(&WatchRequest { key: "a".into(), ..Default::default() }).is_ok());
    }
}
