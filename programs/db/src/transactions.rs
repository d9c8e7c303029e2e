//! `transactions init`, `check`, `resolve` and `settle`.

use std::{convert::Infallible, sync::Arc, time::Duration};

use quorate_client::Client;
use quorate_transaction::{Database, Error, Finding, Resolver, Settlement, Step};
use quorate_types::TransactionId;
use serde_json::json;

use crate::{
    admin::{Admin, Shared},
    args::{Databases, Transactions},
    failure::{Failure, printable},
    health::ResolverHealth,
    output::show,
    service::Tasks,
    settings::{Settings, Target},
};

/// The pause before a database is checked again that came up with a wrong set-up after the start.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) async fn run(command: Transactions, settings: &Settings) -> Result<(), Failure> {
    let client = settings.client()?;
    match command {
        Transactions::Init { databases, adopt } => {
            let mut rows = Vec::new();
            for database in named(settings, &databases)? {
                let id = database.init(&client, adopt).await?.id().to_string();
                rows.push(json!({ "name": database.name(), "resource_id": id }));
            }
            show(settings.format, &["name", "resource_id"], &rows)
        }
        Transactions::Check(databases) => {
            check(settings, &client, &named(settings, &databases)?).await
        }
        Transactions::Resolve { databases, interval, abort_after, service } => {
            let mut tasks = Tasks::default();
            let mut admin = Admin::default();
            for database in named(settings, &databases)? {
                let health = admin.add(database.name());
                tasks.spawn(resolve(client.clone(), database, interval, abort_after, health));
            }
            admin.listen(service.admin_listen, &mut tasks)?;
            tasks.serve().await
        }
        Transactions::Settle { id, databases, commit, rollback } => {
            let settlement = match (commit, rollback) {
                (true, false) => Settlement::Commit,
                (false, true) => Settlement::Rollback,
                _ => return Err(Failure::usage("give either --commit or --rollback")),
            };
            id.parse::<TransactionId>().map_err(Failure::usage)?;
            settle(settings, &client, &named(settings, &databases)?, &id, settlement).await
        }
    }
}

/// The chosen databases. Without a name, a URL that leads to another resource would pass.
fn named(settings: &Settings, chosen: &Databases) -> Result<Vec<Database>, Failure> {
    let targets = settings.targets(chosen)?;
    if chosen.database.is_some() && chosen.name.is_none() {
        return Err(Failure::usage("name the resource too, as in `orders --database URL`"));
    }
    Ok(targets.iter().map(Target::database).collect())
}

async fn check(
    settings: &Settings,
    client: &Client,
    databases: &[Database],
) -> Result<(), Failure> {
    let mut rows = Vec::new();
    let mut failed = Vec::new();
    for database in databases {
        let findings = match database.check(client).await {
            Ok(findings) => findings,
            Err(Error::Database { error, .. }) => vec![Finding::error(printable(&error))],
            Err(error) => return Err(error.into()),
        };
        let (errors, warnings): (Vec<_>, Vec<_>) =
            findings.into_iter().partition(|finding| finding.is_error);
        let texts = |all: &[Finding]| Vec::from_iter(all.iter().map(|found| found.message.clone()));
        if !errors.is_empty() {
            failed.push(database.name());
        }
        rows.push(json!({
            "name": database.name(),
            "ready": errors.is_empty(),
            "errors": texts(&errors),
            "warnings": texts(&warnings),
        }));
    }
    show(settings.format, &["name", "ready", "errors", "warnings"], &rows)?;
    if failed.is_empty() {
        return Ok(());
    }
    Err(Failure::failed(format!("not ready for transactions: {}", failed.join(", "))))
}

/// Fails only for what is wrong at the start. Later, no database stops the resolvers of the others.
async fn resolve(
    client: Client,
    database: Database,
    interval: Duration,
    abort_after: Duration,
    health: Arc<Shared<ResolverHealth>>,
) -> Result<Infallible, Failure> {
    match database.open(&client).await {
        Ok(_) => tracing::info!(resource = database.name(), "resolving"),
        Err(error @ Error::Setup { .. }) => return Err(error.into()),
        Err(Error::Cluster(error)) if error.is_denied() => return Err(Error::Cluster(error).into()),
        // The resolver logs it.
        Err(_) => {}
    }
    loop {
        let counts = Arc::clone(&health);
        let resolver = Resolver::new(&client, database.clone())
            .interval(interval)
            .abort_after(abort_after)
            .on_step(move |step, _| {
                counts.with(|health| health.settled += u64::from(step == Step::BranchSettled));
            });
        let Err(error) =
            resolver.run_reporting(|round| health.with(|health| health.note(round))).await;
        tracing::error!(resource = database.name(), %error, "cannot resolve");
        tokio::time::sleep(RECHECK_INTERVAL).await;
    }
}

async fn settle(
    settings: &Settings,
    client: &Client,
    databases: &[Database],
    id: &str,
    settlement: Settlement,
) -> Result<(), Failure> {
    // Nothing changes unless every database answers.
    let mut prepared = Vec::new();
    for database in databases {
        let resource = database.open(client).await?;
        let branches =
            resource.scan().await?.into_iter().filter(|branch| branch.transaction_id == id);
        prepared.extend(branches.map(|branch| (resource.clone(), branch)));
    }
    if prepared.is_empty() {
        return Err(Failure::failed(format!(
            "transaction {id} has no prepared branch in these databases; see `quorate transactions list`"
        )));
    }
    let outcome = if settlement == Settlement::Commit { "committed" } else { "rolled back" };
    let mut rows = Vec::new();
    let mut result = Ok(());
    for (resource, branch) in prepared {
        result = resource.settle(client, &branch, settlement).await;
        if result.is_err() {
            break;
        }
        rows.push(json!({ "name": resource.name(), "branch": branch.number, "outcome": outcome }));
    }
    // After a failure too, the operator must learn which branches have ended.
    if !rows.is_empty() {
        show(settings.format, &["name", "branch", "outcome"], &rows)?;
    }
    Ok(result?)
}
