//! The constructor and the functions of maps.
//!
//! A map is a list of entries, each a list of a key and a value. The keys ascend, and none is NULL.
//! So equal maps are equal values, however they were built.

use super::arrays::{concat, copy, element_type, gather};
use crate::expr::convert::{adopt, coerce, unify};
use crate::expr::input::Input;
use crate::expr::patterns::Pattern;
use crate::expr::scalar::{Argument, Outcome, compare, failure, map, string, string_or_null};
use crate::expr::tree::{Code, Expr, Resolved, compiling, metered, prepared};
use crate::expr::types::{check_nesting, common_type};
use crate::value::{Column, MapKind, Type, Value};

/// The types of the keys and the values; NULL for the literal NULL.
fn entry_types(map: &Expr) -> (Type, Type) {
    if let Type::Map(types, _) = &map.ty { (**types).clone() } else { (Type::Null, Type::Null) }
}

fn map_type(key: Type, value: Type) -> Result<Type, String> {
    check_nesting(Type::Map((key, value).into(), MapKind::Plain))
}

/// Counts the sorting, and checks the size.
fn build(entries: Vec<[Value; 2]>, row: &Input<'_>) -> Outcome {
    row.spend_on_sorting(entries.iter().map(|[key, _]| key))?;
    copy(map(entries)?.items())
}

pub(in crate::expr) fn construct(a: &mut [Expr]) -> Resolved {
    if !a.len().is_multiple_of(2) {
        return Err("MAP expects a value after each key".into());
    }
    let ty = map_type(unify(a.iter_mut().step_by(2))?, unify(a[1..].iter_mut().step_by(2))?)?;
    Ok((ty, Code::Lazy(|a, row| build(gather(a, row)?.items().as_chunks().0.to_vec(), row))))
}

pub(in crate::expr) fn from_arrays(a: &mut [Expr]) -> Resolved {
    metered(map_type(element_type(&a[0]).clone(), element_type(&a[1]).clone())?, |a, row| {
        let keys = a[0].items();
        let values = a[1].items();
        if keys.len() != values.len() {
            let keys = keys.len();
            let values = values.len();
            return Err(failure(format!("a MAP cannot have {keys} keys and {values} values")));
        }
        build(
            keys.iter().zip(values).map(|(key, value)| [key.clone(), value.clone()]).collect(),
            row,
        )
    })
}

pub(in crate::expr) fn element(a: &mut [Expr]) -> Resolved {
    let (key, value) = entry_types(&a[0]);
    adopt(&mut a[1], &key)?;
    let key = common_type(&key, &a[1].ty)
        .ok_or_else(|| format!("the keys of the MAP are {key}, found {}; use CAST", a[1].ty))?;
    coerce(&mut a[1], &key)?;
    let kind = if let Type::Map(_, kind) = a[0].ty { kind } else { MapKind::Plain };
    coerce(&mut a[0], &Type::Map((key, value.clone()).into(), kind))?;
    let code = Code::Binary(|map, key, _| {
        let found = map.items().binary_search_by(|entry| compare(&entry.items()[0], key));
        Ok(found.map_or(Value::Null, |index| map.items()[index].items()[1].clone()))
    });
    Ok((value, code))
}

/// MAP_KEYS if `PART` is 0, and MAP_VALUES if it is 1.
pub(in crate::expr) fn parts<const PART: usize>(a: &mut [Expr]) -> Resolved {
    let ty = Type::Array(<[Type; 2]>::from(entry_types(&a[0]))[PART].clone().into());
    prepared(ty, |a| copy(a[0].items().iter().map(|entry| &entry.items()[PART])))
}

pub(in crate::expr) fn entries(a: &mut [Expr]) -> Resolved {
    let (key, value) = entry_types(&a[0]);
    let fields =
        [("key", key), ("value", value)].map(|(name, ty)| Column { name: name.into(), ty });
    let ty = check_nesting(Type::Array(Type::Row(fields.into()).into()))?;
    prepared(ty, |a| Ok(a[0].clone()))
}

pub(in crate::expr) fn union(a: &mut [Expr]) -> Resolved {
    let code = Code::Lazy(|a, row| {
        let Value::List(entries) = concat(a, row)? else { return Ok(Value::Null) };
        build(entries.iter().flat_map(|entry| entry.items().as_chunks().0).cloned().collect(), row)
    });
    Ok((unify(a)?, code))
}

/// The separators of entries and of values are regular expressions.
pub(in crate::expr) fn from_text(a: &mut [Expr]) -> Resolved {
    let compile = |given: &[&Value], row: &Input<'_>| {
        let pattern = |index: usize, default| given.get(index).map_or(default, |text| text.str());
        Ok((Pattern::new(pattern(0, ","), false, row)?, Pattern::new(pattern(1, "="), false, row)?))
    };
    compiling(a, 1..3, map_type(Type::String, Type::String)?, compile, |(outer, inner), a, row| {
        let mut pairs = outer.split(a[0].str(), usize::MAX, row)?;
        // As Java's `String.split`.
        while pairs.pop_if(|last| last.is_empty()).is_some() {}
        let entries = pairs.into_iter().map(|pair| {
            let parts = inner.split(pair, 2, row)?;
            Ok([string(parts[0])?, string_or_null(parts.get(1))?])
        });
        build(entries.collect::<Outcome<_>>()?, row)
    })
}
