//! Applies each committed entry alone to a shadow machine, and passes its changes to the model. The
//! nodes must then have the shadow's outcomes.

use std::sync::Arc;

use super::{
    rules::{LockOwner, Model, SHARD_SERVICE, SHARD_SET},
    table::{describe_member, describe_shard},
};
use crate::invariants::{
    Broken,
    recorded::command_of,
    shadow::{Shadow, result_of},
};
use quorate_proto::{
    SHARD_PREFIX,
    command::v1::{Reason, command::Op, outcome::Result as Done},
    shard::v1::shard_event::Change as Changed,
};
use quorate_raft::Entry;
use quorate_shard::lock_name;
use quorate_state_machine::{
    Change, ChangeKind, Keyspace, MachineConfig, SessionEffect, decode_instance, lock_event,
    shard_event,
};
use quorate_store::MemoryStore;

const READABLE: &str = "memory is readable";

/// The shadow machine and the model.
#[derive(Debug)]
pub(crate) struct Shards {
    pub(in crate::invariants) shadow: Shadow,
    pub(crate) model: Model,
    /// A line for each change, until the trace takes it.
    pub(crate) lines: Vec<String>,
}

impl Shards {
    pub(crate) fn new(config: MachineConfig) -> Self {
        Self {
            shadow: Shadow::new(Arc::new(MemoryStore::default()), config),
            model: Model::default(),
            lines: Vec::new(),
        }
    }

    /// Whether a change is of a shard set or of its locks, which the state machine grants by itself.
    pub(crate) fn covers(change: &Change) -> bool {
        let is_named = change.kv.key.starts_with(SHARD_PREFIX.as_bytes());
        change.keyspace == Keyspace::Shards || change.keyspace == Keyspace::Locks && is_named
    }

    /// Checks the entries that no node has applied before.
    pub(crate) fn follow(&mut self, entries: &[Entry]) -> Result<(), Broken> {
        let through = self.shadow.machine.head().index;
        entries
            .iter()
            .filter(|entry| entry.index > through)
            .try_for_each(|entry| self.follow_entry(entry))
    }

    fn follow_entry(&mut self, entry: &Entry) -> Result<(), Broken> {
        let applied = self.shadow.apply(entry);
        self.model.table.now = applied.head.time;
        let command = command_of(entry);
        for effect in &applied.sessions {
            if let SessionEffect::Closed { session } = *effect {
                let has_expired = matches!(&command.op, Some(Op::ExpireSessions(_)));
                self.model.ended.insert(session.value(), has_expired);
            }
        }
        let done = result_of(&command, &applied);
        let is_refused = matches!(done, Some(Done::Refusal(_)));
        let op = if is_refused { None } else { command.op.as_ref() };
        for change in &applied.changes {
            self.follow_change(change, op)?;
        }
        if let (Some(op), Some(done)) = (&command.op, done) {
            self.follow_command(op, done)?;
        }
        self.model.check_entry()
    }

    fn follow_change(&mut self, change: &Change, op: Option<&Op>) -> Result<(), Broken> {
        let model = &mut self.model;
        match change.keyspace {
            Keyspace::Shards => {
                let Some(changed) = shard_event(change).and_then(|event| event.change) else {
                    return Ok(());
                };
                self.lines.push(match &changed {
                    Changed::Member(member) => format!("member {}", describe_member(member)),
                    Changed::Shard(shard) => format!("shard {}", describe_shard(shard)),
                    other => format!("shards: {other:?}"),
                });
                model.check_loads(&changed)?;
                model.apply(changed, op)?;
            }
            Keyspace::Locks if Self::covers(change) => {
                let lock = lock_event(change).lock.unwrap_or_default();
                match lock.holder {
                    Some(holder) => {
                        let owner = LockOwner {
                            session_id: holder.session_id,
                            fencing_token: holder.fencing_token,
                        };
                        model.locks.insert(lock.name, owner)
                    }
                    None => model.locks.remove(&lock.name),
                };
            }
            Keyspace::Instances => {
                let key = String::from_utf8_lossy(&change.kv.key);
                let Some((SHARD_SERVICE, id)) = key.split_once('\0') else { return Ok(()) };
                model.instances.remove(id);
                if change.kind == ChangeKind::Put {
                    let instance = decode_instance(change.kv.value.clone()).expect(READABLE);
                    model.instances.insert(id.to_owned(), instance);
                }
            }
            _ => return Ok(()),
        }
        model.changed = model.table.now;
        Ok(())
    }

    fn follow_command(&mut self, op: &Op, done: &Done) -> Result<(), Broken> {
        let model = &mut self.model;
        let refusal = if let Done::Refusal(refusal) = done { Some(refusal.reason()) } else { None };
        let what = match (op, done) {
            (Op::Put(put), _) if matches!(refusal, None | Some(Reason::WrongFencingToken)) => {
                let Some(lock) = &put.require_lock else { return Ok(()) };
                return model.check_write(lock, refusal.is_none());
            }
            (Op::BreakLock(request), Done::BreakLock(_)) if request.skip_delay => {
                for slot in &mut model.table.shards {
                    if request.name == lock_name(SHARD_SET, slot.row.number) {
                        slot.delayed_until = model.table.now;
                    }
                }
                return Ok(());
            }
            (_, Done::DefineShards(defined)) if defined.created => "shard sets created",
            (_, Done::DefineShards(_)) => "shard sets changed",
            (_, Done::DeleteShards(_)) => "shard sets deleted",
            _ if refusal == Some(Reason::ShardSetInUse) => "shard sets in use",
            (_, Done::JoinShards(_)) => "shard members joined",
            (_, Done::ReportShards(done)) if !done.ignored.is_empty() => "shard reports ignored",
            _ => return Ok(()),
        };
        model.counts.count(what);
        Ok(())
    }
}
