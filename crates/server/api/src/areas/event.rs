//! Event streams: reads, subscriptions, and appends that skip duplicates.

use std::{cell::Cell, collections::BTreeSet, sync::Arc};

use uuid::Uuid;

use crate::{
    areas::stored::WithEvents,
    call::Call,
    node::{Api, invalid},
    read::Read,
    watch::Watch,
};
use quorate_net::Tenant;
use quorate_proto::{
    command::v1::{Reason, Refusal},
    event::v1::{
        AppendRequest, DescribeStreamRequest, DescribeStreamResponse, Event, ExpectedState,
        ListPrefixLimitsRequest, ListPrefixLimitsResponse, ListStreamsRequest, ListStreamsResponse,
        ListTopicsRequest, ListTopicsResponse, ReadRequest, ReadResponse, SubscribeRequest,
        SubscribeResponse, append_request::Expected,
    },
    refusal,
};
use quorate_replica::{
    streaming::{
        Delivered, EventPosition, Events, Queue, Subscription, SubscriptionPosition, Update,
        Updates, follow, updates,
    },
    to_refusal,
};
use quorate_state_machine::{
    EventPage, Selection, StoredEvent, StreamBounds, View, check_filters, check_from, check_past,
    check_start, check_stream,
};
use quorate_types::Position;

/// The maximum number of events in one response to a read.
const READ_EVENTS_MAX: usize = 1_000;

/// The approximate maximum size of the events in one response to a read.
const READ_BYTES: usize = 256 * 1024;

/// How often events are proposed while other callers keep appending some of them first.
const APPEND_ATTEMPTS_MAX: usize = 8;

impl Api {
    /// Appends those events to `stream` whose ids it does not have yet, atomically, and returns their
    /// number. Of several events with one id the first counts, whatever their content is.
    /// The stream must be in the state `expected`.
    ///
    /// # Errors
    /// As [`Api::change`] for an append.
    pub async fn append_missing(
        &self,
        stream: &str,
        expected: ExpectedState,
        mut events: Vec<Event>,
        call: &Call,
    ) -> Result<usize, Refusal> {
        let mut ids = BTreeSet::new();
        events.retain(|event| ids.insert(event.id.clone()));
        events.iter_mut().for_each(|event| event.stream.clear());
        for _ in 0..APPEND_ATTEMPTS_MAX {
            if events.is_empty() {
                return Ok(0);
            }
            let stream = stream.to_owned();
            let request = AppendRequest {
                stream: stream.clone(),
                events: events.clone(),
                expected: (expected != ExpectedState::Unspecified)
                    .then(|| Expected::ExpectedState(expected.into())),
                ..Default::default()
            };
            match self.change(request, call.clone()).await {
                Ok(response) => return Ok(if response.duplicate { 0 } else { events.len() }),
                Err(why) if why.reason() == Reason::EventIdExists => {}
                Err(why) => return Err(why),
            }
            // This node has applied the refused command, so its state has the ids that caused the
            // refusal.
            let missing = move |view: &View| {
                let mut missing = Vec::new();
                for event in &events {
                    let id = Uuid::try_parse(&event.id).unwrap_or_default();
                    if !view.has_event(&stream, id).map_err(to_refusal)? {
                        missing.push(event.clone());
                    }
                }
                Ok(missing)
            };
            events = self.scan(call.tenant, call.deadline, missing).await?;
        }
        Err(refusal(Reason::Overloaded, "other callers keep appending the same events; try again"))
    }
}

impl Watch for ReadRequest {
    type Response = WithEvents<ReadResponse>;

    async fn open(
        self: Arc<Self>,
        api: &Arc<Api>,
        call: Call,
    ) -> Result<Updates<Self::Response>, Refusal> {
        check_from(self.from, false, self.from_time)?;
        check_filters("filters", &self.filters)?;
        check_last_position(self.last_position, &self.stream, self.from)?;
        let mut view = api.view(self.stale, &call).await?;
        if head(&view)?.value() < self.last_position {
            // This node is behind the one at which the client has read.
            view = api.view(false, &call).await?;
        }
        let opened = end(&view, &self.stream)?;
        let mut last = if self.stream.is_empty() {
            opened.position.value()
        } else {
            check_stream_read(&view, &self, opened)?
        };
        let mut request = Self::clone(&self);
        match self.from_time {
            Some(time) if self.backwards => {
                let stream = self.stream.clone();
                let search = move |view: &View| view.last_until(&stream, time).map_err(to_refusal);
                last = api.reads.run(call.tenant, view, search).await?;
            }
            Some(time) => {
                request.from = first_since(api, &call, view, self.stream.clone(), time).await?
            }
            None => {}
        }
        let task_api = Arc::clone(api);
        let tenant = call.tenant;
        let produce = move |queue| read_all(task_api, tenant, opened, last, request, queue);
        Ok(updates(api.scope(call), produce))
    }
}

