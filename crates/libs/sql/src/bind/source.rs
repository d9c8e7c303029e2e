//! Checks CREATE SOURCE, and describes its columns.

use std::sync::Arc;

use sqlparser::ast::{self, Ident};

use super::calls::is_proctime;
use super::relation::{Budget, Name, Relation, check_width, unknown};
use super::scope::{Level, Scope};
use crate::error::{Result, fail};
use crate::explain::duration;
use crate::expr::{Expr, position};
use crate::parse::statement::{Content, Schema};
use crate::plan::{Plan, Step};
use crate::rewrite::scalar::{MAX_DURATION, column};
use crate::source::{
    Binary, FORMATS, Field, Format, METADATA, Origin, Selection, Source, WatermarkRule,
};
use crate::value::{Column, Type};

/// `offered` is the metadata to add as implicit columns.
pub(super) fn source(
    name: &Ident,
    schema: &Schema,
    selection: &Selection,
    offered: &[(&str, Origin)],
    budget: &mut Budget,
) -> Result<Relation> {
    check_width(schema.columns.len(), name.span)?;
    let Declared { mut fields, formulas } = declared_columns(schema)?;
    let mut row = Relation::unit();
    row.plan.columns.extend(fields.iter().map(|field| field.column.clone()));
    row.names.extend(fields.iter().map(|field| Name::new(&field.column.name)));
    let first_implicit = fields.len();
    for &(name, origin) in offered {
        if schema.columns.iter().all(|(other, _)| other.value != name) {
            let column = Column { name: name.into(), ty: origin.ty() };
            row.plan.columns.push(column.clone());
            row.names.push(Name { hidden: true, implicit: true, ..Name::new(name) });
            fields.push(Field { is_implicit: true, ..Field::new(column, origin) });
        }
    }
    let implicit = first_implicit..fields.len();
    let format = format(schema)?;
    let is_primary = !schema.primary_key.is_empty();
    let event_key = fields.len();
    if format == Format::Changes && !is_primary {
        let column = Column { name: "EVENT_KEY()".into(), ty: Type::String };
        add_hidden(&mut row, &mut fields, column, Origin::Key(Binary::Utf8));
    }
    let mut scope = Scope::new(&row, budget);
    // In a computed column, the current time is the record time: a hidden field that is added below
    // if an expression reads it.
    scope.now = Some(column(fields.len(), &Type::Timestamp));
    let computed = formulas.iter().map(|(name, ast)| {
        let expr = scope.bind(ast, Level::Columns)?;
        let ty = widened(schema, name, &expr.ty);
        expr.cast(&ty).or_else(|message| fail(name.span, message))
    });
    let computed = computed.collect::<Result<Vec<_>>>()?;
    if computed.iter().flat_map(Expr::reads).any(|n| n == fields.len()) {
        let column = Column { name: "CURRENT_TIMESTAMP".into(), ty: Type::Timestamp };
        add_hidden(&mut row, &mut fields, column, Origin::RecordTime);
    }
    for ((name, _), expr) in formulas.iter().zip(&computed) {
        row.plan.columns.push(Column { name: name.value.clone(), ty: expr.ty.clone() });
        row.names.push(Name::new(&name.value));
    }
    let rule = schema.watermark.as_ref().map(|(name, ast)| watermark(&row, name, ast, budget));
    let mut source = Source {
        name: name.value.clone(),
        selection: selection.clone(),
        format,
        fields,
        computed,
        watermark: rule.transpose()?,
        skip_invalid: false,
        primary_key: schema
            .primary_key
            .iter()
            .map(|key| row.find(None, key))
            .collect::<Result<_>>()?,
        lateness: 0,
    };
    for (key, value) in &schema.options {
        set(&mut source, key, value)?;
    }
    let declared = schema.columns.iter().map(|(name, _)| row.find(None, name));
    let declared = declared.chain(implicit.map(Ok)).collect::<Result<Vec<_>>>()?;
    let names = declared.iter().map(|index| row.names[*index].clone()).collect();
    let is_content =
        |at: &usize| format == Format::Changes && source.fields[*at].origin == Origin::Data;
    let content = (0..source.fields.len()).filter(is_content).collect();
    let key = if is_primary { source.primary_key.clone() } else { vec![event_key] };
    row.plan.step = Step::Scan { source: Arc::new(source), used: vec![true; row.names.len()] };
    if format != Format::Json {
        row.plan = row.plan.then(Step::Upsert { key, is_primary, content });
    }
    Ok(Relation { plan: row.plan.pick(declared), names })
}

