//! Checks the calls of aggregates, with or without OVER.
//!
//! Those that make a text are a scalar function of ARRAY_AGG, so that the engine has few kinds of state.

use std::collections::{BTreeMap, BTreeSet};

use sqlparser::ast::{
    self, DuplicateTreatment, Function, FunctionArgumentClause, FunctionArguments, NullTreatment,
    OrderByExpr,
};
use sqlparser::tokenizer::Span;

use super::calls::{AFTER_GROUPING, operands};
use super::relation::constant;
use super::scope::{Attached, DEFERRED, Deferred, INNER, Level, Located, OUTER, Scope, sort_key};
use crate::error::{Result, fail};
use crate::expr::{Expr, ExprKind, exact_digits};
use crate::plan::{Aggregation, Call, OverCall, SortKey};
use crate::rewrite::scalar::{all_of, call, integer, literal};
use crate::value::{MapKind, Type, Value};

/// The least scale of an average or a variance of a DECIMAL.
const AVERAGE_PLACES: u8 = 6;

/// One call while it is checked.
struct Caller<'s, 'a> {
    scope: &'s mut Scope<'a>,
    ast: &'s Function,
    name: &'s str,
    span: Span,
    /// All columns that its parts name, for an error about GROUP BY.
    mentions: BTreeMap<usize, Span>,
    distinct: bool,
    /// True for RESPECT NULLS, false for IGNORE NULLS. A function that supports the clause clears
    /// the field, so a value that is left is an error.
    nulls: Option<bool>,
    conditions: Vec<Expr>,
    order: Vec<(&'s OrderByExpr, Expr)>,
    /// Whether a percentile counts from the greatest value.
    descending: bool,
}

impl Scope<'_> {
    pub(super) fn aggregate(&mut self, ast: &Function, name: &str, span: Span) -> Result<Expr> {
        let FunctionArguments::List(list) = &ast.args else {
            return fail(span, format!("expected arguments after {name}"));
        };
        let mut caller = Caller {
            scope: self,
            ast,
            name,
            span,
            mentions: BTreeMap::new(),
            distinct: list.duplicate_treatment == Some(DuplicateTreatment::Distinct),
            nulls: ast.null_treatment.map(|nulls| nulls == NullTreatment::RespectNulls),
            conditions: Vec::new(),
            order: Vec::new(),
            descending: false,
        };
        let mut order = &ast.within_group;
        for clause in &list.clauses {
            match clause {
                FunctionArgumentClause::IgnoreOrRespectNulls(nulls) => {
                    caller.nulls = Some(*nulls == NullTreatment::RespectNulls);
                }
                FunctionArgumentClause::OrderBy(keys) if order.is_empty() => order = keys,
                other => return fail(span, format!("{name} does not support {other}")),
            }
        }
        for key in order {
            let expr = caller.bind(&key.expr)?;
            caller.order.push((key, expr));
        }
        if let Some(filter) = caller.scope.condition(ast.filter.as_deref(), caller.level())? {
            caller.mentions.extend(filter.mentions);
            caller.conditions.push(filter.expr);
        }
        let arguments = operands(ast)?.into_iter().map(|operand| caller.bind(operand));
        let arguments = arguments.collect::<Result<Vec<_>>>()?;
        if ast.over.is_none() && caller.is_outer(&arguments) {
            let message = format!(
                "{name} of only the enclosing query's columns is not supported in a subquery; \
                compute it in a subquery in FROM, and use its alias"
            );
            return fail(span, message);
        }
        let clauses = format!("{AFTER_GROUPING}, outside of other aggregates");
        caller.scope.needs(Level::Aggregates, name, &clauses, span)?;
        let result = caller.check(arguments, !list.args.is_empty())?;
        if caller.nulls.is_some() {
            return fail(span, format!("{name} does not support IGNORE NULLS or RESPECT NULLS"));
        }
        Ok(result)
    }
}

impl Caller<'_, '_> {
    const fn level(&self) -> Level {
        if self.ast.over.is_some() { Level::Aggregates } else { Level::Clock }
    }

