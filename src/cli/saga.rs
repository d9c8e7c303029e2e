//! `quorate saga`: run, start, inspect and steer sagas.

mod targets;

use std::{fmt::Write as _, fs, net::SocketAddr, path::PathBuf, sync::Arc};

use axum::{Router, http::StatusCode, routing::get};
use clap::{
    Args, Subcommand,
    builder::{PossibleValuesParser, TypedValueParser as _},
};
use nix::sys::signal::Signal::{SIGINT, SIGTERM};
use serde_json::{Value, json};
use tokio::{
    net::TcpListener,
    sync::{Mutex, oneshot},
    time::timeout,
};
use tonic::Code;

use crate::cli::{
    Error,
    child::Signals,
    common::{Input, parse_duration, parse_limit},
    context::Context,
    output::{Shown, Table, fields, optional, printable, say, time},
};
use quorate_net::{ProbeTrust, probe_config};
use quorate_saga::{
    self as saga, Cancelled, Counts, Definition, Description, Listed, Queue, Runner, Saga, Sagas,
    Started, State, Target,
};
use quorate_types::Duration;

/// The largest file of a definition, in bytes; spaces do not count towards the limit of a saga.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// How many ended sagas a list has by default.
const ENDED_DEFAULT: u64 = 100;
const LISTED_STATES: [&str; 5] = ["running", "stuck", "completed", "compensated", "abandoned"];

/// `quorate saga`.
#[derive(Debug, Args)]
pub struct SagaArgs {
    /// The queue: a stream, a consumer group, and the keys NAME/ID
    #[arg(long, global = true, default_value = "sagas", value_name = "NAME")]
    #[arg(value_parser = Queue::new)]
    queue: Queue,
    #[command(subcommand)]
    command: SagaCommand,
}

#[derive(Debug, Subcommand)]
enum SagaCommand {
    /// Call the participants of sagas until this command is stopped
    #[command(
        after_help = "Example:\n  quorate saga run --allow http://stock:8080/saga --allow grpc://bank:50051\n\nAny number of runners can share a queue. SIGTERM finishes the calls in flight; a second signal\nstops at once. See docs/guides/saga.md."
    )]
    Run(RunArgs),
    /// Start a saga from its definition in JSON
    #[command(
        after_help = "Example:\n  quorate saga start order.json --id order-7 --wait\n\nWith --wait, the exit code is 0 if the saga is completed, 74 if it is compensated, 73 if it is\nstuck, and 68 if it is still running."
    )]
    Start {
        /// The definition; - is standard input
        #[arg(value_name = "FILE")]
        file: Input,
        /// The saga's id, which makes it safe to repeat this command [default: a new UUID]
        #[arg(long)]
        id: Option<String>,
        #[command(flatten)]
        waiting: Waiting,
    },
    /// Show the state and the history of a saga
    #[command(after_help = "Example:\n  quorate saga describe order-7")]
    Describe {
        /// The saga's id
        id: String,
    },
    /// List the open sagas by id, or the ended ones from the newest
    #[command(
        after_help = "Example:\n  quorate saga list --stuck\n  quorate saga list --state compensated --limit 20"
    )]
    List(ListArgs),
    /// Stop a saga's actions and compensate what has run, also a step in flight
    #[command(
        after_help = "Example:\n  quorate saga cancel order-7 --reason 'the customer called' --wait\n\nIt is refused with exit code 73 once all actions have succeeded. With --wait, the exit code is 0 if\nthe saga is compensated, 73 if it is stuck, and 68 if it is still running."
    )]
    Cancel {
        /// The saga's id
        id: String,
        /// Why; it is stored in the saga's history
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
        #[command(flatten)]
        waiting: Waiting,
    },
    /// End a saga that you have settled by hand; it calls no compensation
    #[command(after_help = "Example:\n  quorate saga abandon order-7 --reason 'refunded by hand'")]
    Abandon {
        /// The saga's id
        id: String,
        /// Why; it is stored in the saga's history
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
    },
    /// Give a stuck saga new attempts, or continue one whose key was deleted
    #[command(after_help = "Example:\n  quorate saga retry order-7 --wait")]
    Retry {
        /// The saga's id
        id: String,
        #[command(flatten)]
        waiting: Waiting,
    },
}

