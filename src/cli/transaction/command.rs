//! `quorate transactions`: the branches in doubt, the decisions, and the registered databases.
//!
//! Ages follow from the cluster's time at the read, never from the clock of this machine.

use std::time::SystemTime;

use clap::{Args, Subcommand};
use prost_types::Timestamp;
use serde_json::Value;
use tonic::Code;

use crate::cli::{
    Error, Globals, OutputFormat,
    common::Prefix,
    context::Context,
    event::range,
    output::{Cell, Paint, Shown, Table, duration, fields, plain, printable, say, span_text, time},
    transaction::{
        database::DatabaseArgs,
        write::{self, WriteArgs},
    },
};
use quorate_proto::transaction::v1::{
    AbortRequest, DeleteResourceRequest, DescribeRequest, DescribeResponse, ListRequest,
    ListResourcesRequest, ListResourcesResponse, ListResponse, ResolverState, ResourceStatus,
    State, Transaction,
};
use quorate_types::TransactionId;

/// The most resources that get a warning of their own.
const WARNINGS_MAX: usize = 10;

/// `quorate transactions`.
#[derive(Debug, Subcommand)]
pub enum TransactionsCommand {
    /// List the branches in doubt, with their age; warns of databases without a resolver
    #[command(after_help = "Example:\n  quorate transactions list --resource orders")]
    List {
        /// Only the branches in this database
        #[arg(long, value_name = "NAME")]
        resource: Option<String>,
        /// Read the local state of the node that answers, which may be stale
        #[arg(long)]
        stale: bool,
    },
    /// Show the state of a transaction, and its branches
    #[command(
        after_help = "Example:\n  quorate transactions describe 6f1d7b1e000040008000000000000001-2a-7"
    )]
    Describe {
        /// The transaction's id
        id: TransactionId,
        /// Read the local state of the node that answers, which may be stale; never act on it
        #[arg(long)]
        stale: bool,
    },
    /// Abort an undecided transaction; exits with 73 if it is committed or unknown
    #[command(
        after_help = "Example:\n  quorate transactions abort 6f1d7b1e000040008000000000000001-2a-7 --reason 'client hangs'\n\nIts client or a resolver then rolls its branches back."
    )]
    Abort(AbortArgs),
    /// List the registered databases, with the time since a resolver's last scan
    #[command(after_help = "Example:\n  quorate transactions resources")]
    Resources {
        #[command(flatten)]
        prefix: Prefix,
        /// Read the local state of the node that answers, which may be stale
        #[arg(long)]
        stale: bool,
    },
    /// Delete the registration of a database
    #[command(after_help = "Example:\n  quorate transactions delete-resource orders")]
    DeleteResource {
        /// The resource's name
        name: String,
        /// Give up its unfinished branches; only for a database that is lost
        #[arg(long)]
        force: bool,
    },
    /// Write keys and append events in one step: both or neither
    #[command(after_help = write::HELP)]
    Write(WriteArgs),
    /// Set up a database for transactions, and register it as a resource
    #[command(
        after_help = "Example:\n  quorate transactions init orders --database postgres://db/shop"
    )]
    Init(DatabaseArgs),
    /// Check whether databases are set up for transactions
    #[command(after_help = "Example:\n  quorate transactions check --config databases.toml")]
    Check(DatabaseArgs),
    /// Run a resolver, which commits or rolls back the branches that clients leave prepared
    #[command(after_help = "Example:\n  quorate transactions resolve --config databases.toml")]
    Resolve(DatabaseArgs),
    /// Commit or roll back the prepared branches of a transaction whose state is unknown
    #[command(
        after_help = "Example:\n  quorate transactions settle ID --rollback --config databases.toml"
    )]
    Settle(DatabaseArgs),
}

/// Flags of `transactions abort`.
#[derive(Debug, Args)]
pub struct AbortArgs {
    /// The transaction's id
    id: TransactionId,
    /// Why; its client gets this text
    #[arg(long, default_value = "aborted from the command line")]
    reason: String,
    /// For another user's transaction: one of its databases on which you have `admin`
    #[arg(long, value_name = "NAME")]
    resource: Option<String>,
}

