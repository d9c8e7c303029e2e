//! `quorate service register`.
//!
//! With a command, the instance is renewed while the command runs, registered again if it expired,
//! and deregistered at the end. Standard output then belongs to the command.

use std::{collections::BTreeMap, ffi::OsString, pin::pin};

use clap::Args;
use tonic::Code;

use crate::{
    cli::{
        Error,
        child::{Ending, Job, Watchdog},
        discovery::{
            probe::ProbeArgs,
            values::{State, checked_health, key_value},
        },
        lock::to_proto,
        output::{show::say, table::printable},
        program::context::Context,
    },
    server::parse_duration,
};
use quorate_client::{Registration, RegistrationState};
use quorate_proto::discovery::v1::{Health, InstanceState, RegisterRequest, RegisterResponse};
use quorate_types::Duration;

/// The default TTL of an instance that is registered for a command.
const TTL_WITH_COMMAND: Duration = Duration::from_secs(10);

/// Flags of `service register`.
#[derive(Debug, Args)]
pub struct RegisterArgs {
    /// The service's name
    name: String,
    /// Address of the instance
    #[arg(long, value_name = "HOST:PORT")]
    address: String,
    /// This instance's id, unique in the service [default: chosen by the cluster]
    #[arg(long = "as", value_name = "NAME", alias = "instance-id")]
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
    /// Exit with this code if quorate itself fails, to distinguish it from the exit codes of CMD
    #[arg(short = 'E', long, value_name = "CODE")]
    error_exit_code: Option<u8>,
    /// Command to run while the instance is registered
    #[arg(last = true, value_name = "CMD")]
    command: Vec<OsString>,
}

pub(super) async fn register(context: &Context, args: RegisterArgs) -> Result<u8, Error> {
    let lasting = (!args.command.is_empty()).then_some(TTL_WITH_COMMAND);
    let ttl = args.ttl.or(lasting);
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
    let watchdog = Watchdog::start()?;
    let registration = discovery.register_guard(request).await?;
    mention_maintenance(registration.answer());
    let ttl = ttl.unwrap_or(TTL_WITH_COMMAND);
    run_while_registered(registration, ttl, watchdog, &args.command).await
}

/// Runs a command and returns its exit code.
async fn run_while_registered(
    mut registration: Registration,
    ttl: Duration,
    watchdog: Watchdog,
    command: &[OsString],
) -> Result<u8, Error> {
    let environment = [
        ("QUORATE_SERVICE_NAME", registration.service().to_owned()),
        ("QUORATE_INSTANCE_ID", registration.instance_id().to_owned()),
    ];
    let mut running = pin!(watchdog.run(Job { command, environment, ttl, lock: None }));
    let mut known = 0;
    loop {
        tokio::select! {
            ending = &mut running => {
                release_registration(registration).await;
                return match ending? {
                    Ending::Ended(status) => Ok(status.propagate()),
                    Ending::Stopped => unreachable!("only a lock has a deadline"),
                };
            }
            standing = registration.changed() => match standing {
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
            },
        }
    }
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
