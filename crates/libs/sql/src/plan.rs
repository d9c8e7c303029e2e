//! The plan of a query: a tree of operators over numbered columns, without names to resolve.
//!
//! Durations are in milliseconds. A `time` is the number of a column that the watermark of its input
//! applies to; it is never NULL, and that input only inserts.

use std::sync::Arc;

use crate::expr::Expr;
use crate::source::{Selection, Source};
use crate::value::{Column, Row, Type, Value};

/// The version of the semantics. A stored query or a resume token with another version is not run.
pub const SEMANTICS: u32 = 2;

/// An operator with its inputs. Equal subtrees run once.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Plan {
    pub(crate) step: Step,
    pub(crate) inputs: Vec<Self>,
    pub(crate) columns: Vec<Column>,
    /// Whether rows can be retracted.
    pub(crate) updating: bool,
}

impl Plan {
    /// The events that its scans read, without duplicates.
    pub(crate) fn selections(&self) -> Vec<Selection> {
        let mut selections = Vec::new();
        for plan in self.operators() {
            if let Step::Scan { source, .. } = &plan.step
                && !selections.contains(&source.selection)
            {
                selections.push(source.selection.clone());
            }
        }
        selections
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Step {
    /// The fields and computed columns of a source. Those that are not `used` may be NULL.
    Scan {
        source: Arc<Source>,
        used: Vec<bool>,
    },
    /// The current rows of a source with a `Format`. Its scan gives requests, not exact changes: an
    /// UPDATE_AFTER replaces the row with its `key`, and a DELETE, which has only the key, removes it.
    /// An INSERT adds a row, and an UPDATE_BEFORE removes one with equal `content`. Unless it
    /// `is_primary`, the key is that of the events, and these two ignore it.
    Upsert {
        key: Vec<usize>,
        is_primary: bool,
        content: Vec<usize>,
    },
    /// The rows of a materialized view.
    View(Arc<View>),
    Values(Vec<Row>),
    Filter(Expr),
    /// A filter on the current time: a row is in the result while each of these times satisfies the
    /// edge at the same index.
    Slide(Vec<Expr>, Vec<Edge>),
    Project(Vec<Expr>),
    /// UNION ALL of any number of inputs.
    Union,
    /// PROCTIME(): appends log time, and replaces the watermark by that of log time.
    LogTime,
    /// Appends `time` as the local time of a zone, to which the watermark then applies. Only a window
    /// function follows it.
    LocalTime {
        time: usize,
        zone: String,
    },
    /// Appends a time of the moment at which the row passes. A retraction gets that of its row.
    Stamp(Stamp),
    /// For a query that ends: makes any TIMESTAMP column without NULL a time attribute. Its watermark
    /// moves only at the end of the input, and an input that updates is passed on only then.
    Settle {
        time: usize,
    },
    /// INTERSECT or EXCEPT of two inputs with equal types. Without `all`, the result has no duplicates.
    SetOperation {
        except: bool,
        all: bool,
    },
    /// Repeats a row for each element of an array or multiset, or entry of a map, and appends it and its
    /// number from 1. If `outer`, a row without any gets NULL for both. The column becomes NULL unless `kept`.
    Unnest {
        column: usize,
        outer: bool,
        kept: bool,
    },
    /// Appends `window_start`, `window_end` and `window_time`, once for each window of the row.
    /// `partition` is that of a session.
    Windows {
        time: usize,
        window: Window,
        partition: Vec<usize>,
    },
    /// Gives the keys, the calls, `window_start`, `window_end` and `window_time`. The keys are also the
    /// partition of a session. Updating if there is `lateness`.
    WindowAggregate {
        time: usize,
        window: Window,
        lateness: i64,
        keys: Vec<usize>,
        calls: Vec<Call>,
    },
    /// Gives the keys, then the calls. Without keys it always has one row. Without calls, it is
    /// updating only if its input is.
    Aggregate {
        keys: Vec<usize>,
        calls: Vec<Call>,
    },
    /// The first `limit` rows of each partition; appends the row's number if `numbered`. Among equal rows
    /// the earlier one is first, unless `latest_first`. With `window_end`, a column of the partition,
    /// rows are inserted once, when the window closes.
    TopN {
        partition: Vec<usize>,
        order: Vec<SortKey>,
        latest_first: bool,
        limit: u64,
        numbered: bool,
        window_end: Option<usize>,
    },
    /// Gives the left columns, then the right ones or the mark. `condition` sees the columns of both
    /// inputs. The keys of a pair have one type, and NULL matches nothing.
    Join {
        kind: JoinKind,
        keys: Vec<(usize, usize)>,
        condition: Option<Expr>,
        timing: Timing,
    },
    /// MATCH_RECOGNIZE. Gives the partition, the `outputs`, and the time that decided the match.
    Match(Box<Pattern>),
    /// Appends one column for each call, in the order of `time` and then of `ties`.
    Over {
        time: usize,
        ties: Vec<SortKey>,
        partition: Vec<usize>,
        frame: Frame,
        calls: Vec<OverCall>,
    },
    /// OVER in any order: appends one column for each call, computed from the whole partition. If the
    /// only call is a rank, only rows up to `limit` are given. `window_end` is as in `TopN`.
    Analytic {
        partition: Vec<usize>,
        order: Vec<SortKey>,
        extent: Extent,
        calls: Vec<OverCall>,
        limit: u64,
        window_end: Option<usize>,
    },
}

/// The comparison `time operator NOW() + shift`, without its `time`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Edge {
    pub(crate) operator: Inequality,
    pub(crate) shift: i64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Inequality {
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl Inequality {
    pub(crate) fn from_symbol(symbol: &str) -> Option<Self> {
        let all = [Self::Less, Self::LessOrEqual, Self::Greater, Self::GreaterOrEqual];
        all.into_iter().find(|operator| operator.symbol() == symbol)
    }

    pub(crate) const fn symbol(self) -> &'static str {
        match self {
            Self::Less => "<",
            Self::LessOrEqual => "<=",
            Self::Greater => ">",
            Self::GreaterOrEqual => ">=",
        }
    }

    /// The operator that means the same with swapped operands.
    pub(crate) const fn swapped(self) -> Self {
        match self {
            Self::Less => Self::Greater,
            Self::LessOrEqual => Self::GreaterOrEqual,
            Self::Greater => Self::Less,
            Self::GreaterOrEqual => Self::LessOrEqual,
        }
    }

    /// Whether `time operator NOW()` turns false as time passes. Otherwise it turns true.
    pub(crate) const fn expires(self) -> bool {
        matches!(self, Self::Greater | Self::GreaterOrEqual)
    }
}

/// A materialized view as an input.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct View {
    pub(crate) id: u64,
    pub(crate) name: String,
    /// None if the key is hidden.
    pub(crate) key: Option<Vec<usize>>,
    /// Set if a join looks its rows up. The number is unique, so that no other operator gets those rows.
    pub(crate) lookup: Option<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Stamp {
    LogTime,
    /// The watermark of the input; NULL before the first.
    Watermark,
}

/// What MATCH_RECOGNIZE searches for. It reads all columns of its input.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Pattern {
    pub(crate) time: usize,
    pub(crate) partition: Vec<usize>,
    /// The order of rows with equal times.
    pub(crate) order: Vec<SortKey>,
    pub(crate) automaton: Automaton,
    pub(crate) within: Option<i64>,
    pub(crate) skip: Skip,
    /// The condition of each variable, then the arguments of `lags` and `registers`.
    pub(crate) exprs: Vec<Expr>,
    /// What `exprs` see: the input, the row's number and variable, the `lags`, and the `registers`.
    pub(crate) columns: Vec<Column>,
    /// The argument and the positive offset of each PREV.
    pub(crate) lags: Vec<(usize, usize)>,
    pub(crate) registers: Vec<Register>,
    /// The conditions read only so many of the first registers.
    pub(crate) deciding: usize,
    /// The registers in the result.
    pub(crate) outputs: Vec<usize>,
}

impl Pattern {
    pub(crate) fn register(&self, index: usize) -> &Column {
        &self.columns[self.columns.len() - self.registers.len() + index]
    }

