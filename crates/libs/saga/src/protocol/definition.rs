//! The steps of a saga, their JSON form and their limits.

use std::collections::BTreeMap;

use quorate_types::Duration;
use serde::{Deserialize, Serialize};
use serde_json::{Value, value::RawValue};

use super::{
    call::Operation,
    target::Target,
    text::{Invalid, check_step},
};

/// The most steps of a saga.
const STEPS_MAX: usize = 64;
/// The largest definition as JSON, in bytes. With its progress, a saga then has at most 64 KiB.
const BYTES_MAX: usize = 60 * 1024;
/// The longest time limit of a step, in milliseconds: a day.
const TIMEOUT_MS_MAX: u64 = 86_400_000;
/// The most attempts of a compensation or confirmation.
const ATTEMPTS_MAX: u32 = 10_000;

const fn timeout_ms_default() -> u64 {
    30_000
}

const fn attempts_default() -> u32 {
    20
}

/// What a saga does.
///
/// ```
/// use quorate_saga::{Definition, Step};
///
/// let built = Definition::new([Step::new("pay", "http://bank/pay").compensation("http://bank/refund")]);
/// let json = r#"{"steps": [{"name": "pay", "action": "http://bank/pay", "compensation": "http://bank/refund"}]}"#;
/// assert_eq!(Definition::from_json(json.as_bytes()), Ok(built));
/// ```
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
#[must_use]
pub struct Definition {
    /// The steps in the order of their actions; 1 to 64, with 60 KiB of JSON in all.
    pub steps: Vec<Step>,
    /// After how many failed attempts of one compensation or confirmation the saga is stuck; 1 to
    /// 10,000. The default of 20 takes about ten minutes.
    #[serde(default = "attempts_default")]
    pub attempts: u32,
}

/// One step. Its URLs are parsed as [`Target`]s.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
#[must_use]
pub struct Step {
    /// Its name, which is unique in the saga; 1 to 128 letters, digits and `_.:-`.
    pub name: String,
    /// The URL that does the work.
    pub action: String,
    /// The URL that undoes it. It is also called if the action never took effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compensation: Option<String>,
    /// The URL that makes it final after all actions have succeeded, as in TCC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confirm: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    payload: Option<Payload>,
    /// The time for all attempts of the action, from the first one, and for each attempt of the
    /// other operations, in milliseconds; 1 to a day, default 30,000.
    #[serde(default = "timeout_ms_default")]
    pub timeout_ms: u64,
}

/// JSON as it was given, so that no number is rounded.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(transparent)]
struct Payload(Box<RawValue>);

/// Spaces and the order of fields do not count: clients in other languages write them differently.
impl PartialEq for Payload {
    fn eq(&self, other: &Self) -> bool {
        let value = |payload: &Self| serde_json::from_str::<Value>(payload.0.get()).ok();
        self.0.get() == other.0.get()
            || (value(self).is_some_and(|own| Some(own) == value(other))
                && digits(&self.0) == digits(&other.0))
    }
}

/// The significant digits of each number, because a `Value` rounds them. The JSON must have been
/// parsed as a `Value`, which limits its depth.
fn digits(json: &RawValue) -> Vec<String> {
    let text = json.get();
    if let Ok(fields) = serde_json::from_str::<BTreeMap<String, &RawValue>>(text) {
        fields.into_values().flat_map(digits).collect()
    } else if let Ok(items) = serde_json::from_str::<Vec<&RawValue>>(text) {
        items.into_iter().flat_map(digits).collect()
    } else if text.starts_with('"') {
        Vec::new()
    } else {
        let mantissa = text.chars().take_while(|letter| !letter.eq_ignore_ascii_case(&'e'));
        let all: String = mantissa.filter(char::is_ascii_digit).collect();
        vec![all.trim_matches('0').to_owned()]
    }
}

impl Definition {
    /// A saga of these steps.
    pub fn new(steps: impl IntoIterator<Item = Step>) -> Self {
        Self { steps: steps.into_iter().collect(), attempts: attempts_default() }
    }

    /// Sets the field `attempts`.
    pub const fn attempts(mut self, attempts: u32) -> Self {
        self.attempts = attempts;
        self
    }

