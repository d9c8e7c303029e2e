//! From the parser's tree to a typed expression.
//!
//! Every form of syntax is reduced to a name with operands. The functions that recurse have small
//! frames, and no subtree is printed or cloned, because the parser's tree can be very deep.

use sqlparser::ast::{
    self, AccessExpr, BinaryOperator, CastKind, CeilFloorKind, DateTimeField, Expr as Ast,
    FunctionArg, FunctionArgExpr, FunctionArguments, InTarget, JsonKeyUniqueness, Spanned,
    Subscript, TrimWhereField, UnaryOperator,
};
use sqlparser::tokenizer::Span;

use super::convert::{adopt, cast};
use super::functions::{instead, signatures};
use super::literals;
use super::parameters::Parameters;
use super::times::Unit;
use super::tree::{Expr, ExprKind, default_types, literal, text_literal};
use super::types::Length;
use crate::error::{SqlError, suggest};
use crate::value::{Type, Value};

/// The most levels of an expression; `a + b + c` has three.
pub(super) const MAX_DEPTH: usize = 128;

/// BETWEEN becomes two comparisons if its operand, which is then copied, has at most so many nodes.
const MAX_COPIED_NODES: usize = 8;

/// The longest CHAR or BINARY of a CAST.
const MAX_PADDED_LENGTH: u64 = 65_535;

/// What the surrounding query knows.
pub(crate) trait Scope {
    /// Asked first for every node. Answers for names (also `a.b.c`), aggregates, OVER, PROCTIME(), grouped expressions.
    fn resolve(&mut self, ast: &Ast) -> Result<Option<Expr>, SqlError>;

    /// The values of the statement's placeholders.
    fn parameters(&self) -> &Parameters {
        Parameters::NONE
    }
}

/// Types an expression, inserts casts and folds constants.
pub(crate) fn bind(ast: &Ast, scope: &mut dyn Scope) -> Result<Expr, SqlError> {
    let mut expr = bind_at(ast, scope, 1)?;
    default_types(&mut expr);
    Ok(expr)
}

/// As [`bind`]. If the expression is a parameter without a type, it gets one that fits `context`.
pub(crate) fn bind_as(ast: &Ast, scope: &mut dyn Scope, context: &Type) -> Result<Expr, SqlError> {
    let mut expr = bind_at(ast, scope, 1)?;
    adopt(&mut expr, context).map_err(|message| SqlError::at(position(ast), message))?;
    default_types(&mut expr);
    Ok(expr)
}

/// The time and memory that binding this node takes, in ordinary nodes.
pub(crate) fn cost(ast: &Ast, parameters: &Parameters) -> usize {
    const PATTERN: usize = 4000;
    let call = match ast {
        Ast::Value(_) => return 1 + parameters.text_bytes(ast) / 64,
        Ast::Function(call) => call,
        Ast::SimilarTo { .. } => return PATTERN,
        _ => return 1,
    };
    match name_of(call).as_str() {
        name if name.starts_with("REGEXP") || name == "SIMILAR TO" => PATTERN,
        "STR_TO_MAP" => 2 * PATTERN,
        // Folding can build a megabyte from short arguments.
        "REPEAT" | "LPAD" | "RPAD" | "REPLACE" | "CONCAT_WS" | "ARRAY_JOIN" | "PRINTF" => 100,
        _ => 1,
    }
}

fn name_of(call: &ast::Function) -> String {
    call.name.to_string().replace('`', "").to_uppercase()
}

fn bind_at(ast: &Ast, scope: &mut dyn Scope, depth: usize) -> Result<Expr, SqlError> {
    let here = |message: String| SqlError::at(position(ast), message);
    if depth > MAX_DEPTH {
        return Err(here(format!("the expression is nested more than {MAX_DEPTH} levels deep")));
    } else if let Some(expr) = scope.resolve(ast)? {
        return Ok(expr);
    } else if let Some(expr) = scope.parameters().of(ast) {
        return Ok(expr.clone());
    } else if let Ast::CompoundFieldAccess { root, access_chain } = ast {
        return access(root, access_chain, scope, depth + access_chain.len());
    }
    let Form { action, operands } = form(ast, scope.parameters()).map_err(here)?;
    let mut arguments = Vec::with_capacity(operands.len());
    for operand in operands {
        arguments.push(match operand {
            Operand::Syntax(ast) => bind_at(ast, scope, depth + 1)?,
            Operand::Bound(expr) => expr,
        });
    }
    action.apply(arguments).map_err(here)
}