    /// Its size without `exprs`, in nodes of an expression.
    pub(crate) fn weight(&self) -> usize {
        let Automaton { text, variables, positions, .. } = &self.automaton;
        let names: usize = self.columns.iter().map(|column| 1 + column.name.len() / 64).sum();
        let edges: usize = positions.iter().map(|position| 1 + position.next.len() / 8).sum();
        names + edges + (text.len() + variables.len() * self.registers.len()) / 64
    }
}

/// A PATTERN. Lists of positions are in the order of preference.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Automaton {
    pub(crate) text: String,
    pub(crate) variables: Vec<String>,
    pub(crate) first: Vec<usize>,
    pub(crate) positions: Vec<Position>,
    /// Whether it is a sequence of variables of which the last is not greedy, as Flink requires.
    pub(crate) is_simple: bool,
}

impl Automaton {
    /// The positions that can follow one, or that can begin a match.
    pub(crate) fn after(&self, position: Option<usize>) -> &[usize] {
        position.map_or(&self.first, |position| &self.positions[position].next)
    }
}

/// One use of a variable in a pattern.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Position {
    pub(crate) variable: usize,
    pub(crate) next: Vec<usize>,
    /// Whether a match ends here, unless one through `next` is found.
    pub(crate) accepts: bool,
}

/// A value that a partial match derives from the rows of some variables.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Register {
    /// For each variable, whether its rows count.
    pub(crate) members: Vec<bool>,
    /// A position in `Pattern::exprs`.
    pub(crate) argument: usize,
    pub(crate) fold: Fold,
}

