//! The choice of the benchmark.

use clap::Subcommand;
use nix::sys::signal::Signal;
use uuid::Uuid;

use crate::cli::{
    Error,
    bench::{
        discovery, events, kv, lock,
        options::{
            AppendArgs, DiscoveryArgs, GetArgs, Load, LockArgs, PutArgs, PutStreamArgs, Run,
        },
        put_stream,
    },
    child::Signals,
    context::Context,
    output::{say, stderr_is_terminal},
};
use quorate_client::Client;
use quorate_harness::load::{ClientFailed, Drive};
use quorate_proto::{NODE_SERVICE, discovery::v1::ResolveRequest};
use quorate_server::{IS_UNOPTIMIZED, UNOPTIMIZED_KEY};
use quorate_types::Duration;

/// `quorate bench`.
#[derive(Debug, Subcommand)]
pub enum BenchCommand {
    /// Write keys
    #[command(
        after_help = "Examples:\n  quorate bench put --clients 64 --duration 30s\n  quorate bench put --verify\n\nWith --verify, each write uses a new key, and all acknowledged writes are read back at the end.\nThe exit code is 1 if one is missing or was applied twice. The clients then also use nodes beyond\nthe endpoints, so that the run outlives changes of the members."
    )]
    Put(PutArgs),
    /// Write keys over streams, without waiting for each write
    #[command(
        after_help = "Examples:\n  quorate bench put-stream --clients 1 --value-size 256\n  quorate bench put-stream --clients 4 --batch 1 --verify\n\nEach client uses one stream; a write is acknowledged once it is durable and applied. --batch 1\nsends one put per message, like a program that does no batching. --verify works as in `bench put`."
    )]
    PutStream(PutStreamArgs),
    /// Read keys
    #[command(after_help = "Example:\n  quorate bench get --clients 64")]
    Get(GetArgs),
    /// Acquire and release locks, one per client
    #[command(after_help = "Example:\n  quorate bench lock --clients 64")]
    Lock(LockArgs),
    /// Pass one lock from client to client, and check its fencing tokens
    #[command(
        after_help = "Example:\n  quorate bench contend --clients 16\n\nThe exit code is 1 if a token does not increase or if two clients hold the lock at once."
    )]
    Contend(LockArgs),
    /// Append events, to one stream per client
    #[command(after_help = "Example:\n  quorate bench append --clients 64 --batch 10")]
    Append(AppendArgs),
    /// Subscribe all clients to one stream during appends, and check the order
    #[command(
        after_help = "Example:\n  quorate bench subscribe --clients 8\n\nThe exit code is 1 if an event is missing, duplicated or out of order."
    )]
    Subscribe(AppendArgs),
    /// Change the health of instances, and measure the time until the last watcher has the change
    #[command(
        after_help = "Example:\n  quorate bench discovery --instances 1000 --clients 100 --connections 100\n\nEach client watches all instances. The exit code is 1 if a watcher misses a change."
    )]
    Discovery(DiscoveryArgs),
}

impl BenchCommand {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Error> {
        let verifies = matches!(
            self,
            Self::Put(PutArgs { verify: true, .. })
                | Self::PutStream(PutStreamArgs { verify: true, .. })
        );
        let discovers_nodes = verifies || context.up_dir.is_some();
        let run =
            Run { name: run_name(), clients: clients(context, self.load(), discovers_nodes)? };
        let load = self.load().clone();
        warn_if_unoptimized(&context.client).await;
        let mut stops = vec![Signal::SIGINT, Signal::SIGTERM];
        // Only `discovery` has instances to remove. The others keep running under `nohup`.
        if matches!(self, Self::Discovery(_)) {
            stops.push(Signal::SIGHUP);
        }
        let drive = begin(&load, Signals::of(&stops)?);
        let report = match &self {
            Self::Put(args) => kv::put(&run, drive, args).await?,
            Self::PutStream(args) => put_stream::put_stream(&run, drive, args).await?,
            Self::Discovery(args) => discovery::changes(&run, drive, args).await?,
            Self::Get(args) => kv::get(&run, drive, args).await?,
            Self::Lock(args) => lock::lock(&run, drive, args).await?,
            Self::Contend(args) => lock::contend(&run, drive, args).await?,
            Self::Append(args) => events::append(&run, drive, args).await?,
            Self::Subscribe(args) => events::subscribe(&run, drive, args).await?,
        };
        let connections = run.clients.len();
        let shown = report.print(self.name(), load.clients, connections, context.show);
        shown.or_else(Error::unless_closed)?;
        report.verdict()
    }

    const fn load(&self) -> &Load {
        match self {
            Self::Put(args) => &args.load,
            Self::PutStream(args) => &args.load,
            Self::Discovery(args) => &args.load,
            Self::Get(args) => &args.load,
            Self::Lock(args) | Self::Contend(args) => &args.load,
            Self::Append(args) | Self::Subscribe(args) => &args.load,
        }
    }

    const fn name(&self) -> &'static str {
        match self {
            Self::Put(_) => "put",
            Self::PutStream(_) => "put-stream",
            Self::Discovery(_) => "discovery",
            Self::Get(_) => "get",
            Self::Lock(_) => "lock",
            Self::Contend(_) => "contend",
            Self::Append(_) => "append",
            Self::Subscribe(_) => "subscribe",
        }
    }
}

async fn warn_if_unoptimized(client: &Client) {
    let request =
        ResolveRequest { service: NODE_SERVICE.into(), stale: true, ..Default::default() };
    // The benchmark itself reports a cluster that does not respond.
    let nodes = client.with_timeout(Duration::from_secs(1)).discovery().resolve(request).await;
    let nodes = nodes.unwrap_or_default().instances;
    let subject = if nodes.iter().any(|node| node.metadata.contains_key(UNOPTIMIZED_KEY)) {
        "the cluster runs"
    } else if IS_UNOPTIMIZED {
        "this client is"
    } else {
        return;
    };
    say(&format!(
        "warning: {subject} an unoptimised build, which is many times slower; use `cargo run --release`"
    ));
}

/// Begins a run that reports its progress. A signal ends it early; it still cleans up and reports.
fn begin(load: &Load, mut stops: Signals) -> Drive {
    let mut drive = Drive::new(load.duration, load.count);
    if stderr_is_terminal() {
        drive.report_progress(|time, done| {
            say(&format!("{:4}s  {done} operations", time.as_secs()))
        });
    }
    let interrupted = drive.clone();
    tokio::spawn(async move {
        stops.next().await;
        interrupted.stop();
    });
    drive
}

impl From<ClientFailed> for Error {
    fn from(error: ClientFailed) -> Self {
        Self::failed(error.to_string())
    }
}

fn run_name() -> String {
    let id = Uuid::new_v4().simple().to_string();
    format!("bench/{}", &id[..8])
}

/// One client per connection, each with a different endpoint first.
fn clients(context: &Context, load: &Load, discovers_nodes: bool) -> Result<Vec<Client>, Error> {
    let endpoints = &context.endpoints;
    let one_each = u64::try_from(endpoints.len()).unwrap_or(1).min(load.clients);
    (0..load.connections.unwrap_or(one_each))
        .map(|number| {
            let first = usize::try_from(number).unwrap_or_default() % endpoints.len();
            let mut rotated = endpoints.clone();
            rotated.rotate_left(first);
            if discovers_nodes { context.following(&rotated) } else { context.client_of(&rotated) }
        })
        .collect()
}