#[derive(Debug, Args)]
struct ListArgs {
    /// Only those that wait for an operator; the same as --state stuck
    #[arg(long, conflicts_with_all = ["state", "ended"])]
    stuck: bool,
    /// Those that have ended, as far as the stream retains them
    #[arg(long)]
    ended: bool,
    /// Only those in this state
    #[arg(long, value_name = "STATE")]
    #[arg(value_parser = PossibleValuesParser::new(LISTED_STATES).map(|name| State::named(&name).expect("it is a state")))]
    state: Option<State>,
    /// At most so many [default: all open sagas, or 100 ended ones]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// Continue a list that its limit has cut, with the token that it printed
    #[arg(long, value_name = "TOKEN")]
    page: Option<String>,
}

#[derive(Debug, Args)]
struct RunArgs {
    /// A URL that steps may call, with all paths below it; repeat it for each participant
    #[arg(long, required_unless_present = "targets", num_args = 1.., value_name = "URL")]
    allow: Vec<Target>,
    /// More allowed URLs, each with the files of its token, headers, CA and certificate (TOML)
    #[arg(long, value_name = "FILE")]
    targets: Option<PathBuf>,
    /// How many sagas to work on at once; one participant gets at most half as many calls
    #[arg(long, default_value_t = 256, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=1_000))]
    concurrency: u16,
    /// Time after which another runner takes over from a dead one; only for a new queue
    #[arg(long, default_value = "10s", value_name = "DURATION", value_parser = parse_duration)]
    ack_timeout: Duration,
    /// Trust these CAs for https and grpcs (PEM) [default: the system's]
    #[arg(long, value_name = "FILE")]
    participant_tls_ca: Option<PathBuf>,
    /// Serve /metrics for Prometheus at this address, without TLS or a token
    #[arg(long, value_name = "IP:PORT", value_parser = crate::server::parse_ip_port)]
    metrics_listen: Option<SocketAddr>,
}

#[derive(Debug, Args)]
struct Waiting {
    /// Wait until the saga has ended or is stuck, and describe it; without a value, forever
    #[arg(long, value_name = "forever|D", value_parser = parse_limit)]
    #[arg(num_args = 0..=1, default_missing_value = "forever")]
    wait: Option<Duration>,
}

/// What a command has done to a saga.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Started,
    Existed,
    Retried,
    Cancelled,
    Unchanged,
    Abandoned,
}

impl Outcome {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Started => "started",
            Self::Existed => "existed",
            Self::Retried => "retried",
            Self::Cancelled => "cancelled",
            Self::Unchanged => "unchanged",
            Self::Abandoned => "abandoned",
        }
    }
}

impl SagaArgs {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Error> {
        let Self { queue, command } = self;
        let sagas = Sagas::new(&context.client, queue.clone());
        let failure = |error| failure(error, sagas.queue());
        let is_cancel = matches!(command, SagaCommand::Cancel { .. });
        let (id, done, Waiting { wait }) = match command {
            SagaCommand::Run(args) => return args.run(context, queue).await,
            SagaCommand::List(args) => return args.run(context, &sagas).await,
            SagaCommand::Cancel { id, reason, waiting } => {
                match sagas.cancel(&id, &reason.unwrap_or_default()).await.map_err(failure)? {
                    Cancelled::Now => (id, Outcome::Cancelled, waiting),
                    Cancelled::Already => (id, Outcome::Unchanged, waiting),
                }
            }
            SagaCommand::Abandon { id, reason } => {
                sagas.abandon(&id, &reason.unwrap_or_default()).await.map_err(failure)?;
                (id, Outcome::Abandoned, Waiting { wait: None })
            }
            SagaCommand::Describe { id } => {
                return describe(context, &id, &sagas.describe(&id).await.map_err(failure)?);
            }
            SagaCommand::Retry { id, waiting } => {
                sagas.retry(&id).await.map_err(failure)?;
                (id, Outcome::Retried, waiting)
            }
            SagaCommand::Start { file, id, waiting } => {
                let wrong = |why: String| Error::Usage(format!("{file}: {why}"));
                let text = file.text(FILE_BYTES_MAX).map_err(|why| wrong(why.to_string()))?;
                let definition =
                    Definition::from_json(text.as_bytes()).map_err(|why| wrong(why.to_string()))?;
                let id = id.unwrap_or_else(|| uuid::Uuid::now_v7().to_string());
                match sagas.start(&id, &definition).await {
                    Ok(Started::New) => (id, Outcome::Started, waiting),
                    Ok(Started::Existed) => (id, Outcome::Existed, waiting),
                    Err(saga::Error::Cluster(error)) if error.outcome_unknown() => {
                        let hint = format!("it is safe to repeat this with --id {id}");
                        return Err(Error::from(error).hinting(hint));
                    }
                    Err(error) => return Err(failure(error)),
                }
            }
        };
        match wait {
            Some(limit) => {
                let goal = if is_cancel { State::Compensated } else { State::Completed };
                await_end(context, queue, &id, limit, goal).await
            }
            None if context.show.is_json() => {
                context.show.json(&json!({"id": id, "result": done.as_str()}))
            }
            None if done == Outcome::Unchanged => context
                .show
                .line(&format!("saga {id} unchanged: its compensation had already begun")),
            None => context.show.line(&format!("saga {id} {}", done.as_str())),
        }
    }
}