/// The columns that a schema declares.
struct Declared<'a> {
    /// The columns that are read from an event.
    fields: Vec<Field>,
    /// The name and the expression of each computed column.
    formulas: Vec<(&'a Ident, &'a ast::Expr)>,
}

fn declared_columns(schema: &Schema) -> Result<Declared<'_>> {
    let mut fields = Vec::new();
    let mut formulas = Vec::new();
    for (index, (name, content)) in schema.columns.iter().enumerate() {
        if schema.columns[..index].iter().any(|(other, _)| other.value == name.value) {
            return fail(name.span, format!("the column `{}` is declared twice", name.value));
        }
        let (ty, origin, not_null) = match content {
            Content::Field { ty, metadata: None, not_null } => (ty, Origin::Data, *not_null),
            Content::Field { ty, metadata: Some(key), not_null } => {
                (ty, origin(key, ty)?, *not_null)
            }
            Content::Computed(ast) if is_proctime(ast) => {
                (&Type::Timestamp, Origin::RecordTime, false)
            }
            Content::Computed(ast) => {
                formulas.push((name, &**ast));
                continue;
            }
        };
        let column = Column { name: name.value.clone(), ty: widened(schema, name, ty) };
        fields.push(Field { not_null, ..Field::new(column, origin) });
    }
    Ok(Declared { fields, formulas })
}

/// The type of a column. As in Flink, every time attribute has three places.
fn widened(schema: &Schema, name: &Ident, ty: &Type) -> Type {
    match &schema.watermark {
        Some((time, _)) if time.value == name.value && ty.is_millis() => Type::Timestamp,
        _ => ty.clone(),
    }
}

/// Adds a field that the plan needs and the schema does not declare.
fn add_hidden(row: &mut Relation, fields: &mut Vec<Field>, column: Column, origin: Origin) {
    row.plan.columns.push(column.clone());
    row.names.push(Name { hidden: true, ..Name::new(&column.name) });
    fields.push(Field::new(column, origin));
}

fn format(schema: &Schema) -> Result<Format> {
    let Some((_, value)) = schema.options.iter().find(|(key, _)| key.value == "format") else {
        return Ok(Format::Json);
    };
    let Some((name, format)) = FORMATS.into_iter().find(|(name, _)| *name == value.value) else {
        return unknown("format", value, FORMATS.map(|(name, _)| name));
    };
    let is_computed = |key: &&Ident| {
        let mut columns = schema.columns.iter();
        columns.any(|(name, of)| name.value == key.value && matches!(of, Content::Computed(_)))
    };
    match (format, schema.primary_key.iter().find(is_computed)) {
        (Format::Upsert | Format::Debezium, _) if schema.primary_key.is_empty() => fail(
            value.span,
            format!(
                "the format '{name}' replaces rows by their key; add PRIMARY KEY (column, ...)"
            ),
        ),
        (Format::Json, _) | (_, None) => Ok(format),
        (_, Some(Ident { value: column, span, .. })) => fail(
            *span,
            format!("a deletion cannot compute the key `{column}`; use columns with a type"),
        ),
    }
}

fn origin(key: &Ident, declared: &Type) -> Result<Origin> {
    let Some((name, origin)) = METADATA.into_iter().find(|(name, _)| *name == key.value) else {
        return unknown("metadata", key, METADATA.map(|(name, _)| name));
    };
    let ty = match origin {
        Origin::Time | Origin::RecordTime if matches!(declared, Type::TimestampOf(_)) => {
            declared.clone()
        }
        _ => origin.ty(),
    };
    if ty != *declared {
        return fail(key.span, format!("expected the type {ty} for `{name}`, found {declared}"));
    }
    Ok(origin)
}

