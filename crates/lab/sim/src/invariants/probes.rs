//! Checks the health of an instance against a model: a report counts only for the revision that was
//! probed, it never changes the state, and an instance with a probe cannot report itself. A call
//! that names a registration changes no other one. An operator's maintenance lasts until an operator
//! resumes. An instance is removed for its health only after its whole limit.

use crate::invariants::{Broken, recorded::command_of};
use quorate_proto::{
    command::v1::command::Op,
    discovery::v1::{Health, Instance, InstanceState, ListMaintenanceRequest},
};
use quorate_raft::Entry;
use quorate_state_machine::{Applied, ChangeKind, Head, Keyspace, View, decode_instance};
use quorate_types::{Duration, LogTime};

/// The registration id of a request that applies to any registration.
const ANY_REGISTRATION: u64 = 0;

/// The instance of the workload.
#[derive(Debug)]
pub(crate) struct Probed {
    /// `None` if it is not registered.
    instance: Option<Instance>,
    /// Whether an operator has put its id into maintenance.
    is_held: bool,
}

/// What the model predicts of an instance.
#[derive(Debug, PartialEq)]
struct Status {
    state: InstanceState,
    health: Health,
    removal: Option<LogTime>,
}

/// What a command must do to the instance.
enum Effect {
    Unchanged,
    Changed(Status),
    Removed,
}

impl Status {
    fn of(instance: &Instance) -> Self {
        let removal = instance.removal_time.map(LogTime::from_timestamp);
        Self { state: instance.state(), health: instance.checked_health(), removal }
    }

    /// Starts or clears the time of the removal.
    fn timed(self, now: LogTime) -> Self {
        let counts = self.health == Health::Critical && self.state != InstanceState::Maintenance;
        let removal = self.removal.unwrap_or_else(|| now.after(Probed::CRITICAL_LIMIT));
        Self { removal: counts.then_some(removal), ..self }
    }
}

impl Probed {
    pub(crate) const SERVICE: &str = "probed";
    pub(crate) const ID: &str = "one";
    /// Its `deregister_critical_after`.
    pub(crate) const CRITICAL_LIMIT: Duration = Duration::from_secs(1);

    pub(crate) fn of(view: &View) -> Self {
        let held = view.maintenance(&ListMaintenanceRequest::default());
        let held = held.expect("memory is readable").entries;
        Self {
            instance: view.instance(Self::SERVICE, Self::ID).expect("memory is readable"),
            is_held: held.iter().any(|entry| entry.service == Self::SERVICE),
        }
    }

    /// Its revision, if it has a probe.
    pub(crate) fn revision_to_probe(&self) -> Option<u64> {
        self.instance.as_ref().filter(|found| found.probe.is_some()).map(|found| found.revision)
    }

    /// Its registration; 0 if there is none.
    pub(crate) fn registration_id(&self) -> u64 {
        self.instance.as_ref().map_or(0, |instance| instance.registration_id)
    }

    /// Checks that the entries that follow this state made exactly the changes of the model.
    pub(crate) fn check(
        mut self,
        before: &Head,
        entries: &[Entry],
        applied: &Applied,
        after: &View,
    ) -> Result<(), Broken> {
        let broken = |message| Err(Broken::new("instance-health", message));
        let mut changes = applied.changes.iter().filter(|change| {
            change.keyspace == Keyspace::Instances
                && change.kv.key.starts_with(Self::SERVICE.as_bytes())
        });
        let mut now = before.time;
        // A snapshot may have overtaken the first entries, which the machine then skips.
        for entry in entries.iter().filter(|entry| entry.index > before.index) {
            now = now.max(entry.time);
            let Some(op) = command_of(entry).op else { continue };
            self.follow_operator(&op);
            let expected = match self.effect_of(&op, now) {
                Effect::Unchanged => continue,
                Effect::Changed(status) => Some(status.timed(now)),
                Effect::Removed => None,
            };
            let Some(change) = changes.next() else {
                return broken(format!("{op:?} changed nothing"));
            };
            self.instance = (change.kind == ChangeKind::Put)
                .then(|| decode_instance(change.kv.value.clone()).expect("it is an instance"));
            let found = self.instance.as_ref().map(Status::of);
            if found != expected {
                return broken(format!("{op:?} led to {found:?}, not to {expected:?}"));
            }
        }
        if Self::of(after).is_held != self.is_held {
            let what = if self.is_held { "lost" } else { "unexplained" };
            return broken(format!("an operator's maintenance is {what}"));
        }
        changes.next().map_or(Ok(()), |change| {
            broken(format!("no valid command explains revision {}", change.kv.mod_revision))
        })
    }

    /// Tracks whether an operator holds the instance in maintenance. A request that names no
    /// registration counts as an operator's.
    fn follow_operator(&mut self, op: &Op) {
        if let Op::SetInstanceState(set) = op
            && set.service == Self::SERVICE
            && (set.registration_id == ANY_REGISTRATION
                || set.operator && set.registration_id == self.registration_id())
        {
            match set.state() {
                InstanceState::Maintenance => self.is_held |= self.instance.is_some(),
                InstanceState::Serving => self.is_held = false,
                InstanceState::Draining | InstanceState::Unspecified => {}
            }
        }
    }

    /// Predicts the effect of a command on the instance.
    fn effect_of(&self, op: &Op, now: LogTime) -> Effect {
        let named = match op {
            Op::Deregister(gone) => gone.registration_id,
            Op::SetInstanceState(set) => set.registration_id,
            Op::SetInstanceHealth(set) => set.registration_id,
            _ => ANY_REGISTRATION,
        };
        if named != ANY_REGISTRATION && named != self.registration_id() {
            return Effect::Unchanged;
        }
        let state = |wanted| if self.is_held { InstanceState::Maintenance } else { wanted };
        match (op, &self.instance) {
            (Op::Register(new), old) if new.service == Self::SERVICE => {
                let health = match old {
                    _ if new.probe.is_none() => Health::Passing,
                    Some(old) if old.probe.is_some() => old.checked_health(),
                    _ => Health::Critical,
                };
                Effect::Changed(Status {
                    state: state(InstanceState::Serving),
                    health,
                    removal: None,
                })
            }
            (Op::Deregister(gone), Some(_)) if gone.service == Self::SERVICE => Effect::Removed,
            (Op::SetInstanceState(set), Some(old)) if state(set.state()) != old.state() => {
                Effect::Changed(Status { state: state(set.state()), ..Status::of(old) })
            }
            (Op::SetInstanceHealth(set), Some(old))
                if old.probe.is_none() && set.health != old.checked_health =>
            {
                Effect::Changed(Status { health: set.health(), ..Status::of(old) })
            }
            (Op::ReportProbe(report), Some(old)) if report.revision == old.revision => {
                let status = Status::of(old);
                if report.remove {
                    let is_due = status.removal.is_some_and(|at| at <= now);
                    return if is_due { Effect::Removed } else { Effect::Unchanged };
                }
                Effect::Changed(Status { health: report.health(), ..status })
            }
            _ => Effect::Unchanged,
        }
    }
}