impl TransactionsCommand {
    /// The commands of `quorate-db` get no context: it reads the settings itself.
    pub(crate) async fn run(
        self,
        globals: &Globals,
        context: impl FnOnce() -> Result<Context, Error>,
    ) -> Result<(), Error> {
        match self {
            Self::List { resource, stale } => list(&context()?, resource, stale).await,
            Self::Describe { id, stale } => {
                let context = context()?;
                let request = DescribeRequest { transaction_id: id.to_string(), stale };
                let answer = context.client.transactions().describe(request).await?;
                context.show.answer(&answer, description)
            }
            Self::Abort(args) => abort(&context()?, args).await,
            Self::Resources { prefix, stale } => resources(&context()?, prefix, stale).await,
            Self::DeleteResource { name, force } => delete_resource(&context()?, name, force).await,
            Self::Write(args) => args.run(&context()?).await,
            Self::Init(args) => Err(args.exec("transactions init", globals)),
            Self::Check(args) => Err(args.exec("transactions check", globals)),
            Self::Resolve(args) => Err(args.exec("transactions resolve", globals)),
            Self::Settle(args) => Err(args.exec("transactions settle", globals)),
        }
    }
}

async fn list(context: &Context, resource: Option<String>, stale: bool) -> Result<(), Error> {
    let resource = resource.unwrap_or_default();
    let request = ListRequest { resource: resource.clone(), stale, ..Default::default() };
    let all = context.client.all_pages(request).await?;
    let mut known = match read_resources(context, resource.clone(), stale).await {
        Ok(known) => known,
        // An overloaded node refuses that list before this one.
        Err(error) => {
            say(&format!("warning: cannot check whether each resource has a resolver: {error}"));
            return context.show.answer(&all, branches);
        }
    };
    known.resources.retain(|status| resource.is_empty() || name_of(status) == resource);
    if matches!(context.show.format, OutputFormat::Json | OutputFormat::Jsonl) {
        let mut json: Value = serde_json::from_str(&plain::text(&all, false)?).expect("it is JSON");
        json["resourcesWithoutResolver"] = without_resolver(&known).map(name_of).collect();
        context.show.json(&json)?;
    } else {
        context.show.answer(&all, branches)?;
    }
    warn_of_missing_resolvers(&known);
    Ok(())
}

fn branches(all: &ListResponse) -> Shown {
    let mut table = Table::new(&["RESOURCE", "TRANSACTION", "BRANCH", "STATE", "AGE"]);
    for found in &all.branches {
        let branch = found.branch.clone().unwrap_or_default();
        let paint = if found.state() == State::Unknown { Paint::Bad } else { Paint::Plain };
        table.row([
            printable(&found.resource).into(),
            branch.transaction_id.into(),
            branch.number.into(),
            Cell::painted(word(found.state()), paint),
            age(found.since_time, all.read_time).into(),
        ]);
    }
    table.into()
}

async fn read_resources(
    context: &Context,
    prefix: String,
    stale: bool,
) -> Result<ListResourcesResponse, Error> {
    let request = ListResourcesRequest { prefix, stale, ..Default::default() };
    Ok(context.client.all_pages(request).await?)
}

fn name_of(status: &ResourceStatus) -> &str {
    status.resource.as_ref().map_or("", |resource| &resource.name)
}

fn without_resolver(all: &ListResourcesResponse) -> impl Iterator<Item = &ResourceStatus> {
    all.resources.iter().filter(|status| status.resolver().is_missing())
}

/// Only a resolver finds the branches of a crashed client, so without one an empty list proves nothing.
fn warn_of_missing_resolvers(all: &ListResourcesResponse) {
    let missing: Vec<_> = without_resolver(all).collect();
    for status in missing.iter().take(WARNINGS_MAX) {
        let name = name_of(status);
        let looked = match status.scan_time {
            None => format!("has ever looked at {name:?}"),
            scan => format!("has looked at {name:?} for {}", age(scan, all.read_time)),
        };
        say(&format!(
            "warning: no resolver {looked}, so branches may lock its rows and not be shown here"
        ));
    }
    if missing.len() > WARNINGS_MAX {
        say(&format!("warning: {} resources in all have no resolver", missing.len()));
    }
    if !missing.is_empty() {
        say(&format!("hint: {}", ResolverState::REMEDY));
    }
}

