//! Plans MATCH_RECOGNIZE.
//!
//! A partial match keeps no rows. Each FIRST, LAST or aggregate becomes a register, which is updated
//! when a row is mapped to one of its variables. MEASURES is a projection of the registers.

use std::collections::{BTreeMap, BTreeSet};

use sqlparser::ast::{
    self, Function, FunctionArg, FunctionArgExpr, FunctionArguments, Ident, Spanned,
};
use sqlparser::tokenizer::Span;

use super::automaton::compile;
use super::calls::name_of;
use super::relation::{Budget, Name, Relation, check_width, timed, unknown};
use super::scope::{Scope, sort_key};
use crate::error::{Result, SqlError, fail};
use crate::expr::{self, AGGREGATES, Expr, ExprKind, position};
use crate::parse::pattern::{AfterMatch, Recognize};
use crate::plan::{Aggregation, Call, Fold, Pattern, Plan, Register, Skip, SortKey, Step};
use crate::rewrite::build::intern;
use crate::rewrite::scalar::{column, literal};
use crate::value::{Column, Type, Value};

/// The offset of FIRST, LAST and PREV, in rows.
const MAX_OFFSET: i64 = 1_000;

// Until all expressions are bound, these stand for the columns that follow those of the input.
const NUMBER: usize = 1 << 20;
const CLASSIFIER: usize = NUMBER + 1;
const LAGS: usize = 2 << 20;
const REGISTERS: usize = 3 << 20;
const DECIDED: usize = 4 << 20;
const CLOCK: usize = DECIDED + 1;

/// A pattern variable or a SUBSET. The one without a name has all rows of the match.
struct Variable {
    name: String,
    members: Vec<bool>,
}

/// Binds the expressions of MEASURES and DEFINE.
struct Navigator<'a> {
    input: &'a Relation,
    budget: &'a mut Budget,
    time: usize,
    /// The variables of the pattern, the one without a name, and the subsets.
    variables: Vec<Variable>,
    /// The index of the variable without a name, and so the number of variables in the pattern.
    universal: usize,
    /// The variable whose DEFINE is being bound.
    defining: Option<usize>,
    /// Inside the argument of FIRST, LAST, PREV or an aggregate: the variables that it has named.
    inside: Option<BTreeSet<usize>>,
    /// The argument and the offset of each PREV.
    lags: Vec<(Expr, usize)>,
    /// The variable, the argument and the fold of each register.
    registers: Vec<(usize, Expr, Fold)>,
}

pub(super) fn recognize(
    input: &Relation,
    syntax: &Recognize,
    budget: &mut Budget,
) -> Result<Relation> {
    let partition = syntax.partition.iter().map(|name| input.find(None, name));
    let partition = partition.collect::<Result<Vec<_>>>()?;
    let (time, order) = order(input, syntax)?;
    let within = syntax.within.as_ref().map(|ast| Scope::new(input, budget).interval(ast, 1));
    let within = within.transpose()?;
    let automaton = compile(&syntax.pattern, budget)?;
    let mut navigator = Navigator::new(input, budget, time, &automaton.variables, syntax)?;
    let definitions = navigator.definitions(syntax)?;
    let deciding = navigator.registers.len();
    let skip = navigator.skip(&syntax.skip)?;
    let measures = syntax.measures.iter().map(|(ast, _)| expr::bind(ast, &mut navigator));
    let measures = measures.collect::<Result<Vec<_>>>()?;
    let names = syntax.partition.iter().chain(syntax.measures.iter().map(|(_, name)| name));
    let names: Vec<_> = names.map(|name| Name::new(&name.value)).collect();
    check_width(names.len(), syntax.span)?;
    if names.is_empty() {
        return fail(syntax.span, "expected PARTITION BY or MEASURES in MATCH_RECOGNIZE");
    }
    let mut pattern = Pattern {
        time,
        partition,
        order,
        automaton,
        within,
        skip,
        exprs: definitions,
        lags: Vec::new(),
        registers: Vec::new(),
        deciding,
        outputs: Vec::new(),
        columns: Vec::new(),
    };
    let read = navigator.complete(&mut pattern);
    let span = position(&syntax.order[0].expr);
    let plan = timed(input.plan.clone(), time, "ORDER BY in MATCH_RECOGNIZE", span, budget)?;
    let plan = measured(plan.pick(read), pattern, measures);
    Ok(Relation { plan: plan.or_else(|message| fail(syntax.span, message))?, names })
}

