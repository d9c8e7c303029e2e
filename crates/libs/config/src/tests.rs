//! Layers, formats and reloading, without a server.

use std::{fs, path::Path, time::Duration};

use serde::Deserialize;
use serde_json::{Value, json};

use crate::{Config, Event, Format, Observer, Source, file::File, layer::Layer, resolve::resolve};

mod panics;
mod variables;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    name: String,
    db: Database,
}

#[derive(Debug, Deserialize)]
struct Database {
    port: u16,
    hosts: Vec<String>,
}

fn defaults() -> Value {
    json!({ "name": "shop", "db": { "port": 1, "hosts": ["a", "b"] } })
}

async fn follow(path: &Path) -> Config<Settings> {
    let builder = Config::<Settings>::builder().defaults(defaults()).file(path);
    let builder = builder.validate(|new| if new.db.port == 0 { Err("port 0") } else { Ok(()) });
    builder.poll_interval(Duration::from_millis(5)).start().await.unwrap()
}

fn replace(path: &Path, text: &str) {
    fs::write(path.with_extension("new"), text).unwrap();
    fs::rename(path.with_extension("new"), path).unwrap();
}

/// The changed fields or the error of the next event.
async fn next(observer: &mut Observer<Settings>) -> String {
    match tokio::time::timeout(Duration::from_secs(30), observer.next()).await.unwrap() {
        Some(Event::Changed { fields, .. }) => fields.join(" "),
        Some(Event::Rejected(error)) => error.to_string(),
        None => "ended".to_owned(),
    }
}

#[test]
fn later_layers_win_and_each_field_has_its_source() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.yaml");
    replace(&path, "name: file\ndb:\n  hosts: [c]\n");
    let loaded = Config::<Value>::builder()
        .defaults(defaults())
        .file(&path)
        .optional_file(dir.path().join("absent.toml"))
        .env("CARGO_PKG")
        .values(Source::Flag, json!({ "name": null, "a.b": true }))
        .load()
        .unwrap();
    for (field, value, source) in [
        ("db.port", json!(1), Source::Default),
        ("db.hosts", json!(["c"]), Source::File(path)),
        ("name", json!("quorate-config"), Source::Variable("CARGO_PKG_NAME".into())),
        ("\"a.b\"", json!(true), Source::Flag),
    ] {
        assert_eq!(loaded.fields[field], crate::Field { value, source });
    }
    assert!(Config::<Value>::builder().file(dir.path().join("absent.toml")).load().is_err());
}