async fn resources(context: &Context, prefix: Prefix, stale: bool) -> Result<(), Error> {
    let all = read_resources(context, prefix.text(), stale).await?;
    context.show.answer(&all, |all| {
        let header =
            ["RESOURCE", "UNFINISHED", "REPORTED", "OLDEST", "SINCE SCAN", "ID", "RESOLVER"];
        let mut table = Table::new(&header);
        for status in &all.resources {
            let resource = status.resource.clone().unwrap_or_default();
            let resolver = match status.resolver() {
                ResolverState::Active => Cell::painted("active", Paint::Plain),
                ResolverState::Overdue => Cell::painted("overdue", Paint::Bad),
                ResolverState::Never | ResolverState::Unspecified => {
                    Cell::painted("never", Paint::Bad)
                }
            };
            table.row([
                printable(&resource.name).into(),
                status.unfinished_count.into(),
                status.reported_count.into(),
                age(status.oldest_time, all.read_time).into(),
                age(status.scan_time, all.read_time).into(),
                resource.resource_id.into(),
                resolver,
            ]);
        }
        table.into()
    })?;
    warn_of_missing_resolvers(&all);
    Ok(())
}

async fn abort(context: &Context, args: AbortArgs) -> Result<(), Error> {
    let AbortArgs { id, reason, resource } = args;
    let resource = resource.unwrap_or_default();
    let request =
        AbortRequest { transaction_id: id.to_string(), reason, resource, prepared: false };
    let answer = context.client.transactions().abort(request).await?;
    let state = answer.transaction.as_ref().map_or(State::Unknown, Transaction::state);
    let printed = context.show.answer(&answer, |_| format!("{id} is {}", word(state)).into());
    printed.or_else(Error::unless_closed)?;
    let (what, hint) = match state {
        State::Aborted => return Ok(()),
        State::Committed => ("is committed", "its client or a resolver commits its branches"),
        _ => ("may have committed", "check its databases, then use `quorate transactions settle`"),
    };
    let error = Error::with_hint(format!("transaction {id} {what} and cannot be aborted"), hint);
    Err(error.with_status(Code::FailedPrecondition))
}

async fn delete_resource(context: &Context, name: String, force: bool) -> Result<(), Error> {
    let request = DeleteResourceRequest { name: name.clone(), force, ..Default::default() };
    let transactions = context.client.transactions();
    let mut total = transactions.delete_resource(request.clone()).await?;
    while total.remaining_count > 0 {
        let next = transactions.delete_resource(request.clone()).await?;
        total.abandoned_count += next.abandoned_count;
        total.remaining_count = next.remaining_count;
    }
    context.show.answer(&total, |total| match total.abandoned_count {
        0 => format!("deleted resource {name}").into(),
        count => format!("deleted resource {name}; unfinished branches given up: {count}").into(),
    })
}

fn description(answer: &DescribeResponse) -> Shown {
    let found = answer.transaction.clone().unwrap_or_default();
    let mut facts = vec![
        ("transaction", found.transaction_id.clone()),
        ("state", word(found.state()).to_owned()),
        ("owner", answer.owner.clone()),
        ("decided", time(found.decide_time.as_ref())),
    ];
    if !found.cause.is_empty() {
        facts.push(("cause", found.cause));
    }
    if !found.reason.is_empty() {
        facts.push(("reason", found.reason));
    }
    if found.revision > 0 {
        facts.push(("keys", format!("revision {}", found.revision)));
    }
    if found.first_position > 0 {
        facts.push(("events", range("position", found.first_position, found.last_position)));
    }
    for branch in found.branches {
        let name = branch.resource.unwrap_or_default().name;
        let progress = if branch.finished { "finished" } else { "unfinished" };
        facts.push(("branch", format!("{} in {name}, {progress}", branch.number)));
    }
    fields(facts)
}

const fn word(state: State) -> &'static str {
    match state {
        State::Undecided => "undecided",
        State::Committed => "committed",
        State::Aborted => "aborted",
        State::Unknown | State::Unspecified => "unknown",
    }
}

/// The time from `since` to `now`; `-` if one is absent.
fn age(since: Option<Timestamp>, now: Option<Timestamp>) -> String {
    match [since, now].map(|stamp| SystemTime::try_from(stamp?).ok()) {
        [Some(since), Some(now)] => span_text(now.duration_since(since).unwrap_or_default()),
        _ => duration(None),
    }
}
