//! The traffic policy of a service: how its callers balance, retry and split their calls.
//!
//! `traffic.schema.json` checks the shape, and this file what a schema cannot explain well. Together
//! they admit only what gRPC's clients accept (gRFCs A28, A31, A42, A44 and A50).

use std::sync::LazyLock;

use serde_json::Value;

use quorate_config::{Fault, Schema};
use quorate_types::{Duration, parse_duration};

/// The folder of the policies, beside their services.
pub(super) const FOLDER: &str = "xds";

/// The longest version of an instance, in bytes.
const VERSION_BYTES_MAX: usize = 256;

/// With a backoff of 1 ms, calls of grpcio 1.86 hang until their deadline.
const BACKOFF_MIN: Duration = Duration::from_millis(5);

static SCHEMA: LazyLock<Schema> =
    LazyLock::new(|| Schema::parse(include_str!("traffic.schema.json")).expect("a test parses it"));

/// A valid policy; `docs/reference/xds.md` explains it. The default is that of an empty document.
#[derive(Debug, PartialEq, Eq)]
pub struct Policy {
    /// The header whose hash chooses the instance; `None` is round robin.
    pub hash_header: Option<String>,
    /// Whether a caller uses its own zone while that has instances.
    pub prefer_zone: bool,
    /// When a caller avoids an instance whose calls fail.
    pub ejection: Option<Ejection>,
    /// The first route that matches takes a call. The last one matches all calls.
    pub routes: Vec<Route>,
}

/// Some calls, and how they are sent.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Route {
    /// The path of a method, or with a final `/` of a gRPC service; `None` matches all.
    pub method: Option<String>,
    /// A header that the calls have, and the condition on its value.
    pub header: Option<(String, Condition)>,
    /// Versions with their weights, which are above 0. Empty for all instances.
    pub split: Vec<(String, u32)>,
    /// The longest time of a call, with its retries.
    pub timeout: Option<Duration>,
    /// `None` for a single attempt.
    pub retry: Option<Retry>,
}

/// What the value of a header must be.
#[derive(Debug, PartialEq, Eq)]
pub enum Condition {
    /// Any value.
    Present,
    /// Exactly this text.
    Equals(String),
    /// A text with this prefix.
    Prefix(String),
}

/// When a call is repeated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Retry {
    /// The maximum number of attempts, with the first one; 2 to 5.
    pub attempts: u32,
    /// The status codes, such as `deadline_exceeded`.
    pub codes: Vec<String>,
    /// The pause before the first retry.
    pub backoff: Duration,
    /// The longest pause; at least `backoff`.
    pub backoff_max: Duration,
}

/// Outlier ejection by the share of failed calls.
#[derive(Debug, PartialEq, Eq)]
pub struct Ejection {
    /// An instance is ejected if more of its calls in an interval fail.
    pub failure_percent: u32,
    /// The minimum number of calls in an interval for an instance to be evaluated.
    pub calls_min: u32,
    /// How often instances are evaluated.
    pub interval: Duration,
    /// How long the first ejection lasts.
    pub ejection_time: Duration,
    /// No further instance is ejected once this share is.
    pub ejected_percent_max: u32,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            hash_header: None,
            prefer_zone: true,
            ejection: None,
            routes: vec![Route::default()],
        }
    }
}

/// The name of the document with the policy of a service.
pub(crate) fn document_of(service: &str) -> String {
    let (prefix, name) = service.split_at(service.rfind('/').map_or(0, |at| at + 1));
    format!("{prefix}{FOLDER}/{name}")
}

/// Reads a policy. The path of a fault is a JSON Pointer.
pub(crate) fn parse(value: &Value) -> Result<Policy, Fault> {
    SCHEMA.validate(value).map_err(with_example)?;
    let hash_header = header(&value["hash_header"], "/hash_header")?;
    match (value["balance"] == "ring_hash", &hash_header) {
        (true, None) => return Err(fault("/balance", "ring_hash needs `hash_header`")),
        (false, Some(_)) => return Err(fault("/hash_header", "it needs `balance: ring_hash`")),
        _ => {}
    }
    let rest = Route {
        timeout: duration(&value["timeout"]),
        retry: retry(&value["retry"], "")?,
        ..Route::default()
    };
    let matches_all = |route: &Route| route.method.is_none() && route.header.is_none();
    let mut routes = Vec::new();
    for (index, value) in value["routes"].as_array().into_iter().flatten().enumerate() {
        let path = format!("/routes/{index}");
        if routes.last().is_some_and(matches_all) {
            return Err(fault(path, "no call reaches it: the route before it has no `match`"));
        }
        routes.push(route(value, &path, &rest)?);
    }
    if !routes.last().is_some_and(matches_all) {
        routes.push(rest);
    }
    let ejection = value.get("outlier_ejection").map(|value| Ejection {
        failure_percent: number(&value["failure_percent"]).unwrap_or(50),
        calls_min: number(&value["calls_min"]).unwrap_or(20),
        interval: duration(&value["interval"]).unwrap_or(Duration::from_secs(10)),
        ejection_time: duration(&value["ejection_time"]).unwrap_or(Duration::from_secs(30)),
        ejected_percent_max: number(&value["ejected_percent_max"]).unwrap_or(50),
    });
    let prefer_zone = value["prefer_zone"].as_bool().unwrap_or(true);
    Ok(Policy { hash_header, prefer_zone, ejection, routes })
}

