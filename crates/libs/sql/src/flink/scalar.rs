//! Names, types and expressions in Flink's spelling, with the list of functions that have equal values there.

use crate::expr::{Expr, ExprKind};
use crate::rewrite::scalar::integer;
use crate::value::{Type, Value};

/// A part of a query that Flink lacks, or would compute differently.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot translate {construct} for Flink: {reason}")]
pub struct Untranslatable {
    /// The part of the query.
    pub construct: String,
    /// What differs, with an alternative if there is one.
    pub reason: &'static str,
}

pub(super) type Result<T> = std::result::Result<T, Untranslatable>;

pub(super) fn refuse<T>(construct: impl Into<String>, reason: &'static str) -> Result<T> {
    Err(Untranslatable { construct: construct.into(), reason })
}

/// These have the same values for all arguments that `difference` accepts.
const FUNCTIONS: &str = "AND,OR,NOT,IS NULL,IS NOT NULL,IS TRUE,IS FALSE,\
    IS DISTINCT FROM,=,<>,<,<=,>,>=,BETWEEN,IN,CASE,IF,COALESCE,IFNULL,NULLIF,GREATEST,LEAST,\
    +,-,*,/,%,MOD,unary -,ABS,FLOOR,CEIL,ROUND,||,CONCAT,CHAR_LENGTH,UPPER,LOWER,TRIM,SUBSTRING,\
    STARTSWITH,ENDSWITH,LIKE,YEAR,MONTH,DAYOFMONTH,HOUR,MINUTE,SECOND,TO_TIMESTAMP_LTZ,CAST,\
    .,[],CARDINALITY";

pub(super) fn name(text: &str) -> String {
    format!("`{}`", text.replace('`', "``"))
}