/// The error with the exit code of a refusal that means the same.
fn failure(error: saga::Error, queue: &Queue) -> Error {
    let code = match error {
        saga::Error::Cluster(error) => return error.into(),
        saga::Error::Conflict(_) => Code::AlreadyExists,
        saga::Error::NotFound(_) => {
            let message = format!("{error} in queue {:?}", queue.name());
            return Error::failed(message).with_status(Code::NotFound);
        }
        saga::Error::Ended(_) | saga::Error::TooLate(_) | saga::Error::Unrecoverable(_) => {
            Code::FailedPrecondition
        }
        _ => return Error::Usage(error.to_string()),
    };
    Error::failed(error.to_string()).with_status(code)
}

async fn await_end(
    context: &Context,
    queue: Queue,
    id: &str,
    limit: Duration,
    goal: State,
) -> Result<(), Error> {
    let is_default = queue.name() == Queue::default().name();
    let flag = if is_default { String::new() } else { format!(" --queue {}", queue.name()) };
    let sagas = Sagas::new(&context.waiting_client()?, queue);
    let description = match timeout(limit, sagas.wait(id)).await {
        Ok(ended) => ended,
        Err(_) => sagas.describe(id).await,
    };
    let description = description.map_err(|error| failure(error, sagas.queue()))?;
    describe(context, id, &description).or_else(Error::unless_closed)?;
    let Description { state, error, .. } = description;
    let what = format!("saga {id} is {state}: {}", printable(&error));
    let (code, error) = match state {
        _ if state == goal => return Ok(()),
        State::Completed | State::Compensated | State::Abandoned => {
            (Code::Aborted, Error::failed(what))
        }
        State::Deleted => {
            let hint = format!("compensate it with `quorate saga cancel {id}{flag}`");
            (Code::FailedPrecondition, Error::with_hint(what, hint))
        }
        State::Stuck => {
            let hint = format!("remove the cause, then run `quorate saga retry {id}{flag}`");
            (Code::FailedPrecondition, Error::with_hint(what, hint))
        }
        State::Running => {
            let what = format!("saga {id} is still running after {limit:?}");
            let hint = format!("check that `quorate saga run{flag}` runs");
            (Code::DeadlineExceeded, Error::with_hint(what, hint))
        }
    };
    Err(error.with_status(code))
}

/// The fields that a list and a description share. An ended saga has no step.
fn summary(id: &str, state: &str, open: Option<&Saga>, error: &str) -> Value {
    json!({
        "id": id,
        "state": state,
        "step": open.map(|saga| saga.due_step().name.as_str()),
        "operation": open.map(|saga| saga.operation.as_str()),
        "failures": open.map(|saga| saga.failures),
        "error": error,
    })
}

fn cell(summary: &Value, field: &str) -> String {
    match &summary[field] {
        Value::Null => String::new(),
        Value::String(text) => printable(text),
        number => number.to_string(),
    }
}

const FIELDS: [&str; 6] = ["id", "state", "step", "operation", "failures", "error"];

