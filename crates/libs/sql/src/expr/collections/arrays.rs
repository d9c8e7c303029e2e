//! The constructor and the functions of arrays. Positions count from 1.

use crate::expr::convert::{coerce, unify};
use crate::expr::input::Input;
use crate::expr::scalar::{Argument, Outcome, check_size, string, weight};
use crate::expr::strings::append;
use crate::expr::tree::{Code, Expr, Resolved, constant};
use crate::expr::types::{check_nesting, common_type};
use crate::value::{Type, Value};

/// The type of the elements; NULL for the literal NULL.
pub(super) fn element_type(array: &Expr) -> &Type {
    if let Type::Array(element) = &array.ty { element } else { &Type::Null }
}

/// Stops as soon as the list is too large.
pub(in crate::expr) fn list(items: impl IntoIterator<Item = Outcome>) -> Outcome {
    let mut bytes = 0;
    let items = items.into_iter().map(|item| {
        bytes += item.as_ref().map_or(0, weight);
        check_size(bytes).and(item)
    });
    items.collect::<Outcome<_>>().map(Value::List)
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
    let element = element_type(&a[0]);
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
