//! `quorate shards`: define sets of shards, see who owns them, and pin them.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use serde_json::json;

use crate::cli::{
    Error, OutputFormat,
    common::{Prefix, parse_duration},
    context::Context,
    lock::to_proto,
    output::{Shown, Table, duration, fields, id, optional, printable, say, time},
};
use quorate_client::Reason;
use quorate_proto::shard::v1::{
    DefineRequest, DeleteRequest, DescribeRequest, DescribeResponse, ListRequest, ListResponse,
    LoadFailure, Member, PinRequest, SetStatus, Shard, ShardEvent, ShardSet, WatchResponse, member,
    shard::{Load, State},
    shard_event::Change,
};
use quorate_shard::{lock_name, shard_of};
use quorate_types::Duration;

/// `quorate shards`.
#[derive(Debug, Subcommand)]
pub enum ShardsCommand {
    /// Create a set of shards, or change the given settings of one
    #[command(
        after_help = "Examples:\n  quorate shards define carts --service cart --count 256\n  quorate shards define carts --restart-grace 1m\n  quorate shards delete carts\n\n`quorate status` reports a set that no member serves."
    )]
    Define(Box<DefineArgs>),
    /// List the sets with their settings, and what they lack
    #[command(after_help = "Example:\n  quorate shards list")]
    List {
        #[command(flatten)]
        prefix: Prefix,
        /// Read the local state of the node that answers, which may be stale
        #[arg(long)]
        stale: bool,
    },
    /// Show the members of a set, and the shards that move, load, fail, wait for a member or are pinned
    #[command(
        after_help = "Examples:\n  quorate shards describe carts\n  quorate shards describe carts --all -o csv"
    )]
    Describe {
        /// The set's name
        set: String,
        /// Show every shard
        #[arg(long)]
        all: bool,
        /// Read the local state of the node that answers, which may be stale
        #[arg(long)]
        stale: bool,
    },
    /// Show the shard of a key, and its owner
    #[command(after_help = "Example:\n  quorate shards locate carts alice")]
    Locate {
        /// The set's name
        set: String,
        /// The key
        key: String,
    },
    /// Print a set's members and shards, and then each change
    #[command(after_help = "Example:\n  quorate shards watch carts")]
    Watch {
        /// The set's name
        set: String,
    },
    /// Move a shard to a member and keep it there, outside of that member's share
    #[command(after_help = "Example:\n  quorate shards pin carts 176 cart-3")]
    Pin {
        /// The set's name
        set: String,
        /// The shard's number
        shard: u32,
        /// The member's instance id
        #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
        instance: String,
    },
    /// Remove the pin of a shard
    #[command(after_help = "Example:\n  quorate shards unpin carts 176")]
    Unpin {
        /// The set's name
        set: String,
        /// The shard's number
        shard: u32,
    },
    /// Delete a set whose members have ended
    #[command(after_help = "Example:\n  quorate shards delete carts")]
    Delete {
        /// The set's name
        set: String,
    },
}

/// Flags of `shards define`.
#[derive(Debug, Args)]
pub struct DefineArgs {
    /// The set's name
    set: String,
    /// The service whose instances may join; it never changes
    #[arg(long, value_name = "NAME")]
    service: Option<String>,
    /// The number of shards, 1 to 4096; it never changes
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=4096))]
    count: Option<u32>,
    /// The most moves at once; 1 to 256 [default: 8]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=256))]
    moves_max: Option<u32>,
    /// The time limit for warming a shard up, and that for releasing it; 1s to 1h [default: 30s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    hand_over_timeout: Option<Duration>,
    /// How long shards wait, unserved, for a member to return; 0s to 1h [default: 10s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    restart_grace: Option<Duration>,
    /// How long a critical member keeps its shards; 0s to 1h [default: 30s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    critical_grace: Option<Duration>,
    /// How long a shard has no owner after its lock expired or was broken; 0s to 60s [default: 0s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    lock_delay: Option<Duration>,
    /// A load fails if its member completes none for this long; 1s to 24h [default: 1m]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    load_timeout: Option<Duration>,
    /// How long a member that cannot load shards gets none, at first; 1s to 1h [default: 30s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    load_backoff: Option<Duration>,
    /// Prefer the members in this zone; can be repeated, and "" prefers none
    #[arg(long = "zone", value_name = "ZONE")]
    zones: Vec<String>,
}

