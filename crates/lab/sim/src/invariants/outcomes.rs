//! The outcomes of a shadow machine, which applies each entry alone. Every node must have the same
//! ones, however it divides the entries into runs.

use std::collections::BTreeMap;

use crate::invariants::Broken;
use quorate_proto::command::v1::{Origin, Outcome};
use quorate_state_machine::Applied;

/// The outcomes by node, boot and sequence.
#[derive(Debug, Default)]
pub(crate) struct Outcomes(BTreeMap<(u64, u64, u64), Outcome>);

fn call(origin: &Origin) -> (u64, u64, u64) {
    (origin.node_id, origin.boot, origin.sequence)
}

impl Outcomes {
    pub(super) fn record(&mut self, applied: &Applied) {
        self.0.extend(
            applied.outcomes.iter().map(|(origin, outcome)| (call(origin), outcome.clone())),
        );
    }

    /// Checks that a node has decided a run of entries like the shadow.
    pub(crate) fn check(&self, rule: &str, node: usize, applied: &Applied) -> Result<(), Broken> {
        let differs = |pair: &&(Origin, Outcome)| self.0.get(&call(&pair.0)) != Some(&pair.1);
        let Some((origin, outcome)) = applied.outcomes.iter().find(differs) else { return Ok(()) };
        let message = format!("n{} alone completes {origin:?} with {outcome:?}", node + 1);
        Err(Broken::new(rule, message))
    }
}
