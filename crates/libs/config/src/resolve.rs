//! Turns layers into a typed value. It does no I/O, and a panic of the program's code is an error.
//!
//! Some values depend on the type. A variable must find its field, `8` may be a number or a string,
//! and `inf` a string or a float. Each decision can reveal further fields, so the read is repeated.

use serde::de::{DeserializeOwned, Unexpected};
use serde_json::Value;

use crate::{
    error::{Error, Fault, catch_panic},
    layer::{Layer, Snapshot, last_with, merge_all},
    reader::{Failure, Node, Trace, non_finite, read},
    variable::{Search, Variable},
};

/// A rule of the program for its configuration.
pub(crate) type Rule<T> = Box<dyn Fn(&T) -> Result<(), Fault> + Send>;

/// Merges the layers, of which later ones win, and checks the rules.
pub(crate) fn resolve<T: DeserializeOwned>(
    layers: Vec<Layer>,
    rules: &[Rule<T>],
) -> Result<Snapshot<T>, Error> {
    if let Some((layer, fault)) =
        layers.iter().find_map(|layer| Some((layer, layer.value.as_ref().err()?)))
    {
        return Err(Error { layer: Some(layer.source.clone()), fault: fault.clone() });
    }
    let probe = |node: Node<'_>| read::<T>(node).1;
    let mut draft = Draft { layers, merged: Value::Null, floats: Vec::new(), probe };
    draft.place_variables();
    let (result, trace) = loop {
        let (result, trace) = read::<T>(draft.node());
        if !draft.reinterpret(result.as_ref().err(), &trace) {
            break (result, trace);
        }
        draft.place_variables();
    };
    let mut unknown = Vec::new();
    for (index, variable) in draft.variables() {
        match &variable.miss {
            Some(_) if variable.is_lenient => unknown.push(draft.layers[index].source.clone()),
            Some(miss) if miss.is_certain || result.is_ok() => {
                return Err(draft.error(Some(index), miss.fault.clone()));
            }
            _ => {}
        }
    }
    let value = result.map_err(|failure| draft.attribute(failure, &trace))?;
    draft.check_effects(&trace)?;
    let checked = catch_panic("a rule", || rules.iter().try_for_each(|rule| rule(&value)));
    checked.flatten().map_err(|fault| Error { layer: None, fault })?;
    if !unknown.is_empty() {
        tracing::warn!(variables = ?unknown, "variables match no field");
    }
    Ok(Snapshot::new(value, &draft.merged, &draft.layers, unknown))
}

/// The layers with the decisions so far.
struct Draft {
    layers: Vec<Layer>,
    merged: Value,
    /// The strings that are read as floats, by their paths.
    floats: Vec<(Vec<String>, f64)>,
    probe: fn(Node<'_>) -> Trace,
}

impl Draft {
    fn variables(&self) -> impl Iterator<Item = (usize, &Variable)> {
        self.layers
            .iter()
            .enumerate()
            .filter_map(|(at, layer)| Some((at, layer.variable.as_ref()?)))
    }

    /// The variables with a field that no later layer sets, and its keys.
    fn effective(&self) -> impl Iterator<Item = (usize, &Variable, Vec<String>)> {
        let all = self.variables().map(|(index, variable)| (index, variable, variable.keys()));
        all.filter(|(index, _, keys)| last_with(&self.layers, keys) == Some(*index))
    }

    fn error(&self, layer: Option<usize>, fault: Fault) -> Error {
        Error { layer: layer.map(|index| self.layers[index].source.clone()), fault }
    }

    fn node(&self) -> Node<'_> {
        let mut node = Node::Value(&self.merged);
        self.floats.iter().for_each(|(path, number)| node.replace(path, Node::Float(*number)));
        node
    }

    fn change(&mut self, index: usize, change: impl FnOnce(&mut Variable)) {
        let layer = &mut self.layers[index];
        let variable = layer.variable.as_mut().expect("the index is that of a variable");
        change(variable);
        if !variable.path.is_empty() {
            layer.value = Ok(variable.nested());
        }
    }

    /// Searches all fields again while one is found: it may be the tag of an enum, for example.
    fn place_variables(&mut self) {
        let indexes: Vec<_> = self.variables().map(|(index, _)| index).collect();
        for _ in 0..=indexes.len() {
            let mut has_moved = false;
            for &index in &indexes {
                let others = || self.layers[..index].iter().chain(&self.layers[index + 1..]);
                let search = Search {
                    variable: self.layers[index].variable.as_ref().expect("it was just listed"),
                    merged: &merge_all(others()),
                    layers: others().filter_map(|layer| layer.value.as_ref().ok()).collect(),
                    read: self.probe,
                };
                let found = search.find();
                self.change(index, |variable| match found {
                    Ok(path) => {
                        has_moved |= path != variable.path;
                        variable.path = path;
                        variable.miss = None;
                    }
                    Err(miss) => variable.miss = Some(miss),
                });
            }
            if !has_moved {
                break;
            }
        }
        self.merged = merge_all(self.layers.iter());
    }

    /// Gives one refused value its other meaning, and returns whether there was one.
    fn reinterpret(&mut self, failure: Option<&Failure>, trace: &Trace) -> bool {
        self.reinterpret_as_text(failure, trace) || self.reinterpret_as_float(trace)
    }

