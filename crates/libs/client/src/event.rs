//! Event streams: append, read, subscribe.

#[cfg(feature = "serde")]
pub mod cloudevents;

use crate::{
    Client, Error, Resuming,
    call::{
        RESPONSE_BYTES_MAX,
        resume::{Disposition, Opened, Resume},
    },
};
use quorate_balance::Picked;
use quorate_proto::{
    command::v1::Reason,
    event::v1::{
        AppendRequest, AppendResponse, DeleteStreamRequest, DeleteStreamResponse,
        DescribeErasureRequest, DescribeErasureResponse, DescribeStreamRequest,
        DescribeStreamResponse, EraseStreamRequest, EraseStreamResponse, GetTopicDefaultsRequest,
        GetTopicDefaultsResponse, ListPrefixLimitsRequest, ListPrefixLimitsResponse,
        ListStreamsRequest, ListStreamsResponse, ListTopicsRequest, ListTopicsResponse,
        ReadRequest, ReadResponse, RecordedEvent, RedactEventRequest, RedactEventResponse,
        SetPrefixLimitsRequest, SetPrefixLimitsResponse, SetStreamLimitsRequest,
        SetStreamLimitsResponse, SetTopicDefaultsRequest, SetTopicDefaultsResponse,
        SubscribeRequest, SubscribeResponse, TrimStreamRequest, TrimStreamResponse,
        event_service_client::EventServiceClient,
    },
};

/// A read that continues after its last event when its connection breaks.
pub type EventRead = Resuming<ReadRequest>;

/// A subscription that continues after its last event when its connection breaks.
pub type EventSubscription = Resuming<SubscribeRequest>;

/// The event streams of a cluster.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), quorate_client::Error> {
/// # let cluster = quorate::testing::Cluster::start(1).await;
/// # let client = cluster.client();
/// use quorate_client::{Append, EventsOf};
///
/// let events = client.events();
/// events.append(Append::to("orders").event("Created", "{}")).await?;
///
/// let mut subscription = events.subscribe(EventsOf::stream("orders")).await?;
/// let first = subscription.next().await?.expect("a subscription has no end");
/// assert_eq!((first.events[0].version, first.events[0].r#type.as_str()), (1, "Created"));
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Events {
    client: Client,
}

impl Client {
    /// Event streams.
    #[must_use]
    pub fn events(&self) -> Events {
        Events { client: self.clone() }
    }
}

impl Events {
    /// Appends events to one or several streams atomically.
    ///
    /// Not cancel-safe: if dropped, the change may or may not take effect, but never twice.
    ///
    /// # Errors
    /// ABORTED if a stream does not have its expected version, or if an event matches the
    /// condition; ALREADY_EXISTS if only some of
    /// the ids exist in it; DEADLINE_EXCEEDED with an unknown outcome; UNAVAILABLE if nothing was
    /// proposed.
    pub async fn append(&self, request: impl Into<AppendRequest>) -> Result<AppendResponse, Error> {
        self.client.call::<AppendRequest>(request.into()).await
    }

    /// Reads the existing events. Connects at the first [`Resuming::next`].
    pub fn read(&self, request: impl Into<ReadRequest>) -> EventRead {
        Resuming::new(self.client.clone(), request.into())
    }

    /// Reads from the newest event, or from the given version or position, down to the first one that
    /// is retained when the read gets there.
    pub fn read_backwards(&self, request: impl Into<ReadRequest>) -> EventRead {
        self.read(ReadRequest { backwards: true, ..request.into() })
    }

    /// Subscribes: first the existing events, then each new one. With `from_end`, the start
    /// position is determined before this returns, so that all later events are delivered even if
    /// the connection breaks.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// Only with `from_end`: if no node responded in time.
    pub async fn subscribe(
        &self,
        request: impl Into<SubscribeRequest>,
    ) -> Result<EventSubscription, Error> {
        let mut request = request.into();
        if request.from_end && request.deletions {
            // Only the first response of a subscription has the ends of both events and notices.
            let first = Resuming::new(self.client.clone(), request.clone()).next().await?;
            request.advance(&mut first.unwrap_or_default());
        } else if request.from_end {
            request.from = self.end_of(&request.stream).await? + 1;
        }
        let cluster = if request.from_end { self.client.history.latest() } else { None };
        request.from_end = false;
        Ok(Resuming::new(self.client.clone(), request).starting_in(cluster))
    }

