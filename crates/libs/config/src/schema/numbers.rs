//! Makes the validator's verdicts on numbers exact.
//!
//! The validator compares floats, so it takes 2⁵³ + 1 for even, and 0.07 for no multiple of 0.01. The
//! dry run records each number that a keyword may apply to. A keyword that the validator would
//! evaluate wrongly is replaced, for this document, by the list of the numbers that violate it.

use std::collections::BTreeMap;

use serde_json::{Map, Number, Value, json};

use crate::{error::Fault, number::Digits};

/// The keyword of a replacement that says what the original expects.
pub(super) const EXPECTED: &str = "x-quorate-expected";

/// The keywords that compare numbers.
pub(super) const KEYWORDS: [&str; 5] =
    ["minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "multipleOf"];

/// Turns whole floats into integers, which `const`, `enum` and `uniqueItems` compare exactly.
pub(super) fn normalize(value: &mut Value) -> Result<(), Fault> {
    match value {
        Value::Number(number) if number.is_f64() => match Digits::of(number).integer() {
            Some(integer) => *number = integer,
            // The validator would take these two for the ends of the range of integers.
            None if [Some(i64::MIN as f64), Some(u64::MAX as f64)].contains(&number.as_f64()) => {
                let why = "is just beyond the integers of 64 bits; write it as a string";
                return Err(Fault::new(format!("the number {number} {why}")));
            }
            None => {}
        },
        Value::Array(items) => items.iter_mut().try_for_each(normalize)?,
        Value::Object(table) => {
            for (key, value) in table {
                if !(value.is_number() && KEYWORDS.contains(&key.as_str())) {
                    normalize(value)?;
                }
            }
        }
        _ => {}
    }
    Ok(())
}

/// What one keyword makes of the numbers of a document.
#[derive(Default)]
struct Verdict {
    applications: usize,
    violations: BTreeMap<String, Number>,
    expected: String,
    is_inexact: bool,
}

/// The verdicts by the address of their subschema, and by keyword.
#[derive(Default)]
pub(super) struct Verdicts(BTreeMap<*const Value, BTreeMap<String, Verdict>>);

/// The flag of draft 4 that makes a bound exclusive.
fn exclusive_flag(keyword: &str) -> Option<&'static str> {
    match keyword {
        "minimum" => Some("exclusiveMinimum"),
        "maximum" => Some("exclusiveMaximum"),
        _ => None,
    }
}

impl Verdicts {
    /// Applies one of [`KEYWORDS`] to a value.
    pub(super) fn record(&mut self, schema: &Value, keyword: &str, value: &Value) {
        let Value::Number(bound) = &schema[keyword] else { return };
        let verdicts = self.0.entry(schema).or_default();
        let verdict = verdicts.entry(keyword.to_owned()).or_default();
        verdict.applications += 1;
        let Value::Number(number) = value else { return };
        let exact = Digits::of(number);
        let exact_bound = Digits::of(bound);
        let [float, float_bound] = [number, bound].map(|of| of.as_f64().unwrap_or_default());
        let order = exact.compare(&exact_bound);
        let set_flag = exclusive_flag(keyword).filter(|flag| schema[*flag] == true);
        let (relation, holds, holds_as_float) = match set_flag.unwrap_or(keyword) {
            "minimum" => (">=", order.is_ge(), float >= float_bound),
            "maximum" => ("<=", order.is_le(), float <= float_bound),
            "exclusiveMinimum" => (">", order.is_gt(), float > float_bound),
            "exclusiveMaximum" => ("<", order.is_lt(), float < float_bound),
            _ => {
                let holds_as_float = (float / float_bound).fract() == 0.0;
                ("a multiple of", exact.is_multiple_of(&exact_bound), holds_as_float)
            }
        };
        verdict.is_inexact |= holds != holds_as_float;
        if !holds {
            verdict.violations.insert(number.to_string(), number.clone());
            verdict.expected = format!("{relation} {bound}");
        }
    }

    fn inexact(&self) -> impl Iterator<Item = &Verdict> {
        self.0.values().flat_map(BTreeMap::values).filter(|verdict| verdict.is_inexact)
    }

    /// The comparisons that the replacements add to the validation.
    pub(super) fn work(&self) -> usize {
        self.inexact().map(|verdict| verdict.applications * verdict.violations.len()).sum()
    }

    /// The schema that was recorded, with replacements; `None` if it needs none.
    pub(super) fn corrected(&self, root: &Value) -> Option<Value> {
        self.inexact().next().map(|_| self.copy(root))
    }

    fn copy(&self, schema: &Value) -> Value {
        let mut table: Map<_, _> = match schema {
            Value::Array(items) => return items.iter().map(|item| self.copy(item)).collect(),
            Value::Object(table) => {
                table.iter().map(|(key, value)| (key.clone(), self.copy(value))).collect()
            }
            scalar => return scalar.clone(),
        };
        let verdicts = self.0.get(&std::ptr::from_ref(schema)).into_iter().flatten();
        for (keyword, verdict) in verdicts.filter(|(_, verdict)| verdict.is_inexact) {
            table.remove(keyword);
            table.retain(|key, value| {
                Some(key.as_str()) != exclusive_flag(keyword) || !value.is_boolean()
            });
            let numbers: Vec<_> = verdict.violations.values().collect();
            // At the end of the list, it moves no subschema that a reference points to.
            if !numbers.is_empty()
                && let Value::Array(all) = table.entry("allOf").or_insert_with(|| json!([]))
            {
                all.push(json!({ "not": { "enum": numbers }, EXPECTED: verdict.expected }));
            }
        }
        table.into()
    }
}