fn describe(context: &Context, id: &str, description: &Description) -> Result<(), Error> {
    let Description { state, error, open, history, .. } = description;
    let mut all = summary(id, state.as_str(), open.as_ref(), error);
    if context.show.is_json() {
        let entry = |entry: &saga::Entry| {
            let at = entry.time.to_timestamp().to_string();
            json!({"time": at, "type": entry.kind.as_str(), "step": entry.step, "error": entry.error})
        };
        all["history"] = history.iter().map(entry).collect();
        return context.show.json(&all);
    }
    context.show.built(|| {
        let facts = FIELDS.into_iter().map(|field| (field, cell(&all, field)));
        let events = history.iter().map(|entry| {
            let at = time(Some(&entry.time.to_timestamp()));
            let mut words =
                vec![at.as_str(), entry.kind.as_str(), entry.step.as_str(), entry.error.as_str()];
            words.retain(|word| !word.is_empty());
            ("event", printable(&words.join(" ")))
        });
        fields(facts.filter(|(_, value)| !value.is_empty()).chain(events))
    })
}

/// Passes each open saga to `visit`, one page at a time.
async fn each(sagas: &Sagas, visit: &mut (dyn FnMut(Listed) + Send)) -> Result<(), saga::Error> {
    let mut next = None;
    loop {
        let page = sagas.list(next).await?;
        for listed in page.sagas {
            visit(listed);
        }
        next = page.next;
        if next.is_none() {
            return Ok(());
        }
    }
}

/// The rows of a list, and the token of the next page.
type Rows = (Vec<Value>, Option<String>);

impl ListArgs {
    async fn run(self, context: &Context, sagas: &Sagas) -> Result<(), Error> {
        let state = if self.stuck { Some(State::Stuck) } else { self.state };
        let is_ended = self.ended || !matches!(state, None | Some(State::Running | State::Stuck));
        let (rows, next) = if is_ended {
            let page = self.page.as_deref().map(|token| {
                let wrong = format!("--page {token:?} is not the token of a list of ended sagas");
                token.parse().map_err(|_| Error::Usage(wrong))
            });
            list_ended(sagas, state, page.transpose()?, self.limit.unwrap_or(ENDED_DEFAULT)).await
        } else {
            list_open(sagas, state, self.page, self.limit.unwrap_or(u64::MAX)).await
        }
        .map_err(|error| failure(error, sagas.queue()))?;
        if context.show.is_json() {
            let mut all = json!({ "sagas": rows });
            if let Some(next) = next {
                all["next_page"] = next.into();
            }
            return context.show.json(&all);
        }
        context.show.built(|| {
            let open = ["ID", "STATE", "STEP", "OPERATION", "FAILURES", "ERROR"];
            if is_ended {
                let mut table = Table::new(&["ID", "STATE", "TIME", "ERROR"]);
                for row in &rows {
                    let fields = ["id", "state", "time", "error"];
                    table.row(fields.map(|field| optional(&cell(row, field)).into()));
                }
                return Shown::Table(table);
            }
            let mut table = Table::new(&open);
            for row in &rows {
                table.row(FIELDS.map(|field| optional(&cell(row, field)).into()));
            }
            Shown::Table(table)
        })?;
        if let Some(next) = next {
            say(&format!("more may follow; continue with --page {}", printable(&next)));
        }
        Ok(())
    }
}

async fn list_open(
    sagas: &Sagas,
    state: Option<State>,
    page: Option<String>,
    limit: u64,
) -> Result<Rows, saga::Error> {
    let mut rows = Vec::new();
    let mut next = page.map(Into::into);
    loop {
        // With a state, most sagas of a page may be omitted.
        let size = if state.is_some() { u64::MAX } else { limit.saturating_add(1) };
        let page = sagas.list_at_most(next, size).await?;
        for listed in page.sagas {
            if state.is_some_and(|state| listed.is_stuck() != (state == State::Stuck)) {
                continue;
            }
            if rows.len() as u64 == limit {
                return Ok((rows, Some(sagas.queue().key(&listed.id))));
            }
            rows.push(match &listed.saga {
                Ok(saga) => summary(&listed.id, saga.state.as_str(), Some(saga), &saga.error),
                Err(invalid) => summary(&listed.id, "malformed", None, &invalid.to_string()),
            });
        }
        next = page.next;
        if next.is_none() {
            return Ok((rows, None));
        }
    }
}

async fn list_ended(
    sagas: &Sagas,
    state: Option<State>,
    mut next: Option<u64>,
    limit: u64,
) -> Result<Rows, saga::Error> {
    let mut rows = Vec::new();
    loop {
        let page = sagas.list_ended(state, next, limit - rows.len() as u64).await?;
        for saga::Ended { id, state, error, time, .. } in page.sagas {
            let at = time.to_timestamp().to_string();
            rows.push(json!({"id": id, "state": state.as_str(), "time": at, "error": error}));
        }
        next = page.next;
        if next.is_none() || rows.len() as u64 == limit {
            return Ok((rows, next.map(|position| position.to_string())));
        }
    }
}

