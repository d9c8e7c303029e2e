//! `quorate service register`.
//!
//! With a command, the instance is renewed while the command runs, registered again if it expired,
//! drained at SIGTERM or SIGINT, and deregistered at the end. Standard output then belongs to the
//! command.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    ffi::OsString,
    fs::File,
    future::pending,
    io::{self, IsTerminal as _},
    net::SocketAddr,
    os::fd::OwnedFd,
};

use clap::Args;
use tokio::time::timeout;
use tonic::Code;

use crate::cli::{
    Error,
    child::{Ending, Job, Orders, Setup, Signals, Watchdog, grace},
    common::{parse_address, parse_duration},
    context::Context,
    discovery::{
        probe::ProbeArgs,
        values::{State, checked_health, key_value},
    },
    lock::to_proto,
    output::{printable, say},
};
use quorate_client::{Registration, RegistrationState};
use quorate_proto::discovery::v1::{Health, InstanceState, RegisterRequest, RegisterResponse};
use quorate_types::Duration;

/// The default TTL of an instance that is registered for a command.
const TTL_WITH_COMMAND: Duration = Duration::from_secs(10);

/// The default time between draining and stopping a command: half of what `docker stop` allows.
const DRAIN: Duration = Duration::from_secs(5);

/// Flags of `service register`.
#[derive(Debug, Args)]
pub struct RegisterArgs {
    /// The service's name
    name: String,
    /// Address of the instance
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_address)]
    address: String,
    /// This instance's id, unique in the service [default: chosen by the cluster]
    #[arg(long = "as", value_name = "NAME")]
    #[arg(default_value = "", hide_default_value = true)]
    instance_id: String,
    /// Time after the last renewal at which the instance expires; 1s to 24h [default with CMD: 10s]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    ttl: Option<Duration>,
    /// Zone of the instance
    #[arg(long, default_value = "", hide_default_value = true)]
    zone: String,
    /// Weight of the instance in load balancing; 1 to 65535
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=65_535))]
    weight: u32,
    /// Version of the instance
    #[arg(long, value_name = "VERSION", default_value = "", hide_default_value = true)]
    service_version: String,
    #[command(flatten)]
    probe: Box<ProbeArgs>,
    /// Remove the instance after it has been critical for this long; 1s to 30 days [default: never]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    deregister_critical_after: Option<Duration>,
    /// Initial health: passing, warning or critical [default: passing; with --probe: critical]
    #[arg(long, value_parser = checked_health)]
    health: Option<Health>,
    /// Initial state of the instance
    #[arg(long, value_enum, default_value_t = State::Serving)]
    state: State,
    /// Metadata of the instance; may be repeated
    #[arg(long = "meta", value_name = "KEY=VALUE", value_parser = key_value)]
    metadata: Vec<(String, String)>,
    /// At SIGTERM or Ctrl-C, drain the instance for this long before CMD gets the signal; 0s for no draining [default: 5s]
    #[arg(long, value_name = "DURATION", requires = "command", value_parser = parse_duration)]
    drain: Option<Duration>,
    /// Exit with this code if quorate itself fails, to distinguish it from the exit codes of CMD
    #[arg(short = 'E', long, value_name = "CODE")]
    pub(super) error_exit_code: Option<u8>,
    /// Command to run while the instance is registered
    #[arg(last = true, value_name = "CMD")]
    command: Vec<OsString>,
}

