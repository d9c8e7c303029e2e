//! Checks the state machine across nodes: the same entry leads to the same state, with bounded work.

use crate::invariants::{Broken, Checks, Shards, recorded::command_of};
use quorate_proto::{
    command::v1::command::Op,
    kv::v1::{RequestOp, request_op::Request},
};
use quorate_raft::Entry;
use quorate_state_machine::{Applied, Head, Limits, View};
use quorate_types::LogIndex;

/// After a change of permissions, one in this many tokens is tried on the node.
const TOKENS_PER_CHECK: usize = 8;

/// The puts that an entry's transaction lists. Its size bounds them (decision 63).
fn listed_puts(entry: &Entry) -> u64 {
    let Some(Op::Txn(txn)) = command_of(entry).op else { return 0 };
    let is_put = |op: &&RequestOp| matches!(op.request, Some(Request::Put(_)));
    txn.success.iter().filter(is_put).count() as u64
}

impl Checks {
    /// Checks a node's state after an entry.
    pub(crate) fn applied(&mut self, node: usize, head: &Head, hash: u64) -> Result<(), Broken> {
        if head.index == LogIndex::ZERO {
            return Ok(());
        }
        let known = *self.states.entry(head.index).or_insert(hash);
        if known != hash {
            let message = format!(
                "n{} and another node have different states after {:?}",
                node + 1,
                head.index
            );
            return Err(Broken::new("state-machine-safety", message));
        }
        Ok(())
    }

    /// Checks a node's run of entries against the shadow machine of the plan, if it has one.
    pub(crate) fn like_shadows(
        &self,
        node: usize,
        before: &Head,
        applied: &Applied,
        view: &View,
    ) -> Result<(), Broken> {
        if let Some(tenants) = &self.tenants {
            tenants.shadow.check("rights-on-every-node", node, applied)?;
            if applied.head.auth != before.auth {
                tenants.check_view(node, view, TOKENS_PER_CHECK)?;
            }
        }
        if let Some(ledger) = &self.ledger {
            ledger.shadow.check("decision-of-the-model", node, applied)?;
        }
        if let Some(shards) = &self.shards {
            shards.shadow.check("shard-on-every-node", node, applied)?;
        }
        if let Some(topics) = &self.topics {
            topics.shadow.check("topic-on-every-node", node, applied)?;
        }
        let Some(leases) = &self.leases else { return Ok(()) };
        leases.shadow.check("keys-of-the-model", node, applied)
    }

    /// Checks a node's state after a start or a snapshot against the model of the plan.
    pub(crate) fn like_models(&self, node: usize, view: &View) -> Result<(), Broken> {
        if let Some(tenants) = &self.tenants {
            tenants.check_view(node, view, 1)?;
        }
        self.leases.as_ref().map_or(Ok(()), |leases| leases.check_history(view))
    }

    /// Checks that an entry does not exceed the limits for changes and for releases of ended
    /// sessions. A pass over a shard set has a limit of its own, above the size of simulated sets.
    pub(crate) fn within_limits(
        entries: &[Entry],
        applied: &Applied,
        limits: Limits,
    ) -> Result<(), Broken> {
        let limit = |entry| limits.keys.max(listed_puts(entry)) + limits.released;
        let changes =
            applied.changes.iter().filter(|change| !Shards::covers(change)).count() as u64;
        // Most runs stay below this, and need no entry decoded.
        if changes <= (limits.keys + limits.released).saturating_mul(entries.len() as u64) {
            return Ok(());
        }
        let most: u64 = entries.iter().map(limit).sum();
        if changes <= most {
            return Ok(());
        }
        let message = format!(
            "{} entries made {changes} changes; at most {most} are possible",
            entries.len()
        );
        Err(Broken::new("entry-within-limits", message))
    }
}
