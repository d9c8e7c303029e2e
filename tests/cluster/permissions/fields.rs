//! Reads `fields.txt`, and checks that it has exactly the fields of the requests of clients.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::LazyLock,
};

use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};

use super::caller::{RPCS, area};

/// The class of each field, by names such as `kv.PutRequest.key`.
pub(super) static CLASSES: LazyLock<BTreeMap<String, &str>> = LazyLock::new(|| {
    let mut classes = BTreeMap::new();
    for line in lines("fields.txt") {
        let (message, fields) = line.split_once(' ').expect(line);
        for field in fields.split(' ') {
            let (field, class) = field.split_once('=').expect(line);
            assert!(classes.insert(format!("{message}.{field}"), class).is_none(), "twice: {line}");
        }
    }
    classes
});

/// The lines of a file in this folder, without comments.
pub(super) fn lines(file: &str) -> impl Iterator<Item = &'static str> {
    let path = format!("{}/tests/cluster/permissions/{file}", env!("CARGO_MANIFEST_DIR"));
    let text = std::fs::read_to_string(path).expect("it is in the repository").leak();
    text.lines().filter(|line| !line.is_empty() && !line.starts_with("//"))
}

pub(super) fn name_of(field: &FieldDescriptor) -> String {
    format!("{}.{}.{}", area(field.full_name()), field.parent_message().name(), field.name())
}

/// The RPCs of the client listener and of the etcd listener.
pub(super) fn client_rpcs() -> impl Iterator<Item = &'static str> {
    RPCS.keys().map(String::as_str).filter(|rpc| !rpc.starts_with("raft/"))
}

/// Collects the fields at any depth, each with the class that its type implies.
fn collect(message: &MessageDescriptor, found: &mut BTreeMap<String, Option<&str>>) {
    for field in message.fields() {
        // A transaction contains itself.
        if found.contains_key(&name_of(&field)) {
            continue;
        }
        found.insert(name_of(&field), None);
        let implied = match field.kind() {
            Kind::Message(inner)
                if !field.is_map() && inner.package_name() != "google.protobuf" =>
            {
                collect(&inner, found);
                Some("nested")
            }
            Kind::Bool | Kind::Enum(_) => Some("switch"),
            _ => None,
        };
        found.insert(name_of(&field), implied);
    }
}

#[test]
fn every_field_of_every_request_has_a_class() {
    let mut fields = BTreeMap::new();
    client_rpcs().for_each(|rpc| collect(&RPCS[rpc].input(), &mut fields));
    let mut faults = Vec::new();
    for name in fields.keys().chain(CLASSES.keys()).collect::<BTreeSet<_>>() {
        match (fields.get(name), CLASSES.get(name)) {
            (None, _) => faults.push(format!("{name} is in no request: remove it")),
            (_, None) => faults.push(format!("{name} needs a class")),
            (Some(Some(implied)), Some(class)) if implied != class => {
                faults.push(format!("{name} must have the class {implied}"));
            }
            _ => {}
        }
    }
    assert!(faults.is_empty(), "tests/cluster/permissions/fields.txt:\n{}", faults.join("\n"));
}
