//! Upper bounds for the work of compiling a schema and of validating a document.
//!
//! A few references make validation exponential. So a dry run applies each subschema to every value
//! that it might apply to, counts the work, and stops at a limit. References are restricted to JSON
//! Pointers from the root, so that the dry run resolves them as the validator does.

use std::collections::{BTreeMap, BTreeSet};

use percent_encoding::percent_decode_str;
use regex_automata::nfa::thompson::NFA;
use serde_json::Value;

use super::numbers::{self, Verdicts};
use crate::error::Fault;

/// The most subschemas of a schema.
const SUBSCHEMAS_MAX: usize = 4_096;
/// The longest path of a subschema, and the longest pattern or `$id`, in bytes.
const TEXT_BYTES_MAX: usize = 1_024;
/// The most patterns of a schema.
const PATTERNS_MAX: usize = 128;
/// The largest compiled pattern, in bytes.
const AUTOMATON_BYTES_MAX: usize = 512 << 10;
/// The most subschemas that are applied within each other; the validator recurses for each.
const NESTING_MAX: usize = 128;
/// The most work of a validation, in units of about one comparison.
const WORK_MAX: usize = 16_000_000;
/// The work of applying a subschema, which may allocate an error.
const WORK_PER_SUBSCHEMA: usize = 64;

/// The number of states of each pattern's automaton.
pub(super) type Patterns = BTreeMap<String, usize>;

/// What the subschemas of a keyword apply to.
#[derive(Clone, Copy)]
enum Target {
    Same,
    NamedProperty,
    Properties,
    Names,
    Items,
    Nothing,
}

/// The target of a keyword with subschemas, and whether they are in a table by name.
fn applicator(keyword: &str) -> Option<(Target, bool)> {
    Some(match keyword {
        "allOf" | "anyOf" | "oneOf" | "not" | "if" | "then" | "else" => (Target::Same, false),
        "dependencies" | "dependentSchemas" => (Target::Same, true),
        "properties" => (Target::NamedProperty, true),
        "patternProperties" => (Target::Properties, true),
        "additionalProperties" | "unevaluatedProperties" => (Target::Properties, false),
        "propertyNames" => (Target::Names, false),
        "items" | "prefixItems" | "additionalItems" | "unevaluatedItems" | "contains" => {
            (Target::Items, false)
        }
        "$defs" | "definitions" => (Target::Nothing, true),
        "contentSchema" => (Target::Nothing, false),
        _ => return None,
    })
}

/// The subschemas in a keyword's argument, with their names if they have any.
fn subschemas(argument: &Value, named: bool) -> Vec<(&str, &Value)> {
    match argument {
        Value::Object(table) if named => table.iter().map(|(name, sub)| (&**name, sub)).collect(),
        Value::Array(list) => list.iter().map(|sub| ("", sub)).collect(),
        _ => vec![("", argument)],
    }
}

pub(super) fn resolve<'a>(root: &'a Value, reference: &str) -> Option<(String, &'a Value)> {
    let pointer = percent_decode_str(reference.strip_prefix('#')?).decode_utf8().ok()?;
    root.pointer(&pointer).map(|target| (pointer.into_owned(), target))
}

