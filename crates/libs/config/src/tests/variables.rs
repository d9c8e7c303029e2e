//! Variables under serde's attributes, and floats that JSON lacks.

use std::{collections::BTreeMap, fmt::Debug, sync::Arc};

use serde::{Serialize, de::DeserializeOwned};

use super::*;
use crate::Snapshot;

/// Loads defaults and variables such as `A=1 B=2`, which get the prefix `APP`.
fn load<T: DeserializeOwned>(
    defaults: Value,
    variables: &str,
    is_lenient: bool,
) -> Result<Snapshot<T>, String> {
    let variables = variables.split_whitespace().map(|pair| {
        let (name, text) = pair.split_once('=').unwrap();
        Layer::variable("APP", &format!("APP_{name}"), Some(text), is_lenient).unwrap()
    });
    let layers = [Layer::new(Source::Default, Ok(defaults))].into_iter().chain(variables);
    resolve(layers.collect(), &[]).map_err(|error| error.to_string())
}

#[track_caller]
fn value<T: DeserializeOwned>(defaults: Value, variables: &str) -> T {
    Arc::into_inner(load(defaults, variables, false).unwrap().value).unwrap()
}

#[track_caller]
fn assert_error<T: DeserializeOwned>(defaults: Value, variables: &str, start: &str) {
    let error = load::<T>(defaults, variables, false).unwrap_err();
    assert!(error.starts_with(start), "{error}");
}

#[derive(Debug, PartialEq, Deserialize, Serialize)]
struct Flat<T> {
    #[serde(flatten)]
    inner: T,
}

#[derive(Debug, PartialEq, Deserialize)]
struct Nested<T> {
    inner: Option<T>,
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(tag = "type")]
enum Tagged<T> {
    Empty,
    Full(T),
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(tag = "type", content = "body")]
enum Adjacent<T> {
    Full(T),
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(untagged)]
enum Untagged<T> {
    Number(u8),
    Full(T),
}

#[derive(Debug, PartialEq, Deserialize)]
enum External<T> {
    Other { size: u8 },
    FullOne(T),
}

/// Checks that the variables give `expected` wherever a `T` is, and that a further one is reported.
#[track_caller]
fn assert_everywhere<T>(defaults: &Value, variables: &str, expected: T)
where
    T: DeserializeOwned + Clone + Debug + PartialEq,
{
    #[track_caller]
    fn check<W: DeserializeOwned + Debug + PartialEq>(
        (defaults, variables): (Value, &str),
        (path, more): (&str, &str),
        expected: W,
    ) {
        let within = variables.split_whitespace().map(|pair| format!("{path}{pair} "));
        let all = within.collect::<String>() + more;
        assert_eq!(value::<W>(defaults.clone(), &all), expected);
        let start = format!("variable APP_{path}TYPO: ");
        assert_error::<W>(defaults, &format!("{all} {path}TYPO=1"), &start);
    }
    let overridden = || expected.clone();
    let plain = || (defaults.clone(), variables);
    let under = |key: &str| (json!({ key: defaults }), variables);
    let other = || (json!({ "inner": { "Other": { "size": 1 } } }), variables);
    let external = || Nested { inner: Some(External::FullOne(overridden())) };
    check(plain(), ("", ""), overridden());
    check(plain(), ("", ""), Flat { inner: overridden() });
    check(plain(), ("", ""), Flat { inner: Some(overridden()) });
    check(plain(), ("", ""), Untagged::Full(overridden()));
    check(plain(), ("", "TYPE=Full"), Tagged::Full(overridden()));
    check(plain(), ("", "TYPE=Full"), Flat { inner: Tagged::Full(overridden()) });
    check(under("body"), ("BODY__", "TYPE=Full"), Adjacent::Full(overridden()));
    check(under("inner"), ("INNER__", ""), Nested { inner: Some(overridden()) });
    check(under("inner"), ("INNER__", ""), Flat { inner: Nested { inner: Some(overridden()) } });
    check(
        under("eu-west"),
        ("EU_WEST__", ""),
        BTreeMap::from([("eu-west".to_owned(), overridden())]),
    );
    check(under("80"), ("80__", ""), BTreeMap::from([(80, overridden())]));
    check(under("FullOne"), ("FULL_ONE__", ""), External::FullOne(overridden()));
    if defaults.is_null() {
        check(other(), ("INNER__FULL_ONE__", ""), external());
        check(other(), ("INNER__FULL_ONE__", ""), Flat { inner: external() });
    }
}

#[test]
fn a_variable_finds_its_field_under_every_style_of_names() {
    macro_rules! styles {
        ($($style:literal)*) => {$({
            #[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
            #[serde(rename_all = $style)]
            struct Pool {
                pool_size: u32,
                user_name: String,
                level_2_cache: Option<bool>,
            }
            let expected = Pool { pool_size: 8, user_name: "8".into(), level_2_cache: Some(true) };
            let defaults = json!({ "eu-west": null });
            assert_eq!(value::<Pool>(defaults, "poolSize=8 user-name=8 LEVEL2CACHE=true"), expected);
            let variables = "POOL_SIZE=8 USER_NAME=8 LEVEL_2_CACHE=true";
            assert_everywhere(&json!(Pool::default()), variables, expected.clone());
            assert_everywhere(&Value::Null, variables, expected);
        })*};
    }
    styles!("lowercase" "UPPERCASE" "PascalCase" "camelCase" "snake_case" "SCREAMING_SNAKE_CASE");
    styles!("kebab-case" "SCREAMING-KEBAB-CASE");
}