/// The first name or literal of an expression. Unlike `Spanned::span`, this does not recurse.
pub(crate) fn position(mut ast: &Ast) -> Span {
    loop {
        ast = match ast {
            Ast::Identifier(_)
            | Ast::CompoundIdentifier(_)
            | Ast::Value(_)
            | Ast::TypedString(_) => return ast.span(),
            Ast::Function(function) => return function.name.span(),
            Ast::Case { case_token, .. } => return case_token.0.span,
            Ast::Subquery(query) | Ast::Exists { subquery: query, .. } => {
                return query
                    .body
                    .as_select()
                    .map_or(Span::empty(), |select| select.select_token.0.span);
            }
            Ast::Interval(interval) => &interval.value,
            Ast::Tuple(items) if !items.is_empty() => &items[0],
            Ast::BinaryOp { left: expr, .. }
            | Ast::AnyOp { left: expr, .. }
            | Ast::AllOp { left: expr, .. }
            | Ast::CompoundFieldAccess { root: expr, .. }
            | Ast::AtTimeZone { timestamp: expr, .. }
            | Ast::UnaryOp { expr, .. }
            | Ast::Cast { expr, .. }
            | Ast::In { expr, .. }
            | Ast::Like { expr, .. }
            | Ast::ILike { expr, .. }
            | Ast::RLike { expr, .. }
            | Ast::SimilarTo { expr, .. }
            | Ast::Collate { expr, .. }
            | Ast::IsJson { expr, .. }
            | Ast::Convert { expr, .. }
            | Ast::Floor { expr, .. }
            | Ast::Ceil { expr, .. }
            | Ast::Trim { expr, .. } => expr,
            _ => {
                let mut operands =
                    form(ast, Parameters::NONE).into_iter().flat_map(|form| form.operands);
                match operands.find(|operand| matches!(operand, Operand::Syntax(_))) {
                    Some(Operand::Syntax(first)) => first,
                    _ => return Span::empty(),
                }
            }
        };
    }
}

/// Such as `o.items[1].name`, of which the scope resolves `o.items`.
fn access(
    root: &Ast,
    mut chain: &[AccessExpr],
    scope: &mut dyn Scope,
    depth: usize,
) -> Result<Expr, SqlError> {
    let mut names = Vec::new();
    if let Ast::Identifier(first) = root {
        names.push(first.clone());
        while let [AccessExpr::Dot(Ast::Identifier(name)), rest @ ..] = chain {
            names.push(name.clone());
            chain = rest;
        }
    }
    let start = if names.len() > 1 { &Ast::CompoundIdentifier(names) } else { root };
    let mut expr = bind_at(start, scope, depth)?;
    for step in chain {
        expr = match step {
            AccessExpr::Dot(Ast::Identifier(name)) => member(expr, name)?,
            AccessExpr::Subscript(Subscript::Index { index }) => {
                Expr::call("[]", vec![expr, bind_at(index, scope, depth)?])
                    .map_err(|message| SqlError::at(position(index), message))?
            }
            _ => return Err(SqlError::at(position(root), "expected .field or [index] after this")),
        };
    }
    Ok(expr)
}

fn member(expr: Expr, name: &ast::Ident) -> Result<Expr, SqlError> {
    let fields = if let Type::Row(fields) = &expr.ty { &**fields } else { &[] };
    let Some(index) = fields.iter().position(|field| field.name == name.value) else {
        let hint = suggest(&name.value, fields.iter().map(|field| field.name.as_str()));
        return Err(SqlError::at(
            name.span,
            format!("{} has no field `{}`{hint}", expr.ty, name.value),
        ));
    };
    Ok(expr.field(index))
}