/// The time attribute, and the sort keys after it.
fn order(input: &Relation, syntax: &Recognize) -> Result<(usize, Vec<SortKey>)> {
    let mut keys = Vec::new();
    for key in &syntax.order {
        let ast::Expr::Identifier(name) = &key.expr else {
            return fail(position(&key.expr), "expected the name of a column; use a subquery");
        };
        keys.push(sort_key(key, input.find(None, name)?));
    }
    let first = keys.remove(0);
    let span = position(&syntax.order[0].expr);
    if first.descending {
        let message = "expected the time attribute in ascending order";
        return Err(SqlError::needs_time_attribute(span, message));
    }
    Ok((first.column, keys))
}

/// The operator, and the projection that computes the partition and the measures from its output.
fn measured(
    input: Plan,
    mut pattern: Pattern,
    mut measures: Vec<Expr>,
) -> Result<Plan, &'static str> {
    let reads: BTreeSet<_> = measures.iter().flat_map(Expr::reads).collect();
    pattern.outputs = reads.range(REGISTERS..DECIDED).map(|n| n - REGISTERS).collect();
    let keys = pattern.partition.len();
    let decided = keys + pattern.outputs.len();
    let by_clock = input.roles()[pattern.time].is_clock();
    let mut plan = input.then(Step::Match(Box::new(pattern)));
    if reads.contains(&CLOCK) && !by_clock {
        if plan.waits_for_log_time() {
            return Err("MATCH_PROCTIME() would differ in a replay, because these rows wait for \
                log time or an idle timeout; use MATCH_ROWTIME()");
        }
        plan = plan.then(Step::LogTime);
    }
    for measure in &mut measures {
        measure.renumber(|n| match n {
            CLOCK => plan.columns.len() - 1,
            DECIDED => decided,
            _ => keys + reads.range(..n).count(),
        });
    }
    let exprs = (0..keys).map(|n| plan.column(n)).chain(measures).collect();
    Ok(plan.project(exprs))
}

impl<'a> Navigator<'a> {
    fn new(
        input: &'a Relation,
        budget: &'a mut Budget,
        time: usize,
        primary: &[String],
        syntax: &Recognize,
    ) -> Result<Self> {
        let universal = primary.len();
        check_width(universal + syntax.subsets.len(), syntax.span)?;
        let variables = primary.iter().cloned().chain([String::new()]).enumerate();
        let variables = variables.map(|(index, name)| {
            let members = (0..universal).map(|n| n == index || index == universal).collect();
            Variable { name, members }
        });
        let mut pattern = Self {
            input,
            budget,
            time,
            variables: variables.collect(),
            universal,
            defining: None,
            inside: None,
            lags: Vec::new(),
            registers: Vec::new(),
        };
        for (name, list) in &syntax.subsets {
            if pattern.variable(name).is_ok() {
                return fail(name.span, format!("the variable `{}` exists already", name.value));
            }
            let mut members = vec![false; universal];
            for member in list {
                members[find(&pattern.variables[..universal], member)?] = true;
            }
            pattern.variables.push(Variable { name: name.value.clone(), members });
        }
        Ok(pattern)
    }

    fn variable(&self, name: &Ident) -> Result<usize> {
        find(&self.variables, name)
    }

    /// The condition of each variable of the pattern.
    fn definitions(&mut self, syntax: &Recognize) -> Result<Vec<Expr>> {
        let mut conditions = vec![None; self.universal];
        for (name, ast) in &syntax.definitions {
            let variable = find(&self.variables[..self.universal], name)?;
            self.defining = Some(variable);
            let condition = expr::bind_as(ast, self, &Type::Boolean)?;
            self.defining = None;
            if !matches!(condition.ty, Type::Boolean | Type::Null) {
                let message = format!("expected a BOOLEAN condition, found {}", condition.ty);
                return fail(position(ast), message);
            } else if conditions[variable].replace(condition).is_some() {
                return fail(name.span, format!("DEFINE has `{}` twice", name.value));
            }
        }
        let always = || literal(Value::Bool(true), Type::Boolean);
        Ok(conditions.into_iter().map(|condition| condition.unwrap_or_else(always)).collect())
    }