#[test]
fn a_variable_gets_the_type_of_its_field() {
    let with = |variables: &[(&str, &str)]| {
        let layers = variables
            .iter()
            .filter_map(|(name, text)| Layer::variable("A_", name, Some(text), false));
        resolve::<Settings>(layers.collect(), &[]).map(|loaded| loaded.value)
    };
    let value =
        with(&[("A_NAME", "1.10"), ("A_DB__PORT", "80"), ("A_DB__HOSTS", r#"["x"]"#), ("B_X", "")])
            .unwrap();
    assert_eq!((&*value.name, value.db.port, &*value.db.hosts[0]), ("1.10", 80, "x"));
    assert_eq!(
        with(&[("A_DB__PORT", "70000")]).unwrap_err().to_string(),
        "variable A_DB__PORT: db.port: invalid value: integer `70000`, expected u16"
    );
    assert_eq!(with(&[("A_DB__PORT", "7")]).unwrap_err().to_string(), "db: missing field `hosts`");
}

#[tokio::test]
async fn a_bad_version_keeps_the_last_good_one_and_reports_why() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.toml");
    replace(&path, "db.port = 2");
    let config = follow(&path).await;
    let mut observer = config.observe();
    for (text, why) in [
        ("name = 'x'\ndb.port = = 3", "at line 2 column"),
        ("name = 'x'\ndb.port = 'many'", "a.toml: db.port: invalid type"),
        ("nmae = 'x'", "a.toml: nmae: unknown field"),
        ("name = 'x'\ndb.port = 0", "port 0"),
    ] {
        replace(&path, text);
        let error = next(&mut observer).await;
        assert!(error.contains(why), "{error}");
        assert_eq!(config.error().unwrap().to_string(), error);
        assert_eq!((&*config.get().name, config.get().db.port), ("shop", 2));
    }
    fs::remove_file(&path).unwrap();
    assert_eq!(config.reload().await.unwrap_err().to_string(), next(&mut observer).await);
    replace(&path, "db.port = 2");
    assert_eq!((next(&mut observer).await, config.error()), (String::new(), None));
}

#[tokio::test]
async fn a_slow_observer_misses_no_changed_field() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a.toml");
    replace(&path, "");
    let config = follow(&path).await;
    let mut observer = config.observe();
    for (text, valid) in
        [("name = 'x'", true), ("name = 'x'\ndb.port = 2", true), ("db.port = 0", false)]
    {
        replace(&path, text);
        assert_eq!(config.reload().await.is_ok(), valid);
    }
    assert_eq!(next(&mut observer).await, "db.port name");
    assert_eq!(next(&mut observer).await, "port 0");
    drop(config);
    assert_eq!(next(&mut observer).await, "ended");
}

#[cfg(unix)]
#[tokio::test]
async fn a_file_that_kubernetes_replaces_through_a_symbolic_link_is_reloaded() {
    use std::os::unix::fs::symlink;

    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    // The steps of the kubelet's atomic writer.
    let project = |port: u16| {
        let folder = format!("..{port}");
        fs::create_dir(at(&folder)).unwrap();
        fs::write(at(&folder).join("a.toml"), format!("db.port = {port}")).unwrap();
        symlink(folder, at("..data_tmp")).unwrap();
        fs::rename(at("..data_tmp"), at("..data")).unwrap();
    };
    project(2);
    symlink("..data/a.toml", at("a.toml")).unwrap();
    let config = follow(&at("a.toml")).await;
    let mut observer = config.observe();
    for port in [3, 4] {
        project(port);
        fs::remove_dir_all(at(&format!("..{}", port - 1))).unwrap();
        assert_eq!((&*next(&mut observer).await, config.get().db.port), ("db.port", port));
    }
}

#[test]
fn a_file_is_not_used_while_it_is_being_written() {
    let path = tempfile::NamedTempFile::new().unwrap();
    let mut file = File::new(path.path().into(), Some(Format::Toml), false);
    for part in ["", "a = 1", "a = 12"] {
        fs::write(&path, part).unwrap();
        assert_eq!(file.poll(), None);
    }
    assert_eq!(file.poll().unwrap().value, Ok(json!({ "a": 12 })));
    assert_eq!(file.poll(), None);
}

#[test]
fn the_formats_give_the_same_value_and_name_the_line_of_an_error() {
    let value = json!({ "a": { "day": "2020-01-02", "list": [1, 1.5, true, "no"] } });
    for (format, good, bad) in [
        (Format::Json, &*value.to_string(), "{\n]"),
        (Format::Toml, "[a]\nday = 2020-01-02\nlist = [1, 1.5, true, 'no']", "a = 1\na = 2"),
        (Format::Yaml, "a:\n  <<: {day: 2020-01-02}\n  list: [1, 1.5, true, no]", "a: 1\na: 2"),
    ] {
        assert_eq!(format.parse(good).unwrap(), value);
        let fault = format.parse(bad).unwrap_err();
        assert!(fault.reason.contains("line 2"), "{fault}");
    }
    assert_eq!(Format::Yaml.parse("# nothing\n").unwrap(), json!({}));
    assert!(Format::Yaml.parse("a: 1\n---\na: 2").is_err());
}

#[test]
fn alias_bombs_and_deep_nesting_are_refused() {
    for (first, levels) in [("x".to_owned(), 12), ("x".repeat(100_000), 3)] {
        let level = |n| format!("a{}: &a{0} [{}]\n", n + 1, format!("*a{n}, ").repeat(9));
        let bomb =
            |levels| format!("a0: &a0 {first}\n{}", (0..levels).map(level).collect::<String>());
        assert!(Format::Yaml.parse(&bomb(1)).is_ok());
        assert!(Format::Yaml.parse(&bomb(levels)).is_err());
    }
    for (levels, valid) in [(31, true), (32, false), (50_000, false)] {
        let lists = "[".repeat(levels) + &"]".repeat(levels);
        for (format, text) in [
            (Format::Json, format!("[{lists}]")),
            (Format::Yaml, format!("a: {lists}")),
            (Format::Yaml, "- ".repeat(levels) + "- 1"),
            (Format::Toml, format!("a = {lists}")),
            (Format::Toml, "a.".repeat(levels) + "a = 1"),
        ] {
            assert_eq!(format.parse(&text).is_ok(), valid, "{format:?} with {levels} levels");
        }
    }
    // The levels of dotted keys and of inline tables multiply.
    for (dots, link) in [(78, "a = {"), (78, "a = ] {"), (30, "a = , {"), (30, "a =\n{")] {
        let both = ("a.".repeat(dots) + link).repeat(78) + &"}".repeat(78);
        assert!(Format::Toml.parse(&both).is_err());
    }
    assert!(
        Format::Toml
            .parse(&format!("[[a.b]]\nc.d = [{}]\n", "{e.f = 1.5},".repeat(40)).repeat(40))
            .is_ok()
    );
}
