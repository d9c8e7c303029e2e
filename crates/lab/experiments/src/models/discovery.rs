//! Instances that stay registered by renewing a TTL, and a caller that uses the listed ones in turn.

use serde::Deserialize;

use super::{
    parameters::{Span, few, millis, within},
    service::{Answer, IN_MEMORY, QUORATE, Service, view},
};
use crate::recorder::{Ended, Finding, Recorder, list};
use quorate_proto::{command::v1::command::Op, discovery::v1::RegisterRequest};
use quorate_timeline::Event;
use quorate_types::Duration;

const CALLER: u64 = 2;
const CALL_EVERY_MS: u64 = 100;

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Discovery {
    #[serde(deserialize_with = "within::<_, 1, 30_000>")]
    duration_ms: u64,
    #[serde(deserialize_with = "within::<_, 1, 8>")]
    instances: u64,
    /// Instances renew three times in this time.
    #[serde(deserialize_with = "within::<_, 1_000, 30_000>")]
    ttl_ms: u64,
    /// When the first instance is paused.
    #[serde(deserialize_with = "few")]
    pauses: Vec<Span>,
    /// Whether an instance registers again if its renewal is refused.
    register_again: bool,
    /// The check: for how long the list may be wrong about an instance.
    #[serde(deserialize_with = "millis")]
    wrong_ms_max: u64,
}

#[derive(Default)]
struct Instance {
    id: u64,
    name: String,
    session: Option<u64>,
    renew_at: u64,
    paused: bool,
    /// When it was last paused or resumed.
    since: u64,
    served: u64,
}

impl Discovery {
    pub(super) fn run(&self) -> Vec<Event> {
        let mut scene = Recorder::default();
        let mut service = Service::new();
        let instance =
            |n| Instance { id: CALLER + n, name: format!("api-{n}"), ..Default::default() };
        let mut instances: Vec<Instance> = (1..=self.instances).map(instance).collect();
        let mut broken = None;
        let mut failed = 0;
        scene.step(format!("The instances register with a TTL of {} ms.", self.ttl_ms));
        for now in 0..self.duration_ms {
            scene.now = now;
            self.pause(&mut scene, &mut instances[0]);
            if now.is_multiple_of(CALL_EVERY_MS) && service.expire(now).is_some() {
                scene.step("The TTL of api-1 has passed, and Quorate removes it from the list.");
            }
            for instance in instances.iter_mut().filter(|one| !one.paused && one.renew_at <= now) {
                self.renew(&mut scene, &mut service, instance);
            }
            if !now.is_multiple_of(CALL_EVERY_MS) {
                continue;
            }
            let listed = view(&service.machine).instances().expect(IN_MEMORY);
            let listed: Vec<String> = listed.into_iter().map(|one| one.instance_id).collect();
            let op = scene.begin("the caller", "resolve and call api");
            let chosen = listed.get((now / CALL_EVERY_MS) as usize % listed.len().max(1));
            let target = instances.iter_mut().find(|one| Some(&one.name) == chosen);
            failed += u64::from(!call(&mut scene, op, target));
            for Instance { id, name, paused, since, served, .. } in &instances {
                let role = if *paused { "paused" } else { "running" };
                scene.card(*id, name, role, &[("calls served", served)]);
                // The list is wrong if it has a paused instance, or lacks a running one.
                if listed.contains(name) == *paused && now - since > self.wrong_ms_max {
                    let found = list(&listed);
                    let ms = now - since;
                    let why = format!("found {found}, although {name} had been {role} for {ms} ms");
                    broken.get_or_insert(Finding::Broken(vec![op], why));
                }
            }
            scene.card(QUORATE, "Quorate", "cluster", &[("listed", &list(&listed))]);
            scene.card(CALLER, "caller", "client", &[("failed calls", &failed)]);
            let running = instances.iter().filter(|one| !one.paused).count() as u64;
            let lines = [("running", running), ("listed", listed.len() as u64)];
            scene.chart("Instances", "", &lines);
            scene.chart("Failed calls", "calls", &[("so far", failed)]);
        }
        let limit = self.wrong_ms_max;
        let held = format!("the list was never wrong for over {limit} ms; {failed} calls failed");
        scene.conclude("the-list-follows-the-instances", broken.unwrap_or(Finding::Held(held)))
    }

    fn pause(&self, scene: &mut Recorder, instance: &mut Instance) {
        let now = scene.now;
        for Span { for_ms, .. } in self.pauses.iter().filter(|pause| pause.begins(now)) {
            scene.inject(
                "pause",
                &[instance.id],
                *for_ms,
                &format!("api-1 is paused for {for_ms} ms"),
            );
        }
        let paused = self.pauses.iter().any(|pause| pause.covers(now));
        if paused != instance.paused {
            instance.paused = paused;
            instance.since = now;
            if !paused {
                scene.step("api-1 runs again.");
            }
        }
    }

    fn renew(&self, scene: &mut Recorder, service: &mut Service, instance: &mut Instance) {
        instance.renew_at = scene.now + self.ttl_ms / 3;
        if let Some(session) = instance.session {
            scene.message(instance.id, QUORATE, "heartbeat", "renew");
            if service.renew(scene.now, session) {
                return;
            }
            scene.message(QUORATE, instance.id, "heartbeat_answer", "not found");
            if !self.register_again {
                return scene.first("refused", "Its renewal is refused. It only keeps renewing.");
            }
            scene.step("Its renewal is refused, so it registers again.");
        }
        let request = RegisterRequest {
            service: "api".into(),
            instance_id: instance.name.clone(),
            address: format!("{}:80", instance.name),
            ttl: Duration::from_millis(self.ttl_ms).try_into().ok(),
            ..Default::default()
        };
        scene.message(instance.id, QUORATE, "request", "register");
        if let Answer::Register(registered) = service.call(scene.now, Op::Register(request)) {
            instance.session = Some(registered.session_id);
        }
    }
}

/// Calls an instance, and returns whether it answered.
fn call(scene: &mut Recorder, op: u64, target: Option<&mut Instance>) -> bool {
    let Some(target) = target else {
        scene.end(op, Ended::Failed, "no instance is listed");
        return false;
    };
    scene.flow(CALLER, target.id, "request");
    if target.paused {
        scene.end(op, Ended::Unknown, &format!("{} does not answer", target.name));
        scene.first("silent", "api-1 is still listed, so it gets a call that it cannot answer.");
    } else {
        target.served += 1;
        scene.flow(target.id, CALLER, "request_answer");
        scene.end(op, Ended::Ok, &target.name);
    }
    !target.paused
}
