//! JSON_VALUE, and JSON values as text.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde_json::value::RawValue;

use crate::expr::scalar::{Argument, excerpt, string_or_null};
use crate::expr::tree::{Expr, Resolved, constant_text, metered};
use crate::value::Type;

/// Each step of a path reads its part of the document again.
const MAX_STEPS: usize = 16;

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

enum Step {
    Member(String),
    Element(usize),
}

fn parse_path(path: &str) -> Option<Vec<Step>> {
    // The modes differ in which paths are errors, and an error gives NULL too.
    let path = path.strip_prefix("lax ").or(path.strip_prefix("strict ")).unwrap_or(path);
    let mut rest = path.trim().strip_prefix('$')?;
    let mut steps = Vec::new();
    while !rest.is_empty() {
        let part;
        if let Some(quoted) = rest.strip_prefix("['").or(rest.strip_prefix(".['")) {
            (part, rest) = quoted.split_once("']")?;
            steps.push(Step::Member(part.into()));
        } else if let Some(index) = rest.strip_prefix('[') {
            (part, rest) = index.split_once(']')?;
            steps.push(Step::Element(part.parse().ok()?));
        } else {
            let name = rest.strip_prefix('.')?;
            (part, rest) =
                name.split_at(name.find(['.', '[', '*', '(', '"', ' ']).unwrap_or(name.len()));
            steps.push((!part.is_empty()).then(|| Step::Member(part.into()))?);
        }
    }
    (steps.len() <= MAX_STEPS).then_some(steps)
}

fn scalar_at<'a>(document: &'a str, path: &[Step]) -> Option<Cow<'a, str>> {
    let mut json: &RawValue = serde_json::from_str(document).ok()?;
    for step in path {
        json = match step {
            Step::Member(name) => {
                *serde_json::from_str::<BTreeMap<String, _>>(json.get()).ok()?.get(name)?
            }
            Step::Element(index) => {
                *serde_json::from_str::<Vec<_>>(json.get()).ok()?.get(*index)?
            }
        };
    }
    if json.get().starts_with(['{', '[']) { None } else { json_text(json).ok()? }
}

pub(in crate::expr) fn json_value(a: &mut [Expr]) -> Resolved {
    let text = constant_text(&a[1]);
    let path = parse_path(text).ok_or_else(|| {
        format!(
            "expected a path such as '$.items[0].name' with at most {MAX_STEPS} steps, found {}",
            excerpt(text)
        )
    })?;
    metered(Type::String, move |a, row| {
        row.spend(a[0].str().len() * (4 + path.len()))?;
        string_or_null(scalar_at(a[0].str(), &path))
    })
}
