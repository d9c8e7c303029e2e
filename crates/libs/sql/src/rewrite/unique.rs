//! Finds the columns that identify a row of a result.
//!
//! Each value in a plan is an attribute, and so is the identity of each operator's rows. The operators
//! add functional dependencies: rows that agree on some attributes also agree on others. NULL equals
//! NULL here. Columns are a key if the identity follows from them.
//!
//! Stored rows and events carry the key, so a change of the result needs a new version of the semantics.

use std::collections::BTreeSet;

use crate::expr::{Expr, ExprKind, exact_digits};
use crate::plan::{JoinKind, OverCall, Plan, Step, Timing, Window};
use crate::source::Origin;

/// After so many steps nothing more is proven, so that a key is longer than necessary, or not found.
const MAX_STEPS: usize = 4 << 20;

impl Plan {
    /// A key without a needless column, in the order of the columns. Empty if there is at most one row.
    pub(crate) fn key(&self) -> Option<Vec<usize>> {
        let mut facts = Facts::default();
        let rows = facts.rows(self);
        facts.key(&rows)
    }

    /// Whether no two rows can agree on these columns.
    pub(crate) fn is_unique(&self, columns: &[usize]) -> bool {
        let mut facts = Facts::default();
        let rows = facts.rows(self);
        facts.identifies(&rows.at(columns), &rows)
    }
}

/// The attributes of an operator's result.
struct Rows {
    identity: usize,
    columns: Vec<usize>,
    /// The first dependency that belongs to the operator or its inputs.
    first: usize,
}

impl Rows {
    fn at(&self, columns: &[usize]) -> Vec<usize> {
        columns.iter().map(|n| self.columns[*n]).collect()
    }
}

#[derive(Default)]
struct Facts {
    /// For each attribute, how much it is preferred in a key: most if the last operator groups by it.
    ranks: Vec<usize>,
    /// Rows that agree on the first attributes of a pair also agree on the second ones.
    dependencies: Vec<(Vec<usize>, Vec<usize>)>,
    /// The results of ROW_NUMBER, which are at least 1.
    numbers: BTreeSet<usize>,
    steps: usize,
}

impl Facts {
    fn attribute(&mut self) -> usize {
        self.ranks.push(0);
        self.ranks.len() - 1
    }

    fn add(&mut self, given: &[usize], implied: &[usize]) {
        self.dependencies.push((given.to_vec(), implied.to_vec()));
    }

    fn equate(&mut self, a: usize, b: usize) {
        self.add(&[a], &[b]);
        self.add(&[b], &[a]);
    }

    fn add_key(&mut self, key: &[usize], identity: usize) {
        self.add(key, &[identity]);
        // The number of dependencies only grows, so a later key gets a higher rank.
        key.iter().for_each(|part| self.ranks[*part] = self.dependencies.len());
    }

    /// A new identity, for rows that differ in these attributes.
    fn identity_of(&mut self, parts: &[usize]) -> usize {
        let identity = self.attribute();
        self.add(parts, &[identity]);
        self.add(&[identity], parts);
        identity
    }

    /// Whether the identity of `rows` is in the closure of `given` under the dependencies.
    fn identifies(&mut self, given: &[usize], rows: &Rows) -> bool {
        let mut known: BTreeSet<_> = given.iter().copied().collect();
        let mut open: Vec<_> = self.dependencies[rows.first..].iter().collect();
        while !known.contains(&rows.identity) {
            let count = open.len();
            if self.steps > MAX_STEPS {
                return false;
            }
            open.retain(|(given, implied)| {
                self.steps += 1 + given.len() + implied.len();
                let applies = given.iter().all(|part| known.contains(part));
                if applies {
                    known.extend(implied.iter().copied());
                }
                !applies
            });
            if open.len() == count {
                return false;
            }
        }
        true
    }

    /// Starts with all columns, and drops each that is not needed, the least preferred first.
    fn key(&mut self, rows: &Rows) -> Option<Vec<usize>> {
        let mut key: Vec<_> = (0..rows.columns.len()).collect();
        if !self.identifies(&rows.columns, rows) {
            return None;
        }
        let mut candidates: Vec<_> = key.iter().copied().rev().collect();
        candidates.sort_by_key(|n| self.ranks[rows.columns[*n]]);
        for candidate in candidates {
            let rest: Vec<_> = key.iter().copied().filter(|n| *n != candidate).collect();
            if self.identifies(&rows.at(&rest), rows) {
                key = rest;
            }
        }
        Some(key)
    }

