//! `outbox init`, `relay` and `status`, and the commands for parked rows.

use std::{convert::Infallible, pin::pin, sync::Arc, time::Duration};

use quorate_transaction::outbox::{Error, Relay, Status};
use serde_json::{Value, json};
use tokio::time::sleep;
use tracing::Instrument as _;

use crate::{
    admin::{Admin, Shared},
    args::{Outbox, Row},
    failure::{Failure, printable},
    health::RelayHealth,
    output::show,
    service::Tasks,
    settings::{Settings, Target},
};

/// The pause between two counts of the rows, for the metrics.
const COUNT_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) async fn run(command: Outbox, settings: &Settings) -> Result<(), Failure> {
    match command {
        Outbox::Init(databases) => {
            let mut rows = Vec::new();
            for target in settings.targets(&databases)? {
                target.outbox().create().await.map_err(|error| failed(&target, &error))?;
                rows.push(json!({ "name": target.name, "table": "quorate_outbox" }));
            }
            show(settings.format, &["name", "table"], &rows)
        }
        Outbox::Relay { databases, stream, interval, service } => {
            if interval > Relay::INTERVAL_MAX {
                let why = format!("--interval {interval:?} is above {:?}", Relay::INTERVAL_MAX);
                return Err(Failure::usage(why));
            }
            let client = settings.client()?;
            let mut tasks = Tasks::default();
            let mut admin = Admin::default();
            for target in settings.targets(&databases)? {
                let mut relay = Relay::new(client.clone(), target.outbox()).interval(interval);
                if let Some(stream) = target.stream.as_deref().or(stream.as_deref()) {
                    check_stream(stream)?;
                    relay = relay.stream(stream);
                }
                let span = tracing::info_span!("outbox", database = target.name.as_str());
                let health = admin.add(&target.name);
                if service.admin_listen.is_some() {
                    let count = count_rows(target.outbox(), Arc::clone(&health));
                    tasks.spawn(count.instrument(span.clone()));
                }
                let relay = run_relay(target, relay, health, tasks.stopped());
                tasks.spawn_stopping(relay.instrument(span));
            }
            admin.listen(service.admin_listen, &mut tasks)?;
            tasks.serve().await
        }
        Outbox::Status(databases) => status(settings, &settings.targets(&databases)?).await,
        Outbox::Park(row) => move_row(settings, &row, true).await,
        Outbox::Unpark(row) => move_row(settings, &row, false).await,
        Outbox::Parked(databases) => {
            let mut rows = Vec::new();
            for target in settings.targets(&databases)? {
                let parked = target.outbox().parked().await;
                for row in parked.map_err(|error| failed(&target, &error))? {
                    rows.push(json!({
                        "name": target.name,
                        "id": row.id,
                        "stream": row.stream,
                        "event_type": row.event_type,
                        "reason": row.reason,
                    }));
                }
            }
            show(settings.format, &["name", "id", "stream", "event_type", "reason"], &rows)
        }
    }
}

/// No constraint can check the relay's own stream, and a wrong one would block each row that needs it.
fn check_stream(stream: &str) -> Result<(), Failure> {
    if (1..=512).contains(&stream.len()) && !stream.starts_with('$') && !stream.contains('\0') {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "the stream {stream:?} (--stream) must have 1 to 512 bytes, and must not start with `$`"
    )))
}

async fn move_row(settings: &Settings, row: &Row, parks: bool) -> Result<(), Failure> {
    let id = row.id;
    let targets = settings.targets(&row.databases)?;
    let [target] = &targets[..] else {
        return Err(Failure::usage("--config has several databases; name one after the row's id"));
    };
    let outbox = target.outbox();
    let (moved, [from, to], list) = if parks {
        (outbox.park(id).await, ["quorate_outbox", "quorate_outbox_parked"], "status")
    } else {
        (outbox.unpark(id).await, ["quorate_outbox_parked", "quorate_outbox"], "parked")
    };
    if !moved.map_err(|error| failed(target, &error))? {
        let name = &target.name;
        let why = format!("database {name:?}: {from} has no row {id}; see `quorate outbox {list}`");
        return Err(Failure::failed(why));
    }
    let rows = [json!({ "name": target.name, "id": id, "table": to })];
    show(settings.format, &["name", "id", "table"], &rows)
}

/// What the operator must do, if anything.
async fn problem(target: &Target, status: Status) -> Option<String> {
    let blockage = match status.blocked {
        Some(_) => target.outbox().blockage().await.unwrap_or_else(Some),
        None => None,
    };
    let known =
        blockage.or((!status.is_current).then_some(Error::NoGrant)).map(|error| printable(&error));
    let idle =
        "no relay works; start one, or read in its log why it fails, such as an expired token";
    known.or_else(|| (status.rows > 0 && !status.has_relay).then(|| idle.to_owned()))
}

/// Fails only for a wrong set-up at the start. A database that is down is retried.
async fn run_relay(
    target: Target,
    relay: Relay,
    health: Arc<Shared<RelayHealth>>,
    stopped: impl Future<Output = ()>,
) -> Result<(), Failure> {
    let outbox = target.outbox();
    let mut stopped = pin!(stopped);
    tokio::select! {
        () = &mut stopped => return Ok(()),
        checked = outbox.check() => if let Err(error @ (Error::NoTable | Error::Unfit(_))) = checked {
            return Err(failed(&target, &error));
        },
    }
    relay.run_until(stopped, |outcome| health.with(|health| health.note(outcome))).await;
    Ok(())
}

async fn count_rows(
    outbox: quorate_transaction::outbox::Outbox,
    health: Arc<Shared<RelayHealth>>,
) -> Result<Infallible, Failure> {
    let mut has_failed = false;
    loop {
        let backlog = outbox.backlog().await;
        if let (Err(error), false) = (&backlog, has_failed) {
            tracing::warn!(error = printable(error), "cannot count rows");
        }
        has_failed = backlog.is_err();
        health.with(|health| health.backlog = backlog.ok());
        sleep(COUNT_INTERVAL).await;
    }
}

async fn status(settings: &Settings, targets: &[Target]) -> Result<(), Failure> {
    let mut rows: Vec<Value> = Vec::new();
    let mut result = Ok(());
    for target in targets {
        rows.push(match target.outbox().status().await {
            Ok(status) => json!({
                "name": target.name,
                "rows": status.rows,
                "oldest_id": status.oldest.map(|(id, _)| id),
                "oldest_seconds": status.oldest.map(|(_, age)| age.as_secs()),
                "relay": status.has_relay,
                "parked": status.is_current.then_some(status.parked),
                "blocked_id": status.blocked,
                "problem": problem(target, status).await,
            }),
            Err(error) => {
                result = result.and(Err(failed(target, &error)));
                json!({ "name": target.name, "error": printable(&error) })
            }
        });
    }
    let columns = ["name", "rows", "oldest_id", "oldest_seconds", "relay", "parked", "problem"];
    show(settings.format, &columns, &rows)?;
    result
}

fn failed(target: &Target, error: &Error) -> Failure {
    Failure::failed(format!("database {:?}: {error}", target.name))
}
