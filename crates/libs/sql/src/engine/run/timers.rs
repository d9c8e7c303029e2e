//! Fires the timers of all filters on the current time in one order, a bounded number at a time.

use quorate_dataflow::Time;

use super::Engine;
use crate::engine::graph::Work;
use crate::engine::interface::RunError;

/// The most rows that enter or leave filters on the current time in one call of `slide`.
const SLIDE_ROWS: usize = 64;

impl Engine {
    /// Does a bounded part of [`Engine::advance`]: lets some rows of one instant enter or leave the
    /// filters on the current time. Returns false if none is due. Repeat it before each event and each
    /// advance, and take the output in between: otherwise all of that must fit into memory at once.
    ///
    /// # Errors
    /// If an expression fails, or a limit is exceeded.
    pub fn slide(&mut self, log_time: i64) -> Result<bool, RunError> {
        let log_time = self.reachable(log_time);
        let Some((time, _)) = self.due(log_time.max(self.saved.log_time)) else { return Ok(false) };
        self.out.work = 0;
        self.measured = 0;
        self.propagating = true;
        self.saved.log_time = self.saved.log_time.max(time);
        self.out.log_time = self.saved.log_time;
        for _ in 0..SLIDE_ROWS {
            let Some((_, index)) = self.due(time) else { break };
            let Work::Stage(stage) = &mut self.saved.nodes[index].work else { break };
            let fired = stage.fire(&mut self.out);
            fired.and_then(|()| self.forward(index, 0)).map_err(|stop| self.error(stop))?;
        }
        self.propagate(false).map_err(|stop| self.error(stop))?;
        self.publish()?;
        Ok(true)
    }

    /// The latest log time that the engine has reached, in milliseconds since 1970.
    pub const fn log_time(&self) -> i64 {
        self.saved.log_time
    }

    /// Sets the cluster's time of day after a repair has moved it back. If the query follows log time, an
    /// event with a later record time then passes no time, because the engine's time cannot go back.
    pub fn limit_time(&mut self, now: i64) {
        if self.follows_log_time {
            self.time_max = now;
        }
    }

    /// Whether a time is beyond [`Engine::limit_time`]. If the engine has reached it, its result is wrong.
    pub fn is_future(&self, time: i64) -> bool {
        !self.is_done() && time > self.time_max
    }

    /// `time`, unless it is beyond [`Engine::limit_time`]. The engine then stays at its log time,
    /// or at the query's start while its log time is still 0. It does not move on to the limit,
    /// which would differ in a replay.
    pub(super) fn reachable(&self, time: Time) -> Time {
        if time <= self.time_max {
            time
        } else if self.saved.log_time == 0 {
            self.out.began.min(self.time_max)
        } else {
            self.saved.log_time
        }
    }

    /// Whether [`Engine::slide`] is within an instant. Its changes are published at its end.
    pub fn is_sliding(&self) -> bool {
        self.due(self.saved.log_time).is_some()
    }

    /// The time and the node of the first timer up to `log_time`.
    fn due(&self, log_time: Time) -> Option<(Time, usize)> {
        if !self.follows_log_time {
            return None;
        }
        let timers = self.stages.iter().filter_map(|&index| match &self.saved.nodes[index].work {
            Work::Stage(stage) => Some((stage.next_timer()?, index)),
            _ => None,
        });
        timers.min().map(|((time, _), index)| (time, index)).filter(|(time, _)| *time <= log_time)
    }
}
