//! Watches of keys for a front end that carries many of them on one stream, or waits with them.
//!
//! These watches start on this node's state and ask no quorum, so `caught_up` means nothing in
//! their responses.

use core::convert::Infallible;
use std::sync::Arc;

use tokio::sync::watch;

use crate::{
    areas::kv::check_watch,
    auth::guard::{CallGuard, required_accesses},
    call::Call,
    node::{Api, revision},
    watch::Watch,
};
use quorate_net::Tenant;
use quorate_proto::{
    command::v1::Refusal,
    kv::v1::{WatchRequest, WatchResponse},
};
use quorate_replica::{
    FeedHead, Needs,
    streaming::{Changes, Cursor, Guard as _, StreamScope, Updates, follow, for_tenant, updates},
};
use quorate_runtime::boxed;
use quorate_state_machine::{Keyspace, Require, Requires, View};
use quorate_types::{Duration, KeyRange, Revision};

/// A watch keeps several copies of its range. So it counts as one more stream for each this many bytes
/// of that.
const RANGE_BYTES_PER_STREAM: usize = 1 << 10;

/// The most further streams for a range. A longer one is invalid.
const RANGE_STREAMS_MAX: usize = 16;

/// A watch that starts without a round trip.
struct LocalWatch {
    request: WatchRequest,
    /// Set for one of many watches on a stream.
    demand: Option<watch::Receiver<u64>>,
}

/// Reads past changes only when its caller asks for them. It has no task and no queue, so it needs
/// none of the memory that the other watches of its stream may hold.
#[derive(Debug)]
pub struct Replay {
    cursor: Cursor<Changes>,
    guard: CallGuard,
    tenant: Tenant,
}

impl Replay {
    /// The next changes, in a response of the usual size.
    ///
    /// # Errors
    /// If they are compacted or cannot be read, or the caller has lost its permission.
    pub async fn read(&mut self) -> Result<WatchResponse, Refusal> {
        let update = for_tenant(self.tenant, self.cursor.next()).await;
        self.guard.check_intact().await?;
        update.map(WatchResponse::from)
    }
}

impl Requires for LocalWatch {
    fn requires<'a>(&'a self, require: Require<'_, 'a>) {
        self.request.requires(require);
    }
}

impl Watch for LocalWatch {
    type Response = WatchResponse;

    async fn open(
        self: Arc<Self>,
        api: &Arc<Api>,
        call: Call,
    ) -> Result<Updates<WatchResponse>, Refusal> {
        let Self { request, demand } = &*self;
        check_watch(request)?;
        let (changes, after) = api.changes(request);
        // Only history knows whether a past revision is compacted; the feed may still have it.
        let mut cursor = if after.value() < api.local_revision()? {
            changes.catching_up(after).confirmed(FeedHead::default())
        } else {
            changes.caught_up(after)
        };
        let mut scope = api.scope(call);
        if let Some(demand) = demand {
            cursor = cursor.on_demand(demand.clone());
            // `stream_end` reports outages.
            scope.needs = Needs::Nothing;
        }
        Ok(follow(scope, Vec::new(), cursor, WatchResponse::from))
    }
}

impl Api {
    /// The revision of keys in this node's state. No read or watch here has seen a later one.
    ///
    /// # Errors
    /// If the state cannot be read.
    pub fn local_revision(&self) -> Result<u64, Refusal> {
        revision(&self.node.view(), Keyspace::User).map(Revision::value)
    }

    /// Tries to catch up if this node lacks a revision that a request names. It may be committed.
    pub(crate) async fn try_to_reach(&self, revision: u64) {
        if revision != 0 && self.local_revision().is_ok_and(|local| local < revision) {
            boxed(self.node.try_read_barrier()).await;
        }
    }

    /// Opens a watch with the permits of `call`. The request must have a start revision.
    ///
    /// # Errors
    /// As [`Api::watch`].
    pub async fn watch_locally(
        self: &Arc<Self>,
        request: WatchRequest,
        call: Call,
    ) -> Result<Updates<WatchResponse>, Refusal> {
        self.watch(LocalWatch { request, demand: None }, call).await
    }

    /// Like [`Api::watch_locally`], for one of many watches on the stream of `call`. The watch
    /// counts as another stream unless it `is_alone` there, and reports its revision once that has
    /// reached `demand`. Read a split revision to its end before the responses of the others. No
    /// outage ends the watch, so also read [`Api::stream_end`].
    ///
    /// # Errors
    /// As [`Api::watch`]; `OVERLOADED` at the limit of streams.
    pub async fn watch_multiplexed(
        self: &Arc<Self>,
        request: WatchRequest,
        demand: watch::Receiver<u64>,
        is_alone: bool,
        mut call: Call,
    ) -> Result<Updates<WatchResponse>, Refusal> {
        let find = |view: &View| -> Result<_, Refusal> {
            let rights = self.auth.rights(view, &call.principal, call.rights.as_ref())?;
            Ok((self.tenants.of(&rights)?, rights))
        };
        let (tenant, rights) = self.node.read(call.deadline, find).await?;
        call.tenant = tenant;
        call.rights = Some(rights);
        let for_range = (request.key.len() + request.range_end.len()) / RANGE_BYTES_PER_STREAM;
        let streams = usize::from(!is_alone) + for_range.min(RANGE_STREAMS_MAX);
        if streams > 0 {
            let connection = call.connection.as_ref();
            call.permit = Some(call.budgets.admit_streams(
                streams,
                call.operation.class,
                connection,
                tenant,
            )?);
        }
        self.watch(LocalWatch { request, demand: Some(demand) }, call).await
    }

    /// Reads the changes of an open watch of `call` again, from the start revision of `request`.
    #[must_use]
    pub fn replay(&self, request: &WatchRequest, call: &Call) -> Replay {
        let (changes, after) = self.changes(request);
        Replay {
            cursor: changes.catching_up(after).confirmed(FeedHead::default()),
            guard: self.guard(call, None, required_accesses(request)),
            tenant: call.tenant,
        }
    }

    /// The changes that a watch selects, and the revision before its first.
    fn changes(&self, request: &WatchRequest) -> (Changes, Revision) {
        let range = KeyRange::from_wire(&request.key, &request.range_end);
        let changes = Changes::new(self.node.clone(), Keyspace::User, range);
        (changes.with_prev(request.prev_kv), Revision::new(request.start_revision).previous())
    }

    /// A stream without responses. Its refusal reports when the stream of `call` must end, even if
    /// that carries no watch. It outlasts an outage for lack of a leader for `leaderless`.
    #[must_use]
    pub fn stream_end(&self, call: Call, leaderless: Duration) -> Updates<Infallible> {
        let scope = StreamScope { needs: Needs::Nothing, ..self.guarded_scope(call) };
        let outage = self.node.outages().wait_tolerating(leaderless);
        updates(scope, async move |_| Err(outage.await))
    }
}
