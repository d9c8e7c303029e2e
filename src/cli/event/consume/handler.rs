//! `quorate events consume -- CMD`: runs a handler for each event, and settles by its exit code.
//!
//! A worker fetches one event when it is idle, so no event waits here while its timeout runs. The
//! handler's watchdog has the end of the delivery as its deadline, and each extension moves that.
//! So a handler has ended before another consumer gets its event, even if `quorate` is suspended.

use std::{cell::OnceCell, convert::Infallible, ffi::OsString, future::pending, io, pin::pin};

use clap::Args;
use futures_util::future::join_all;
use nix::sys::signal::Signal;
use tokio::{
    sync::Mutex,
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    fetch::{Fetcher, RETRY_INTERVAL, is_transient},
    process::{Tail, payload, variables},
};
use crate::cli::{
    Error,
    child::{
        Ending, Job, NOT_FOUND, NOT_RUN, Orders, Setup, Signals, Status, Watchdog, check_program,
        grace,
    },
    common::parse_duration,
    context::Context,
    output::say,
};
use quorate_client::{self as client, Client};
use quorate_proto::{
    event::v1::RecordedEvent,
    group::v1::{Action, Delivery, ExtendRequest, Extension, SettleRequest, Settlement},
};
use quorate_resilience::backoff;
use quorate_types::Duration;

/// The exit code that parks an event: `EX_DATAERR` of sysexits(3).
const PARK: u8 = 65;

/// The default delay before the second attempt, and the delay at which the doubling ends.
const RETRY_DELAY: Duration = Duration::from_secs(1);
const DOUBLED_DELAY_MAX: Duration = Duration::from_secs(300);

/// The cluster's limit for a delay.
const DELAY_MAX: Duration = Duration::from_secs(86_400);

/// How often a delivery is extended within the group's timeout.
const EXTENSIONS_PER_TIMEOUT: u32 = 3;

/// After a signal, the time for the response to a fetch that is in flight.
const FETCH_GRACE: Duration = Duration::from_millis(500);

/// The flags of `events consume` that need a command.
#[derive(Debug, Args)]
pub(super) struct HandlerArgs {
    /// Most runs of CMD at the same time; 1 to 100 [default: 1]
    #[arg(long, value_name = "N", requires = "command", value_parser = clap::value_parser!(u8).range(1..=100))]
    concurrency: Option<u8>,
    /// Stop a run of CMD after this time, and retry its event [default: none]
    #[arg(long, value_name = "DURATION", requires = "command", value_parser = parse_time_limit)]
    time_limit: Option<Duration>,
    /// Delay before the second attempt; it doubles with each further one, up to 5m [default: 1s]
    #[arg(long, value_name = "DURATION", requires = "command", value_parser = parse_delay)]
    retry_delay: Option<Duration>,
}

pub(super) struct Handler {
    client: Client,
    group: String,
    consumer: String,
    args: HandlerArgs,
    command: Vec<OsString>,
    /// No further event is fetched.
    finishing: CancellationToken,
    /// The running commands are stopped too.
    aborting: CancellationToken,
}

/// The time for which a delivery is certainly this consumer's.
#[derive(Clone, Copy)]
struct Lease {
    since: Instant,
    ack_timeout: Duration,
}

/// Why a run did not end by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stop {
    Lost,
    Unconfirmed,
    TimeLimit,
    Aborted,
}

/// The result of one run of the command.
struct Run {
    ending: Result<Status, Stop>,
    /// The end of its standard error.
    errors: String,
}

impl Handler {
    pub(super) fn new(
        context: &Context,
        fetcher: &Fetcher,
        args: HandlerArgs,
        command: Vec<OsString>,
    ) -> Self {
        Self {
            client: context.client.clone(),
            group: fetcher.group.clone(),
            consumer: fetcher.consumer.clone(),
            args,
            command,
            finishing: CancellationToken::new(),
            aborting: CancellationToken::new(),
        }
    }

    /// Handles events until the limit, a signal or an error. Runs that have begun are finished.
    pub(super) async fn run(self, fetcher: Fetcher) -> Result<(), Error> {
        check_program(&self.command[0])?;
        let signals = Signals::of(&[Signal::SIGINT, Signal::SIGTERM])?;
        let fetcher = Mutex::new(fetcher);
        let workers = (0..self.args.concurrency.unwrap_or(1)).map(|_| self.work(&fetcher));
        tokio::select! {
            ended = join_all(workers) => ended.into_iter().collect(),
            never = self.handle_signals(signals) => match never {},
        }
    }

    async fn handle_signals(&self, mut signals: Signals) -> Infallible {
        signals.next().await;
        self.finishing.cancel();
        say("finishing the current events; a second signal stops them");
        signals.next().await;
        self.aborting.cancel();
        pending().await
    }