    fn skip(&mut self, skip: &AfterMatch) -> Result<Skip> {
        let (name, fold) = match skip {
            AfterMatch::PastLastRow => return Ok(Skip::PastLastRow),
            AfterMatch::ToNextRow => return Ok(Skip::ToNextRow),
            AfterMatch::ToFirst(name) => (name, Fold::First(0)),
            AfterMatch::ToLast(name) => (name, Fold::Last(0)),
        };
        let register = (self.variable(name)?, column(NUMBER, &Type::BigInt), fold);
        Ok(Skip::ToRegister(intern(&mut self.registers, register)))
    }

    /// Moves the registers into the pattern, and numbers its columns. Returns those of the input.
    fn complete(self, pattern: &mut Pattern) -> Vec<usize> {
        let Pattern { time, partition, order, exprs, columns, .. } = pattern;
        exprs.extend(self.lags.iter().map(|(expr, _)| expr.clone()));
        exprs.extend(self.registers.iter().map(|(_, expr, _)| expr.clone()));
        let keys = order.iter_mut().map(|key| &mut key.column).chain(partition).chain([time]);
        let keys: Vec<_> = keys.collect();
        let mut read: BTreeSet<_> = exprs.iter().flat_map(Expr::reads).collect();
        read.extend(keys.iter().map(|key| **key));
        let read: Vec<_> = read.range(..NUMBER).copied().collect();
        let all = (read.iter().copied().chain([NUMBER, CLASSIFIER]))
            .chain(LAGS..LAGS + self.lags.len())
            .chain(REGISTERS..REGISTERS + self.registers.len());
        let places: BTreeMap<_, _> = all.zip(0..).collect();
        keys.into_iter().for_each(|key| *key = places[key]);
        exprs.iter_mut().for_each(|expr| expr.renumber(|n| places[&n]));

        columns.extend(read.iter().map(|n| self.input.plan.columns[*n].clone()));
        columns.push(Column { name: "ROW".into(), ty: Type::BigInt });
        columns.push(Column { name: "CLASSIFIER()".into(), ty: Type::String });
        for ((_, offset), argument) in self.lags.into_iter().zip(self.universal..) {
            let name = format!("PREV({}, {offset})", exprs[argument].label(columns));
            columns.push(Column { name, ty: exprs[argument].ty.clone() });
            pattern.lags.push((argument, offset));
        }
        let arguments = self.universal + pattern.lags.len()..;
        for ((variable, expr, fold), argument) in self.registers.into_iter().zip(arguments) {
            let Variable { name, members } = &self.variables[variable];
            let dot = if name.is_empty() { "" } else { "." };
            let of = format!("{name}{dot}{}", exprs[argument].label(columns));
            let name = match &fold {
                Fold::First(offset) => format!("FIRST({of}, {offset})"),
                Fold::Last(offset) => format!("LAST({of}, {offset})"),
                Fold::Aggregate(call) => call.label(&[Column { name: of, ty: Type::Null }]),
            };
            columns.push(Column { name, ty: type_of(&fold, &expr).clone() });
            pattern.registers.push(Register { members: members.clone(), argument, fold });
        }
        read
    }

    /// A value of the rows of a variable.
    fn fold(&mut self, variable: usize, expr: Expr, fold: Fold, span: Span) -> Result<Expr> {
        let Variable { members, .. } = &self.variables[variable];
        // The row that is being tested counts as mapped.
        if fold == Fold::Last(0) && self.defining.is_some_and(|defining| members[defining]) {
            return Ok(expr);
        }
        let ty = type_of(&fold, &expr).clone();
        let index = intern(&mut self.registers, (variable, expr, fold));
        check_width(index + 1, span).map(|()| column(REGISTERS + index, &ty))
    }