/// Adds an example to the fault of a field with a pattern, which the schema only quotes.
fn with_example(mut fault: Fault) -> Fault {
    let example = match fault.path.rsplit('/').next() {
        Some("timeout" | "backoff" | "backoff_max" | "interval" | "ejection_time") => {
            "; write a duration such as 250ms, 2s or 60m"
        }
        Some("header" | "hash_header") => "; write a name in lower case, such as x-user",
        Some("method") => "; write /shop.Orders/Export, or /shop.Orders/ for all its methods",
        _ => "",
    };
    fault.reason.push_str(example);
    fault
}

fn route(value: &Value, path: &str, defaults: &Route) -> Result<Route, Fault> {
    let matched = &value["match"];
    let condition = match (text(&matched["equals"]), text(&matched["prefix"])) {
        (None, None) => Condition::Present,
        (Some(text), None) => Condition::Equals(text),
        (None, Some(text)) => Condition::Prefix(text),
        (Some(_), Some(_)) => {
            return Err(fault(format!("{path}/match"), "use either `equals` or `prefix`"));
        }
    };
    let weights = value["split"].as_object().into_iter().flatten();
    let mut split = Vec::from_iter(
        weights.map(|(version, weight)| (version.clone(), number(weight).unwrap_or(0))),
    );
    if split.iter().any(|(version, _)| version.len() > VERSION_BYTES_MAX) {
        let reason = format!("a version has at most {VERSION_BYTES_MAX} bytes");
        return Err(fault(format!("{path}/split"), reason));
    }
    split.retain(|(_, weight)| *weight > 0);
    if split.is_empty() && !value["split"].is_null() {
        return Err(fault(format!("{path}/split"), "give at least one version a weight above 0"));
    }
    let name = header(&matched["header"], &format!("{path}/match/header"))?;
    Ok(Route {
        method: text(&matched["method"]),
        header: name.map(|name| (name, condition)),
        split,
        timeout: duration(&value["timeout"]).or(defaults.timeout),
        retry: match value.get("retry") {
            Some(own) => retry(own, path)?,
            None => defaults.retry.clone(),
        },
    })
}

fn retry(value: &Value, parent: &str) -> Result<Option<Retry>, Fault> {
    let backoff = duration(&value["backoff"]).unwrap_or(Duration::from_millis(25));
    let backoff_max = duration(&value["backoff_max"]).unwrap_or(backoff * 10);
    if backoff < BACKOFF_MIN {
        let reason = format!("it must be at least {BACKOFF_MIN:?}");
        return Err(fault(format!("{parent}/retry/backoff"), reason));
    }
    if backoff_max < backoff {
        let reason = format!("it must be at least `backoff`, which is {backoff:?}");
        return Err(fault(format!("{parent}/retry/backoff_max"), reason));
    }
    let codes = match value["codes"].as_array() {
        Some(codes) => codes.iter().filter_map(text).collect(),
        None => vec!["unavailable".to_owned()],
    };
    let attempts = number(&value["attempts"]).unwrap_or(3);
    Ok((value.is_object() && attempts > 1).then_some(Retry {
        attempts,
        codes,
        backoff,
        backoff_max,
    }))
}

fn header(value: &Value, path: &str) -> Result<Option<String>, Fault> {
    match text(value) {
        Some(name) if name.starts_with("grpc-") || name.ends_with("-bin") => {
            Err(fault(path, format!("clients ignore `grpc-*` and `*-bin`, so also {name:?}")))
        }
        name => Ok(name),
    }
}

fn text(value: &Value) -> Option<String> {
    value.as_str().map(str::to_owned)
}

