//! Merges layers, and records the source of each field. It does no I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
};

use serde_json::{Map, Value};

use crate::{
    error::{Fault, Source},
    variable::{Variable, strip_prefix},
};

/// The current content of a source.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Layer {
    pub(crate) source: Source,
    /// Null if it sets nothing.
    pub(crate) value: Result<Value, Fault>,
    /// A variable sets nothing until its field is found.
    pub(crate) variable: Option<Variable>,
}

impl Layer {
    pub(crate) const fn new(source: Source, value: Result<Value, Fault>) -> Self {
        Self { source, value, variable: None }
    }

    /// The layer of a variable; `None` if its name lacks the prefix.
    pub(crate) fn variable(
        prefix: &str,
        name: &str,
        text: Option<&str>,
        is_lenient: bool,
    ) -> Option<Self> {
        let rest = strip_prefix(prefix, name)?;
        Some(Self {
            source: Source::Variable(name.to_owned()),
            value: text.map(|_| Value::Null).ok_or_else(|| Fault::new("the value is not UTF-8")),
            variable: text.map(|text| Variable::new(rest, text, is_lenient)),
        })
    }
}

/// A value that is not a table with entries, and its source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Field {
    /// The value.
    pub value: Value,
    /// The last layer that sets it.
    pub source: Source,
}

/// One valid version of a configuration.
pub struct Snapshot<T> {
    /// The value.
    pub value: Arc<T>,
    /// The fields that the layers set, by paths such as `db.port`. A list is one field, and a key
    /// with a dot is in quotes. Defaults of `serde` attributes are not listed.
    pub fields: BTreeMap<String, Field>,
    /// The variables of [`Builder::env`](crate::Builder::env) that match no field.
    pub unknown_variables: Vec<Source>,
}

impl<T> Snapshot<T> {
    pub(crate) fn new(value: T, merged: &Value, layers: &[Layer], unknown: Vec<Source>) -> Self {
        let mut fields = BTreeMap::new();
        flatten(merged, &mut Vec::new(), layers, &mut fields);
        Self { value: Arc::new(value), fields, unknown_variables: unknown }
    }

    /// The paths of the fields that were added, removed or changed, in order.
    pub(crate) fn changed_since(&self, old: &Self) -> Vec<String> {
        let paths: BTreeSet<_> = self.fields.keys().chain(old.fields.keys()).collect();
        let differs = |path: &&String| {
            let [new, old] = [self, old].map(|of| of.fields.get(*path).map(|field| &field.value));
            new != old
        };
        paths.into_iter().filter(differs).cloned().collect()
    }
}

/// Omits the values, which may be secrets.
impl<T> fmt::Debug for Snapshot<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Snapshot").field("fields", &self.fields.keys()).finish_non_exhaustive()
    }
}

/// Merges the layers without a fault, of which later ones win.
pub(crate) fn merge_all<'a>(layers: impl Iterator<Item = &'a Layer>) -> Value {
    let mut merged = Value::Object(Map::new());
    for layer in layers {
        // A variable that chooses a variant replaces the one of lower layers.
        let mut lower = Some(&mut merged);
        for step in layer.variable.iter().flat_map(|variable| &variable.path) {
            lower = lower.and_then(Value::as_object_mut).and_then(|table| {
                table.retain(|key, _| !step.is_variant || *key == step.key);
                table.get_mut(&step.key)
            });
        }
        merge(&mut merged, layer.value.as_ref().unwrap_or(&Value::Null));
    }
    merged
}

/// Tables are merged key by key, null sets nothing, and any other value replaces the lower one.
fn merge(lower: &mut Value, upper: &Value) {
    match upper {
        Value::Null => {}
        Value::Object(table) => {
            if !lower.is_object() {
                *lower = Map::new().into();
            }
            for (key, value) in table.iter().filter(|(_, value)| !value.is_null()) {
                merge(&mut lower[key], value);
            }
        }
        _ => lower.clone_from(upper),
    }
}

fn lookup<'a>(value: &'a Value, keys: &[impl AsRef<str>]) -> Option<&'a Value> {
    keys.iter()
        .try_fold(value, |value, key| value.get(key.as_ref()))
        .filter(|value| !value.is_null())
}

/// The index of the last layer that sets a field.
pub(crate) fn last_with(layers: &[Layer], keys: &[impl AsRef<str>]) -> Option<usize> {
    layers
        .iter()
        .rposition(|layer| layer.value.as_ref().is_ok_and(|all| lookup(all, keys).is_some()))
}

fn flatten<'a>(
    value: &'a Value,
    keys: &mut Vec<&'a str>,
    layers: &[Layer],
    fields: &mut BTreeMap<String, Field>,
) {
    if let Some(table) = value.as_object().filter(|table| keys.is_empty() || !table.is_empty()) {
        for (key, value) in table {
            keys.push(key);
            flatten(value, keys, layers, fields);
            keys.pop();
        }
        return;
    }
    let quoted =
        |key: &&str| if key.contains(['.', '"']) { format!("{key:?}") } else { (*key).into() };
    let path = keys.iter().map(quoted).collect::<Vec<_>>().join(".");
    let source =
        layers[last_with(layers, keys.as_slice()).expect("a layer has set it")].source.clone();
    fields.insert(path, Field { value: value.clone(), source });
}
