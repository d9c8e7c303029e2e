//! The Watch service: any number of watches on one stream.
//!
//! Each watch is a stream of the request layer, with its own task, permit and guard. This file reads
//! them in turn, as fast as the client reads; `multiplexer.rs` decides what is sent. An idle watch
//! costs nothing here. As in etcd, a stream without `hasleader` outlasts the lack of a leader, but only
//! for a limited time.

mod large;
mod multiplexer;

use core::{
    convert::Infallible,
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use futures_util::{
    Stream, StreamExt as _,
    stream::{self, AbortHandle, Abortable, FuturesUnordered, StreamFuture},
};
use tokio::{
    sync::watch,
    task::coop,
    time::{Instant, Interval, MissedTickBehavior, Sleep, interval_at, sleep},
};
use tonic::{Request, Response, Status, Streaming};

use self::{
    large::{LargeResponse, event},
    multiplexer::{LargeRevision, Multiplexer, Output, header_revision, start_after},
};
use crate::{
    protocol::requires_leader,
    status::{INVALID_TOKEN, NO_USER, PERMISSION_DENIED, status},
    translator::{Responses, Translator, parts},
};
use quorate_api::{Call, Memory, Refusal, Updates};
use quorate_etcd_proto::etcdserverpb::{
    WatchCreateRequest, WatchRequest, WatchResponse, watch_request::RequestUnion,
    watch_server::Watch,
};
use quorate_listener::{StreamPart, streamed_parts};
use quorate_net::Permit;
use quorate_proto::{command::v1::Reason, kv::v1 as native};
use quorate_types::Duration;

/// How long changes wait for a progress notice.
const HOLD_TIMEOUT: Duration = Duration::from_millis(100);

#[tonic::async_trait]
impl Watch for Translator {
    type WatchStream = Responses<WatchResponse>;

    async fn watch(
        &self,
        request: Request<Streaming<WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let leaderless = if requires_leader(request.metadata().as_ref()) {
            Duration::ZERO
        } else {
            self.watches.leaderless_timeout
        };
        let (call, requests) = parts(request);
        let watches = Box::new(Watches::new(self.clone(), call, requests, leaderless));
        let responses = stream::try_unfold(watches, |mut watches| async move {
            let response = watches.respond().await.map_err(|status| watches.resumable(status))?;
            Ok(Some((response, watches)))
        });
        Ok(streamed_parts(responses))
    }
}

/// The watches of one call.
struct Watches {
    translator: Translator,
    call: Call,
    requests: Streaming<WatchRequest>,
    /// Whether the client may send more requests. The watches continue after the last one.
    has_requests: bool,
    end: Updates<Infallible>,
    multiplexer: Multiplexer<OpenWatch>,
    /// The response that has begun; nothing else happens until it is complete.
    large: Option<Box<LargeResponse>>,
    /// A source joins the back of this queue after each update, so that none starves the others.
    sources: FuturesUnordered<StreamFuture<Source>>,
    /// The source that is in the middle of a revision; no other is read meanwhile.
    split: Option<Source>,
    /// Passes [`Multiplexer::demand`] to the sources.
    demand: watch::Sender<u64>,
    ticks: Interval,
    /// Runs while the multiplexer holds changes back.
    hold: Option<Pin<Box<Sleep>>>,
    memory: Memory,
    /// Covers what the multiplexer has gathered.
    gathered: Option<Permit>,
}

/// The updates of one watch.
struct Source {
    id: i64,
    updates: Abortable<Updates<native::WatchResponse>>,
}

impl Stream for Source {
    type Item = Result<native::WatchResponse, Refusal>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.updates.poll_next_unpin(context)
    }
}

/// Ends its source when it is dropped.
struct OpenWatch {
    request: native::WatchRequest,
    source: AbortHandle,
}

impl Drop for OpenWatch {
    fn drop(&mut self) {
        self.source.abort();
    }
}

