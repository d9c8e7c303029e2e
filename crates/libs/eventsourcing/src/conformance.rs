//! Tests that any [`Store`] must pass.

use std::{future::Future, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, future::join_all};
use quorate_proto::event::v1::{
    AppendCondition, AppendRequest, AppendResponse, Event, EventFilter, ReadRequest, RecordedEvent,
    SubscribeRequest, append_request::Expected,
};
use uuid::Uuid;

use crate::{Store, StoreError};

/// How long a subscription may take for an event.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Checks the guarantees of a store. It may contain events: the streams, types and tags are new ones.
///
/// # Panics
/// If the store violates a guarantee.
///
/// ```
/// # #[tokio::main]
/// # async fn main() {
/// use quorate_eventsourcing::{MemoryStore, conformance};
///
/// conformance::check(MemoryStore::new()).await;
/// # }
/// ```
pub async fn check(store: impl Store) {
    let store: Arc<dyn Store> = Arc::new(store);
    let tests = || Test { store: Arc::clone(&store), name: Uuid::new_v4().simple().to_string() };
    tests().events_are_read_as_they_were_appended().await;
    tests().an_append_has_all_events_or_none().await;
    tests().one_of_several_appends_with_the_same_version_succeeds().await;
    tests().a_condition_selects_by_type_tags_and_position().await;
    tests().a_subscription_delivers_each_event_once_and_in_order().await;
    tests().a_snapshot_replaces_only_the_expected_one().await;
    tests().a_stream_is_listed_and_described_with_its_versions().await;
}

struct Test {
    store: Arc<dyn Store>,
    /// A name that no other test uses.
    name: String,
}

impl Test {
    fn event(&self, kind: &str, tags: &[&str]) -> Event {
        Event {
            r#type: format!("{kind}-{}", self.name),
            data: Some(Bytes::from_static(b"{}")),
            tags: tags.iter().map(|tag| format!("{tag}-{}", self.name)).collect(),
            ..Event::default()
        }
    }

    fn filter(&self, kinds: &[&str], tags: &[&str]) -> EventFilter {
        let named = |names: &[&str]| names.iter().map(|n| format!("{n}-{}", self.name)).collect();
        EventFilter { types: named(kinds), tags: named(tags), ..EventFilter::default() }
    }

    async fn append(
        &self,
        events: Vec<Event>,
        expected: Option<u64>,
        condition: Option<AppendCondition>,
    ) -> Result<AppendResponse, StoreError> {
        let request = AppendRequest {
            stream: self.name.clone(),
            events,
            expected: expected.map(Expected::ExpectedVersion),
            condition,
            ..AppendRequest::default()
        };
        self.store.append(request).await
    }

    async fn read(&self, from: u64) -> Vec<RecordedEvent> {
        let request = ReadRequest { stream: self.name.clone(), from, ..ReadRequest::default() };
        let mut batches = self.store.read(request);
        let mut events = Vec::new();
        while let Some(batch) = batches.next().await {
            events.extend(batch.expect("the events can be read"));
        }
        events
    }

