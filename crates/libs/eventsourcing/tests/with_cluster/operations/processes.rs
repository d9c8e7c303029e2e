//! Process managers with unknown types, panics, removals and restores.

use std::{sync::Arc, time::Duration};

use quorate::pb::group::v1::{Action, DescribeRequest, ListParkedRequest};
use quorate_eventsourcing::{
    BoxError, Process, ProcessError, ProcessManager, Recorded, Selection, Steps, Timer,
    client::Range,
};
use tokio::sync::{Notify, Semaphore};

use super::{REMOVALS, Removal, Site, accounts, event, in_time, until};
use crate::bank::{Account, AccountEvent, Command};

/// Copies each deposit to the account `copy`. Some amounts do something else.
struct Copier {
    selection: Selection,
    gate: Arc<Gate>,
}

struct Gate {
    reached: Notify,
    open: Semaphore,
}

const PANICS: u64 = 13;
const WAITS: u64 = 14;
const REMINDS: u64 = 15;

impl Process for Copier {
    const NAME: &'static str = "copier";

    fn events(&self) -> Selection {
        self.selection.clone()
    }

    async fn on_event(&self, event: &Recorded, steps: &Steps) -> Result<(), BoxError> {
        if event.id_of::<Account>() == Some("copy") {
            return Ok(());
        }
        // It would pass over an unknown type.
        for happened in event.of::<Account>().unwrap_or_default() {
            let AccountEvent::Deposited(amount) = happened else { continue };
            match amount {
                PANICS => panic!("planted"),
                WAITS => {
                    self.gate.reached.notify_one();
                    drop(self.gate.open.acquire().await?);
                }
                REMINDS => {
                    steps.remind(Duration::ZERO, &Some(f64::NAN)).await.expect_err("it is lost");
                    steps.remind(Duration::MAX, &()).await?;
                    steps.remind(Duration::from_secs(1 << 60), &()).await?;
                    steps.remind(Duration::ZERO, &()).await?;
                }
                _ => {}
            }
            steps.execute::<Account>("copy", Command::Deposit(amount)).await?;
        }
        Ok(())
    }

    async fn on_timer(&self, _: &Timer, _: &Steps) -> Result<(), BoxError> {
        panic!("planted in a timer")
    }
}

fn manager(site: &Site, selection: Selection) -> (ProcessManager<Copier>, Arc<Gate>) {
    let gate = Arc::new(Gate { reached: Notify::new(), open: Semaphore::new(0) });
    (ProcessManager::new(&site.client, Copier { selection, gate: Arc::clone(&gate) }), gate)
}

