//! Ranges and read-only transactions of any size, in memory that does not grow with their response.
//!
//! A small response is returned whole. A large read waits for its turn, lists its ranges on one view,
//! and reads their pages from that view as its client takes them. It waits outside of the call, so
//! overload control does not take the wait for latency.

use std::{
    pin::Pin,
    sync::{Arc, Mutex},
};

use prost::Message as _;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_stream::{Stream, StreamExt as _};

use crate::{
    admission::Memory,
    call::Call,
    change::{Change, response_to, result_lost},
    node::{Api, invalid},
    read::Read,
};
use quorate_net::{Permit, Tenant};
use quorate_proto::{
    command::v1::{Outline, Reason, Refusal, command::Op, outcome},
    kv::v1::{KeyValue, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse},
    refusal,
};
use quorate_replica::{
    Needs,
    streaming::{Queue, StreamScope, updates},
    to_refusal,
};
use quorate_runtime::boxed;
use quorate_state_machine::{
    EarlierWrites, EncodedSize, Error, Listing, ListingCost, Outlined, RangeReader, Require,
    Requires, View, only_reads, validate,
};
use quorate_types::{Duration, lock};

/// The most memory of a read that needs no turn, in bytes.
const SMALL_BYTES_MAX: usize = 512 << 10;

/// The memory of an outline's operations for each of their encoded bytes, approximately.
const DECODED_PER_BYTE: usize = 24;

/// The most memory of small ranges that are read together, in bytes.
const BATCH_BYTES: usize = 256 << 10;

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

    /// Lists one of its ranges.
    ///
    /// # Errors
    /// As [`View::list`].
    fn list(
        &self,
        view: &View,
        range: (&RangeRequest, Option<&EarlierWrites>),
        size: EncodedSize,
        check: &mut dyn FnMut(ListingCost) -> Result<(), Refusal>,
    ) -> Result<Listing, Error> {
        let (request, writes) = range;
        view.list(request, writes, size, check)
    }

    /// The view for its first attempt, if that must not be the newest.
    fn take_view(&self) -> Option<View> {
        None
    }
}

impl Ranges for RangeRequest {
    type Response = RangeResponse;

    async fn prepare(&self, api: &Api, call: &Call) -> Result<(), Refusal> {
        Read::check(self, call)?;
        if !self.stale {
            return api.barrier(call.deadline).await;
        }
        api.try_to_reach(self.required_revision()).await;
        Ok(())
    }

    fn memory(&self) -> usize {
        self.encoded_len()
    }

    fn respond(&self, _: &View, range: RangeReader<'_>) -> Result<RangeResponse, Error> {
        range(self, None)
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
        api.check_operations(self)?;
        call.admit_list()?;
        if api.may_be_lost(self, call) {
            boxed(api.check_history(self, call)).await?;
        }
        api.barrier(call.deadline).await
    }

    fn memory(&self) -> usize {
        self.encoded_len() + self.leaves().count() * size_of::<RequestOp>()
    }

    fn respond(&self, view: &View, range: RangeReader<'_>) -> Result<TxnResponse, Error> {
        view.txn_with(self, range)
    }
}

/// A write that has taken effect, and whose keys are still to be read.
struct Written<C> {
    request: C,
    outline: Outline,
    /// The state right after the write, until the first attempt takes it.
    view: Arc<Mutex<Option<View>>>,
}

impl<C: Requires> Requires for Written<C> {
    fn requires<'a>(&'a self, require: Require<'_, 'a>) {
        self.request.requires(require);
    }
}

impl<C> Ranges for Written<C>
where
    C: Outlined<Whole: Send + 'static> + Requires + prost::Message + 'static,
{
    type Response = C::Whole;

    async fn prepare(&self, _: &Api, _: &Call) -> Result<(), Refusal> {
        Ok(())
    }

    fn memory(&self) -> usize {
        self.request.encoded_len() + self.outline.encoded_len() * DECODED_PER_BYTE
    }

    fn respond(&self, _: &View, range: RangeReader<'_>) -> Result<C::Whole, Error> {
        self.request.complete(&self.outline, range)
    }

    fn take_view(&self) -> Option<View> {
        lock(&self.view).take()
    }
}

/// The parts of a large response, and at most one refusal, which ends it.
pub type Parts<R> = Pin<Box<dyn Stream<Item = Result<Part<R>, Refusal>> + Send>>;

/// The response to [`Api::read_ranges`] and [`Api::change_ranges`].
#[expect(missing_debug_implementations, reason = "a stream has no text")]
pub enum RangesResponse<R> {
    /// A small response.
    Whole(R),
    /// A large one: its outline, and then the keys of its ranges in order.
    Parts(Parts<R>),
}

