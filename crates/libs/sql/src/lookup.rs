//! The keys of a materialized view: those that begin with given values, and those that a query needs.
//!
//! The ranges of a query may contain rows that it does not need, so its filters stay in the plan.

use std::sync::Arc;

use crate::Argument;
use crate::decimal::{Decimal, MAX_PRECISION, Rounding};
use crate::engine::encode_values;
use crate::expr::{Expr, ExprKind, stored_type};
use crate::plan::{Plan, SortKey, Step, Timing, View};
use crate::query::{KeyOrder, Query};
use crate::value::{Column, Type, Value};

/// A further column of a key is not used if that would give more ranges.
const MAX_RANGES: usize = 4096;

/// No encoded value begins with this byte.
const ABOVE: u8 = u8::MAX;

/// A materialized view, as its readers see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredView {
    /// Identifies its rows. A replacement has another.
    pub id: u64,
    /// The name of each column, and its type as [`Type::to_sql`] writes it.
    pub columns: Vec<(String, String)>,
    /// The names of the key's columns, in order; `None` if the key is hidden.
    pub key: Option<Vec<String>>,
}

/// Why values are not the start of a materialized view's key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum KeyError {
    /// There are more values than the key has columns.
    #[error("{given} values are given, but the key is ({key}); give fewer")]
    TooManyValues {
        /// The number of values.
        given: usize,
        /// The key's columns, separated by commas.
        key: String,
    },
    /// There are values, but the key is hidden.
    #[error("the view has no key; read it with SELECT, or replace it by one with a PRIMARY KEY")]
    NoKey,
    /// A value does not fit its column.
    #[error("the key's column `{column}`: {reason}")]
    WrongValue {
        /// The column's name.
        column: String,
        /// Why the value does not fit.
        reason: String,
    },
    /// The stored view names an unknown column or type.
    #[error("{0}")]
    InvalidView(String),
}

impl StoredView {
    /// The view's columns with their types. Fails if the text of a type is not valid.
    fn typed(&self) -> Result<Vec<Column>, String> {
        let columns = self.columns.iter();
        columns.map(|(name, ty)| Ok(Column { name: name.clone(), ty: stored_type(ty)? })).collect()
    }

    /// The bytes with which a key begins if its first columns have these values.
    ///
    /// # Errors
    /// If there are too many values, or one does not fit its column.
    pub fn key_prefix(&self, values: &[Argument]) -> Result<Vec<u8>, KeyError> {
        let Some(key) = &self.key else {
            return if values.is_empty() { Ok(Vec::new()) } else { Err(KeyError::NoKey) };
        };
        if values.len() > key.len() {
            let given = values.len();
            let key = key.join(", ");
            return Err(KeyError::TooManyValues { given, key });
        }
        let values = values.iter().zip(key).map(|(value, name)| {
            let at = self.position(name).map_err(KeyError::InvalidView)?;
            let ty = stored_type(&self.columns[at].1).map_err(KeyError::InvalidView)?;
            value
                .to_value(&ty)
                .map_err(|reason| KeyError::WrongValue { column: name.clone(), reason })
        });
        Ok(encode_values(&values.collect::<Result<Vec<_>, KeyError>>()?))
    }

    fn position(&self, name: &str) -> Result<usize, String> {
        let found = self.columns.iter().position(|(other, _)| other == name);
        found.ok_or_else(|| format!("the key names `{name}`, which is no column"))
    }

    /// The operator that reads it. A query that ends gets its rows at one moment, so none is retracted.
    pub(crate) fn plan(&self, name: &str, ends: bool) -> Result<Plan, String> {
        let positions = |key: &Vec<String>| key.iter().map(|name| self.position(name)).collect();
        let key = self.key.as_ref().map(positions).transpose()?;
        let step = Step::View(View { id: self.id, name: name.into(), key, lookup: None }.into());
        Ok(Plan { updating: !ends, ..Plan::leaf(step, self.typed()?) })
    }
}

/// A materialized view that a query reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ViewInput {
    /// The id of its [`StoredView`].
    pub id: u64,
    /// Its name.
    pub name: String,
    /// The keys that the query needs, as sorted and disjoint ranges. An end is exclusive; None is unbounded.
    pub ranges: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    /// Whether the query needs the rows from the last key to the first.
    pub is_descending: bool,
}

