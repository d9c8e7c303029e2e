//! `outbox init`, `relay` and `status`.

use std::convert::Infallible;

use quorate_transaction::outbox::{Error, Relay};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tracing::Instrument as _;

use crate::{
    args::Outbox,
    failure::{Failure, printable},
    output::show,
    service::serve,
    settings::{Settings, Target},
};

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
        Outbox::Relay { databases, stream, interval } => {
            if interval > Relay::INTERVAL_MAX {
                let why = format!("--interval {interval:?} is above {:?}", Relay::INTERVAL_MAX);
                return Err(Failure::usage(why));
            }
            let client = settings.client()?;
            let mut tasks = JoinSet::new();
            for target in settings.targets(&databases)? {
                let mut relay = Relay::new(client.clone(), target.outbox()).interval(interval);
                if let Some(stream) = target.stream.as_deref().or(stream.as_deref()) {
                    relay = relay.stream(stream);
                }
                let span = tracing::info_span!("outbox", database = target.name.as_str());
                tasks.spawn(run_relay(target, relay).instrument(span));
            }
            serve(tasks).await
        }
        Outbox::Status(databases) => status(settings, &settings.targets(&databases)?).await,
    }
}

/// Fails only if the table is missing at the start. A database that is down is retried.
async fn run_relay(target: Target, relay: Relay) -> Result<Infallible, Failure> {
    if let Err(error @ Error::NoTable) = target.outbox().status().await {
        return Err(failed(&target, &error));
    }
    match relay.run().await {}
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
            }),
            Err(error) => {
                result = result.and(Err(failed(target, &error)));
                json!({ "name": target.name, "error": printable(&error) })
            }
        });
    }
    show(settings.format, &["name", "rows", "oldest_id", "oldest_seconds", "relay"], &rows)?;
    result
}

fn failed(target: &Target, error: &Error) -> Failure {
    Failure::failed(format!("database {:?}: {error}", target.name))
}
