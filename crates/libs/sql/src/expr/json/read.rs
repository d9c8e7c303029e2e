//! The functions that read JSON text.

use std::borrow::Cow;

use serde_json::value::RawValue;

use super::path::{Path, document, elements, members};
use crate::expr::convert::{coerce, parse_value};
use crate::expr::input::Input;
use crate::expr::list::list;
use crate::expr::scalar::{Argument, Outcome, excerpt, failure, string, string_or_null};
use crate::expr::strings::append;
use crate::expr::tree::{Expr, Resolved, constant_text, lazy, metered};
use crate::value::{Type, Value};

// The positions of the arguments that stand for clauses, as `parse/forms.rs` writes them.
const EXISTS_ON_ERROR: usize = 2;
const RETURNING: usize = 2;
const VALUE_ON_EMPTY: usize = 3;
const VALUE_ON_ERROR: usize = 5;
const QUERY_WRAPPER: usize = 3;
const QUERY_ON_EMPTY: usize = 4;
const QUERY_ON_ERROR: usize = 5;

/// The levels of a document that is written again.
const MAX_LEVELS: usize = 64;

/// The content of a string, None for null, and the JSON text of anything else.
#[inline]
pub(crate) fn json_text(json: &RawValue) -> Result<Option<Cow<'_, str>>, &'static str> {
    let json = json.get();
    Ok(match json.as_bytes() {
        [b'n', ..] => None,
        [b'"', content @ .., _] if !content.contains(&b'\\') => {
            Some(json[1..json.len() - 1].into())
        }
        [b'"', ..] => Some(Cow::Owned(
            serde_json::from_str(json).map_err(|_| "the string is not valid Unicode")?,
        )),
        _ => Some(json.into()),
    })
}

/// The second argument is VALUE, SCALAR, ARRAY or OBJECT. As in Flink, NULL is not JSON.
pub(in crate::expr) fn is_json(a: &[Expr], row: &Input<'_>) -> Outcome {
    let text = a[0].peek(row)?;
    let kind = document(text.str(), row)?.map(|json| match json.get().as_bytes() {
        [b'[', ..] => "ARRAY",
        [b'{', ..] => "OBJECT",
        _ => "SCALAR",
    });
    Ok(Value::Bool(kind.is_some_and(|kind| [kind, "VALUE"].contains(&constant_text(&a[1])))))
}

/// The text of the argument that stands for a clause.
fn clause<'a>(a: &'a [Expr], index: usize, default: &'a str) -> &'a str {
    a.get(index).map_or(default, constant_text)
}

/// The error of ERROR ON EMPTY and ERROR ON ERROR.
fn missing(what: &str, a: &[Expr]) -> Outcome {
    Err(failure(format!("the JSON text has no {what} at {}", excerpt(constant_text(&a[1])))))
}

/// The third argument is the behaviour ON ERROR.
pub(in crate::expr) fn json_exists(a: &mut [Expr]) -> Resolved {
    let path = Path::parse(constant_text(&a[1]))?;
    lazy(Type::Boolean, move |a, row| {
        let Value::String(text) = &*a[0].peek(row)? else { return Ok(Value::Null) };
        let exists = path.find(text, row)?.is_some();
        match clause(a, EXISTS_ON_ERROR, "FALSE") {
            _ if exists || path.is_lax => Ok(Value::Bool(exists)),
            "ERROR" => missing("value", a),
            "UNKNOWN" => Ok(Value::Null),
            truth => Ok(Value::Bool(truth == "TRUE")),
        }
    })
}

/// After the path come a NULL of the result's type, and for ON EMPTY and ON ERROR each the word
/// ERROR or DEFAULT with a value.
pub(in crate::expr) fn json_value(a: &mut [Expr]) -> Resolved {
    let path = Path::parse(constant_text(&a[1]))?;
    let ty = a.get(RETURNING).map_or(Type::String, |expr| expr.ty.clone());
    if ty.is_nested() {
        return Err(format!("JSON_VALUE returns a scalar, found {ty}; use JSON_QUERY"));
    }
    a.iter_mut()
        .skip(VALUE_ON_EMPTY + 1)
        .step_by(2)
        .try_for_each(|default| coerce(default, &ty))?;
    lazy(ty.clone(), move |a, row| {
        let Value::String(text) = &*a[0].peek(row)? else { return Ok(Value::Null) };
        let found = path.find(text, row)?;
        let scalar = found.as_deref().filter(|json| !json.starts_with(['{', '[']));
        let scalar = scalar.and_then(|json| json_text(serde_json::from_str(json).ok()?).ok()?);
        let behaviour = match scalar {
            Some(text) if ty == Type::String => return string(text),
            Some(text) => match parse_value(&text, &ty) {
                Ok(value) => return Ok(value),
                Err(_) => VALUE_ON_ERROR,
            },
            None if path.is_lax => VALUE_ON_EMPTY,
            None => VALUE_ON_ERROR,
        };
        match a.get(behaviour + 1) {
            _ if clause(a, behaviour, "") == "ERROR" => missing(&ty.to_string(), a),
            Some(default) => default.eval(row),
            None => Ok(Value::Null),
        }
    })
}