    /// Whether the standard computes it in an enclosing query (SQL:2016 part 2, 6.9).
    fn is_outer(&self, arguments: &[Expr]) -> bool {
        let parts =
            arguments.iter().chain(&self.conditions).chain(self.order.iter().map(|key| &key.1));
        let mut columns: BTreeSet<_> = parts.flat_map(Expr::reads).collect();
        // A subquery stands for the columns that it reads, which include only earlier subqueries.
        for (index, (deferred, _)) in self.scope.found.deferred.iter().enumerate().rev() {
            if columns.remove(&(DEFERRED + index))
                && let Deferred::Attached { column: Attached::Join { on, .. }, .. } = deferred
            {
                columns.extend(
                    on.iter().flat_map(Expr::reads).filter(|n| !(INNER..OUTER).contains(n)),
                );
            }
        }
        columns.first().is_some_and(|column| *column >= OUTER)
    }

    fn bind(&mut self, ast: &ast::Expr) -> Result<Expr> {
        let Located { expr, mentions } = self.scope.located(ast, self.level())?;
        self.mentions.extend(mentions);
        Ok(expr)
    }

    fn typed<T>(&self, outcome: Result<T, String>) -> Result<T> {
        outcome.or_else(|message| fail(self.span, format!("in {}: {message}", self.name)))
    }

    fn check(&mut self, mut arguments: Vec<Expr>, has_any: bool) -> Result<Expr> {
        use Aggregation::{Avg, Count, First, Last, Max, Min, Spread, Sum};
        let name = self.name;
        let span = self.span;
        if name == "COUNT" && arguments.len() > 1 {
            self.conditions
                .extend(arguments.iter().map(|argument| call("IS NOT NULL", [argument.clone()])));
            arguments = vec![self.typed(Expr::call("ROW", arguments))?];
        }
        match (name, &arguments[..]) {
            // COUNT(*): the star is written, but is no operand.
            ("COUNT", []) if has_any => self.emit(Count, None, Type::BigInt),
            // COUNT(1) is COUNT(*).
            ("COUNT", [a]) if !self.distinct && a.as_integer().is_some() => {
                self.emit(Count, None, Type::BigInt)
            }
            ("COUNT", [a]) => self.emit(Count, Some(a), Type::BigInt),
            ("MIN" | "MAX", [a]) if a.ty.is_nested() => {
                fail(span, format!("{name} takes a scalar, found {}", a.ty))
            }
            ("MIN" | "MAX", [a]) => {
                self.distinct = false;
                self.emit(if name == "MIN" { Min } else { Max }, Some(a), a.ty.clone())
            }
            ("SUM", [a]) => self.emit(Sum, Some(a), self.widened(a, 0)?),
            ("AVG", [a]) => self.emit(Avg, Some(a), self.widened(a, AVERAGE_PLACES)?),
            (
                "STDDEV" | "STDDEV_POP" | "STDDEV_SAMP" | "VARIANCE" | "VAR_POP" | "VAR_SAMP",
                [a],
            ) => {
                let function =
                    Spread { sample: !name.ends_with("POP"), root: name.starts_with("STDDEV") };
                self.emit(function, Some(a), self.widened(a, AVERAGE_PLACES)?)
            }
            ("MEDIAN", [a]) => {
                self.percentiles(a, &literal(Value::Double(0.5), Type::Double), None)
            }
            ("PERCENTILE", [a, fraction]) => self.percentiles(a, fraction, None),
            ("PERCENTILE", [a, fraction, frequency]) => {
                self.percentiles(a, fraction, Some(frequency))
            }
            ("PERCENTILE_CONT" | "PERCENTILE_DISC", [fraction]) if self.order.len() == 1 => {
                let (key, value) = self.order.remove(0);
                self.descending = sort_key(key, 0).descending;
                self.percentiles(&value, fraction, None)
            }
            ("FIRST_VALUE" | "LAST_VALUE", [a]) if !self.distinct => {
                let nulls = self.nulls.take().unwrap_or(false);
                self.emit(
                    if name == "FIRST_VALUE" { First { nulls } } else { Last { nulls } },
                    Some(a),
                    a.ty.clone(),
                )
            }
            ("ARRAY_AGG", [a]) => {
                let nulls = self.nulls.take().unwrap_or(true);
                self.array(a, nulls)
            }
            ("LISTAGG" | "STRING_AGG", [a, rest @ ..]) if rest.len() < 2 => {
                self.joined_text(a, rest.first())
            }
            ("COLLECT", [a]) => self.multiset(a),
            ("JSON_ARRAYAGG", [a, is_json, nulls]) => self.json_array(a, is_json, nulls),
            ("JSON_OBJECTAGG", [key, value, is_json, nulls])
                if key.ty == Type::String && !self.distinct =>
            {
                self.json_object(key, value, is_json, nulls)
            }
            _ => fail(span, format!("expected {name}{}", usage(name))),
        }
    }

