//! Moves rows and watermarks from one node to the next.
//!
//! A row travels depth first to the output. Then watermarks advance from the sources on, so an operator
//! has all rows of its inputs before it sees their watermark.

use std::mem::take;

use quorate_dataflow::{Change, END, Time, Weigh as _};

use super::Engine;
use crate::engine::graph::{Input, Node, Projected, Work};
use crate::engine::stage::{Out, Port, Stop};
use crate::value::{Row, Value};

/// During the work on one event, the state is measured again after so many steps.
const MEASURE_STEPS: u64 = 64;

impl Engine {
    /// Passes a result of a node to its readers.
    pub(super) fn emit(&mut self, from: usize, mut change: Change<Row>) -> Result<(), Stop> {
        let readers = self.saved.nodes[from].readers.len();
        if readers == 0 {
            return self.output(change);
        }
        for number in 0..readers {
            let node = &self.saved.nodes[from];
            let (reader, side) = node.readers[number];
            let port = Port { side, watermark: node.watermark, other_has_ended: false };
            self.out.on_failure = self.saved.nodes[reader].on_failure;
            self.out.retracts = !change.kind.adds();
            // A row that a filter rejects needs no copy.
            if let Work::Filter(condition) = &self.saved.nodes[reader].work
                && !self.out.holds(condition, &change.row)?
            {
                self.out.spend(1)?;
                continue;
            }
            let row = if number + 1 < readers { change.row.clone() } else { take(&mut change.row) };
            self.process(reader, port, Change { kind: change.kind, row })?;
        }
        Ok(())
    }

    pub(super) fn process(
        &mut self,
        index: usize,
        port: Port,
        mut change: Change<Row>,
    ) -> Result<(), Stop> {
        self.out.spend(1)?;
        let node = &mut self.saved.nodes[index];
        match &mut node.work {
            Work::Project(values) => change.row = project(values, change.row, &mut self.out)?,
            Work::LogTime => change.row.push(Value::Int(self.saved.log_time)),
            Work::Stage(_) => {
                self.out.handle(change.row.heap_bytes())?;
                if let Some(columns) =
                    node.copied.get(port.side).filter(|columns| !columns.is_empty())
                {
                    self.out.reserve(columns.iter().map(|&n| change.row[n].weight()).sum())?;
                }
                if node.joins_final_rows {
                    return self.join_final(index, port, change);
                }
                return self.change_stage(index, port, change);
            }
            Work::Scan(_) | Work::View(..) | Work::Values(_) | Work::Filter(_) | Work::Union => {}
        }
        self.emit(index, change)
    }

    /// Passes a change to a stage, and emits each page of its results.
    #[inline]
    pub(super) fn change_stage(
        &mut self,
        index: usize,
        port: Port,
        change: Change<Row>,
    ) -> Result<(), Stop> {
        let base = self.out.rows.len();
        let retracts = !change.kind.adds();
        if let Work::Stage(stage) = &mut self.saved.nodes[index].work {
            stage.change(port, change, &mut self.out)?;
        }
        loop {
            let has_next_page = take(&mut self.out.has_next_page);
            self.forward(index, base)?;
            let node = &mut self.saved.nodes[index];
            let (true, Work::Stage(stage)) = (has_next_page, &mut node.work) else { return Ok(()) };
            // The disk bounds the partners of a stored row, so the limit of work applies to each page.
            if self.stored_bytes.is_some() {
                self.out.work = 0;
                self.measured = 0;
            }
            self.out.on_failure = node.on_failure;
            self.out.retracts = retracts;
            stage.next_page(&mut self.out)?;
        }
    }

    /// Emits the rows that a stage has put above `base`.
    pub(super) fn forward(&mut self, from: usize, base: usize) -> Result<(), Stop> {
        if self.out.work - self.measured > MEASURE_STEPS {
            self.measure()?;
        }
        self.out.rows[base..].reverse();
        while self.out.rows.len() > base
            && let Some((change, bytes)) = self.out.rows.pop()
        {
            self.out.bytes -= bytes;
            self.out.made = bytes;
            self.emit(from, change)?;
        }
        Ok(())
    }

    /// Advances the watermarks of all nodes, and emits what is due.
    pub(super) fn propagate(&mut self, ended: bool) -> Result<(), Stop> {
        self.propagating = true;
        for index in 0..self.saved.nodes.len() {
            let nodes = &mut self.saved.nodes;
            let time = match &nodes[index].work {
                _ if ended || nodes[index].input == Input::Ended => END,
                Work::View(..) => Time::MIN,
                Work::Scan(scan) => match scan.idle_watermark(self.saved.log_time) {
                    Some(own) => own.max(idle_target(nodes, self.saved.log_time)),
                    None => scan.watermark(self.saved.log_time),
                },
                Work::LogTime => self.saved.log_time - 1,
                _ => nodes[index].clocks.iter().map(|&at| nodes[at].watermark).min().unwrap_or(END),
            };
            if time <= nodes[index].input_watermark {
                continue;
            }
            nodes[index].input_watermark = time;
            if let Work::Values(rows) = &mut nodes[index].work {
                take(rows).into_iter().try_for_each(|row| self.emit(index, Change::insert(row)))?;
            }
            self.saved.nodes[index].watermark = loop {
                self.out.on_failure = self.saved.nodes[index].on_failure;
                self.out.retracts = false;
                let Work::Stage(stage) = &mut self.saved.nodes[index].work else { break time };
                self.out.spend(1)?;
                let done = stage.watermark(time, &mut self.out)?;
                self.forward(index, 0)?;
                if let Some(watermark) = done {
                    break watermark;
                }
            };
        }
        self.propagating = false;
        self.settle()?;
        self.measure()
    }
}

/// The watermark that idle sources keep up with: the least of the active sources, or else the greatest.
fn idle_target(nodes: &[Node], log_time: Time) -> Time {
    let sources = nodes.iter().filter_map(|node| match &node.work {
        Work::Scan(scan) if scan.source.watermark.is_some() => {
            Some((scan.watermark(log_time).max(node.watermark), scan.idle_watermark(log_time)))
        }
        _ => None,
    });
    let active = sources.clone().filter(|(_, idle)| idle.is_none()).map(|(reached, _)| reached);
    let idle = sources.filter_map(|(reached, idle)| Some(reached.max(idle?)));
    active.min().or_else(|| idle.max()).unwrap_or(Time::MIN)
}

pub(super) fn project(values: &[Projected], mut input: Row, out: &mut Out) -> Result<Row, Stop> {
    let mut row = Vec::with_capacity(values.len());
    let mut bytes = 0;
    for value in values {
        match value {
            Projected::Taken(column) => row.push(take(&mut input[*column])),
            Projected::Computed(expr) => match expr.within(&input) {
                Some(Value::Int(number)) => row.push(Value::Int(*number)),
                Some(value) => row.push(value.clone()),
                None => row.push(out.eval(expr, &input)?),
            },
        }
        bytes += row.last().map_or(0, Value::weight);
        if out.bytes + bytes > out.bytes_max {
            return Err(Stop::Memory);
        }
    }
    out.handle(bytes).map(|()| row)
}