impl Watches {
    fn new(
        translator: Translator,
        call: Call,
        requests: Streaming<WatchRequest>,
        leaderless: Duration,
    ) -> Self {
        let interval = translator.watches.progress_interval;
        let mut ticks = interval_at(Instant::now() + interval, interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            end: translator.api.stream_end(call.clone(), leaderless),
            memory: Memory::of(&call),
            translator,
            call,
            requests,
            has_requests: true,
            multiplexer: Multiplexer::new(),
            large: None,
            sources: FuturesUnordered::new(),
            split: None,
            demand: watch::Sender::new(0),
            ticks,
            hold: None,
            gathered: None,
        }
    }

    /// The status that ends the stream. If the credential of open watches has ended, their client must
    /// log in again and resume them, which it does only after `UNAVAILABLE`.
    fn resumable(&self, status: Status) -> Status {
        // A whole stream is denied only if the common name of its certificate names no user.
        let errors = [INVALID_TOKEN, NO_USER, PERMISSION_DENIED];
        let is_of_credential = errors.iter().any(|error| error.text() == status.message());
        if is_of_credential && !self.multiplexer.is_empty() {
            return Status::unavailable("the credential of this stream has ended: log in again");
        }
        status
    }

    /// Waits for the next response, or for the next part of a large one.
    async fn respond(&mut self) -> Result<StreamPart<WatchResponse>, Status> {
        if let Some(mut large) = self.large.take() {
            // Boxed, so that an idle stream stays small.
            let bytes = Box::pin(large.read()).await?;
            self.large = (!large.is_complete()).then_some(large);
            return Ok(StreamPart::Encoded(bytes));
        }
        loop {
            if self.multiplexer.gathered_bytes() == 0 {
                self.gathered = None;
            }
            match self.multiplexer.next_output() {
                Some(Output::Response(mut response)) => {
                    response.header =
                        self.translator.header(header_revision(&response).cast_unsigned());
                    return Ok(StreamPart::Message(response));
                }
                Some(Output::Large(large)) => return self.begin(large).map(StreamPart::Encoded),
                None => {}
            }
            let bytes = self.multiplexer.gathered_bytes();
            if let Err(refusal) = self.memory.hold_gathered(&mut self.gathered, bytes) {
                // The multiplexer has gathered more than the connection may hold now.
                if !self.multiplexer.is_holding() {
                    // Clients resume after this status.
                    return Err(Status::unavailable(refusal.message));
                }
                self.multiplexer.release();
            } else if self.multiplexer.is_round_due() {
                let revision = self.revision()?;
                self.multiplexer.begin_round(revision);
            } else {
                self.take_input().await?;
            }
        }
    }

    /// Begins the response for a large revision, and returns its first bytes.
    fn begin(&mut self, large: LargeRevision) -> Result<Vec<u8>, Status> {
        let watch = self.multiplexer.source(large.id).expect("no input has ended the watch");
        let start_revision = large.revision.cast_unsigned();
        let request = native::WatchRequest { start_revision, ..watch.request.clone() };
        let replay = self.translator.api.replay(&request, &self.call);
        let header = self.translator.header(start_revision);
        let head = WatchResponse { header, watch_id: large.id, ..WatchResponse::default() };
        let (rest, bytes) = LargeResponse::begin(&head, large, replay)?;
        self.large = Some(Box::new(rest));
        Ok(bytes)
    }

    /// Waits for the next request, update or timer, and passes it to the multiplexer.
    async fn take_input(&mut self) -> Result<(), Status> {
        let demand = self.multiplexer.demand().cast_unsigned();
        if *self.demand.borrow() != demand {
            self.demand.send_replace(demand);
        }
        if let Some(mut source) = self.split.take() {
            let update = source.next().await;
            return self.update(update, source);
        }
        let timer = || Box::pin(sleep(HOLD_TIMEOUT));
        self.hold = self.multiplexer.is_holding().then(|| self.hold.take().unwrap_or_else(timer));
        // The sources are exempt from the task's budget. With that used up, each ready one would be
        // polled in vain and lose its place in the queue.
        coop::consume_budget().await;
        let hold = &mut self.hold;
        tokio::select! {
            Some((update, source)) = coop::unconstrained(self.sources.next()) => {
                self.update(update, source)?;
            }
            request = self.requests.message(), if self.has_requests => match request? {
                Some(request) => self.request(request).await?,
                None => self.has_requests = false,
            },
            Some(Err(refusal)) = self.end.next() => return Err(status(refusal)),
            Some(()) = async { hold.as_mut()?.await; Some(()) } => self.multiplexer.release(),
            _ = self.ticks.tick() => {
                let revision = self.revision()?;
                self.multiplexer.tick(revision);
            }
        }
        Ok(())
    }