/// Checks that a schema can be compiled with bounded work, and measures its patterns.
pub(super) fn check_schema(root: &Value) -> Result<Patterns, Fault> {
    let mut patterns = Vec::new();
    let mut seen = BTreeSet::new();
    let mut open = vec![(String::new(), root)];
    while let Some((path, schema)) = open.pop() {
        if !seen.insert(path.clone()) {
            continue;
        }
        if seen.len() > SUBSCHEMAS_MAX {
            return Err(Fault::new(format!("it has more than {SUBSCHEMAS_MAX} subschemas")));
        }
        check_length(&path, "the path", &path)?;
        for (keyword, argument) in schema.as_object().into_iter().flatten() {
            let at = format!("{path}/{keyword}");
            match (keyword.as_str(), argument.as_str()) {
                ("$ref", Some(reference)) => {
                    open.push(resolve(root, reference).ok_or_else(|| {
                        let why = "must point to a part of this schema, like \"#/$defs/name\"";
                        Fault::at(&at, format!("{reference:?} {why}"))
                    })?)
                }
                ("$dynamicRef" | "$recursiveRef", _) => {
                    return Err(Fault::at(at, "it is not supported; use $ref"));
                }
                ("$id" | "id", Some(id)) if !path.is_empty() && !id.starts_with('#') => {
                    return Err(Fault::at(at, "only the root may have an address"));
                }
                ("$id" | "id", Some(id)) => check_length(&at, "the address", id)?,
                ("pattern", Some(pattern)) => patterns.push((at.clone(), pattern)),
                _ => {}
            }
            let Some((_, named)) = applicator(keyword) else { continue };
            for (index, (name, sub)) in subschemas(argument, named).into_iter().enumerate() {
                if keyword == "patternProperties" {
                    patterns.push((at.clone(), name));
                }
                let path = match argument {
                    Value::Array(_) => format!("{at}/{index}"),
                    _ if named => format!("{at}/{}", name.replace('~', "~0").replace('/', "~1")),
                    _ => at.clone(),
                };
                open.push((path, sub));
            }
        }
    }
    if patterns.len() > PATTERNS_MAX {
        return Err(Fault::new(format!("it has more than {PATTERNS_MAX} patterns")));
    }
    if patterns.iter().map(|(_, pattern)| translation(pattern)).fold(0, usize::saturating_add)
        > WORK_MAX
    {
        return Err(Fault::new("its patterns have too many escapes"));
    }
    patterns.into_iter().map(|(at, pattern)| Ok((pattern.into(), states(&at, pattern)?))).collect()
}

fn check_length(path: &str, what: &str, text: &str) -> Result<(), Fault> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(Fault::at(path, format!("{what} has more than {TEXT_BYTES_MAX} bytes")));
    }
    Ok(())
}

/// The work of parsing a pattern: the validator starts again for each escape that it translates.
fn translation(pattern: &str) -> usize {
    let escapes = pattern.matches('\\').count();
    (pattern.len() + 24 * escapes).saturating_mul(16 * (1 + escapes))
}

fn states(path: &str, pattern: &str) -> Result<usize, Fault> {
    // JSON Schema has no flags, and ignoring case takes long for large classes.
    let is_flag = |c: char| c == '-' || (c.is_ascii_alphabetic() && c != 'P');
    if pattern
        .replace(r"\\", "_")
        .replace(r"\(", "_")
        .split("(?")
        .skip(1)
        .any(|rest| rest.starts_with(is_flag))
    {
        return Err(Fault::at(path, format!("the pattern {pattern:?} has flags, such as (?i)")));
    }
    // In JSON Schema these classes are ASCII; those of Unicode are far larger.
    let classes = [(r"\\", r"\x5c"), (r"\w", "[0-9A-Z_a-z]"), (r"\d", "[0-9]")];
    let ascii = classes.iter().fold(pattern.to_owned(), |text, (from, to)| text.replace(from, to));
    check_length(path, "the pattern", &ascii)?;
    let config = NFA::config().nfa_size_limit(Some(AUTOMATON_BYTES_MAX));
    let why = match NFA::compiler().configure(config).build(&ascii) {
        Ok(automaton) => return Ok(automaton.states().len()),
        Err(error) if error.size_limit().is_some() => "repeats too much; use maxLength",
        Err(_) => "is malformed, or uses look-around or backreferences",
    };
    Err(Fault::at(path, format!("the pattern {pattern:?} {why}")))
}

/// Checks that a document can be validated with bounded work; [`check_schema`] has passed.
pub(super) fn check_work(
    root: &Value,
    patterns: &Patterns,
    document: &Value,
) -> Result<Verdicts, Fault> {
    let mut run = DryRun { root, patterns, left: WORK_MAX, verdicts: Verdicts::default() };
    run.apply(root, document, 0)?;
    run.spend(run.verdicts.work())?;
    Ok(run.verdicts)
}

struct DryRun<'a> {
    root: &'a Value,
    patterns: &'a Patterns,
    left: usize,
    verdicts: Verdicts,
}

