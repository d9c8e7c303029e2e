//! Expressions as SQL, for EXPLAIN.

use super::calendar::{DAY, HOUR, MINUTE, SECOND};
use super::scalar::Argument;
use super::tree::{Expr, ExprKind, constant_text};
use crate::decimal::Decimal;
use crate::value::{Column, Type, Value};

impl Expr {
    /// As SQL, for EXPLAIN.
    pub(crate) fn show(&self, columns: &[Column]) -> String {
        match &self.kind {
            ExprKind::Column(index) => {
                columns.get(*index).map_or_else(|| format!("${index}"), |c| c.name.clone())
            }
            ExprKind::Literal(value) => literal(value, &self.ty),
            ExprKind::Call(function, arguments) => {
                let mut shown = Vec::new();
                for argument in arguments {
                    let text = argument.show(columns);
                    // At equal precedence only a left operand needs no parentheses, except in
                    // comparisons and signs.
                    let enclosed =
                        precedence(self).zip(precedence(argument)).is_some_and(|(outer, inner)| {
                            inner < outer
                                || (inner == outer
                                    && (!shown.is_empty() || matches!(outer, COMPARISON | SIGN)))
                        });
                    shown.push(if enclosed { format!("({text})") } else { text });
                }
                call(self, function.name(), arguments, &shown)
            }
        }
    }
}

const COMPARISON: u8 = 4;
const SIGN: u8 = 7;

/// How tightly an operator binds; None for other expressions.
fn precedence(expr: &Expr) -> Option<u8> {
    let ExprKind::Call(function, arguments) = &expr.kind else { return None };
    Some(match function.name() {
        "OR" => 1,
        "AND" => 2,
        "NOT" => 3,
        "=" | "<>" | "<" | "<=" | ">" | ">=" | "IN" | "LIKE" | "BETWEEN" => COMPARISON,
        "SIMILAR TO" | "BETWEEN SYMMETRIC" => COMPARISON,
        name if name.starts_with("IS ") => COMPARISON,
        "+" | "-" | "||" if arguments.len() == 2 => 5,
        "*" | "/" | "%" => 6,
        "unary -" | "unary +" => SIGN,
        _ => return None,
    })
}