/// One node of the parser's tree.
struct Form<'a> {
    action: Action,
    operands: Vec<Operand<'a>>,
}

enum Operand<'a> {
    Syntax(&'a Ast),
    Bound(Expr),
}

enum Action {
    /// The value is that of the only operand.
    Pass,
    Call {
        name: String,
        negated: bool,
    },
    Cast {
        to: Type,
        lenient: bool,
        length: Option<Length>,
    },
}

impl Action {
    fn apply(self, mut arguments: Vec<Expr>) -> Result<Expr, String> {
        match self {
            Self::Pass => Ok(arguments.remove(0)),
            Self::Cast { to, lenient, length } => {
                default_types(&mut arguments[0]);
                let expr = cast(arguments.remove(0), &to, lenient)?;
                length.into_iter().try_fold(expr, resize)
            }
            Self::Call { name, negated } => {
                let expr = if name == "BETWEEN"
                    && arguments.len() == 3
                    && nodes(&arguments[0]) <= MAX_COPIED_NODES
                {
                    let lower = Expr::call(">=", vec![arguments[0].clone(), arguments.remove(1)])?;
                    Expr::call("AND", vec![lower, Expr::call("<=", arguments)?])?
                } else if name == "ILIKE" {
                    let lower = arguments.into_iter().map(|expr| Expr::call("LOWER", vec![expr]));
                    Expr::call("LIKE", lower.collect::<Result<_, _>>()?)?
                } else {
                    Expr::call(&name, arguments)?
                };
                if negated { Expr::call("NOT", vec![expr]) } else { Ok(expr) }
            }
        }
    }
}

/// Cuts or pads the result of a CAST.
fn resize(expr: Expr, Length { most, pads }: Length) -> Result<Expr, String> {
    let length = literals::integer(most.try_into().unwrap_or(i64::MAX));
    match &expr.ty {
        Type::Array(element) if !element.is_nested() => {
            Err("CAST applies no length to elements; use a type such as ARRAY<STRING>".into())
        }
        ty if ty.is_nested() => Ok(expr),
        _ if !pads => Expr::call("LEFT", vec![expr, length]),
        _ if most > MAX_PADDED_LENGTH => {
            Err(format!("CAST pads to a length of at most {MAX_PADDED_LENGTH}; use RPAD"))
        }
        ty => {
            let filler = Value::String(if *ty == Type::Bytes { "\0" } else { " " }.into());
            let filler = literal(ty.clone(), filler);
            Expr::call("RPAD", vec![expr, length, filler])
        }
    }
}

fn nodes(expr: &Expr) -> usize {
    let ExprKind::Call(_, arguments) = &expr.kind else { return 1 };
    1 + arguments.iter().map(nodes).sum::<usize>()
}

impl<'a> Form<'a> {
    fn bound(expr: Expr) -> Self {
        Self { action: Action::Pass, operands: vec![Operand::Bound(expr)] }
    }

