//! The constructor of rows, and comparisons between constructed rows.
//!
//! They compare field by field, so a NULL can make the result unknown (SQL:2016 §8.2). As in
//! PostgreSQL, that applies only to constructors: in a stored ROW, NULL equals NULL.

use std::cmp::Ordering;

use super::arrays::gather;
use crate::expr::logic::comparable;
use crate::expr::scalar::{Argument, compare};
use crate::expr::tree::{Code, Expr, ExprKind, Resolved, literal, prepared};
use crate::expr::types::check_nesting;
use crate::value::{Column, Type, Value};

pub(in crate::expr) fn construct(a: &mut [Expr]) -> Resolved {
    let field =
        |(at, expr): (usize, &Expr)| Column { name: format!("EXPR${at}"), ty: expr.ty.clone() };
    let ty = Type::Row(a.iter().enumerate().map(field).collect());
    Ok((check_nesting(ty)?, Code::Lazy(gather)))
}

/// The fields of a constructor, also if it has been folded.
pub(in crate::expr) fn fields(expr: &Expr) -> Option<Vec<Expr>> {
    match (&expr.kind, &expr.ty) {
        (ExprKind::Call(function, fields), _) if function.name() == "ROW" => Some(fields.clone()),
        (ExprKind::Literal(Value::List(values)), Type::Row(columns)) => {
            let fields = columns.iter().zip(values.iter());
            Some(fields.map(|(column, value)| literal(column.ty.clone(), value.clone())).collect())
        }
        _ => None,
    }
}

/// The first fields that differ decide; None if a NULL comes before them.
fn order(a: &Value, b: &Value) -> Option<Ordering> {
    let pairs = a.items().iter().zip(b.items());
    let mut orders = pairs.map(|(a, b)| (!a.null() && !b.null()).then(|| compare(a, b)));
    orders.find(|order| *order != Some(Ordering::Equal)).unwrap_or(Some(Ordering::Equal))
}

/// `<`, `<=`, `>` or `>=`.
pub(in crate::expr) fn ordered(a: &mut [Expr], holds: fn(Ordering) -> bool) -> Resolved {
    comparable(a)?;
    prepared(Type::Boolean, move |a| {
        Ok(order(a[0], a[1]).map_or(Value::Null, |order| Value::Bool(holds(order))))
    })
}

pub(in crate::expr) fn in_list(a: &mut [Expr]) -> Resolved {
    comparable(a)?;
    let code = Code::Lazy(|a, row| {
        let value = a[0].peek(row)?;
        let mut result = Value::Bool(false);
        for item in &a[1..] {
            let item = item.peek(row)?;
            let mut pairs = value.items().iter().zip(item.items());
            if !item.null() && order(&value, &item) == Some(Ordering::Equal) {
                return Ok(Value::Bool(true));
            } else if pairs.all(|(a, b)| a.null() || b.null() || a == b) {
                result = Value::Null;
            }
        }
        Ok(result)
    });
    Ok((Type::Boolean, code))
}
