//! Comparisons, three-valued logic and conditional expressions.

use std::cmp::Ordering;

use super::convert::{adopt_all, coerce, unify};
use super::input::Input;
use super::scalar::{Argument, Outcome, compare, failure};
use super::tree::{Code, Expr, ExprKind, Resolved, constant, fold};
use super::types::common_type;
use crate::value::{Type, Value};

/// Gives expressions one representation. Exact numbers are never rounded for it, and a string is
/// read as a time if it is compared with one.
pub(super) fn comparable<'a>(exprs: impl IntoIterator<Item = &'a mut Expr>) -> Result<(), String> {
    let mut exprs: Vec<_> = exprs.into_iter().collect();
    adopt_all(&mut exprs)?;
    let ty = exprs.iter().try_fold(Type::Null, |ty, expr| match (&ty, &expr.ty) {
        (Type::String, time) | (time, Type::String)
            if time.has_date() || time.places().is_some() =>
        {
            Ok(match time {
                Type::Time(_) => Type::Time(3),
                Type::TimestampOf(4..) => Type::timestamp(9),
                _ => Type::Timestamp,
            })
        }
        (Type::Float, other) | (other, Type::Float) if other.is_integer() => Ok(Type::Double),
        (a, b) => common_type(a, b).ok_or_else(|| format!("cannot compare {a} with {b}; use CAST")),
    })?;
    exprs.into_iter().try_for_each(|expr| match (&expr.ty, &ty) {
        (from, to) if from.is_integer() && to.is_integer() => Ok(()),
        (from, to) if to.is_millis() && from.has_date() => Ok(()),
        (Type::Float, Type::Double)
        | (Type::Time(_), Type::Time(_))
        | (Type::TimestampOf(4..), Type::TimestampOf(_))
        | (Type::Decimal(..), Type::Decimal(..)) => Ok(()),
        (from, Type::Decimal(..)) if from.is_integer() => coerce(expr, &Type::Decimal(19, 0)),
        _ => coerce(expr, &ty),
    })
}

/// AND if FALSE decides, OR if TRUE does.
pub(super) fn connect<const DECIDES: bool>(a: &[Expr], row: &Input<'_>) -> Outcome {
    let mut known = true;
    for operand in a {
        match operand.eval(row)? {
            Value::Bool(value) if value == DECIDES => return Ok(Value::Bool(DECIDES)),
            Value::Bool(_) => {}
            _ => known = false,
        }
    }
    Ok(if known { Value::Bool(!DECIDES) } else { Value::Null })
}

pub(super) fn between(a: &[Expr], row: &Input<'_>) -> Outcome {
    let value = a[0].peek(row)?;
    let low = a[1].peek(row)?;
    let high = a[2].peek(row)?;
    let beyond =
        |bound: &Value, side| !value.null() && !bound.null() && compare(&value, bound) == side;
    Ok(if beyond(&low, Ordering::Less) || beyond(&high, Ordering::Greater) {
        Value::Bool(false)
    } else if value.null() || low.null() || high.null() {
        Value::Null
    } else {
        Value::Bool(true)
    })
}

pub(super) fn between_symmetric(a: &[&Value]) -> Outcome {
    let first = compare(a[0], a[1]);
    let second = compare(a[0], a[2]);
    Ok(Value::Bool(first != second || first.is_eq()))
}

pub(super) fn in_list(a: &mut [Expr]) -> Resolved {
    fn known(expr: &Expr) -> &Value {
        constant(expr).unwrap_or(&Value::Null)
    }
    comparable(&mut *a)?;
    // Only a list of constants without NULL can be sorted once and searched.
    if a[1..].iter().any(|item| known(item).null()) {
        return Ok((Type::Boolean, Code::Lazy(scan_list)));
    }
    a[1..].sort_by(|a, b| compare(known(a), known(b)));
    let search = Code::Lazy(|a, row| {
        let value = a[0].peek(row)?;
        let found = a[1..].binary_search_by(|item| compare(known(item), &value)).is_ok();
        Ok(if value.null() { Value::Null } else { Value::Bool(found) })
    });
    Ok((Type::Boolean, search))
}

fn scan_list(a: &[Expr], row: &Input<'_>) -> Outcome {
    let value = a[0].peek(row)?;
    let mut result = Value::Bool(false);
    for item in &a[1..] {
        let item = item.peek(row)?;
        if item.null() || value.null() {
            result = Value::Null;
        } else if item == value {
            return Ok(Value::Bool(true));
        }
    }
    Ok(result)
}