fn watermark(
    row: &Relation,
    name: &Ident,
    ast: &ast::Expr,
    budget: &mut Budget,
) -> Result<WatermarkRule> {
    let column = row.find(None, name)?;
    let ty = &row.plan.columns[column].ty;
    if let Type::TimestampOf(4..) = ty {
        let instead = format!("add a column such as `millis AS CAST({name} AS TIMESTAMP(3))`");
        return fail(name.span, format!("a watermark has milliseconds, found {ty}; {instead}"));
    } else if *ty != Type::Timestamp {
        return fail(
            name.span,
            format!("expected a TIMESTAMP column for the watermark, found {ty}"),
        );
    }
    match Scope::new(row, budget).bind(ast, Level::Columns)?.as_shifted() {
        Some((read, shift @ ..=0)) if read == column => {
            Ok(WatermarkRule { column, delay: -shift, idle_timeout: None })
        }
        _ => fail(position(ast), format!("expected {name}, or {name} minus a constant interval")),
    }
}

fn set(source: &mut Source, key: &Ident, value: &Ident) -> Result<()> {
    match (key.value.as_str(), &mut source.watermark) {
        ("types", _) => {
            source.selection.types =
                value.value.split(',').map(|name| name.trim().into()).collect();
            if source.selection.types.iter().any(String::is_empty) {
                return fail(value.span, "expected event types with commas between them");
            }
        }
        ("format", _) => {}
        ("on-error", _) => match value.value.as_str() {
            choice @ ("skip" | "fail") => source.skip_invalid = choice == "skip",
            _ => return unknown("value", value, ["skip", "fail"]),
        },
        ("allowed-lateness" | "idle-timeout", None) => {
            return fail(key.span, format!("the option '{key}' needs a WATERMARK"));
        }
        ("allowed-lateness", _) => source.lateness = millis(value)?,
        ("idle-timeout", Some(rule)) => {
            rule.idle_timeout = Some(millis(value)?).filter(|ms| *ms > 0)
        }
        _ => {
            return unknown(
                "option",
                key,
                ["types", "format", "on-error", "allowed-lateness", "idle-timeout"],
            );
        }
    }
    Ok(())
}

/// A duration as Flink's options write it.
fn millis(text: &Ident) -> Result<i64> {
    let number = text.value.trim_end_matches(char::is_alphabetic);
    let unit = match &text.value[number.len()..] {
        "ms" | "millisecond" | "milliseconds" => Some(1),
        "s" | "sec" | "second" | "seconds" => Some(1000),
        "m" | "min" | "minute" | "minutes" => Some(60_000),
        "h" | "hour" | "hours" => Some(3_600_000),
        "d" | "day" | "days" => Some(86_400_000),
        _ => None,
    };
    match unit.and_then(|unit| number.trim().parse::<i64>().ok()?.checked_mul(unit)) {
        Some(millis @ 0..=MAX_DURATION) => Ok(millis),
        _ => fail(text.span, "expected a duration in ms, s, min, h or d, such as '10 s'"),
    }
}

/// What DESCRIBE shows beside each column.
pub(super) fn remarks(plan: &Plan) -> Vec<String> {
    let (scan, exprs) = match &plan.step {
        Step::Project(exprs) => (&plan.inputs[0], exprs.clone()),
        _ => (plan, plan.identity()),
    };
    let scan = if matches!(scan.step, Step::Upsert { .. }) { &scan.inputs[0] } else { scan };
    (exprs.iter().zip(plan.roles()))
        .map(|(expr, role)| match (&scan.step, expr.as_column()) {
            _ if role.is_clock() => "PROCTIME()".into(),
            (Step::Scan { source, .. }, Some(index)) => declared(source, &scan.columns, index),
            _ if role.is_time() => "time attribute".into(),
            _ => String::new(),
        })
        .collect()
}

fn declared(source: &Source, columns: &[Column], index: usize) -> String {
    let mut parts = Vec::new();
    if let Some(field) = source.fields.get(index) {
        let metadata = METADATA.iter().find(|(_, origin)| *origin == field.origin);
        parts.extend(field.not_null.then(|| "NOT NULL".into()));
        parts.extend(metadata.map(|(name, _)| format!("METADATA FROM '{name}'")));
    } else {
        parts.push(format!("AS {}", source.computed[index - source.fields.len()].show(columns)));
    }
    parts.extend(source.primary_key.contains(&index).then(|| "PRIMARY KEY".into()));
    let rule = source.watermark.filter(|rule| rule.column == index);
    parts.extend(rule.map(|rule| format!("WATERMARK with a delay of {}", duration(rule.delay))));
    parts.join(", ")
}
