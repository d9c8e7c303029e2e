//! `quorate lock`: acquire, renew, release and inspect locks.
//!
//! With a command, the lock is renewed while the command runs, and the command is stopped if the
//! lock is lost. Standard output then belongs to the command.

mod once;

use std::{convert::Infallible, ffi::OsString, future::Future};

use clap::{Args, Subcommand};
use nix::sys::signal::Signal;
use tokio::time::{sleep, timeout};

use crate::cli::{
    Error,
    child::{Ending, Job, Setup, Signals, Watchdog, check_program, grace},
    common::{NameOrPrefix, Prefix, parse_duration, whoami},
    context::Context,
    output::{
        self, Markers, Shown, Table, duration, optional, printable, say, stderr_is_terminal, time,
    },
};
use quorate_client as client;
use quorate_client::LockGuard;
use quorate_proto::lock::v1::{
    AcquireRequest, AcquireResponse, BreakRequest, DescribeRequest, ListRequest, ListResponse,
    Lock, LockEvent, ReleaseRequest, RenewRequest, WatchRequest, lock_event::Kind,
};
use quorate_types::Duration;

/// Shells report a death by a signal as this plus the signal's number.
const SIGNAL_EXIT_BASE: u8 = 128;

/// How long an interrupted command tries to leave the queue.
const WITHDRAWAL_TIME_MAX: Duration = Duration::from_secs(2);

/// After this time without a grant, a user at a terminal sees a message.
const WAIT_NOTICE_DELAY: Duration = Duration::from_secs(1);

/// `quorate lock`.
#[derive(Debug, Subcommand)]
pub enum LockCommand {
    /// Acquire a lock; with CMD, hold it while CMD runs
    #[command(
        after_help = "Examples:\n  quorate lock acquire demo --ttl 10s -- ./backup.sh\n  quorate -o json lock acquire demo --ttl 30s --wait 0s\n  quorate lock acquire data --shared -- ./report.sh\n  quorate lock acquire deploys --permits 3 -- ./deploy.sh\n  quorate lock acquire nightly --once-per 1d -- ./report.sh\n\nCMD gets QUORATE_LOCK_NAME and QUORATE_FENCING_TOKEN in its environment. quorate exits with\nCMD's exit code; use --error-exit-code to distinguish quorate's own errors. Signals are forwarded\nto CMD. The lock is released when CMD and the processes that it started have ended, except daemons.\n\nIf renewals fail or quorate is suspended (Ctrl-Z), these processes get SIGTERM, and after a fifth\nof the TTL (at most 5s) SIGKILL, before the lock expires; quorate then exits with 74. They can\noverlap with the next holder only if the lock was taken away or this machine was paused. If\nquorate is killed, they are stopped too.\n\nWithout CMD, the lock is held until its TTL expires or it is released."
    )]
    Acquire(AcquireArgs),
    /// Extend a held lock by its TTL
    #[command(after_help = "Example:\n  quorate lock renew demo --fencing-token 42")]
    Renew(GrantArgs),
    /// Release a held lock
    #[command(after_help = "Example:\n  quorate lock release demo --fencing-token 42")]
    Release(GrantArgs),
    /// Take a lock from its holders; every node logs it
    #[command(
        after_help = "Example:\n  quorate lock break demo --fencing-token 42 --reason stuck\n\nThe tokens are void at once, but a holder notices only at its next renewal. Its lock delay applies."
    )]
    Break(BreakArgs),
    /// Show the holders and the waiters of a lock
    #[command(after_help = "Example:\n  quorate lock describe demo")]
    Describe(DescribeArgs),
    /// List held locks
    #[command(after_help = "Example:\n  quorate lock list --prefix jobs/")]
    List {
        #[command(flatten)]
        prefix: Prefix,
        /// Read the local state of the node that answers, which may be stale
        #[arg(long)]
        stale: bool,
    },
    /// Stream events when locks are granted and released
    #[command(after_help = "Example:\n  quorate lock watch --prefix jobs/")]
    Watch {
        #[command(flatten)]
        locks: NameOrPrefix,
    },
}

/// Flags of `lock acquire`.
#[derive(Debug, Args)]
pub struct AcquireArgs {
    /// The lock's name
    name: String,
    /// Hold the lock together with other shared holders, as a reader
    #[arg(long, conflicts_with = "permits")]
    shared: bool,
    /// Take one permit of a semaphore with N; 1 to 1000
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    permits: Option<u32>,
    /// For cron: of all hosts that start CMD within half of this period, one runs it; the others exit with 0
    #[arg(long, value_name = "PERIOD", requires = "command", value_parser = once::parse_period)]
    once_per: Option<Duration>,
    #[command(flatten)]
    hold: HoldArgs,
}