    fn call(name: &str, operands: &[&'a Ast]) -> Self {
        let action = Action::Call { name: name.into(), negated: false };
        Self { action, operands: Vec::new() }.and(operands.iter().copied())
    }

    fn and(mut self, operands: impl IntoIterator<Item = &'a Ast>) -> Self {
        self.operands.extend(operands.into_iter().map(Operand::Syntax));
        self
    }

    fn with(mut self, expr: Expr) -> Self {
        self.operands.push(Operand::Bound(expr));
        self
    }

    fn with_unit(self, unit: &impl ToString) -> Self {
        self.with(text_literal(&unit.to_string().to_uppercase()))
    }

    fn negated(mut self, value: bool) -> Self {
        if let Action::Call { negated, .. } = &mut self.action {
            *negated = value;
        }
        self
    }
}

fn form<'a>(ast: &'a Ast, parameters: &Parameters) -> Result<Form<'a>, String> {
    Ok(match ast {
        Ast::Value(value) => Form::bound(literals::value(&value.value)?),
        Ast::TypedString(typed) => Form::bound(literals::typed(typed)?),
        Ast::Interval(interval) => match literals::interval(
            interval,
            parameters.text_of(&interval.value),
        )? {
            Unit::Millis(span) => Form::bound(literal(Type::Interval, Value::Int(span))),
            Unit::Months(_) => return Err(
                "months and years have no fixed length, and can only be added to a time; use DAY"
                    .into(),
            ),
        },
        Ast::Nested(inner) => Form { action: Action::Pass, operands: vec![Operand::Syntax(inner)] },
        Ast::UnaryOp { op, expr } => unary(op, expr)?,
        Ast::BinaryOp { left, op, right } => binary(left, op, right, parameters)?,
        Ast::IsNull(a) => Form::call("IS NULL", &[a]),
        Ast::IsNotNull(a) => Form::call("IS NOT NULL", &[a]),
        Ast::IsTrue(a) => Form::call("IS TRUE", &[a]),
        Ast::IsNotTrue(a) => Form::call("IS TRUE", &[a]).negated(true),
        Ast::IsFalse(a) => Form::call("IS FALSE", &[a]),
        Ast::IsNotFalse(a) => Form::call("IS FALSE", &[a]).negated(true),
        Ast::IsUnknown(a) => Form::call("IS UNKNOWN", &[a]),
        Ast::IsNotUnknown(a) => Form::call("IS UNKNOWN", &[a]).negated(true),
        Ast::IsDistinctFrom(a, b) => Form::call("IS DISTINCT FROM", &[a, b]),
        Ast::IsNotDistinctFrom(a, b) => Form::call("IS DISTINCT FROM", &[a, b]).negated(true),
        Ast::Between { expr, negated, low, high } => {
            Form::call("BETWEEN", &[expr, low, high]).negated(*negated)
        }
        Ast::In { expr, target: InTarget::List(list), negated, global: false } => {
            Form::call("IN", &[expr]).and(list).negated(*negated)
        }
        Ast::Like { negated, any: false, expr, pattern, escape_char } => {
            Form::call("LIKE", &[expr, pattern]).and(escape_char.as_deref()).negated(*negated)
        }
        Ast::ILike { negated, any: false, expr, pattern, escape_char } => {
            Form::call("ILIKE", &[expr, pattern]).and(escape_char.as_deref()).negated(*negated)
        }
        Ast::SimilarTo { negated, expr, pattern, escape_char } => {
            Form::call("SIMILAR TO", &[expr, pattern]).and(escape_char.as_deref()).negated(*negated)
        }
        Ast::IsJson {
            expr,
            kind,
            unique_keys: None | Some(JsonKeyUniqueness::WithoutUniqueKeys),
            negated,
        } => {
            let kind = kind.as_ref().map_or("VALUE".into(), ToString::to_string);
            Form::call("IS JSON", &[expr]).with_unit(&kind).negated(*negated)
        }
        Ast::Case { operand, conditions, else_result, .. } => {
            let branches = conditions.iter().flat_map(|when| {
                alternatives(&when.condition).into_iter().flat_map(|value| [value, &when.result])
            });
            let case = Form::call("CASE", &[]).and(operand.as_deref()).and(branches);
            match else_result {
                Some(otherwise) => case.and([&**otherwise]),
                None => case.with(literal(Type::Null, Value::Null)),
            }
        }
        Ast::Array(array) => Form::call("ARRAY", &[]).and(&array.elem),
        Ast::Tuple(fields) => Form::call("ROW", &[]).and(fields),
        Ast::Function(call) => function(call)?,
        _ => keyword_function(ast)?,
    })
}

/// The values of `WHEN 1, 2`.
fn alternatives(when: &Ast) -> Vec<&Ast> {
    match when {
        Ast::Function(call @ ast::Function { args: FunctionArguments::List(list), .. })
            if call.name.to_string() == "WHEN" =>
        {
            list.args.iter().filter_map(unnamed).collect()
        }
        _ => vec![when],
    }
}

