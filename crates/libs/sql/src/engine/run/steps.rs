//! Groups input into steps. A continuous query publishes only the net changes of a step, and judges
//! failed expressions only at its end. A query that ends is judged once, after all its input.

use quorate_dataflow::{Change, ChangeKind};
use sha2::{Digest as _, Sha256};

use super::{Engine, IDLE_SLOTS, Mode};
use crate::engine::interface::{KeyedChange, RunError};
use crate::engine::key::{encode_key, encode_values};
use crate::engine::stage::Stop;
use crate::value::{Row, Value};

/// A view releases the changes of an open step once they take this part of its memory. Its owner stages
/// them, so its rows still change at once.
const LARGE_STEP_PARTS: usize = 8;

impl Engine {
    /// Makes all input until [`Engine::end_step`] one step, such as the events of one atomic write.
    /// Otherwise each event, each change of a view and each instant of log time is a step.
    ///
    /// Watermarks still advance with each event. Do not flush during a step.
    pub const fn begin_step(&mut self) {
        self.is_in_step = true;
    }

    /// Ends a step, and lets [`Engine::pop`] take its net changes.
    ///
    /// # Errors
    /// If an expression has failed on a row that the step has not retracted. A materialized view only
    /// counts that, in [`Engine::failures`].
    pub fn end_step(&mut self) -> Result<(), RunError> {
        self.is_in_step = false;
        self.publish()
    }

    /// How often an expression has failed on the rows that are still in the input.
    pub fn failures(&self) -> u64 {
        u64::try_from(self.out.failures.count).unwrap_or(0)
    }

    /// Publishes the net changes so far, unless their step continues.
    pub(super) fn publish(&mut self) -> Result<(), RunError> {
        let is_large =
            self.splits_steps && self.step.bytes() > self.limits.memory_bytes / LARGE_STEP_PARTS;
        if (self.is_in_step && !is_large) || self.is_sliding() {
            return Ok(());
        }
        if self.mode == Mode::Continuous {
            self.check_failures()?;
        }
        let waiting = self.output.len();
        self.out.bytes -= self.step.finish(self.key.as_deref(), &mut self.output);
        self.saved.counts.rows += (self.output.len() - waiting) as u64;
        Ok(())
    }

    pub(super) fn check_failures(&self) -> Result<(), RunError> {
        let Some((position, reason)) = self.out.failures.first() else { return Ok(()) };
        Err(RunError::Evaluation { position, reason: reason.to_owned(), blames_event: false })
    }

    /// Takes a change from the last operator.
    pub(super) fn output(&mut self, mut change: Change<Row>) -> Result<(), Stop> {
        if self.saved.offset > 0 {
            self.saved.offset -= 1;
        } else if !self.is_done() {
            change.row.truncate(self.width);
            self.out.made = 0;
            // The row passes through `out`, which counts its bytes and checks the limits.
            self.out.push(change)?;
            let weighed = self.out.rows.pop().expect("it was just pushed");
            if self.is_updating {
                self.out.bytes -= self.step.push(weighed);
            } else {
                // Nothing can cancel the row, so it need not wait.
                self.output.push_back(weighed);
                self.saved.counts.rows += 1;
            }
        }
        Ok(())
    }

    /// Takes the next change of the result. Output is not part of the state.
    pub fn pop(&mut self) -> Option<Change<Row>> {
        if !self.is_updating && self.mode != Mode::Materialized && self.failures() > 0 {
            // The row may have the NULL of a failure.
            return None;
        }
        let Some((change, bytes)) = self.output.pop_front() else {
            self.output.shrink_to(IDLE_SLOTS);
            self.out.rows.shrink_to(IDLE_SLOTS);
            return None;
        };
        self.out.bytes -= bytes;
        Some(change)
    }

    /// Like [`Engine::pop`], with both halves of an update. If the result has no key, each row gets a
    /// hidden one; then take all changes in this way, and before each flush.
    pub fn pop_keyed(&mut self) -> Option<KeyedChange> {
        let Change { kind, row } = self.pop()?;
        let key = match &self.key {
            Some(key) => encode_key(key, &row),
            None => self.hidden_key(kind, &row),
        };
        if kind.adds() {
            return Some(KeyedChange { key, before: None, after: Some(row) });
        }
        let is_update = kind == ChangeKind::UpdateBefore && self.key.is_some();
        let after = if is_update { self.pop().map(|new| new.row) } else { None };
        Some(KeyedChange { key, before: Some(row), after })
    }

    /// The number of a row that is never retracted. Otherwise its hash, and its number among equal rows.
    fn hidden_key(&mut self, kind: ChangeKind, row: &[Value]) -> Vec<u8> {
        if !self.is_updating {
            let number = self.saved.counts.rows - self.output.len() as u64;
            return encode_values(&[Value::Int(number.cast_signed())]);
        }
        let digest = Sha256::digest(encode_values(row));
        let (words, _) = digest.as_chunks();
        let hash = (i64::from_be_bytes(words[0]), i64::from_be_bytes(words[1]));
        let before = self.saved.copies.remove(&hash).unwrap_or(0);
        let after = if kind.adds() { before + 1 } else { before - 1 };
        if after > 0 {
            self.saved.copies.insert(hash, after);
        }
        encode_values(&[hash.0, hash.1, before.max(after)].map(Value::Int))
    }
}
