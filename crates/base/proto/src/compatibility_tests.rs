//! Rejects incompatible changes of the protos.
//!
//! The protos are written as facts, one per line, so that a compatible change only adds lines.
//! Each fact of each release must still hold: released clients, nodes of that version and stored
//! data rely on them. `.ci/previous --sources` provides the sources of the releases.

use std::{collections::BTreeSet, env, fs, path::PathBuf};

use prost::Message as _;
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorSet,
    field_descriptor_proto::Label,
};

use crate::DESCRIPTORS;

/// The sources of all releases, if `.ci/previous --sources` has provided them.
pub(crate) fn releases() -> Vec<PathBuf> {
    let Some(paths) = env::var_os("QUORATE_RELEASE_SOURCES") else {
        eprintln!("skipped: QUORATE_RELEASE_SOURCES is not set");
        return Vec::new();
    };
    env::split_paths(&paths).collect()
}

pub(crate) fn today() -> FileDescriptorSet {
    FileDescriptorSet::decode(DESCRIPTORS).expect("they were encoded by the same library")
}

/// The module of the generated Go code. The project has no public address yet.
const GO_MODULE: &str = "quorate.example/client";

#[test]
fn each_proto_names_its_packages_in_go_and_java() {
    for file in today().file {
        let Some(area) = file.package().strip_prefix("quorate.") else { continue };
        let (area, options) =
            (area.trim_end_matches(".v1"), file.options.clone().unwrap_or_default());
        assert_eq!(options.go_package(), format!("{GO_MODULE}/pb/{area}/v1;{area}v1"));
        assert_eq!((options.java_package(), options.java_multiple_files()), (file.package(), true));
    }
}

/// The facts that a change must preserve.
fn facts(protos: &FileDescriptorSet) -> BTreeSet<String> {
    let mut facts = BTreeSet::new();
    for file in protos.file.iter().filter(|file| file.package().starts_with("quorate.")) {
        let package = file.package();
        for service in &file.service {
            for method in &service.method {
                let side =
                    |stream, message| format!("{}{message}", if stream { "stream " } else { "" });
                let request = side(method.client_streaming(), method.input_type());
                let response = side(method.server_streaming(), method.output_type());
                let path = format!("{package}.{}/{}", service.name(), method.name());
                facts.insert(format!("{path}({request}) returns ({response})"));
            }
        }
        file.message_type.iter().for_each(|message| add_message(&mut facts, package, message));
        file.enum_type.iter().for_each(|of| add_enum(&mut facts, package, of));
    }
    facts
}

fn add_message(facts: &mut BTreeSet<String>, parent: &str, message: &DescriptorProto) {
    let name = format!("{parent}.{}", message.name());
    facts.insert(format!("{name}: message"));
    for field in &message.field {
        facts.insert(format!("{name}: {}", field_text(message, field)));
    }
    for range in &message.reserved_range {
        facts.insert(format!("{name}: reserved {} to {}", range.start(), range.end() - 1));
    }
    for reserved in &message.reserved_name {
        facts.insert(format!("{name}: reserved {reserved}"));
    }
    message.nested_type.iter().for_each(|nested| add_message(facts, &name, nested));
    message.enum_type.iter().for_each(|nested| add_enum(facts, &name, nested));
}

/// Its declaration, such as `repeated .quorate.lock.v1.Lock locks = 1`.
fn field_text(message: &DescriptorProto, field: &FieldDescriptorProto) -> String {
    let kind = match field.type_name() {
        "" => field.r#type().as_str_name().trim_start_matches("TYPE_").to_lowercase(),
        named => named.to_owned(),
    };
    let prefix = match field.oneof_index {
        _ if field.label() == Label::Repeated => "repeated ".to_owned(),
        _ if field.proto3_optional() => "optional ".to_owned(),
        Some(index) => {
            let index = usize::try_from(index).expect("an index");
            format!("oneof {} ", message.oneof_decl[index].name())
        }
        None => String::new(),
    };
    format!("{prefix}{kind} {} = {}", field.name(), field.number())
}

fn add_enum(facts: &mut BTreeSet<String>, parent: &str, of: &EnumDescriptorProto) {
    for value in &of.value {
        facts.insert(format!("{parent}.{}: {} = {}", of.name(), value.name(), value.number()));
    }
}

/// The facts of the baseline that no longer hold. A field may become optional: its encoding stays the
/// same.
fn broken(baseline: &str, protos: &FileDescriptorSet) -> Vec<String> {
    let facts = facts(protos);
    let holds =
        |line: &str| facts.contains(line) || facts.contains(&line.replacen(": ", ": optional ", 1));
    baseline.lines().filter(|line| !holds(line)).map(str::to_owned).collect()
}

#[test]
fn the_protos_are_compatible_with_each_release() {
    for root in releases() {
        let path = root.join("crates/base/proto/generated/descriptors.bin");
        let bytes = fs::read(path).expect("it exists");
        let released = FileDescriptorSet::decode(&bytes[..]).expect("they are descriptors");
        let baseline = facts(&released).into_iter().collect::<Vec<_>>().join("\n");
        let broken = broken(&baseline, &today());
        assert!(
            broken.is_empty(),
            "incompatible change: {} has these, and they must not be removed or changed:\n{}\n\
             Add new fields, values and RPCs instead.",
            root.display(),
            broken.join("\n")
        );
    }
}

#[test]
fn only_additions_are_compatible() {
    let baseline = facts(&today()).into_iter().collect::<Vec<_>>().join("\n");
    let kv = "quorate.kv.v1";
    let breaks = |change: &dyn Fn(&mut prost_types::FileDescriptorProto)| {
        let mut protos = today();
        let file = protos.file.iter_mut().find(|file| file.package() == kv);
        change(file.expect("the package exists"));
        broken(&baseline, &protos).len()
    };
    let field = |file: &mut prost_types::FileDescriptorProto,
                 change: &dyn Fn(&mut FieldDescriptorProto)| {
        let put = file.message_type.iter_mut().find(|message| message.name() == "PutRequest");
        change(&mut put.expect("the message exists").field[0]);
    };
    assert_eq!(breaks(&|_| ()), 0);
    assert_eq!(breaks(&|file| file.message_type.push(DescriptorProto::default())), 0, "added");
    let optional = |field: &mut FieldDescriptorProto| field.proto3_optional = Some(true);
    assert_eq!(breaks(&|file| field(file, &optional)), 0, "may be absent now");
    assert_eq!(breaks(&|file| field(file, &|field| field.number = Some(99))), 1, "renumbered");
    assert_eq!(breaks(&|file| field(file, &|field| field.r#type = Some(9))), 1, "retyped");
    assert_eq!(breaks(&|file| field(file, &|field| field.label = Some(3))), 1, "repeated");
    assert_eq!(breaks(&|file| drop(file.service[0].method.pop())), 1, "an RPC is missing");
    let streaming = |file: &mut prost_types::FileDescriptorProto| {
        let method = &mut file.service[0].method[0];
        method.server_streaming = Some(!method.server_streaming());
    };
    assert_eq!(breaks(&streaming), 1, "changed streaming");
    let renamed = |file: &mut prost_types::FileDescriptorProto| {
        file.package = Some("quorate.kv.v2".to_owned());
    };
    assert!(breaks(&renamed) > 50, "another package");
}
