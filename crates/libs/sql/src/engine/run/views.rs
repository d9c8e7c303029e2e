//! Takes the changes of the materialized views that a query reads, and looks their rows up for joins.

use std::sync::Arc;

use quorate_dataflow::{Change, END, Time};

use super::Engine;
use crate::decode::Event;
use crate::engine::graph::{Lookup, Work};
use crate::engine::interface::{RunError, ViewRows};
use crate::engine::key::encode_key;
use crate::engine::stage::{Port, Stop};
use crate::value::Row;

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
            Work::View(view, decoder) if view.id == id && view.lookup.is_none() => {
                Some((index, view, decoder))
            }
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

    /// Sets the rows for the joins of [`Query::use_keys`](crate::Query::use_keys). They are released at
    /// the end of the input.
    pub fn set_view_rows(&mut self, rows: Arc<dyn ViewRows>) {
        self.view_rows = Some(rows);
    }

    /// Passes a row to a join whose inputs only insert. The join keeps it only if a partner may follow.
    pub(super) fn join_final(
        &mut self,
        index: usize,
        port: Port,
        change: Change<Row>,
    ) -> Result<(), Stop> {
        let node = &self.saved.nodes[index];
        let other = 1 - port.side;
        let Some(lookup) = node.lookup.clone().filter(|lookup| lookup.side == other) else {
            let other_has_ended = self.saved.nodes[node.clocks[other]].watermark == END;
            return self.change_stage(index, Port { other_has_ended, ..port }, change);
        };
        self.look_up(&lookup, &change.row)?;
        self.change_stage(index, Port { other_has_ended: true, ..port }, change)?;
        if let Work::Stage(join) = &mut self.saved.nodes[index].work {
            join.forget(other);
        }
        Ok(())
    }

    /// Emits the rows of a view that may be partners of a row. Each counts as an event.
    fn look_up(&mut self, lookup: &Lookup, row: &Row) -> Result<(), Stop> {
        let rows = self.view_rows.clone().ok_or(Stop::Unreadable)?;
        let key = encode_key(&lookup.columns, row);
        let mut emitted = Ok(());
        let is_read = rows.look_up(lookup.view_id, &key, lookup.is_whole_key, &mut |data| {
            emitted = self.emit_view_row(lookup.node, data);
            emitted.is_ok()
        });
        // A read counts no steps, but can take milliseconds.
        self.out.report()?;
        if is_read { emitted } else { Err(Stop::Unreadable) }
    }

    fn emit_view_row(&mut self, index: usize, data: &[u8]) -> Result<(), Stop> {
        let mut row = Row::new();
        if let Work::View(_, decoder) = &self.saved.nodes[index].work {
            decoder
                .decode(&Event { data, ..Event::default() }, &mut row)
                .map_err(|_| Stop::Unreadable)?;
        }
        self.saved.counts.events += 1;
        self.emit(index, Change::insert(row))
    }
}
