//! The constructor and the functions of maps.
//!
//! A map is a list of entries, each a list of a key and a value. The keys ascend, and none is NULL.
//! So equal maps are equal values, however they were built.

use super::arrays::{element_type, gather, list};
use crate::expr::convert::{coerce, unify};
use crate::expr::input::Input;
use crate::expr::scalar::{Argument, Outcome, compare, failure, map};
use crate::expr::tree::{Code, Expr, Resolved, metered};
use crate::expr::types::{check_nesting, common_type};
use crate::value::{Type, Value};

/// The types of the keys and the values; NULL for the literal NULL.
fn entry_types(map: &Expr) -> (Type, Type) {
    if let Type::Map(types) = &map.ty { (**types).clone() } else { (Type::Null, Type::Null) }
}

fn map_type(key: Type, value: Type) -> Result<Type, String> {
    check_nesting(Type::Map((key, value).into()))
}

/// Counts the sorting, and checks the size.
fn build(entries: Vec<[Value; 2]>, row: &Input<'_>) -> Outcome {
    row.spend_on_sorting(entries.iter().map(|[key, _]| key))?;
    list(map(entries)?.items().iter().cloned().map(Ok))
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
        let (keys, values) = (a[0].items(), a[1].items());
        if keys.len() != values.len() {
            let (keys, values) = (keys.len(), values.len());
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
    let key = common_type(&key, &a[1].ty)
        .ok_or_else(|| format!("the keys of the MAP are {key}, found {}; use CAST", a[1].ty))?;
    coerce(&mut a[1], &key)?;
    coerce(&mut a[0], &map_type(key, value.clone())?)?;
    let code = Code::Binary(|map, key, _| {
        let found = map.items().binary_search_by(|entry| compare(&entry.items()[0], key));
        Ok(found.map_or(Value::Null, |index| map.items()[index].items()[1].clone()))
    });
    Ok((value, code))
}