    /// Reads a variable such as `8` as a string, if its field has refused it as JSON.
    fn reinterpret_as_text(&mut self, failure: Option<&Failure>, trace: &Trace) -> bool {
        let needs_text = |(_, variable, keys): &(usize, &Variable, Vec<String>)| {
            let reason = failure
                .filter(|failure| failure.keys == *keys)
                .map(|failure| failure.fault.reason.as_str());
            let is_mismatch = |reason: &str| reason.starts_with(&mismatch("type", &variable.value));
            variable.value != variable.text
                && (reason.is_some_and(is_mismatch)
                    || self.refusal(keys, &variable.value, trace).is_some_and(is_mismatch))
        };
        let variable = self.effective().find(needs_text).map(|(index, ..)| index);
        let Some(index) = variable else { return false };
        self.change(index, |variable| variable.value = variable.text.clone());
        true
    }

    /// Reads a string such as `inf` as a float, if its field has refused the string.
    fn reinterpret_as_float(&mut self, trace: &Trace) -> bool {
        // serde's message ends with "expected f32" or "expected f64".
        if !trace.has(", expected f") {
            return false;
        }
        let mut strings = Vec::new();
        non_finite_strings(&self.merged, &mut Vec::new(), &mut strings);
        let float = strings.into_iter().find_map(|(path, value)| {
            let is_new = self.floats.iter().all(|(known, _)| *known != path);
            let is_refused = is_new && self.refusal(&path, value, trace).is_some();
            if is_refused { Some((path, non_finite(value)?)) } else { None }
        });
        let Some(float) = float else { return false };
        self.floats.push(float);
        true
    }

    fn probe_at(&self, path: &[String]) -> Trace {
        let mut node = self.node();
        node.replace(path, Node::Invalid);
        (self.probe)(node)
    }

    /// The error with which each type at this path has refused the value. In flattened structs and
    /// tagged enums an error has no path, so it is recognised by what the field expects.
    fn refusal<'a>(&self, path: &[String], value: &Value, trace: &'a Trace) -> Option<&'a str> {
        let starts = ["type", "value"].map(|kind| mismatch(kind, value));
        let is_about_value = |error: &&String| starts.iter().any(|start| error.starts_with(start));
        let errors: Vec<_> = trace.errors.iter().filter(is_about_value).collect();
        if errors.is_empty() {
            return None;
        }
        let probed = self.probe_at(path);
        let refusals = probed.refusals().into_iter().map(|refusal| {
            let (_, expected) = refusal.split_once(", expected")?;
            errors.iter().find(|error| error.ends_with(expected)).map(|error| error.as_str())
        });
        refusals.collect::<Option<Vec<_>>>()?.first().copied()
    }

    /// The error of a variable whose value is refused.
    fn refused_variable(&self, trace: &Trace) -> Option<Error> {
        self.effective().find_map(|(index, variable, keys)| {
            let reason = self.refusal(&keys, &variable.value, trace)?;
            Some(self.error(Some(index), Fault::at(keys.join("."), reason)))
        })
    }

    fn attribute(&self, Failure { keys, fault }: Failure, trace: &Trace) -> Error {
        let is_general = keys.is_empty() || fault.reason.starts_with("missing field");
        let refused =
            self.refused_variable(trace).filter(|refused| refused.fault.reason == fault.reason);
        refused.unwrap_or_else(|| {
            let layer = if is_general { None } else { last_with(&self.layers, &keys) };
            self.error(layer, fault)
        })
    }

    /// Fails if a variable belongs to a part that serde has discarded, such as an incomplete
    /// flattened `Option`. An invalid value in its place then causes no further error.
    fn check_effects(&self, trace: &Trace) -> Result<(), Error> {
        if trace.errors.is_empty() {
            return Ok(());
        }
        for (index, _, keys) in self.effective() {
            let probed = self.probe_at(&keys);
            if let Some(refusal) = probed.refusals().first()
                && !probed.has_failed
                && probed.errors.len() == trace.errors.len()
                && let Some(at) = probed.errors.iter().position(|error| error == refusal)
            {
                let reason = format!("it has no effect: {}", trace.errors[at]);
                let ignored = self.error(Some(index), Fault::at(keys.join("."), reason));
                return Err(self.refused_variable(trace).unwrap_or(ignored));
            }
        }
        Ok(())
    }
}

/// The start of serde's message for a value with the wrong `kind`: "type" or "value".
fn mismatch(kind: &str, value: &Value) -> String {
    let found = match value {
        Value::Null => Unexpected::Unit,
        Value::Bool(flag) => Unexpected::Bool(*flag),
        Value::Number(number) if number.is_f64() => Unexpected::Other("floating point"),
        Value::Number(number) => return format!("invalid {kind}: integer `{number}`"),
        Value::String(text) => Unexpected::Str(text),
        Value::Array(_) => Unexpected::Seq,
        Value::Object(_) => Unexpected::Map,
    };
    format!("invalid {kind}: {found}")
}

fn non_finite_strings<'a>(
    value: &'a Value,
    path: &mut Vec<String>,
    found: &mut Vec<(Vec<String>, &'a Value)>,
) {
    let children: Vec<_> = match value {
        Value::Array(items) => {
            items.iter().enumerate().map(|(n, child)| (n.to_string(), child)).collect()
        }
        Value::Object(table) => table.iter().map(|(key, child)| (key.clone(), child)).collect(),
        _ => return found.extend(non_finite(value).map(|_| (path.clone(), value))),
    };
    for (key, child) in children {
        path.push(key);
        non_finite_strings(child, path, found);
        path.pop();
    }
}