impl ShardsCommand {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Error> {
        let shards = context.client.shards();
        let show = context.show;
        match self {
            Self::Define(args) => define(context, *args).await,
            Self::List { prefix, stale } => {
                let request = ListRequest { prefix: prefix.text(), stale, ..Default::default() };
                let all = context.client.all_pages(request).await?;
                show.answer(&all, |all| list_table(all).into())
            }
            Self::Describe { set, all, stale } => {
                describe(context, &fetch_set(context, set, stale).await?, all)
            }
            Self::Locate { set, key } => {
                locate(context, &fetch_set(context, set, false).await?, &key)
            }
            Self::Watch { set } => watch(context, set).await,
            Self::Pin { set, shard, instance } => pin(context, set, shard, instance).await,
            Self::Unpin { set, shard } => pin(context, set, shard, String::new()).await,
            Self::Delete { set } => {
                let request = DeleteRequest { name: set.clone(), ..Default::default() };
                let deleted = shards.delete(request).await?;
                show.answer(&deleted, |_| format!("deleted {}", printable(&set)).into())
            }
        }
    }
}

async fn define(context: &Context, args: DefineArgs) -> Result<(), Error> {
    let shards = context.client.shards();
    let request = DescribeRequest { name: args.set.clone(), ..Default::default() };
    let mut set = match shards.describe(request).await {
        Ok(found) => found.set.unwrap_or_default(),
        Err(error) if error.reason() != Some(Reason::ShardSetNotFound) => return Err(error.into()),
        Err(_) if args.service.is_some() && args.count.is_some() => ShardSet::default(),
        Err(_) => {
            let name = args.set;
            return Err(Error::Usage(format!("the new set {name:?} needs --service and --count")));
        }
    };
    set.name = args.set;
    set.service = args.service.unwrap_or(set.service);
    set.shard_count = args.count.unwrap_or(set.shard_count);
    set.moves_max = args.moves_max.unwrap_or(set.moves_max);
    for (setting, value, flag) in [
        (&mut set.hand_over_timeout, args.hand_over_timeout, "--hand-over-timeout"),
        (&mut set.restart_grace, args.restart_grace, "--restart-grace"),
        (&mut set.critical_grace, args.critical_grace, "--critical-grace"),
        (&mut set.lock_delay, args.lock_delay, "--lock-delay"),
        (&mut set.load_timeout, args.load_timeout, "--load-timeout"),
        (&mut set.load_backoff, args.load_backoff, "--load-backoff"),
    ] {
        if let Some(value) = value {
            *setting = Some(to_proto(value, flag)?);
        }
    }
    if !args.zones.is_empty() {
        set.zones = args.zones.into_iter().filter(|zone| !zone.is_empty()).collect();
    }
    let defined = shards.define(DefineRequest { set: Some(set), ..Default::default() }).await?;
    context.show.answer(&defined, |defined| sets_table(defined.set.as_slice(), None).into())
}

async fn pin(
    context: &Context,
    name: String,
    shard: u32,
    instance_id: String,
) -> Result<(), Error> {
    let done = match instance_id.as_str() {
        "" => format!("unpinned shard {shard}"),
        instance => format!("pinned shard {shard} to {}", printable(instance)),
    };
    let request = PinRequest { name, shard, instance_id, ..Default::default() };
    context.show.answer(&context.client.shards().pin(request).await?, |_| done.into())
}

/// A set with all pages of its shards. Later pages may show later changes.
async fn fetch_set(
    context: &Context,
    name: String,
    stale: bool,
) -> Result<DescribeResponse, Error> {
    let shards = context.client.shards();
    let request = |first_shard| DescribeRequest { name: name.clone(), stale, first_shard };
    let mut all = shards.describe(request(0)).await?;
    while (all.shards.len() as u32) < all.set.as_ref().map_or(0, |set| set.shard_count) {
        let page = shards.describe(request(all.shards.len() as u32)).await?;
        if page.shards.is_empty() {
            return Err(Error::failed(format!(
                "set {name:?} changed while it was read; try again"
            )));
        }
        all.shards.extend(page.shards);
    }
    Ok(all)
}

fn list_table(all: &ListResponse) -> Table {
    let statuses: BTreeMap<_, _> =
        all.sets.iter().map(|set| &set.name).zip(&all.statuses).collect();
    let status =
        |set: &ShardSet| statuses.get(&set.name).map_or("-".to_owned(), |found| status_text(found));
    sets_table(&all.sets, Some(&status))
}

/// What a set lacks, with one of its errors.
fn status_text(status: &SetStatus) -> String {
    let counts = [
        (status.unowned_count, "without an owner"),
        (status.loading_count, "loading"),
        (status.failed_count, "failed"),
        (status.failing_member_count, "of the members failing"),
    ];
    let parts = counts.iter().filter(|(count, _)| *count > 0);
    let parts: Vec<_> = parts.map(|(count, what)| format!("{count} {what}")).collect();
    match &status.failure {
        _ if parts.is_empty() => "ok".to_owned(),
        Some(failure) => format!("{}; {}", parts.join(", "), failure_text(failure)),
        None => parts.join(", "),
    }
}

