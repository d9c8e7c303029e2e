//! Makes operators: derives their columns and whether they update, and merges projections.

use super::roles::Role;
use super::scalar::column;
use crate::expr::Expr;
use crate::plan::{Call, JoinKind, OverCall, Plan, Step, Timing};
use crate::value::{Column, Type};

/// Projections are not merged into expressions higher than this.
const MAX_MERGED_HEIGHT: usize = 32;

/// A computed column is named by its SQL, if that is short.
fn labelled(text: String, index: usize, ty: &Type) -> Column {
    Column { name: if text.len() <= 60 { text } else { format!("${index}") }, ty: ty.clone() }
}

impl Plan {
    /// An operator without inputs.
    pub(crate) fn leaf(step: Step, columns: Vec<Column>) -> Self {
        Self { step, inputs: Vec::new(), columns, updating: false }
    }

    /// An operator with at least one input.
    pub(crate) fn node(step: Step, inputs: Vec<Self>) -> Self {
        let updating = inputs.iter().any(|input| input.updating)
            || match &step {
                Step::WindowAggregate { lateness, .. } => *lateness > 0,
                Step::Aggregate { calls, .. } => !calls.is_empty(),
                Step::Join { kind, timing: Timing::Always, .. } => *kind != JoinKind::Inner,
                // In the order of arrival, no row displaces an earlier one.
                Step::TopN { window_end: None, order, .. } => match order[..] {
                    [] => false,
                    [key] => key.descending || !inputs[0].roles()[key.column].is_clock(),
                    _ => true,
                },
                _ => false,
            };
        Self { columns: columns_of(&step, &inputs), step, inputs, updating }
    }

    pub(crate) fn then(self, step: Step) -> Self {
        Self::node(step, vec![self])
    }

    pub(crate) fn column(&self, index: usize) -> Expr {
        column(index, &self.columns[index].ty)
    }

    /// An expression for each column.
    pub(crate) fn identity(&self) -> Vec<Expr> {
        (0..self.columns.len()).map(|index| self.column(index)).collect()
    }

    pub(crate) fn project(mut self, mut exprs: Vec<Expr>) -> Self {
        if let Step::Project(definitions) = &self.step
            && merges(&exprs, definitions)
        {
            exprs.iter_mut().for_each(|expr| expr.inline(definitions));
            self = self.inputs.remove(0);
        }
        let same = exprs.iter().map(Expr::as_column).eq((0..self.columns.len()).map(Some));
        if same { self } else { self.then(Step::Project(exprs)) }
    }

    pub(crate) fn pick(self, columns: impl IntoIterator<Item = usize>) -> Self {
        let exprs = columns.into_iter().map(|index| self.column(index)).collect();
        self.project(exprs)
    }

    pub(crate) fn append(self, expr: Expr) -> Self {
        let mut exprs = self.identity();
        exprs.push(expr);
        self.project(exprs)
    }

    /// The same columns, with a watermark that applies to the time attribute `time`.
    pub(crate) fn driven_by(self, time: usize) -> Self {
        if self.roles()[time] != (Role::Clock { driving: false }) {
            return self;
        }
        let width = self.columns.len();
        self.then(Step::LogTime).pick((0..width).map(|n| if n == time { width } else { n }))
    }

    /// This operator and all below it, each before its inputs.
    pub(crate) fn operators(&self) -> impl Iterator<Item = &Self> {
        let mut open = vec![self];
        std::iter::from_fn(move || open.pop().inspect(|next| open.extend(next.inputs.iter().rev())))
    }
}

/// The position of `item` in `list`, to which it is added if it is missing.
pub(crate) fn intern<T: PartialEq>(list: &mut Vec<T>, item: T) -> usize {
    list.iter().position(|other| *other == item).unwrap_or_else(|| {
        list.push(item);
        list.len() - 1
    })
}

/// Whether inlining computes nothing twice, which also keeps expressions from growing exponentially.
fn merges(exprs: &[Expr], definitions: &[Expr]) -> bool {
    let mut read = vec![false; definitions.len()];
    exprs.iter().all(|expr| {
        let height = expr.height();
        expr.reads().filter(|index| definitions[*index].weight() > 1).all(|index| {
            !std::mem::replace(&mut read[index], true)
                && (height == 1 || height + definitions[index].height() <= MAX_MERGED_HEIGHT)
        })
    })
}

