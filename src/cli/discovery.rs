//! `quorate service`: register and discover instances.
//!
//! With a command, the instance is renewed while the command runs, registered again if it expired,
//! and deregistered at the end. Standard output then belongs to the command.

use std::{collections::BTreeMap, ffi::OsString, pin::pin};

use clap::{Args, Subcommand, ValueEnum};
use tonic::Code;

use crate::{
    cli::{
        Error,
        child::{Ending, Job, Watchdog},
        lock::to_proto,
        output::{
            show::{Markers, Shown, say},
            table::{Table, duration, optional, printable},
        },
        program::context::Context,
    },
    server::parse_duration,
};
use quorate_client::{Registration, RegistrationState};
use quorate_proto::discovery::v1::{
    DeregisterRequest, Health, Instance, InstanceEvent, InstanceState, ListServicesRequest, Probe,
    RegisterRequest, ResolveRequest, SetInstanceHealthRequest, SetInstanceStateRequest,
    WatchRequest, instance_event::Kind,
};
use quorate_types::Duration;

/// The default TTL of an instance that is registered for a command.
const TTL_WITH_COMMAND: Duration = Duration::from_secs(10);

/// `quorate service`.
#[derive(Debug, Subcommand)]
pub enum ServiceCommand {
    /// Register an instance; with CMD, keep it registered while CMD runs
    #[command(
        after_help = "Examples:\n  quorate service register web --address 127.0.0.1:9000 --ttl 30s\n  quorate service register web --address 127.0.0.1:9000 --probe http:/readyz -- ./web-server\n\nWith CMD, the instance stays registered while CMD runs, and quorate exits with CMD's exit code;\nuse --error-exit-code to distinguish quorate's own errors. CMD runs as with `quorate lock acquire`:\nit gets quorate's signals, and is stopped if quorate is killed.\n\nWithout CMD, it stays registered until --ttl expires, or until `deregister` if --ttl is not given."
    )]
    Register(RegisterArgs),
    /// Remove an instance
    #[command(after_help = "Example:\n  quorate service deregister web web-1")]
    Deregister(DeregisterArgs),
    /// Stop sending new calls to an instance and let it finish the current ones
    #[command(after_help = "Example:\n  quorate service drain web web-1")]
    Drain(StateArgs),
    /// Take an instance out of service until `resume`, whatever its probe finds
    #[command(after_help = "Example:\n  quorate service maintenance web web-1")]
    Maintenance(StateArgs),
    /// Report the health of an instance that has no probe
    #[command(
        after_help = "Example:\n  quorate service report web web-1 warning --detail 'disk 91% full'"
    )]
    Report(ReportArgs),
    /// End the draining or maintenance of an instance
    #[command(after_help = "Example:\n  quorate service resume web web-1")]
    Resume(StateArgs),
    /// Show the instances of a service
    #[command(
        after_help = "Examples:\n  quorate service resolve web\n  quorate service resolve web --health passing,warning --service-version '2.*' --meta tier=gold"
    )]
    Resolve(ResolveArgs),
    /// List the services that have instances
    #[command(after_help = "Example:\n  quorate service list")]
    List(ListArgs),
    /// Stream changes to the instances of a service, or of all services
    #[command(after_help = "Example:\n  quorate service watch web")]
    Watch(WatchArgs),
}

