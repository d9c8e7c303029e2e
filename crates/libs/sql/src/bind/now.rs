//! The current time in a continuous query: comparisons that slide with it, and SINCE.
//!
//! In WHERE, HAVING and QUALIFY, NOW() is bound as a column that no row has. Each use must then become a
//! `Step::Slide`, or is refused: the time of the row in its place would give a plausible, wrong result.

use sqlparser::ast;

use super::relation::{Budget, Relation, constant};
use super::scope::{DEFERRED, Level, Located, Scope};
use crate::error::{Result, fail};
use crate::expr::{Expr, position};
use crate::plan::{Edge, Inequality, Plan, Stamp, Step};
use crate::rewrite::scalar::{all_of, column, integer, literal};
use crate::value::{Type, Value};

/// The number of the placeholder column that stands for NOW().
const NOW: usize = DEFERRED - 1;

const CANNOT_SLIDE: &str = "in a condition of a continuous query, the current time must be alone on one \
    side of <, <=, >, >= or BETWEEN, plus or minus a constant number of days to milliseconds, and \
    joined to other conditions by AND, as in `ts > NOW() - INTERVAL '1' HOUR`; move functions and \
    months to the other side, write OR as UNION ALL, or use PROCTIME() for the time of the event";

/// The comparisons of a clause with the current time, each with its other side.
pub(super) type Comparisons = Vec<(Located, Edge)>;

fn reads_now(expr: &Expr) -> bool {
    expr.reads().any(|n| n == NOW)
}

/// A condition as a time of the row, and its comparison with the current time.
fn comparison(condition: &Expr) -> Option<(Expr, Edge)> {
    let (operator, a, b) = condition.as_binary()?;
    let operator = Inequality::from_symbol(operator)?;
    let (time, now, operator) =
        if reads_now(a) { (b, a, operator.swapped()) } else { (a, b, operator) };
    // A cast of NOW() to more than three places does not change its value.
    let now = match now.as_call() {
        Some(("CAST", [exact])) if matches!(now.ty, Type::TimestampOf(4..)) => exact,
        _ => now,
    };
    let (_, shift) = now.as_shifted().filter(|(n, _)| *n == NOW && !reads_now(time))?;
    Some((time.clone(), Edge { operator, shift }))
}

/// The two comparisons of a BETWEEN that has kept its form because its operand is large.
fn halves(condition: Expr) -> Vec<Expr> {
    let Some(("BETWEEN", [value, low, high])) = condition.as_call() else { return vec![condition] };
    let half = |(operator, bound): (&str, &Expr)| {
        Expr::call(operator, vec![value.clone(), bound.clone()]).ok()
    };
    let halves: Option<Vec<_>> = [(">=", low), ("<=", high)].into_iter().map(half).collect();
    halves.unwrap_or_else(|| vec![condition])
}

impl Scope<'_> {
    /// As `condition`, but sets the comparisons apart that slide with the current time.
    pub(super) fn sliding_condition(
        &mut self,
        ast: Option<&ast::Expr>,
        level: Level,
    ) -> Result<(Option<Located>, Comparisons)> {
        let sliding = if self.budget.ends { None } else { ast };
        let Some(clause) = sliding else {
            return Ok((self.condition(ast, level)?, Vec::new()));
        };
        self.now = Some(column(NOW, &Type::Timestamp));
        let bound = self.condition(ast, level)?;
        self.now = None;
        if self.found.exprs().any(|operand| reads_now(operand)) {
            return fail(position(clause), CANNOT_SLIDE);
        }
        let Located { expr, mentions } = match bound {
            Some(bound) if reads_now(&bound.expr) => bound,
            other => return Ok((other, Vec::new())),
        };
        let mut rest = Vec::new();
        let mut comparisons = Vec::new();
        for condition in expr.conjuncts().into_iter().flat_map(halves) {
            if !reads_now(&condition) {
                rest.push(condition);
            } else if let Some((expr, edge)) = comparison(&condition) {
                let own = expr.reads().filter_map(|n| Some((n, *mentions.get(&n)?))).collect();
                comparisons.push((Located { expr, mentions: own }, edge));
            } else {
                return fail(position(clause), CANNOT_SLIDE);
            }
        }
        let expr = all_of(rest).unwrap_or(literal(Value::Bool(true), Type::Boolean));
        Ok((Some(Located { expr, mentions }), comparisons))
    }
}

/// Applies the comparisons of a clause. `placed` gives a time over the columns of the plan.
pub(super) fn slide(
    plan: Plan,
    comparisons: Comparisons,
    placed: impl Fn(Located) -> Expr,
) -> Plan {
    comparisons.into_iter().fold(plan, |plan, (time, edge)| plan.slide(placed(time), edge))
}

/// The note for a continuous query in which the current time does not slide.
pub(super) fn note(plan: &Plan, budget: &Budget) -> Option<String> {
    let is_stamped = plan.operators().any(|plan| plan.step == Step::Stamp(Stamp::LogTime));
    let note = "the current time is that at which each row appears, and never changes; it slides \
        only in a comparison in WHERE, HAVING or QUALIFY";
    (is_stamped && !budget.ends).then(|| note.to_owned())
}

/// Whether log time alone may change the result of a statement, judged by its words without planning it.
/// A name or a string with such a word also counts; what the statement reads does not.
pub fn may_follow_time(sql: &str) -> bool {
    const WORDS: [&str; 5] = ["NOW", "LOCALTIME", "LOCALTIMESTAMP", "PROCTIME", "IDLE"];
    let sql = sql.to_ascii_uppercase();
    sql.contains("CURRENT_")
        || sql.contains("UNIX_TIMESTAMP")
        || sql.split(|c: char| !c.is_ascii_alphabetic()).any(|word| WORDS.contains(&word))
}

/// The time after SINCE, in milliseconds since 1970.
pub(super) fn since(ast: &ast::Expr, budget: &mut Budget) -> Result<i64> {
    let span = position(ast);
    let unit = Relation::unit();
    let now = budget.now.unwrap_or_default();
    let mut scope = Scope::new(&unit, budget);
    scope.now = Some(integer(now, Type::Timestamp));
    let time = scope.bind(ast, Level::Columns)?;
    if (time.ty.has_date() || time.ty == Type::String)
        && let Value::Int(millis) = constant(time, &Type::Timestamp, span)?
    {
        return Ok(millis);
    }
    fail(span, "expected a time after SINCE, such as NOW() or TIMESTAMP '2026-01-31 09:00:00'")
}
