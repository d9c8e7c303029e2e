//! Ranges and read-only transactions of any size, in memory that does not grow with their response.
//!
//! A small response is returned whole. A large read waits for its turn, lists its ranges on one view,
//! and reads their pages from that view as its client takes them. It waits outside of the call, so
//! overload control does not take the wait for latency.

use std::sync::Arc;

use prost::Message as _;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use crate::{
    admission::Memory,
    call::Call,
    change::Change as _,
    limits::turns::Turn,
    node::{Api, invalid},
    read::Read,
};
use quorate_net::{Permit, Tenant};
use quorate_proto::{
    command::v1::{Reason, Refusal},
    kv::v1::{KeyValue, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse},
    refusal,
};
use quorate_replica::{
    Needs,
    streaming::{Queue, StreamScope, Updates, updates},
    to_refusal,
};
use quorate_state_machine::{
    EncodedSize, Error, Listing, ListingCost, RangeReader, Requires, View, only_reads, validate,
};
use quorate_types::Duration;

/// The most memory of a read that needs no turn, in bytes.
const SMALL_BYTES_MAX: usize = 512 << 10;

/// How long a read may hold a view, which keeps replaced rows in memory and on disk.
const VIEW_LIFE_MAX: Duration = Duration::from_secs(60);

/// The pause of a sort that has found the memory in use.
const MEMORY_PAUSE: Duration = Duration::from_millis(250);

/// A request whose response consists of ranges.
pub trait Ranges: Requires + Send + Sync + 'static {
    /// The response.
    type Response: Send + 'static;

    /// Checks and admits the request, and waits until this node's state may answer it.
    fn prepare(&self, api: &Api, call: &Call) -> impl Future<Output = Result<(), Refusal>> + Send;

    /// The approximate memory of the request, in bytes.
    fn memory(&self) -> usize;

    /// Builds the response from those of its ranges.
    ///
    /// # Errors
    /// If the store cannot be read, or the error of `range`.
    fn respond(&self, view: &View, range: RangeReader<'_>) -> Result<Self::Response, Error>;
}

impl Ranges for RangeRequest {
    type Response = RangeResponse;

    async fn prepare(&self, api: &Api, call: &Call) -> Result<(), Refusal> {
        Read::check(self, call)?;
        if self.stale { Ok(()) } else { api.barrier(call.deadline).await }
    }

    fn memory(&self) -> usize {
        self.encoded_len()
    }

    fn respond(&self, _: &View, range: RangeReader<'_>) -> Result<RangeResponse, Error> {
        range(self)
    }
}

impl Ranges for TxnRequest {
    type Response = TxnResponse;

    async fn prepare(&self, api: &Api, call: &Call) -> Result<(), Refusal> {
        if !only_reads(self) {
            return Err(invalid("a transaction that writes is not a read"));
        }
        api.outlast_outage().await?;
        validate(&self.clone().into_command())?;
        call.admit_list()?;
        api.barrier(call.deadline).await
    }

    fn memory(&self) -> usize {
        self.encoded_len() + self.leaves().count() * size_of::<RequestOp>()
    }

    fn respond(&self, view: &View, range: RangeReader<'_>) -> Result<TxnResponse, Error> {
        view.txn_with(self, range)
    }
}

/// The response to [`Api::read_ranges`].
#[derive(Debug)]
pub enum RangesResponse<R> {
    /// A small response.
    Whole(R),
    /// A large one: its outline, and then the keys of its ranges in order.
    Parts(Updates<Part<R>>),
}

/// A part of a large response.
#[derive(Debug)]
pub enum Part<R> {
    /// The response without keys, and the encoded size of the keys of each of its ranges.
    Outline(R, Vec<u64>),
    /// The next keys. They belong to one range.
    Keys(Vec<KeyValue>),
}

impl Api {
    /// Serves a range or a read-only transaction of any size from one view. `size` is that of a key in
    /// the caller's encoding. The parts of a large response end with a refusal at the call's deadline,
    /// or a minute after its view was taken.
    ///
    /// # Errors
    /// As [`Api::read`]; `OVERLOADED` if too many calls wait.
    pub async fn read_ranges<R: Ranges>(
        self: &Arc<Self>,
        request: R,
        mut call: Call,
        size: EncodedSize,
    ) -> Result<RangesResponse<R::Response>, Refusal> {
        request.prepare(self, &call).await?;
        let request = Arc::new(request);
        let shared = Arc::clone(&request);
        let read = move |view: &View| read_small(&*shared, view, size);
        if let Some(response) = self.scan_as(&call, &*request, read).await? {
            return Ok(RangesResponse::Whole(response));
        }
        call.permit = Some(call.quotas.wait_to_read(call.connection.as_ref(), call.tenant)?);
        let mut held = None;
        Memory::of(&call).hold_gathered(&mut held, request.memory())?;
        // Like a small read, it completes in an outage and in the first stage of a drain.
        let drain = self.admission().drain().requests.clone();
        let scope = StreamScope { drain, needs: Needs::Nothing, ..self.scope(call.clone()) };
        let api = Arc::clone(self);
        Ok(RangesResponse::Parts(updates(scope, move |queue| async move {
            let _held = held;
            let (response, pages) = api.open_pages(&request, &call, size).await?;
            let sizes = pages.listings.iter().map(|listing| listing.encoded_bytes).collect();
            if queue.send(Part::Outline(response, sizes)).await.is_err() {
                return Ok(());
            }
            pages.send(&queue, |kvs, _| Part::Keys(kvs)).await
        })))
    }