/// The arguments are an optional operand, pairs of WHEN and THEN, and ELSE.
pub(super) fn case(a: &mut [Expr]) -> Resolved {
    let (otherwise, start) = a.split_last_mut().expect("the signature has arguments");
    let (operand, branches) = start.as_rchunks_mut();
    let mut whens = branches.iter_mut().map(|[when, _]| when);
    if !operand.is_empty() {
        comparable(operand.iter_mut().chain(whens))?;
    } else if let Some(when) = whens.find(|when| !matches!(when.ty, Type::Boolean | Type::Null)) {
        return Err(format!("WHEN expects BOOLEAN, found {}", when.ty));
    }
    let ty = unify(branches.iter_mut().map(|[_, then]| then).chain([otherwise]))?;
    Ok((ty, Code::Lazy(choose)))
}

fn choose(a: &[Expr], row: &Input<'_>) -> Outcome {
    let (operand, branches) = a[..a.len() - 1].as_rchunks();
    let wanted = operand.first().map_or(Ok(Value::Bool(true)), |operand| operand.eval(row))?;
    for [when, then] in branches {
        if !wanted.null() && *when.peek(row)? == wanted {
            return then.eval(row);
        }
    }
    a[a.len() - 1].eval(row)
}

pub(super) fn coalesce(a: &[Expr], row: &Input<'_>) -> Outcome {
    let mut values = a.iter().map(|argument| argument.eval(row));
    values.find(|value| !matches!(value, Ok(Value::Null))).unwrap_or(Ok(Value::Null))
}

/// The result keeps the type of the first argument, whatever the type of the comparison is.
pub(super) fn null_if(a: &mut [Expr]) -> Resolved {
    adopt_all(&mut Vec::from_iter(&mut *a))?;
    // A stand-in takes the cast for the comparison, so that a number keeps its own type.
    let mut first = Expr { ty: a[0].ty.clone(), kind: ExprKind::Column(0) };
    comparable([&mut first, &mut a[1]])?;
    if !a[0].ty.is_number() {
        coerce(&mut a[0], &first.ty)?;
    }
    let code = Code::Lazy(|a, row| {
        let value = a[0].eval(row)?;
        let equal = match &*a[1].peek(row)? {
            Value::Double(other) => value.float() == *other,
            Value::Decimal(other) => value.exact() == *other,
            other => value == *other,
        };
        Ok(if equal { Value::Null } else { value })
    });
    Ok((a[0].ty.clone(), code))
}

pub(super) fn extreme(a: &[Expr], row: &Input<'_>, side: Ordering) -> Outcome {
    let mut best = a[0].peek(row)?;
    for argument in &a[1..] {
        let value = argument.peek(row)?;
        if value.null() || best.null() {
            return Ok(Value::Null);
        } else if compare(&value, &best) == side {
            best = value;
        }
    }
    Ok(best.into_owned())
}

/// ELT: the argument with the number that the first one gives.
pub(super) fn nth(a: &mut [Expr]) -> Resolved {
    let code = Code::Lazy(|a, row| {
        let index = usize::try_from(a[0].peek(row)?.int()).ok().filter(|index| *index > 0);
        index.and_then(|index| a.get(index)).map_or(Ok(Value::Null), |chosen| chosen.eval(row))
    });
    Ok((unify(&mut a[1..])?, code))
}

impl Expr {
    /// Whether two values of one type are equal or both NULL, as an equation that can be a key of a join.
    pub(crate) fn same_as(self, other: Self) -> Self {
        let boxed = |expr: Self| {
            let code = Code::Lazy(|a, row| Ok(Value::List([a[0].eval(row)?].into())));
            fold("ARRAY", Type::Array(expr.ty.clone().into()), code, vec![expr])
        };
        let equal = Code::Binary(|a, b, _| Ok(Value::Bool(a == b)));
        fold("=", Type::Boolean, equal, vec![boxed(self), boxed(other)])
    }

    /// The value of a scalar subquery that has `count` rows.
    pub(crate) fn single(self, count: Self) -> Self {
        let code = Code::Lazy(|a, row| match a[1].eval(row)?.int() {
            ..=1 => a[0].eval(row),
            count => Err(failure(format!(
                "a scalar subquery has {count} rows; aggregate it, or add LIMIT 1"
            ))),
        });
        fold("SINGLE_VALUE", self.ty.clone(), code, vec![self, count])
    }
}