impl Watch for SubscribeRequest {
    type Response = WithEvents<SubscribeResponse>;

    async fn open(
        self: Arc<Self>,
        api: &Arc<Api>,
        call: Call,
    ) -> Result<Updates<Self::Response>, Refusal> {
        check_from(self.from, self.from_end, self.from_time)?;
        if !self.stream.is_empty() {
            check_stream(&self.stream)?;
        }
        check_filters("filters", &self.filters)?;
        check_last_position(self.last_position, &self.stream, self.from)?;
        let cluster_id = cluster_id(api, &self.cluster_id, &call).await?;
        let check = |view: &View| {
            let EventPosition { position, version, .. } = end(view, &self.stream)?;
            let last = if self.stream.is_empty() { position.value() } else { version };
            check_start(&self.stream, self.from, last)?;
            // The empty name stands for all streams, whose events are counted by position.
            check_start("", self.last_position.saturating_add(1), position.value())
        };
        if check(&api.node.view()).is_err() {
            // This node may be behind the one at which the client has read.
            check(&api.view(false, &call).await?)?;
        }
        let mut from = self.from;
        if let Some(time) = self.from_time {
            let view = api.view(false, &call).await?;
            let head = view.head().map_err(to_refusal)?;
            // Log time does not advance while the cluster is idle.
            check_past(time, head.time_of_day().max(api.node.time_of_day()))?;
            from = first_since(api, &call, view, self.stream.clone(), time).await?;
        }
        let view = if self.from_end || self.deletions {
            api.view(false, &call).await?
        } else {
            api.node.view()
        };
        let events = if self.from_end {
            end(&view, &self.stream)?
        } else if self.last_position > 0 {
            EventPosition {
                position: Position::new(self.last_position),
                is_reached: true,
                ..EventPosition::before(&self.stream, from)
            }
        } else {
            EventPosition::before(&self.stream, from)
        };
        let read_position =
            SubscriptionPosition { events, next_notice: first_notice(&view, &self, from)? };
        let source = Events::new(api.node.clone(), &self.stream, self.filters.clone());
        let cursor = Subscription::cursor(source, read_position, self.from_end);
        // Only the first response names the cluster.
        let cluster_id = Cell::new(cluster_id);
        let respond = move |update| subscribe_response(update, cluster_id.take());
        let registered = Update {
            items: Vec::new(),
            read_position,
            caught_up: true,
            fell_behind: false,
            fragment: false,
        };
        let opening = Vec::from_iter(self.from_end.then(|| respond(registered)));
        Ok(follow(api.scope(call), opening, cursor, respond))
    }
}

/// Checks that the stream of a read exists and still has its start. Returns its last version.
fn check_stream_read(
    view: &View,
    request: &ReadRequest,
    opened: EventPosition,
) -> Result<u64, Refusal> {
    if request.last_position > 0 {
        let version =
            if request.backwards { request.from.saturating_add(1) } else { request.from - 1 };
        let position = Position::new(request.last_position);
        check_not_erased(view, &request.stream, EventPosition { position, version, ..opened })?;
    }
    let bounds = bounds(view, &request.stream)?;
    if !bounds.exists {
        let message = format!("stream {:?} does not exist", request.stream);
        let refusal = refusal(Reason::StreamNotFound, message);
        return Err(refusal.with("stream", &request.stream));
    }
    bounds.start(&request.stream, request.from)?;
    Ok(bounds.last)
}

fn check_last_position(position: u64, stream: &str, from: u64) -> Result<(), Refusal> {
    if position > 0 && (stream.is_empty() || from == 0) {
        return Err(invalid("`last_position` needs `stream` and `from`"));
    }
    Ok(())
}