    /// Parses and checks the JSON form, which has the fields of this type and of [`Step`].
    ///
    /// # Errors
    /// If it is malformed, has an unknown field, or exceeds a limit.
    pub fn from_json(json: &[u8]) -> Result<Self, Invalid> {
        let definition: Self = serde_json::from_slice(json)
            .map_err(|error| Invalid(format!("not the definition of a saga: {error}")))?;
        // Called for its checks: the limit on the size applies to the form that is stored.
        definition.to_json()?;
        Ok(definition)
    }

    /// Checks the definition and returns its JSON form.
    ///
    /// # Errors
    /// If a name or URL is malformed, or a limit is exceeded.
    pub fn to_json(&self) -> Result<Vec<u8>, Invalid> {
        self.check()?;
        // This is not in `check`, because stored sagas must pass that to stay readable.
        for url in self.steps.iter().flat_map(Step::urls) {
            url.parse::<Target>()?.check_address()?;
        }
        let json = serde_json::to_vec(self).expect("a definition has only text and numbers");
        if json.len() > BYTES_MAX {
            return Err(Invalid(format!(
                "the definition has {} bytes, at most {BYTES_MAX}; pass large data by reference",
                json.len()
            )));
        }
        Ok(json)
    }

    pub(super) fn check(&self) -> Result<(), Invalid> {
        let count = self.steps.len();
        let attempts = self.attempts;
        if !(1..=STEPS_MAX).contains(&count) {
            return Err(Invalid(format!("the saga has {count} steps; give it 1 to {STEPS_MAX}")));
        }
        if !(1..=ATTEMPTS_MAX).contains(&attempts) {
            return Err(Invalid(format!("`attempts` is {attempts}; use 1 to {ATTEMPTS_MAX}")));
        }
        for (at, step) in self.steps.iter().enumerate() {
            check_step(&step.name)?;
            if self.steps[..at].iter().any(|earlier| earlier.name == step.name) {
                return Err(Invalid(format!("two steps are named {:?}; rename one", step.name)));
            }
            step.check().map_err(|why| Invalid(format!("step {:?}: {why}", step.name)))?;
        }
        Ok(())
    }
}

impl Step {
    /// A step with only an action.
    pub fn new(name: impl Into<String>, action: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            action: action.into(),
            compensation: None,
            confirm: None,
            payload: None,
            timeout_ms: timeout_ms_default(),
        }
    }

    /// Sets the URL that undoes the action.
    pub fn compensation(mut self, url: impl Into<String>) -> Self {
        self.compensation = Some(url.into());
        self
    }

    /// Sets the URL that makes the action final.
    pub fn confirm(mut self, url: impl Into<String>) -> Self {
        self.confirm = Some(url.into());
        self
    }

    /// Sets what each call of this step receives; in JSON, the field `payload`. Default: `null`.
    pub fn payload(mut self, payload: Value) -> Self {
        let raw = || serde_json::value::to_raw_value(&payload).expect("a value is JSON");
        self.payload = (!payload.is_null()).then(raw).map(Payload);
        self
    }

    /// Sets `timeout_ms`.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        self
    }

    /// The payload as JSON.
    #[must_use]
    pub fn payload_json(&self) -> &str {
        self.payload.as_ref().map_or("null", |payload| payload.0.get())
    }

    /// The URL of an operation, if the step has it.
    #[must_use]
    pub fn url(&self, operation: Operation) -> Option<&str> {
        match operation {
            Operation::Action => Some(&self.action),
            Operation::Compensate => self.compensation.as_deref(),
            Operation::Confirm => self.confirm.as_deref(),
        }
    }

    pub(super) fn urls(&self) -> impl Iterator<Item = &String> {
        [&self.action].into_iter().chain(&self.compensation).chain(&self.confirm)
    }

    fn check(&self) -> Result<(), Invalid> {
        let timeout = self.timeout_ms;
        if !(1..=TIMEOUT_MS_MAX).contains(&timeout) {
            return Err(Invalid(format!("`timeout_ms` is {timeout}; use 1 to {TIMEOUT_MS_MAX}")));
        }
        for url in self.urls() {
            let target: Target = url.parse()?;
            let path = target.path();
            let is_method = path.matches('/').count() == 2 && !path.ends_with('/');
            if target.scheme().is_grpc() && (!is_method || path.contains('?')) {
                return Err(Invalid(format!(
                    "the URL {url:?} must end with /PACKAGE.SERVICE/METHOD"
                )));
            }
        }
        Ok(())
    }
}