impl ViewInput {
    /// Whether the query names values of the key, and no range of them.
    pub fn is_by_values(&self) -> bool {
        self.ranges.iter().all(|(start, end)| end.as_ref() == Some(&above(start)))
    }
}

/// Ranges of encoded values, without their ends.
type Ranges = Vec<(Vec<u8>, Vec<u8>)>;

impl Query {
    /// The materialized views that the query reads, without duplicates.
    pub fn views(&self) -> Vec<ViewInput> {
        let mut found: Vec<(&View, Ranges)> = Vec::new();
        let mut open = vec![(&self.plan, None)];
        while let Some((plan, condition)) = open.pop() {
            if let Step::View(view) = &plan.step {
                let ranges = if view.lookup.is_some() {
                    Ranges::new()
                } else {
                    needed(view, &plan.columns, condition)
                };
                match found.iter_mut().find(|(other, _)| other.id == view.id) {
                    Some((_, known)) => known.extend(ranges),
                    None => found.push((view, ranges)),
                }
            }
            let condition = if let Step::Filter(own) = &plan.step { Some(own) } else { None };
            open.extend(plan.inputs.iter().rev().map(|input| (input, condition)));
        }
        let is_descending =
            self.table.as_ref().is_some_and(|table| table.key_order == Some(KeyOrder::Descending));
        let input = |(view, ranges): (&View, Ranges)| {
            let ranges = merged(ranges).into_iter();
            let ranges = ranges.map(|(start, end)| (start, (end != [ABOVE]).then_some(end)));
            ViewInput {
                id: view.id,
                name: view.name.clone(),
                ranges: ranges.collect(),
                is_descending,
            }
        };
        found.into_iter().map(input).collect()
    }

    /// Lets a query that ends use the keys of its views, for joins and for its order. The caller must then
    /// follow [`ViewInput::is_descending`], and call [`Engine::set_view_rows`](crate::Engine::set_view_rows).
    /// No join looks up the views with the ids `read_whole`.
    pub fn use_keys(&mut self, read_whole: &[u64]) {
        if self.joins_in_any_order() {
            choose_lookups(&mut self.plan, read_whole, &mut 0);
        }
        if let Some(table) = &mut self.table {
            table.key_order = key_order(&self.plan, &table.order);
        }
    }

    /// Whether a join looks up the rows of a view.
    pub fn looks_rows_up(&self) -> bool {
        self.plan
            .operators()
            .any(|plan| matches!(&plan.step, Step::View(view) if view.lookup.is_some()))
    }
}

/// A view whose rows are only filtered and projected.
struct Selected<'a> {
    view: &'a View,
    columns: &'a [Column],
    condition: Option<&'a Expr>,
    /// For each column of the result, the view's column with the same values.
    origins: Vec<Option<usize>>,
}

impl<'a> Selected<'a> {
    fn of(plan: &'a Plan) -> Option<Self> {
        Some(match &plan.step {
            Step::View(view) => {
                let origins = (0..plan.columns.len()).map(Some).collect();
                Self { view, columns: &plan.columns, condition: None, origins }
            }
            Step::Filter(condition) if matches!(plan.inputs[0].step, Step::View(_)) => {
                Self { condition: Some(condition), ..Self::of(&plan.inputs[0])? }
            }
            Step::Filter(_) => Self::of(&plan.inputs[0])?,
            Step::Project(exprs) => {
                let input = Self::of(&plan.inputs[0])?;
                // All integers have one encoding.
                let origin = |expr: &Expr| {
                    let widened = expr.as_widened().filter(|_| expr.ty.is_integer());
                    input.origins[widened.unwrap_or(expr).as_column()?]
                };
                Self { origins: exprs.iter().map(origin).collect(), ..input }
            }
            _ => return None,
        })
    }

    /// Whether the condition selects some keys.
    fn is_narrowed(&self) -> bool {
        needed(self.view, self.columns, self.condition) != [starting_with(Vec::new())]
    }