fn call(expr: &Expr, name: &str, arguments: &[Expr], shown: &[String]) -> String {
    let word = |index: usize| constant_text(&arguments[index]);
    match (name, shown) {
        ("CAST" | "TRY_CAST", [a]) => format!("{name}({a} AS {})", expr.ty),
        ("NOT", [a]) => format!("NOT {a}"),
        ("unary -" | "unary +", [a]) => format!("{}{a}", name.trim_start_matches("unary ")),
        (".", [a, _]) => format!("{a}.{}", word(1)),
        ("[]", [a, index]) => format!("{a}[{index}]"),
        ("ARRAY" | "MAP", _) => format!("{name}[{}]", shown.join(", ")),
        ("IN", [a, list @ ..]) => format!("{a} IN ({})", list.join(", ")),
        ("BETWEEN" | "BETWEEN SYMMETRIC", [a, low, high]) => format!("{a} {name} {low} AND {high}"),
        ("LIKE" | "SIMILAR TO", [a, pattern, escape]) => {
            format!("{a} {name} {pattern} ESCAPE {escape}")
        }
        ("OVERLAPS", [a, b, c, d]) => format!("({a}, {b}) OVERLAPS ({c}, {d})"),
        ("IS JSON", [a, _]) => format!("{a} IS JSON {}", word(1)),
        ("JSON_EXISTS", [a, path, _]) => format!("{name}({a}, {path} {} ON ERROR)", word(2)),
        ("JSON_QUERY", [a, path, _, _, _, _]) => {
            let ty = &expr.ty;
            let [wrapper, empty, error] = [3, 4, 5].map(word);
            format!(
                "{name}({a}, {path} RETURNING {ty} {wrapper} WRAPPER {empty} ON EMPTY {error} ON ERROR)"
            )
        }
        ("JSON_VALUE", [a, path, _, _, _, _, _]) => {
            let [empty, error] = [3, 5].map(|at| match word(at) {
                "DEFAULT" => format!("DEFAULT {}", shown[at + 1]),
                other => other.into(),
            });
            format!("{name}({a}, {path} RETURNING {} {empty} ON EMPTY {error} ON ERROR)", expr.ty)
        }
        // The parser passes the clauses as BOOLEAN literals; see `json::write::json_object`.
        ("JSON_OBJECT" | "JSON_ARRAY", [keeps_null, items @ ..]) => {
            let items = items.chunks_exact(if name == "JSON_OBJECT" { 3 } else { 2 }).map(|item| {
                let (parts, is_json) = item.split_at(item.len() - 1);
                parts.join(" VALUE ") + if is_json == ["TRUE"] { " FORMAT JSON" } else { "" }
            });
            let nulls = if keeps_null == "TRUE" { "NULL" } else { "ABSENT" };
            format!("{name}({} {nulls} ON NULL)", items.collect::<Vec<_>>().join(", "))
        }
        ("EXTRACT", [_, a]) => format!("EXTRACT({} FROM {a})", word(0)),
        ("FLOOR" | "CEIL", [a, _]) => format!("{name}({a} TO {})", word(1)),
        ("TIMESTAMPADD" | "TIMESTAMPDIFF", [_, a, b]) => format!("{name}({}, {a}, {b})", word(0)),
        ("CASE", [start @ .., otherwise]) => {
            let (operand, branches) = start.as_rchunks();
            let branches = branches.iter().map(|[when, then]| format!("WHEN {when} THEN {then}"));
            let parts: Vec<_> = operand.iter().cloned().chain(branches).collect();
            format!("CASE {} ELSE {otherwise} END", parts.join(" "))
        }
        (_, [a]) if precedence(expr).is_some() => format!("{a} {name}"),
        (_, [a, b]) if precedence(expr).is_some() => format!("{a} {name} {b}"),
        _ => format!("{name}({})", shown.join(", ")),
    }
}

fn literal(value: &Value, ty: &Type) -> String {
    match (value, ty) {
        (Value::String(text), Type::String) => format!("'{}'", text.replace('\'', "''")),
        (Value::Double(_), Type::Float) => format!("CAST({} AS FLOAT)", value.to_text(ty)),
        (Value::Double(number), _) => format!("{number:E}"),
        (Value::Int(_), Type::Date) => format!("DATE '{}'", value.to_text(ty)),
        (Value::Int(_), Type::Time(_)) => format!("TIME '{}'", value.to_text(ty)),
        (Value::Int(_) | Value::Decimal(_), Type::Timestamp | Type::TimestampOf(_)) => {
            format!("TIMESTAMP '{}'", value.to_text(ty))
        }
        (Value::Int(span), Type::Interval) => {
            let units = [(DAY, "DAY"), (HOUR, "HOUR"), (MINUTE, "MINUTE"), (SECOND, "SECOND")];
            match units.iter().find(|(unit, _)| span % unit == 0) {
                Some((unit, name)) => format!("INTERVAL '{}' {name}", span / unit),
                None => format!("INTERVAL '{}' SECOND", Decimal::new((*span).into(), 3)),
            }
        }
        (Value::List(items), Type::Array(ty)) => {
            let items: Vec<_> = items.iter().map(|item| literal(item, ty)).collect();
            format!("ARRAY[{}]", items.join(", "))
        }
        (Value::List(entries), Type::Map(types, _)) => {
            let entries = entries.iter().map(Argument::items).map(|entry| {
                format!("{}, {}", literal(&entry[0], &types.0), literal(&entry[1], &types.1))
            });
            format!("MAP[{}]", entries.collect::<Vec<_>>().join(", "))
        }
        (Value::List(items), Type::Row(fields)) => {
            let items = items.iter().zip(&**fields).map(|(item, field)| literal(item, &field.ty));
            format!("ROW({})", items.collect::<Vec<_>>().join(", "))
        }
        _ => value.to_text(ty),
    }
}
