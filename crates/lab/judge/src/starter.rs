//! The files that `quorate lab new` writes: a small program that works without faults, and fails with them.
//!
//! They are in `programs/`, beside the solutions. Quorate's clients are not published, so they refer to a checkout.

use std::path::Path;

use crate::exercises::Exercise;

/// The language of a starter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Language {
    /// For all exercises.
    Rust,
    /// For all but Raft.
    Python,
    /// For the counter.
    Go,
}

macro_rules! program {
    ($path:literal) => {
        include_str!(concat!("../programs/", $path))
    };
}

/// The dependencies of a Rust program that has a proto.
const GRPC: &str = r#"prost = "0.14"
tonic = "0.14"
tonic-prost = "0.14"

[build-dependencies]
protox = "0.10"
tonic-prost-build = "0.14"
"#;

/// The relative path and the content of each file of a starter; `None` if there is none in that language.
/// `source` is the absolute path of a checkout of Quorate.
#[must_use]
pub fn starter(
    exercise: Exercise,
    language: Language,
    source: &Path,
) -> Option<Vec<(&'static str, String)>> {
    let (rust, python) = match exercise {
        Exercise::Counter => (program!("counter/starter.rs"), Some(program!("counter/starter.py"))),
        Exercise::Payment => (program!("payment/starter.rs"), Some(program!("payment/starter.py"))),
        Exercise::Totals => (program!("totals/starter.rs"), Some(program!("totals/starter.py"))),
        Exercise::Account => (program!("account/starter.rs"), Some(program!("account/starter.py"))),
        Exercise::Caller => (program!("caller/starter.rs"), Some(program!("caller/starter.py"))),
        Exercise::Raft(_) => (program!("raft/starter.rs"), None),
    };
    // JSON's strings are also valid in TOML and in go.mod.
    let path = |folder| serde_json::Value::from(source.join(folder).display().to_string());
    match (language, exercise) {
        (Language::Python, _) => Some(vec![("main.py", python?.to_owned())]),
        (Language::Go, Exercise::Counter) => {
            let module = format!(
                "module counter\n\ngo 1.27.0\n\nrequire quorate.example/client v0.0.0\n\nreplace quorate.example/client => {}\n",
                path("clients/go")
            );
            Some(vec![("go.mod", module), ("main.go", program!("counter/starter.go").to_owned())])
        }
        (Language::Go, _) => None,
        (Language::Rust, _) => {
            let mut manifest = format!(
                "[package]\nname = \"{}\"\nedition = \"2024\"\n\n[workspace]\n\n[dependencies]\ntokio = {{ version = \"1\", features = [\"full\"] }}\n",
                exercise.name()
            );
            let client = format!("quorate-client = {{ path = {} }}\n", path("crates/libs/client"));
            let mut files = vec![("src/main.rs", rust.to_owned())];
            let proto = match exercise {
                Exercise::Raft(_) => {
                    manifest += "fastrand = \"2\"\n";
                    Some(program!("raft/raft.proto"))
                }
                Exercise::Caller => {
                    manifest += &client;
                    Some(program!("caller/prices.proto"))
                }
                _ => {
                    manifest += &(client + "serde_json = \"1\"\nuuid = \"1\"\n");
                    None
                }
            };
            if let Some(proto) = proto {
                manifest += GRPC;
                files.extend([
                    ("service.proto", proto.to_owned()),
                    ("build.rs", program!("build.rs").to_owned()),
                ]);
            }
            files.push(("Cargo.toml", manifest));
            Some(files)
        }
    }
}