    /// Whether the condition allows only one value of a column.
    fn is_fixed(&self, column: usize) -> bool {
        let values = self
            .condition
            .and_then(|condition| allowed(condition, column, &self.columns[column].ty));
        matches!(values.as_deref(), Some([(start, end)]) if *end == above(start))
    }
}

impl Plan {
    /// If this side of a join is a view whose rows can be looked up: the view, and the columns of the other
    /// side that equal the first ones of its key.
    pub(crate) fn key_lookup(&self, side: usize) -> Option<(&View, Vec<usize>)> {
        let Step::Join { kind, keys, timing: Timing::Always, .. } = &self.step else { return None };
        // The result must not have the view's rows without a partner.
        if kind.pads(1 - side) {
            return None;
        }
        let Selected { view, origins, .. } = Selected::of(&self.inputs[side])?;
        let key = view.key.as_ref()?;
        let equal = |column: &usize| {
            let mut pairs = keys
                .iter()
                .map(|&(left, right)| if side == 0 { (left, right) } else { (right, left) });
            pairs.find_map(|(own, other)| (origins[own] == Some(*column)).then_some(other))
        };
        let columns: Vec<_> = key.iter().map_while(equal).collect();
        // A mark needs one partner, but each lookup of a prefix would read them all.
        let is_useful = !columns.is_empty() && (!kind.marks() || columns.len() == key.len());
        is_useful.then_some((view, columns))
    }
}

/// Marks the views that joins look up. If both sides can be, one that a condition narrows is read instead.
fn choose_lookups(plan: &mut Plan, read_whole: &[u64], count: &mut usize) {
    plan.inputs.iter_mut().for_each(|input| choose_lookups(input, read_whole, count));
    let sides = [1, 0].into_iter().filter(|&side| {
        plan.key_lookup(side).is_some_and(|(view, _)| !read_whole.contains(&view.id))
    });
    let side = sides.min_by_key(|&side| {
        Selected::of(&plan.inputs[side]).is_some_and(|view| view.is_narrowed())
    });
    let Some(side) = side else { return };
    let mut leaf = &mut plan.inputs[side];
    while !leaf.inputs.is_empty() {
        leaf = &mut leaf.inputs[0];
    }
    if let Step::View(view) = &mut leaf.step {
        *count += 1;
        Arc::make_mut(view).lookup = Some(*count);
    }
}

/// The direction in which the keys of a view give this order, if they do.
fn key_order(plan: &Plan, order: &[SortKey]) -> Option<KeyOrder> {
    let selected = Selected::of(plan)?;
    let key = selected.view.key.as_ref()?.iter().filter(|column| !selected.is_fixed(**column));
    let mut order = order
        .iter()
        .filter(|sort| {
            selected.origins[sort.column].is_none_or(|column| !selected.is_fixed(column))
        })
        .peekable();
    let descending = order.peek()?.descending;
    // The key is unique, so further sort keys decide nothing. NULL is its lowest value.
    let fits = order.zip(key).all(|(sort, column)| {
        selected.origins[sort.column] == Some(*column)
            && sort.descending == descending
            && sort.nulls_first != descending
    });
    fits.then_some(if descending { KeyOrder::Descending } else { KeyOrder::Ascending })
}

/// The keys of the rows that can meet a condition: single values of the first columns, then any range.
fn needed(view: &View, columns: &[Column], condition: Option<&Expr>) -> Ranges {
    let mut ranges = vec![starting_with(Vec::new())];
    for &column in view.key.iter().flatten() {
        let own = condition.and_then(|condition| allowed(condition, column, &columns[column].ty));
        let fits = |own: &Ranges| ranges.len() == 1 || ranges.len() * own.len() <= MAX_RANGES;
        let Some(own) = own.filter(fits) else { break };
        let pairs = ranges.iter().flat_map(|(prefix, _)| {
            let joined = move |rest: &[u8]| [&prefix[..], rest].concat();
            own.iter().map(move |(start, end)| (joined(start), joined(end)))
        });
        ranges = pairs.collect();
        // The next column narrows the keys only if each range of this one is a single value.
        if !own.iter().all(|(start, end)| !start.is_empty() && *end == above(start)) {
            break;
        }
    }
    ranges
}

fn above(prefix: &[u8]) -> Vec<u8> {
    [prefix, &[ABOVE]].concat()
}

