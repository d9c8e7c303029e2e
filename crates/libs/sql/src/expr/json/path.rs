//! JSON paths (RFC 9535), with the spellings and the two modes that Flink adds.
//!
//! `rsonpath-syntax` parses them. They are evaluated here, because no library counts its work.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BTreeMap;

use rsonpath_syntax::num::JsonNumber;
use rsonpath_syntax::{
    Comparable, ComparisonOp, Index, JsonPathQuery, Literal, LogicalExpr, ParserBuilder, Segment,
    Selector, SingularSegment, Slice, Step, TestExpr,
};
use serde_json::value::RawValue;

use crate::expr::input::Input;
use crate::expr::scalar::{Outcome, check_size, excerpt};
use crate::expr::strings::append;

const MAX_PATH_BYTES: usize = 256;

/// Filters and parentheses inside each other.
const MAX_NESTING: usize = 4;

/// The work on one member or element, beyond that on its bytes.
const NODE_TICKS: usize = 16;

pub(super) struct Path {
    /// Whether something that is missing is no error.
    pub(super) is_lax: bool,
    query: JsonPathQuery,
    /// Whether the path ends with `.length()`.
    counts: bool,
}

/// Puts the names after periods into brackets, because Flink allows any character in them.
fn standard(path: &str) -> String {
    let mut out = String::from("$");
    let path = path.strip_prefix('$').map_or_else(|| format!(".{path}"), str::to_owned);
    let mut chars = path.chars().peekable();
    let mut depth = 0;
    let mut quote = None;
    while let Some(c) = chars.next() {
        match (c, quote) {
            ('.', None) if depth == 0 => {
                out.extend(chars.next_if_eq(&'.').map(|_| ".."));
                let name = std::iter::from_fn(|| chars.next_if(|c| !".[( ".contains(*c)));
                match name.collect::<String>().as_str() {
                    "" if chars.peek() == Some(&'[') => {}
                    "" => out.push('.'),
                    "*" => out += "[*]",
                    name => out += &format!("[{}]", serde_json::Value::from(name)),
                }
                continue;
            }
            ('\\', Some(_)) => {
                out.extend([c].into_iter().chain(chars.next()));
                continue;
            }
            ('\'' | '"', None) => quote = Some(c),
            ('[', None) => depth += 1,
            (']', None) => depth -= 1,
            _ => quote = quote.filter(|quote| *quote != c),
        }
        out.push(c);
    }
    out
}

impl Path {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let (mode, rest) = text.trim().split_once(' ').unwrap_or_default();
        let is_lax = mode.eq_ignore_ascii_case("lax");
        let path = if is_lax || mode.eq_ignore_ascii_case("strict") { rest } else { text }.trim();
        let counted = path.strip_suffix(".length()");
        let parser = ParserBuilder::new().set_recursion_limit(Some(MAX_NESTING)).build();
        let query = (text.len() <= MAX_PATH_BYTES)
            .then(|| parser.parse(&standard(counted.unwrap_or(path))).ok());
        let query = query.flatten().ok_or_else(|| {
            format!(
                "expected a path such as '$.items[0].name' of at most {MAX_PATH_BYTES} bytes, found {}",
                excerpt(text)
            )
        })?;
        Ok(Self { is_lax, query, counts: counted.is_some() })
    }

    /// The JSON at the path; None if the document is invalid, or has nothing or null there. As in
    /// Flink, a path that can match several values gives an array of them.
    pub(super) fn find<'a>(&self, text: &'a str, row: &Input<'_>) -> Outcome<Option<Cow<'a, str>>> {
        let Some(root) = document(text, row)? else { return Ok(None) };
        let search = Search { root, row };
        let is_single = |segment: &&Segment| {
            let selectors = segment.selectors().as_slice();
            segment.is_child() && matches!(selectors, [Selector::Name(_) | Selector::Index(_)])
        };
        let segments = self.query.segments();
        let (single, rest) = segments.split_at(segments.iter().take_while(is_single).count());
        let start = search.follow(vec![root], single)?;
        if start.is_empty() && (rest.is_empty() || !self.is_lax) {
            return Ok(None);
        }
        let found = search.follow(start, rest)?;
        Ok(match (rest, self.counts) {
            ([], false) => Some(found[0].get()).filter(|json| *json != "null").map(Cow::from),
            ([], true) if !found[0].get().starts_with(['[', '{']) => None,
            ([], true) => Some(children(found[0], row)?.len().to_string().into()),
            (_, true) => Some(found.len().to_string().into()),
            (_, false) => {
                let mut array = String::from("[");
                for (index, json) in found.iter().enumerate() {
                    array += if index > 0 { "," } else { "" };
                    append(&mut array, json.get())?;
                }
                Some((array + "]").into())
            }
        })
    }
}

