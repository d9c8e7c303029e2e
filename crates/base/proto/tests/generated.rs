//! The generated Rust code agrees with the protos.
//!
//! The code is part of the repository, so that programs with only the client need no compiler for
//! protos. After a change of a proto, `UPDATE_EXPECT=1` writes the code anew.

use std::{env, error::Error, fmt::Write as _, fs, path::Path};

use prost::Message as _;
use prost_types::FileDescriptorSet;

const AREAS: [&str; 13] = [
    "cluster",
    "command",
    "config",
    "discovery",
    "election",
    "event",
    "group",
    "kv",
    "lab",
    "lock",
    "raft",
    "session",
    "sql",
];

const UPDATE: &str = "UPDATE_EXPECT=1 cargo test -p quorate-proto --test generated";

#[test]
fn the_generated_code_agrees_with_the_protos() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("generated");
    let fresh = tempfile::tempdir().expect("a folder can be created");
    generate(fresh.path()).expect("the protos are valid");

    let mut names = Vec::new();
    for entry in fs::read_dir(fresh.path()).expect("the folder can be read") {
        let name = entry.expect("the folder can be read").file_name();
        let new = fs::read(fresh.path().join(&name)).expect("the file can be read");
        if env::var_os("UPDATE_EXPECT").is_some() {
            fs::write(folder.join(&name), &new).expect("the code can be written");
        }
        let old = fs::read(folder.join(&name)).unwrap_or_default();
        assert!(old == new, "{} is not current; run\n  {UPDATE}", name.display());
        names.push(name);
    }
    assert_eq!(names.len(), AREAS.len() + 2, "code, methods and descriptors");
}

/// Writes the messages and stubs of each area, the implementations of `Unary`, and the descriptors.
fn generate(folder: &Path) -> Result<(), Box<dyn Error>> {
    let protos = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../proto");
    let files = AREAS.map(|area| format!("quorate/{area}/v1/{area}.proto"));
    let descriptors = protox::compile(files, [protos])?;
    fs::write(folder.join("descriptors.bin"), descriptors.encode_to_vec())?;
    fs::write(folder.join("unary.rs"), unary(&descriptors)?)?;
    let mut config = tonic_prost_build::Config::new();
    config.enable_type_names();
    tonic_prost_build::configure()
        .bytes(".quorate")
        .btree_map(".quorate")
        .codec_path("crate::Codec")
        .out_dir(folder)
        .compile_fds_with_config(descriptors, config)?;
    Ok(())
}

/// An implementation of `Unary` for the request of each unary method.
fn unary(descriptors: &FileDescriptorSet) -> Result<String, std::fmt::Error> {
    let mut code = String::new();
    for file in descriptors.file.iter().filter(|file| file.package().starts_with("quorate.")) {
        for service in &file.service {
            let of = format!("{}.{}", file.package(), service.name());
            for method in &service.method {
                if method.client_streaming() || method.server_streaming() {
                    continue;
                }
                let (request, response) = (path(method.input_type()), path(method.output_type()));
                let name = method.name();
                writeln!(code, "impl Unary for {request} {{")?;
                writeln!(code, "    type Response = {response};")?;
                writeln!(code, "    const METHOD: Method = Method {{")?;
                writeln!(code, "        service: {of:?}, name: {name:?}, path: \"/{of}/{name}\",")?;
                writeln!(code, "    }};\n}}")?;
            }
        }
    }
    Ok(code)
}

/// The Rust path of a message of ours.
fn path(message: &str) -> String {
    message.replacen(".quorate", "crate", 1).replace('.', "::")
}