fn failure_text(LoadFailure { shard, instance_id, error, .. }: &LoadFailure) -> String {
    printable(&format!("{instance_id} could not load shard {shard}: {error}"))
}

fn sets_table(sets: &[ShardSet], status: Option<&dyn Fn(&ShardSet) -> String>) -> Table {
    let table = Table::of(sets)
        .column("SET", |set| printable(&set.name))
        .column("SERVICE", |set| printable(&set.service))
        .column("SHARDS", |set| set.shard_count)
        .column("MOVES MAX", |set| set.moves_max)
        .column("HAND-OVER", |set| duration(set.hand_over_timeout.as_ref()))
        .column("RESTART GRACE", |set| duration(set.restart_grace.as_ref()))
        .column("CRITICAL GRACE", |set| duration(set.critical_grace.as_ref()))
        .column("LOCK DELAY", |set| duration(set.lock_delay.as_ref()))
        .column("ZONES", |set| optional(&set.zones.join(",")));
    match status {
        Some(status) => table.column("STATUS", status).into(),
        None => table.into(),
    }
}

/// `STATE_OWNED` as `owned`.
fn state_label(state: &str) -> String {
    state.trim_start_matches("STATE_").to_lowercase()
}

/// A shard's state; its load, while the owner does not serve it.
fn shard_state(shard: &Shard) -> String {
    match (shard.state(), shard.load()) {
        (State::Owned, Load::Loading) => "loading".to_owned(),
        (State::Owned, Load::Failed) => "failed".to_owned(),
        (state, _) => state_label(state.as_str_name()),
    }
}

/// A member's state; what follows from its failed loads, while it is otherwise healthy.
fn member_state(member: &Member) -> String {
    let is_healthy = matches!(member.state(), member::State::Active | member::State::Standby);
    match (&member.failure, member.excluded_until) {
        (_, Some(_)) if is_healthy => "excluded".to_owned(),
        (Some(_), None) if is_healthy => "on trial".to_owned(),
        _ => state_label(member.state().as_str_name()),
    }
}

fn describe(context: &Context, found: &DescribeResponse, all: bool) -> Result<(), Error> {
    let show = context.show;
    let is_loading = |shard: &&Shard| shard.load() == Load::Loading && shard.failure.is_none();
    let is_failed = |shard: &&Shard| shard.failure.is_some();
    let is_notable = |shard: &&Shard| {
        all || !shard.next.is_empty()
            || !shard.pin.is_empty()
            || is_loading(shard)
            || is_failed(shard)
    };
    let notable: Vec<&Shard> = found.shards.iter().filter(is_notable).collect();
    if show.format != OutputFormat::Table {
        let table = || if all { shards_table(&notable) } else { members_table(found) };
        return show.answer(found, |_| table().into());
    }
    let count = |state| found.shards.iter().filter(|shard| shard.state() == state).count();
    let set = found.set.clone().unwrap_or_default();
    show.line(&format!(
        "{}: {} shards of the service {}; {} moving, {} without an owner, {} loading, {} failed\n",
        printable(&set.name),
        set.shard_count,
        printable(&set.service),
        count(State::Preparing) + count(State::Releasing),
        count(State::Unowned),
        found.shards.iter().filter(is_loading).count(),
        found.shards.iter().filter(is_failed).count(),
    ))?;
    if found.members.is_empty() {
        show.line("no member has joined")?;
    } else {
        show.shown(&members_table(found).into())?;
    }
    if notable.is_empty() {
        return Ok(());
    }
    show.line("")?;
    show.shown(&shards_table(&notable).into())
}

/// How many shards a member owns, and how many are moving to it.
#[derive(Clone, Copy, Default)]
struct ShardCounts {
    owned: u32,
    incoming: u32,
}