fn columns_of(step: &Step, inputs: &[Plan]) -> Vec<Column> {
    let input = &inputs[0].columns;
    let mut columns = match step {
        Step::Project(_) => Vec::new(),
        Step::Aggregate { keys, .. } | Step::WindowAggregate { keys, .. } => {
            keys.iter().map(|key| input[*key].clone()).collect()
        }
        Step::Match(pattern) => pattern.partition.iter().map(|key| input[*key].clone()).collect(),
        Step::Join { .. } => [&input[..], &inputs[1].columns].concat(),
        _ => input.clone(),
    };
    let mut add = |text: String, ty: &Type| columns.push(labelled(text, columns.len(), ty));
    match step {
        Step::Project(exprs) => exprs.iter().for_each(|expr| add(expr.label(input), &expr.ty)),
        Step::Match(pattern) => {
            let outputs = pattern.outputs.iter().map(|index| pattern.register(*index));
            outputs.for_each(|column| add(column.name.clone(), &column.ty));
            add("MATCH_ROWTIME()".into(), &Type::Timestamp);
        }
        Step::LocalTime { time, zone } => {
            add(format!("{} AT TIME ZONE '{zone}'", input[*time].name), &Type::Timestamp);
        }
        Step::LogTime => add("PROCTIME()".into(), &Type::Timestamp),
        Step::Aggregate { calls, .. } | Step::WindowAggregate { calls, .. } => {
            calls.iter().for_each(|call| add(call.label(input), &call.ty));
        }
        Step::TopN { numbered: true, .. } => add("ROW_NUMBER()".into(), &Type::BigInt),
        Step::Over { calls, .. } => calls.iter().for_each(|call| {
            let ty = match call {
                OverCall::Aggregate(call) => &call.ty,
                OverCall::RowNumber => &Type::BigInt,
                OverCall::Lag { column, .. } | OverCall::Lead { column, .. } => &input[*column].ty,
            };
            add(call.label(input), ty);
        }),
        _ => {}
    }
    if matches!(step, Step::Windows { .. } | Step::WindowAggregate { .. }) {
        WINDOW_COLUMNS.iter().for_each(|name| add((*name).into(), &Type::Timestamp));
    }
    columns
}

pub(crate) const WINDOW_COLUMNS: [&str; 3] = ["window_start", "window_end", "window_time"];

impl Expr {
    pub(crate) fn label(&self, input: &[Column]) -> String {
        self.as_column().map_or_else(|| self.show(input), |index| input[index].name.clone())
    }
}

impl Call {
    pub(crate) fn label(&self, input: &[Column]) -> String {
        let name = format!("{:?}", self.function).to_uppercase();
        let distinct = if self.distinct { "DISTINCT " } else { "" };
        let argument = self.argument.map_or("*", |index| &input[index].name);
        let filter = self.filter.map(|index| format!(" FILTER (WHERE {})", input[index].name));
        format!("{name}({distinct}{argument}){}", filter.unwrap_or_default())
    }

    pub(crate) fn columns_mut(&mut self) -> impl Iterator<Item = &mut usize> {
        self.argument.iter_mut().chain(&mut self.filter)
    }
}

impl OverCall {
    pub(crate) fn label(&self, input: &[Column]) -> String {
        match self {
            Self::Aggregate(call) => call.label(input),
            Self::RowNumber => "ROW_NUMBER()".into(),
            Self::Lag { column, offset, .. } => format!("LAG({}, {offset})", input[*column].name),
            Self::Lead { column, offset, .. } => format!("LEAD({}, {offset})", input[*column].name),
        }
    }

    pub(crate) fn columns_mut(&mut self) -> Vec<&mut usize> {
        match self {
            Self::Aggregate(call) => call.columns_mut().collect(),
            Self::RowNumber => Vec::new(),
            Self::Lag { column, .. } | Self::Lead { column, .. } => vec![column],
        }
    }
}