    fn value(&mut self, expr: &Expr, columns: &[usize]) -> usize {
        if let Some(column) = expr.as_column() {
            return columns[column];
        }
        let value = self.attribute();
        self.add(&expr.reads().map(|n| columns[n]).collect::<Vec<_>>(), &[value]);
        if let Some(column) = recoverable(expr) {
            self.add(&[value], &[columns[column]]);
            self.ranks[value] = self.ranks[columns[column]];
        }
        value
    }

    /// All rows meet this condition.
    fn require(&mut self, condition: &Expr, columns: &[usize]) {
        let is_number = |of: &Self, expr: &Expr| {
            expr.as_column().is_some_and(|n| of.numbers.contains(&columns[n]))
        };
        match condition.as_call() {
            Some(("AND", parts)) => parts.iter().for_each(|part| self.require(part, columns)),
            Some(("=", [a, b])) => {
                let a = self.value(a, columns);
                let b = self.value(b, columns);
                self.equate(a, b);
            }
            Some((operator, [a, b]))
                if is_number(self, a)
                    && matches!((operator, b.as_integer()), ("<=", Some(1)) | ("<", Some(2))) =>
            {
                let number = self.value(a, columns);
                self.add(&[], &[number]);
            }
            _ => {}
        }
    }

    fn rows(&mut self, plan: &Plan) -> Rows {
        let first = self.dependencies.len();
        let mut rows = match (&plan.step, &plan.inputs[..]) {
            (&Step::Join { kind, ref keys, timing, .. }, [left, right]) => {
                self.join(kind, keys, timing, [left, right])
            }
            (Step::Union | Step::Match(_), _) | (_, []) => {
                Rows { identity: self.attribute(), columns: Vec::new(), first }
            }
            (_, [input, ..]) => self.rows(input),
        };
        // A group has the attributes of any of its rows, so what is known about its keys stays true.
        match &plan.step {
            Step::Project(exprs) => {
                rows.columns = exprs.iter().map(|expr| self.value(expr, &rows.columns)).collect();
            }
            Step::Aggregate { keys, .. } | Step::WindowAggregate { keys, .. } => {
                let time = match plan.step {
                    Step::WindowAggregate { time, .. } => Some(rows.columns[time]),
                    _ => None,
                };
                let mut key = rows.at(keys);
                let row = rows.identity;
                rows.columns = key.clone();
                rows.identity = self.attribute();
                if let (Step::WindowAggregate { window, calls, .. }, Some(time)) =
                    (&plan.step, time)
                {
                    let bounds = self.window(*window, time, row);
                    rows.columns.extend(calls.iter().map(|_| self.attribute()));
                    rows.columns.extend(bounds);
                    key.extend(&bounds[..2]);
                }
                self.add_key(&key, rows.identity);
            }
            Step::SetOperation { all: false, .. } => {
                rows.identity = self.identity_of(&rows.columns);
            }
            &Step::Windows { time, window, .. } => {
                let bounds = self.window(window, rows.columns[time], rows.identity);
                rows.columns.extend(bounds);
                rows.identity = self.identity_of(&[rows.identity, bounds[1]]);
            }
            &Step::Unnest { column, .. } => {
                // The list may have become NULL.
                rows.columns[column] = self.attribute();
                let [element, number] = [self.attribute(), self.attribute()];
                rows.columns.extend([element, number]);
                rows.identity = self.identity_of(&[rows.identity, number]);
            }
            _ => {}
        }
        rows.columns.resize_with(plan.columns.len(), || self.attribute());
        self.add(&[rows.identity], &rows.columns);
        self.constrain(plan, &rows);
        rows
    }

    /// Adds what an operator guarantees about its result.
    fn constrain(&mut self, plan: &Plan, rows: &Rows) {
        let identity = rows.identity;
        match &plan.step {
            Step::Scan { source, .. } => {
                let fields = source.fields.iter().zip(&rows.columns);
                let positions = fields.filter(|(field, _)| field.origin == Origin::Position);
                positions.for_each(|(_, position)| self.add(&[*position], &[identity]));
            }
            Step::View(view) => {
                if let Some(key) = &view.key {
                    self.add_key(&rows.at(key), identity);
                }
            }
            Step::Upsert { key, is_primary: true, .. } => self.add_key(&rows.at(key), identity),
            Step::Values(values) if values.len() < 2 => self.add(&[], &[identity]),
            Step::Values(values) => {
                for (n, column) in plan.columns.iter().enumerate() {
                    let texts = values.iter().map(|row| row[n].to_text(&column.ty));
                    if texts.collect::<BTreeSet<_>>().len() == values.len() {
                        self.add(&[rows.columns[n]], &[identity]);
                    }
                }
            }
            Step::Filter(condition) => self.require(condition, &rows.columns),
            Step::Union => {
                if let Some(key) = self.union(plan) {
                    self.add_key(&rows.at(&key), identity);
                }
            }
            Step::TopN { partition, limit: 1, .. } => self.add_key(&rows.at(partition), identity),
            Step::TopN { partition, numbered: true, .. } => {
                self.number(partition, rows.columns.len() - 1, rows);
            }
            Step::Over { partition, calls, .. } | Step::Analytic { partition, calls, .. } => {
                if let Some(n) = calls.iter().position(|call| *call == OverCall::RowNumber) {
                    self.number(partition, rows.columns.len() - calls.len() + n, rows);
                }
            }
            _ => {}
        }
    }

