//! Compiles `proto/`, for the root package's build script and `crates/base/proto/tests/generated.rs`.
//!
//! The generated code is part of the repository, so that programs with only the client need no
//! compiler for protos.

use std::{error::Error, fmt::Write as _, fs, path::Path};

use prost::Message as _;
use prost_types::FileDescriptorSet;

const AREAS: [&str; 17] = [
    "auth",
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
    "saga",
    "session",
    "shard",
    "sql",
    "transaction",
];

/// Other projects' protocols: their folders in `proto/`, in the order of [`COMMITTED`].
const FOREIGN: [&str; 3] = ["etcd", "flagd", "xds"];

/// The folders of the committed code: of our protocol, then of the others.
pub(crate) const COMMITTED: [&str; 4] = [
    "crates/base/proto/generated",
    "crates/base/etcd-proto/generated",
    "crates/server/flagd/generated",
    "crates/server/xds/generated",
];

/// The command that renews the committed code.
const UPDATE: &str = "UPDATE_EXPECT=1 cargo test -p quorate-proto --test generated";

/// Compiles the protos of a repository into the empty folder `fresh`, and compares the result with
/// the committed code. With `renew`, it replaces that code.
pub(crate) fn check(root: &Path, fresh: &Path, renew: bool) -> Result<(), Box<dyn Error>> {
    let (protos, native) = (root.join("proto"), fresh.join("native"));
    let files = AREAS.map(|area| format!("quorate/{area}/v1/{area}.proto"));
    let descriptors = protox::compile(files, [&protos])?;
    let unary = unary(&descriptors)?;
    generate(descriptors, &native)?;
    fs::write(native.join("unary.rs"), unary)?;
    compare(&native, &root.join(COMMITTED[0]), renew)?;

    for (name, committed) in FOREIGN.iter().zip(&COMMITTED[1..]) {
        let mut files = Vec::new();
        for entry in fs::read_dir(protos.join(name))? {
            files.push(Path::new(name).join(entry?.file_name()));
        }
        files.retain(|file| file.extension().is_some_and(|extension| extension == "proto"));
        files.sort();
        generate(protox::compile(files, [&protos])?, &fresh.join(name))?;
        compare(&fresh.join(name), &root.join(committed), renew)?;
    }
    Ok(())
}

fn compare(fresh: &Path, committed: &Path, renew: bool) -> Result<(), Box<dyn Error>> {
    for entry in fs::read_dir(fresh)? {
        let name = entry?.file_name();
        let (new, path) = (fs::read(fresh.join(&name))?, committed.join(name));
        if fs::read(&path).is_ok_and(|old| old == new) {
            continue;
        }
        if !renew {
            return Err(format!("{} is older than proto/; run: {UPDATE}", path.display()).into());
        }
        fs::write(path, new)?;
    }
    Ok(())
}

/// Writes the messages and stubs of each package, and the descriptors.
fn generate(descriptors: FileDescriptorSet, folder: &Path) -> Result<(), Box<dyn Error>> {
    fs::create_dir_all(folder)?;
    fs::write(folder.join("descriptors.bin"), descriptors.encode_to_vec())?;
    let mut config = tonic_prost_build::Config::new();
    config.enable_type_names();
    // Otherwise these would make every command twice as large.
    for message in ["WriteRequest", "CommitRequest"] {
        config.boxed(format!(".quorate.transaction.v1.{message}.keys"));
        config.boxed(format!(".quorate.transaction.v1.{message}.events"));
    }
    tonic_prost_build::configure()
        .bytes(".")
        .btree_map(".")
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