/// After the path come a NULL of the result's type, the wrapper, and the behaviours ON EMPTY and
/// ON ERROR.
pub(in crate::expr) fn json_query(a: &mut [Expr]) -> Resolved {
    let path = Path::parse(constant_text(&a[1]))?;
    let ty = a.get(RETURNING).map_or(Type::String, |expr| expr.ty.clone());
    let splits = ty == Type::Array(Type::String.into());
    if !splits && ty != Type::String {
        return Err(format!("JSON_QUERY returns STRING or ARRAY<STRING>, found {ty}"));
    } else if splits
        && [QUERY_ON_EMPTY, QUERY_ON_ERROR]
            .into_iter()
            .any(|index| clause(a, index, "") == "EMPTY OBJECT")
    {
        return Err(format!("EMPTY OBJECT is no {ty}; use EMPTY ARRAY"));
    }
    lazy(ty, move |a, row| {
        let Value::String(text) = &*a[0].peek(row)? else { return Ok(Value::Null) };
        let found = path.find(text, row)?.map(|json| match clause(a, QUERY_WRAPPER, "WITHOUT") {
            "WITHOUT" => json,
            "WITH CONDITIONAL" if json.starts_with('[') => json,
            _ => format!("[{json}]").into(),
        });
        let found = found.filter(|json| json.starts_with('[') || !splits && json.starts_with('{'));
        let behaviour = if path.is_lax { QUERY_ON_EMPTY } else { QUERY_ON_ERROR };
        let json = match (&found, clause(a, behaviour, "NULL")) {
            (Some(json), _) => json,
            (None, "EMPTY ARRAY") => "[]",
            (None, "EMPTY OBJECT") if !splits => "{}",
            (None, "ERROR") => return missing("array or object", a),
            (None, _) => return Ok(Value::Null),
        };
        if !splits {
            return string(normalised(json, row)?);
        }
        list(elements(valid(json, row)?, row)?.into_iter().map(|element| {
            if element.get().starts_with(['{', '[']) {
                return string(normalised(element.get(), row)?);
            }
            string_or_null(json_text(element).map_err(failure)?)
        }))
    })
}

/// JSON(): a blank text is NULL.
pub(in crate::expr) fn json(_: &mut [Expr]) -> Resolved {
    metered(Type::String, |a, row| match a[0].str().trim() {
        "" => Ok(Value::Null),
        text => string(normalised(text, row)?),
    })
}

fn valid<'a>(text: &'a str, row: &Input<'_>) -> Outcome<&'a RawValue> {
    document(text, row)?.ok_or_else(|| failure(format!("{} is not valid JSON", excerpt(text))))
}

/// The document without spaces and with its members sorted by name, as Flink writes it.
pub(super) fn normalised(text: &str, row: &Input<'_>) -> Outcome<String> {
    let mut out = String::new();
    normalise(valid(text, row)?, &mut out, 0, row).map(|()| out)
}

fn normalise(json: &RawValue, out: &mut String, level: usize, row: &Input<'_>) -> Outcome<()> {
    let quoted = |text: &str| serde_json::Value::from(text).to_string();
    let (items, end): (Vec<_>, _) = match json.get().as_bytes() {
        [b'"', ..] => {
            return append(out, &quoted(&json_text(json).map_err(failure)?.unwrap_or_default()));
        }
        [b'[', ..] => (elements(json, row)?.into_iter().map(|value| (None, value)).collect(), "]"),
        [b'{', ..] => {
            let members = members(json, row)?.ok_or_else(|| failure("a name is not valid Unicode"));
            (members?.into_iter().map(|(name, value)| (Some(name), value)).collect(), "}")
        }
        _ => return append(out, json.get()),
    };
    if level == MAX_LEVELS {
        return Err(failure(format!("the JSON text is nested more than {MAX_LEVELS} levels deep")));
    }
    *out += &json.get()[..1];
    for (index, (name, item)) in items.into_iter().enumerate() {
        *out += if index > 0 { "," } else { "" };
        out.extend(name.map(|name| quoted(&name) + ":"));
        normalise(item, out, level + 1, row)?;
    }
    append(out, end)
}

/// Text that is no JSON string stays as it is.
pub(in crate::expr) fn unquote(a: &[&Value]) -> Outcome {
    let text = a[0].str();
    let is_quoted = text.starts_with('"') && text.ends_with('"');
    if is_quoted && let Ok(unquoted) = serde_json::from_str::<String>(text) {
        return string(unquoted);
    }
    string(text)
}