    fn number(&mut self, partition: &[usize], number: usize, rows: &Rows) {
        self.numbers.insert(rows.columns[number]);
        self.add_key(&rows.at(&[partition, &[number]].concat()), rows.identity);
    }

    /// The attributes of `window_start`, `window_end` and `window_time`.
    fn window(&mut self, window: Window, time: usize, row: usize) -> [usize; 3] {
        let [start, end, last] = [self.attribute(), self.attribute(), self.attribute()];
        self.equate(end, last);
        match window {
            Window::Tumble { size, .. } => {
                self.equate(start, end);
                self.add(&[time], &[end]);
                // This is how a group by given bounds is planned.
                if size == 1 {
                    self.add(&[end], &[time]);
                }
            }
            Window::Hop { .. } => self.equate(start, end),
            Window::Cumulate { .. } => self.add(&[end], &[start]),
            Window::Session { .. } => self.add(&[row], &[start, end]),
        }
        [start, end, last]
    }

    /// The keys of all inputs, and a column with another constant in each input.
    fn union(&mut self, plan: &Plan) -> Option<Vec<usize>> {
        let is_tag = |n: &usize| {
            let tags = plan.inputs.iter().filter_map(|input| match &input.step {
                Step::Project(exprs) => match &exprs[*n].kind {
                    ExprKind::Literal(value) => Some(value.to_text(&exprs[*n].ty)),
                    _ => None,
                },
                _ => None,
            });
            tags.collect::<BTreeSet<_>>().len() == plan.inputs.len()
        };
        let mut key = vec![(0..plan.columns.len()).find(is_tag)?];
        for input in &plan.inputs {
            let rows = self.rows(input);
            key.extend(self.key(&rows)?);
        }
        Some(key)
    }

    fn join(
        &mut self,
        kind: JoinKind,
        keys: &[(usize, usize)],
        timing: Timing,
        inputs: [&Plan; 2],
    ) -> Rows {
        let left = self.rows(inputs[0]);
        if kind.marks() || matches!(timing, Timing::AsOf { .. } | Timing::Latest) {
            return left;
        }
        let right = self.rows(inputs[1]);
        // What is known about a side holds only among the rows that agree on whether it is padded.
        let mut paddings = [Vec::new(), Vec::new()];
        let sides = [left.first..right.first, right.first..self.dependencies.len()];
        for (side, own) in sides.into_iter().enumerate() {
            paddings[side].extend(kind.pads(side).then(|| self.attribute()));
            // Each left row meets the table as it was at another time.
            let moment = (side == 1 && timing == Timing::Recorded).then_some(left.identity);
            for (given, _) in &mut self.dependencies[own] {
                given.extend(paddings[side].iter().copied().chain(moment));
            }
        }
        let ends = if let Timing::Window { ends } = timing { Some(ends) } else { None };
        for (side, kept) in [(0, &left), (1, &right)] {
            let padding = &paddings[1 - side];
            self.add(&[kept.identity], padding);
            if !kind.pads(side) {
                for (l, r) in keys.iter().copied().chain(ends) {
                    let pair = [left.columns[l], right.columns[r]];
                    self.add(&[padding, &[pair[side]][..]].concat(), &[pair[1 - side]]);
                }
            }
        }
        let identity = self.identity_of(&[left.identity, right.identity]);
        Rows { identity, columns: [left.columns, right.columns].concat(), first: left.first }
    }
}

/// The column that can be computed back from the value of an expression.
fn recoverable(expr: &Expr) -> Option<usize> {
    match expr.as_call() {
        Some(("ARRAY", [inner])) => recoverable(inner),
        Some(("CAST", [inner])) => {
            let (_, from_scale) = exact_digits(&inner.ty)?;
            let (_, to_scale) = exact_digits(&expr.ty)?;
            if from_scale <= to_scale { recoverable(inner) } else { None }
        }
        Some(_) => expr.as_shifted().map(|(column, _)| column),
        None => expr.as_column(),
    }
}