    /// A value of one row: of each inside an argument, and otherwise of the variable's last one.
    fn mention(&mut self, variable: usize, expr: Expr, span: Span) -> Result<Expr> {
        self.budget.copy(&expr, span)?;
        let Some(named) = &mut self.inside else {
            return self.fold(variable, expr, Fold::Last(0), span);
        };
        named.insert(variable);
        if named.len() > 1 {
            return fail(span, "expected the same pattern variable for all columns of an argument");
        }
        Ok(expr)
    }

    fn name(&mut self, path: &[Ident]) -> Result<Expr> {
        let is_column = self.input.names.iter().any(|name| name.column == path[0].value);
        let (variable, rest) = match self.variable(&path[0]) {
            Ok(variable) if path.len() > 1 => (variable, &path[1..]),
            Err(error) if path.len() > 1 && !is_column => return Err(error),
            _ => (self.universal, path),
        };
        self.mention(variable, self.input.resolve(rest)?, path[0].span)
    }

    /// An expression over one row, and the variable whose rows it is for.
    fn argument(&mut self, ast: &ast::Expr) -> Result<(usize, Expr)> {
        if self.inside.replace(BTreeSet::new()).is_some() {
            let message = "FIRST, LAST, PREV and aggregates cannot be nested, except for FIRST or \
                LAST directly in PREV";
            return fail(position(ast), message);
        }
        let expr = expr::bind(ast, self)?;
        Ok((
            self.inside.take().and_then(|mut inside| inside.pop_first()).unwrap_or(self.universal),
            expr,
        ))
    }