impl RunArgs {
    async fn run(self, context: &Context, queue: Queue) -> Result<(), Error> {
        let mut signals = Signals::of(&[SIGINT, SIGTERM])?;
        let runner = Runner::new(&context.client, queue.clone())
            .concurrency(self.concurrency.into())
            .ack_timeout(self.ack_timeout);
        let mut runner = self.allow.into_iter().fold(runner, Runner::allow);
        if let Some(path) = &self.targets {
            let wrong = |why: String| Error::Usage(format!("{}: {why}", path.display()));
            for (prefix, credentials) in targets::read(path).map_err(wrong)? {
                runner = runner.allow_with(prefix, credentials);
            }
        }
        if let Some(path) = &self.participant_tls_ca {
            let wrong = |why: String| Error::Usage(format!("{}: {why}", path.display()));
            let pem = fs::read_to_string(path).map_err(|why| wrong(why.to_string()))?;
            let config = probe_config(ProbeTrust::Cas(&pem));
            runner = runner.tls(config.map_err(|why| wrong(why.to_string()))?);
        }
        if let Some(address) = self.metrics_listen {
            serve_metrics(address, context, &queue, runner.counts()).await?;
        }
        say(&format!("running the sagas of queue {}", queue.name()));
        let (stop, stopped) = oneshot::channel();
        let interrupted = async {
            signals.next().await;
            say("finishing the calls in flight; a second signal stops at once");
            let _has_ended = stop.send(());
            signals.next().await;
        };
        tokio::select! {
            ended = runner.run(async { stopped.await.unwrap_or(()) }) => ended.map_err(|error| failure(error, &queue)),
            () = interrupted => Err(Error::failed("stopped with calls in flight; they are repeated")),
        }
    }
}

async fn serve_metrics(
    address: SocketAddr,
    context: &Context,
    queue: &Queue,
    counts: Arc<Counts>,
) -> Result<(), Error> {
    let unusable = |why: std::io::Error| {
        let what = format!("cannot listen on {address}: {why}");
        Error::with_hint(what, "choose another address with --metrics-listen")
    };
    let listener = TcpListener::bind(address).await.map_err(unusable)?;
    say(&format!("metrics at http://{}/metrics", listener.local_addr().map_err(unusable)?));
    // Each request reads all keys of the queue, so they take turns.
    let sagas = Arc::new(Mutex::new(Sagas::new(&context.client, queue.clone())));
    let name = queue.name().to_owned();
    let scrape = move || metrics(Arc::clone(&sagas), name.clone(), Arc::clone(&counts));
    let routes = Router::new().route("/metrics", get(scrape));
    tokio::spawn(async move { axum::serve(listener, routes).await });
    Ok(())
}

/// Fails without the cluster: a missing gauge would end its alert.
async fn metrics(
    sagas: Arc<Mutex<Sagas>>,
    queue: String,
    counts: Arc<Counts>,
) -> (StatusCode, String) {
    let mut open = 0_u64;
    let mut stuck = 0_u64;
    let mut count = |listed: Listed| {
        open += 1;
        stuck += u64::from(listed.is_stuck());
    };
    let sagas = sagas.lock().await;
    if let Err(error) = each(&sagas, &mut count).await {
        return (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n"));
    }
    let ended = [
        (",outcome=\"completed\"", counts.completed()),
        (",outcome=\"compensated\"", counts.compensated()),
    ];
    let mut text = String::new();
    let mut add = |name: &str, kind: &str, help: &str, series: &[(&str, u64)]| {
        let name = format!("quorate_saga_{name}");
        writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}").expect("a string grows");
        for (labels, value) in series {
            writeln!(text, "{name}{{queue=\"{queue}\"{labels}}} {value}").expect("a string grows");
        }
    };
    add("open", "gauge", "Sagas that have not ended.", &[("", open)]);
    add("stuck", "gauge", "Sagas that wait for an operator.", &[("", stuck)]);
    add("ended_total", "counter", "Sagas that this runner has ended.", &ended);
    add("malformed_total", "counter", "Wake-ups that it has skipped.", &[("", counts.malformed())]);
    (StatusCode::OK, text)
}