/// A part of a large response.
#[derive(Debug)]
pub enum Part<R> {
    /// The response without keys, and the encoded size of the keys of each of its ranges.
    Outline(R, Vec<u64>),
    /// The next pages of keys. Each belongs to one range.
    Keys(Vec<Vec<KeyValue>>),
}

impl Api {
    /// Serves a range or a read-only transaction of any size from one view. `size` is that of a key in
    /// the caller's encoding. The parts of a large response end with a refusal at the call's deadline,
    /// or at the end of its view's life.
    ///
    /// # Errors
    /// As [`Api::read`]; `OVERLOADED` if too many calls wait.
    pub async fn read_ranges<R: Ranges>(
        self: &Arc<Self>,
        request: R,
        call: Call,
        size: EncodedSize,
    ) -> Result<RangesResponse<R::Response>, Refusal> {
        request.prepare(self, &call).await?;
        let request = Arc::new(request);
        let shared = Arc::clone(&request);
        let read = move |view: &View| read_small(&*shared, view, size);
        let mut memory = None;
        while let Some((response, bytes)) = self.scan_as(&call, &*request, read.clone()).await? {
            if memory.is_some() || !call.lacks_memory_for(bytes) {
                return Ok(RangesResponse::Whole(response));
            }
            drop(response);
            memory = Some(boxed(call.wait_for_memory(bytes)).await?);
        }
        self.read_in_parts(request, call, size).map(RangesResponse::Parts)
    }

    /// Executes a deletion or a transaction, whose response may have any size. `execute` gets its
    /// command. A large response is read like that of [`Api::read_ranges`]; each of its puts and deletions
    /// counts as a range.
    ///
    /// # Errors
    /// That of `execute`. The parts end with `RESULT_NOT_KEPT` at any failure, because the write has
    /// taken effect.
    pub async fn change_ranges<C, F>(
        self: &Arc<Self>,
        request: C,
        mut call: Call,
        size: EncodedSize,
        execute: impl FnOnce(Op, Call) -> F,
    ) -> Result<RangesResponse<C::Response>, Refusal>
    where
        C: Change + Outlined<Whole = C::Response> + Requires + prost::Message + Clone + 'static,
        C::Response: Send + 'static,
        F: Future<Output = Result<outcome::Result, Refusal>>,
    {
        let view = Arc::clone(call.outline_view.insert(Arc::default()));
        let outline = match execute(request.clone().into_command(), call.clone()).await? {
            outcome::Result::Outline(outline) => outline,
            result => return response_to::<C>(result).map(RangesResponse::Whole),
        };
        let written = Arc::new(Written { request, outline, view });
        let parts = self.read_in_parts(written, call, size).map_err(|cause| result_lost(&cause))?;
        let parts = parts.map(|part| part.map_err(|cause| result_lost(&cause)));
        Ok(RangesResponse::Parts(Box::pin(parts)))
    }