/// Flags of `service register`.
#[derive(Debug, Args)]
pub struct RegisterArgs {
    /// The service's name
    name: String,
    /// Address of the instance
    #[arg(long, value_name = "HOST:PORT")]
    address: String,
    /// Instance id [default: chosen by the cluster]
    #[arg(long, default_value = "", hide_default_value = true)]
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

/// The flags of a probe.
#[derive(Debug, Args)]
struct ProbeArgs {
    /// Let the nodes check the instance: tcp, `http[:PATH]` or `grpc[:SERVICE]`
    #[arg(long, value_parser = probe)]
    probe: Option<Probe>,
    /// Address to probe, if the nodes' --probe-targets permit it [default: --address]
    #[arg(long, value_name = "HOST:PORT", requires = "probe")]
    probe_address: Option<String>,
    /// Pause between two probes; 100ms to 1h [default: 5s]
    #[arg(long, value_name = "DURATION", requires = "probe", value_parser = parse_duration)]
    probe_interval: Option<Duration>,
    /// Time limit of a probe; 10ms to 10s [default: 2s]
    #[arg(long, value_name = "DURATION", requires = "probe", value_parser = parse_duration)]
    probe_timeout: Option<Duration>,
    /// Consecutive failures that make the instance critical [default: 3]
    #[arg(long, value_name = "N", requires = "probe", value_parser = clap::value_parser!(u32).range(1..=100))]
    probe_failures: Option<u32>,
    /// Consecutive successes that make it passing again [default: 1]
    #[arg(long, value_name = "N", requires = "probe", value_parser = clap::value_parser!(u32).range(1..=100))]
    probe_successes: Option<u32>,
}

impl ProbeArgs {
    fn into_probe(self) -> Result<Option<Probe>, Error> {
        let Some(probe) = self.probe else { return Ok(None) };
        Ok(Some(Probe {
            address: self.probe_address.unwrap_or_default(),
            interval: self.probe_interval.map(|it| to_proto(it, "--probe-interval")).transpose()?,
            timeout: self.probe_timeout.map(|it| to_proto(it, "--probe-timeout")).transpose()?,
            failure_threshold: self.probe_failures.unwrap_or_default(),
            success_threshold: self.probe_successes.unwrap_or_default(),
            ..probe
        }))
    }
}

/// Whether an instance takes new calls.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum State {
    /// Accepts new calls
    Serving,
    /// Finishes its current calls and accepts no new ones
    Draining,
    /// Gets no calls, even if no other instance is left
    Maintenance,
}

impl From<State> for InstanceState {
    fn from(state: State) -> Self {
        match state {
            State::Serving => Self::Serving,
            State::Draining => Self::Draining,
            State::Maintenance => Self::Maintenance,
        }
    }
}

/// Flags of `service drain`, `maintenance` and `resume`.
#[derive(Debug, Args)]
pub struct StateArgs {
    /// The service's name
    name: String,
    /// The instance's id
    instance_id: String,
    /// Act only on this registration, as in `service register -o json` [default: any]
    #[arg(long, value_name = "ID", default_value_t = 0, hide_default_value = true)]
    registration_id: u64,
}

/// Flags of `service report`.
#[derive(Debug, Args)]
pub struct ReportArgs {
    #[command(flatten)]
    instance: StateArgs,
    /// Its health: passing, warning or critical
    #[arg(value_parser = checked_health)]
    health: Health,
    /// The reason
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    detail: String,
}

/// Flags of `service deregister`.
#[derive(Debug, Args)]
pub struct DeregisterArgs {
    /// The service's name
    name: String,
    /// The instance's id
    instance_id: String,
    /// Act only on this registration, as in `service register -o json` [default: any]
    #[arg(long, value_name = "ID", default_value_t = 0, hide_default_value = true)]
    registration_id: u64,
}

/// Flags of `service resolve`.
#[derive(Debug, Args)]
pub struct ResolveArgs {
    /// The service's name
    name: String,
    /// Show only instances with one of these: passing, warning, critical, maintenance, draining
    #[arg(long, value_name = "HEALTH,...", value_delimiter = ',', value_parser = health)]
    health: Vec<Health>,
    /// Show only the instances of this version; a final * matches any rest
    #[arg(long, value_name = "VERSION", default_value = "", hide_default_value = true)]
    service_version: String,
    /// Show only instances with this metadata; may be repeated
    #[arg(long = "meta", value_name = "KEY=VALUE", value_parser = key_value)]
    metadata: Vec<(String, String)>,
    /// Show only the instances of this zone
    #[arg(long, default_value = "", hide_default_value = true)]
    zone: String,
    /// Read the local state of the node that answers, which may be stale
    #[arg(long)]
    stale: bool,
}

