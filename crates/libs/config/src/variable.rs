//! Finds the field that an environment variable names, however the type spells it.
//!
//! A plain struct or enum lists its names. In maps, flattened structs and tagged enums, each likely
//! spelling is tried with a probe (see the module `reader`). It does no I/O.

use serde_json::Value;

use crate::{
    error::Fault,
    format::Format,
    reader::{Entries, Node, Trace},
};

/// A key that no struct has, and that a map accepts.
const NO_FIELD: &str = "quorateprobe";
/// A larger table is a map, whose keys have no aliases.
const FIELDS_MAX: usize = 1_000;

/// A variable with the prefix.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Variable {
    /// The parts of its name after the prefix.
    segments: Vec<String>,
    pub(crate) text: Value,
    /// The text as JSON, until its field turns out to need a string.
    pub(crate) value: Value,
    /// Whether it may match no field.
    pub(crate) is_lenient: bool,
    /// Empty until it has matched a field.
    pub(crate) path: Vec<Step>,
    /// Why the last search found no field.
    pub(crate) miss: Option<Miss>,
}

/// A key on the way to a field.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Step {
    pub(crate) key: String,
    /// Whether it chooses the variant of an enum, and so excludes other keys.
    pub(crate) is_variant: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Miss {
    pub(crate) fault: Fault,
    /// False if another fault may have kept the probes from the field.
    pub(crate) is_certain: bool,
}

/// A variable's name without the prefix. An underscore ends a prefix that has no separator.
pub(crate) fn strip_prefix<'a>(prefix: &str, name: &'a str) -> Option<&'a str> {
    let (start, rest) = name.split_at_checked(prefix.len())?;
    let separator = if prefix.ends_with(char::is_alphanumeric) { "_" } else { "" };
    if start.eq_ignore_ascii_case(prefix) { rest.strip_prefix(separator) } else { None }
}

impl Variable {
    pub(crate) fn new(name: &str, text: &str, is_lenient: bool) -> Self {
        let value = match Format::Json.parse(text) {
            Ok(Value::Null | Value::String(_)) | Err(_) => text.into(),
            Ok(value) => value,
        };
        let segments = name.split("__").map(str::to_owned).collect();
        Self { segments, text: text.into(), value, is_lenient, path: Vec::new(), miss: None }
    }

    pub(crate) fn keys(&self) -> Vec<String> {
        self.path.iter().map(|step| step.key.clone()).collect()
    }

    /// Its value within the tables of its path.
    pub(crate) fn nested(&self) -> Value {
        let nest = |value, step: &Step| Value::from_iter([(step.key.as_str(), value)]);
        self.path.iter().rev().fold(self.value.clone(), nest)
    }
}

/// The search for the field of one variable.
pub(crate) struct Search<'a> {
    pub(crate) variable: &'a Variable,
    /// All other layers, merged and each by itself. Only the latter have the keys of nulls.
    pub(crate) merged: &'a Value,
    pub(crate) layers: Vec<&'a Value>,
    /// Reads the configuration's type.
    pub(crate) read: fn(Node<'_>) -> Trace,
}