fn starting_with(prefix: Vec<u8>) -> (Vec<u8>, Vec<u8>) {
    let end = above(&prefix);
    (prefix, end)
}

fn merged(mut ranges: Ranges) -> Ranges {
    ranges.retain(|(start, end)| start < end);
    ranges.sort();
    ranges.dedup_by(|next, last| {
        let touches = next.0 <= last.1;
        if touches && next.1 > last.1 {
            last.1 = std::mem::take(&mut next.1);
        }
        touches
    });
    ranges
}

fn intersection(a: &Ranges, b: &Ranges) -> Ranges {
    let overlaps = a.iter().flat_map(|(start, end)| {
        let others = b[b.partition_point(|other| other.1 <= *start)..].iter();
        let others = others.take_while(move |other| other.0 < *end);
        others.map(move |other| (start.max(&other.0).clone(), end.min(&other.1).clone()))
    });
    overlaps.collect()
}

/// The values of a column in the rows that meet a condition, sorted. None if it may have any.
fn allowed(condition: &Expr, column: usize, ty: &Type) -> Option<Ranges> {
    // DECIMAL(19, 0) holds every integer, so that cast changes no value.
    let is_column = |expr: &Expr| match (expr.as_call(), &expr.ty) {
        (Some(("CAST", [inner])), Type::Decimal(19, 0)) => {
            inner.as_column() == Some(column) && ty.is_integer()
        }
        _ => expr.as_column() == Some(column),
    };
    let ranges = match condition.as_call()? {
        ("AND", parts) => {
            let parts = parts.iter().filter_map(|part| allowed(part, column, ty));
            parts.reduce(|a, b| intersection(&a, &b))?
        }
        ("OR", parts) => {
            parts.iter().map(|part| allowed(part, column, ty)).collect::<Option<Vec<_>>>()?.concat()
        }
        ("IN", [a, items @ ..]) if is_column(a) => {
            items.iter().map(|item| compared("=", item, ty)).collect::<Option<Vec<_>>>()?.concat()
        }
        ("IS NULL", [a]) if is_column(a) => vec![starting_with(encode_values(&[Value::Null]))],
        (operator, [a, b]) if is_column(a) => compared(operator, b, ty)?,
        (operator, [a, b]) if is_column(b) => {
            let pairs = [("=", "="), ("<", ">"), ("<=", ">="), (">", "<"), (">=", "<=")];
            compared(pairs.iter().find(|(own, _)| *own == operator)?.1, a, ty)?
        }
        _ => return None,
    };
    Some(merged(ranges))
}

/// The values `v` of a type for which `v operator constant` can be true.
fn compared(operator: &str, constant: &Expr, ty: &Type) -> Option<Ranges> {
    let ExprKind::Literal(given) = &constant.kind else { return None };
    let floor = |number: &Decimal, scale| {
        let floor = number.clone().rescaled(scale, Rounding::Floor)?;
        floor.fits(MAX_PRECISION).then(|| (floor == *number, floor))
    };
    // A comparison does not give its operands one scale.
    let (is_exact, value) = match (given, ty) {
        (Value::Decimal(number), Type::Decimal(_, scale)) => {
            floor(number, *scale).map(|(is_exact, floor)| (is_exact, Value::Decimal(floor)))?
        }
        (Value::Decimal(number), _) if ty.is_integer() => {
            let (is_exact, floor) = floor(number, 0)?;
            (is_exact, Value::Int(floor.truncated()?))
        }
        (Value::List(_), _) if constant.ty != *ty => return None,
        _ => (true, given.clone()),
    };
    let (at, after) = starting_with(encode_values(&[value]));
    let lowest = above(&encode_values(&[Value::Null]));
    let range = match (operator, is_exact) {
        ("=", true) => (at, after),
        // No value of the type equals the constant. `merged` drops this inverted range.
        ("=", false) => (after, at),
        ("<", true) => (lowest, at),
        ("<" | "<=", _) => (lowest, after),
        (">=", true) => (at, vec![ABOVE]),
        (">" | ">=", _) => (after, vec![ABOVE]),
        _ => return None,
    };
    Some(if *given == Value::Null { Vec::new() } else { vec![range] })
}