/// Flags of `service list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// Read the local state of the node that answers, which may be stale
    #[arg(long)]
    stale: bool,
}

/// Flags of `service watch`.
#[derive(Debug, Args)]
pub struct WatchArgs {
    /// The service's name; omit it to watch all services
    #[arg(default_value = "", hide_default_value = true)]
    name: String,
}

impl ServiceCommand {
    /// Returns the exit code, which may be that of the user's command.
    pub(crate) async fn run(self, context: &Context) -> Result<u8, Error> {
        match self {
            Self::Register(args) => {
                let code = args.error_exit_code;
                return register(context, args).await.map_err(|error| error.exiting_with(code));
            }
            Self::Deregister(args) => deregister(context, args).await?,
            Self::Drain(args) => set_state(context, args, State::Draining).await?,
            Self::Maintenance(args) => set_state(context, args, State::Maintenance).await?,
            Self::Report(args) => report(context, args).await?,
            Self::Resume(args) => set_state(context, args, State::Serving).await?,
            Self::Resolve(args) => resolve(context, args).await?,
            Self::List(args) => list(context, args).await?,
            Self::Watch(args) => watch(context, args).await?,
        }
        Ok(0)
    }
}

async fn register(context: &Context, args: RegisterArgs) -> Result<u8, Error> {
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
        ..Default::default()
    };
    let discovery = context.client.discovery();
    if args.command.is_empty() {
        let answer = discovery.register_instance(request).await?;
        context.show.answer(&answer, |answer| printable(&answer.instance_id).into())?;
        return Ok(0);
    }
    let watchdog = Watchdog::start()?;
    let registration = discovery.register_guard(request).await?;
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

async fn deregister(context: &Context, args: DeregisterArgs) -> Result<(), Error> {
    let DeregisterArgs { name, instance_id, registration_id } = args;
    let request = DeregisterRequest {
        service: name,
        instance_id: instance_id.clone(),
        registration_id,
        ..Default::default()
    };
    let answer = context.client.discovery().deregister(request).await?;
    context.show.answer(&answer, |answer| {
        format!("deregistered {}, revision {}", printable(&instance_id), answer.revision).into()
    })
}

async fn set_state(context: &Context, args: StateArgs, state: State) -> Result<(), Error> {
    let StateArgs { name, instance_id, registration_id } = args;
    let request = SetInstanceStateRequest {
        service: name,
        instance_id: instance_id.clone(),
        registration_id,
        state: InstanceState::from(state).into(),
        ..Default::default()
    };
    let answer = context.client.discovery().set_instance_state(request).await?;
    context.show.answer(&answer, |answer| {
        let (id, state) = (printable(&instance_id), word(state.into()));
        format!("{id} is {state}, revision {}", answer.revision).into()
    })
}

async fn report(context: &Context, args: ReportArgs) -> Result<(), Error> {
    let what =
        format!("{} reported {}", printable(&args.instance.instance_id), health_word(args.health));
    let request = SetInstanceHealthRequest {
        service: args.instance.name,
        instance_id: args.instance.instance_id,
        registration_id: args.instance.registration_id,
        health: args.health.into(),
        detail: args.detail,
        ..Default::default()
    };
    let answer = context.client.discovery().set_instance_health(request).await?;
    context.show.answer(&answer, |answer| format!("{what}, revision {}", answer.revision).into())
}

fn health_word(health: Health) -> String {
    health.as_str_name().trim_start_matches("HEALTH_").to_lowercase()
}

const fn word(state: InstanceState) -> &'static str {
    match state {
        InstanceState::Unspecified => "-",
        InstanceState::Serving => "serving",
        InstanceState::Draining => "draining",
        InstanceState::Maintenance => "in maintenance",
    }
}