    /// The operand and the offset of FIRST, LAST or PREV.
    fn offset<'f>(&mut self, call: &'f Function, default: usize) -> Result<(&'f ast::Expr, usize)> {
        match arguments(call)?[..] {
            [Some(operand)] => Ok((operand, default)),
            [Some(operand), Some(ast)] => match expr::bind_as(ast, self, &Type::Int)? {
                Expr {
                    ty: Type::Int,
                    kind: ExprKind::Literal(Value::Int(rows @ 0..=MAX_OFFSET)),
                } => Ok((operand, rows as usize)),
                _ => fail(position(ast), format!("expected a constant from 0 to {MAX_OFFSET}")),
            },
            _ => fail(call.name.span(), format!("expected {}(value [, offset])", name_of(call))),
        }
    }

    /// The row that FIRST or LAST means, or else the last one.
    fn row(&mut self, ast: &ast::Expr) -> Result<(usize, Expr, Fold)> {
        let (operand, fold) = match ast {
            ast::Expr::Function(call) if name_of(call) == "FIRST" => {
                self.offset(call, 0).map(|(operand, offset)| (operand, Fold::First(offset)))?
            }
            ast::Expr::Function(call) if name_of(call) == "LAST" => {
                self.offset(call, 0).map(|(operand, offset)| (operand, Fold::Last(offset)))?
            }
            _ => (ast, Fold::Last(0)),
        };
        self.argument(operand).map(|(variable, expr)| (variable, expr, fold))
    }

    fn previous(&mut self, call: &Function, span: Span) -> Result<Expr> {
        let (operand, offset) = self.offset(call, 1)?;
        let (variable, mut expr, fold) = self.row(operand)?;
        if expr.reads().any(|n| n == CLASSIFIER) {
            return fail(span, "CLASSIFIER in PREV is not supported; use LAST(CLASSIFIER(), 1)");
        } else if offset > 0 {
            let ty = expr.ty.clone();
            expr = column(LAGS + intern(&mut self.lags, (expr, offset)), &ty);
        }
        self.fold(variable, expr, fold, span)
    }

    fn aggregate(&mut self, call: &Function, name: &str, span: Span) -> Result<Expr> {
        use Aggregation::{Array, Avg, Count, Max, Min, Spread, Sum};
        let function = match name {
            "COUNT" => Count,
            "SUM" => Sum,
            "AVG" => Avg,
            "MIN" => Min,
            "MAX" => Max,
            "ARRAY_AGG" => Array { nulls: true },
            "LISTAGG" => return self.joined(call, span),
            _ if name.starts_with("STDDEV") || name.starts_with("VAR") => {
                Spread { sample: !name.ends_with("POP"), root: name.starts_with("STDDEV") }
            }
            _ => {
                let instead = "use FIRST, LAST, or UNNEST of an ARRAY_AGG";
                return fail(
                    span,
                    format!("{name} in MATCH_RECOGNIZE is not supported; {instead}"),
                );
            }
        };
        let (variable, expr) = match arguments(call)?[..] {
            [Some(ast)] => self.argument(ast)?,
            [None] if function == Count => {
                let (all, expr) = self.argument(&ast::Expr::value(ast::Value::Boolean(true)))?;
                (starred(call).map_or(Ok(all), |name| self.variable(name))?, expr)
            }
            _ => return fail(span, format!("expected {name}(value)")),
        };
        let ty = match (function, &expr.ty) {
            (Count, _) => Type::BigInt,
            (Array { .. }, _) => typed(Expr::call("ARRAY", vec![expr.clone()]), span)?.ty,
            (Min | Max, ty) if !ty.is_nested() => ty.clone(),
            (Sum, Type::Decimal(_, scale)) => Type::Decimal(38, *scale),
            (_, Type::Decimal(_, scale)) => Type::Decimal(38, (*scale).max(6)),
            (_, ty) if ty.is_number() => ty.clone(),
            (_, ty) => return fail(span, format!("{name} does not take {ty}")),
        };
        self.fold(variable, expr, Fold::Aggregate(Call::new(function, Some(0), ty)), span)
    }

    /// LISTAGG.
    fn joined(&mut self, call: &Function, span: Span) -> Result<Expr> {
        let (ast, separator) = match arguments(call)?[..] {
            [Some(ast)] => (ast, literal(Value::String(",".into()), Type::String)),
            [Some(ast), Some(separator)] => (ast, expr::bind(separator, self)?),
            _ => return fail(span, "expected LISTAGG(value [, separator])"),
        };
        let (variable, expr) = self.argument(ast)?;
        let ty = Type::Array(Type::String.into());
        let fold = Fold::Aggregate(Call::new(Aggregation::Array { nulls: false }, Some(0), ty));
        let texts = self.fold(variable, typed(expr.cast(&Type::String), span)?, fold, span)?;
        typed(Expr::call("ARRAY_JOIN", vec![texts, separator]), span)
    }

    fn classifier(&mut self, call: &Function, span: Span) -> Result<Expr> {
        let variable = match arguments(call)?[..] {
            [] => self.universal,
            [Some(ast::Expr::Identifier(name))] => self.variable(name)?,
            _ => return fail(span, "expected CLASSIFIER([variable])"),
        };
        self.mention(variable, column(CLASSIFIER, &Type::String), span)
    }

    /// MATCH_ROWTIME or MATCH_PROCTIME, which is the column `which`.
    fn match_time(&self, call: &Function, which: usize, span: Span) -> Result<Expr> {
        let name = name_of(call);
        if self.defining.is_some() || self.inside.is_some() {
            return fail(span, format!("{name} is allowed only in MEASURES, outside of arguments"));
        }
        match arguments(call)?[..] {
            [] => {}
            [Some(ast::Expr::Identifier(time))]
                if which == DECIDED && self.input.find(None, time)? == self.time => {}
            _ => return fail(span, format!("expected {name}()")),
        }
        Ok(column(which, &Type::Timestamp))
    }

    /// None for a scalar function.
    fn function(&mut self, ast: &ast::Expr, call: &Function) -> Result<Option<Expr>> {
        let span = call.name.span();
        let refuse = |what, instead| fail(span, format!("{what} is not supported; {instead}"));
        Ok(Some(match name_of(call).as_str() {
            _ if call.over.is_some() => refuse("OVER in MATCH_RECOGNIZE", "use PREV or LAST"),
            "FIRST" | "LAST" => {
                let (variable, expr, fold) = self.row(ast)?;
                self.fold(variable, expr, fold, span)
            }
            "PREV" => self.previous(call, span),
            name if AGGREGATES.contains(&name) => self.aggregate(call, name, span),
            "CLASSIFIER" => self.classifier(call, span),
            "MATCH_ROWTIME" => self.match_time(call, DECIDED, span),
            "MATCH_PROCTIME" => self.match_time(call, CLOCK, span),
            "PROCTIME" | "NOW" | "CURRENT_TIMESTAMP" => {
                refuse("a clock in MATCH_RECOGNIZE", "use MATCH_PROCTIME()")
            }
            "NEXT" => refuse("NEXT", "add a variable for the next row to the pattern"),
            "MATCH_NUMBER" => refuse("MATCH_NUMBER", "use ROW_NUMBER by MATCH_ROWTIME()"),
            _ => return Ok(None),
        }?))
    }
}

