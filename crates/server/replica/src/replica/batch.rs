//! Collects the proposals of a turn, this node's own and forwarded ones, into one batch.
//!
//! Each batch costs every member a message and a record in its log. Nothing waits beyond the turn:
//! holding batches back did not raise the throughput (decision 32).

use crate::replica::{Jobs, Replica, state::RoutedCommand};
use quorate_raft::Input;
use quorate_state_machine::with_level;
use quorate_types::{Instant, LogTime};

/// The maximum size of a batch in bytes, because the core accepts or refuses a batch as a whole.
const BATCH_BYTES: usize = 1 << 20;

impl Replica {
    /// Adds a command to the batch. A batch that is full or of another term is proposed first.
    pub(super) fn collect(
        &mut self,
        now: Instant,
        time: LogTime,
        routed: RoutedCommand,
        jobs: &mut Jobs,
    ) {
        let RoutedCommand { route, term, command, level } = routed;
        if term != self.batch.term || self.batch.bytes >= BATCH_BYTES {
            self.propose_batch(now, time, jobs);
        }
        let command = with_level(self.shortages.limited(command, &self.raft), level);
        let ticket = self.ticket(route);
        assert!(self.batch.commands.is_empty() || self.batch.term == term, "a batch has one term");
        self.batch.term = term;
        self.batch.bytes += command.len();
        self.batch.commands.push((ticket, command));
    }

    pub(super) fn propose_batch(&mut self, now: Instant, time: LogTime, jobs: &mut Jobs) {
        let batch = core::mem::take(&mut self.batch);
        if !batch.commands.is_empty() {
            let expected_term = Some(batch.term);
            let commands = batch.commands;
            self.step(now, Input::Propose { time, expected_term, commands }, jobs);
        }
    }
}