    /// Lists one page of the streams.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// UNAVAILABLE or DEADLINE_EXCEEDED if no node responded.
    pub async fn list_streams(
        &self,
        request: ListStreamsRequest,
    ) -> Result<ListStreamsResponse, Error> {
        self.client.call(request).await
    }

    /// Lists one page of the topics that Kafka's clients have created.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// As [`Events::list_streams`].
    pub async fn list_topics(
        &self,
        request: ListTopicsRequest,
    ) -> Result<ListTopicsResponse, Error> {
        self.client.call(request).await
    }

    /// Describes a stream and its limits, even if it was deleted.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// NOT_FOUND if it never existed; UNAVAILABLE or DEADLINE_EXCEEDED if no node responded.
    pub async fn describe_stream(
        &self,
        request: DescribeStreamRequest,
    ) -> Result<DescribeStreamResponse, Error> {
        self.client.call(request).await
    }

    /// Sets the retention limits of a stream; an unset limit stays unchanged, 0 removes it.
    ///
    /// Not cancel-safe: if dropped, the change may or may not take effect, but never twice.
    ///
    /// # Errors
    /// INVALID_ARGUMENT if no limit is set; DEADLINE_EXCEEDED with an unknown outcome; UNAVAILABLE
    /// if nothing was proposed.
    pub async fn set_stream_limits(
        &self,
        request: SetStreamLimitsRequest,
    ) -> Result<SetStreamLimitsResponse, Error> {
        self.client.call(request).await
    }

    /// Sets the retention limits of each existing and future stream with a prefix, unless it has limits
    /// of its own or a longer prefix has some. An unset limit stays unchanged, 0 removes it.
    ///
    /// Not cancel-safe: if dropped, the change may or may not take effect, but never twice.
    ///
    /// # Errors
    /// INVALID_ARGUMENT if 1,000 other prefixes have limits; otherwise as
    /// [`Events::set_stream_limits`].
    pub async fn set_prefix_limits(
        &self,
        request: SetPrefixLimitsRequest,
    ) -> Result<SetPrefixLimitsResponse, Error> {
        self.client.call(request).await
    }

    /// Lists the prefixes that have limits.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// UNAVAILABLE or DEADLINE_EXCEEDED if no node responded.
    pub async fn list_prefix_limits(
        &self,
        request: ListPrefixLimitsRequest,
    ) -> Result<ListPrefixLimitsResponse, Error> {
        self.client.call(request).await
    }

    /// Changes the cluster's settings for the topics of Kafka's protocol, and returns all of them.
    ///
    /// Not cancel-safe: if dropped, the change may or may not take effect, but never twice.
    ///
    /// # Errors
    /// INVALID_ARGUMENT for an unknown name or a wrong value; DEADLINE_EXCEEDED with an unknown outcome;
    /// UNAVAILABLE if nothing was proposed.
    pub async fn set_topic_defaults(
        &self,
        request: SetTopicDefaultsRequest,
    ) -> Result<SetTopicDefaultsResponse, Error> {
        self.client.call(request).await
    }

    /// Returns the cluster's settings for the topics of Kafka's protocol.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// UNAVAILABLE or DEADLINE_EXCEEDED if no node responded.
    pub async fn topic_defaults(&self) -> Result<GetTopicDefaultsResponse, Error> {
        self.client.call(GetTopicDefaultsRequest::default()).await
    }

    /// Deletes a stream's events before a given version or position.
    ///
    /// Not cancel-safe: if dropped, the change may or may not take effect, but never twice.
    ///
    /// # Errors
    /// NOT_FOUND if the stream does not exist; OUT_OF_RANGE if the boundary is beyond its next
    /// event; DEADLINE_EXCEEDED with an unknown outcome; UNAVAILABLE if nothing was proposed.
    pub async fn trim_stream(
        &self,
        request: TrimStreamRequest,
    ) -> Result<TrimStreamResponse, Error> {
        self.client.call(request).await
    }