/// Flags of the commands that wait for a lock and hold it.
#[derive(Debug, Args)]
pub(super) struct HoldArgs {
    /// Time after the last renewal at which the lock expires; 1s to 24h
    #[arg(long, default_value = "30s", value_name = "DURATION", value_parser = parse_duration)]
    ttl: Duration,
    /// How long to wait for the lock: forever, 0s to try once, or a duration
    #[arg(long, default_value = "forever", value_name = "forever|0s|D", value_parser = parse_wait)]
    wait: Wait,
    /// Keep others out for this long if CMD is killed, or the lock expires or is broken; at most 60s [default: 0s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    lock_delay: Option<Duration>,
    /// Your name, shown to others as the owner [default: the user name and process id]
    #[arg(long = "as", value_name = "NAME")]
    owner: Option<String>,
    /// Exit with this code if quorate itself fails, to distinguish it from the exit codes of CMD
    #[arg(short = 'E', long, value_name = "CODE")]
    error_exit_code: Option<u8>,
    /// Command to run while the lock is held
    #[arg(last = true, value_name = "CMD")]
    command: Vec<OsString>,
}

/// How long to wait for the lock; `None` waits indefinitely.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Wait(Option<Duration>);

/// Identifies a grant.
#[derive(Debug, Args)]
pub struct GrantArgs {
    /// The lock's name
    name: String,
    /// Fencing token of the grant
    #[arg(long, value_name = "N")]
    fencing_token: u64,
}

/// Flags of `lock break`.
#[derive(Debug, Args)]
pub struct BreakArgs {
    /// The lock's name
    name: String,
    /// Break only the grant with this token [default: all current grants]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    fencing_token: Option<u64>,
    /// Why, for the nodes' logs
    #[arg(long, value_name = "TEXT")]
    reason: String,
    /// Begin no lock delay, and end those that have begun; only if the holders have stopped
    #[arg(long)]
    skip_delay: bool,
}

/// Flags of `lock describe`.
#[derive(Debug, Args)]
pub struct DescribeArgs {
    /// The lock's name
    name: String,
    /// Of the waiters, show only those with this label
    #[arg(long, value_name = "OWNER")]
    waiter: Option<String>,
    /// Read the local state of the node that answers, which may be stale
    #[arg(long)]
    stale: bool,
}

impl LockCommand {
    /// Returns the exit code, which may be that of the user's command.
    pub(crate) async fn run(self, context: &Context) -> Result<u8, Error> {
        match self {
            Self::Acquire(AcquireArgs { name, shared, permits, once_per, hold }) => {
                let permits = permits.unwrap_or(0);
                let request = AcquireRequest { name, shared, permits, ..Default::default() };
                return match once_per {
                    Some(period) => hold.hold_once(context, request, period).await,
                    None => hold.hold(context, request).await,
                };
            }
            Self::Break(args) => break_lock(context, args).await?,
            Self::Renew(args) => renew(context, args).await?,
            Self::Release(args) => release(context, args).await?,
            Self::Describe(args) => describe(context, args).await?,
            Self::List { prefix, stale } => list(context, prefix, stale).await?,
            Self::Watch { locks } => watch(context, locks).await?,
        }
        Ok(0)
    }
}

impl HoldArgs {
    /// Runs the command if this host wins the schedule. One that cannot start it leaves it to others.
    async fn hold_once(
        self,
        context: &Context,
        request: AcquireRequest,
        period: Duration,
    ) -> Result<u8, Error> {
        check_program(&self.command[0])?;
        let owner = self.owner.clone().unwrap_or_else(whoami);
        let code = self.error_exit_code;
        let won = once::claim(context, &request.name, period, &owner).await;
        let Some(claim) = won.map_err(|error| error.exiting_with(code))? else { return Ok(0) };
        let mut may_have_run = false;
        let ended = acquire(context, request, self, &mut may_have_run).await;
        if !may_have_run {
            claim.give_back(&context.client.kv()).await;
        }
        ended.map_err(|error| error.exiting_with(code))
    }

