//! The descriptors of messages, in a form that is fast to walk without optimisation.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::LazyLock,
};

use prost_reflect::{DescriptorPool, DynamicMessage, FieldDescriptor, MessageDescriptor};

/// The messages of a set of protos.
#[derive(Debug)]
pub struct Schema {
    pool: DescriptorPool,
    messages: BTreeMap<String, Message>,
}

#[derive(Debug)]
pub(super) struct Message {
    /// The full name.
    pub(super) name: String,
    pub(super) fields: Vec<Field>,
    /// The positions in `fields` of the alternatives of each oneof.
    pub(super) oneofs: Vec<Vec<usize>>,
    /// The roles of its fields, and of those of the messages in it.
    pub(super) roles: BTreeSet<String>,
}

#[derive(Debug)]
pub(super) struct Field {
    pub(super) name: String,
    /// What its value means: fields with the same role exchange values.
    pub(super) role: String,
    pub(super) number: u32,
    pub(super) kind: Kind,
    pub(super) is_repeated: bool,
    pub(super) is_alternative: bool,
}

#[derive(Debug)]
pub(super) enum Kind {
    Number,
    Bool,
    Enum(Vec<i32>),
    /// A string or bytes.
    Text,
    Message(String),
    /// A number that is not encoded as a varint. It keeps its default.
    Fixed,
}

/// The fields of how many levels of messages count as the roles of the outermost.
const ROLE_DEPTH: u32 = 3;

impl Schema {
    /// The project's own protos.
    pub fn native() -> &'static Self {
        static NATIVE: LazyLock<Schema> = LazyLock::new(|| Schema::new(quorate_proto::DESCRIPTORS));
        &NATIVE
    }

    /// The protos in an encoded `FileDescriptorSet`.
    ///
    /// # Panics
    /// If the set is malformed.
    #[must_use]
    pub fn new(descriptors: &[u8]) -> Self {
        let pool = DescriptorPool::decode(descriptors).expect("the build wrote the descriptors");
        let messages = pool
            .all_messages()
            .map(|descriptor| (descriptor.full_name().to_owned(), message(&descriptor)));
        Self { messages: messages.collect(), pool }
    }

    /// The descriptors.
    #[must_use]
    pub const fn pool(&self) -> &DescriptorPool {
        &self.pool
    }

    /// An encoded message with this full name, as JSON. One without that form shows its bytes.
    #[must_use]
    pub fn show(&self, name: &str, encoded: &[u8]) -> String {
        let descriptor = self.pool.get_message_by_name(name);
        let decoded =
            descriptor.and_then(|descriptor| DynamicMessage::decode(descriptor, encoded).ok());
        let options = prost_reflect::SerializeOptions::new().use_proto_field_name(true);
        let json = decoded.and_then(|message| {
            message.serialize_with_options(serde_json::value::Serializer, &options).ok()
        });
        json.map_or_else(|| encoded.escape_ascii().to_string(), |json| json.to_string())
    }

    pub(super) fn message(&self, name: &str) -> &Message {
        self.messages.get(name).unwrap_or_else(|| panic!("there is no message {name}"))
    }
}

fn message(descriptor: &MessageDescriptor) -> Message {
    let numbers: Vec<u32> = descriptor.fields().map(|field| field.number()).collect();
    let position =
        |field: FieldDescriptor| numbers.iter().position(|number| *number == field.number());
    let oneofs = descriptor.oneofs().filter(|oneof| !oneof.is_synthetic());
    let mut roles = BTreeSet::new();
    collect_roles(descriptor, ROLE_DEPTH, &mut roles);
    Message {
        name: descriptor.full_name().to_owned(),
        fields: descriptor.fields().map(|declared| field(&declared)).collect(),
        oneofs: oneofs.map(|oneof| oneof.fields().filter_map(position).collect()).collect(),
        roles,
    }
}

fn collect_roles(descriptor: &MessageDescriptor, depth: u32, roles: &mut BTreeSet<String>) {
    for field in descriptor.fields() {
        match field.kind().as_message() {
            Some(inner) if depth > 1 => collect_roles(inner, depth - 1, roles),
            Some(_) => {}
            None => drop(roles.insert(role(&field))),
        }
    }
}

fn field(descriptor: &FieldDescriptor) -> Field {
    use prost_reflect::Kind as Type;

    let kind = match descriptor.kind() {
        Type::Int32 | Type::Int64 | Type::Uint32 | Type::Uint64 => Kind::Number,
        Type::Sint32 | Type::Sint64 => Kind::Number,
        Type::Bool => Kind::Bool,
        Type::Enum(of) => Kind::Enum(of.values().map(|value| value.number()).collect()),
        Type::String | Type::Bytes => Kind::Text,
        Type::Message(inner) => Kind::Message(inner.full_name().to_owned()),
        Type::Double | Type::Fixed64 | Type::Sfixed64 => Kind::Fixed,
        Type::Float | Type::Fixed32 | Type::Sfixed32 => Kind::Fixed,
    };
    Field {
        name: descriptor.name().to_owned(),
        role: role(descriptor),
        number: descriptor.number(),
        kind,
        is_repeated: descriptor.is_list() || descriptor.is_map(),
        is_alternative: descriptor.containing_oneof().is_some_and(|oneof| !oneof.is_synthetic()),
    }
}

/// The name of a field in the singular and without qualifiers: `expected_version` is a `version`.
fn role(field: &FieldDescriptor) -> String {
    const QUALIFIERS: &[&str] =
        &["expected_", "before_", "last_", "first_", "mod_", "create_", "skip_", "add_", "remove_"];
    let name = field.name();
    let name = QUALIFIERS.iter().find_map(|prefix| name.strip_prefix(prefix)).unwrap_or(name);
    let singular = if field.is_list() { name.strip_suffix('s').unwrap_or(name) } else { name };
    match singular {
        "group" | "topic" | "user" | "resource" | "use" => "name",
        "used_id" => "id",
        "from" => "version",
        "after" => "position",
        "target_id" => "node_id",
        "ID" | "lease" => "lease_id",
        other => other,
    }
    .to_owned()
}
