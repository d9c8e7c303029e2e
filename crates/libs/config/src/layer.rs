//! Merges layers into a typed value, and records the source of each field. It does no I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
};

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use serde_path_to_error::Segment;

use crate::{
    error::{Error, Fault, Source},
    format::Format,
};

/// The current content of a source.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Layer {
    pub(crate) source: Source,
    /// Null if it sets nothing.
    pub(crate) value: Result<Value, Fault>,
    /// For a variable that looks like JSON: the value to use if the field needs a string.
    pub(crate) as_text: Option<Value>,
}

impl Layer {
    pub(crate) const fn new(source: Source, value: Result<Value, Fault>) -> Self {
        Self { source, value, as_text: None }
    }

    /// The layer of a variable; `None` if its name lacks the prefix.
    pub(crate) fn variable(prefix: &str, name: &str, text: Option<&str>) -> Option<Self> {
        let path = name.strip_prefix(prefix)?.to_lowercase();
        let source = Source::Variable(name.to_owned());
        let Some(text) = text else {
            return Some(Self::new(source, Err(Fault::new("the value is not UTF-8"))));
        };
        let nest =
            |value| path.rsplit("__").fold(value, |value, key| Value::from_iter([(key, value)]));
        Some(match Format::Json.parse(text) {
            Ok(Value::Null | Value::String(_)) | Err(_) => Self::new(source, Ok(nest(text.into()))),
            Ok(value) => Self { source, value: Ok(nest(value)), as_text: Some(nest(text.into())) },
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
}

impl<T> Snapshot<T> {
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

/// A rule of the program for its configuration.
pub(crate) type Rule<T> = Box<dyn Fn(&T) -> Result<(), Fault> + Send>;

/// Merges the layers, of which later ones win, and checks the rules.
pub(crate) fn resolve<T: DeserializeOwned>(
    mut layers: Vec<Layer>,
    rules: &[Rule<T>],
) -> Result<Snapshot<T>, Error> {
    // Each repetition turns one more variable into text.
    loop {
        let mut merged = Value::Object(Map::new());
        for Layer { source, value, .. } in &layers {
            match value {
                Ok(value) => merge(&mut merged, value),
                Err(fault) => {
                    return Err(Error { layer: Some(source.clone()), fault: fault.clone() });
                }
            }
        }
        let error = match serde_path_to_error::deserialize(&merged) {
            Ok(value) => {
                let checked = rules.iter().try_for_each(|rule| rule(&value));
                checked.map_err(|fault| Error { layer: None, fault })?;
                let mut fields = BTreeMap::new();
                flatten(&merged, &mut Vec::new(), &layers, &mut fields);
                return Ok(Snapshot { value: Arc::new(value), fields });
            }
            Err(error) => error,
        };
        let keys = error.path().iter().map_while(|segment| match segment {
            Segment::Map { key } | Segment::Enum { variant: key } => Some(key.as_str()),
            Segment::Seq { .. } | Segment::Unknown => None,
        });
        let keys: Vec<&str> = keys.collect();
        let reason = error.inner().to_string();
        let path = if keys.is_empty() { String::new() } else { error.path().to_string() };
        let is_general = keys.is_empty() || reason.starts_with("missing field");
        let layer = last_with(&layers, &keys).filter(|_| !is_general);
        if let Some(index) = layer
            && reason.starts_with("invalid type")
            && let Some(text) = layers[index].as_text.take()
            && lookup(&text, &keys).is_some_and(Value::is_string)
        {
            layers[index].value = Ok(text);
            continue;
        }
        let layer = layer.map(|index| layers[index].source.clone());
        return Err(Error { layer, fault: Fault::at(path, reason) });
    }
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

fn lookup<'a>(value: &'a Value, keys: &[&str]) -> Option<&'a Value> {
    keys.iter().try_fold(value, |value, key| value.get(key)).filter(|value| !value.is_null())
}

/// The index of the last layer that sets a field.
fn last_with(layers: &[Layer], keys: &[&str]) -> Option<usize> {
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
    let source = layers[last_with(layers, keys).expect("a layer has set it")].source.clone();
    fields.insert(path, Field { value: value.clone(), source });
}