    fn joined_text(&mut self, value: &Expr, separator: Option<&Expr>) -> Result<Expr> {
        let separator = separator.cloned().unwrap_or_else(|| text(","));
        let separator = literal(constant(separator, &Type::String, self.span)?, Type::String);
        let texts = self.array(&self.typed(value.clone().cast(&Type::String))?, false)?;
        Ok(call("ARRAY_JOIN", [texts, separator]))
    }

    fn multiset(&mut self, value: &Expr) -> Result<Expr> {
        let mut ty = self.typed(Expr::call("MAP", vec![value.clone(), integer(1, Type::Int)]))?.ty;
        if let Type::Map(_, kind) = &mut ty {
            *kind = MapKind::Multiset;
        }
        let empty = literal(Value::List([].into()), ty.clone());
        Ok(call("COALESCE", [self.emit(Aggregation::Collect, Some(value), ty)?, empty]))
    }

    fn json_array(&mut self, value: &Expr, is_json: &Expr, nulls: &Expr) -> Result<Expr> {
        let array = self.array(value, is_true(nulls))?;
        let json = self.typed(Expr::call("JSON_STRING", vec![array, is_json.clone()]))?;
        Ok(call("COALESCE", [json, text("[]")]))
    }

    fn json_object(
        &mut self,
        key: &Expr,
        value: &Expr,
        is_json: &Expr,
        nulls: &Expr,
    ) -> Result<Expr> {
        if !is_true(nulls) {
            self.conditions.push(call("IS NOT NULL", [value.clone()]));
        }
        let arrays = vec![self.array(key, true)?, self.array(value, true)?];
        let map = self.typed(Expr::call("MAP_FROM_ARRAYS", arrays))?;
        let json = self.typed(Expr::call("JSON_STRING", vec![map, is_json.clone()]))?;
        Ok(call("COALESCE", [json, text("{}")]))
    }

    /// The type of a sum of this number, with at least so many places if it is a DECIMAL.
    fn widened(&self, number: &Expr, places: u8) -> Result<Type> {
        match &number.ty {
            Type::Decimal(_, scale) => Ok(Type::Decimal(38, places.max(*scale))),
            ty if ty.is_number() => Ok(ty.clone()),
            ty => fail(self.span, format!("{} takes a number, found {ty}", self.name)),
        }
    }

    fn array(&mut self, element: &Expr, nulls: bool) -> Result<Expr> {
        let ty = self.typed(Expr::call("ARRAY", vec![element.clone()]))?.ty;
        self.emit(Aggregation::Array { nulls }, Some(element), ty)
    }

