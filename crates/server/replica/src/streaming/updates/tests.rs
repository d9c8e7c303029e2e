//! The stream around a cursor: it is bounded, and ends for each of its reasons.

use tokio_stream::StreamExt as _;

use super::*;
use crate::streaming::cursor::tests::Numbers;
use quorate_net::{Budget, Resource};
use quorate_store::{Damage, StoreError};
use quorate_types::KeyRange;

const WAIT_TIMEOUT: Duration = Duration::from_secs(10);

fn scope() -> StreamScope {
    StreamScope {
        guard: None,
        drain: CancellationToken::new(),
        outages: Outages::default(),
        needs: Needs::Nothing,
        deadline: None,
        tenant: quorate_net::Tenant::UNLIMITED,
        permit: None,
        memory: None,
        metrics: Metrics::new(),
    }
}

/// A response: the items, the place, and whether it is a marker of the live end.
type Response = (Vec<u64>, u64, bool);

fn stream(
    scope: StreamScope,
    opening: Vec<Response>,
    cursor: Cursor<Numbers>,
) -> Updates<Response> {
    follow(scope, opening, cursor, |update| (update.items, update.read_position, update.caught_up))
}

async fn next(updates: &mut Updates<Response>) -> Result<Response, Refusal> {
    let next = tokio::time::timeout(WAIT_TIMEOUT, updates.next());
    next.await.expect("a response comes").expect("the stream continues")
}

async fn until(condition: impl Fn() -> bool) {
    let wait = async {
        while !condition() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, wait).await.expect("the condition comes about");
}

#[tokio::test]
async fn the_opening_comes_before_what_the_cursor_delivers() {
    let numbers = Numbers::new(2, 100);
    let mut updates = stream(scope(), vec![(vec![], 2, true)], numbers.caught_up(2));
    assert_eq!(next(&mut updates).await.unwrap(), (vec![], 2, true));
    numbers.append(1);
    assert_eq!(next(&mut updates).await.unwrap(), (vec![3], 3, false));
}

#[tokio::test]
async fn a_reader_that_does_not_read_costs_a_few_responses_and_blocks_no_other() {
    let numbers = Numbers::new(10_000, 4);
    let mut updates = stream(scope(), Vec::new(), numbers.catching_up(0));
    until(|| numbers.reads().0 == QUEUED_RESPONSES_MAX).await;
    for _ in 0..1_000 {
        numbers.append(1);
        tokio::task::yield_now().await;
    }
    assert_eq!(numbers.reads(), (QUEUED_RESPONSES_MAX, 0), "nothing is read without room for it");
    let mut expected = 1;
    while expected <= 11_000 {
        for item in next(&mut updates).await.unwrap().0 {
            assert_eq!(item, expected);
            expected += 1;
        }
    }
}

#[tokio::test]
async fn draining_ends_the_stream_after_what_was_produced() {
    let numbers = Numbers::new(35, 4);
    let scope = scope();
    let drain = scope.drain.clone();
    let mut updates = stream(scope, Vec::new(), numbers.catching_up(0));
    until(|| updates.queue.len() == QUEUED_RESPONSES_MAX).await;
    drain.cancel();
    assert_eq!(next(&mut updates).await.unwrap().1, 10);
    assert_eq!(next(&mut updates).await.unwrap().1, 20);
    let end = next(&mut updates).await.unwrap_err();
    assert_eq!(end.reason(), Reason::Draining);
    assert!(updates.next().await.is_none(), "the end is reported once");
}

#[tokio::test]
async fn the_deadline_ends_the_stream() {
    let deadline = Some(Instant::now() + Duration::from_millis(30));
    let numbers = Numbers::new(0, 4);
    let mut updates = stream(StreamScope { deadline, ..scope() }, Vec::new(), numbers.caught_up(0));
    let end = next(&mut updates).await.unwrap_err();
    assert_eq!(end.reason(), Reason::DeadlineExceeded);
    assert!(Some(Instant::now()) >= deadline, "not before its time");
}

#[tokio::test]
async fn a_caller_that_left_frees_its_place() {
    let places = Budget::new(Resource::Open, 1);
    let permit = Some(Arc::new(places.of(None).take(1).unwrap()));
    let numbers = Numbers::new(0, 4);
    let updates = stream(StreamScope { permit, ..scope() }, Vec::new(), numbers.caught_up(0));
    assert_eq!(places.taken(), 1);
    drop(updates);
    until(|| places.taken() == 0).await;
}

#[tokio::test(start_paused = true)]
async fn a_stream_without_memory_ends_with_a_reason_but_not_for_its_own_slow_reader() {
    // A connection's share is one read.
    let quota = Budget::new(Resource::Queued, 1 << 20);
    let memory = Some(quota.of(Some(&quorate_net::Caller::default())));
    let mut updates = updates(StreamScope { memory, ..scope() }, async |queue: Queue<Response>| {
        while let Ok(slot) = queue.reserve_read().await {
            slot.send((Vec::new(), 1, false));
        }
        Ok(())
    });
    for _ in 0..3 {
        tokio::time::sleep_until(Instant::now() + Duration::from_secs(100)).await;
        next(&mut updates).await.expect("a slow reader loses only time");
    }
    let _others = quota.of(None).count(2 << 20);
    let end = loop {
        if let Err(end) = next(&mut updates).await {
            break end;
        }
    };
    assert_eq!((end.reason(), &*end.metadata["stream"]), (Reason::Overloaded, "ended"));
}