pub(super) async fn register(context: &Context, args: RegisterArgs) -> Result<u8, Error> {
    let lasting = (!args.command.is_empty()).then_some(TTL_WITH_COMMAND);
    let ttl = args.ttl.or(lasting);
    if args.address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified()) {
        say(&format!(
            "note: other hosts cannot call {}; register this host's address",
            args.address
        ));
    }
    let request = RegisterRequest {
        service: args.name,
        instance_id: args.instance_id,
        address: args.address,
        zone: args.zone,
        weight: args.weight,
        metadata: args.metadata.into_iter().collect::<BTreeMap<_, _>>(),
        ttl: ttl.map(|ttl| to_proto(ttl, "--ttl")).transpose()?,
        state: InstanceState::from(args.state).into(),
        version: args.service_version,
        probe: args.probe.into_probe()?,
        health: args.health.unwrap_or_default().into(),
        deregister_critical_after: args
            .deregister_critical_after
            .map(|limit| to_proto(limit, "--deregister-critical-after"))
            .transpose()?,
        ..Default::default()
    };
    let discovery = context.client.discovery();
    if args.command.is_empty() {
        let answer = discovery.register_instance(request).await?;
        mention_maintenance(&answer);
        context.show.answer(&answer, |answer| printable(&answer.instance_id).into())?;
        return Ok(0);
    }
    // Draining would end this maintenance, and let calls in as a last resort.
    let is_out_of_service = request.state() == InstanceState::Maintenance;
    let drain = if is_out_of_service { Duration::ZERO } else { args.drain.unwrap_or(DRAIN) };
    let watchdog = start_watchdog(drain)?;
    let registration = discovery.register_guard(request).await?;
    mention_maintenance(registration.response());
    let ttl = ttl.unwrap_or(TTL_WITH_COMMAND);
    run_while_registered(registration, ttl, drain, watchdog, &args.command).await
}

/// Starts the watchdog. Ctrl-C must not reach a command that is drained first, so that one gets a
/// process group of its own, in which a read of the terminal would suspend it.
fn start_watchdog(drain: Duration) -> Result<Watchdog, Error> {
    let own_group = !drain.is_zero();
    let null = (own_group && io::stdin().is_terminal()).then(|| File::open("/dev/null"));
    let null = null.transpose().map_err(|error| Error::failed(format!("/dev/null: {error}")))?;
    Watchdog::start(Setup { input: null.map(OwnedFd::from), own_group, ..Setup::default() })
}

/// Runs a command and returns its exit code.
async fn run_while_registered(
    mut registration: Registration,
    ttl: Duration,
    drain: Duration,
    watchdog: Watchdog,
    command: &[OsString],
) -> Result<u8, Error> {
    let environment = [
        ("QUORATE_SERVICE_NAME", registration.service().to_owned()),
        ("QUORATE_INSTANCE_ID", registration.instance_id().to_owned()),
    ];
    let job = Job { command, environment: &environment, grace: grace(ttl), end: None, lock: None };
    let mut signals = Signals::forwarded()?;
    let director = async |orders: Orders| {
        let signal = tokio::select! {
            signal = orders.forward_until_stop(&mut signals) => signal,
            never = report_changes(&mut registration) => match never {},
        };
        if !drain.is_zero() {
            tokio::select! {
                () = drain_for(&registration, drain) => {}
                _ = orders.forward_until_stop(&mut signals) => {}
            }
        }
        orders.forward(signal).await;
        orders.forward_all(&mut signals).await
    };
    let ending = watchdog.direct(job, director).await;
    release_registration(registration).await;
    match ending? {
        Ending::Ended(status) | Ending::NotStarted(status) => Ok(status.propagate()),
        Ending::Stopped => unreachable!("it has no deadline, and no order stops it"),
    }
}

async fn report_changes(registration: &mut Registration) -> Infallible {
    let mut known = 0;
    loop {
        match registration.changed().await {
            RegistrationState::Registered { again } if again == known => {}
            RegistrationState::Registered { again } => {
                known = again;
                say("the registration had ended; registered again");
            }
            RegistrationState::Missing(error) => say(&format!("registration lost: {error}")),
            RegistrationState::Unconfirmed(error) => {
                say(&format!("cannot renew the registration: {error}"));
            }
            _ => {}
        }
    }
}

/// The cluster keeps an operator's maintenance, because the call names its registration.
async fn drain_for(registration: &Registration, wait: Duration) {
    say(&format!("draining for {wait:?}; a second signal ends the wait"));
    if let Err(error) = registration.drain().await {
        say(&format!("cannot drain the instance: {error}"));
    }
    let _elapsed = timeout(wait, pending::<()>()).await;
}

async fn release_registration(registration: Registration) {
    if let Err(error) = registration.deregister().await
        && !matches!(error.code(), Code::NotFound | Code::FailedPrecondition)
    {
        say(&format!("cannot deregister the instance, it expires after its TTL: {error}"));
    }
}

fn mention_maintenance(answer: &RegisterResponse) {
    if answer.in_maintenance {
        let id = printable(&answer.instance_id);
        say(&format!("{id} is in maintenance until `quorate service resume`"));
    }
}
