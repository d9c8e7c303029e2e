//! Checks and plans GROUP BY.
//!
//! With several grouping sets, each row is repeated for each set, with NULL for the keys that the set
//! lacks. The number of the set is one more key.

use std::collections::BTreeMap;

use sqlparser::ast;
use sqlparser::tokenizer::Span;

use super::calls::AFTER_GROUPING;
use super::correlation::Link;
use super::relation::{Budget, Name, windowed};
use super::scope::{Attached, DEFERRED, Deferred, Found, Grouping, Level, Located, Places, Scope};
use crate::error::{Result, fail};
use crate::expr::{Expr, position};
use crate::parse::query::{Item, Select};
use crate::plan::{Call, Plan, Step, Window};
use crate::rewrite::build::intern;
use crate::rewrite::scalar::{call, column, integer, literal};
use crate::value::{Type, Value};

/// The number in `GROUP BY 1` or `ORDER BY 1`.
pub(super) fn ordinal(ast: &ast::Expr) -> Option<usize> {
    let ast::Expr::Value(ast::ValueWithSpan { value: ast::Value::Number(text, _), .. }) = ast
    else {
        return None;
    };
    text.parse().ok()
}

/// The value for each grouping set, chosen by its number.
fn by_set(values: impl Iterator<Item = Value>, ty: Type, set: Expr) -> Expr {
    call("[]", [literal(Value::List(values.collect()), Type::Array(ty.into())), set])
}

impl Scope<'_> {
    pub(super) fn group_by(&mut self, select: &Select) -> Result<()> {
        let Some(group) = &select.group else { return Ok(()) };
        let mut grouping = Grouping::default();
        let mut operands = Vec::new();
        for (index, key) in group.keys.iter().enumerate() {
            let span = position(key);
            let key = self.selected(key, &select.items)?;
            let Some((time, window)) = self.group_window(key)? else {
                let expr = self.bind(key, Level::Clock)?;
                let operand = self.operand(expr, span)?;
                intern(&mut grouping.keys, operand);
                operands.push(Some(operand));
                continue;
            };
            operands.push(None);
            if grouping.window.replace((self.operand(time, span)?, window, span)).is_some() {
                return fail(span, "GROUP BY takes at most one window");
            } else if !group.sets.iter().all(|set| set.contains(&index)) {
                return fail(span, "a window must be in every grouping set; move it before them");
            }
        }
        grouping.sets = group
            .sets
            .iter()
            .map(|set| set.iter().filter_map(|n| operands[*n]).collect())
            .collect();
        self.found.grouping = Grouping { deferred: self.found.deferred.len(), ..grouping };
        Ok(())
    }

    /// The item of the select list that a key names by number or alias, or else the key. As in
    /// PostgreSQL, a column of the input has priority.
    fn selected<'k>(&self, key: &'k ast::Expr, items: &'k [Item]) -> Result<&'k ast::Expr> {
        if let Some(number) = ordinal(key) {
            let mut before = items.iter().take(number);
            return match items.get(number.wrapping_sub(1)) {
                Some(Item::Expr(expr, ..)) if before.all(|item| matches!(item, Item::Expr(..))) => {
                    Ok(expr)
                }
                Some(_) => {
                    fail(position(key), "GROUP BY cannot count the columns of `*`; name the column")
                }
                None => fail(
                    position(key),
                    format!("expected a column number from 1 to {}", items.len()),
                ),
            };
        }
        let ast::Expr::Identifier(name) = key else { return Ok(key) };
        let mut named = items.iter().filter_map(|item| match item {
            Item::Expr(expr, Some(alias), _) if alias.value == name.value => Some(&**expr),
            _ => None,
        });
        match (named.next(), named.next()) {
            _ if self.input.knows(std::slice::from_ref(name)) => Ok(key),
            (Some(_), Some(_)) => {
                fail(name.span, format!("the alias `{name}` is ambiguous; use a number"))
            }
            (found, _) => Ok(found.unwrap_or(key)),
        }
    }

    /// GROUPING and GROUPING_ID have a bit for each key that the row's set lacks, and GROUP_ID counts
    /// the equal sets before it.
    pub(super) fn grouping(
        &mut self,
        name: &str,
        arguments: &[&ast::Expr],
        span: Span,
    ) -> Result<Expr> {
        self.needs(Level::Aggregates, name, AFTER_GROUPING, span)?;
        let counts = if name == "GROUP_ID" { 0..=0 } else { 1..=62 };
        if self.found.grouping.sets.is_empty() || !counts.contains(&arguments.len()) {
            return fail(
                span,
                format!(
                    "{name} needs GROUP BY, and takes {} of its keys",
                    if name == "GROUP_ID" { "none" } else { "1 to 62" }
                ),
            );
        }
        let mut keys = Vec::new();
        for ast in arguments {
            let expr = self.bind(ast, Level::Clock)?;
            let Found { operands, grouping, .. } = &self.found;
            let Some(key) = grouping.keys.iter().find(|key| operands[**key] == expr) else {
                return fail(
                    position(ast),
                    format!("the arguments of {name} must be keys of GROUP BY"),
                );
            };
            keys.push(*key);
        }
        let sets = &self.found.grouping.sets;
        self.budget.spend(
            sets.iter().map(|set| 1 + set.len()).sum::<usize>() * (1 + keys.len()) / 16,
            span,
        )?;
        let mut seen = BTreeMap::new();
        let values: Vec<_> = (sets.iter())
            .map(|set| match name {
                "GROUP_ID" => {
                    let set = std::collections::BTreeSet::from_iter(set);
                    *seen.entry(set).and_modify(|count| *count += 1).or_insert(0)
                }
                _ => keys.iter().fold(0, |bits, key| 2 * bits + i64::from(!set.contains(key))),
            })
            .collect();
        if let [value] = values[..] {
            return Ok(integer(value, Type::BigInt));
        }
        let set = self.defer(Deferred::Set, &Type::Int, span)?;
        Ok(by_set(values.into_iter().map(Value::Int), Type::BigInt, set))
    }
}