    /// Completes a request with these flags, acquires the lock, and runs the command if there is one.
    pub(super) async fn hold(
        self,
        context: &Context,
        request: AcquireRequest,
    ) -> Result<u8, Error> {
        let code = self.error_exit_code;
        acquire(context, request, self, &mut false).await.map_err(|error| error.exiting_with(code))
    }
}

/// Acquires the lock, and runs the command if there is one. Sets `may_have_run` unless the command
/// certainly never started; the caller needs that after an error too.
async fn acquire(
    context: &Context,
    request: AcquireRequest,
    args: HoldArgs,
    may_have_run: &mut bool,
) -> Result<u8, Error> {
    let HoldArgs { ttl, wait, lock_delay, owner, command, error_exit_code: _ } = args;
    let request = AcquireRequest {
        ttl: Some(to_proto(ttl, "--ttl")?),
        wait: wait.0.map(|wait| to_proto(wait, "--wait")).transpose()?,
        lock_delay: lock_delay.map(|delay| to_proto(delay, "--lock-delay")).transpose()?,
        owner: owner.unwrap_or_else(whoami),
        ..request
    };
    let client = if wait.0.is_none() { context.waiting_client()? } else { context.client.clone() };
    let locks = client.locks();
    if command.is_empty() {
        return match granted(&locks, &request, locks.acquire(request.clone())).await? {
            Waited::Granted(grant) => context.show.answer(&grant, grant_table).map(|()| 0),
            Waited::Interrupted(code) => Ok(code),
        };
    }
    let watchdog = Watchdog::start(Setup::default())?;
    let guard = match granted(&locks, &request, locks.acquire_guard(request.clone())).await? {
        Waited::Granted(guard) => guard,
        Waited::Interrupted(code) => return Ok(code),
    };
    let has_delay = lock_delay.is_some_and(|delay| !delay.is_zero());
    run_while_held(guard, ttl, has_delay, watchdog, &command, may_have_run).await
}

/// How the wait for a lock has ended.
enum Waited<T> {
    Granted(T),
    /// A signal has ended it. This is the exit code.
    Interrupted(u8),
}

/// Waits for the grant, and shows the position in the queue at a terminal if that takes long. After a signal, it
/// leaves the queue: a place outlasts the process.
async fn granted<T>(
    locks: &client::Locks,
    request: &AcquireRequest,
    grant: impl Future<Output = Result<T, client::Error>>,
) -> Result<Waited<T>, Error> {
    let mut signals = Signals::of(&[Signal::SIGINT, Signal::SIGTERM])?;
    let signal = tokio::select! {
        grant = grant => return Ok(Waited::Granted(grant?)),
        signal = signals.next() => signal,
        never = show_position(locks, request), if stderr_is_terminal() => match never {},
    };
    let _too_late = timeout(WITHDRAWAL_TIME_MAX, locks.withdrawn(&request.name)).await;
    Ok(Waited::Interrupted(SIGNAL_EXIT_BASE + signal as u8))
}

async fn show_position(locks: &client::Locks, request: &AcquireRequest) -> Infallible {
    let name = &request.name;
    let describe =
        DescribeRequest { name: name.clone(), waiter_owner: request.owner.clone(), stale: true };
    let mut shown = None;
    loop {
        sleep(WAIT_NOTICE_DELAY).await;
        let lock = locks.describe(describe.clone()).await.ok().and_then(|answer| answer.lock);
        // The position is known only if no other waiter has this label.
        let position = match lock.unwrap_or_default().waiters.as_slice() {
            [waiter] => format!(" at position {}", waiter.position),
            _ => String::new(),
        };
        if shown.as_ref() != Some(&position) {
            say(&format!("waiting for lock {name:?}{position}; press Ctrl-C to cancel"));
            shown = Some(position);
        }
    }
}