#[tokio::test]
async fn a_producers_own_end_ends_the_stream() {
    let mut updates = updates(scope(), async |queue: Queue<Response>| {
        queue.send((vec![1], 1, false)).await.unwrap();
        Ok(())
    });
    assert_eq!(next(&mut updates).await.unwrap().1, 1);
    assert!(updates.next().await.is_none());
}

#[tokio::test]
async fn a_producer_that_dies_is_an_error_and_not_an_end() {
    let mut updates = updates(scope(), async |_queue: Queue<Response>| panic!("on purpose"));
    assert_eq!(next(&mut updates).await.unwrap_err().reason(), Reason::Internal);
}

/// Permissions that are damaged until a repair ends with this verdict.
#[derive(Debug)]
struct Damaged(Result<(), Refusal>);

impl Guard for Damaged {
    fn check(&self) -> Result<(), Refusal> {
        let damage = Damage { range: KeyRange::prefix(b"\x90"), reason: String::new() };
        Err(crate::to_refusal(StoreError::from(damage)))
    }

    fn check_intact(&self) -> Pin<Box<dyn Future<Output = Result<(), Refusal>> + Send + '_>> {
        Box::pin(async { self.0.clone() })
    }

    fn denied(&self) -> Pin<Box<dyn Future<Output = Refusal> + Send + '_>> {
        Box::pin(core::future::pending())
    }
}

#[tokio::test]
async fn a_response_waits_for_the_repair_of_its_permissions_and_obeys_them() {
    let denial = refusal(Reason::PermissionDenied, "revoked");
    for (verdict, expected) in
        [(Ok(()), vec![Ok(1), Ok(2)]), (Err(denial.clone()), vec![Err(denial)])]
    {
        let scope = StreamScope { guard: Some(Arc::new(Damaged(verdict))), ..scope() };
        let responses = updates(scope, async |queue: Queue<u8>| {
            for response in [1, 2] {
                let _denied = queue.send(response).await;
            }
            Ok(())
        });
        assert_eq!(responses.collect::<Vec<_>>().await, expected);
    }
}

/// A source where everything passes by and nothing concerns the reader.
mod unconcerned {
    use tokio::sync::watch;

    use super::*;
    use crate::{FeedHead, streaming::steps::Piece};
    use quorate_state_machine::Error;
    use quorate_types::Revision;

    #[derive(Clone)]
    struct Nothing(watch::Receiver<FeedHead>);

    impl Source for Nothing {
        type Item = u64;
        type Position = u64;
        const KIND: quorate_metrics::ReaderKind = quorate_metrics::ReaderKind::Changes;

        fn number(read_position: u64) -> u64 {
            read_position
        }

        fn history(&self, after: u64) -> Result<Piece<Self>, Error> {
            Ok(Piece { items: Vec::new(), read_position: after, more: false })
        }

        fn live(&self, _after: u64) -> Option<Piece<Self>> {
            let read_position = self.0.borrow().revision.value();
            Some(Piece { items: Vec::new(), read_position, more: false })
        }

        fn is_behind(&self, read_position: u64, head: &FeedHead) -> bool {
            read_position < head.revision.value()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_demanded_position_is_reported_once_and_not_before_it_is_reached() {
        let ((sender, head), demand) = (watch::channel(FeedHead::default()), watch::Sender::new(0));
        let advance = |to| sender.send_modify(|head| head.revision = Revision::new(to));
        let cursor =
            Cursor::caught_up(Nothing(head.clone()), head, 0).on_demand(demand.subscribe());
        let mut updates = follow(scope(), Vec::new(), cursor, |update| update.read_position);
        let mut reported = async || {
            let next = tokio::time::timeout(PROGRESS_INTERVAL / 10, updates.next()).await;
            next.ok().map(|next| next.unwrap().unwrap())
        };
        advance(3);
        assert_eq!(reported().await, None);
        demand.send_replace(3);
        assert_eq!((reported().await, reported().await), (Some(3), None));
        demand.send_replace(5);
        advance(4);
        assert_eq!(reported().await, None);
        advance(6);
        assert_eq!(reported().await, Some(6));
    }

    #[tokio::test]
    async fn a_reader_that_nothing_concerns_receives_its_position() {
        let (sender, head) = watch::channel(FeedHead::default());
        let cursor = Cursor::caught_up(Nothing(head.clone()), head, 0);
        let respond = |update: Update<_>| (update.items, update.read_position, false);
        let pace = Duration::from_millis(5);
        let mut updates = updates(scope(), async move |queue: Queue<Response>| {
            deliver_paced(&queue, cursor, respond, &Metrics::new(), pace).await
        });
        let quiet = tokio::time::timeout(4 * pace, updates.next()).await;
        assert!(quiet.is_err(), "nothing changed, so nothing is sent");
        sender.send_replace(FeedHead { revision: Revision::new(7), ..FeedHead::default() });
        assert_eq!(next(&mut updates).await.unwrap(), (vec![], 7, false));
    }
}