fn members_table(found: &DescribeResponse) -> Table {
    let mut counts: BTreeMap<&str, ShardCounts> = BTreeMap::new();
    for shard in &found.shards {
        counts.entry(&shard.owner).or_default().owned += 1;
        counts.entry(&shard.next).or_default().incoming += 1;
    }
    let shard_failures: BTreeMap<_, _> = found
        .shards
        .iter()
        .filter_map(|shard| shard.failure.as_ref())
        .map(|failure| (&failure.instance_id, failure))
        .collect();
    let mut table = Table::new(&[
        "MEMBER", "ADDRESS", "ZONE", "WEIGHT", "STATE", "SHARDS", "SHARE", "INCOMING", "SINCE",
        "ERROR",
    ]);
    for member in &found.members {
        let ShardCounts { owned, incoming } =
            counts.get(member.instance_id.as_str()).copied().unwrap_or_default();
        let failure =
            member.failure.as_ref().or_else(|| shard_failures.get(&member.instance_id).copied());
        let next_trial = match &member.excluded_until {
            Some(until) => format!("; next trial at {}", time(Some(until))),
            None => String::new(),
        };
        let error = match failure {
            Some(failure) => format!("{}{next_trial}", failure_text(failure)),
            None => String::new(),
        };
        table.row([
            printable(&member.instance_id).into(),
            printable(&member.address).into(),
            optional(&member.zone).into(),
            member.weight.into(),
            member_state(member).into(),
            owned.into(),
            format!("{:.1}%", f64::from(owned) * 100.0 / found.shards.len() as f64).into(),
            incoming.into(),
            time(member.state_time.as_ref()).into(),
            optional(&error).into(),
        ]);
    }
    table
}

fn shards_table(shards: &[&Shard]) -> Table {
    Table::of(shards)
        .column("SHARD", |shard| shard.number)
        .column("STATE", |shard| shard_state(shard))
        .column("OWNER", |shard| optional(&shard.owner))
        .column("TOKEN", |shard| id(shard.fencing_token))
        .column("NEXT", |shard| optional(&shard.next))
        .column("PIN", |shard| optional(&shard.pin))
        .column("SINCE", |shard| time(shard.state_time.as_ref()))
        .column("ERROR", |shard| shard.failure.as_ref().map_or("-".to_owned(), failure_text))
        .into()
}

fn locate(context: &Context, found: &DescribeResponse, key: &str) -> Result<(), Error> {
    let Some(set) = found.set.as_ref().filter(|set| set.shard_count > 0) else {
        return Err(Error::failed("the node returned a set without shards"));
    };
    let number = shard_of(key, set.shard_count);
    let shard = &found.shards[number as usize];
    let owner = found.members.iter().find(|member| member.instance_id == shard.owner);
    let address = owner.map(|member| member.address.clone()).unwrap_or_default();
    let lock = lock_name(&set.name, number);
    if context.show.is_json() {
        return context.show.json(&json!({
            "shard": number,
            "state": shard.state().as_str_name(),
            "load": shard.load().as_str_name(),
            "owner": shard.owner,
            "address": address,
            "next": shard.next,
            "lock": lock,
            "fencingToken": shard.fencing_token,
        }));
    }
    context.show.built(|| {
        fields([
            ("shard", number.to_string()),
            ("state", shard_state(shard)),
            ("owner", shard.owner.clone()),
            ("address", address),
            ("next", shard.next.clone()),
            ("lock", lock),
            ("token", id(shard.fencing_token)),
        ])
    })
}

async fn watch(context: &Context, set: String) -> Result<(), Error> {
    let mut watch = context.client.shards().watch(set);
    let mut reported_breaks = 0;
    loop {
        let update = watch.next().await?;
        let revision = update.revision.value();
        let caught_up = update.is_snapshot;
        if caught_up {
            if watch.breaks() > reported_breaks {
                say("connection lost, resumed with a new snapshot");
            }
            reported_breaks = watch.breaks();
        }
        let response =
            WatchResponse { events: update.events, revision, caught_up, fell_behind: false };
        context.show.message(&response, |response| {
            let lines = response.events.iter().filter_map(event_line);
            Shown::Lines(lines.map(|line| format!("{revision}  {line}")).collect())
        })?;
        if caught_up {
            say(&format!("caught up at revision {revision}"));
        }
    }
}

fn event_line(event: &ShardEvent) -> Option<String> {
    let part = |label: &str, value: &str| match value {
        "" => String::new(),
        value => format!("  {label}{}", printable(value)),
    };
    Some(match event.change.as_ref()? {
        Change::Set(set) => format!("set {}  {} shards", printable(&set.name), set.shard_count),
        Change::Member(member) => format!(
            "member {}  {}{}{}",
            printable(&member.instance_id),
            member_state(member),
            part("", &member.address),
            part("error ", member.failure.as_ref().map_or("", |failure| &failure.error)),
        ),
        Change::Shard(shard) => {
            let number = shard.number;
            let state = shard_state(shard);
            let owner = part("", &shard.owner);
            let token = id(shard.fencing_token);
            let next = part("next ", &shard.next);
            let pin = part("pin ", &shard.pin);
            let error = part("error ", shard.failure.as_ref().map_or("", |failure| &failure.error));
            format!("shard {number}  {state}{owner}  token {token}{next}{pin}{error}")
        }
        Change::RemovedMember(instance) => format!("member {}  removed", printable(instance)),
        Change::Deleted(_) => "set deleted".to_owned(),
    })
}