pub(super) fn string(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

pub(super) fn is_nested(ty: &Type) -> bool {
    ty.is_nested()
}

/// The type of a column.
pub(super) fn column_type(ty: &Type) -> Result<String> {
    let inner = |ty: &Type| match ty {
        Type::Timestamp => refuse(
            "a TIMESTAMP inside an ARRAY or ROW",
            "Flink reads and writes it in another format; declare it as a STRING",
        ),
        _ => column_type(ty),
    };
    Ok(match ty {
        Type::Null | Type::Interval => {
            return refuse(format!("a value of the type {ty}"), "Flink cannot store it; use CAST");
        }
        Type::Map(..) => {
            return refuse(format!("the type {ty}"), "Flink orders and reads its keys differently");
        }
        Type::TinyInt
        | Type::SmallInt
        | Type::Float
        | Type::Bytes
        | Type::Time(_)
        | Type::TimestampOf(_) => {
            return refuse(
                format!("the type {ty}"),
                "it is not known to give the same values; use INT, DOUBLE, STRING or TIMESTAMP(3)",
            );
        }
        Type::Array(element) => format!("ARRAY<{}>", inner(element)?),
        Type::Row(fields) => {
            let fields = fields
                .iter()
                .map(|field| Ok(format!("{} {}", name(&field.name), inner(&field.ty)?)));
            format!("ROW<{}>", fields.collect::<Result<Vec<_>>>()?.join(", "))
        }
        _ => ty.to_string(),
    })
}

/// Flink needs a precision for a number of more than two digits.
pub(super) fn interval(millis: i64) -> String {
    let text = integer(millis, Type::Interval).show(&[]);
    let number = text.split(['\'', '.']).nth(1).unwrap_or_default();
    match number.trim_start_matches('-').len() {
        ..=2 => text,
        digits if text.ends_with("SECOND") => format!("{text}({digits}, 3)"),
        digits => format!("{text}({digits})"),
    }
}

/// An expression over columns with this SQL.
pub(super) fn expression(expr: &Expr, columns: &[String]) -> Result<String> {
    let (function, operands) = match &expr.kind {
        ExprKind::Column(index) => return Ok(columns[*index].clone()),
        ExprKind::Literal(value) => return literal(expr, value),
        ExprKind::Call(function, operands) => (function.name(), operands),
    };
    if let Some(reason) = difference(function, operands, &expr.ty) {
        let types: Vec<_> = operands.iter().map(|operand| operand.ty.to_string()).collect();
        let result = if function == "CAST" { format!(" to {}", expr.ty) } else { String::new() };
        return refuse(format!("{function} of ({}){result}", types.join(", ")), reason);
    }
    // A bare string is a CHAR, which Flink pads if it becomes the result.
    let is_test = expr.ty == Type::Boolean && !matches!(function, "CASE" | "IF");
    let shown = operands.iter().map(|operand| match text(operand) {
        Some(text) if is_test => Ok(string(text)),
        _ => expression(operand, columns),
    });
    let shown = shown.collect::<Result<Vec<_>>>()?;
    let word = || operands.last().and_then(text).unwrap_or_default();
    let call = match (function, &shown[..]) {
        ("CAST", [a]) => return Ok(format!("CAST({a} AS {})", expr.ty)),
        (".", [a, _]) => return Ok(format!("{a}.{}", name(word()))),
        ("[]", [a, index]) => return Ok(format!("{a}[{index}]")),
        ("NOT" | "unary -", [a]) => format!("({} {a})", function.trim_start_matches("unary ")),
        ("IN", [a, list @ ..]) => format!("({a} IN ({}))", list.join(", ")),
        ("BETWEEN", [a, low, high]) => format!("({a} BETWEEN {low} AND {high})"),
        ("FLOOR", [a, _]) => format!("FLOOR({a} TO {})", word()),
        ("IFNULL", _) => format!("COALESCE({})", shown.join(", ")),
        ("CASE" | "IF", [start @ .., otherwise]) => {
            let (operand, branches) = start.as_rchunks();
            let equals = operand.first().map_or_else(String::new, |expr| format!("{expr} = "));
            let branches =
                branches.iter().map(|[when, then]| format!("WHEN {equals}{when} THEN {then}"));
            format!("CASE {} ELSE {otherwise} END", branches.collect::<Vec<_>>().join(" "))
        }
        (_, [a]) if function.starts_with("IS ") => format!("({a} {function})"),
        ("AND" | "OR" | "LIKE" | "IS DISTINCT FROM", [a, b]) => format!("({a} {function} {b})"),
        (_, [a, b]) if !function.starts_with(char::is_alphabetic) => {
            format!("({a} {function} {b})")
        }
        _ => format!("{function}({})", shown.join(", ")),
    };
    // The type decides the scale of later results, and Flink derives another one for these.
    let is_cast = matches!(expr.ty, Type::Decimal(..)) || function == "TO_TIMESTAMP_LTZ";
    Ok(if is_cast { format!("CAST({call} AS {})", expr.ty) } else { call })
}

fn text(expr: &Expr) -> Option<&str> {
    if let ExprKind::Literal(Value::String(text)) = &expr.kind { Some(text) } else { None }
}

fn literal(expr: &Expr, value: &Value) -> Result<String> {
    Ok(match (value, &expr.ty) {
        (Value::Int(millis), Type::Interval) => interval(*millis),
        (Value::List(_), Type::Map(..) | Type::Row(_)) => {
            return refuse("a MAP or ROW constant", "Flink derives another type; use its parts");
        }
        (Value::List(_), _) => {
            return refuse("an ARRAY constant", "Flink derives another type; use IN or CASE");
        }
        (Value::Bool(_), _) | (Value::Int(_), Type::Int | Type::Date | Type::Timestamp) => {
            expr.show(&[])
        }
        (_, ty) => format!("CAST({} AS {})", expr.show(&[]), column_type(ty)?),
    })
}

/// Why a call may have another value in Flink.
fn difference(function: &str, operands: &[Expr], ty: &Type) -> Option<&'static str> {
    use Type::{BigInt, Boolean, Date, Decimal, Double, Int, Interval, Timestamp};
    let has = |ty: &Type| operands.iter().any(|operand| operand.ty == *ty);
    let is_whole = |ty: &Type| matches!(ty, Int | BigInt);
    let is_exact = |ty: &Type| matches!(ty, Int | BigInt | Decimal(..));
    let is_known =
        |operand: &Expr| matches!(&operand.kind, ExprKind::Literal(value) if *value != Value::Null);
    let at_least =
        |least| operands[1..].iter().all(|expr| expr.ty == Int && expr.as_integer() >= Some(least));
    let (same, reason) = match (function, operands) {
        _ if !FUNCTIONS.split(',').any(|known| known == function) => (
            false,
            "it is not among the functions that are known to give the same values; see docs/guides/flink.md",
        ),
        ("[]", _) => (at_least(1), "the index must be a constant"),
        ("." | "CARDINALITY" | "IS NULL" | "IS NOT NULL", _) => return None,
        _ if operands.iter().any(|operand| is_nested(&operand.ty)) => {
            (false, "Flink has other rules for an ARRAY or ROW; use its parts")
        }
        _ if has(&Date) && has(&Timestamp) => (false, "Flink does not mix these types; use CAST"),
        ("CAST", [a]) => (
            match (&a.ty, ty) {
                (Date | Timestamp, Date | Timestamp)
                | (Boolean | Date | Timestamp, Type::String) => true,
                (from, to) => {
                    is_exact(from) && (is_exact(to) || matches!(to, Double | Type::String))
                }
            },
            "Flink parses, prints or rounds some of these values differently",
        ),
        ("+" | "-", [a, b]) if has(&Interval) => (
            a.ty == Timestamp && is_known(b),
            "only a TIMESTAMP plus or minus a constant has the same type in Flink",
        ),
        _ if has(&Interval) => (false, "Flink has other rules for intervals; use a constant"),
        ("+" | "-" | "*" | "/", _) => (
            !matches!(ty, Decimal(38, 7..)),
            "Flink would round the result to 6 places; CAST the operands to fewer digits",
        ),
        ("%" | "MOD", [a, b]) => {
            (is_whole(&a.ty) && is_whole(&b.ty), "Flink agrees only for integers")
        }
        ("IN", [_, list @ ..]) => {
            (list.iter().all(is_known), "the list must have only constants, and no NULL")
        }
        ("NULLIF", [a, b]) => (a.ty == b.ty, "Flink converts the arguments differently; use CAST"),
        ("ROUND", [a, ..]) => (
            is_exact(&a.ty) && at_least(0),
            "Flink agrees only for exact numbers and a constant number of places from 0",
        ),
        ("FLOOR" | "CEIL", [a, unit]) => (
            function == "FLOOR"
                && a.ty == Timestamp
                && matches!(text(unit), Some("MINUTE" | "HOUR" | "DAY" | "MONTH" | "YEAR")),
            "Flink agrees only for FLOOR of a TIMESTAMP to MINUTE, HOUR, DAY, MONTH or YEAR",
        ),
        ("HOUR" | "MINUTE" | "SECOND", _) => (has(&Timestamp), "Flink needs a TIMESTAMP"),
        ("TO_TIMESTAMP_LTZ", _) => (
            is_whole(&operands[0].ty)
                && matches!(operands.get(1).and_then(Expr::as_integer), Some(0 | 3)),
            "Flink agrees only for an integer with the precision 0 or 3",
        ),
        ("TRIM", _) => (operands.len() == 1, "Flink agrees only for spaces"),
        ("SUBSTRING", _) => (at_least(1), "the start and the length must be constants from 1"),
        ("LIKE", _) => (
            operands.len() == 2
                && text(&operands[1]).is_some_and(|pattern| !pattern.contains(['_', '\\'])),
            "Flink agrees only for a constant pattern without _, \\ and ESCAPE",
        ),
        _ => return None,
    };
    (!same).then_some(reason)
}
