//! Saves and restores the state of an engine.
//!
//! A checkpoint ends with the layout of its plan. Parts that release 0.2 lacked come after the others,
//! and all of them are optional, so the queries in its backups continue.

use quorate_dataflow::Part;

use super::{Engine, Saved};
use crate::engine::graph::Work;
use crate::engine::interface::{Counts, RunError};

impl Engine {
    fn required_parts(&mut self, visit: &mut dyn FnMut(&mut dyn Part)) {
        let Saved { nodes, counts, position, log_time, offset, .. } = &mut self.saved;
        let Counts { events, late, skipped, rows } = counts;
        for number in [events, late, skipped, rows, position, offset] {
            visit(number);
        }
        visit(log_time);
        for node in nodes {
            visit(&mut node.input_watermark);
            visit(&mut node.watermark);
            match &mut node.work {
                Work::Stage(stage) => stage.parts(visit),
                Work::Scan(scan) => {
                    visit(&mut scan.event_watermark);
                    visit(&mut scan.quiet_since);
                }
                _ => {}
            }
        }
    }

    fn optional_parts(&mut self, visit: &mut dyn FnMut(&mut dyn Part)) {
        visit(&mut self.out.zones);
        visit(&mut self.out.failures.count);
        visit(&mut self.saved.copies);
        for node in &mut self.saved.nodes {
            if let Work::Scan(scan) = &mut node.work {
                visit(&mut scan.partitions.marks);
            }
        }
    }

    /// The state that changed since the last checkpoint or restore. A `full` checkpoint has all state,
    /// and replaces the earlier ones.
    pub fn checkpoint(&mut self, full: bool) -> Vec<u8> {
        self.changed_bytes = 0;
        // The layout identifies the plan, so the settings of the operators are omitted.
        let mut checkpoint = Vec::new();
        self.required_parts(&mut |part| part.save(full, &mut checkpoint));
        self.optional_parts(&mut |part| part.save(full, &mut checkpoint));
        checkpoint.extend(self.layout.to_le_bytes());
        checkpoint
    }

    /// Loads one checkpoint. Pass them in their order, before any event or partition. They must come
    /// from [`Engine::checkpoint`]: they have no checksum.
    ///
    /// # Errors
    /// If it belongs to another plan or format.
    pub fn restore(&mut self, checkpoint: &[u8]) -> Result<(), RunError> {
        let mut rest = checkpoint.strip_suffix(&self.layout.to_le_bytes()).ok_or_else(|| {
            RunError::Checkpoint("it belongs to another query, or to another version".to_owned())
        })?;
        let mut fits = true;
        self.required_parts(&mut |part| fits = fits && part.load(&mut rest).is_ok());
        self.optional_parts(&mut |part| {
            fits = fits && (rest.is_empty() || part.load(&mut rest).is_ok())
        });
        if !fits || !rest.is_empty() {
            return Err(RunError::Checkpoint("it is damaged".to_owned()));
        }
        self.count_state();
        Ok(())
    }
}
