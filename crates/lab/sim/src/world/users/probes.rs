//! Instances that change their health. Any node probes what its own state shows, and its report
//! may be seconds late, while the instance is registered again or taken out of service.

use crate::invariants::Probed;
use crate::world::{World, WorldEvent, state::Phase};
use quorate_proto::{
    command::v1::{ReportProbe, command::Op},
    discovery::v1::{
        DeregisterRequest, Probe, RegisterRequest, SetInstanceHealthRequest,
        SetInstanceStateRequest,
    },
};
use quorate_state_machine::View;
use quorate_types::{Duration, Rng};

impl World {
    pub(in crate::world) fn instance_due(&mut self, mut rng: Rng) {
        if self.phase != Phase::Faults {
            return;
        }
        let node = rng.below(self.plan.settings.nodes) as usize;
        if let Some(process) = self.nodes[node].process.as_deref() {
            let seen = Probed::of(&View::new(process.store.readable()));
            let op = Box::new(draw(&seen, &mut rng));
            let longest = Duration::from_millis(if rng.below(4) == 0 { 3_000 } else { 20 });
            let delay = rng.between(Duration::ZERO, longest);
            self.after(delay, WorldEvent::Proposes { node, op });
        }
        let pause = rng.between(Duration::ZERO, Duration::from_millis(500));
        self.after(pause, WorldEvent::InstanceDue(rng));
    }
}

/// Draws a command for the instance as a node has seen it. An arm's range is its weight.
fn draw(seen: &Probed, rng: &mut Rng) -> Op {
    let service = Probed::SERVICE.to_owned();
    let instance_id = Probed::ID.to_owned();
    let request_id = String::new();
    let detail = String::new();
    // Passing (1), warning or critical.
    let health = 1 + rng.below(3) as i32;
    // A third of the commands name no registration (0). The others name the one that this node
    // knows, which may be replaced before the command arrives.
    let registration_id = if health == 1 { 0 } else { seen.registration_id() };
    match (rng.below(12), seen.revision_to_probe()) {
        (0, _) => Op::Deregister(DeregisterRequest {
            service,
            instance_id,
            request_id,
            registration_id,
            forget_service: false,
        }),
        (1..3, _) => {
            // Serving, draining or maintenance.
            let state = 1 + rng.below(3) as i32;
            Op::SetInstanceState(SetInstanceStateRequest {
                service,
                instance_id,
                state,
                request_id,
                registration_id,
                operator: rng.below(4) == 0,
            })
        }
        (3..5, _) => Op::SetInstanceHealth(SetInstanceHealthRequest {
            service,
            instance_id,
            health,
            detail,
            request_id,
            registration_id,
        }),
        (turn @ 7.., Some(revision)) => {
            let remove = turn >= 10;
            Op::ReportProbe(ReportProbe { service, instance_id, revision, health, detail, remove })
        }
        _ => Op::Register(RegisterRequest {
            service,
            instance_id,
            address: "host:80".to_owned(),
            probe: (rng.below(3) > 0).then(Probe::tcp),
            deregister_critical_after: Probed::CRITICAL_LIMIT.try_into().ok(),
            ..RegisterRequest::default()
        }),
    }
}
