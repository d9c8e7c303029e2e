//! What the scanner knows of the protos: the fields of each message, and the limits of lists.

use std::{collections::BTreeMap, sync::OnceLock};

use prost::Message as _;
use prost_types::{
    DescriptorProto, FieldDescriptorProto,
    field_descriptor_proto::{Label, Type},
};

/// The most elements of a list in one request, summed over all messages that have that list. For the
/// lists of transactions it is the limit in each message, and the memory of the connection bounds the sum.
pub(super) const ELEMENTS_MAX: usize = 2_048;

/// The prefixes of the names of a transaction's lists, whose field numbers are 1 to 3.
const NESTED_LISTS: [&str; 2] = ["quorate.kv.v1.TxnRequest.", "etcdserverpb.TxnRequest."];

/// The lists that may be longer, by the start of their names.
pub(super) const LONG_LISTS: [(&str, usize); 5] = [
    // 1,000 events have up to 64 entries each, and 8,000 tags in all. A copy of one record of Kafka
    // may have more headers; these take 7 MiB once they are decoded.
    ("quorate.event.v1.Event.metadata", 65_536),
    ("quorate.event.v1.Event.headers", 131_072),
    ("quorate.event.v1.Event.tags", 32_768),
    ("quorate.kv.v1.PutStreamRequest.puts", 16_384),
    // Peers count 32 bytes for each element of a batch, and join batches up to 2 MiB.
    ("quorate.raft.v1.", 131_072),
];

/// The fields of a message.
#[derive(Debug, Default)]
pub(super) struct Shape(pub(super) Vec<Field>);

#[derive(Debug)]
pub(super) struct Field {
    number: u64,
    /// The field's name, with its package and message.
    pub(super) name: String,
    pub(super) content: Content,
    /// `None` unless the field is a list or a map.
    pub(super) elements_max: Option<usize>,
    /// Its position among the lists of a transaction, if it is one.
    pub(super) nested_list: Option<usize>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Content {
    /// The index in [`Schema::shapes`].
    Message(usize),
    Text,
    Bytes,
    Number,
}

impl Shape {
    pub(super) fn field(&self, number: u64) -> Option<&Field> {
        self.0.iter().find(|field| field.number == number)
    }
}

/// The protos of a protocol. They are read when the first request is scanned.
#[derive(Debug)]
pub struct Protos {
    descriptors: &'static [u8],
    schema: OnceLock<Schema>,
}

/// Quorate's own protos, for clients and for peers.
pub static NATIVE_PROTOS: Protos = Protos::new(quorate_proto::DESCRIPTORS);

impl Protos {
    /// The protos in an encoded `FileDescriptorSet`.
    #[must_use]
    pub const fn new(descriptors: &'static [u8]) -> Self {
        Self { descriptors, schema: OnceLock::new() }
    }

    pub(super) fn schema(&self) -> &Schema {
        self.schema.get_or_init(|| Schema::read(self.descriptors))
    }
}

/// The messages that occur in requests.
#[derive(Debug, Default)]
pub(super) struct Schema {
    pub(super) shapes: Vec<Shape>,
    /// The index of each RPC's request, by its path.
    pub(super) requests: BTreeMap<String, usize>,
}

/// A `FileDescriptorSet` without the comments, which take megabytes once they are decoded.
#[derive(prost::Message)]
struct Files {
    #[prost(message, repeated, tag = "1")]
    files: Vec<File>,
}

#[derive(prost::Message)]
struct File {
    #[prost(string, tag = "2")]
    package: String,
    #[prost(message, repeated, tag = "4")]
    messages: Vec<DescriptorProto>,
    #[prost(message, repeated, tag = "6")]
    services: Vec<prost_types::ServiceDescriptorProto>,
}

type Messages<'a> = BTreeMap<String, &'a DescriptorProto>;

impl Schema {
    /// The request of an RPC. Those of health checks and reflection have no lists, and get no fields.
    pub(super) fn request_of(&self, path: &str) -> &Shape {
        static OPAQUE: Shape = Shape(Vec::new());
        self.requests.get(path).map_or(&OPAQUE, |index| &self.shapes[*index])
    }

    fn read(descriptors: &[u8]) -> Self {
        let Files { files } = Files::decode(descriptors).expect("a build made them");
        let mut schema = Self::default();
        let mut messages = Messages::new();
        for file in &files {
            collect(&format!(".{}", file.package), &file.messages, &mut messages);
        }
        for file in &files {
            for service in &file.services {
                for method in &service.method {
                    let path = format!("/{}.{}/{}", file.package, service.name(), method.name());
                    let request = schema.add(method.input_type(), &messages, &[]);
                    schema.requests.insert(path, request);
                }
            }
        }
        schema
    }

    /// Adds a message and those in it. `outer` has the names and indexes of the messages around it. One
    /// that recurs shares their shape, so its lists are counted over all levels.
    fn add(&mut self, name: &str, messages: &Messages<'_>, outer: &[(&str, usize)]) -> usize {
        if let Some((_, index)) = outer.iter().find(|(known, _)| *known == name) {
            return *index;
        }
        let index = self.shapes.len();
        self.shapes.push(Shape::default());
        let outer = Vec::from_iter(outer.iter().copied().chain([(name, index)]));
        let field = |field: &FieldDescriptorProto| {
            let name = format!("{}.{}", &name[1..], field.name());
            let long = LONG_LISTS.iter().find(|(start, _)| name.starts_with(start));
            let max = long.map_or(ELEMENTS_MAX, |(_, max)| *max);
            let is_list = field.label() == Label::Repeated;
            let is_nested = is_list && NESTED_LISTS.iter().any(|start| name.starts_with(start));
            // A header's name may fill a record of Kafka's clients, and no refusal quotes it.
            let is_long_text = name == "quorate.event.v1.Header.name";
            Field {
                nested_list: is_nested.then(|| field.number().unsigned_abs() as usize - 1),
                number: field.number().unsigned_abs().into(),
                name,
                content: match field.r#type() {
                    Type::Message => {
                        Content::Message(self.add(field.type_name(), messages, &outer))
                    }
                    Type::String if !is_long_text => Content::Text,
                    Type::String | Type::Bytes => Content::Bytes,
                    _ => Content::Number,
                },
                elements_max: is_list.then_some(max),
            }
        };
        let shape = Shape(messages[name].field.iter().map(field).collect());
        self.shapes[index] = shape;
        index
    }
}

fn collect<'a>(scope: &str, within: &'a [DescriptorProto], messages: &mut Messages<'a>) {
    for message in within {
        let name = format!("{scope}.{}", message.name());
        collect(&name, &message.nested_type, messages);
        messages.insert(name, message);
    }
}