const fn unnamed(argument: &FunctionArg) -> Option<&Ast> {
    if let FunctionArg::Unnamed(FunctionArgExpr::Expr(ast)) = argument { Some(ast) } else { None }
}

/// The functions that have keywords between their arguments.
fn keyword_function(ast: &Ast) -> Result<Form<'_>, String> {
    Ok(match ast {
        Ast::Cast {
            kind: kind @ (CastKind::Cast | CastKind::TryCast),
            expr,
            data_type,
            format: None,
        } => {
            let (to, length) = literals::data_type(data_type)?;
            let action = Action::Cast { to, lenient: *kind == CastKind::TryCast, length };
            Form { action, operands: vec![Operand::Syntax(expr)] }
        }
        Ast::Extract { field, expr, syntax: _ } => {
            Form::call("EXTRACT", &[]).with_unit(field).and([&**expr])
        }
        Ast::Floor { expr, field: CeilFloorKind::DateTimeField(unit) }
        | Ast::Ceil { expr, field: CeilFloorKind::DateTimeField(unit) } => {
            let call =
                Form::call(if matches!(ast, Ast::Ceil { .. }) { "CEIL" } else { "FLOOR" }, &[expr]);
            if *unit == DateTimeField::NoDateTime { call } else { call.with_unit(unit) }
        }
        Ast::AtTimeZone { timestamp, time_zone } => {
            Form::call("CONVERT_TZ", &[timestamp]).with(text_literal("UTC")).and([&**time_zone])
        }
        Ast::Substring { expr, substring_from, substring_for, .. } => {
            let call = match substring_from {
                Some(start) => Form::call("SUBSTRING", &[expr, start]),
                None => Form::call("SUBSTRING", &[expr]).with(literals::integer(1)),
            };
            call.and(substring_for.as_deref())
        }
        Ast::Overlay { expr, overlay_what, overlay_from, overlay_for } => {
            Form::call("OVERLAY", &[expr, overlay_what, overlay_from]).and(overlay_for.as_deref())
        }
        Ast::Trim { trim_where, trim_what, expr, trim_characters } => {
            let name = match trim_where {
                Some(TrimWhereField::Leading) => "LTRIM",
                Some(TrimWhereField::Trailing) => "RTRIM",
                Some(TrimWhereField::Both) | None => "TRIM",
            };
            Form::call(name, &[expr])
                .and(trim_what.as_deref())
                .and(trim_characters.iter().flatten())
        }
        _ => return Err(unsupported(ast).into()),
    })
}

fn unsupported(ast: &Ast) -> &'static str {
    match ast {
        Ast::Identifier(_) | Ast::CompoundIdentifier(_) => "expected a constant, found a name",
        Ast::Subquery(_) | Ast::Exists { .. } | Ast::In { target: InTarget::Subquery(_), .. } => {
            "a subquery in an expression is not supported; use a join"
        }
        Ast::AnyOp { .. } | Ast::AllOp { .. } => {
            "ANY and ALL take a subquery; for an array, use ARRAY_CONTAINS(array, x)"
        }
        Ast::RLike { .. } => "this operator is not supported; use REGEXP(text, pattern)",
        Ast::Cast { .. } | Ast::Convert { .. } => {
            "this conversion is not supported; use CAST(value AS type)"
        }
        Ast::Floor { .. } | Ast::Ceil { .. } => {
            "a number of places is not supported here; use ROUND or TRUNCATE"
        }
        _ => "this kind of expression is not supported; see docs/reference/sql-functions.md",
    }
}

fn unary<'a>(op: &UnaryOperator, operand: &'a Ast) -> Result<Form<'a>, String> {
    // The lowest integer of a type has no positive counterpart.
    if let (UnaryOperator::Minus, Ast::Value(value)) = (op, operand)
        && let ast::Value::Number(text, false) = &value.value
    {
        return literals::number(&format!("-{text}")).map(Form::bound);
    }
    match op {
        UnaryOperator::Not => Ok(Form::call("NOT", &[operand])),
        UnaryOperator::Minus | UnaryOperator::Plus => {
            Ok(Form::call(&format!("unary {op}"), &[operand]))
        }
        _ => Err(format!("the operator {op} is not supported")),
    }
}