/// FIRST or LAST with its offset, or an aggregate.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Fold {
    First(usize),
    Last(usize),
    Aggregate(Call),
}

/// Where the search resumes after a match.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Skip {
    PastLastRow,
    ToNextRow,
    /// At the row whose number is in this register.
    ToRegister(usize),
}

/// Sizes are positive; `size` is a multiple of `step`, and at most 10,000 times `slide` or `step`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Window {
    Tumble { size: i64, offset: i64 },
    Hop { slide: i64, size: i64, offset: i64 },
    Cumulate { step: i64, size: i64, offset: i64 },
    Session { gap: i64 },
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct SortKey {
    pub(crate) column: usize,
    pub(crate) descending: bool,
    pub(crate) nulls_first: bool,
}

/// A call of an aggregate function.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Call {
    pub(crate) function: Aggregation,
    /// None for COUNT(*).
    pub(crate) argument: Option<usize>,
    pub(crate) distinct: bool,
    /// A BOOLEAN column.
    pub(crate) filter: Option<usize>,
    /// An INT column: how often a value counts in a percentile.
    pub(crate) frequency: Option<usize>,
    /// The order of the values, if it matters; then that of their arrival.
    pub(crate) order: Vec<SortKey>,
    /// The type of the result.
    pub(crate) ty: Type,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Aggregation {
    Count,
    Sum,
    Avg,
    Min,
    Max,
    /// The variance, or with `root` the standard deviation.
    Spread {
        sample: bool,
        root: bool,
    },
    /// Interpolates, unless it is `discrete`.
    Percentile {
        fraction: f64,
        discrete: bool,
        descending: bool,
    },
    /// A map from each value to its count.
    Collect,
    /// These three also take NULL, if they respect `nulls`.
    First {
        nulls: bool,
    },
    Last {
        nulls: bool,
    },
    Array {
        nulls: bool,
    },
}

impl Aggregation {
    /// Whether the result depends on the order of the values.
    pub(crate) const fn is_ordered(self) -> bool {
        matches!(self, Self::First { .. } | Self::Last { .. } | Self::Array { .. })
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum JoinKind {
    Inner,
    Left,
    Right,
    Full,
    /// Each left row once, with a mark: a BOOLEAN that tells whether it has a partner.
    Mark,
    /// As `Mark`, but only the rows with TRUE, or only those with FALSE.
    Semi,
    Anti,
}

impl JoinKind {
    pub(crate) const fn marks(self) -> bool {
        matches!(self, Self::Mark | Self::Semi | Self::Anti)
    }
}

/// Which rows of a join can meet. `times` are a column of the left input and one of the right.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Timing {
    /// All rows. Updating if an input is, or if the join is an outer join.
    Always,
    /// Rows with `lower <= right - left <= upper`. Both times remain time columns.
    Interval { times: (usize, usize), lower: i64, upper: i64 },
    /// Rows with equal `window_end`.
    Window { ends: (usize, usize) },
    /// FOR SYSTEM_TIME AS OF event time; the keys are the primary key of the right input. Inner or left.
    AsOf { times: (usize, usize) },
    /// FOR SYSTEM_TIME AS OF PROCTIME(): as `AsOf`, but in the order of the log. The watermark is the left one.
    Latest,
    /// Like `Latest`, for a table without a key: a left row meets all rows that the table has when
    /// it arrives.
    Recorded,
}

/// The rows before the current one that an OVER aggregate includes; None is UNBOUNDED PRECEDING.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Frame {
    Rows(Option<u64>),
    Range(Option<i64>),
}

/// Any frame. Its bounds are offsets from the current row in the direction of the order; None is UNBOUNDED.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Extent {
    pub(crate) unit: Unit,
    pub(crate) start: Option<i64>,
    pub(crate) end: Option<i64>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Unit {
    Rows,
    /// Values of the only sort key, unless the offsets are 0.
    Range,
    /// Runs of rows with equal sort keys.
    Groups,
}

impl Extent {
    /// The same frame, if it can be computed from the rows so far.
    pub(crate) fn preceding(self) -> Option<Frame> {
        let length = self.start.map(|start| -start);
        match self.unit {
            _ if self.end != Some(0) || self.start > Some(0) => None,
            Unit::Rows => Some(Frame::Rows(length.map(i64::unsigned_abs))),
            Unit::Range => Some(Frame::Range(length)),
            Unit::Groups => None,
        }
    }
}

/// Offsets are at most 10,000.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum OverCall {
    Aggregate(Call),
    RowNumber,
    Rank,
    DenseRank,
    /// These three need the whole partition.
    Ntile(u64),
    PercentRank,
    CumeDist,
    Lag {
        column: usize,
        offset: u64,
        default: Value,
    },
    /// A row waits for its successors, so the output has no time column.
    Lead {
        column: usize,
        offset: u64,
        default: Value,
    },
}
