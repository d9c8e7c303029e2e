//! What a member does that cannot start because of damage (decision 60): it copies the state of another
//! member, or stops and names the command that replaces it.

use std::{fmt::Display, sync::Arc};

use crate::{invariants::Broken, store::SimStore};
use quorate_state_machine::{SnapshotLoader, SnapshotWriter};
use quorate_storage::{LOST_MEMBER, Wal};
use quorate_store::Store as _;
use quorate_types::{Duration, LogIndex};

use super::{World, WorldEvent};

/// The longest pause before the supervisor starts the node again.
const START_AGAIN_MAX: Duration = Duration::from_millis(500);

fn intact_disk_refused(node: usize, error: &dyn Display) -> Broken {
    let message = format!("node {} cannot start from an intact disk: {error}", node + 1);
    Broken::new("disk-opens", message)
}

impl World {
    /// Handles a start that has failed because the state is lost.
    pub(super) fn replace_state(&mut self, node: usize, error: &dyn Display) -> Result<(), Broken> {
        let me = &self.nodes[node];
        if !me.damaged && !me.store.was_damaged() && !me.has_given_up_state {
            return Err(intact_disk_refused(node, error));
        }
        match Wal::open(me.files.clone(), me.wal_options(&self.plan.settings)) {
            Err(damage) if damage.is_damage() => self.stop_damaged(node, &damage),
            opened => {
                self.copy_state(node, opened.ok().map(|(_, log)| log.purged_index));
                Ok(())
            }
        }
    }

    /// Handles a start that has failed because the log is damaged.
    pub(super) fn stop_damaged(&mut self, node: usize, error: &dyn Display) -> Result<(), Broken> {
        let me = &mut self.nodes[node];
        if !me.damaged {
            return Err(intact_disk_refused(node, error));
        }
        if !error.to_string().contains(LOST_MEMBER) {
            let message = format!("node {} stops without a remedy: {error}", node + 1);
            return Err(Broken::new("damage-names-remedy", message));
        }
        me.durable.lost();
        self.note(Some(node), "does not start: its disk is damaged");
        self.counts.count("damage found");
        self.lose(node);
        Ok(())
    }

    /// Replaces a state by one that reaches the start of the log, if that is known, and starts again.
    fn copy_state(&mut self, node: usize, log_start: Option<LogIndex>) {
        let owner = self.nodes[node].store.owner;
        let copy = |(other, start): (usize, LogIndex)| {
            let process = self.nodes[other].process.as_deref()?;
            let answers = self.nodes[other].paused_until.is_none() && !self.net.is_cut(other, node);
            (answers && process.machine.head().index >= start).then_some(())?;
            let store = SimStore::new(owner);
            let mut loader = SnapshotLoader::new(&store);
            for chunk in SnapshotWriter::new(process.store.snapshot()) {
                loader.feed(&chunk.ok()?).expect("the chunks are intact");
            }
            loader.finish().expect("the chunks are complete");
            Some(store)
        };
        let copied = log_start.and_then(|start| match start {
            LogIndex::ZERO => Some(SimStore::new(owner)),
            _ => (0..self.nodes.len()).map(|other| (other, start)).find_map(copy),
        });
        self.nodes[node].lacks_state = copied.is_none();
        if let Some(store) = copied {
            store.persist().expect("its disk is new");
            let me = &mut self.nodes[node];
            me.store = Arc::new(store);
            me.evicted = LogIndex::ZERO;
            self.counts.count("lost states replaced");
            self.note(Some(node), "replaces its lost state");
        }
        let pause = self.nodes[node].repair_rng.between(Duration::ZERO, START_AGAIN_MAX);
        self.after(pause, WorldEvent::Start { node });
    }
}
