//! `quorate service describe`: the health of a service, or everything about one instance.

use clap::Args;
use tonic::Status;

use crate::cli::{
    Error,
    context::Context,
    discovery::values::health_word,
    output::{Shown, duration, fields, id, time},
};
use quorate_proto::discovery::v1::{Health, Instance, Probe, ResolveRequest, ResolveResponse};

/// Flags of `service describe`.
#[derive(Debug, Args)]
pub struct DescribeArgs {
    /// The service's name
    name: String,
    /// One of its instances
    instance_id: Option<String>,
    /// Read the local state of the node that answers, which may be stale
    #[arg(long)]
    stale: bool,
}

pub(super) async fn describe(context: &Context, args: DescribeArgs) -> Result<(), Error> {
    let DescribeArgs { name, instance_id, stale } = args;
    let request = ResolveRequest { service: name.clone(), stale, ..Default::default() };
    let answer = context.client.discovery().resolve_all(request).await?;
    let missing = match instance_id {
        Some(id) => match answer.instances.iter().find(|instance| instance.instance_id == id) {
            Some(found) => return context.show.answer(found, instance),
            None => format!("service {name:?} has no instance {id:?}"),
        },
        None if answer.instances.is_empty() => format!("service {name:?} has no instances"),
        None => return context.show.answer(&answer, |answer| service(name, answer)),
    };
    Err(Error::Call(Status::not_found(missing).into()))
}

fn service(name: String, ResolveResponse { instances, .. }: &ResolveResponse) -> Shown {
    let count = |health| {
        instances.iter().filter(|instance| instance.health() == health).count().to_string()
    };
    let distinct = |field: fn(&Instance) -> &str| {
        let mut values =
            Vec::from_iter(instances.iter().map(field).filter(|text| !text.is_empty()));
        values.sort_unstable();
        values.dedup();
        values.join(",")
    };
    fields([
        ("service", name),
        ("instances", instances.len().to_string()),
        ("passing", count(Health::Passing)),
        ("warning", count(Health::Warning)),
        ("critical", count(Health::Critical)),
        ("draining", count(Health::Draining)),
        ("maintenance", count(Health::Maintenance)),
        ("zones", distinct(|instance| instance.zone.as_str())),
        ("versions", distinct(|instance| instance.version.as_str())),
    ])
}

fn probe(probe: &Probe) -> String {
    let kind = probe.kind().as_str_name().trim_start_matches("KIND_").to_lowercase();
    let tls = if probe.tls { "over TLS" } else { "" };
    let every = format!("every {}", duration(probe.interval.as_ref()));
    let parts = [&*kind, &*probe.address, &*probe.http_path, &*probe.grpc_service, tls, &*every];
    Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty())).join(" ")
}

fn instance(instance: &Instance) -> Shown {
    let mut facts = vec![
        ("service", instance.service.clone()),
        ("instance", instance.instance_id.clone()),
        ("address", instance.address.clone()),
        ("health", health_word(instance.health())),
        ("checked health", health_word(instance.checked_health())),
        ("detail", instance.health_detail.clone()),
        ("probe", instance.probe.as_ref().map(probe).unwrap_or_default()),
        ("zone", instance.zone.clone()),
        ("weight", instance.weight.to_string()),
        ("version", instance.version.clone()),
        ("ttl", duration(instance.ttl.as_ref())),
        ("session", id(instance.session_id)),
        ("registration", id(instance.registration_id)),
        ("registered", time(instance.register_time.as_ref())),
    ];
    let mut metadata =
        Vec::from_iter(instance.metadata.iter().map(|(k, v)| ("meta", format!("{k}={v}"))));
    metadata.sort();
    facts.extend(metadata);
    fields(facts)
}