/// Runs a command and returns its exit code. Releases the lock once all its processes have ended.
async fn run_while_held(
    guard: LockGuard,
    ttl: Duration,
    has_delay: bool,
    watchdog: Watchdog,
    command: &[OsString],
    may_have_run: &mut bool,
) -> Result<u8, Error> {
    let environment = [
        ("QUORATE_LOCK_NAME", guard.name().to_owned()),
        ("QUORATE_FENCING_TOKEN", guard.fencing_token().to_string()),
    ];
    let lock = Some(&guard);
    let job = Job { command, environment: &environment, grace: grace(ttl), end: None, lock };
    let ending = watchdog.run(job).await;
    *may_have_run = !matches!(ending, Ok(Ending::NotStarted(_)));
    let status = match ending {
        Ok(Ending::Ended(status) | Ending::NotStarted(status)) => Ok(status),
        Ok(Ending::Stopped) => {
            let command = command[0].to_string_lossy();
            let name = guard.name();
            let what = format!("stopped {command:?} because lock {name:?} was lost");
            return Err(Error::LockLost(what));
        }
        Err(error) => Err(error),
    };
    if has_delay && !status.as_ref().is_ok_and(|status| status.code() <= SIGNAL_EXIT_BASE) {
        say("the command was killed; the lock expires, and its lock delay follows");
    } else if let Err(lost) = release_after_command(guard).await {
        if status.as_ref().is_ok_and(|status| status.code() == 0) {
            return Err(Error::LockLost(lost));
        }
        say(&lost);
    }
    Ok(status?.propagate())
}

/// Fails if the lock had been lost, so that the command may have run without it.
async fn release_after_command(guard: LockGuard) -> Result<(), String> {
    let name = guard.name().to_owned();
    match guard.release().await {
        Ok(_) => {}
        Err(error) if error.reason() == Some(client::Reason::WrongFencingToken) => {
            return Err(format!("lock {name:?} was lost before the command had ended"));
        }
        Err(error) => {
            say(&format!("cannot release lock {name:?}, it expires after its TTL: {error}"))
        }
    }
    Ok(())
}

fn grant_table(grant: &AcquireResponse) -> Shown {
    Table::of([grant])
        .column("NAME", |grant| printable(&grant.name))
        .column("FENCING TOKEN", |grant| grant.fencing_token)
        .column("SESSION", |grant| grant.session_id)
        .column("TTL", |grant| duration(grant.ttl.as_ref()))
        .into()
}

async fn renew(context: &Context, args: GrantArgs) -> Result<(), Error> {
    let request = RenewRequest { name: args.name, fencing_token: args.fencing_token };
    let answer = context.client.locks().renew(request).await?;
    context.show.answer(&answer, |answer| {
        let ttl = duration(answer.ttl.as_ref());
        format!("renewed {} for {ttl}", printable(&answer.name)).into()
    })
}

async fn release(context: &Context, args: GrantArgs) -> Result<(), Error> {
    let GrantArgs { name, fencing_token } = args;
    let request = ReleaseRequest { name: name.clone(), fencing_token, ..Default::default() };
    let answer = context.client.locks().release(request).await?;
    context.show.answer(&answer, |answer| {
        format!("released {}, revision {}", printable(&name), answer.revision).into()
    })
}

async fn break_lock(context: &Context, args: BreakArgs) -> Result<(), Error> {
    let request = BreakRequest {
        name: args.name.clone(),
        fencing_token: args.fencing_token.unwrap_or(0),
        reason: args.reason,
        skip_delay: args.skip_delay,
        operator: whoami(),
        ..Default::default()
    };
    let answer = context.client.locks().break_lock(request).await?;
    context.show.answer(&answer, |answer| {
        let name = printable(&args.name);
        let broken =
            answer.fencing_tokens.iter().map(|token| format!("broke {name}, token {token}"));
        let delay = answer.lock_delay.map(|delay| {
            format!("a lock delay of {} has begun; --skip-delay ends it", duration(Some(&delay)))
        });
        Shown::Lines(broken.chain(delay).collect())
    })
}

async fn describe(context: &Context, args: DescribeArgs) -> Result<(), Error> {
    let waiter_owner = args.waiter.unwrap_or_default();
    let request = DescribeRequest { name: args.name, stale: args.stale, waiter_owner };
    let answer = context.client.locks().describe(request).await?;
    context.show.answer(&answer, |answer| description(&answer.lock.clone().unwrap_or_default()))
}

