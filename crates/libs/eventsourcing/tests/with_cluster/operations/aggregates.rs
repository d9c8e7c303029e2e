//! Aggregates, queries and snapshots after removals and restores.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use quorate_eventsourcing::{
    At, CommandError, Error, Filter, ProjectionError, Repository, Scope, Selection, Store as _,
    pb::{AppendRequest, Event},
};

use super::{REMOVALS, Removal, Site, Sums, deposited};
use crate::bank::{Account, Command};

fn bank() -> Scope {
    Scope::query("bank", Filter::default().tag("bank"))
}

async fn has_gap(repository: &Repository, scope: impl Into<Scope>) -> bool {
    match repository.load::<Account>(scope).await {
        Ok(_) => false,
        Err(Error::Gap(_)) => true,
        Err(error) => panic!("{error}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_removal_fails_a_query_until_it_is_accepted() {
    let site = Site::start().await;
    let repository = &site.repository;
    for removal in REMOVALS {
        let id = format!("{removal:?}");
        assert!(!has_gap(repository, bank()).await, "before {id}");
        site.lose(&id, removal).await;
        let outcome = repository.execute::<Account>(bank(), Command::Deposit(1)).await;
        assert!(matches!(outcome, Err(CommandError::Failed(Error::Gap(_)))), "{id}");
        assert!(matches!(repository.history::<Account>(bank()).await, Err(Error::Gap(_))));
        assert_eq!(has_gap(repository, &id).await, removal != Removal::Erasure, "{id} by its id");

        let is_deleted =
            matches!(removal, Removal::Deletion | Removal::Recreation | Removal::Erasure);
        assert_eq!(has_gap(repository, bank().allow_deleted_streams()).await, !is_deleted, "{id}");
        assert!(!has_gap(repository, bank().allow_gaps()).await);
        repository.accept_gaps::<Account>("known").await.expect("it is recorded");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn removals_from_other_streams_stop_no_reader_and_a_query_lists_no_streams_again() {
    let site = Site::start().await;
    let calls = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&calls);
    let repository = Repository::new(site.client.with_interceptor(move |request| {
        counted.fetch_add(1, Relaxed);
        Ok(request)
    }));
    for first in [0, 100, 200, 300, 400, 500, 600, 700, 800, 900, 1_000, 1_100, 1_200] {
        let event = |id| Event { stream: format!("account-{id}"), ..deposited(1) };
        let events = (first..first + 100).map(event).collect();
        site.client.append(AppendRequest { events, ..Default::default() }).await.expect("appended");
    }
    assert!(!has_gap(&repository, bank()).await);
    for other in ["customer-ada", "accounts", "shop/account-1"] {
        site.append(other, deposited(1)).await;
        site.erase(other).await;
    }
    let before = calls.load(Relaxed);
    assert!(!has_gap(&repository, bank()).await);
    assert_eq!(calls.load(Relaxed) - before, 2, "the events, and the stamp of removals");

    assert!(!has_gap(&site.repository, bank()).await);
    let projector = site.projector(&Sums::default(), Selection::of::<Account>());
    projector.catch_up().await.expect("a new view has all accounts");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_replaces_exactly_the_events_that_it_includes() {
    let site = Site::start().await;
    let repository = &site.repository;
    for id in ["a", "old", "beyond", "deleted", "erased"] {
        site.deposit(id, &[1, 2]).await;
        assert_eq!(repository.save_snapshot::<Account>(id).await.expect("it is saved"), 2);
    }
    let of_0_1 = r#"{"state_version":1,"version":2,"position":4,"state":{"balance":3}}"#;
    let saved = site.client.snapshot("account-old").await.expect("it can be read");
    assert!(
        site.client.save_snapshot("account-old", of_0_1.into(), saved).await.expect("it is saved")
    );
    for id in ["a", "old"] {
        site.trim(&format!("account-{id}"), 3).await;
        site.execute(id, Command::Withdraw(3)).await;
        site.execute(id, Command::Deposit(5)).await;
        assert_eq!(site.balance(id).await, 5);
        assert!(!has_gap(&repository.clone().snapshot_every(100), id).await);
    }
    let past = repository.load_at::<Account>("a", At::Version(1)).await;
    assert!(matches!(past, Err(Error::Gap(_))));

    site.lose("beyond", Removal::Trim).await;
    site.delete("account-deleted").await;
    let reused = repository.execute::<Account>("deleted", Command::Deposit(1)).await;
    assert!(matches!(reused, Err(CommandError::Failed(Error::Gap(_)))), "it could not be read");
    site.deposit("deleted", &[4]).await;
    site.erase("account-erased").await;
    site.deposit("erased", &[4, 4, 4]).await;
    let with_snapshots = repository.clone().snapshot_every(100);
    assert_eq!(with_snapshots.load::<Account>("erased").await.unwrap().state.balance, 12);
    site.trim("account-erased", 3).await;
    for id in ["beyond", "deleted", "erased"] {
        assert!(has_gap(repository, id).await && has_gap(&with_snapshots, id).await, "{id}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_of_lost_events_is_not_used_after_a_restore() {
    let mut site = Site::start().await;
    site.backup().await;
    site.deposit("a", &[10]).await;
    site.repository.save_snapshot::<Account>("a").await.expect("it is saved");
    let late = site.client.snapshot("account-a").await.unwrap().expect("it was saved");
    site.restore().await;
    // The same version and position, and a process that saves what it read before the restore.
    site.deposit("a", &[100]).await;
    assert!(site.client.save_snapshot("account-a", late, None).await.expect("it is saved"));
    let loaded = site.repository.clone().snapshot_every(100).load::<Account>("a").await;
    assert_eq!(loaded.expect("it can be read").state.balance, 100);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_is_not_repeated_after_its_events_were_trimmed() {
    let site = Site::start().await;
    let deposit =
        async || site.repository.execute_once::<Account>("1", "a", Command::Deposit(5)).await;
    deposit().await.expect("it is new");
    let version = site.repository.save_snapshot::<Account>("a").await.expect("it is saved");
    site.trim("account-a", version + 1).await;
    assert!(deposit().await.expect("the snapshot knows it").repeated);
    assert_eq!(site.balance("a").await, 5);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_accepted_or_tolerated_gap_stays_so_when_its_stream_gets_another_event() {
    for removal in [Removal::TrimAll, Removal::Deletion] {
        let site = Site::start().await;
        site.deposit("other", &[1]).await;
        site.lose("a", removal).await;
        let (mut scope, mut selection) = (bank(), Selection::of::<Account>());
        if removal == Removal::Deletion {
            (scope, selection) = (scope.allow_deleted_streams(), selection.allow_deleted_streams());
        }
        let projector = site.projector(&Sums::default(), selection);
        if removal == Removal::TrimAll {
            site.repository.accept_gaps::<Account>("known").await.expect("it is recorded");
            projector.accept_gaps("known").await.expect("it is recorded");
        }
        site.append("unrelated", deposited(1)).await;
        site.deposit("a", &[5]).await;
        assert!(!has_gap(&site.repository, scope).await, "{removal:?}");
        projector.catch_up().await.expect("it has no other gap");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_view_survives_the_erasure_of_its_events_but_not_a_gap_in_a_new_stream_with_that_name() {
    let site = Site::start().await;
    let projector = site.projector(&Sums::default(), Selection::of::<Account>());
    site.deposit("a", &[1, 1, 1, 1, 1]).await;
    projector.catch_up().await.expect("it has all events");
    site.append("unrelated", deposited(1)).await;
    site.erase("account-a").await;
    projector.catch_up().await.expect("it had the erased events");

    let has_gap = async || matches!(projector.catch_up().await, Err(ProjectionError::Gap(_)));
    site.deposit("a", &[100, 100, 100, 1_000]).await;
    site.trim("account-a", 4).await;
    assert!(has_gap().await);
    site.delete("account-a").await;
    assert!(has_gap().await);
}
