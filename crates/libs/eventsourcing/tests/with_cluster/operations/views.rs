//! Projections after removals and restores.

use quorate_eventsourcing::{
    Bytes, Filter, Gap, Keys, ProjectionError, Projector, ReadError, Selection, Store as _,
    pb::{AppendRequest, Event, StreamLimits},
};

use super::{REMOVALS, Removal, Site, Sums, accounts, deposited, in_time, until};
use crate::Balances;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/slow runs it"]
async fn every_removal_of_an_unread_event_stops_a_kept_and_a_new_view_until_it_is_accepted() {
    let site = Site::start().await;
    let keys = Projector::new(site.client.clone(), Keys::new(&site.client), Balances::<1>);
    let kept = site.projector(&Sums::default(), accounts());
    // In a stream that the views have, and in one that they have never seen.
    for (removal, is_known) in
        REMOVALS.into_iter().flat_map(|removal| [(removal, true), (removal, false)])
    {
        let id = &format!("{removal:?}{is_known}");
        site.deposit(if is_known { id } else { "other" }, &[1]).await;
        kept.catch_up().await.expect("earlier gaps are accepted");
        keys.catch_up().await.expect("earlier gaps are accepted");
        site.lose(id, removal).await;

        let new = site.projector(&Sums::default(), accounts());
        assert!(matches!(new.catch_up().await, Err(ProjectionError::Gap(_))), "{id}");
        for _ in 0..2 {
            for error in [in_time(kept.run()).await, in_time(keys.run()).await] {
                let ProjectionError::Gap(gap) = error else { panic!("{id}: {error}") };
                let is_named = matches!(&gap, Gap::Stream { stream, .. } if stream.ends_with(id));
                assert!(is_named || (removal, &gap) == (Removal::Erasure, &Gap::Unnamed), "{gap}");
            }
        }
        let allowing = site.projector(&Sums::default(), accounts().allow_gaps());
        allowing.catch_up().await.expect("it is declared");

        kept.accept_gaps("known").await.expect("it is recorded");
        keys.accept_gaps("known").await.expect("it is recorded");
        kept.catch_up().await.expect("it is accepted");
        keys.catch_up().await.expect("it is accepted");
        // The stream's next event is no new gap.
        site.deposit(id, &[1]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn removals_of_events_that_a_view_has_or_does_not_select_do_not_stop_it() {
    let (site, view) = (Site::start().await, Sums::default());
    let keys = Projector::new(site.client.clone(), Keys::new(&site.client), Balances::<1>);
    let projector = site.projector(&view, accounts());
    for id in ["a", "b", "c", "d"] {
        site.deposit(id, &[1, 2]).await;
    }
    projector.catch_up().await.expect("nothing is removed");
    keys.catch_up().await.expect("nothing is removed");
    site.trim("account-a", 3).await;
    site.erase("account-d").await;
    for stream in ["clicks", "clicks", "visits"] {
        site.append(stream, deposited(1)).await;
    }
    site.delete("account-b").await;
    site.delete("account-c").await;
    site.trim("clicks", 2).await;
    site.delete("visits").await;
    for id in ["a", "b", "d"] {
        site.deposit(id, &[4]).await;
    }
    projector.catch_up().await.expect("it has all events");
    keys.catch_up().await.expect("it has all events");
    assert_eq!(Vec::from_iter(view.read().values().copied()), [7, 7, 3, 7]);

    let of =
        |prefix| Selection::default().matching(Filter::default().stream_prefix(prefix).tag("bank"));
    let catch_up = async |selection| site.projector(&Sums::default(), selection).catch_up().await;
    catch_up(of("account-c").allow_deleted_streams()).await.expect("it is declared");
    for trimmed in [of("account-a").allow_deleted_streams(), Selection::default()] {
        assert!(matches!(catch_up(trimmed).await, Err(ProjectionError::Gap(_))));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_live_projector_has_events_that_are_removed_at_once_and_stops_if_it_was_cut_off() {
    let (mut site, view) = (Site::start().await, Sums::default());
    site.limit("account-a", StreamLimits { max_count: Some(1), ..Default::default() }).await;
    let projector = site.projector(&view, accounts());
    let mut run = Box::pin(projector.run());
    let live = async {
        view.read_at(site.deposit("b", &[1]).await).await.expect("it runs");
        for _ in 0..3 {
            site.append("other", deposited(1)).await;
            let events = vec![deposited(1); 5];
            let request =
                AppendRequest { stream: "account-a".into(), events, ..Default::default() };
            let position = site.client.append(request).await.expect("it is valid").last_position;
            view.read_at(position).await.expect("it runs");
        }
    };
    tokio::select! {
        error = &mut run => panic!("{error}"),
        () = in_time(live) => assert_eq!(view.read()["a"], 15),
    }
    // It is not polled meanwhile, like a paused process.
    site.cluster.restart(1).await;
    site.cluster.wait_until_ready().await;
    site.lose("c", Removal::Deletion).await;
    assert!(matches!(in_time(run).await, ProjectionError::Gap(_)));
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_restore_a_view_with_lost_events_stops_and_others_continue() {
    let mut site = Site::start().await;
    let [running, kept, safe] = [(); 3].map(|()| Sums::default());
    let keys = Keys::new(&site.client);
    let in_keys = Projector::new(site.client.clone(), keys.clone(), Balances::<1>);
    site.deposit("a", &[1]).await;
    in_keys.catch_up().await.expect("it is new");
    site.backup().await;
    // This view passes positions that are used again, but has no lost event.
    site.append("other", deposited(1)).await;
    site.projector(&safe, accounts()).catch_up().await.expect("it is new");
    let lost = site.deposit("lost", &[10, 10, 10]).await;
    site.projector(&kept, accounts()).catch_up().await.expect("it is new");
    in_keys.catch_up().await.expect("nothing has happened");
    let projector = site.projector(&running, accounts());
    let mut run = Box::pin(projector.run());
    tokio::select! {
        error = &mut run => panic!("{error}"),
        read = running.read_at(lost) => drop(read.expect("it runs")),
    }

    site.restore().await;
    let position = site.deposit("new", &[100]).await;
    assert!(matches!(kept.read_at(position).await, Err(ReadError::Restored(_))));
    site.deposit("new", &[100; 4]).await;
    assert!(matches!(in_time(run).await, ProjectionError::Restored(_)));
    assert!(matches!(running.read_at(position).await, Err(ReadError::Restored(_))));
    let again = site.projector(&kept, accounts());
    assert!(matches!(in_time(again.run()).await, ProjectionError::Restored(_)));
    assert!(!kept.read().contains_key("new") && !running.read().contains_key("new"));

    let last = site.projector(&safe, accounts()).catch_up().await.expect("it lost nothing");
    assert_eq!(safe.read_at(last).await.expect("it has continued")["new"], 500);
    in_keys.catch_up().await.expect("it was restored too");
    let sums = keys.list::<(u64, u64)>("balances", "").await.expect("it can be read");
    assert_eq!(Vec::from_iter(sums.into_values()), [(1, 0), (500, 0)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_can_accept_a_restore_that_the_projector_cannot_verify() {
    let mut site = Site::start().await;
    let keys = Keys::new(&site.client);
    let projector = Projector::new(site.client.clone(), keys.clone(), Balances::<1>);
    site.deposit("a", &[1]).await;
    projector.catch_up().await.expect("it is new");
    site.trim("account-a", 2).await;
    site.backup().await;
    site.restore().await;
    let position = site.deposit("a", &[2]).await;
    assert!(matches!(in_time(projector.run()).await, ProjectionError::Restored(_)));
    in_time(keys.wait_for("balances", position)).await.expect_err("it is from before the restore");
    projector.accept_restore("a planned move").await.expect("the store has the position");
    projector.catch_up().await.expect("it is accepted");
    assert_eq!(keys.get("balances", "a").await.expect("it can be read"), Some((3_u64, 0_u64)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_view_of_release_0_1_continues_and_then_notices_gaps() {
    let site = Site::start().await;
    let (kv, keys) = (site.client.kv(), Keys::new(&site.client));
    let projector = Projector::new(site.client.clone(), keys.clone(), Balances::<1>);
    let save = async |position: &str| {
        let place = "1-5f0c3a52d1b84c1e9a0f6f1d2e3c4b5a";
        let progress = format!(r#"{{"position":{position},"place":"{place}"}}"#);
        kv.set("views/balances.progress/1", progress).await.expect("it is written");
        kv.set("views/balances.progress/active", "1").await.expect("it is written");
        kv.set(format!("views/balances/{place}/a"), "[3,0]").await.expect("it is written");
    };
    site.deposit("a", &[1, 2]).await;
    site.deposit("b", &[1]).await;
    site.trim("account-a", 2).await;
    site.trim("account-b", 2).await;
    site.append("other", Event { data: Some(Bytes::new()), ..deposited(1) }).await;
    save("3").await;
    site.deposit("a", &[4]).await;
    projector.catch_up().await.expect("it has all events");
    assert_eq!(keys.get("balances", "a").await.expect("it can be read"), Some((7_u64, 0_u64)));
    site.append("other", deposited(1)).await;
    site.deposit("b", &[1]).await;
    projector.catch_up().await.expect("it has all events");
    site.lose("a", Removal::TrimAll).await;
    assert!(matches!(projector.catch_up().await, Err(ProjectionError::Gap(_))));

    // A position that the store has not reached stays an error when the store passes it.
    save("10").await;
    until(async || {
        assert!(matches!(projector.catch_up().await, Err(ProjectionError::Restored(_))));
        site.append("other", deposited(1)).await > 12
    })
    .await;
}