    /// Deletes all events of a stream, and its limits.
    ///
    /// Not cancel-safe: if dropped, the change may or may not take effect, but never twice.
    ///
    /// # Errors
    /// NOT_FOUND if the stream does not exist; ABORTED if it does not have the expected version;
    /// DEADLINE_EXCEEDED with an unknown outcome; UNAVAILABLE if nothing was proposed.
    pub async fn delete_stream(
        &self,
        request: DeleteStreamRequest,
    ) -> Result<DeleteStreamResponse, Error> {
        self.client.call(request).await
    }

    /// Removes the data, metadata and headers of one event. [`Events::erase_stream`] then removes them
    /// from the disks.
    ///
    /// Not cancel-safe: if dropped, the change may or may not take effect, but never twice.
    ///
    /// # Errors
    /// NOT_FOUND if the stream does not retain the event; DEADLINE_EXCEEDED with an unknown outcome;
    /// UNAVAILABLE if nothing was proposed.
    pub async fn redact_event(
        &self,
        request: RedactEventRequest,
    ) -> Result<RedactEventResponse, Error> {
        self.client.call(request).await
    }

    /// Starts to remove from the files of all members what a stream no longer retains, and its name if
    /// it is deleted. [`Events::describe_erasure`] reports the end.
    ///
    /// Not cancel-safe: if dropped, the change may or may not take effect, but never twice.
    ///
    /// # Errors
    /// NOT_FOUND if the stream never existed; FAILED_PRECONDITION if it is being erased, or too many are;
    /// DEADLINE_EXCEEDED with an unknown outcome; UNAVAILABLE if nothing was proposed.
    pub async fn erase_stream(
        &self,
        request: EraseStreamRequest,
    ) -> Result<EraseStreamResponse, Error> {
        self.client.call(request).await
    }

    /// Reports the progress of an erasure, the members that it waits for, and what it leaves alone.
    ///
    /// Cancel-safe.
    ///
    /// # Errors
    /// NOT_FOUND if it is not among the last 1,000; UNAVAILABLE or DEADLINE_EXCEEDED if no node responded.
    pub async fn describe_erasure(
        &self,
        request: DescribeErasureRequest,
    ) -> Result<DescribeErasureResponse, Error> {
        self.client.call(request).await
    }

    /// The version of a stream's last event, or the position of the last event of all streams.
    async fn end_of(&self, stream: &str) -> Result<u64, Error> {
        if stream.is_empty() {
            let request = ListStreamsRequest { page_size: 1, ..Default::default() };
            return Ok(self.list_streams(request).await?.last_position);
        }
        let request = DescribeStreamRequest { stream: stream.to_owned(), stale: false };
        match self.describe_stream(request).await {
            Ok(response) => Ok(response.stream.map_or(0, |stream| stream.version)),
            Err(error) if error.reason() == Some(Reason::StreamNotFound) => Ok(0),
            Err(error) => Err(error),
        }
    }
}

fn stub(node: Picked) -> EventServiceClient<Picked> {
    EventServiceClient::new(node).max_decoding_message_size(RESPONSE_BYTES_MAX)
}

impl Resume for ReadRequest {
    type Response = ReadResponse;

    const ENDS: bool = true;

    async fn open(self, node: Picked) -> Opened<ReadResponse> {
        stub(node).read(self).await
    }

    fn is_complete(&self, refusal: &Error) -> bool {
        self.backwards && refusal.reason() == Some(crate::Reason::Trimmed)
    }

    fn advance(&mut self, response: &mut ReadResponse) -> Disposition {
        if let Some(next) = after(&self.stream, &response.events) {
            self.from = if self.backwards { next - 2 } else { next };
            self.from_time = None;
            if !self.stream.is_empty() {
                self.last_position = response.events.last().map_or(0, |event| event.position);
            }
            if self.from == 0 {
                return Disposition::Last;
            }
        }
        if self.limit > 0 {
            let delivered = u64::try_from(response.events.len()).unwrap_or(u64::MAX);
            self.limit = self.limit.saturating_sub(delivered);
            if self.limit == 0 {
                return Disposition::Last;
            }
        }
        Disposition::Deliver
    }
}

impl Resume for SubscribeRequest {
    type Response = SubscribeResponse;

    async fn open(self, node: Picked) -> Opened<SubscribeResponse> {
        stub(node).subscribe(self).await
    }

