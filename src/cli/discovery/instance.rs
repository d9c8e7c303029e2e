//! The verbs of `quorate service` that change one instance.

use clap::Args;

use crate::cli::{
    Error,
    context::Context,
    discovery::values::{State, checked_health, health_word},
    output::printable,
};
use quorate_proto::discovery::v1::{
    DeregisterRequest, Health, InstanceState, SetInstanceHealthRequest, SetInstanceStateRequest,
};

/// Flags of `service drain`, `maintenance` and `resume`.
#[derive(Debug, Args)]
pub struct StateArgs {
    /// The service's name
    name: String,
    /// The instance's id
    instance_id: String,
    /// Act for this registration, as in `service register -o json`, not as an operator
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

pub(super) async fn deregister(context: &Context, args: DeregisterArgs) -> Result<(), Error> {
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

/// Flags of `service forget`.
#[derive(Debug, Args)]
pub struct ForgetArgs {
    /// The service's name
    name: String,
}

pub(super) async fn forget(
    context: &Context,
    ForgetArgs { name }: ForgetArgs,
) -> Result<(), Error> {
    let request =
        DeregisterRequest { service: name.clone(), forget_service: true, ..Default::default() };
    let answer = context.client.discovery().deregister(request).await?;
    context.show.answer(&answer, |_| {
        format!("{} is not recorded as lost; any instances stay", printable(&name)).into()
    })
}

pub(super) async fn set_state(
    context: &Context,
    args: StateArgs,
    state: State,
) -> Result<(), Error> {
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
        let id = printable(&instance_id);
        let now = word(if answer.in_maintenance { State::Maintenance } else { state }.into());
        let line = match answer.revision {
            0 if answer.in_maintenance => format!("{id} is not registered, and stays {now}"),
            0 => format!("{id} is not registered, and no longer in maintenance"),
            revision => format!("{id} is {now}, revision {revision}"),
        };
        line.into()
    })
}

pub(super) async fn report(context: &Context, args: ReportArgs) -> Result<(), Error> {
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

const fn word(state: InstanceState) -> &'static str {
    match state {
        InstanceState::Unspecified => "-",
        InstanceState::Serving => "serving",
        InstanceState::Draining => "draining",
        InstanceState::Maintenance => "in maintenance",
    }
}