/// Ends a read whose stream was erased after it had this place, because its versions start again.
fn check_not_erased(view: &View, stream: &str, place: EventPosition) -> Result<(), Refusal> {
    if !place.is_erased(view, stream).map_err(to_refusal)? {
        return Ok(());
    }
    let message =
        format!("stream {stream:?} was erased during the read: discard its events, and read again");
    Err(refusal(Reason::StreamNotFound, message).with("stream", stream))
}

/// The number of the first notice for a subscription that starts at `from`; 0 if it wants none.
fn first_notice(view: &View, request: &SubscribeRequest, from: u64) -> Result<u64, Refusal> {
    if !request.deletions {
        let error = || invalid("`from_deletion` needs `deletions`; set both or neither");
        return if request.from_deletion == 0 { Ok(0) } else { Err(error()) };
    }
    let next = view.head().map_err(to_refusal)?.notices + 1;
    if request.from_deletion > next {
        let message = format!(
            "`from_deletion` {} is after the next notice, {next}; resume with the last \
             `next_deletion` of this cluster",
            request.from_deletion
        );
        return Err(refusal(Reason::FutureRevision, message).with("next_deletion", next));
    }
    let selected =
        Selection { stream: &request.stream, filters: &request.filters, backwards: false };
    // The read only checks that the notice is still retained.
    if request.from_deletion > 0 {
        return view
            .notices(&selected, request.from_deletion, 1)
            .map_err(to_refusal)
            .map(|_| request.from_deletion);
    }
    if from <= 1 {
        return Ok(next);
    }
    if request.stream.is_empty() {
        return view.first_notice_after(&selected, from - 1).map_err(to_refusal);
    }
    // If the event before the start is no longer retained, the subscriber may have missed any
    // notice.
    let of = Selection { stream: &request.stream, filters: &[], backwards: true };
    let before = page(view, &of, from - 1, 1)?.events;
    view.first_notice_after(&selected, before.first().map_or(0, |event| event.position))
        .map_err(to_refusal)
}

impl Read for ListStreamsRequest {
    fn run(&self, view: &View) -> Result<ListStreamsResponse, Refusal> {
        view.streams(self).map_err(to_refusal)
    }
}

impl Read for ListTopicsRequest {
    fn run(&self, view: &View) -> Result<ListTopicsResponse, Refusal> {
        view.list_topics(self).map_err(to_refusal)
    }
}

impl Read for quorate_proto::event::v1::GetTopicDefaultsRequest {
    fn run(&self, view: &View) -> Result<Self::Response, Refusal> {
        view.topic_defaults().map_err(to_refusal)
    }
}

impl Read for ListPrefixLimitsRequest {
    fn run(&self, view: &View) -> Result<ListPrefixLimitsResponse, Refusal> {
        view.prefix_limits(self).map_err(to_refusal)
    }
}

impl Read for quorate_proto::event::v1::DescribeErasureRequest {
    fn run(&self, view: &View) -> Result<Self::Response, Refusal> {
        let erasure = Some(view.erasure(self.erasure_id).map_err(to_refusal)?);
        Ok(quorate_proto::event::v1::DescribeErasureResponse { erasure })
    }
}

impl Read for DescribeStreamRequest {
    fn is_short(&self) -> bool {
        true
    }

    fn run(&self, view: &View) -> Result<DescribeStreamResponse, Refusal> {
        view.describe_stream(self).map_err(to_refusal)
    }
}

/// The version or position at which a reader begins that starts at a time.
async fn first_since(
    api: &Api,
    call: &Call,
    view: View,
    stream: String,
    time: prost_types::Timestamp,
) -> Result<u64, Refusal> {
    api.reads
        .run(call.tenant, view, move |view: &View| {
            view.first_since(&stream, time).map_err(to_refusal)
        })
        .await
}

/// The id of this cluster, unless a resumed subscription began at another one.
async fn cluster_id(api: &Api, expected: &str, call: &Call) -> Result<String, Refusal> {
    if api.cluster_id().is_none() {
        api.barrier(call.deadline).await?;
    }
    let id = api.cluster_id().map(|id| id.to_string()).unwrap_or_default();
    if expected.is_empty() || id == expected {
        return Ok(id);
    }
    // A state without an id after a barrier is that of a new or restored cluster, and so of another one.
    let message = "the subscription began at another cluster, or before a restore; subscribe again \
                   from a position that this cluster has";
    Err(refusal(Reason::WrongIdentity, message).with("cluster_id", id))
}