/// Runs a healthy manager until it has copied so much, and has no open event.
async fn copies(site: &Site, manager: &ProcessManager<Copier>, sum: u64) {
    let is_done = async || {
        let request = DescribeRequest { group: "copier".into(), stale: false };
        site.balance("copy").await >= sum
            && manager.status().check().is_ok()
            && site
                .client
                .groups()
                .describe(request)
                .await
                .is_ok_and(|group| group.progress.is_some_and(|progress| progress.lag == 0))
    };
    tokio::select! {
        error = manager.run() => panic!("{error}"),
        () = until(is_done) => assert_eq!(site.balance("copy").await, sum),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unknown_type_stops_a_process_however_often_it_is_started() {
    let site = Site::start().await;
    let position = site.append("account-a", event("FeeCharged", 1)).await;
    site.deposit("a", &[5]).await;
    let (old, _) = manager(&site, accounts());
    let stops = async || {
        let error = in_time(old.run()).await;
        assert!(
            matches!(&error, ProcessError::UnknownType(unknown) if unknown.position == position)
        );
        assert!(
            old.status().check().is_err_and(|reason| reason.to_string().contains("FeeCharged"))
        );
    };
    stops().await;
    // As after its last attempt.
    let consumer = site.client.groups().consumer("copier", "test");
    let deliveries = in_time(consumer.fetch()).await.expect("the group exists");
    let park = consumer.settle_with_reason(&deliveries, Action::Park, &deliveries[0].reason).await;
    park.expect("it was delivered");
    stops().await;
    assert_eq!(site.balance("copy").await, 0);

    copies(&site, &manager(&site, accounts().ignore::<Account>("FeeCharged")).0, 5).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_panic_stops_a_process_and_an_operator_can_park_its_event() {
    let site = Site::start().await;
    let position = site.deposit("a", &[PANICS]).await;
    site.deposit("a", &[5]).await;
    let (manager, _) = manager(&site, accounts());
    let error = in_time(manager.run()).await;
    assert!(matches!(error, ProcessError::Event { position: at, .. } if at == position), "{error}");
    assert!(manager.status().check().is_err_and(|reason| reason.to_string().contains("planted")));

    manager.park(position, "ticket 7").await.expect("it exists");
    copies(&site, &manager, 5).await;
    assert_eq!(manager.parked().await.expect("they can be read")[0].reason, "ticket 7");
    let request = ListParkedRequest { group: "copier".into(), ..Default::default() };
    let parked = site.client.groups().list_parked(request).await.expect("it exists").parked;
    assert!(parked[0].reason.contains("planted"), "the group keeps it for a replay");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_timer_at_zero_runs_one_at_the_maximum_is_not_saved_and_a_panic_is_reported() {
    let site = Site::start().await;
    site.deposit("a", &[REMINDS]).await;
    let error = in_time(manager(&site, accounts()).0.run()).await;
    assert!(
        matches!(&error, ProcessError::Panic(panic) if panic.message() == "planted in a timer"),
        "{error}"
    );
    let timers = site.client.kv().range(Range::prefix("eventsourcing/timers/")).await;
    assert_eq!(timers.expect("they can be read").kvs.len(), 1, "only the one that failed");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/slow runs it"]
async fn every_removal_of_an_unhandled_event_stops_a_process_until_it_is_accepted() {
    let check = async |removal: Removal, has_run: bool| {
        let site = Site::start().await;
        let (manager, _) = manager(&site, accounts());
        site.deposit("b", &[1]).await;
        if has_run {
            copies(&site, &manager, 1).await;
        }
        site.lose("a", removal).await;
        let error = in_time(manager.run()).await;
        assert!(matches!(error, ProcessError::Gap(_)), "{removal:?} {has_run}: {error}");
        manager.accept_gaps("known").await.expect("it is recorded");
        site.deposit("b", &[100]).await;
        tokio::select! {
            error = manager.run() => panic!("{removal:?} {has_run}: {error}"),
            () = until(async || site.balance("copy").await > 100) => {}
        }
    };
    for removal in REMOVALS {
        tokio::join!(check(removal, false), check(removal, true));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trim_of_handled_events_does_not_stop_a_process_and_it_uses_their_snapshot() {
    let site = Site::start().await;
    let (manager, _) = manager(&site, accounts());
    site.deposit("a", &[1]).await;
    copies(&site, &manager, 1).await;
    site.repository.save_snapshot::<Account>("copy").await.expect("it is saved");
    site.trim("account-a", 2).await;
    site.trim("account-copy", 2).await;
    site.deposit("a", &[2]).await;
    copies(&site, &manager, 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_stops_a_process_and_a_lost_event_causes_no_command() {
    let mut site = Site::start().await;
    let (manager, gate) = manager(&site, accounts());
    site.deposit("a", &[1]).await;
    copies(&site, &manager, 1).await;
    site.backup().await;
    let mut run = Box::pin(manager.run());
    let reached = async {
        site.deposit("a", &[WAITS]).await;
        gate.reached.notified().await;
    };
    tokio::select! {
        error = &mut run => panic!("{error}"),
        () = in_time(reached) => {}
    }
    site.restore().await;
    gate.open.add_permits(1);
    assert!(matches!(in_time(run).await, ProcessError::Restored(_)));
    assert_eq!(site.balance("copy").await, 1);

    site.deposit("a", &[2]).await;
    copies(&site, &manager, 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unknown_type_in_the_aggregate_of_a_step_stops_a_process_at_once() {
    let site = Site::start().await;
    site.deposit("a", &[5]).await;
    let position = site.append("account-copy", event("FeeCharged", 1)).await;
    let (old, _) = manager(&site, accounts().ignore::<Account>("FeeCharged"));
    let error = in_time(old.run()).await;
    assert!(
        matches!(&error, ProcessError::UnknownType(unknown) if unknown.position == position),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_that_keeps_failing_fails_the_status() {
    let site = Site::start().await;
    site.deposit("copy", &[1]).await;
    site.delete("account-copy").await;
    site.deposit("a", &[5]).await;
    let (manager, _) = manager(&site, accounts().allow_gaps());
    let is_reported = async || {
        manager.status().check().is_err_and(|reason| reason.to_string().contains("keeps failing"))
    };
    tokio::select! {
        error = manager.run() => panic!("{error}"),
        () = until(is_reported) => {}
    }
}