/// Plans the aggregation, and rewrites what is evaluated after it to expressions over its output. The
/// columns of `link` become further keys.
pub(super) fn aggregate(
    plan: Plan,
    found: &mut Found,
    later: Vec<&mut Located>,
    link: &mut Link,
    names: &[Name],
    budget: &Budget,
) -> Result<Plan> {
    let Found { operands, grouping, deferred, over_operands, .. } = found;
    let carried: Vec<_> = link.inner.iter().map(|expr| intern(operands, expr.clone())).collect();
    if !carried.is_empty() && grouping.window.is_none() && grouping.sets.iter().any(Vec::is_empty) {
        let message = "the empty grouping set is not supported in a correlated subquery; \
            compute the total in a subquery without GROUP BY";
        return fail(Span::empty(), message);
    }
    for (inner, operand) in link.inner.iter_mut().zip(&carried) {
        *inner = column(intern(&mut grouping.keys, *operand), &inner.ty);
        grouping.sets.iter_mut().for_each(|set| set.push(*operand));
    }
    let mut plan = plan.project(operands.clone());
    let mut keys = grouping.keys.clone();
    let in_all = |key: &usize| grouping.sets.iter().all(|set| set.contains(key));
    if let Some((time, window, span)) = grouping.window {
        let is_session = matches!(window, Window::Session { .. });
        let partition = keys.iter().copied().filter(|key| is_session && in_all(key)).collect();
        let (input, time) = windowed(plan, time, span, budget)?;
        let bounds = input.columns.len();
        plan = input.then(Step::Windows { time, window, partition });
        keys.extend(bounds..plan.columns.len());
    }
    let grouped = grouping.window.map(|(time, window, _)| (&operands[time], window));
    let has_sets = grouping.sets.len() > 1;
    // The output has the keys, the number of the set if there are several, and the calls.
    let mut calls = Vec::new();
    let mut places = Places::new();
    for ((deferred, span), index) in deferred.iter().zip(DEFERRED..) {
        let place = match deferred {
            Deferred::Aggregate(call) => {
                keys.len() + usize::from(has_sets) + intern(&mut calls, call.clone())
            }
            Deferred::Set => keys.len(),
            Deferred::Bound(time, window, which) if grouped == Some((time, *window)) => {
                grouping.keys.len() + *which as usize
            }
            Deferred::Bound(..) => return fail(*span, "expected the same window in GROUP BY"),
            Deferred::Over(..) | Deferred::Attached { .. } => continue,
        };
        places.insert(index, place);
    }
    let by: Vec<_> = grouping.keys.iter().map(|key| &operands[*key]).collect();
    let regroup =
        |expr: &mut Expr, at: &dyn Fn(usize) -> Span| regroup(expr, at, &by, &places, names);
    for Located { expr, mentions } in later.into_iter().chain(over_operands) {
        // A constant key is NULL in the sets that lack it. Inside an expression, it is only a constant.
        if let Some(key) = by.iter().position(|key| has_sets && *key == expr) {
            *expr = column(key, &expr.ty);
            continue;
        }
        regroup(expr, &|index| mentions.get(&index).copied().unwrap_or(Span::empty()))?;
    }
    for (deferred, span) in deferred {
        if let Deferred::Attached { column: Attached::Join { on, .. }, early: false } = deferred {
            on.iter_mut().try_for_each(|expr| regroup(expr, &|_| *span))?;
        }
    }
    Ok(if has_sets { sets(plan, keys, calls, grouping) } else { plan.group(keys, calls) })
}

