//! `quorate.event.v1.EventService`: event streams.

use std::{cell::Cell, sync::Arc};

use tonic::{Request, Response, Status};

use crate::services::{
    call::{Context, expect_result, invalid, view_here},
    gate::Call,
};
use quorate_proto::{
    command::v1::{Reason, command::Op},
    event::v1::{
        AppendRequest, AppendResponse, DeleteStreamRequest, DeleteStreamResponse,
        DescribeStreamRequest, DescribeStreamResponse, ListStreamsRequest, ListStreamsResponse,
        ReadRequest, ReadResponse, RecordedEvent, SetStreamLimitsRequest, SetStreamLimitsResponse,
        SubscribeRequest, SubscribeResponse, TrimStreamRequest, TrimStreamResponse,
        event_service_server::EventService,
    },
    refusal,
    status::from_refusal,
};
use quorate_replica::{
    from_store_error,
    streaming::{EventPlace, Events, Queue, Update, Updates, follow, updates},
};
use quorate_state_machine::{
    EventPage, Selection, StreamBounds, View, check_filters, check_start, check_stream,
};
use quorate_types::Position;

/// The maximum number of events in one response to a read.
const READ_EVENTS_MAX: usize = 1_000;

/// The approximate maximum size of the events in one response to a read.
const READ_BYTES: usize = 256 * 1024;

/// The service on one node.
#[derive(Clone, Debug)]
pub(crate) struct EventStreams(pub(crate) Context);

impl EventStreams {
    /// The id of this cluster, unless a resumed subscription began at another one.
    async fn cluster_id(&self, expected: &str, call: &Call) -> Result<String, Status> {
        let known = || self.0.node.directory().cluster_id();
        if known().is_none() {
            self.0.barrier(call.deadline).await?;
        }
        let id = known().map(|id| id.to_string()).unwrap_or_default();
        if expected.is_empty() || id.is_empty() || id == expected {
            return Ok(id);
        }
        let message = "the subscription began at another cluster, or before a restore; subscribe \
                       again from a position that this cluster has";
        Err(from_refusal(refusal(Reason::WrongIdentity, message).with("cluster_id", id)))
    }
}

#[tonic::async_trait]
impl EventService for EventStreams {
    async fn append(
        &self,
        mut request: Request<AppendRequest>,
    ) -> Result<Response<AppendResponse>, Status> {
        let call = Call::of(&mut request);
        expect_result!(self.0.change(Op::Append(request.into_inner()), &call).await?, Append)
    }

    type ReadStream = Updates<ReadResponse>;

    async fn read(
        &self,
        mut request: Request<ReadRequest>,
    ) -> Result<Response<Self::ReadStream>, Status> {
        let call = Call::of(&mut request);
        let request = request.into_inner();
        check_filters("filters", &request.filters).map_err(from_refusal)?;
        let view = self.0.view(request.stale, &call).await?;
        let last = if request.stream.is_empty() {
            head(&view)?.value()
        } else {
            let bounds = bounds(&view, &request.stream)?;
            if !bounds.exists {
                let sentence = format!("stream {:?} does not exist", request.stream);
                let refusal = refusal(Reason::StreamNotFound, sentence);
                return Err(from_refusal(refusal.with("stream", &request.stream)));
            }
            bounds.start(&request.stream, request.from).map_err(from_refusal)?;
            bounds.last
        };
        let context = self.0.clone();
        let produce = move |queue| read_all(context, last, request, queue);
        Ok(Response::new(updates(self.0.terms(call), produce)))
    }

    type SubscribeStream = Updates<SubscribeResponse>;

    async fn subscribe(
        &self,
        mut request: Request<SubscribeRequest>,
    ) -> Result<Response<Self::SubscribeStream>, Status> {
        let call = Call::of(&mut request);
        let request = request.into_inner();
        if request.from_end && request.from != 0 {
            return Err(invalid("set either from or from_end, not both"));
        }
        if !request.stream.is_empty() {
            check_stream(&request.stream).map_err(from_refusal)?;
        }
        check_filters("filters", &request.filters).map_err(from_refusal)?;
        let cluster_id = self.cluster_id(&request.cluster_id, &call).await?;
        let check = |view: &View| {
            let EventPlace { position, version, .. } = end(view, &request.stream)?;
            let last = if request.stream.is_empty() { position.value() } else { version };
            check_start(&request.stream, request.from, last).map_err(from_refusal)
        };
        if check(&self.0.node.view()).is_err() {
            // This node may be behind the one at which the client has read.
            check(&self.0.view(false, &call).await?)?;
        }
        let events = Events::new(self.0.node.clone(), &request.stream, request.filters);
        let (cursor, mut opening) = if request.from_end {
            let place = end(&self.0.view(false, &call).await?, &request.stream)?;
            let registered = SubscribeResponse {
                position: place.position.value(),
                version: place.version,
                caught_up: true,
                ..Default::default()
            };
            (events.caught_up(place), vec![registered])
        } else {
            (events.starting_at(request.from), Vec::new())
        };
        let cluster_id = Cell::new(cluster_id);
        opening.iter_mut().for_each(|first| first.cluster_id = cluster_id.take());
        let respond = move |update| subscribe_response(update, cluster_id.take());
        Ok(Response::new(follow(self.0.terms(call), opening, cursor, respond)))
    }