async fn resolve(context: &Context, args: ResolveArgs) -> Result<(), Error> {
    let request = ResolveRequest {
        service: args.name,
        zone: args.zone,
        stale: args.stale,
        health: args.health.into_iter().map(i32::from).collect(),
        version: args.service_version,
        metadata: args.metadata.into_iter().collect(),
        ..Default::default()
    };
    let answer = context.client.discovery().resolve_all(request).await?;
    context.show.answer(&answer, |answer| instances_table(&answer.instances).into())
}

fn instances_table(instances: &[Instance]) -> Table {
    let columns =
        ["INSTANCE", "ADDRESS", "HEALTH", "ZONE", "WEIGHT", "TTL", "METADATA", "VERSION", "DETAIL"];
    let mut table = Table::new(&columns);
    for instance in instances {
        table.row([
            printable(&instance.instance_id).into(),
            printable(&instance.address).into(),
            health_word(instance.health()).into(),
            optional(&instance.zone).into(),
            instance.weight.into(),
            duration(instance.ttl.as_ref()).into(),
            optional(&metadata(instance)).into(),
            optional(&instance.version).into(),
            optional(&instance.health_detail).into(),
        ]);
    }
    table
}

fn metadata(instance: &Instance) -> String {
    let pairs = instance.metadata.iter().map(|(key, value)| format!("{key}={value}"));
    pairs.collect::<Vec<_>>().join(",")
}

async fn list(context: &Context, args: ListArgs) -> Result<(), Error> {
    let request = ListServicesRequest { stale: args.stale };
    let answer = context.client.discovery().list_services(request).await?;
    context.show.answer(&answer, |answer| {
        let mut table = Table::new(&["SERVICE", "INSTANCES"]);
        for service in &answer.services {
            table.row([printable(&service.name).into(), service.instance_count.into()]);
        }
        table.into()
    })
}

async fn watch(context: &Context, args: WatchArgs) -> Result<(), Error> {
    let mut watch = context.client.discovery().watch(WatchRequest { service: args.name });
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

fn change(event: &InstanceEvent) -> String {
    let instance = event.instance.clone().unwrap_or_default();
    let (service, id) = (printable(&instance.service), printable(&instance.instance_id));
    match event.kind() {
        Kind::Removed => format!("{}  REMOVED     {service}  {id}", event.revision),
        _ => {
            let address = printable(&instance.address);
            let state = match instance.health() {
                Health::Passing | Health::Unspecified => String::new(),
                health => format!("  {}", health_word(health)),
            };
            format!("{}  REGISTERED  {service}  {id}  {address}{state}", event.revision)
        }
    }
}

fn health(text: &str) -> Result<Health, &'static str> {
    Health::from_str_name(&format!("HEALTH_{}", text.to_uppercase()))
        .filter(|health| *health != Health::Unspecified)
        .ok_or("use passing, warning, critical, maintenance or draining")
}

fn checked_health(text: &str) -> Result<Health, &'static str> {
    match health(text) {
        Ok(health @ (Health::Passing | Health::Warning | Health::Critical)) => Ok(health),
        _ => Err("use passing, warning or critical"),
    }
}

fn probe(text: &str) -> Result<Probe, &'static str> {
    match text.split_once(':').unwrap_or((text, "")) {
        ("tcp", "") => Ok(Probe::tcp()),
        // A URL would be taken for a path.
        ("http", path) if !path.starts_with("//") => Ok(Probe::http(path)),
        ("grpc", service) => Ok(Probe::grpc(service)),
        _ => Err("use tcp, http[:PATH] or grpc[:SERVICE], such as http:/readyz"),
    }
}

fn key_value(text: &str) -> Result<(String, String), String> {
    let pair = text.split_once('=').filter(|(key, _)| !key.is_empty());
    let (key, value) = pair.ok_or_else(|| format!("`{text}` is not KEY=VALUE"))?;
    Ok((key.to_owned(), value.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_is_a_key_and_a_value() {
        assert_eq!(key_value("a=b=c"), Ok(("a".to_owned(), "b=c".to_owned())));
        assert_eq!(key_value("a="), Ok(("a".to_owned(), String::new())));
        assert!(key_value("a").is_err() && key_value("=b").is_err());
    }
}
