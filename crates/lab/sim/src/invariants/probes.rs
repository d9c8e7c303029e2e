//! Checks the health of an instance against a model: a report counts only for the revision that was
//! probed, it never changes the state, and an instance with a probe cannot report itself. A call
//! that names a registration changes no other one.

use prost::Message as _;

use crate::invariants::Broken;
use quorate_proto::{
    command::v1::{Command, command::Op},
    discovery::v1::{Health, Instance, InstanceState},
};
use quorate_raft::{Entry, Payload};
use quorate_state_machine::{Applied, ChangeKind, Head, Keyspace, View, decode_instance};

/// The instance of the workload, if it is registered.
#[derive(Debug)]
pub(crate) struct Probed(Option<Instance>);

/// The state and the checked health of an instance; `None` if it is removed.
type Status = Option<(InstanceState, Health)>;

impl Probed {
    pub(crate) const SERVICE: &str = "probed";
    pub(crate) const ID: &str = "one";

    pub(crate) fn of(view: &View) -> Self {
        Self(view.instance(Self::SERVICE, Self::ID).expect("memory is readable"))
    }

    /// Its revision, if it has a probe.
    pub(crate) fn revision_to_probe(&self) -> Option<u64> {
        self.0.as_ref().filter(|it| it.probe.is_some()).map(|it| it.revision)
    }

    /// Its registration; 0 if there is none.
    pub(crate) fn registration_id(&self) -> u64 {
        self.0.as_ref().map_or(0, |it| it.registration_id)
    }

    /// Checks that the entries that follow this state made exactly the changes of the model.
    pub(crate) fn check(
        mut self,
        before: &Head,
        entries: &[Entry],
        applied: &Applied,
    ) -> Result<(), Broken> {
        let broken = |message| Err(Broken::new("instance-health", message));
        let mut changes = applied.changes.iter().filter(|change| {
            change.keyspace == Keyspace::Instances
                && change.kv.key.starts_with(Self::SERVICE.as_bytes())
        });
        // A snapshot may have overtaken the first entries, which the machine then skips.
        for entry in entries.iter().filter(|entry| entry.index > before.index) {
            let Payload::Command(bytes) = &entry.payload else { continue };
            let Ok(Command { op: Some(op), .. }) = Command::decode(bytes.clone()) else { continue };
            let Some(expected) = self.after(&op) else { continue };
            let Some(change) = changes.next() else {
                return broken(format!("{op:?} changed nothing"));
            };
            self.0 = (change.kind == ChangeKind::Put)
                .then(|| decode_instance(change.kv.value.clone()).expect("it is an instance"));
            let found = self.0.as_ref().map(|it| (it.state(), it.checked_health()));
            if found != expected {
                return broken(format!("{op:?} led to {found:?}, not to {expected:?}"));
            }
        }
        changes.next().map_or(Ok(()), |change| {
            broken(format!("no valid command explains revision {}", change.kv.mod_revision))
        })
    }

    /// The status after a command; `None` if it must not change the instance.
    fn after(&self, op: &Op) -> Option<Status> {
        let named = match op {
            Op::Deregister(gone) => gone.registration_id,
            Op::SetInstanceState(set) => set.registration_id,
            Op::SetInstanceHealth(set) => set.registration_id,
            _ => 0,
        };
        if ![0, self.registration_id()].contains(&named) {
            return None;
        }
        Some(match (op, &self.0) {
            (Op::Register(new), old) if new.service == Self::SERVICE => {
                let health = match old {
                    _ if new.probe.is_none() => Health::Passing,
                    Some(old) if old.probe.is_some() => old.checked_health(),
                    _ => Health::Critical,
                };
                Some((InstanceState::Serving, health))
            }
            (Op::Deregister(gone), Some(_)) if gone.service == Self::SERVICE => None,
            (Op::SetInstanceState(set), Some(old)) if set.state != old.state => {
                Some((set.state(), old.checked_health()))
            }
            (Op::SetInstanceHealth(set), Some(old))
                if old.probe.is_none() && set.health != old.checked_health =>
            {
                Some((old.state(), set.health()))
            }
            (Op::ReportProbe(report), Some(old)) if report.revision == old.revision => {
                Some((old.state(), report.health()))
            }
            _ => return None,
        })
    }
}
