//! Turns the tree of a plan into a graph of running operators. Equal subtrees become one.

use std::sync::Arc;

use quorate_dataflow::{Time, Weigh};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::analytic::Analytic;
use super::failures::OnFailure;
use super::group::{self, Grouping};
use super::join::join;
use super::over::Over;
use super::pairing::{LEFT, Pairing, RIGHT};
use super::pattern::Recognizer;
use super::rows::{SetOperation, Settle, Stamping, Unnest, Upsert};
use super::scan::{Reads, Scan};
use super::slide::Slide;
use super::stage::Stage;
use super::top::{Emit, Ranking, TopN};
use crate::decode::Decoder;
use crate::expr::{Expr, ExprKind};
use crate::plan::{Call, OverCall, Plan, SortKey, Step, Timing, View};
use crate::query::Query;
use crate::source::{Field, Origin};
use crate::value::{MapKind, Row, Type};

/// The version of what operators store.
const FORMAT: u64 = 1;

/// How a projection gets one of its values.
pub(super) enum Projected {
    /// Moves a column that nothing reads afterwards.
    Taken(usize),
    Computed(Expr),
}

pub(super) enum Work {
    Scan(Box<Scan>),
    View(Arc<View>, Decoder),
    Values(Vec<Row>),
    Filter(Expr),
    Project(Vec<Projected>),
    Union,
    LogTime,
    Stage(Box<dyn Stage>),
}

/// Where a source or view is among the passes of a query that ends.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Input {
    Unread,
    Current,
    Ended,
}

/// How a join finds the partners of a row in a view.
pub(super) struct Lookup {
    pub(super) view_id: u64,
    /// The view's node, and its side of the join.
    pub(super) node: usize,
    pub(super) side: usize,
    /// The columns of the other side that equal the first columns of the view's key.
    pub(super) columns: Vec<usize>,
    pub(super) is_whole_key: bool,
}

pub(super) struct Node {
    pub(super) work: Work,
    /// The nodes whose smallest watermark is that of the input.
    pub(super) clocks: Vec<usize>,
    /// The nodes that read this one, each with its side.
    pub(super) readers: Vec<(usize, usize)>,
    /// For each side, the columns that a stage writes into keys, once for each copy. Empty unless one is
    /// repeated, because only then can the keys be far larger than the row.
    pub(super) copied: Vec<Vec<usize>>,
    pub(super) on_failure: OnFailure,
    pub(super) input: Input,
    /// Whether it is a regular join in a query that retracts nothing.
    pub(super) joins_final_rows: bool,
    pub(super) lookup: Option<Arc<Lookup>>,
    pub(super) input_watermark: Time,
    pub(super) watermark: Time,
}

/// The nodes of a query, each after its inputs, and a hash of the layout of their state.
pub(super) fn build(query: &Query) -> (Vec<Node>, u64) {
    let needs_changes = |plan: &Plan| match plan.step {
        Step::LogTime => plan.updating,
        Step::Join { timing: Timing::Recorded, .. } => plan.inputs[1].updating,
        _ => false,
    };
    let deferred = query.table.is_some() && !query.plan.operators().any(needs_changes);
    let mut builder = Builder {
        nodes: Vec::new(),
        built: Vec::new(),
        deferred,
        only_inserts: query.joins_in_any_order(),
    };
    let root = builder.add(&query.plan, false);
    if let Some(table) = &query.table
        && table.key_order.is_none()
        && (!table.order.is_empty() || (query.plan.updating && !builder.only_inserts))
    {
        let sort = TopN::new(Ranking {
            partition: Vec::new(),
            order: table.order.clone(),
            latest_first: false,
            limit: table.limit.unwrap_or(u64::MAX).saturating_add(table.offset),
            numbered: false,
            emit: Emit::AtEnd,
            retracts: builder.retracts(&query.plan),
        });
        let copied = vec![sorted(&table.order).collect()];
        builder.connect(Work::Stage(Box::new(sort)), &[root], copied);
    }
    for index in 0..builder.built.len() {
        if let Some(reads) = builder.reads(index)
            && let Work::Scan(scan) = &mut builder.nodes[index].work
        {
            scan.narrow(reads);
        }
    }
    builder.choose_on_failure(query.is_materialized);
    let layout = builder.layout_hash();
    (builder.nodes, layout)
}

struct Builder<'a> {
    nodes: Vec<Node>,
    /// The plan and the inputs of each node.
    built: Vec<(&'a Plan, Vec<usize>)>,
    /// Whether only the final result is needed, so that updating operators can wait for the end.
    deferred: bool,
    /// Whether upserts wait too, so that no operator retracts a row.
    only_inserts: bool,
}