    /// Waits for a turn and for memory, and lists the ranges of a request on a new view. Returns the
    /// response without keys.
    pub(crate) async fn open_pages<'a, R: Ranges>(
        &'a self,
        request: &Arc<R>,
        call: &'a Call,
        size: EncodedSize,
    ) -> Result<(R::Response, Pages<'a>), Refusal> {
        let _turn = call.quotas.turns.wait(call.connection.as_ref(), call.tenant).await;
        let attempt = || async {
            let view = self.authorized_view(self.node.view(), call, &**request)?;
            let expires = Instant::now() + VIEW_LIFE_MAX;
            let (request, memory, caller) = (Arc::clone(request), Memory::of(call), Arc::new(()));
            let waiting = Arc::downgrade(&caller);
            let read = move |view: &View| {
                let mut held = None;
                // A sort reads single rows, which the end of the caller does not interrupt.
                let mut hold = |bytes| match waiting.strong_count() {
                    0 => Err(expired()),
                    _ => memory.hold_gathered(&mut held, bytes),
                };
                let (response, listings) = list(&*request, view, size, &mut hold)?;
                Ok((response, listings, held))
            };
            let listed = self.reads.run(call.tenant, view.clone(), read).await?;
            drop(caller);
            Ok((listed, view, expires))
        };
        let attempts = async {
            loop {
                match self.node.run_intact(call.deadline, &attempt).await {
                    Err(full) if full.reason() == Reason::Overloaded => {
                        sleep_until(Instant::now() + MEMORY_PAUSE).await
                    }
                    result => return result,
                }
            }
        };
        let ((response, listings, _held), view, expires) =
            timeout(VIEW_LIFE_MAX, attempts).await.map_err(|_| expired())??;
        let tenant = call.tenant;
        Ok((response, Pages { api: self, tenant, view, expires, listings, _held, _turn }))
    }
}

/// The response with its keys; `None` if it is not small.
fn read_small<R: Ranges>(
    request: &R,
    view: &View,
    size: EncodedSize,
) -> Result<Option<R::Response>, Refusal> {
    let (mut used, mut is_large) = (0, false);
    let response = request.respond(view, &mut |range| {
        let listing = view.list(range, size, &mut |cost: ListingCost| {
            is_large = used + cost.kept + cost.listed > SMALL_BYTES_MAX;
            if is_large { Err(Refusal::default()) } else { Ok(()) }
        })?;
        used += listing.cost.listed;
        let mut kvs = Vec::new();
        for number in 0..listing.pages() {
            kvs.append(&mut listing.page(view, number)?);
        }
        Ok(RangeResponse { kvs, ..listing.summary })
    });
    if is_large { Ok(None) } else { response.map(Some).map_err(to_refusal) }
}

/// The response without its keys, and its ranges. `hold` reserves the memory of them all.
fn list<R: Ranges>(
    request: &R,
    view: &View,
    size: EncodedSize,
    hold: &mut dyn FnMut(usize) -> Result<(), Refusal>,
) -> Result<(R::Response, Vec<Arc<Listing>>), Refusal> {
    let (mut kept, mut listings) = (0, Vec::new());
    let response = request.respond(view, &mut |range| {
        kept += size_of::<Listing>();
        let listing = view.list(range, size, &mut |cost: ListingCost| hold(kept + cost.kept))?;
        kept += listing.cost.kept;
        let summary = listing.summary.clone();
        listings.push(Arc::new(listing));
        Ok(summary)
    });
    Ok((response.map_err(to_refusal)?, listings))
}

/// The keys of a large response before they are read.
pub(crate) struct Pages<'a> {
    api: &'a Api,
    tenant: Tenant,
    view: View,
    expires: Instant,
    listings: Vec<Arc<Listing>>,
    /// The memory of the listings.
    _held: Option<Permit>,
    _turn: Turn<'a>,
}

impl Pages<'_> {
    /// Whether the response has no keys.
    pub(crate) fn is_empty(&self) -> bool {
        self.listings.iter().all(|listing| listing.pages() == 0)
    }

    /// Reads each page when the queue has space for it. `part` also gets whether the page is the last
    /// of its range.
    pub(crate) async fn send<T: Send>(
        mut self,
        queue: &Queue<T>,
        part: impl Fn(Vec<KeyValue>, bool) -> T + Send + Sync,
    ) -> Result<(), Refusal> {
        let (expires, listings) = (self.expires, std::mem::take(&mut self.listings));
        let all = async {
            for listing in listings {
                for number in 0..listing.pages() {
                    let Ok(slot) = queue.reserve_read().await else { return Ok(()) };
                    let kvs = self.read(&listing, number).await?;
                    let bytes = kvs.iter().map(|kv| size_of_val(kv) + kv.encoded_len()).sum();
                    queue.resize(slot, bytes).send(part(kvs, number + 1 == listing.pages()));
                }
            }
            Ok::<_, Refusal>(())
        };
        timeout_at(expires, all).await.map_err(|_| expired())?
    }

    async fn read(
        &mut self,
        listing: &Arc<Listing>,
        number: usize,
    ) -> Result<Vec<KeyValue>, Refusal> {
        loop {
            let listing = Arc::clone(listing);
            let read = move |view: &View| listing.page(view, number).map_err(to_refusal);
            match self.api.reads.run(self.tenant, self.view.clone(), read).await {
                Ok(kvs) => return Ok(kvs),
                Err(refusal) => self.api.node.await_repair(refusal, Some(self.expires)).await?,
            }
            // Only a later view has the repaired rows. The listing keeps its revision.
            self.view = self.api.node.view();
        }
    }
}

fn expired() -> Refusal {
    let seconds = VIEW_LIFE_MAX.as_secs();
    let message = format!("the response was not read in {seconds} s: read faster, or in pages");
    refusal(Reason::DeadlineExceeded, message)
}
