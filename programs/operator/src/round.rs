//! One round for one cluster: observe, decide, act, report.

use std::{sync::Arc, time::Duration};

use anyhow::{Context as _, Result, ensure};
use k8s_openapi::{api::core::v1::ObjectReference, jiff::Timestamp};
use kube::{
    Api, Client, Resource, ResourceExt,
    api::{DynamicObject, PostParams},
    runtime::{
        controller,
        events::{Event, EventType, Recorder},
    },
};
use quorate_operator_plan::{Action, Condition, Status, decide};
use tokio::time::timeout;
use tracing::{info, warn};

use crate::{
    act::Actor,
    errors::describe,
    lease::{ACTION_TIMEOUT, Leadership},
    names::{self, OPERATOR},
    observe::Snapshot,
    platform::UserIds,
    watched::Watched,
};

/// The pause after an action, during an operation or a fault, and at rest.
const PAUSE_ACTED: Duration = Duration::from_millis(100);
const PAUSE_BUSY: Duration = Duration::from_secs(1);
const PAUSE_IDLE: Duration = Duration::from_secs(5);

/// The time limit of a round, which also bounds the age of what an action rests on.
const ROUND_TIMEOUT: Duration = Duration::from_secs(20);

/// The longest note that Kubernetes accepts in an event.
const NOTE_BYTES_MAX: usize = 1024;

pub struct Context {
    pub client: Client,
    pub leadership: Leadership,
    repository: String,
    user_ids: UserIds,
    recorder: Recorder,
}

impl Context {
    pub fn new(
        client: Client,
        leadership: Leadership,
        repository: String,
        user_ids: UserIds,
    ) -> Self {
        let recorder = Recorder::new(client.clone(), OPERATOR.into());
        Self { client, leadership, repository, user_ids, recorder }
    }
}

pub async fn reconcile(
    cached: Arc<Watched>,
    context: Arc<Context>,
) -> Result<controller::Action, std::convert::Infallible> {
    let result = timeout(ROUND_TIMEOUT, round(&cached, &context)).await;
    let pause = result.context("the round took too long").flatten().unwrap_or_else(|error| {
        if !is_conflict(&error) {
            warn!(cluster = title(&*cached), error = describe(&error), "round failed");
        }
        PAUSE_BUSY
    });
    Ok(controller::Action::requeue(pause))
}

pub fn retry(
    _: Arc<Watched>,
    never: &std::convert::Infallible,
    _: Arc<Context>,
) -> controller::Action {
    match *never {}
}

/// Returns the pause until the next round.
async fn round(cached: &Watched, context: &Context) -> Result<Duration> {
    let client = context.client.clone();
    let name = cached.name_any();
    let namespace = cached.namespace().unwrap_or_default();
    let api = Api::<DynamicObject>::namespaced_with(client.clone(), &namespace, &names::resource());
    let resource = api.get_opt(&name).await?;
    let Some(mut resource) =
        resource.filter(|resource| resource.metadata.deletion_timestamp.is_none())
    else {
        return Ok(PAUSE_IDLE);
    };
    let snapshot = Snapshot::read(client, &resource, context.user_ids).await?;
    let nodes = snapshot.nodes();
    let cluster = match &nodes {
        Ok(nodes) => nodes.ask(&snapshot.names).await,
        Err(cluster) => cluster.clone(),
    };
    let seen = snapshot.observed(&resource, &context.repository, cluster)?;
    let (action, mut status) = decide(&seen);

    let reference = resource.object_ref(&names::resource());
    let is_busy = status.step.is_some() || status.conditions.iter().any(is_warning);
    let mut pause = if is_busy { PAUSE_BUSY } else { PAUSE_IDLE };
    if let Some(action) = &action {
        ensure!(context.leadership.is_held(), "the Lease has expired");
        let actor = Actor::new(&snapshot, nodes.as_ref().ok())?;
        let doing = status.condition("Progressing").cloned().unwrap_or_default();
        let result = timeout(ACTION_TIMEOUT, actor.act(action)).await;
        match result.context("no response in time").flatten() {
            Ok(()) => {
                pause = PAUSE_ACTED;
                info!(
                    cluster = title(&resource),
                    step = doing.reason,
                    action = doing.message,
                    "acted"
                );
                if !matches!(action, Action::Apply(_) | Action::Own { .. }) {
                    publish(context, &reference, EventType::Normal, &doing).await;
                }
            }
            Err(error) if is_conflict(&error) => return Err(error),
            Err(error) => {
                let message = format!("{} failed: {}", doing.message, describe(&error));
                report_failure(&mut status, &message);
                if matches!(
                    action,
                    Action::Expand { .. }
                        | Action::Own { .. }
                        | Action::CreateIssuer(_)
                        | Action::Bind(_)
                ) {
                    pause = PAUSE_IDLE;
                }
            }
        }
    }

    stamp(&mut status, &seen.status);
    if status != seen.status {
        resource.data["status"] = serde_json::to_value(&status)?;
        api.replace_status(&name, &PostParams::default(), &resource).await?;
        for new in status.conditions.iter().filter(|condition| is_warning(condition)) {
            let old = seen.status.condition(&new.r#type);
            if old.is_none_or(|old| old.reason != new.reason) {
                warn!(cluster = title(&resource), new.reason, new.message, "needs attention");
                publish(context, &reference, EventType::Warning, new).await;
            }
        }
    }
    Ok(pause)
}

/// Reports a failed action. A refusal may last, so it must not hide a fault of the cluster.
fn report_failure(status: &mut Status, message: &str) {
    match status.condition("Degraded").cloned() {
        Some(fault) if is_warning(&fault) => {
            status.set("Degraded", true, &fault.reason, &format!("{}; {message}", fault.message));
        }
        _ => status.set("Degraded", true, "ActionFailed", message),
    }
}

fn title(resource: &impl ResourceExt) -> String {
    format!("{}/{}", resource.namespace().unwrap_or_default(), resource.name_any())
}

/// Whether an object has changed since it was read. The next round sees the change.
fn is_conflict(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(kube::Error::Api(status)) if status.reason == "Conflict")
}

fn is_warning(condition: &Condition) -> bool {
    matches!(
        (&*condition.r#type, &*condition.status),
        ("Degraded", "True") | ("SpecValid", "False")
    )
}

/// Sets the time at which each condition took its value.
fn stamp(status: &mut Status, old: &Status) {
    for condition in &mut status.conditions {
        let same = old.condition(&condition.r#type).filter(|old| old.status == condition.status);
        condition.last_transition_time = match same {
            Some(old) => old.last_transition_time.clone(),
            None => format!("{:.0}", Timestamp::now()),
        };
    }
}

async fn publish(context: &Context, about: &ObjectReference, type_: EventType, what: &Condition) {
    let note = &what.message[..what.message.floor_char_boundary(NOTE_BYTES_MAX)];
    // The recorder merges events with the same reason and action, whatever their notes.
    let action = note[..note.floor_char_boundary(128)].to_owned();
    let reason = what.reason.clone();
    let event = Event { type_, reason, note: Some(note.to_owned()), action, secondary: None };
    if let Err(error) = context.recorder.publish(&event, about).await {
        warn!(%error, "cannot publish an event");
    }
}
