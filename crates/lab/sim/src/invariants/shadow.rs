//! A shadow machine, which applies each committed entry alone. Every node must have its outcomes,
//! however it divides the entries into runs.

use std::{collections::BTreeMap, sync::Arc};

use crate::invariants::Broken;
use quorate_proto::command::v1::{Command, Origin, Outcome, outcome::Result as Done};
use quorate_raft::Entry;
use quorate_state_machine::{Applied, Machine, MachineConfig, View};
use quorate_store::Store;

/// The machine and its outcomes.
#[derive(Debug)]
pub(super) struct Shadow {
    pub(super) machine: Machine,
    /// The outcomes by node, boot and sequence.
    outcomes: BTreeMap<(u64, u64, u64), Outcome>,
}

fn call(origin: &Origin) -> (u64, u64, u64) {
    (origin.node_id, origin.boot, origin.sequence)
}

/// The result of a command, unless it waits.
pub(super) fn result_of<'a>(command: &Command, applied: &'a Applied) -> Option<&'a Done> {
    let (_, outcome) =
        applied.outcomes.iter().find(|(origin, _)| Some(*origin) == command.origin)?;
    outcome.result.as_ref()
}

impl Shadow {
    pub(super) fn new(store: Arc<dyn Store>, config: MachineConfig) -> Self {
        let machine = Machine::open(store, config).expect("memory is readable");
        Self { machine, outcomes: BTreeMap::new() }
    }

    pub(super) fn view(&self) -> View {
        View::new(self.machine.store().snapshot())
    }

    pub(super) fn apply(&mut self, entry: &Entry) -> Applied {
        let applied = self.machine.apply(core::slice::from_ref(entry)).expect("memory is readable");
        for (origin, outcome) in &applied.outcomes {
            self.outcomes.insert(call(origin), outcome.clone());
        }
        applied
    }

    /// Checks that a node has decided a run of entries like the shadow.
    pub(super) fn check(&self, rule: &str, node: usize, applied: &Applied) -> Result<(), Broken> {
        let differs =
            |pair: &&(Origin, Outcome)| self.outcomes.get(&call(&pair.0)) != Some(&pair.1);
        let Some((origin, outcome)) = applied.outcomes.iter().find(differs) else { return Ok(()) };
        let message = format!("n{} alone completes {origin:?} with {outcome:?}", node + 1);
        Err(Broken::new(rule, message))
    }
}