    async fn list_streams(
        &self,
        mut request: Request<ListStreamsRequest>,
    ) -> Result<Response<ListStreamsResponse>, Status> {
        let call = Call::of(&mut request);
        let request = request.into_inner();
        let view = view_here!(self.0, &request, &call);
        let streams = move |view: &View| {
            view.streams(&request).map_err(|error| from_store_error(&error))?.map_err(from_refusal)
        };
        Ok(Response::new(self.0.reads.run(view, streams).await?))
    }

    async fn describe_stream(
        &self,
        mut request: Request<DescribeStreamRequest>,
    ) -> Result<Response<DescribeStreamResponse>, Status> {
        let call = Call::of(&mut request);
        let request = request.into_inner();
        let view = view_here!(self.0, &request, &call);
        let described = view.describe_stream(&request);
        let described = described.map_err(|error| from_store_error(&error))?;
        Ok(Response::new(described.map_err(from_refusal)?))
    }

    async fn set_stream_limits(
        &self,
        mut request: Request<SetStreamLimitsRequest>,
    ) -> Result<Response<SetStreamLimitsResponse>, Status> {
        let call = Call::of(&mut request);
        let op = Op::SetStreamLimits(request.into_inner());
        expect_result!(self.0.change(op, &call).await?, SetStreamLimits)
    }

    async fn trim_stream(
        &self,
        mut request: Request<TrimStreamRequest>,
    ) -> Result<Response<TrimStreamResponse>, Status> {
        let call = Call::of(&mut request);
        let op = Op::TrimStream(request.into_inner());
        expect_result!(self.0.change(op, &call).await?, TrimStream)
    }

    async fn delete_stream(
        &self,
        mut request: Request<DeleteStreamRequest>,
    ) -> Result<Response<DeleteStreamResponse>, Status> {
        let call = Call::of(&mut request);
        let op = Op::DeleteStream(request.into_inner());
        expect_result!(self.0.change(op, &call).await?, DeleteStream)
    }
}

/// Reads events up to the current end, or backwards from there, at the speed of the reader. Each page uses a new view,
/// because events never change and a reader that stalls must not hold a view. If events are
/// deleted meanwhile, the read of a stream ends with an error.
async fn read_all(
    context: Context,
    last: u64,
    request: ReadRequest,
    queue: Queue<ReadResponse>,
) -> Result<(), Status> {
    let ReadRequest { stream, mut from, limit, filters, backwards, .. } = request;
    if backwards {
        from = if from == 0 { last } else { from.min(last) };
    }
    let of = Arc::new((stream, filters));
    let mut left = if limit == 0 { u64::MAX } else { limit };
    while left > 0 && from <= last && (from > 0 || !backwards) {
        let Ok(room) = queue.reserve_read().await else { return Ok(()) };
        let count_max =
            usize::try_from(left).map_or(READ_EVENTS_MAX, |left| left.min(READ_EVENTS_MAX));
        let (read_of, start) = (Arc::clone(&of), from);
        let read = move |view: &View| {
            let (stream, filters) = &*read_of;
            page(view, &Selection { stream, filters, backwards }, start, count_max)
        };
        let page = context.reads.run(context.node.view(), read).await?;
        let EventPage { mut events, through, more, .. } = page;
        events.retain(|event| order_in(&of.0, event) <= last);
        left = left.saturating_sub(events.len() as u64);
        if !events.is_empty() {
            room.send(ReadResponse { events });
        }
        if !more {
            break;
        }
        from = if backwards { through.saturating_sub(1) } else { through + 1 };
    }
    Ok(())
}

fn page(
    view: &View,
    of: &Selection<'_>,
    mut from: u64,
    count_max: usize,
) -> Result<EventPage, Status> {
    // Backwards, events that are deleted meanwhile are simply the end.
    if !of.stream.is_empty() && !of.backwards {
        from = bounds(view, of.stream)?.start(of.stream, from).map_err(from_refusal)?;
    }
    view.event_page(of, from, count_max, READ_BYTES).map_err(|error| from_store_error(&error))
}

/// An event's version if one stream is read, else its position.
const fn order_in(stream: &str, event: &RecordedEvent) -> u64 {
    if stream.is_empty() { event.position } else { event.version }
}

/// The position after the last event.
fn end(view: &View, stream: &str) -> Result<EventPlace, Status> {
    let version = if stream.is_empty() { 0 } else { bounds(view, stream)?.last };
    Ok(EventPlace { position: head(view)?, version, at_first: false })
}

fn head(view: &View) -> Result<Position, Status> {
    Ok(view.head().map_err(|error| from_store_error(&error))?.position)
}

fn bounds(view: &View, stream: &str) -> Result<StreamBounds, Status> {
    view.stream_bounds(stream).map_err(|error| from_store_error(&error))
}

fn subscribe_response(update: Update<Events>, cluster_id: String) -> SubscribeResponse {
    SubscribeResponse {
        events: update.items,
        position: update.place.position.value(),
        caught_up: update.caught_up,
        fell_behind: update.fell_behind,
        version: update.place.version,
        cluster_id,
    }
}
