//! The verbs of `quorate service` that read: `resolve`, `list` and `watch`.

use clap::Args;

use crate::cli::{
    Error,
    context::Context,
    discovery::values::{health, health_word, key_value},
    output::{Markers, Shown, Table, duration, optional, printable, time},
};
use quorate_proto::discovery::v1::{
    Health, Instance, InstanceEvent, ListMaintenanceRequest, ListServicesRequest, ResolveRequest,
    WatchRequest, instance_event::Kind,
};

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
    /// List the instance ids in maintenance instead, also those that are not registered
    #[arg(long)]
    maintenance: bool,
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

pub(super) async fn resolve(context: &Context, args: ResolveArgs) -> Result<(), Error> {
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
    Table::of(instances)
        .column("INSTANCE", |instance| printable(&instance.instance_id))
        .column("ADDRESS", |instance| printable(&instance.address))
        .column("HEALTH", |instance| health_word(instance.health()))
        .column("ZONE", |instance| optional(&instance.zone))
        .column("WEIGHT", |instance| instance.weight)
        .column("TTL", |instance| duration(instance.ttl.as_ref()))
        .column("METADATA", |instance| optional(&metadata(instance)))
        .column("VERSION", |instance| optional(&instance.version))
        .column("DETAIL", |instance| optional(&instance.health_detail))
        .into()
}

fn metadata(instance: &Instance) -> String {
    let pairs = instance.metadata.iter().map(|(key, value)| format!("{key}={value}"));
    pairs.collect::<Vec<_>>().join(",")
}

pub(super) async fn list(context: &Context, args: ListArgs) -> Result<(), Error> {
    if args.maintenance {
        return list_maintenance(context, args.stale).await;
    }
    let request = ListServicesRequest { stale: args.stale };
    let answer = context.client.discovery().list_services(request).await?;
    context.show.answer(&answer, |answer| {
        Table::of(&answer.services)
            .column("SERVICE", |service| printable(&service.name))
            .column("INSTANCES", |service| service.instance_count)
            .into()
    })
}

async fn list_maintenance(context: &Context, stale: bool) -> Result<(), Error> {
    let request = ListMaintenanceRequest { stale, ..Default::default() };
    let all = context.client.all_pages(request).await?;
    context.show.answer(&all, |all| {
        Table::of(&all.entries)
            .column("SERVICE", |entry| printable(&entry.service))
            .column("INSTANCE", |entry| printable(&entry.instance_id))
            .column("ADDRESS", |entry| printable(&entry.address))
            .column("REGISTERED", |entry| if entry.registered { "yes" } else { "no" })
            .column("SINCE", |entry| time(entry.start_time.as_ref()))
            .into()
    })
}

pub(super) async fn watch(context: &Context, args: WatchArgs) -> Result<(), Error> {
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
    let service = printable(&instance.service);
    let id = printable(&instance.instance_id);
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