/// Gives the keys, the number of the set, and the calls.
fn sets(input: Plan, keys: Vec<usize>, calls: Vec<Call>, grouping: &Grouping) -> Plan {
    // A set without keys has a row even if the input has none.
    let is_total = |set: &[usize]| set.is_empty() && grouping.window.is_none();
    let (totals, others): (Vec<_>, Vec<_>) =
        (1..).zip(&grouping.sets).partition(|(_, set)| is_total(set));
    let mut parts = Vec::new();
    if !others.is_empty() {
        let width = input.columns.len();
        let numbers = Value::List(others.iter().map(|(number, _)| Value::Int(*number)).collect());
        let plan = input.clone().append(literal(numbers, Type::Array(Type::Int.into())));
        let plan = plan.then(Step::Unnest { column: width, outer: false, kept: true });
        let set_number = width + 1;
        let mut exprs = plan.identity();
        let mut masked = Vec::new();
        for (index, key) in keys.iter().enumerate() {
            let has = |set: &Vec<usize>| index >= grouping.keys.len() || set.contains(key);
            let mut expr = plan.column(*key);
            if !others.iter().all(|(_, set)| has(set)) {
                let flags = grouping.sets.iter().map(|set| Value::Bool(has(set)));
                let is_in = by_set(flags, Type::Boolean, plan.column(set_number));
                expr = call("IF", [is_in, expr, literal(Value::Null, Type::Null)]);
            }
            masked.push(intern(&mut exprs, expr));
        }
        masked.push(set_number);
        parts.push(plan.project(exprs).group(masked, calls.clone()));
    }
    for (number, _) in totals {
        let total = input.clone().group(Vec::new(), calls.clone());
        let nulls = keys.iter().map(|key| literal(Value::Null, input.columns[*key].ty.clone()));
        let exprs = nulls.chain([integer(number, Type::Int)]).chain(total.identity()).collect();
        parts.push(total.project(exprs));
    }
    if parts.len() == 1 { parts.remove(0) } else { Plan::node(Step::Union, parts) }
}

/// Rewrites an expression over the input of an aggregation to one over its output.
fn regroup(
    expr: &mut Expr,
    mention: &dyn Fn(usize) -> Span,
    keys: &[&Expr],
    places: &Places,
    names: &[Name],
) -> Result<()> {
    let mut ungrouped = None;
    expr.replace(&mut |part| {
        let key = keys.iter().position(|key| *key == part && part.reads().next().is_some());
        let place = key.or_else(|| places.get(&part.as_column()?).copied());
        if place.is_none() {
            ungrouped = ungrouped.or(part.as_column().filter(|n| *n < DEFERRED));
        }
        place.map(|place| column(place, &part.ty))
    });
    let Some(index) = ungrouped else { return Ok(()) };
    let name = names.get(index).map_or("PROCTIME()", |name| &name.column);
    fail(mention(index), format!("`{name}` must be in GROUP BY or inside an aggregate"))
}