impl<'a> Builder<'a> {
    /// A hash of the columns and inputs of all nodes, by which the state of another plan is refused.
    fn layout_hash(&self) -> u64 {
        let mut layout = String::new();
        for (plan, inputs) in &self.built {
            layout.extend(
                plan.columns.iter().map(|column| format!("{} {},", column.name, column.ty)),
            );
            layout.extend(inputs.iter().map(|input| format!("{input};")));
        }
        xxh3_64_with_seed(layout.as_bytes(), FORMAT)
    }

    /// Adds the nodes of a plan, reusing equal ones, and returns the index of its root.
    fn add(&mut self, plan: &'a Plan, feeds_upsert: bool) -> usize {
        let feeds_upsert = feeds_upsert || matches!(plan.step, Step::Upsert { .. });
        let inputs: Vec<_> =
            plan.inputs.iter().map(|input| self.add(input, feeds_upsert)).collect();
        let known =
            self.built.iter().position(|(other, its_inputs)| match (&plan.step, &other.step) {
                (Step::Scan { source, .. }, Step::Scan { source: other, .. }) => source == other,
                (Step::Values(_), _) => plan == *other,
                _ => inputs == *its_inputs && plan.step == other.step,
            });
        let index = known.unwrap_or_else(|| {
            self.connect(self.work(plan), &inputs, copied(&plan.step));
            self.built.push((plan, inputs));
            self.nodes.len() - 1
        });
        let node = &mut self.nodes[index];
        match (&plan.step, &mut node.work) {
            (Step::Scan { used, .. }, Work::Scan(scan)) => {
                scan.is_read_directly |= !feeds_upsert;
                scan.also_read(used);
            }
            (Step::Join { timing: Timing::Latest | Timing::Recorded, .. }, _) => {
                // These joins follow the watermark of their left input alone.
                node.clocks.truncate(1)
            }
            (Step::Join { .. }, _) if self.only_inserts => {
                node.joins_final_rows = true;
                self.nodes[index].lookup = self.lookup(plan, index);
            }
            (Step::View(view), _) if view.lookup.is_some() => node.input = Input::Ended,
            _ => {}
        }
        index
    }

    /// How the join with this index looks rows up, if it does.
    fn lookup(&self, join: &Plan, index: usize) -> Option<Arc<Lookup>> {
        [LEFT, RIGHT].into_iter().find_map(|side| {
            let (view, columns) =
                join.key_lookup(side).filter(|(view, _)| view.lookup.is_some())?;
            let mut node = self.built[index].1[side];
            while let [input] = self.built[node].1[..] {
                node = input;
            }
            let is_whole_key = view.key.as_ref().is_some_and(|key| key.len() == columns.len());
            Some(Arc::new(Lookup { view_id: view.id, node, side, columns, is_whole_key }))
        })
    }

    fn connect(&mut self, work: Work, inputs: &[usize], mut copied: Vec<Vec<usize>>) {
        for columns in &mut copied {
            columns.sort_unstable();
            // Strictly ascending means that no column is repeated; see `Node::copied`.
            if columns.is_sorted_by(|a, b| a < b) {
                columns.clear();
            }
        }
        let index = self.nodes.len();
        for (side, &input) in inputs.iter().enumerate() {
            self.nodes[input].readers.push((index, side));
        }
        self.nodes.push(Node {
            work,
            clocks: inputs.to_vec(),
            readers: Vec::new(),
            copied,
            on_failure: OnFailure::Stop,
            input: Input::Unread,
            joins_final_rows: false,
            lookup: None,
            input_watermark: Time::MIN,
            watermark: Time::MIN,
        });
    }

    /// What is read of a node's rows; None if they are passed on whole.
    fn reads(&self, index: usize) -> Option<Reads> {
        let readers = &self.nodes[index].readers;
        let mut reads = Reads::new();
        for &(reader, _) in readers {
            let exprs = match &self.built.get(reader)?.0.step {
                Step::Project(exprs) => exprs,
                Step::Filter(condition) => {
                    reads.extend(self.reads(reader)?);
                    std::slice::from_ref(condition)
                }
                _ => return None,
            };
            for expr in exprs {
                expr.read_fields(&mut |column, field| reads.extend([(column, field)]));
            }
        }
        (!readers.is_empty()).then_some(reads)
    }