#[test]
fn a_variable_overrides_a_renamed_field_under_any_of_its_names() {
    #[derive(Clone, Debug, PartialEq, Deserialize)]
    struct Limits {
        #[serde(rename = "maxHTTPConns", alias = "connections")]
        max: u32,
    }
    for defaults in [Value::Null, json!({ "maxHTTPConns": 1 }), json!({ "connections": 1 })] {
        assert_everywhere(&defaults, "CONNECTIONS=2", Limits { max: 2 });
        assert_eq!(value::<Limits>(defaults, "MAX_HTTP_CONNS=2").max, 2);
    }
    assert_everywhere(&Value::Null, "MAX_HTTP_CONNS=2", Limits { max: 2 });
    assert_error::<Limits>(json!({}), "MAX=2", "variable APP_MAX: it matches no field of `");

    #[derive(Deserialize)]
    struct Service {
        #[serde(alias = "database")]
        db: Database,
    }
    let db = value::<Service>(json!({ "db": { "hosts": [] } }), "DATABASE__PORT=2").db;
    assert_eq!(db.port, 2);
}

#[test]
fn a_field_is_preferred_to_a_map_for_all_other_keys() {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Open {
        user_name: Option<String>,
        #[serde(flatten)]
        rest: BTreeMap<String, String>,
    }
    let open: Open = value(json!({ "ab": "x" }), "USER_NAME=7 A_B=7");
    assert_eq!(
        (open.user_name, json!(open.rest)),
        (Some("7".into()), json!({ "ab": "x", "a_b": "7" }))
    );
}

#[test]
fn an_untagged_enum_does_not_make_another_variable_look_ignored() {
    #[derive(serde::Deserialize)]
    #[serde(untagged)]
    #[expect(dead_code, reason = "only its shape matters")]
    enum Source {
        Url(String),
        Parts { host: String },
    }
    #[derive(serde::Deserialize)]
    struct Shape {
        port: u16,
        #[serde(rename = "source")]
        _source: Source,
    }
    let defaults = json!({ "port": 1, "source": { "host": "a" } });
    assert_eq!(value::<Shape>(defaults, "PORT=8").port, 8);
}

#[test]
fn a_variable_without_effect_is_reported() {
    let tagged = json!({ "type": "Full", "port": 1, "hosts": [] });
    assert_error::<Tagged<Database>>(
        tagged,
        "PORT=2 TYPE=Empty",
        "variable APP_PORT: it matches no",
    );
    assert_error::<Settings>(defaults(), "DB_PORT=2", "variable APP_DB_PORT: it matches no field");
    assert_error::<Settings>(defaults(), "NAME__X=2", "variable APP_NAME__X: name: it matches no");
    type Optional = Flat<Option<Database>>;
    let missing = "variable APP_PORT: port: it has no effect: missing field `hosts`";
    assert_error::<Optional>(Value::Null, "PORT=2", missing);
    let wrong = "variable APP_PORT: port: invalid type: string \"x\", expected u16";
    assert_error::<Optional>(Value::Null, "HOSTS=[] PORT=x", wrong);
    assert_error::<Flat<Database>>(Value::Null, "HOSTS=[] PORT=x", wrong);

    let lenient = load::<Settings>(defaults(), "SERVICE_HOST=a DB__PORT=2", true).unwrap();
    assert_eq!(lenient.unknown_variables, [Source::Variable("APP_SERVICE_HOST".into())]);
    assert_eq!(lenient.value.db.port, 2);
}

#[test]
fn a_prefix_ends_with_an_underscore_in_any_case() {
    for (prefix, name, rest) in [
        ("APP", "APP_A", Some("A")),
        ("APP_", "APP_A", Some("A")),
        ("app", "APP_A", Some("A")),
        ("", "A", Some("A")),
        ("APP", "APPLE_A", None),
        ("APP", "APP", None),
    ] {
        assert_eq!(crate::variable::strip_prefix(prefix, name), rest);
    }
    let builder = || Config::<Settings>::builder().defaults(defaults());
    let loaded = builder().env("CARGO_PKG").load().expect("others may share the prefix");
    assert!(loaded.unknown_variables.contains(&Source::Variable("CARGO_PKG_AUTHORS".into())));
    let error = builder().strict_env("CARGO_PKG").load();
    assert!(
        error.unwrap_err().to_string().starts_with("variable CARGO_PKG_AUTHORS: it matches no")
    );
}

#[test]
fn infinity_and_nan_are_values_in_defaults_files_and_variables() {
    #[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
    struct Bounds {
        label: String,
        high: f64,
        low: Option<f32>,
        buckets: Vec<f64>,
    }
    let (high, low) = (f64::INFINITY, Some(f32::NEG_INFINITY));
    let bounds = Bounds { label: "inf".into(), high, low, buckets: vec![1.0, high] };
    let loaded = Config::<Flat<Bounds>>::builder().defaults(&bounds).load().unwrap();
    assert_eq!(loaded.value.inner, bounds);
    let file = Format::Toml.parse("high = 1\nbuckets = [1, inf]").unwrap();
    assert_everywhere(&file, "LABEL=inf HIGH=inf LOW=-inf", bounds);
    assert!(Config::<f64>::builder().defaults(f64::NAN).load().unwrap().value.is_nan());
}