    /// One percentile, or an array of them for an array of fractions.
    fn percentiles(
        &mut self,
        value: &Expr,
        fractions: &Expr,
        frequency: Option<&Expr>,
    ) -> Result<Expr> {
        let discrete = self.name == "PERCENTILE_DISC";
        let mut value = value.clone();
        if !discrete {
            // The call only checks that the value is a number.
            self.widened(&value, 0)?;
            value = self.typed(value.cast(&Type::Double))?;
        }
        let frequency = match frequency {
            Some(count) if !matches!(exact_digits(&count.ty), Some((_, 0))) => {
                return fail(
                    self.span,
                    format!("expected an integer as the frequency, found {}", count.ty),
                );
            }
            Some(count) => Some(self.operand(self.typed(count.clone().cast(&Type::Int))?)?),
            None => None,
        };
        let is_array = matches!(fractions.ty, Type::Array(_));
        let ty = if is_array { Type::Array(Type::Double.into()) } else { Type::Double };
        let fractions = constant(fractions.clone(), &ty, self.span)?;
        let mut results = Vec::new();
        for fraction in if let Value::List(all) = &fractions {
            &all[..]
        } else {
            std::slice::from_ref(&fractions)
        } {
            let &Value::Double(fraction @ 0.0..=1.0) = fraction else {
                return fail(self.span, "expected a fraction from 0 to 1");
            };
            let call = self.call(
                Aggregation::Percentile { fraction, discrete, descending: self.descending },
                Some(&value),
                value.ty.clone(),
            )?;
            results.push(self.defer(Call { frequency, ..call })?);
        }
        match results.first().cloned() {
            Some(first) if !is_array => Ok(first),
            // Without values, the result is NULL rather than an array of NULL.
            Some(first) => {
                let array = self.typed(Expr::call("ARRAY", results))?;
                Ok(call("IF", [call("IS NULL", [first]), literal(Value::Null, Type::Null), array]))
            }
            None => fail(self.span, "expected at least one fraction"),
        }
    }

    fn operand(&mut self, expr: Expr) -> Result<usize> {
        match self.ast.over {
            Some(_) => self
                .scope
                .over_operand(Located { expr, mentions: self.mentions.clone() }, self.span),
            None => self.scope.operand(expr, self.span),
        }
    }

    fn call(&mut self, function: Aggregation, argument: Option<&Expr>, ty: Type) -> Result<Call> {
        if !self.order.is_empty() && !function.is_ordered() {
            return fail(self.span, format!("{} does not support ORDER BY", self.name));
        }
        let argument = argument.map(|expr| self.operand(expr.clone())).transpose()?;
        let filter = all_of(self.conditions.clone()).map(|expr| self.operand(expr)).transpose()?;
        let order = self
            .order
            .clone()
            .into_iter()
            .map(|(key, expr)| Ok(sort_key(key, self.operand(expr)?)));
        let order = order.collect::<Result<Vec<SortKey>>>()?;
        Ok(Call { distinct: self.distinct, filter, order, ..Call::new(function, argument, ty) })
    }

    fn defer(&mut self, call: Call) -> Result<Expr> {
        let ty = call.ty.clone();
        match &self.ast.over {
            Some(window) => {
                self.scope.defer_over(window, OverCall::Aggregate(call), &ty, self.span)
            }
            None => self.scope.defer(Deferred::Aggregate(call), &ty, self.span),
        }
    }

    fn emit(&mut self, function: Aggregation, argument: Option<&Expr>, ty: Type) -> Result<Expr> {
        let call = self.call(function, argument, ty)?;
        self.defer(call)
    }
}

/// The arguments that an aggregate function takes, for an error message.
fn usage(name: &str) -> &'static str {
    match name {
        "COUNT" => "(*) or COUNT([DISTINCT] value, ..)",
        "PERCENTILE" => "(number, fraction [, frequency])",
        "PERCENTILE_CONT" | "PERCENTILE_DISC" => "(fraction) WITHIN GROUP (ORDER BY value)",
        "LISTAGG" | "STRING_AGG" => "(value [, separator])",
        "JSON_OBJECTAGG" => "(KEY string VALUE value)",
        _ => "(value)",
    }
}

fn text(text: &str) -> Expr {
    literal(Value::String(text.into()), Type::String)
}

fn is_true(flag: &Expr) -> bool {
    flag.kind == ExprKind::Literal(Value::Bool(true))
}
