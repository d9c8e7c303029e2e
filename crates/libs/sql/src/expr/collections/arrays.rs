//! The constructor and the functions of arrays. Positions count from 1.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use crate::expr::input::Input;
use crate::expr::scalar::{Argument, Outcome, compare, count, failure, string};
use crate::expr::strings::append;
use crate::expr::tree::{Code, Expr, Resolved, constant, metered, prepared};
use crate::expr::types::{check_nesting, common_type};
use crate::expr::{
    convert::{adopt, coerce, unify},
    list::list,
};
use crate::value::{Type, Value};

/// The type of the elements; NULL for the literal NULL.
pub(super) fn element_type(array: &Expr) -> &Type {
    if let Type::Array(element) = &array.ty { element } else { &Type::Null }
}

/// The values of all arguments.
pub(super) fn gather(a: &[Expr], row: &Input<'_>) -> Outcome {
    list(a.iter().map(|argument| argument.eval(row)))
}

pub(in crate::expr) fn array(a: &mut [Expr]) -> Resolved {
    Ok((check_nesting(Type::Array(unify(a)?.into()))?, Code::Lazy(gather)))
}

pub(in crate::expr) fn element(a: &mut [Expr]) -> Resolved {
    if let Some(Value::Int(index @ ..=0)) = constant(&a[1]) {
        return Err(format!("the index of an array starts at 1, found {index}"));
    }
    let code = Code::Binary(|array, index, _| {
        let index = usize::try_from(index.int().saturating_sub(1)).ok();
        Ok(index.and_then(|index| array.items().get(index)).cloned().unwrap_or_default())
    });
    Ok((element_type(&a[0]).clone(), code))
}

/// Gives an array and a value the same type of elements, and returns the array's type.
fn with_element(a: &mut [Expr]) -> Result<Type, String> {
    let element = &element_type(&a[0]).clone();
    adopt(&mut a[1], element)?;
    let ty = common_type(element, &a[1].ty)
        .ok_or_else(|| format!("cannot compare {element} with {}; use CAST", a[1].ty))?;
    coerce(&mut a[1], &ty)?;
    let ty = check_nesting(Type::Array(ty.into()))?;
    coerce(&mut a[0], &ty).map(|()| ty)
}

pub(in crate::expr) fn contains(a: &mut [Expr]) -> Resolved {
    with_element(a)?;
    let code = Code::Lazy(|a, row| match &*a[0].peek(row)? {
        Value::List(items) => Ok(Value::Bool(items.contains(&*a[1].peek(row)?))),
        _ => Ok(Value::Null),
    });
    Ok((Type::Boolean, code))
}

/// NULL elements are left out, unless the third argument replaces them.
pub(in crate::expr) fn join(a: &mut [Expr]) -> Resolved {
    coerce(&mut a[0], &Type::Array(Type::String.into()))?;
    let code = Code::Strict(|a| {
        let items = a[0].items().iter();
        let items =
            items.filter_map(|item| if item.null() { a.get(2).copied() } else { Some(item) });
        let mut out = String::new();
        for (index, item) in items.enumerate() {
            append(&mut out, if index > 0 { a[1].str() } else { "" })?;
            append(&mut out, item.str())?;
        }
        string(out)
    });
    Ok((Type::String, code))
}

/// ARRAY_APPEND, or ARRAY_PREPEND if `FIRST`.
pub(in crate::expr) fn add<const FIRST: bool>(a: &mut [Expr]) -> Resolved {
    let code = Code::Lazy(|a, row| {
        let Value::List(items) = &*a[0].peek(row)? else { return Ok(Value::Null) };
        let new = [a[1].eval(row)?];
        copy(if FIRST { new.iter().chain(&**items) } else { items.iter().chain(&new) })
    });
    Ok((with_element(a)?, code))
}

pub(super) fn copy<'a>(items: impl IntoIterator<Item = &'a Value>) -> Outcome {
    list(items.into_iter().cloned().map(Ok))
}

pub(in crate::expr) fn remove(a: &mut [Expr]) -> Resolved {
    let code = Code::Lazy(|a, row| {
        let Value::List(items) = &*a[0].peek(row)? else { return Ok(Value::Null) };
        let unwanted = a[1].peek(row)?;
        copy(items.iter().filter(|item| **item != *unwanted))
    });
    Ok((with_element(a)?, code))
}

pub(in crate::expr) fn position(a: &mut [Expr]) -> Resolved {
    with_element(a)?;
    let code = Code::Binary(|array, wanted, _| {
        count(array.items().iter().position(|item| item == wanted).map_or(0, |at| at + 1))
    });
    Ok((Type::Int, code))
}