    async fn work(&self, fetcher: &Mutex<Fetcher>) -> Result<(), Error> {
        // The end of one worker ends the others.
        let _finish = self.finishing.clone().drop_guard();
        while let Some(delivery) = self.fetch(fetcher).await? {
            self.handle(delivery).await?;
        }
        Ok(())
    }

    async fn fetch(&self, fetcher: &Mutex<Fetcher>) -> Result<Option<Delivery>, Error> {
        let mut fetcher = fetcher.lock().await;
        if self.finishing.is_cancelled() {
            return Ok(None);
        }
        let mut next = pin!(fetcher.next(1));
        let fetched = match self.finishing.run_until_cancelled(&mut next).await {
            Some(fetched) => fetched,
            None => timeout(FETCH_GRACE, next).await.unwrap_or(Ok(None)),
        };
        Ok(fetched?.and_then(|mut deliveries| deliveries.pop()))
    }

    async fn handle(&self, delivery: Delivery) -> Result<(), Error> {
        let Delivery { event, attempt, delivery_id, .. } = delivery;
        let event = event.unwrap_or_default();
        let id = Extension { position: event.position, delivery_id };
        let report = |what: &str| say(&format!("event {}, attempt {attempt}: {what}", id.position));
        let Some(mut environment) = variables(&event) else {
            let reason = "its headers and metadata are too long for an environment variable";
            report(reason);
            return self.settle(id, Action::Park, None, reason.to_owned()).await;
        };
        environment.extend([
            ("QUORATE_GROUP", self.group.clone()),
            ("QUORATE_CONSUMER", self.consumer.clone()),
            ("QUORATE_EVENT_ATTEMPT", attempt.to_string()),
        ]);
        // A fetch does not report how long its deliveries last, but an extension does.
        let lease = self.retry(async || self.extend(&self.client, id).await).await;
        let Run { ending, errors } = match lease {
            Ok(Some(lease)) => self.execute(id, lease, &event, &environment).await?,
            Ok(None) => Run { ending: Err(Stop::Lost), errors: String::new() },
            Err(error) if is_transient(&error) => {
                Run { ending: Err(Stop::Unconfirmed), errors: String::new() }
            }
            Err(error) => return Err(error.into()),
        };
        let cause = match ending {
            Ok(Status::Exited(0)) => {
                return self.settle(id, Action::Acknowledge, None, String::new()).await;
            }
            Ok(Status::Exited(code)) => format!("exit code {code}"),
            Ok(Status::Killed(signal)) => format!("killed by signal {signal}"),
            Err(Stop::Lost) => "stopped because the delivery was lost".to_owned(),
            Err(Stop::Unconfirmed) => "stopped because the delivery was not extended".to_owned(),
            Err(Stop::TimeLimit) => "stopped at the --time-limit".to_owned(),
            Err(Stop::Aborted) => "stopped because the consumer was shut down".to_owned(),
        };
        report(&cause);
        let reason = if errors.is_empty() { cause } else { format!("{cause}: {errors}") };
        let delay = Some(retry_delay(self.args.retry_delay.unwrap_or(RETRY_DELAY), attempt));
        match ending {
            Ok(Status::Exited(PARK)) => self.settle(id, Action::Park, None, reason).await,
            Ok(Status::Exited(code @ (NOT_RUN | NOT_FOUND))) => {
                self.finishing.cancel();
                self.settle(id, Action::Retry, delay, reason).await?;
                let name = self.command[0].display();
                let what = format!("stopped consuming: {name}, or a program in it, cannot be run");
                Err(Error::failed(what).exiting_with(Some(code)))
            }
            Err(Stop::Lost) => Ok(()),
            Err(Stop::Aborted | Stop::Unconfirmed) => {
                self.settle(id, Action::Retry, None, reason).await
            }
            _ => self.settle(id, Action::Retry, delay, reason).await,
        }
    }

    async fn execute(
        &self,
        id: Extension,
        lease: Lease,
        event: &RecordedEvent,
        environment: &[(&str, String)],
    ) -> Result<Run, Error> {
        let failed = |error: io::Error| Error::failed(format!("cannot prepare CMD: {error}"));
        let (tail, errors) = Tail::start().map_err(failed)?;
        let input = Some(payload(event).map_err(failed)?);
        let setup = Setup {
            input,
            errors: Some(errors),
            own_group: true,
            may_restart: false,
            reload: None,
            stops_leftovers: true,
        };
        let job = Job {
            command: &self.command,
            environment,
            grace: grace(lease.ack_timeout),
            end: Some(lease.since + lease.ack_timeout),
            lock: None,
        };
        let stop = OnceCell::new();
        let director = async |orders: Orders| {
            let limit = self.args.time_limit.unwrap_or(Duration::MAX);
            let why = tokio::select! {
                kept = timeout(limit, self.keep(id, lease, &orders)) => match kept {
                    Ok(()) => Stop::Lost,
                    Err(_) => Stop::TimeLimit,
                },
                () = self.aborting.cancelled() => Stop::Aborted,
            };
            let _ = stop.set(why);
            orders.stop().await;
            pending::<Infallible>().await
        };
        let ending = match Watchdog::start(setup)?.direct(job, director).await? {
            Ending::Ended(status) | Ending::NotStarted(status) => Ok(status),
            Ending::Stopped => Err(stop.get().copied().unwrap_or(Stop::Unconfirmed)),
        };
        Ok(Run { ending, errors: tail.finish().await })
    }