impl expr::Scope for Navigator<'_> {
    fn parameters(&self) -> &expr::Parameters {
        &self.budget.parameters
    }

    fn resolve(&mut self, ast: &ast::Expr) -> Result<Option<Expr>> {
        self.budget.spend(expr::cost(ast, &self.budget.parameters), Span::empty())?;
        match ast {
            ast::Expr::Identifier(name) => self.name(std::slice::from_ref(name)).map(Some),
            ast::Expr::CompoundIdentifier(path) => self.name(path).map(Some),
            ast::Expr::Function(call) => self.function(ast, call),
            // With one row for a match, RUNNING and FINAL are the same.
            ast::Expr::Prefixed { prefix, value } if matches!(**value, ast::Expr::Function(_)) => {
                if self.defining.is_some() && prefix.value.eq_ignore_ascii_case("FINAL") {
                    return fail(prefix.span, "FINAL is allowed only in MEASURES");
                }
                self.resolve(value)
            }
            _ => Ok(None),
        }
    }
}

fn find(variables: &[Variable], name: &Ident) -> Result<usize> {
    let names = || variables.iter().map(|variable| variable.name.as_str());
    match names().position(|other| other == name.value) {
        Some(index) => Ok(index),
        None => unknown("pattern variable", name, names().filter(|other| !other.is_empty())),
    }
}

const fn type_of<'a>(fold: &'a Fold, argument: &'a Expr) -> &'a Type {
    if let Fold::Aggregate(call) = fold { &call.ty } else { &argument.ty }
}

fn typed(outcome: Result<Expr, String>, span: Span) -> Result<Expr> {
    outcome.or_else(|message| fail(span, message))
}

/// The variable of `COUNT(A.*)`.
fn starred(call: &Function) -> Option<&Ident> {
    let FunctionArguments::List(list) = &call.args else { return None };
    match &list.args[..] {
        [FunctionArg::Unnamed(FunctionArgExpr::QualifiedWildcard(name))] if name.0.len() == 1 => {
            name.0[0].as_ident()
        }
        _ => None,
    }
}

/// The arguments of a call; None stands for `*` or `A.*`.
fn arguments(call: &Function) -> Result<Vec<Option<&ast::Expr>>> {
    let refusal = |what: &str| {
        let message = format!("in MATCH_RECOGNIZE, {} does not support {what}", name_of(call));
        SqlError::at(call.name.span(), message)
    };
    let FunctionArguments::List(list) = &call.args else { return Err(refusal("these arguments")) };
    if list.duplicate_treatment == Some(ast::DuplicateTreatment::Distinct) {
        return Err(refusal("DISTINCT"));
    } else if call.filter.is_some() {
        return Err(refusal("FILTER; use CASE in the argument"));
    } else if call.null_treatment.is_some() || list.clauses.len() + call.within_group.len() > 0 {
        return Err(refusal("further clauses"));
    }
    let arguments = list.args.iter().map(|argument| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Ok(Some(expr)),
        FunctionArg::Unnamed(FunctionArgExpr::Wildcard) => Ok(None),
        _ if starred(call).is_some() => Ok(None),
        other => Err(refusal(&format!("`{other}`; name a column"))),
    });
    arguments.collect()
}