    async fn request(&mut self, request: WatchRequest) -> Result<(), Status> {
        let revision = self.revision()?;
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create(create, revision).await?,
            Some(RequestUnion::CancelRequest(cancel)) => {
                self.multiplexer.cancel(cancel.watch_id, String::new(), revision);
            }
            Some(RequestUnion::ProgressRequest(_)) => self.multiplexer.request_progress(),
            None => {}
        }
        Ok(())
    }

    async fn create(
        &mut self,
        mut create: WatchCreateRequest,
        revision: i64,
    ) -> Result<(), Status> {
        if create.key.is_empty() {
            // As in etcd, an empty key stands for the smallest one.
            create.key = Bytes::from_static(&[0]);
        }
        if let Some(reason) = self.multiplexer.rejection_reason(&create) {
            self.multiplexer.refuse(reason.to_owned(), revision);
            return Ok(());
        }
        let request = native::WatchRequest {
            // Copied, so that the watch does not keep the whole message.
            key: Bytes::copy_from_slice(&create.key),
            range_end: Bytes::copy_from_slice(&create.range_end),
            start_revision: start_after(&create, revision).cast_unsigned() + 1,
            prev_kv: create.prev_kv,
        };
        let demand = self.demand.subscribe();
        let call = self.call.clone();
        let is_alone = self.multiplexer.is_empty();
        let opened =
            self.translator.api.watch_multiplexed(request.clone(), demand, is_alone, call).await;
        match opened {
            Ok(updates) => {
                let (updates, source) = stream::abortable(updates);
                let id = self.multiplexer.create(&create, revision, OpenWatch { request, source });
                self.sources.push(Source { id, updates }.into_future());
            }
            Err(refusal) => self.multiplexer.refuse(cancel_reason(refusal)?, revision),
        }
        Ok(())
    }

    fn update(
        &mut self,
        update: Option<Result<native::WatchResponse, Refusal>>,
        source: Source,
    ) -> Result<(), Status> {
        match update {
            Some(Ok(update)) => {
                let events = update.events.into_iter().map(event).collect();
                self.multiplexer.update(source.id, events, update.revision.cast_signed());
                match self.multiplexer.split_watch() {
                    Some(_) => self.split = Some(source),
                    None => self.sources.push(source.into_future()),
                }
                Ok(())
            }
            Some(Err(refusal)) => self.cancel(source.id, refusal),
            // The source's watch was cancelled.
            None => Ok(()),
        }
    }

    fn cancel(&mut self, id: i64, refusal: Refusal) -> Result<(), Status> {
        let compact = refusal.metadata.get("compact_revision").and_then(|text| text.parse().ok());
        if let Some(compact_revision) = compact {
            self.multiplexer.compacted(id, compact_revision);
        } else {
            let revision = self.revision()?;
            self.multiplexer.cancel(id, cancel_reason(refusal)?, revision);
        }
        Ok(())
    }

    fn revision(&self) -> Result<i64, Status> {
        self.translator.api.local_revision().map(u64::cast_signed).map_err(status)
    }
}

/// The text of a refusal that concerns one watch, as Go prints a status. Any other refusal ends the
/// stream, because clients resume after that but not after a cancellation.
fn cancel_reason(refusal: Refusal) -> Result<String, Status> {
    use Reason::{InvalidArgument, Overloaded, PermissionDenied, TooLarge};
    if !matches!(refusal.reason(), InvalidArgument | Overloaded | PermissionDenied | TooLarge)
        || refusal.metadata.contains_key("stream")
    {
        return Err(status(refusal));
    }
    let status = status(refusal);
    Ok(format!("rpc error: code = {:?} desc = {}", status.code(), status.message()))
}
