//! Why a projector stops, and how it continues.

use super::{Account, Flaky};
use crate::{
    BoxError, Filter, Gap, MemoryStore, MemoryView, Projection, ProjectionError, Projector,
    Recorded, RecordedEvent, RunStatus, Selection, pb::SubscribeResponse,
};

/// Counts events without decoding them, and panics on a deposit of 13.
struct Count(Selection);

impl Projection<u64> for Count {
    const NAME: &'static str = "count";

    fn events(&self) -> Selection {
        self.0.clone()
    }

    async fn apply(&self, count: &mut u64, event: &Recorded) -> Result<(), BoxError> {
        *count += 1;
        assert_ne!(event.record().data.as_deref(), Some(&b"13"[..]), "planted");
        Ok(())
    }
}

#[tokio::test]
async fn a_projection_stops_at_an_unknown_type_unless_it_ignores_it() {
    let (store, view) = (Flaky::default(), MemoryView::<u64>::default());
    store.add("account-a", "Opened", "", &[]).await;
    store.add("account-a", "FeeCharged", "30", &[]).await;
    store.add("account-a", "Deposited", "1", &[]).await;
    let projector = |selection| Projector::new(store.clone(), view.clone(), Count(selection));

    let old = projector(Selection::of::<Account>().ignore::<Account>("Closed"));
    let ProjectionError::UnknownType(unknown) = old.run().await else { panic!("another error") };
    assert_eq!((unknown.kind.as_str(), unknown.position, *view.read()), ("FeeCharged", 2, 1));
    assert!(old.status().check().is_err_and(|reason| reason.to_string().contains("FeeCharged")));
    assert!(view.read_at(3).await.is_err_and(|error| error.to_string().contains("FeeCharged")));
    assert_eq!(*view.read_at(1).await.expect("the view has it"), 1);

    let ignoring = projector(Selection::of::<Account>().ignore::<Account>("FeeCharged"));
    assert_eq!((ignoring.catch_up().await.expect("it is declared"), *view.read()), (3, 2));
}

#[tokio::test]
async fn a_parked_event_is_recorded_and_passed_over_also_by_a_new_view() {
    let store = Flaky::default();
    for (kind, data) in [("Deposited", "1"), ("Deposited", "13"), ("Odd", ""), ("Deposited", "2")] {
        store.add("account-a", kind, data, &[]).await;
    }
    let projector = |view: &MemoryView<u64>| {
        Projector::new(store.clone(), view.clone(), Count(Selection::of::<Account>()))
    };
    let view = MemoryView::default();
    let (first, status) = (projector(&view), RunStatus::default());
    assert_eq!(status.check(), Err(crate::Unhealthy::NotRunning));
    let panicked = first.run().await;
    assert!(matches!(panicked, ProjectionError::Event { position: 2, .. }), "{panicked}");
    assert!(first.status().check().is_err_and(|reason| reason.to_string().contains("planted")));
    assert_eq!(*view.read(), 1, "the panic has left no change");

    for position in [0, 5, u64::MAX] {
        first.park(position, "").await.expect_err("there is no such event");
    }
    first.park(2, "ticket 7").await.expect("it exists");
    assert!(
        matches!(first.run().await, ProjectionError::UnknownType(_)),
        "only that one is parked"
    );
    // As the command line would.
    store.add("eventsourcing/projections/count", "Parked", r#"{"position":3}"#, &[]).await;
    for view in [view, MemoryView::default()] {
        let projector = projector(&view);
        tokio::select! {
            biased;
            error = projector.run() => panic!("{error}"),
            read = view.read_at(4) => {
                assert_eq!(*read.expect("it has continued"), 2);
            }
        }
        assert_eq!(projector.status().check(), Err(crate::Unhealthy::NotRunning));
    }
    let parked = first.parked().await.expect("they can be read");
    let parked = Vec::from_iter(parked.iter().map(|event| (event.position, event.reason.as_str())));
    assert_eq!(parked, [(2, "ticket 7"), (3, "")]);
}

#[tokio::test]
async fn a_panic_outside_an_event_ends_a_healthy_projector_with_its_message() {
    struct Late;

    impl Projection<u64> for Late {
        const NAME: &'static str = "late";

        fn events(&self) -> Selection {
            Selection::default()
        }

        async fn apply(&self, _: &mut u64, _: &Recorded) -> Result<(), BoxError> {
            Ok(())
        }

        async fn activate(&self, count: &mut u64) -> Result<(), BoxError> {
            assert_eq!(*count, 0, "planted");
            Ok(())
        }
    }

    let projector = Projector::new(MemoryStore::new(), MemoryView::new(1), Late);
    assert!(matches!(projector.run().await, ProjectionError::Panic(_)));
    assert!(projector.status().check().is_err_and(|reason| reason.to_string().contains("planted")));

    let view = MemoryView::new(0);
    let projector = Projector::new(MemoryStore::new(), view.clone(), Late);
    let mut run = std::pin::pin!(projector.run());
    assert!(futures_util::FutureExt::now_or_never(&mut run).is_none());
    assert_eq!(projector.status().check(), Ok(()));
}

#[tokio::test]
async fn a_view_is_not_continued_with_a_selection_that_would_lack_events() {
    let (store, view) = (Flaky::default(), MemoryView::<u64>::default());
    store.add("loan-a", "Made", "", &[]).await;
    store.add("account-a", "Deposited", "1", &[]).await;
    let catch_up = async |prefixes: &[&str]| {
        let add = |selection: Selection, prefix: &&str| {
            selection.matching(Filter::default().stream_prefix(*prefix))
        };
        let selection = prefixes.iter().fold(Selection::of::<Account>(), add);
        Projector::new(store.clone(), view.clone(), Count(selection)).catch_up().await
    };
    catch_up(&[]).await.expect("it is new");
    assert!(matches!(catch_up(&["loan-"]).await, Err(ProjectionError::OtherSelection)));
    catch_up(&["card-"]).await.expect("there is no card yet");
    let old = catch_up(&[]).await;
    assert!(matches!(old, Err(ProjectionError::OtherSelection)), "it would pass over cards");
}

#[tokio::test]
async fn a_projector_that_fell_behind_checks_for_gaps_again() {
    let event = RecordedEvent {
        stream: "account-a".into(),
        r#type: "Opened".into(),
        version: 2,
        position: 2,
        ..RecordedEvent::default()
    };
    let script = vec![
        SubscribeResponse { caught_up: true, ..Default::default() },
        SubscribeResponse { events: vec![event], fell_behind: true, ..Default::default() },
    ];
    let store = Flaky { script, ..Flaky::default() };
    let projector = Projector::new(store, MemoryView::default(), Count(Selection::default()));
    let stopped = futures_util::FutureExt::now_or_never(projector.run());
    assert!(matches!(stopped, Some(ProjectionError::Gap(Gap::Stream { version: 1, .. }))));
}

#[tokio::test]
async fn deletions_that_the_store_no_longer_knows_are_a_gap() {
    let store = Flaky { forgets: true, ..Flaky::default() };
    store.add("other", "Made", "", &[]).await;
    let catch_up = async |selection| {
        Projector::new(store.clone(), MemoryView::default(), Count(selection)).catch_up().await
    };
    let stopped = catch_up(Selection::of::<Account>()).await;
    assert!(matches!(stopped, Err(ProjectionError::Gap(Gap::Unnamed))));
    catch_up(Selection::of::<Account>().allow_deleted_streams()).await.expect("it is declared");
}