impl Search<'_> {
    pub(crate) fn find(&self) -> Result<Vec<Step>, Miss> {
        let mut path = Vec::new();
        for segment in &self.variable.segments {
            let control = self.probe(&path, vec![(NO_FIELD, Node::Invalid)], false);
            let step = match control.names {
                Some(names) => self.among(names, &path, segment, &control),
                None => self.by_probes(&path, segment, &control),
            };
            let Some(step) = step else { return Err(miss(&path, control.names)) };
            path.push(step);
        }
        Ok(path)
    }

    fn among(&self, names: &[&str], path: &[Step], segment: &str, control: &Trace) -> Option<Step> {
        let exact = spellings(segment).into_iter().find(|name| names.contains(&name.as_str()));
        let similar = || names.iter().find(|name| letters(name) == letters(segment));
        let key = exact.or_else(|| similar().map(|name| (*name).to_owned()))?;
        if control.is_enum {
            return Some(Step { key, is_variant: true });
        }
        let field_of = |key: &str| self.probe(path, vec![(key, Node::Invalid)], false).field;
        let field = field_of(&key).filter(|field| Some(*field) != control.field);
        let is_alias = |other: &str, _: &Value| {
            field.is_some() && names.contains(&other) && field_of(other) == field
        };
        Some(Step { key: self.name_in_use(path, key, is_alias), is_variant: false })
    }

    fn by_probes(&self, path: &[Step], segment: &str, control: &Trace) -> Option<Step> {
        let is_variant = control.has("map with a single key")
            && self
                .probe(path, vec![(NO_FIELD, Node::Invalid)], true)
                .has(&format!("unknown variant `{NO_FIELD}`"));
        let tables = self.layers.iter().rev().filter_map(|layer| table(layer, path));
        let known: Vec<&str> = tables.flat_map(|table| table.keys().map(String::as_str)).collect();
        let variants = is_variant.then(|| self.probe(path, vec![(NO_FIELD, Node::Invalid)], true));
        let mentioned = &variants.as_ref().unwrap_or(control).mentioned;
        let mut candidates = spellings(segment);
        for name in known.iter().chain(mentioned).filter(|name| letters(name) == letters(segment)) {
            if !candidates.iter().any(|candidate| candidate == name) {
                candidates.push((*name).to_owned());
            }
        }

        // Only a field of a struct must not occur twice.
        let is_repeated = |key: &str, value: &Value, again: &str| {
            let entries = vec![(key, Node::Value(value)), (again, Node::Invalid)];
            !control.has("duplicate field")
                && self.probe(path, entries, false).has("duplicate field")
        };
        let is_field = |key: &String| {
            let trace = self.probe(path, vec![(key.as_str(), Node::Invalid)], is_variant);
            let Variable { value, text, .. } = self.variable;
            (!trace.refusals().is_empty() && trace.refusals() != control.refusals())
                || [value, text].into_iter().any(|value| is_repeated(key, value, key))
        };
        if let Some(key) = candidates.into_iter().find(is_field) {
            let is_alias = |other: &str, value: &Value| is_repeated(other, value, &key);
            return Some(Step { key: self.name_in_use(path, key.clone(), is_alias), is_variant });
        }

        // A map accepts any key. An existing one is preferred.
        let lower = segment.to_lowercase();
        let existing =
            [segment, &lower].into_iter().find(|key| known.contains(key)).or_else(|| {
                known
                    .iter()
                    .copied()
                    .find(|key| words(key) == words(segment) || key.to_lowercase() == lower)
            });
        let step = Step { key: existing.unwrap_or(&lower).to_owned(), is_variant: false };
        (!control.refusals().is_empty() && !segment.is_empty()).then_some(step)
    }

    /// The alias under which another layer sets the same field, or else `key`.
    fn name_in_use(
        &self,
        path: &[Step],
        key: String,
        is_alias: impl Fn(&str, &Value) -> bool,
    ) -> String {
        table(self.merged, path)
            .filter(|table| !table.contains_key(&key) && table.len() <= FIELDS_MAX)
            .and_then(|table| table.iter().find(|(other, value)| is_alias(other, value)))
            .map_or(key, |(alias, _)| alias.clone())
    }

    /// Reads with `entries` in the table at `path`, before its other entries or `alone`. The path
    /// comes first in each table, so that other faults do not end the read before it.
    fn probe<'a>(&'a self, path: &'a [Step], entries: Entries<'a>, alone: bool) -> Trace {
        fn insert<'a>(
            mut node: Node<'a>,
            path: &'a [Step],
            mut first: Entries<'a>,
            alone: bool,
        ) -> Node<'a> {
            let mut others = node.take_entries();
            let Some((step, rest)) = path.split_first() else {
                others.retain(|(key, _)| !alone && first.iter().all(|entry| entry.0 != *key));
                first.append(&mut others);
                return Node::Probed(first);
            };
            let position = others.iter().position(|(key, _)| *key == step.key);
            let child = position.map_or(Node::Invalid, |position| others.remove(position).1);
            others.retain(|_| !step.is_variant);
            others.insert(0, (&step.key, insert(child, rest, first, alone)));
            Node::Table(others)
        }
        (self.read)(insert(Node::Value(self.merged), path, entries, alone))
    }
}

fn table<'a>(value: &'a Value, path: &[Step]) -> Option<&'a serde_json::Map<String, Value>> {
    path.iter().try_fold(value, |value, step| value.get(&step.key))?.as_object()
}

fn miss(path: &[Step], names: Option<&[&str]>) -> Miss {
    let path: Vec<_> = path.iter().map(|step| step.key.as_str()).collect();
    let known = names.map(|names| format!(" of `{}`", names.join("`, `"))).unwrap_or_default();
    let reason = format!(
        "it matches no field{known}; correct its name, in which `__` separates the levels, or \
         use `env` in place of `strict_env`"
    );
    Miss { fault: Fault::at(path.join("."), reason), is_certain: names.is_some() }
}

/// A name without its case and separators.
fn letters(name: &str) -> String {
    words(name).concat()
}

/// The words of a name in any style, in lower case.
fn words(name: &str) -> Vec<String> {
    let mut spaced = String::new();
    let mut follows_lower = false;
    for c in name.chars() {
        if follows_lower && c.is_uppercase() {
            spaced.push(' ');
        }
        follows_lower = c.is_lowercase();
        spaced.push(if c.is_alphanumeric() { c } else { ' ' });
    }
    spaced.split_whitespace().map(str::to_lowercase).collect()
}

/// A name as it is written, and in each style of serde's `rename_all`; the most likely first.
fn spellings(name: &str) -> Vec<String> {
    let words = words(name);
    let capitalize = |word: &String| {
        let mut chars = word.chars();
        chars.next().into_iter().flat_map(char::to_uppercase).chain(chars).collect::<String>()
    };
    let camel = words.iter().take(1).cloned().chain(words.iter().skip(1).map(capitalize));
    let joined = ["_", "-", "", "."].map(|separator| words.join(separator));
    let first = if name.contains(char::is_lowercase) { name.into() } else { name.to_lowercase() };
    let styles = [first, camel.collect(), words.iter().map(capitalize).collect(), name.into()];
    let upper = joined.clone().map(|name| name.to_uppercase());
    let mut all = Vec::new();
    for spelling in styles.into_iter().chain(joined).chain(upper) {
        if !all.contains(&spelling) {
            all.push(spelling);
        }
    }
    all
}
