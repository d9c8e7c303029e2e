//! Functions of strings. Positions count characters from 1, and the time is linear in the sizes.

use std::collections::{BTreeMap, BTreeSet};

use super::input::Input;
use super::scalar::{Argument, Outcome, check_size, count, string, string_or_null};
use super::tree::{Expr, Resolved, lazy};
use crate::decimal::{Decimal, Unreadable};
use crate::value::{Type, Value};

pub(super) fn length(text: &str) -> i64 {
    text.chars().count() as i64
}

/// Splits after so many characters, or at the nearest end.
pub(super) fn cut(text: &str, characters: i64) -> (&str, &str) {
    let next = text.char_indices().nth(characters.max(0) as usize);
    text.split_at(next.map_or(text.len(), |(at, _)| at))
}

pub(super) fn append(out: &mut String, text: &str) -> Outcome<()> {
    check_size(out.len() + text.len())?;
    out.push_str(text);
    Ok(())
}

pub(super) fn concat(a: &[Expr], row: &Input<'_>) -> Outcome {
    let mut out = String::new();
    for argument in a {
        let Value::String(text) = &*argument.peek(row)? else { return Ok(Value::Null) };
        append(&mut out, text)?;
    }
    string(out)
}

pub(super) fn concat_ws(a: &[Expr], row: &Input<'_>) -> Outcome {
    let Value::String(separator) = &*a[0].peek(row)? else { return Ok(Value::Null) };
    let mut out = String::new();
    let mut before = "";
    for argument in &a[1..] {
        if let Value::String(text) = &*argument.peek(row)? {
            append(&mut out, before)?;
            append(&mut out, text)?;
            before = separator;
        }
    }
    string(out)
}

pub(super) fn substring(a: &[&Value]) -> Outcome {
    let text = a[0].str();
    let start = a[1].int();
    let skipped = if start < 0 { length(text) + start } else { (start - 1).max(0) };
    let rest = if skipped < 0 { "" } else { cut(text, skipped).1 };
    match a.get(2).map(|length| length.int()) {
        None => string(rest),
        Some(..0) => Ok(Value::Null),
        Some(length) => string(cut(rest, length).0),
    }
}

pub(super) fn left(a: &[&Value]) -> Outcome {
    string(cut(a[0].str(), a[1].int()).0)
}

pub(super) fn right(a: &[&Value]) -> Outcome {
    string(cut(a[0].str(), length(a[0].str()).saturating_sub(a[1].int())).1)
}

pub(super) fn overlay(a: &[&Value]) -> Outcome {
    let text = a[0].str();
    let new = a[1].str();
    let start = a[2].int();
    if !(1..=length(text)).contains(&start) {
        return string(text);
    }
    let (before, rest) = cut(text, start - 1);
    string([before, new, cut(rest, a.get(3).map_or(length(new), |n| n.int())).1].concat())
}

pub(super) fn locate(a: &[&Value]) -> Outcome {
    let text = a[1].str();
    let (before, rest) = cut(text, a.get(2).map_or(0, |start| start.int().saturating_sub(1)));
    count(rest.find(a[0].str()).map_or(0, |at| text[..before.len() + at].chars().count() + 1))
}

pub(super) fn trim<const START: bool, const END: bool>(a: &[&Value]) -> Outcome {
    let set: Option<BTreeSet<char>> = a.get(1).map(|set| set.str().chars().collect());
    let unwanted = |c: char| set.as_ref().map_or(c == ' ', |set| set.contains(&c));
    let text = if START { a[0].str().trim_start_matches(unwanted) } else { a[0].str() };
    string(if END { text.trim_end_matches(unwanted) } else { text })
}

pub(super) fn pad<const LEFT: bool>(a: &[&Value]) -> Outcome {
    let wanted = a[1].int();
    let filler = a[2].str();
    if wanted < 0 || filler.is_empty() {
        return Ok(Value::Null);
    }
    check_size(wanted as usize)?;
    let text = cut(a[0].str(), wanted).0;
    let missing = wanted - length(text);
    let each = length(filler);
    let padding = filler.repeat((missing / each) as usize) + cut(filler, missing % each).0;
    string(if LEFT { [&padding, text] } else { [text, &padding] }.concat())
}

pub(super) fn repeat(a: &[&Value]) -> Outcome {
    let times = a[1].int().max(0) as usize;
    check_size(a[0].str().len().saturating_mul(times))?;
    string(a[0].str().repeat(times))
}

pub(super) fn replace(a: &[&Value]) -> Outcome {
    let mut out = String::new();
    for (index, part) in a[0].str().split(a[1].str()).enumerate() {
        append(&mut out, if index > 0 { a[2].str() } else { "" })?;
        append(&mut out, part)?;
    }
    string(out)
}

pub(super) fn split_index(a: &[&Value]) -> Outcome {
    let text = a[0].str();
    let separator = a[1].str();
    let index = if text.is_empty() { None } else { usize::try_from(a[2].int()).ok() };
    string_or_null(index.and_then(|index| match separator.as_bytes() {
        [] => text.split(char::is_whitespace).nth(index),
        [byte] => text.split(char::from(*byte)).nth(index),
        _ => text.split(separator).nth(index),
    }))
}

pub(super) fn initcap(a: &[&Value]) -> Outcome {
    let mut in_word = false;
    let letters = a[0].str().chars().map(|c| {
        let continues = std::mem::replace(&mut in_word, c.is_ascii_alphanumeric());
        if continues { c.to_ascii_lowercase() } else { c.to_ascii_uppercase() }
    });
    string(letters.collect::<String>())
}

pub(super) fn chr(a: &[&Value]) -> Outcome {
    let code = a[0].int();
    if code < 0 { string("") } else { string(char::from(code as u8).to_string()) }
}

/// Characters without a replacement are removed. Only the text makes the result NULL.
pub(super) fn translate(a: &[Expr], row: &Input<'_>) -> Outcome {
    let Value::String(text) = &*a[0].peek(row)? else { return Ok(Value::Null) };
    let from = a[1].peek(row)?;
    let to = a[2].peek(row)?;
    row.spend(8 * (text.len() + from.str().len()))?;
    let mut table = BTreeMap::new();
    let mut replacements = to.str().chars();
    for c in from.str().chars() {
        table.entry(c).or_insert(replacements.next());
    }
    string(text.chars().filter_map(|c| *table.get(&c).unwrap_or(&Some(c))).collect::<String>())
}

/// IS_ALPHA and its like: FALSE for NULL and the empty string. A value that is no string passes if its
/// type does.
pub(super) fn test(text: fn(&str) -> bool, other: fn(&Type) -> bool) -> Resolved {
    lazy(Type::Boolean, move |a, row| {
        Ok(Value::Bool(match &*a[0].peek(row)? {
            Value::String(value) if a[0].ty == Type::String => !value.is_empty() && text(value),
            value => !value.null() && other(&a[0].ty),
        }))
    })
}

pub(super) fn is_decimal(text: &str) -> bool {
    Decimal::parse(text.trim(), 0, false) != Err(Unreadable::Malformed)
}