    fn advance(&mut self, response: &mut SubscribeResponse) -> Disposition {
        if !response.cluster_id.is_empty() {
            self.cluster_id.clone_from(&response.cluster_id);
        }
        self.from_deletion = self.from_deletion.max(response.next_deletion);
        // A reader that has reached the end of a stream has a position in it, even without events.
        let passed = if self.stream.is_empty() { response.position } else { response.version };
        let reached = passed > 0 || (response.caught_up && !self.stream.is_empty());
        let passed = if reached { Some(passed + 1) } else { after(&self.stream, &response.events) };
        if let Some(next) = passed {
            if !self.stream.is_empty() && (response.caught_up || !response.events.is_empty()) {
                let last = response.events.last().map_or(0, |event| event.position);
                self.last_position = response.position.max(last);
            } else if next > self.from {
                // A filter has passed over events whose positions are not known.
                self.last_position = 0;
            }
            self.from = self.from.max(next);
            self.from_time = None;
        }
        Disposition::Deliver
    }
}

/// Where to continue after these events.
fn after(stream: &str, events: &[RecordedEvent]) -> Option<u64> {
    let last = events.last()?;
    Some(1 + if stream.is_empty() { last.position } else { last.version })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(version: u64, position: u64) -> RecordedEvent {
        RecordedEvent { version, position, ..Default::default() }
    }

    #[test]
    fn a_read_continues_behind_the_last_event_and_ends_at_its_limit() {
        let mut read = ReadRequest { stream: "s".to_owned(), limit: 3, ..Default::default() };
        let mut two = ReadResponse { events: vec![event(1, 10), event(2, 14)], through: None };
        assert_eq!(read.advance(&mut two), Disposition::Deliver);
        assert_eq!((read.from, read.limit, read.last_position), (3, 1, 14));
        let mut third = ReadResponse { events: vec![event(3, 15)], through: None };
        assert_eq!(read.advance(&mut third), Disposition::Last);
    }

    #[test]
    fn a_start_at_a_time_continues_by_number() {
        let (from_time, events) = (Some(prost_types::Timestamp::default()), vec![event(2, 14)]);
        let mut read = ReadRequest { from_time, ..Default::default() };
        read.advance(&mut ReadResponse { events: events.clone(), through: None });
        assert_eq!((read.from, read.from_time), (15, None));
        let mut subscription = SubscribeRequest { from_time, ..Default::default() };
        subscription.advance(&mut SubscribeResponse::default());
        assert_eq!(subscription.from_time, from_time);
        subscription.advance(&mut SubscribeResponse { events, position: 14, ..Default::default() });
        assert_eq!((subscription.from, subscription.from_time), (15, None));
    }

    #[test]
    fn a_read_backwards_continues_before_the_last_event_and_ends_at_the_first() {
        let mut read = ReadRequest { backwards: true, ..Default::default() };
        assert_eq!(
            read.advance(&mut ReadResponse {
                events: vec![event(3, 9), event(2, 4)],
                through: None
            }),
            Disposition::Deliver
        );
        assert_eq!(read.from, 3);
        assert_eq!(
            read.advance(&mut ReadResponse { events: vec![event(1, 1)], through: None }),
            Disposition::Last
        );
    }

    #[test]
    fn a_subscription_to_all_streams_goes_by_position_and_one_to_a_stream_by_version() {
        let response =
            SubscribeResponse { events: vec![event(2, 14)], position: 20, ..Default::default() };
        let mut all = SubscribeRequest::default();
        all.advance(&mut response.clone());
        assert_eq!(all.from, 21);
        let mut one = SubscribeRequest { stream: "s".to_owned(), ..Default::default() };
        one.advance(&mut response.clone());
        assert_eq!((one.from, one.last_position, all.last_position), (3, 20, 0));
        let marker =
            SubscribeResponse { caught_up: true, position: 30, version: 2, ..Default::default() };
        one.advance(&mut marker.clone());
        assert_eq!(one.from, 3, "of a stream its version counts, not the position");
        one.advance(&mut SubscribeResponse { next_deletion: 4, ..marker.clone() });
        assert_eq!(one.from_deletion, 4);
        let mut none = SubscribeRequest { stream: "t".to_owned(), ..Default::default() };
        none.advance(&mut SubscribeResponse { version: 0, ..marker });
        assert_eq!(none.from, 1, "its first event is waited for, and missed by no reader");
    }
}