    /// Extends a delivery until it is lost. In an outage, the deadline stops the command.
    async fn keep(&self, id: Extension, lease: Lease, orders: &Orders) {
        let due = |lease: Lease| lease.since + lease.ack_timeout / EXTENSIONS_PER_TIMEOUT;
        let mut next = due(lease);
        let mut within = lease.ack_timeout;
        loop {
            sleep_until(next).await;
            // A frozen node must not use up the time that is left.
            let client = self.client.with_timeout(self.client.timeout().min(within / 2));
            match self.extend(&client, id).await {
                Ok(Some(lease)) => {
                    // The group's timeout may have been updated.
                    orders.end_by(lease.since + lease.ack_timeout, grace(lease.ack_timeout)).await;
                    next = due(lease);
                    within = lease.ack_timeout;
                }
                Err(error) if is_transient(&error) => next = Instant::now() + RETRY_INTERVAL,
                Ok(None) | Err(_) => return,
            }
        }
    }

    /// `None` if the delivery is lost.
    async fn extend(&self, client: &Client, id: Extension) -> Result<Option<Lease>, client::Error> {
        let since = Instant::now();
        let request = ExtendRequest { group: self.group.clone(), extensions: vec![id] };
        let answer = client.groups().extend(request).await?;
        if !answer.expired.is_empty() {
            return Ok(None);
        }
        let ack_timeout = answer.ack_timeout.and_then(|timeout| Duration::try_from(timeout).ok());
        Ok(ack_timeout.map(|ack_timeout| Lease { since, ack_timeout }))
    }

    async fn settle(
        &self,
        Extension { position, delivery_id }: Extension,
        action: Action,
        delay: Option<Duration>,
        reason: String,
    ) -> Result<(), Error> {
        let delay = delay.map(|delay| delay.try_into().expect("it is at most a day"));
        let settlement = Settlement { position, delivery_id, action: action.into(), delay, reason };
        let request = SettleRequest {
            group: self.group.clone(),
            settlements: vec![settlement],
            request_id: String::new(),
        };
        let groups = self.client.groups();
        match self.retry(async || groups.settle(request.clone()).await).await {
            Ok(answer) if answer.expired.is_empty() || action == Action::Retry => {}
            Ok(_) => say(&format!("event {position} was settled too late, and may run again")),
            Err(error) if is_transient(&error) => {
                say(&format!("cannot settle event {position}, so it may run again: {error}"));
            }
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Repeats a call through a short outage.
    async fn retry<T>(
        &self,
        call: impl AsyncFn() -> Result<T, client::Error>,
    ) -> Result<T, client::Error> {
        let began = Instant::now();
        loop {
            let answer = call().await;
            let has_time = began.elapsed() < self.client.reconnect_timeout();
            if !answer.as_ref().is_err_and(is_transient)
                || !has_time
                || self.aborting.is_cancelled()
            {
                return answer;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}

/// The delay after this attempt, counted from 1.
fn retry_delay(first: Duration, attempt: u32) -> Duration {
    backoff::doubled(first, attempt.saturating_sub(1), DOUBLED_DELAY_MAX).max(first)
}

fn parse_delay(text: &str) -> Result<Duration, String> {
    let delay = parse_duration(text).map_err(|error| error.to_string())?;
    if delay > DELAY_MAX { Err(format!("`{text}` is more than 24h")) } else { Ok(delay) }
}

fn parse_time_limit(text: &str) -> Result<Duration, String> {
    let limit = parse_duration(text).map_err(|error| error.to_string())?;
    if limit.is_zero() { Err("omit the flag for no limit".to_owned()) } else { Ok(limit) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_up_to_five_minutes_and_is_never_below_the_first() {
        let delay = |first, attempt| retry_delay(Duration::from_secs(first), attempt).as_secs();
        assert_eq!([1, 2, 3, 10, u32::MAX].map(|attempt| delay(1, attempt)), [1, 2, 4, 300, 300]);
        assert_eq!([delay(0, 9), delay(600, 9)], [0, 600]);
    }
}