/// For a schema, `90.0` is an integer too.
fn number(value: &Value) -> Option<u32> {
    value.as_f64().map(|number| number as u32)
}

fn duration(value: &Value) -> Option<Duration> {
    parse_duration(value.as_str()?).ok()
}

fn fault(path: impl Into<String>, reason: impl Into<String>) -> Fault {
    Fault { path: path.into(), reason: reason.into() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_config::Format;

    fn policy(yaml: &str) -> Result<Policy, Fault> {
        parse(&Format::Yaml.parse(yaml)?)
    }

    #[test]
    fn what_a_client_would_reject_or_ignore_is_refused_with_its_path() {
        for (yaml, path) in [
            ("balanse: ring_hash", ""),
            ("balance: least_request", "/balance"),
            ("balance: ring_hash", "/balance"),
            ("hash_header: user", "/hash_header"),
            ("{balance: ring_hash, hash_header: User}", "/hash_header"),
            ("{balance: ring_hash, hash_header: user-bin}", "/hash_header"),
            ("timeout: 0s", "/timeout"),
            ("retry: {attempts: 0}", "/retry/attempts"),
            ("retry: {codes: [not_found]}", "/retry/codes/0"),
            ("retry: {backoff: 1ms}", "/retry/backoff"),
            ("retry: {backoff_max: 24ms}", "/retry/backoff_max"),
            ("outlier_ejection: {failure_percent: 101}", "/outlier_ejection/failure_percent"),
            ("routes: [{split: {v1: 0}}]", "/routes/0/split"),
            ("routes: [{split: {v1: -1}}]", "/routes/0/split/v1"),
            ("routes: [{split: {v1: 4294967295, v2: 1}}]", "/routes/0/split/v1"),
            ("routes: [{split: {v1: 1}}, {match: {header: a}}]", "/routes/1"),
            ("routes: [{match: {equals: a}}]", "/routes/0/match"),
            ("routes: [{match: {header: a, equals: b, prefix: c}}]", "/routes/0/match"),
            ("routes: [{match: {header: a, prefix: ''}}]", "/routes/0/match/prefix"),
            ("routes: [{match: {header: grpc-timeout}}]", "/routes/0/match/header"),
            ("routes: [{match: {method: Get}}]", "/routes/0/match/method"),
            ("routes: [{retry: {backoff: 1m, backoff_max: 59s}}]", "/routes/0/retry/backoff_max"),
        ] {
            assert_eq!(policy(yaml).unwrap_err().path, path, "{yaml}");
        }
    }

    #[test]
    fn a_value_in_the_wrong_form_is_refused_with_an_example() {
        for (yaml, example) in [
            ("timeout: 1h", "2s or 60m"),
            ("retry: {backoff: 25}", "2s or 60m"),
            ("routes: [{match: {header: X-Canary}}]", "such as x-user"),
            ("routes: [{match: {method: shop.Orders/Get}}]", "for all its methods"),
        ] {
            assert!(policy(yaml).unwrap_err().reason.ends_with(example), "{yaml}");
        }
    }

    #[test]
    fn fuzz_traffic_policies() {
        let good = [
            "{balance: ring_hash, hash_header: a, timeout: 2s, outlier_ejection: {interval: 1m}}",
            "routes: [{match: {header: a, equals: b}, retry: {backoff: 9ms}}, {split: {v1: 90}}]",
        ];
        let target = quorate_fuzz::Target::new("traffic_policies", 500).allocating(8_192, 8 << 20);
        target.damaged_texts(&good, |text| {
            let Ok(Policy { routes, .. }) = policy(text) else { return };
            assert!(
                routes.last().is_some_and(|route| route.method.is_none() && route.header.is_none())
            );
        });
    }

    #[test]
    fn routes_inherit_what_they_omit_and_the_last_one_takes_all_calls() {
        assert_eq!(policy("{}").unwrap(), Policy::default());
        let yaml = "{timeout: 2s, retry: {}, routes: [
            {match: {header: a}, split: {v1: 0, v2: 5.0}},
            {match: {method: /a.B/}, timeout: 250ms, retry: {attempts: 1}}]}";
        let routes = policy(yaml).unwrap().routes;
        let limits =
            routes.iter().map(|route| (route.timeout.unwrap().as_millis(), route.retry.is_some()));
        assert_eq!(Vec::from_iter(limits), [(2_000, true), (250, false), (2_000, true)]);
        assert_eq!(routes[0].split, [("v2".to_owned(), 5)]);
        assert!(routes[2].method.is_none() && routes[2].split.is_empty());
    }
}