/// None if the text is not JSON.
pub(super) fn document<'a>(text: &'a str, row: &Input<'_>) -> Outcome<Option<&'a RawValue>> {
    row.spend(2 * text.len())?;
    Ok(serde_json::from_str(text).ok())
}

/// None for anything but an object. Of two members with the same name, the last counts.
pub(super) fn members<'a>(
    json: &'a RawValue,
    row: &Input<'_>,
) -> Outcome<Option<BTreeMap<String, &'a RawValue>>> {
    let text = json.get();
    let members = text.starts_with('{').then(|| serde_json::from_str(text).ok()).flatten();
    row.spend(text.len() + 4 * NODE_TICKS * members.as_ref().map_or(1, BTreeMap::len))?;
    Ok(members)
}

pub(super) fn elements<'a>(json: &'a RawValue, row: &Input<'_>) -> Outcome<Vec<&'a RawValue>> {
    let text = json.get();
    let elements = text.starts_with('[').then(|| serde_json::from_str(text).ok()).flatten();
    row.spend(text.len() + NODE_TICKS * elements.as_ref().map_or(1, Vec::len))?;
    Ok(elements.unwrap_or_default())
}

/// The elements, or the values of the members, in the order of the document.
fn children<'a>(json: &'a RawValue, row: &Input<'_>) -> Outcome<Vec<&'a RawValue>> {
    let Some(members) = members(json, row)? else { return elements(json, row) };
    let mut values: Vec<_> = members.into_values().collect();
    // The values are slices of one text, so their addresses give their order in it.
    values.sort_by_key(|value| value.get().as_ptr());
    Ok(values)
}

/// Negative if it is before the first element.
fn offset(index: Index, length: usize) -> i64 {
    match index {
        Index::FromStart(index) => index.as_u64().cast_signed(),
        Index::FromEnd(index) => length as i64 - index.as_u64().cast_signed(),
    }
}

/// RFC 9535 §2.3.4.2.2
fn slice<'a>(elements: &[&'a RawValue], slice: &Slice) -> Vec<&'a RawValue> {
    let length = elements.len();
    let bound =
        |index, shift: i64| (offset(index, length) + shift).clamp(0, length as i64) as usize;
    match slice.step() {
        Step::Forward(step) if step.as_u64() == 0 => Vec::new(),
        Step::Forward(step) => {
            let range = bound(slice.start(), 0)..slice.end().map_or(length, |end| bound(end, 0));
            range.step_by(step.as_u64() as usize).map(|at| elements[at]).collect()
        }
        Step::Backward(step) => {
            let range = slice.end().map_or(0, |end| bound(end, 1))..bound(slice.start(), 1);
            range.rev().step_by(step.as_u64() as usize).map(|at| elements[at]).collect()
        }
    }
}

struct Search<'a, 'b> {
    root: &'a RawValue,
    row: &'b Input<'b>,
}