    async fn events_are_read_as_they_were_appended(self) {
        assert_eq!(self.read(1).await, [], "a stream that does not exist has no events");
        let without_data = Event { data: None, ..self.event("a", &[]) };
        let mut full = self.event("b", &["x", "y"]);
        full.metadata.insert("actor".into(), "Ada".into());
        full.content_type = "application/json".into();
        let appended = self.append(vec![without_data, full.clone()], Some(0), None).await;
        let appended = appended.expect("the stream does not exist");

        let events = self.read(1).await;
        let [first, second] = events.as_slice() else { panic!("not two events: {events:?}") };
        assert_eq!((first.version, &first.data), (1, &None), "absent data stays absent");
        assert!(first.position < second.position && first.record_time.is_some());
        assert_eq!(second.position, appended.last_position);
        assert!(self.store.last_position().await.expect("it can be read") >= second.position);
        assert_eq!((&second.r#type, &second.data), (&full.r#type, &full.data));
        assert_eq!((&second.tags, &second.metadata), (&full.tags, &full.metadata));
        assert_eq!(second.content_type, full.content_type);
        assert_eq!(self.read(2).await, events[1..], "a read can begin later");
    }

    async fn an_append_has_all_events_or_none(self) {
        let two = || vec![self.event("a", &[]), self.event("b", &[])];
        conflict(self.append(two(), Some(1), None)).await;
        assert_eq!(self.read(1).await, [], "a refused append has no effect");
        self.append(two(), Some(0), None).await.expect("the stream does not exist");
        conflict(self.append(two(), Some(0), None)).await;
        conflict(self.append(two(), Some(1), None)).await;
        self.append(two(), Some(2), None).await.expect("this is the version");
        assert_eq!(self.read(1).await.len(), 4);
    }

    async fn one_of_several_appends_with_the_same_version_succeeds(self) {
        let attempts = (0..8).map(|_| self.append(vec![self.event("a", &[])], Some(0), None));
        let outcomes = join_all(attempts).await;
        assert_eq!(outcomes.iter().filter(|outcome| outcome.is_ok()).count(), 1);
        assert_eq!(self.read(1).await.len(), 1);
    }

    async fn a_condition_selects_by_type_tags_and_position(self) {
        let unless = |kinds: &[&str], tags: &[&str], after| {
            let none_match = vec![self.filter(kinds, tags)];
            self.append(
                vec![self.event("a", &["x", "y"])],
                None,
                Some(AppendCondition { none_match, after }),
            )
        };
        let first = unless(&["a"], &["x"], 0).await.expect("there is no such event").last_position;
        conflict(unless(&["a"], &[], 0)).await;
        conflict(unless(&["b", "a"], &["x", "y"], 0)).await;
        conflict(unless(&[], &["y"], first - 1)).await;
        unless(&["b"], &["x"], 0).await.expect("no event has this type");
        unless(&["a"], &["x", "z"], 0).await.expect("no event has both tags");
        assert_eq!(self.read(1).await.len(), 3);
        let last = self.read(1).await.last().map_or(0, |event| event.position);
        unless(&["a"], &["x"], last).await.expect("no event is newer");
    }

    async fn a_subscription_delivers_each_event_once_and_in_order(self) {
        let append = || async {
            let events = vec![self.event("a", &[]), self.event("b", &[])];
            self.append(events, None, None).await.expect("there is no condition")
        };
        let first = append().await;
        let request = SubscribeRequest {
            from: first.first_position,
            filters: vec![self.filter(&["b"], &[])],
            ..SubscribeRequest::default()
        };
        let mut batches = self.store.subscribe(request);
        let mut versions = Vec::new();
        let mut position = 0;
        let mut caught_up = false;
        while !(caught_up && versions.len() == 4) {
            let next = tokio::time::timeout(WAIT_TIMEOUT, batches.next()).await;
            let batch = next.expect("in time").expect("it has no end").expect("it does not fail");
            versions.extend(batch.events.iter().map(|event| event.version));
            assert!(batch.position >= position, "the position never decreases");
            position = batch.position;
            if batch.caught_up && !caught_up {
                caught_up = true;
                assert_eq!(versions, [2], "existing events are first");
                for _ in 0..3 {
                    append().await;
                }
            }
        }
        assert_eq!(versions, [2, 4, 6, 8]);
    }

    async fn a_snapshot_replaces_only_the_expected_one(self) {
        let snapshot = || self.store.snapshot(&self.name);
        assert_eq!(snapshot().await.expect("it can be read"), None);
        let first = Some("first");
        let late = "late";
        for (value, old) in [("first", None), (late, None), ("second", first), (late, first)] {
            let saved =
                self.store.save_snapshot(&self.name, value.into(), old.map(Into::into)).await;
            assert_eq!(saved.expect("it can be saved"), value != late);
        }
        assert_eq!(snapshot().await.expect("it can be read").as_deref(), Some(&b"second"[..]));
    }

    async fn a_stream_is_listed_and_described_with_its_versions(self) {
        let describe = async || self.store.describe(&self.name).await.expect("it can be read");
        assert_eq!(describe().await, None);
        let identity = self.store.identity().await.expect("it can be read");
        let events = vec![self.event("a", &[]), self.event("a", &[])];
        let last = self.append(events, None, None).await.expect("it is possible").last_position;

        let stream = describe().await.expect("it exists");
        assert_eq!((stream.first_version, stream.version, stream.last_position), (1, 2, last));
        assert!(stream.name == self.name && stream.create_time.is_some() && !stream.deleted);
        let listed = self.store.streams(&self.name).try_concat().await.expect("it can be read");
        assert_eq!(listed, [stream]);
        assert_eq!(self.store.deletions(&self.name, last).await.expect("it can be read"), []);
        assert!(!identity.is_empty());
        assert_eq!(self.store.identity().await.expect("it can be read"), identity);

        let filters = vec![self.filter(&["a"], &[])];
        let request =
            ReadRequest { from: last, filters, limit: 1, backwards: true, ..Default::default() };
        let read = self.store.read(request).try_concat().await.expect("it can be read");
        assert_eq!(read, self.read(2).await, "a read can go backwards and has a limit");
    }
}

async fn conflict(append: impl Future<Output = Result<AppendResponse, StoreError>>) {
    let outcome = append.await;
    assert!(matches!(outcome, Err(StoreError::Conflict(_))), "not a conflict: {outcome:?}");
}
