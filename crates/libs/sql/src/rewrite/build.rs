//! Makes operators: derives their columns and whether they update, and merges projections.

use super::roles::Role;
use super::scalar::column;
use crate::expr::Expr;
use crate::plan::{
    Aggregation, Call, Frame, JoinKind, OverCall, Plan, SortKey, Stamp, Step, Timing,
};
use crate::value::{Column, MapKind, Type};

/// A computed column with longer SQL is named by its position.
const MAX_LABEL_BYTES: usize = 60;

/// Projections are not merged into expressions higher than this.
const MAX_MERGED_HEIGHT: usize = 32;

/// A computed column is named by its SQL, if that is short.
fn labelled(text: String, index: usize, ty: &Type) -> Column {
    Column {
        name: if text.len() <= MAX_LABEL_BYTES { text } else { format!("${index}") },
        ty: ty.clone(),
    }
}

impl Plan {
    /// An operator without inputs.
    pub(crate) fn leaf(step: Step, columns: Vec<Column>) -> Self {
        Self { step, inputs: Vec::new(), columns, updating: false }
    }

    /// An operator with at least one input.
    pub(crate) fn node(step: Step, inputs: Vec<Self>) -> Self {
        // The inputs whose retractions reach the output.
        let followed = match step {
            Step::Settle { .. } => &[],
            Step::Join { timing: Timing::Latest | Timing::Recorded, .. } => &inputs[..1],
            _ => &inputs[..],
        };
        let updating = followed.iter().any(|input| input.updating)
            || match &step {
                Step::Slide(_, edges) => edges.iter().any(|edge| edge.operator.expires()),
                Step::Upsert { .. } => true,
                Step::SetOperation { except, .. } => *except,
                Step::Analytic { window_end, .. } => window_end.is_none(),
                Step::WindowAggregate { lateness, .. } => *lateness > 0,
                Step::Aggregate { calls, .. } => !calls.is_empty(),
                Step::Join { kind, timing: Timing::Always, .. } => {
                    !matches!(kind, JoinKind::Inner | JoinKind::Semi)
                }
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

    /// The first sort key, if it is an ascending time attribute.
    pub(crate) fn leading_time(&self, order: &[SortKey]) -> Option<usize> {
        let first = order.first().filter(|key| !key.descending)?;
        self.roles()[first.column].is_time().then_some(first.column)
    }

    /// OVER in an order that has a [`Plan::leading_time`].
    pub(crate) fn over(
        self,
        partition: Vec<usize>,
        order: &[SortKey],
        frame: Frame,
        calls: Vec<OverCall>,
    ) -> Self {
        let time = order[0].column;
        let ties = order[1..].to_vec();
        self.driven_by(time).then(Step::Over { time, ties, partition, frame, calls })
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
            let is_repeated = std::mem::replace(&mut read[index], true);
            !is_repeated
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
        Step::Join { kind, .. } if !kind.marks() => [&input[..], &inputs[1].columns].concat(),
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
        Step::Stamp(Stamp::LogTime) => add("CURRENT_TIMESTAMP".into(), &Type::Timestamp),
        Step::Stamp(Stamp::Watermark) => add("CURRENT_WATERMARK".into(), &Type::Timestamp),
        Step::Join { kind, .. } if kind.marks() => add("EXISTS".into(), &Type::Boolean),
        Step::Unnest { column, .. } => {
            let Column { name, ty } = &input[*column];
            add(format!("UNNEST({name})"), &element_type(ty).expect("it is an ARRAY or a MAP"));
            add("ORDINALITY".into(), &Type::Int);
        }
        Step::Over { calls, .. } | Step::Analytic { calls, .. } => calls.iter().for_each(|call| {
            let ty = match call {
                OverCall::Aggregate(call) => &call.ty,
                OverCall::RowNumber | OverCall::Rank | OverCall::DenseRank => &Type::BigInt,
                OverCall::Ntile(_) => &Type::BigInt,
                OverCall::PercentRank | OverCall::CumeDist => &Type::Double,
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

/// What UNNEST gives for an ARRAY, a MULTISET or a MAP.
pub(crate) fn element_type(ty: &Type) -> Option<Type> {
    let field = |name: &str, ty: &Type| Column { name: name.into(), ty: ty.clone() };
    match ty {
        Type::Array(element) => Some((**element).clone()),
        Type::Map(pair, MapKind::Multiset) => Some(pair.0.clone()),
        Type::Map(pair, MapKind::Plain) => {
            Some(Type::Row([field("key", &pair.0), field("value", &pair.1)].into()))
        }
        _ => None,
    }
}

pub(crate) const WINDOW_COLUMNS: [&str; 3] = ["window_start", "window_end", "window_time"];

impl Expr {
    pub(crate) fn label(&self, input: &[Column]) -> String {
        self.as_column().map_or_else(|| self.show(input), |index| input[index].name.clone())
    }
}

impl Aggregation {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Count => "COUNT",
            Self::Sum => "SUM",
            Self::Avg => "AVG",
            Self::Min => "MIN",
            Self::Max => "MAX",
            Self::Spread { sample: false, root: false } => "VAR_POP",
            Self::Spread { sample: true, root: false } => "VAR_SAMP",
            Self::Spread { sample: false, root: true } => "STDDEV_POP",
            Self::Spread { sample: true, root: true } => "STDDEV_SAMP",
            Self::Percentile { discrete: false, .. } => "PERCENTILE",
            Self::Percentile { discrete: true, .. } => "PERCENTILE_DISC",
            Self::Collect => "COLLECT",
            Self::First { .. } => "FIRST_VALUE",
            Self::Last { .. } => "LAST_VALUE",
            Self::Array { .. } => "ARRAY_AGG",
        }
    }
}

impl Call {
    /// A call without modifiers.
    pub(crate) const fn new(function: Aggregation, argument: Option<usize>, ty: Type) -> Self {
        let order = Vec::new();
        Self { function, argument, distinct: false, filter: None, frequency: None, order, ty }
    }

    pub(crate) fn label(&self, input: &[Column]) -> String {
        let name = self.function.name();
        let fraction = match self.function {
            Aggregation::Percentile { fraction, descending: true, .. } => {
                format!(" DESC, {fraction}")
            }
            Aggregation::Percentile { fraction, .. } => format!(", {fraction}"),
            _ => String::new(),
        };
        let distinct = if self.distinct { "DISTINCT " } else { "" };
        let argument = self.argument.map_or("*", |index| &input[index].name);
        let filter = self.filter.map(|index| format!(" FILTER (WHERE {})", input[index].name));
        format!("{name}({distinct}{argument}{fraction}){}", filter.unwrap_or_default())
    }

    pub(crate) fn columns_mut(&mut self) -> impl Iterator<Item = &mut usize> {
        let order = self.order.iter_mut().map(|key| &mut key.column);
        self.argument.iter_mut().chain(&mut self.filter).chain(&mut self.frequency).chain(order)
    }

    /// The columns whose values it takes.
    pub(crate) fn values(&self) -> impl Iterator<Item = usize> {
        self.argument.into_iter().chain(self.order.iter().map(|key| key.column))
    }
}

impl OverCall {
    /// Whether a continuous query can compute it in any order.
    pub(crate) const fn is_rank(&self) -> bool {
        matches!(
            self,
            Self::Rank | Self::DenseRank | Self::Ntile(_) | Self::PercentRank | Self::CumeDist
        )
    }

    pub(crate) const fn as_aggregate(&self) -> Option<&Call> {
        if let Self::Aggregate(call) = self { Some(call) } else { None }
    }

    pub(crate) fn label(&self, input: &[Column]) -> String {
        match self {
            Self::Aggregate(call) => call.label(input),
            Self::RowNumber => "ROW_NUMBER()".into(),
            Self::Rank => "RANK()".into(),
            Self::DenseRank => "DENSE_RANK()".into(),
            Self::Ntile(tiles) => format!("NTILE({tiles})"),
            Self::PercentRank => "PERCENT_RANK()".into(),
            Self::CumeDist => "CUME_DIST()".into(),
            Self::Lag { column, offset, .. } => format!("LAG({}, {offset})", input[*column].name),
            Self::Lead { column, offset, .. } => format!("LEAD({}, {offset})", input[*column].name),
        }
    }

    pub(crate) fn columns_mut(&mut self) -> Vec<&mut usize> {
        match self {
            Self::Aggregate(call) => call.columns_mut().collect(),
            Self::Lag { column, .. } | Self::Lead { column, .. } => vec![column],
            _ => Vec::new(),
        }
    }
}