    /// Whether the running operator can retract rows.
    fn retracts(&self, plan: &Plan) -> bool {
        match plan.step {
            _ if self.only_inserts => false,
            Step::Aggregate { .. } | Step::TopN { .. } if self.deferred => false,
            Step::Analytic { .. } | Step::SetOperation { .. } if self.deferred => false,
            Step::Filter(_) | Step::Project(_) => self.retracts(&plan.inputs[0]),
            _ => plan.updating,
        }
    }

    /// As [`Ranking::retracts`]. It holds even if the input is deferred, so that ties are broken as with
    /// EMIT CHANGES, unless the query cannot be continuous.
    fn ties_by_content(&self, plan: &Plan) -> bool {
        let must_end = |plan: &Plan| {
            matches!(&plan.step, Step::Analytic { calls, window_end: None, .. }
                if !calls.iter().all(OverCall::is_rank))
        };
        let by_arrival = plan.operators().any(must_end);
        if by_arrival { self.retracts(&plan.inputs[0]) } else { plan.inputs[0].updating }
    }

    /// Decides for each node what a failed expression does.
    fn choose_on_failure(&mut self, is_materialized: bool) {
        // The results of a temporal join keep the values of its table after their retraction.
        let mut is_versioned = vec![false; self.nodes.len()];
        for (index, (plan, inputs)) in self.built.iter().enumerate().rev() {
            let is_temporal = matches!(
                plan.step,
                Step::Join { timing: Timing::AsOf { .. } | Timing::Latest | Timing::Recorded, .. }
            );
            for (side, &input) in inputs.iter().enumerate() {
                is_versioned[input] |= is_versioned[index] || (is_temporal && side == 1);
            }
            self.nodes[index].on_failure = match (is_materialized, is_versioned[index]) {
                (true, true) => OnFailure::CountPermanently,
                (true, false) => OnFailure::Count,
                (false, false) if self.retracts(plan) => OnFailure::Count,
                (false, _) => OnFailure::Stop,
            };
        }
    }

    fn work(&self, plan: &Plan) -> Work {
        let deferred = self.deferred && plan.updating;
        Work::Stage(match &plan.step {
            Step::Scan { source, .. } => return Work::Scan(Scan::new(source.clone()).into()),
            Step::View(view) => {
                let field = |column| Field::new(column, Origin::Data);
                let fields: Vec<_> = plan.columns.iter().cloned().map(field).collect();
                return Work::View(view.clone(), Decoder::new(&fields, &vec![true; fields.len()]));
            }
            Step::Values(rows) => return Work::Values(rows.clone()),
            Step::Filter(condition) => return Work::Filter(condition.clone()),
            Step::Project(exprs) => return Work::Project(projection(exprs, &plan.inputs[0])),
            Step::Slide(times, edges) => {
                Box::new(Slide::new(times, edges, self.retracts(&plan.inputs[0])))
            }
            Step::Union => return Work::Union,
            Step::LogTime => return Work::LogTime,
            Step::Upsert { key, is_primary, content } => {
                Box::new(Upsert::new(key, *is_primary, content, self.only_inserts))
            }
            Step::Stamp(stamp) => Box::new(Stamping::new(*stamp, self.retracts(&plan.inputs[0]))),
            Step::Settle { .. } => Box::new(Settle::new(self.retracts(&plan.inputs[0]))),
            Step::SetOperation { except, all } => {
                Box::new(SetOperation::new(*except, *all, deferred))
            }
            &Step::Unnest { column, outer, kept } => {
                let repeats =
                    matches!(plan.inputs[0].columns[column].ty, Type::Map(_, MapKind::Multiset));
                Box::new(Unnest { column, outer, kept, repeats })
            }
            Step::Analytic { partition, order, extent, calls, limit, window_end } => {
                let otherwise = if deferred { Emit::AtEnd } else { Emit::Changes };
                let ranking = Ranking {
                    partition: partition.clone(),
                    order: order.clone(),
                    latest_first: false,
                    limit: *limit,
                    numbered: false,
                    emit: window_end.map_or(otherwise, Emit::AtWindowEnd),
                    retracts: self.ties_by_content(plan),
                };
                Box::new(Analytic::new(ranking, *extent, calls))
            }
            Step::Windows { time, window, partition } => group::windows(*time, *window, partition),
            Step::WindowAggregate { time, window, lateness, keys, calls } => {
                group::window_aggregate(*time, *window, *lateness, keys, calls)
            }
            Step::Aggregate { keys, calls } => {
                let grouping = Grouping::new(keys, calls, self.retracts(&plan.inputs[0]), deferred);
                Box::new(grouping.always_with_row(!self.deferred))
            }
            Step::TopN { partition, order, latest_first, limit, numbered, window_end } => {
                let otherwise = if deferred { Emit::AtEnd } else { Emit::Changes };
                Box::new(TopN::new(Ranking {
                    partition: partition.clone(),
                    order: order.clone(),
                    latest_first: *latest_first,
                    limit: *limit,
                    numbered: *numbered,
                    emit: window_end.map_or(otherwise, Emit::AtWindowEnd),
                    retracts: self.ties_by_content(plan),
                }))
            }
            Step::Join { kind, keys, condition, timing } => {
                let pairing = Pairing::new(&plan.inputs, *kind, keys, condition.clone());
                let updating =
                    [LEFT, RIGHT].map(|side| plan.inputs[side].updating && !self.only_inserts);
                join(pairing, *timing, updating, deferred)
            }
            Step::LocalTime { time, zone } => {
                Box::new(group::LocalTime { time: *time, zone: zone.clone() })
            }
            Step::Match(pattern) => Box::new(Recognizer::new(pattern)),
            Step::Over { time, ties, partition, frame, calls } => {
                Box::new(Over::new(*time, ties, partition, *frame, calls))
            }
        })
    }
}