/// Reads events up to the current end, or backwards from there, at the speed of the reader. Each page uses a new view,
/// because a reader that stalls must not hold a view. If events are
/// deleted meanwhile, the read of a stream ends with an error. `opened` is the end when the read began.
async fn read_all(
    api: Arc<Api>,
    tenant: Tenant,
    opened: EventPosition,
    last: u64,
    request: ReadRequest,
    queue: Queue<WithEvents<ReadResponse>>,
) -> Result<(), Refusal> {
    let ReadRequest { stream, mut from, limit, filters, backwards, key, report_progress, .. } =
        request;
    if backwards {
        from = if from == 0 { last } else { from.min(last) };
    }
    let of = Arc::new((stream, filters));
    let mut left = if limit == 0 { u64::MAX } else { limit };
    while left > 0 && from <= last && (from > 0 || !backwards) {
        let Ok(permit) = queue.reserve_read().await else { return Ok(()) };
        let wanted = usize::try_from(left).unwrap_or(usize::MAX);
        // Events with other keys fill a page too.
        let count_max = if key.is_some() { READ_EVENTS_MAX } else { wanted.min(READ_EVENTS_MAX) };
        let selection = Arc::clone(&of);
        let start = from;
        let read = move |view: &View| {
            let (stream, filters) = &*selection;
            let page = page(view, &Selection { stream, filters, backwards }, start, count_max)?;
            // An event from before the read shows that the stream is still the same.
            let is_old = |event: &StoredEvent| event.position <= opened.position.value();
            if !stream.is_empty() && !page.events.first().is_some_and(is_old) {
                check_not_erased(view, stream, opened)?;
            }
            Ok(page)
        };
        let page = api.scan(tenant, None, read).await?;
        let EventPage { mut events, mut through, more, .. } = page;
        let has_key = |event: &StoredEvent| key.is_none() || event.key() == key.as_deref();
        events.retain(|event| order_in(&of.0, event) <= last && has_key(event));
        if let Some(omitted) = events.get(wanted).map(|event| order_in(&of.0, event)) {
            through = if backwards { omitted + 1 } else { omitted - 1 };
            events.truncate(wanted);
        }
        left = left.saturating_sub(events.len() as u64);
        if !events.is_empty() || report_progress {
            let through = report_progress.then_some(through.min(last));
            permit.send(WithEvents { events, rest: ReadResponse { through, events: Vec::new() } });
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
) -> Result<EventPage<StoredEvent>, Refusal> {
    // Backwards, events that are deleted meanwhile are simply the end.
    if !of.stream.is_empty() && !of.backwards {
        from = bounds(view, of.stream)?.start(of.stream, from)?;
    }
    view.stored_page(of, from, count_max, READ_BYTES).map_err(to_refusal)
}

/// An event's version if one stream is read, else its position.
const fn order_in(stream: &str, event: &StoredEvent) -> u64 {
    if stream.is_empty() { event.position } else { event.version }
}

/// The position after the last event.
fn end(view: &View, stream: &str) -> Result<EventPosition, Refusal> {
    let version = if stream.is_empty() { 0 } else { bounds(view, stream)?.last };
    Ok(EventPosition { position: head(view)?, version, at_first: false, is_reached: true })
}

fn head(view: &View) -> Result<Position, Refusal> {
    Ok(view.head().map_err(to_refusal)?.position)
}

fn bounds(view: &View, stream: &str) -> Result<StreamBounds, Refusal> {
    view.stream_bounds(stream).map_err(to_refusal)
}

fn subscribe_response(
    mut update: Update<Subscription>,
    cluster_id: String,
) -> WithEvents<SubscribeResponse> {
    let Delivered { events, notices } = update.items.pop().unwrap_or_default();
    let rest = SubscribeResponse {
        events: Vec::new(),
        position: update.read_position.events.position.value(),
        caught_up: update.caught_up,
        fell_behind: update.fell_behind,
        version: update.read_position.events.version,
        cluster_id,
        deletions: notices,
        next_deletion: update.read_position.next_notice,
    };
    WithEvents { events, rest }
}