fn description(lock: &Lock) -> Shown {
    if lock.holder.is_none() && lock.delayed.is_empty() {
        return format!("{} is free", printable(&lock.name)).into();
    }
    let mut table = Table::new(&["PLACE", "OWNER", "TOKEN", "SESSION", "TTL", "MODE", "SINCE"]);
    for holder in lock.holder.iter().chain(&lock.other_holders) {
        table.row([
            "holder".into(),
            optional(&holder.owner).into(),
            holder.fencing_token.into(),
            holder.session_id.into(),
            duration(holder.ttl.as_ref()).into(),
            mode(holder.shared, holder.permits).into(),
            time(holder.acquire_time.as_ref()).into(),
        ]);
    }
    for delayed in &lock.delayed {
        table.row([
            "lock delay".into(),
            optional(&delayed.owner).into(),
            delayed.fencing_token.into(),
            "-".into(),
            "-".into(),
            "-".into(),
            format!("until {}", time(delayed.end_time.as_ref())).into(),
        ]);
    }
    for waiter in &lock.waiters {
        table.row([
            format!("waiter {}", waiter.position).into(),
            optional(&waiter.owner).into(),
            "-".into(),
            output::id(waiter.session_id).into(),
            "-".into(),
            mode(waiter.shared, waiter.permits).into(),
            time(waiter.enqueue_time.as_ref()).into(),
        ]);
    }
    table.into()
}

fn mode(shared: bool, permits: u32) -> String {
    match (shared, permits) {
        (true, _) => "shared".to_owned(),
        (false, 0) => "exclusive".to_owned(),
        (false, permits) => format!("semaphore({permits})"),
    }
}

async fn list(context: &Context, prefix: Prefix, stale: bool) -> Result<(), Error> {
    let all = held_locks(context, prefix.text(), stale).await?;
    context.show.answer(&all, |all| locks_table(&all.locks).into())
}

/// All pages of the locks with a prefix.
pub(super) async fn held_locks(
    context: &Context,
    prefix: String,
    stale: bool,
) -> Result<ListResponse, Error> {
    Ok(context.client.all_pages(ListRequest { prefix, stale, ..Default::default() }).await?)
}

fn locks_table(locks: &[Lock]) -> Table {
    let mut table = Table::new(&[
        "NAME", "OWNER", "TOKEN", "SESSION", "TTL", "WAITERS", "GRANTS", "MODE", "SINCE",
    ]);
    for lock in locks {
        let holder = lock.holder.clone().unwrap_or_default();
        table.row([
            printable(&lock.name).into(),
            optional(&holder.owner).into(),
            output::id(holder.fencing_token).into(),
            output::id(holder.session_id).into(),
            duration(holder.ttl.as_ref()).into(),
            lock.waiter_count.into(),
            u64::from(lock.grant_count).into(),
            match lock.holder {
                Some(_) => mode(holder.shared, holder.permits).into(),
                None => "lock delay".into(),
            },
            time(holder.acquire_time.as_ref()).into(),
        ]);
    }
    table
}

async fn watch(context: &Context, locks: NameOrPrefix) -> Result<(), Error> {
    let (name, prefix) = locks.split()?;
    let request = WatchRequest { name, prefix };
    let mut watch = context.client.locks().watch(request);
    let mut markers = Markers::default();
    while let Some(response) = watch.next().await? {
        let place = format!("revision {}", response.revision);
        context.show.message(&response, |response| {
            Shown::Lines(response.events.iter().map(change).collect())
        })?;
        markers.annotate(watch.breaks(), response.caught_up, response.fell_behind, &place);
    }
    Ok(())
}

fn change(event: &LockEvent) -> String {
    let lock = event.lock.clone().unwrap_or_default();
    let name = printable(&lock.name);
    match (event.kind(), lock.holder) {
        (Kind::Granted, Some(holder)) => format!(
            "{}  GRANTED  {name}  {}  token {}",
            event.revision,
            optional(&holder.owner),
            holder.fencing_token
        ),
        (Kind::Left, Some(holder)) => {
            format!("{}  LEFT     {name}  token {}", event.revision, holder.fencing_token)
        }
        _ => format!("{}  FREED    {name}", event.revision),
    }
}

fn parse_wait(text: &str) -> Result<Wait, String> {
    if text == "forever" {
        return Ok(Wait(None));
    }
    parse_duration(text)
        .map(|wait| Wait(Some(wait)))
        .map_err(|_| format!("`{text}` is neither `forever` nor a duration such as 0s or 30s"))
}

/// Converts a duration for a request.
pub(crate) fn to_proto(span: Duration, flag: &str) -> Result<prost_types::Duration, Error> {
    prost_types::Duration::try_from(span)
        .map_err(|_| Error::Usage(format!("{flag}: {span:?} is too long")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_is_forever_or_a_duration() {
        assert_eq!(parse_wait("forever"), Ok(Wait(None)));
        assert_eq!(parse_wait("0s"), Ok(Wait(Some(Duration::ZERO))));
        assert!(parse_wait("never").expect_err("no such word").contains("never"));
    }
}
