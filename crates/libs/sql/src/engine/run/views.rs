//! Takes the changes of the materialized views that a query reads.

use quorate_dataflow::{Change, Time};

use super::Engine;
use crate::decode::Event;
use crate::engine::graph::Work;
use crate::engine::interface::RunError;

impl Engine {
    /// Processes the change of one row of a view, which counts as one event. `before` and `after` are
    /// the JSON of [`write_row`](crate::write_row), or empty if there is no such row. A query that ends
    /// takes only `after`. Pass the log time to [`Engine::advance`] first.
    ///
    /// # Errors
    /// If a row does not fit the view's columns, an expression fails, or a limit is exceeded.
    pub fn push_view(
        &mut self,
        id: u64,
        position: u64,
        before: &[u8],
        after: &[u8],
    ) -> Result<(), RunError> {
        let mut nodes = self.saved.nodes.iter().enumerate();
        let found = nodes.find_map(|(index, node)| match &node.work {
            Work::View(view, decoder) if view.id == id => Some((index, view, decoder)),
            _ => None,
        });
        let Some((index, view, decoder)) = found else { return Ok(()) };
        let [before, after] = [before, after].map(|data| {
            let mut row = Vec::new();
            let decoded = decoder.decode(&Event { data, ..Event::default() }, &mut row);
            decoded.map(|()| (!data.is_empty()).then_some(row)).map_err(|why| {
                RunError::InvalidEvent { position, reason: format!("view `{}`: {why}", view.name) }
            })
        });
        let changes = Change::between(before?, after?);
        self.saved.position = position;
        self.out.failures.position = position;
        // Resets the budget of work and starts the query if necessary, without passing any time.
        self.advance(Time::MIN)?;
        if self.saved.counts.events == 0 {
            self.start_idle_timeouts();
        }
        // Decoding counts no steps, but can take milliseconds.
        self.out.report().map_err(|stop| self.error(stop))?;
        for change in changes {
            self.emit(index, change).map_err(|stop| self.error(stop))?;
        }
        self.settle().map_err(|stop| self.error(stop))?;
        self.saved.counts.events += 1;
        self.measure().map_err(|stop| self.error(stop))?;
        self.publish()
    }
}