fn sorted(order: &[SortKey]) -> impl Iterator<Item = usize> {
    order.iter().map(|key| key.column)
}

/// As `Node::copied`, with or without repetitions.
fn copied(step: &Step) -> Vec<Vec<usize>> {
    let arguments = |calls: &[OverCall]| -> Vec<_> {
        calls.iter().filter_map(OverCall::as_aggregate).flat_map(Call::values).collect()
    };
    vec![match step {
        Step::Join { keys, .. } => {
            let (left, right) = keys.iter().copied().unzip();
            return vec![left, right];
        }
        Step::Windows { partition, .. } => partition.clone(),
        Step::Match(pattern) => sorted(&pattern.order).chain(pattern.partition.clone()).collect(),
        Step::Aggregate { keys, calls } | Step::WindowAggregate { keys, calls, .. } => {
            calls.iter().flat_map(Call::values).chain(keys.iter().copied()).collect()
        }
        Step::TopN { partition, order, .. } => {
            sorted(order).chain(partition.iter().copied()).collect()
        }
        Step::Over { partition, ties: order, calls, .. }
        | Step::Analytic { partition, order, calls, .. } => {
            sorted(order).chain(arguments(calls)).chain(partition.iter().copied()).collect()
        }
        _ => Vec::new(),
    }]
}

fn projection(exprs: &[Expr], input: &Plan) -> Vec<Projected> {
    let mut last_reader = vec![0; input.columns.len()];
    for (index, expr) in exprs.iter().enumerate() {
        expr.read_fields(&mut |column, _| last_reader[column] = index);
    }
    let projected = |(index, expr): (usize, &Expr)| match expr.kind {
        ExprKind::Column(column) if last_reader[column] == index => Projected::Taken(column),
        _ => Projected::Computed(expr.clone()),
    };
    exprs.iter().enumerate().map(projected).collect()
}

/// An estimate of the memory of a running plan without its state.
pub(super) fn plan_bytes(plan: &Plan) -> usize {
    const NODE_BYTES: usize = 256;
    /// The automata of a regular expression, with their caches.
    const PATTERN_BYTES: usize = 512 << 10;
    let (exprs, values) = match &plan.step {
        Step::Project(exprs) | Step::Slide(exprs, _) => (&exprs[..], 0),
        Step::Filter(expr) => (std::slice::from_ref(expr), 0),
        Step::Join { condition, .. } => (condition.as_slice(), 0),
        Step::Scan { source, .. } => (&source.computed[..], 0),
        Step::Match(pattern) => (&pattern.exprs[..], pattern.weight() * NODE_BYTES),
        Step::Values(rows) => (&[][..], rows.weight()),
        _ => (&[][..], 0),
    };
    let patterns = exprs.iter().flat_map(Expr::parts).filter(
        |part| matches!(&part.kind, ExprKind::Call(function, _) if function.name().starts_with("REGEXP")),
    );
    let nodes = plan.columns.len() + exprs.iter().map(Expr::weight).sum::<usize>();
    let inputs: usize = plan.inputs.iter().map(plan_bytes).sum();
    values + nodes * NODE_BYTES + patterns.count() * PATTERN_BYTES + inputs
}