impl<'a> Search<'a, '_> {
    fn follow(&self, mut nodes: Vec<&'a RawValue>, path: &[Segment]) -> Outcome<Vec<&'a RawValue>> {
        for segment in path {
            let mut open = std::mem::take(&mut nodes);
            open.reverse();
            while let Some(node) = open.pop() {
                for selector in segment.selectors().as_slice() {
                    nodes.extend(self.select(node, selector)?);
                    // Each takes at least a byte in the result.
                    check_size(nodes.len())?;
                }
                if segment.is_descendant() {
                    open.extend(children(node, self.row)?.into_iter().rev());
                }
            }
        }
        Ok(nodes)
    }

    fn select(&self, node: &'a RawValue, selector: &Selector) -> Outcome<Vec<&'a RawValue>> {
        Ok(match selector {
            Selector::Name(name) => Vec::from_iter(self.member(node, name.unquoted())?),
            Selector::Index(index) => Vec::from_iter(self.element(node, *index)?),
            Selector::Wildcard => children(node, self.row)?,
            Selector::Slice(range) => slice(&elements(node, self.row)?, range),
            Selector::Filter(condition) => {
                // In Flink, a filter tests an object itself, and not its members.
                let is_object = node.get().starts_with('{');
                let mut kept = Vec::new();
                for child in if is_object { vec![node] } else { elements(node, self.row)? } {
                    kept.extend(self.holds(child, condition)?.then_some(child));
                }
                kept
            }
        })
    }

    fn member(&self, node: &'a RawValue, name: &str) -> Outcome<Option<&'a RawValue>> {
        Ok(members(node, self.row)?.and_then(|members| members.get(name).copied()))
    }

    fn element(&self, node: &'a RawValue, index: Index) -> Outcome<Option<&'a RawValue>> {
        let elements = elements(node, self.row)?;
        let at = usize::try_from(offset(index, elements.len())).ok();
        Ok(at.and_then(|at| elements.get(at).copied()))
    }

    fn holds(&self, node: &'a RawValue, condition: &LogicalExpr) -> Outcome<bool> {
        self.row.spend(2 * NODE_TICKS)?;
        let exists = |start, query: &JsonPathQuery| {
            self.follow(vec![start], query.segments()).map(|found| !found.is_empty())
        };
        Ok(match condition {
            LogicalExpr::Or(a, b) => self.holds(node, a)? || self.holds(node, b)?,
            LogicalExpr::And(a, b) => self.holds(node, a)? && self.holds(node, b)?,
            LogicalExpr::Not(inner) => !self.holds(node, inner)?,
            LogicalExpr::Test(TestExpr::Relative(query)) => exists(node, query)?,
            LogicalExpr::Test(TestExpr::Absolute(query)) => exists(self.root, query)?,
            LogicalExpr::Comparison(test) => {
                let a = self.operand(node, test.lhs())?;
                let b = self.operand(node, test.rhs())?;
                let order = order(a.as_ref(), b.as_ref());
                match test.op() {
                    ComparisonOp::EqualTo => order.is_some_and(Ordering::is_eq),
                    ComparisonOp::NotEqualTo => order.is_none_or(Ordering::is_ne),
                    ComparisonOp::LessThan => order.is_some_and(Ordering::is_lt),
                    ComparisonOp::LesserOrEqualTo => order.is_some_and(Ordering::is_le),
                    ComparisonOp::GreaterThan => order.is_some_and(Ordering::is_gt),
                    ComparisonOp::GreaterOrEqualTo => order.is_some_and(Ordering::is_ge),
                }
            }
        })
    }

    fn operand(&self, node: &'a RawValue, of: &Comparable) -> Outcome<Option<serde_json::Value>> {
        let (mut node, query) = match of {
            Comparable::RelativeSingularQuery(query) => (node, query),
            Comparable::AbsoluteSingularQuery(query) => (self.root, query),
            Comparable::Literal(literal) => {
                return Ok(Some(match literal {
                    Literal::String(text) => text.unquoted().into(),
                    Literal::Number(JsonNumber::Int(number)) => number.as_i64().into(),
                    Literal::Number(JsonNumber::Float(number)) => number.as_f64().into(),
                    Literal::Bool(truth) => (*truth).into(),
                    Literal::Null => serde_json::Value::Null,
                }));
            }
        };
        for segment in query.segments() {
            let next = match segment {
                SingularSegment::Name(name) => self.member(node, name.unquoted())?,
                SingularSegment::Index(index) => self.element(node, *index)?,
            };
            let Some(next) = next else { return Ok(None) };
            node = next;
        }
        self.row.spend(NODE_TICKS * node.get().len())?;
        Ok(serde_json::from_str(node.get()).ok())
    }
}

/// Only numbers and strings have an order; other values can be equal (RFC 9535 §2.3.5.2.2).
fn order(a: Option<&serde_json::Value>, b: Option<&serde_json::Value>) -> Option<Ordering> {
    use serde_json::Value::{Number, String};
    match (a, b) {
        (Some(Number(a)), Some(Number(b))) => match a.as_i128().zip(b.as_i128()) {
            Some((a, b)) => Some(a.cmp(&b)),
            None => a.as_f64().partial_cmp(&b.as_f64()),
        },
        (Some(String(a)), Some(String(b))) => Some(a.cmp(b)),
        _ => (a == b).then_some(Ordering::Equal),
    }
}