fn binary<'a>(
    left: &'a Ast,
    op: &BinaryOperator,
    right: &'a Ast,
    parameters: &Parameters,
) -> Result<Form<'a>, String> {
    use BinaryOperator::{
        And, Divide, Eq, Gt, GtEq, Lt, LtEq, Minus, Modulo, Multiply, NotEq, Or, Plus, StringConcat,
    };
    if let (time, Plus | Minus, Ast::Interval(interval)) | (Ast::Interval(interval), Plus, time) =
        (left, op, right)
        && let Ok(Unit::Months(months)) =
            literals::interval(interval, parameters.text_of(&interval.value))
    {
        let months = literals::integer(if *op == Minus { -months } else { months });
        return Ok(Form::call("TIMESTAMPADD", &[]).with_unit(&"MONTH").with(months).and([time]));
    }
    match op {
        BinaryOperator::Overlaps => match (left, right) {
            (Ast::Tuple(a), Ast::Tuple(b)) if a.len() == 2 && b.len() == 2 => {
                Ok(Form::call("OVERLAPS", &[]).and(a).and(b))
            }
            _ => Err("expected (start, end) OVERLAPS (start, end)".into()),
        },
        And | Or | Eq | NotEq | Lt | LtEq | Gt | GtEq | Plus | Minus | Multiply | Divide
        | Modulo | StringConcat => Ok(Form::call(&op.to_string(), &[left, right])),
        _ => {
            let hint = instead(&op.to_string()).map(|other| format!("; use {other}"));
            Err(format!("the operator {op} is not supported{}", hint.unwrap_or_default()))
        }
    }
}

fn function(call: &ast::Function) -> Result<Form<'_>, String> {
    let ast::Function {
        name: _,
        uses_odbc_syntax: _,
        parameters,
        args,
        within_group,
        filter,
        null_treatment,
        over,
    } = call;
    let name = name_of(call);
    // An error in an argument, such as a column that is not grouped, would hide this one.
    if let Some(other) = instead(&name) {
        return Err(format!("unknown function `{name}`; use {other}"));
    }
    let (arguments, distinct, clauses) = match args {
        FunctionArguments::None => (&[][..], false, false),
        FunctionArguments::List(list) => {
            (&*list.args, list.duplicate_treatment.is_some(), !list.clauses.is_empty())
        }
        FunctionArguments::Subquery(_) => return Err(format!("{name} does not take a subquery")),
    };
    let modifiers = [
        (distinct, "DISTINCT or ALL"),
        (clauses, "a clause after its arguments"),
        (!matches!(parameters, FunctionArguments::None), "two lists of arguments"),
        (!within_group.is_empty(), "WITHIN GROUP"),
        (filter.is_some(), "FILTER"),
        (null_treatment.is_some(), "IGNORE NULLS or RESPECT NULLS"),
        (over.is_some(), "OVER"),
    ];
    let mut form = Form::call(&name, &[]);
    if signatures().all(|(known, _)| known != name) {
        // The unknown name is reported, rather than an error in its arguments.
        return Ok(form);
    } else if let Some((_, modifier)) = modifiers.iter().find(|(present, _)| *present) {
        return Err(format!("{name} does not take {modifier}"));
    }
    let has_unit = signatures().any(|row| row.0 == name && row.1.starts_with("unit"));
    for argument in arguments {
        let Some(argument) = unnamed(argument) else {
            return Err(format!("{name} does not take * or named arguments"));
        };
        form = match argument {
            Ast::Identifier(unit) if has_unit && form.operands.is_empty() => {
                form.with_unit(&unit.value)
            }
            _ => form.and([argument]),
        };
    }
    Ok(form)
}
