//! The benchmark of discovery. An operation lasts from sending a change of one instance's health
//! until the last watcher has received it. The instances end with the run's session.

use std::sync::Arc;

use tokio::{sync::Mutex, time::timeout};

use crate::cli::{
    Error,
    bench::{
        options::{DiscoveryArgs, Run},
        report::Report,
    },
};
use quorate_client::{self as client, InstanceWatch};
use quorate_harness::load::{Drive, Worker};
use quorate_proto::discovery::v1::{
    Health, RegisterRequest, SetInstanceHealthRequest, WatchRequest,
};
use quorate_types::Duration;

/// A change that takes longer to reach a watcher is missed.
const DELIVERY_LIMIT: Duration = Duration::from_secs(30);

pub(super) async fn changes(
    run: &Run,
    drive: Drive,
    args: &DiscoveryArgs,
) -> Result<Report, Error> {
    let instances = args.instances;
    let session = run.client(0).sessions().start().await?;
    let discovery = run.client(0).discovery();
    for number in (0..instances).take_while(|_| !drive.is_stopped()) {
        let request = RegisterRequest {
            service: run.name.clone(),
            instance_id: number.to_string(),
            address: format!("host-{number}.invalid:80"),
            session_id: session.id().value(),
            ..Default::default()
        };
        discovery.register_instance(request).await?;
    }
    let mut watches = Vec::new();
    for number in (0..args.load.clients).take_while(|_| !drive.is_stopped()) {
        let request = WatchRequest { service: run.name.clone() };
        let mut watch = run.client(number).discovery().watch(request);
        while watch.next().await?.is_some_and(|response| !response.caught_up) {}
        watches.push(watch);
    }
    let watches = Arc::new(Mutex::new(watches));
    let body = |_, mut worker: Worker| {
        let discovery = discovery.clone();
        let service = run.name.clone();
        let watches = Arc::clone(&watches);
        async move {
            let mut watches = watches.lock().await;
            let mut turn = 0;
            let mut missed = 0;
            while missed == 0 && worker.drive.take() {
                // Each pass over the instances flips their health, so every call is a change.
                let warns = u64::is_multiple_of(turn / instances, 2);
                let request = SetInstanceHealthRequest {
                    service: service.clone(),
                    instance_id: (turn % instances).to_string(),
                    // If all instances were critical, the cluster would raise an alarm.
                    health: if warns { Health::Warning } else { Health::Passing }.into(),
                    ..Default::default()
                };
                let change = async {
                    let revision = discovery.set_instance_health(request).await?.revision;
                    // The turn advances only after a success, so a failed change is repeated.
                    turn += 1;
                    let received = timeout(DELIVERY_LIMIT, receive(&mut watches, revision)).await;
                    received.unwrap_or(Ok(false))
                };
                missed += u64::from(worker.measure(change).await == Some(false));
            }
            (worker, missed)
        }
    };
    let (measured, missed) = drive.restarted().clients(1, body).await?;
    drop(watches);
    session.close().await?;
    Ok(Report::new(measured).count("instances", "instances", instances).none(
        "missed",
        "changes that a watcher missed",
        missed.iter().sum(),
    ))
}

/// Whether all watches deliver the change of this revision. Their connections receive in parallel.
async fn receive(watches: &mut [InstanceWatch], revision: u64) -> Result<bool, client::Error> {
    for watch in watches {
        loop {
            let Some(response) = watch.next().await? else { return Ok(false) };
            if response.events.iter().any(|event| event.revision == revision) {
                break;
            }
        }
    }
    Ok(true)
}