impl DryRun<'_> {
    fn spend(&mut self, work: usize) -> Result<(), Fault> {
        let exceeded = || Fault::new("validating it is too much work; simplify the schema");
        self.left = self.left.checked_sub(work).ok_or_else(exceeded)?;
        Ok(())
    }

    fn search(&mut self, pattern: &str, text: &str) -> Result<(), Fault> {
        self.spend(self.patterns.get(pattern).unwrap_or(&0).saturating_mul(text.len()) / 8)
    }

    fn apply(&mut self, schema: &Value, value: &Value, nesting: usize) -> Result<(), Fault> {
        if nesting > NESTING_MAX {
            let why =
                format!("the schema's references form a cycle or nest {NESTING_MAX} levels deep");
            return Err(Fault::new(why));
        }
        let nesting = nesting + 1;
        self.spend(WORK_PER_SUBSCHEMA + 4 * nesting + width(value))?;
        let Some(keywords) = schema.as_object() else { return self.spend(size(schema)) };
        let text = value.as_str().unwrap_or_default();
        for (keyword, argument) in keywords {
            self.spend(8)?;
            match (keyword.as_str(), argument.as_str()) {
                ("$ref", Some(reference)) => {
                    self.spend(reference.len())?;
                    let (_, target) = resolve(self.root, reference).expect("it was checked");
                    self.apply(target, value, nesting)?;
                }
                ("pattern", Some(pattern)) => self.search(pattern, text)?,
                ("format", Some("regex")) => self.spend(translation(text))?,
                // The checks of these formats are quadratic.
                ("format", Some("idn-hostname" | "idn-email" | "iri" | "iri-reference")) => {
                    self.spend(text.len().saturating_pow(2))?;
                }
                ("format", _) => self.spend(text.len())?,
                ("uniqueItems", _) => {
                    self.spend(size(value).saturating_mul(1 + width(value) / 8))?
                }
                ("enum" | "const" | "required", _) => self.spend(size(argument))?,
                ("dependentRequired", _) => self.spend(WORK_PER_SUBSCHEMA * size(argument))?,
                _ if numbers::KEYWORDS.contains(&keyword.as_str()) => {
                    self.spend(16)?;
                    self.verdicts.record(schema, keyword, value);
                }
                _ => self.descend(keyword, argument, value, nesting)?,
            }
        }
        Ok(())
    }

    fn descend(
        &mut self,
        keyword: &str,
        argument: &Value,
        value: &Value,
        nesting: usize,
    ) -> Result<(), Fault> {
        let (target, named) = match applicator(keyword) {
            None | Some((Target::Nothing, _)) => return Ok(()),
            Some(found) => found,
        };
        for (name, sub) in subschemas(argument, named) {
            self.spend(2)?;
            match (target, value) {
                (Target::Same, _) => self.apply(sub, value, nesting)?,
                (Target::NamedProperty, Value::Object(table)) => {
                    table.get(name).map_or(Ok(()), |value| self.apply(sub, value, nesting))?;
                }
                (Target::Properties, Value::Object(table)) => {
                    for (key, value) in table {
                        self.search(name, key)?;
                        self.apply(sub, value, nesting)?;
                    }
                }
                (Target::Names, Value::Object(table)) => {
                    table
                        .keys()
                        .try_for_each(|key| self.apply(sub, &key.as_str().into(), nesting))?;
                }
                (Target::Items, Value::Array(items)) => {
                    items.iter().try_for_each(|item| self.apply(sub, item, nesting))?;
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// The work of reading the top level of a value.
fn width(value: &Value) -> usize {
    match value {
        Value::String(text) => text.len() / 4,
        Value::Array(items) => items.len(),
        Value::Object(table) => table.keys().map(|key| 4 + key.len() / 4).sum(),
        _ => 0,
    }
}

/// The work of reading all of a value.
fn size(value: &Value) -> usize {
    let below = match value {
        Value::Array(items) => items.iter().map(size).sum(),
        Value::Object(table) => table.values().map(size).sum(),
        _ => 0,
    };
    1 + width(value) + below
}
