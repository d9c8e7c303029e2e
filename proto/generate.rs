//! Compiles `proto/`, for `crates/base/proto/tests/generated.rs`.
//!
//! The generated code is part of the repository, so that programs with only the client need no
//! compiler for protos.

#[path = "generate/lists.rs"]
mod lists;
#[path = "generate/options.rs"]
mod options;

use std::{error::Error, fs, path::Path};

use prost::Message as _;
use prost_types::FileDescriptorSet;

use options::{Reason, Rpc};

const AREAS: [&str; 18] = [
    "auth",
    "batch",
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

/// The folders of the committed code: of our protocol, of the others, and of the server's lists.
pub(crate) const COMMITTED: [&str; 6] = [
    "crates/base/proto/generated",
    "crates/base/etcd-proto/generated",
    "crates/server/flagd/generated",
    "crates/server/xds/generated",
    "crates/server/api/generated",
    "crates/server/grpc/generated",
];

/// The files that only declare options. The descriptors omit them: `prost-types` drops the options
/// anyway, also in the reflection service, and clients of that service would have to fetch them.
const OPTIONS: [&str; 2] = ["quorate/options/v1/options.proto", "google/protobuf/descriptor.proto"];

/// The command that renews the committed code.
const UPDATE: &str = "UPDATE_EXPECT=1 cargo test -p quorate-proto --test generated";

/// Compiles the protos of a repository into the empty folder `fresh`, and compares the result with
/// the committed code. With `renew`, it replaces that code.
pub(crate) fn check(root: &Path, fresh: &Path, renew: bool) -> Result<(), Box<dyn Error>> {
    let protos = root.join("proto");
    let [native, api, grpc] = ["native", "api", "grpc"].map(|name| fresh.join(name));
    let mut compiler = protox::Compiler::new([&protos])?;
    compiler.include_imports(true).include_source_info(true);
    compiler.open_files(AREAS.map(|area| format!("quorate/{area}/v1/{area}.proto")))?;
    let pool = compiler.descriptor_pool();
    let rpcs = Rpc::all(&pool)?;
    for (folder, name, code) in [
        (&native, "unary.rs", lists::requests(&rpcs)),
        (&native, "commands.rs", lists::commands(&pool)),
        (&native, "reasons.rs", lists::reasons(&Reason::all(&pool)?)),
        (&api, "changes.rs", lists::changes(&pool, &rpcs)?),
        (&api, "reads.rs", lists::reads(&rpcs)),
        (&grpc, "methods.rs", lists::methods(&rpcs)),
        (&grpc, "services.rs", lists::services(&rpcs)),
    ] {
        fs::create_dir_all(folder)?;
        fs::write(folder.join(name), format!("// @generated from proto/ by: {UPDATE}\n{code}"))?;
    }
    let mut descriptors = compiler.file_descriptor_set();
    descriptors.file.retain(|file| !OPTIONS.contains(&file.name()));
    for file in &mut descriptors.file {
        file.dependency.retain(|import| !OPTIONS.contains(&import.as_str()));
    }
    generate(descriptors, &native)?;
    for (folder, committed) in [(native, COMMITTED[0]), (api, COMMITTED[4]), (grpc, COMMITTED[5])] {
        compare(&folder, &root.join(committed), renew)?;
    }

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
        let new = fs::read(fresh.join(&name))?;
        let path = committed.join(name);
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

/// Lets a message nest deeper than prost allows.
const DEEP: &str = r#"#[prost(prost_path = "crate::deep")]"#;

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
    for package in ["quorate.kv.v1", "etcdserverpb"] {
        for message in ["TxnRequest", "TxnResponse"] {
            config.message_attribute(format!(".{package}.{message}"), DEEP);
        }
    }
    tonic_prost_build::configure()
        .bytes(".")
        .btree_map(".")
        .codec_path("crate::Codec")
        .out_dir(folder)
        .compile_fds_with_config(descriptors, config)?;
    // prost writes the attribute before the derive that introduces it, which the compiler refuses.
    let derive = "#[derive(Clone, PartialEq, ::prost::Message)]";
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "rs") {
            let wrong = format!("{DEEP}\n{derive}");
            let right = format!("{derive}\n{DEEP}");
            let code = fs::read_to_string(&path)?.replace(&wrong, &right);
            fs::write(&path, erase_unary_handlers(&code))?;
        }
    }
    Ok(())
}

/// Lets the unary methods of tonic's servers share their code; see `crates/base/proto/src/erased.rs`.
fn erase_unary_handlers(code: &str) -> String {
    const CALL: &str = "grpc.unary(method, req)";
    let mut erased = String::new();
    let mut rest = code;
    while let Some((before, after)) = rest.split_once(CALL) {
        let (head, settings) =
            before.rsplit_once("crate::Codec::default()").expect("each method creates its codec");
        erased += head;
        erased += "crate::erased::AnyCodec";
        erased += settings;
        erased += "grpc.unary(crate::erased::Handler::new(method), req)";
        rest = after;
    }
    erased + rest
}