    fn read_in_parts<R: Ranges>(
        self: &Arc<Self>,
        request: Arc<R>,
        mut call: Call,
        size: EncodedSize,
    ) -> Result<Parts<R::Response>, Refusal> {
        call.permit = Some(call.waiting_permit()?);
        let mut held = None;
        Memory::of(&call).hold_gathered(&mut held, request.memory())?;
        // Like a small read, it completes in an outage and in the first stage of a drain.
        let drain = self.admission().drain().requests.clone();
        let scope = StreamScope { drain, needs: Needs::Nothing, ..self.scope(call.clone()) };
        let api = Arc::clone(self);
        Ok(Box::pin(updates(scope, move |queue| async move {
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
        let turns = call.budgets.views.of(call.connection.as_ref()).for_tenant(call.tenant);
        let _turn = turns.acquire(1).await;
        let life = call.budgets.view_timeout;
        let attempt = || async {
            let view = request.take_view().unwrap_or_else(|| self.node.view());
            let view = self.authorized_view(view, call, &**request)?;
            let expires = Instant::now() + life;
            let request = Arc::clone(request);
            let memory = Memory::of(call);
            let caller = Arc::new(());
            let waiting = Arc::downgrade(&caller);
            let read = move |view: &View| {
                let mut held = None;
                // A sort reads single rows, which the end of the caller does not interrupt.
                let mut hold = |bytes| match waiting.strong_count() {
                    0 => Err(expired(life)),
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
                match self.node.retry_after_repair(call.deadline, &attempt).await {
                    Err(full) if full.reason() == Reason::Overloaded => sleep(MEMORY_PAUSE).await,
                    result => return result,
                }
            }
        };
        let ((response, listings, _held), view, expires) =
            timeout(life, attempts).await.map_err(|_| expired(life))??;
        let tenant = call.tenant;
        Ok((response, Pages { api: self, tenant, view, life, expires, listings, _held, _turn }))
    }
}

/// The response with its keys, and their bytes; `None` if it is not small.
fn read_small<R: Ranges>(
    request: &R,
    view: &View,
    size: EncodedSize,
) -> Result<Option<(R::Response, usize)>, Refusal> {
    let mut used = 0;
    let mut is_large = false;
    let response = request.respond(view, &mut |range, writes| {
        let listing = request.list(view, (range, writes), size, &mut |cost: ListingCost| {
            is_large = used + cost.kept + cost.listed > SMALL_BYTES_MAX;
            // The empty refusal only stops the listing, and never reaches the caller.
            if is_large { Err(Refusal::default()) } else { Ok(()) }
        })?;
        used += listing.cost.listed;
        let mut kvs = Vec::new();
        for number in 0..listing.pages() {
            kvs.append(&mut listing.page(view, number)?);
        }
        Ok(RangeResponse { kvs, ..listing.summary })
    });
    if is_large {
        Ok(None)
    } else {
        response.map(|response| Some((response, used))).map_err(to_refusal)
    }
}

/// The response without its keys, and its ranges. `hold` reserves the memory of them all.
fn list<R: Ranges>(
    request: &R,
    view: &View,
    size: EncodedSize,
    hold: &mut dyn FnMut(usize) -> Result<(), Refusal>,
) -> Result<(R::Response, Vec<Arc<Listing>>), Refusal> {
    let mut kept = 0;
    let mut listings = Vec::new();
    let response = request.respond(view, &mut |range, writes| {
        kept += size_of::<Listing>();
        let check = &mut |cost: ListingCost| hold(kept + cost.kept);
        let listing = request.list(view, (range, writes), size, check)?;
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
    life: Duration,
    expires: Instant,
    listings: Vec<Arc<Listing>>,
    /// The memory of the listings.
    _held: Option<Permit>,
    _turn: Permit,
}

impl Pages<'_> {
    /// Whether the response has no keys.
    pub(crate) fn is_empty(&self) -> bool {
        self.listings.iter().all(|listing| listing.pages() == 0)
    }

    /// Reads each page when the queue has space for it, and those of small ranges together. `part` also
    /// gets whether they are the last.
    pub(crate) async fn send<T: Send>(
        mut self,
        queue: &Queue<T>,
        part: impl Fn(Vec<Vec<KeyValue>>, bool) -> T + Send + Sync,
    ) -> Result<(), Refusal> {
        let life = self.life;
        let expires = self.expires;
        let listings = std::mem::take(&mut self.listings);
        let mut pages = Vec::from_iter(listings.iter().flat_map(pages_of)).into_iter().peekable();
        let all = async {
            while let Some(first) = pages.next() {
                let mut listed = first.0.cost.listed;
                let mut batch = vec![first];
                while let Some(next) =
                    pages.next_if(|page| listed + page.0.cost.listed <= BATCH_BYTES)
                {
                    listed += next.0.cost.listed;
                    batch.push(next);
                }
                let Ok(slot) = queue.reserve_read().await else { return Ok(()) };
                let read = self.read(batch.into()).await?;
                let bytes =
                    read.iter().flatten().map(|kv| size_of_val(kv) + kv.encoded_len()).sum();
                queue.resize(slot, bytes).send(part(read, pages.peek().is_none()));
            }
            Ok::<_, Refusal>(())
        };
        timeout_at(expires, all).await.map_err(|_| expired(life))?
    }

    async fn read(&mut self, batch: Arc<[Page]>) -> Result<Vec<Vec<KeyValue>>, Refusal> {
        loop {
            let batch = Arc::clone(&batch);
            let read = move |view: &View| {
                let pages = batch.iter().map(|(listing, number)| listing.page(view, *number));
                pages.collect::<Result<_, _>>().map_err(to_refusal)
            };
            match self.api.reads.run(self.tenant, self.view.clone(), read).await {
                Ok(pages) => return Ok(pages),
                Err(refusal) => self.api.node.await_repair(refusal, Some(self.expires)).await?,
            }
            // Only a later view has the repaired rows. The listing keeps its revision.
            self.view = self.api.node.view();
        }
    }
}

/// A listing, and the number of one of its pages.
type Page = (Arc<Listing>, usize);

fn pages_of(listing: &Arc<Listing>) -> impl Iterator<Item = Page> {
    (0..listing.pages()).map(|number| (Arc::clone(listing), number))
}

fn expired(life: Duration) -> Refusal {
    let message = format!("the response was not read in {life:?}: read faster, or in pages");
    refusal(Reason::DeadlineExceeded, message).with("exceeded", "--view-timeout")
}
