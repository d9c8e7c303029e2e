//! Watches of keys for a front end that carries many of them on one stream, or waits with them.
//!
//! These watches start on this node's state and ask no quorum, so `caught_up` means nothing in
//! their responses.

use core::{convert::Infallible, future::pending};
use std::sync::Arc;

use tokio::sync::watch;

use crate::{
    areas::kv::check_watch,
    call::Call,
    node::{Api, revision},
    watch::Watch,
};
use quorate_proto::{
    command::v1::Refusal,
    kv::v1::{WatchRequest, WatchResponse},
};
use quorate_replica::{
    FeedHead,
    streaming::{Changes, Updates, follow, updates},
};
use quorate_state_machine::{Keyspace, Require, Requires};
use quorate_types::{KeyRange, Revision};

/// A watch that starts without a round trip.
struct LocalWatch {
    request: WatchRequest,
    demand: Option<watch::Receiver<u64>>,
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
        let range = KeyRange::from_wire(&request.key, &request.range_end);
        let changes =
            Changes::new(api.node.clone(), Keyspace::User, range).with_prev(request.prev_kv);
        let after = Revision::new(request.start_revision).previous();
        // Only history knows whether a past revision is compacted; the feed may still have it.
        let mut cursor = if after.value() < api.local_revision()? {
            changes.catching_up(after).confirmed(FeedHead::default())
        } else {
            changes.caught_up(after)
        };
        if let Some(demand) = demand {
            cursor = cursor.on_demand(demand.clone());
        }
        Ok(follow(api.scope(call), Vec::new(), cursor, WatchResponse::from))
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
    /// counts as another stream, and reports its revision once that has reached `demand`. Read a
    /// split revision to its end before the responses of the others.
    ///
    /// # Errors
    /// As [`Api::watch`]; `OVERLOADED` at the limit of streams.
    pub async fn watch_multiplexed(
        self: &Arc<Self>,
        request: WatchRequest,
        demand: watch::Receiver<u64>,
        mut call: Call,
    ) -> Result<Updates<WatchResponse>, Refusal> {
        let find = || -> Result<_, Refusal> {
            let rights =
                self.auth.rights(&self.node.view(), &call.principal, call.rights.as_ref())?;
            Ok((self.tenants.of(&rights)?, rights))
        };
        let (tenant, rights) = self.node.read_intact(call.deadline, find).await?;
        call.tenant = tenant;
        (call.permit, call.rights) = (Some(call.another_permit()?), Some(rights));
        self.watch(LocalWatch { request, demand: Some(demand) }, call).await
    }

    /// A stream without responses. Its refusal reports when the stream of `call` must end, even if
    /// that carries no watch.
    #[must_use]
    pub fn stream_end(&self, call: Call) -> Updates<Infallible> {
        updates(self.guarded_scope(call, Vec::new()), |_| pending())
    }
}
