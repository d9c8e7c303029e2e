//! Keeps the state of an engine as rows of a backend, with a cache in memory.
//!
//! Each map of each operator has a prefix of its own. One further row, the *header*, has the numbers, the
//! watermarks of partitions, and the layout of the plan. No key begins with a zero.

use std::sync::Arc;

use quorate_dataflow::{Backend, Cache, Part, RowChange};

use super::{Engine, Saved};
use crate::engine::graph::Work;
use crate::engine::interface::{Counts, RunError};

const HEADER_KEY: [u8; 1] = [1];

/// The prefix of the map with this number.
fn prefix(number: usize) -> Vec<u8> {
    let high = u8::try_from(2 + number / 128).expect("the size of a plan is limited");
    vec![high, (number % 128) as u8]
}

impl Engine {
    /// The parts that release 0.2 had too, in the order of its checkpoints.
    fn operator_parts(&mut self, visit: &mut dyn FnMut(&mut dyn Part)) {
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

    /// The parts that have rows of their own.
    fn maps(&mut self, visit: &mut dyn FnMut(usize, &mut dyn Cache)) {
        let mut visit = |part: &mut dyn Part| {
            let bytes = part.bytes();
            part.as_cache().into_iter().for_each(|cache| visit(bytes, cache));
        };
        visit(&mut self.out.zones);
        visit(&mut self.saved.copies);
        self.operator_parts(&mut visit);
    }

    fn header_parts(&mut self, visit: &mut dyn FnMut(&mut dyn Part)) {
        self.operator_parts(&mut |part| {
            if part.as_cache().is_none() {
                visit(part);
            }
        });
        visit(&mut self.out.failures.count);
        visit(self.stored_bytes.get_or_insert(0));
        for node in &mut self.saved.nodes {
            if let Work::Scan(scan) = &mut node.work {
                visit(&mut scan.partitions.marks);
            }
        }
    }

    fn without_layout<'a>(&self, saved: &'a [u8]) -> Result<&'a [u8], RunError> {
        saved.strip_suffix(&self.layout.to_le_bytes()).ok_or(RunError::ForeignState)
    }

    /// Keeps the state in a backend, and continues with the state that is there. Call it once, before
    /// any event or partition. It reads only the first rows of each operator.
    ///
    /// # Errors
    /// If that state belongs to another plan or format.
    pub fn attach(&mut self, backend: &Arc<dyn Backend>) -> Result<(), RunError> {
        self.stored_bytes = Some(0);
        let header = backend.get(&HEADER_KEY);
        if let Some(header) = &header {
            let mut rest = self.without_layout(header)?;
            let mut fits = true;
            self.header_parts(&mut |part| fits = fits && part.load(&mut rest).is_ok());
            if !fits || !rest.is_empty() {
                return Err(RunError::ForeignState);
            }
        }
        self.out.failures.position = self.saved.position;
        let mut number = 0;
        self.maps(&mut |_, map| {
            if header.is_some() {
                map.attach(Arc::clone(backend), prefix(number));
            } else {
                map.attach_new(Arc::clone(backend), prefix(number));
            }
            number += 1;
        });
        self.count_state();
        Ok(())
    }

    /// Takes the rows that have changed since the last call. Call it between steps, after
    /// [`Engine::attach`]. The backend must have them before the engine gets further input.
    pub fn flush(&mut self) -> Vec<RowChange> {
        let mut rows = Vec::new();
        let mut growth = 0;
        self.maps(&mut |_, map| growth += map.flush(&mut rows));
        self.stored_bytes = self.stored_bytes.map(|bytes| bytes.saturating_add_signed(growth));
        let mut header = Vec::new();
        self.header_parts(&mut |part| part.save(true, &mut header));
        header.extend(self.layout.to_le_bytes());
        rows.push((HEADER_KEY.into(), Some(header)));
        self.count_state();
        rows
    }

    /// Drops unchanged state from memory, until about `cache_bytes` of it are left.
    pub fn evict(&mut self, cache_bytes: usize) {
        while self.state_bytes > cache_bytes.saturating_add(self.changed_bytes) {
            let before = self.state_bytes;
            let mut largest = 0;
            self.maps(&mut |bytes, _| largest = largest.max(bytes));
            // A small table that each event needs stays beside a large one.
            self.maps(&mut |bytes, map| {
                if bytes > largest / 2 {
                    map.evict();
                }
            });
            self.count_state();
            if self.state_bytes >= before {
                break;
            }
        }
    }

    /// Loads a checkpoint of release 0.2. Pass them in their order, before [`Engine::attach`].
    ///
    /// # Errors
    /// If it belongs to another plan or format.
    pub fn import(&mut self, checkpoint: &[u8]) -> Result<(), RunError> {
        let mut rest = self.without_layout(checkpoint)?;
        let mut fits = true;
        self.operator_parts(&mut |part| fits = fits && part.load(&mut rest).is_ok());
        // The zones are absent until one is used.
        fits = fits && (rest.is_empty() || self.out.zones.load(&mut rest).is_ok());
        if fits && rest.is_empty() { Ok(()) } else { Err(RunError::ForeignState) }
    }
}