pub(in crate::expr) fn reverse(a: &mut [Expr]) -> Resolved {
    prepared(a[0].ty.clone(), |a| copy(a[0].items().iter().rev()))
}

/// Both bounds are included. A negative one counts from the end, and 0 is the first element.
pub(in crate::expr) fn slice(a: &mut [Expr]) -> Resolved {
    prepared(a[0].ty.clone(), |a| {
        let length = a[0].items().len() as i64;
        let position = |at: i64| if at < 0 { at + length + 1 } else { at.max(1) };
        let end = a.get(2).map_or(length, |end| position(end.int())).max(0);
        copy(a[0].items().iter().take(end as usize).skip(position(a[1].int()).max(1) as usize - 1))
    })
}

/// The options are whether it ascends, and whether NULL comes first.
pub(in crate::expr) fn sort(a: &mut [Expr]) -> Resolved {
    metered(a[0].ty.clone(), |a, row| {
        row.spend_on_sorting(a[0].items().iter())?;
        let option = |index: usize| a.get(index).map(|flag| **flag == Value::Bool(true));
        let ascends = option(1).unwrap_or(true);
        let nulls_first = option(2).unwrap_or(ascends);
        let mut items: Vec<_> = a[0].items().iter().collect();
        items.sort_by(|a, b| if ascends { compare(a, b) } else { compare(b, a) });
        items.sort_by_key(|item| item.null() != nulls_first);
        copy(items)
    })
}

/// ARRAY_MAX or ARRAY_MIN, which ignore NULL.
pub(in crate::expr) fn extreme(a: &[Expr], side: Ordering) -> Resolved {
    prepared(element_type(&a[0]).clone(), move |a| {
        let items = a[0].items().iter().filter(|item| !item.null());
        let best = items.reduce(|best, item| if compare(item, best) == side { item } else { best });
        Ok(best.cloned().unwrap_or_default())
    })
}

pub(in crate::expr) fn only_element(a: &mut [Expr]) -> Resolved {
    prepared(element_type(&a[0]).clone(), |a| match a[0].items() {
        [] => Ok(Value::Null),
        [only] => Ok(only.clone()),
        all => Err(failure(format!("ELEMENT expects at most one element, found {}", all.len()))),
    })
}

/// The items of all arguments; NULL if one of them is.
pub(in crate::expr) fn concat(a: &[Expr], row: &Input<'_>) -> Outcome {
    let lists = gather(a, row)?;
    if lists.items().contains(&Value::Null) {
        return Ok(Value::Null);
    }
    copy(lists.items().iter().flat_map(Argument::items))
}

/// An element of a set.
#[derive(PartialEq)]
struct Member<'a>(&'a Value);

impl Eq for Member<'_> {}

impl Ord for Member<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        compare(self.0, other.0)
    }
}

impl PartialOrd for Member<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// A function that searches the elements of its arguments, and keeps their order.
pub(in crate::expr) fn set(a: &mut [Expr], code: fn(&[Value], &[Value]) -> Outcome) -> Resolved {
    metered(unify(a)?, move |a, row| {
        let first = a[0].items();
        let second = a.get(1).map_or(&[][..], |array| array.items());
        row.spend_on_sorting(first.iter().chain(second))?;
        code(first, second)
    })
}

pub(in crate::expr) fn union(first: &[Value], second: &[Value]) -> Outcome {
    let mut seen = BTreeSet::new();
    copy(first.iter().chain(second).filter(|item| seen.insert(Member(item))))
}

pub(in crate::expr) fn intersect(first: &[Value], second: &[Value]) -> Outcome {
    let mut wanted: BTreeSet<_> = second.iter().map(Member).collect();
    copy(first.iter().filter(|item| wanted.remove(&Member(item))))
}

/// As in Flink, the result has no duplicates.
pub(in crate::expr) fn except(first: &[Value], second: &[Value]) -> Outcome {
    let mut seen: BTreeSet<_> = second.iter().map(Member).collect();
    copy(first.iter().filter(|item| seen.insert(Member(item))))
}

/// An empty separator splits into characters.
pub(in crate::expr) fn split(_: &mut [Expr]) -> Resolved {
    prepared(Type::Array(Type::String.into()), |a| match (a[0].str(), a[1].str()) {
        ("", _) => list([]),
        (text, "") => list(text.split_inclusive(|_| true).map(string)),
        (text, separator) => list(text.split(separator).map(string)),
    })
}
