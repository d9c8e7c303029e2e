//! The RPCs according to the protos, and requests for them that are made from the descriptors.

use std::collections::BTreeMap;

use prost::{
    Message as _,
    encoding::{WireType, encode_key, encode_varint},
};
use prost_reflect::{DescriptorPool, DynamicMessage};
use prost_types::{
    DescriptorProto, FieldDescriptorProto, FileDescriptorSet,
    field_descriptor_proto::{Label, Type},
};
use serde_json::Value;
use tonic_reflection::pb::{v1, v1alpha};

/// The largest message, less some space for the valid part of a request.
const LARGEST: usize = (8 << 20) - (64 << 10);

/// Numbers of elements: just below each limit of the scanner, and far above them.
const ELEMENTS: &[usize] = &[2_000, 16_000, 32_000, 65_000, 131_000, 2_000_000];

/// Lengths of texts and bytes: just below the limits of keys and of texts, and the largest.
const LENGTHS: &[usize] = &[8_000, 1_048_000, LARGEST];

/// Levels of a message that contains itself: the most that are valid, and far more.
const DEPTHS: &[usize] = &[15, 40, 5_000];

/// The token of the administrator.
pub(crate) const TOKEN: &str = "qt_of-the-administrator";

/// A field number that no message has.
const UNKNOWN: u32 = 2_000;

#[derive(Clone)]
pub(crate) struct Rpc {
    /// The area and the method, such as `kv/Put`. etcd's area is `etcd`, and its gateway's `json`.
    pub(crate) name: String,
    pub(crate) path: String,
    pub(crate) request: String,
    pub(crate) streams_requests: bool,
    /// Whether it streams responses that do not end with its requests.
    pub(crate) stays_open: bool,
}

impl Rpc {
    pub(crate) fn area(&self) -> &str {
        self.name.split('/').next().unwrap_or_default()
    }

    /// The same RPC through the JSON gateway, if that has it.
    pub(crate) fn in_gateway(&self) -> Option<Self> {
        let (path, _) = quorate_etcd::ROUTES.iter().find(|(_, rpc)| *rpc == self.path)?;
        let (name, path) = (self.name.replace("etcd/", "json/"), format!("/v3{path}"));
        Some(Self { name, path, streams_requests: false, ..self.clone() })
    }
}

pub(crate) struct Protos {
    pub(crate) rpcs: Vec<Rpc>,
    messages: BTreeMap<String, DescriptorProto>,
    etcd: DescriptorPool,
}

/// A part of a request that can have several sizes.
pub(crate) struct Extreme {
    pub(crate) what: String,
    pub(crate) sizes: &'static [usize],
    /// The numbers of the fields around it, from the innermost.
    around: Vec<u32>,
    /// What is repeated inside them.
    unit: Vec<u8>,
    /// How many of the innermost fields are repeated instead, because they form a cycle.
    cycle: usize,
}

impl Extreme {
    pub(crate) fn encode(&self, size: usize) -> Vec<u8> {
        let inner = self.unit.repeat(size);
        let (cycle, outer) = self.around.split_at(self.cycle);
        let around = [&cycle.repeat(size), outer].concat();
        around.iter().fold(inner, |inner, number| delimited(*number, &inner))
    }
}

pub(crate) fn delimited(number: u32, content: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_key(number, WireType::LengthDelimited, &mut bytes);
    encode_varint(content.len() as u64, &mut bytes);
    bytes.extend_from_slice(content);
    bytes
}

impl Protos {
    pub(crate) fn read() -> Self {
        let etcd = DescriptorPool::decode(quorate_etcd_proto::DESCRIPTORS).expect("valid");
        let mut protos = Self { rpcs: Vec::new(), messages: BTreeMap::new(), etcd };
        let sets = [
            quorate_proto::DESCRIPTORS,
            quorate_health::pb::DESCRIPTORS,
            v1::FILE_DESCRIPTOR_SET,
            v1alpha::FILE_DESCRIPTOR_SET,
            quorate_etcd_proto::DESCRIPTORS,
        ];
        for file in sets.iter().flat_map(|set| FileDescriptorSet::decode(*set).expect("valid").file)
        {
            let package = file.package();
            protos.add(&format!(".{package}"), &file.message_type);
            let area = package.split('.').nth(1).unwrap_or("etcd");
            for service in &file.service {
                protos.rpcs.extend(service.method.iter().map(|method| Rpc {
                    name: format!("{area}/{}", method.name()),
                    path: format!("/{package}.{}/{}", service.name(), method.name()),
                    request: method.input_type().to_owned(),
                    streams_requests: method.client_streaming(),
                    stays_open: method.server_streaming()
                        && (!method.client_streaming() || method.name() == "Watch"),
                }));
            }
        }
        protos
    }

    fn add(&mut self, scope: &str, messages: &[DescriptorProto]) {
        for message in messages {
            let name = format!("{scope}.{}", message.name());
            self.add(&name, &message.nested_type);
            self.messages.insert(name, message.clone());
        }
    }

    /// Each list, text and bytes of a request at any depth, and fields that it does not know.
    pub(crate) fn extremes(&self, request: &str) -> Vec<Extreme> {
        let unknown = |what: &str, sizes, around: &[u32], unit: &[u8]| Extreme {
            what: what.to_owned(),
            sizes,
            around: around.to_vec(),
            unit: unit.to_vec(),
            cycle: 0,
        };
        let mut extremes = vec![
            unknown("unknown bytes", &[LARGEST], &[UNKNOWN], b"x"),
            unknown("nested groups", &[1_000, 1_000_000], &[], b"\x83\x7d"),
        ];
        self.grow(&[request], "", &[], &mut extremes);
        extremes
    }

    /// `messages` are the types from the current one out to the request.
    fn grow(&self, messages: &[&str], path: &str, around: &[u32], extremes: &mut Vec<Extreme>) {
        for field in &self.messages[messages[0]].field {
            let (path, number) =
                (format!("{path}.{}", field.name()), field.number().unsigned_abs());
            let within = [&[number], around].concat();
            let mut add = |what: &str, sizes, around: &[u32], unit: Vec<u8>| {
                let (what, around) = (format!("{what} in {path}"), around.to_vec());
                extremes.push(Extreme { what, sizes, around, unit, cycle: 0 });
            };
            let is_text = matches!(field.r#type(), Type::String | Type::Bytes);
            let is_message = field.r#type() == Type::Message;
            match field.label() {
                Label::Repeated if is_text || is_message => {
                    add("empty elements", ELEMENTS, around, delimited(number, &[]));
                }
                Label::Repeated => add("packed numbers", ELEMENTS, &within, vec![1]),
                _ => {}
            }
            if is_text {
                // A refusal that quotes a control character needs five bytes for it.
                add("control characters", LENGTHS, &within, vec![1]);
            }
            if let Some(level) = messages.iter().position(|name| *name == field.type_name()) {
                let (what, cycle) = (format!("nested levels in {path}"), level + 1);
                extremes.push(Extreme { what, sizes: DEPTHS, around: within, unit: vec![], cycle });
            } else if is_message {
                self.grow(&[&[field.type_name()], messages].concat(), &path, &within, extremes);
            }
        }
    }

    /// The body for the gateway: the same request as JSON, or the expansion of a text.
    pub(crate) fn encode_json(&self, message: &str, json: &Value) -> Vec<u8> {
        if let Some(text) = json.as_str() {
            return expanded(text).into_bytes();
        }
        let descriptor = self.etcd.get_message_by_name(&message[1..]).expect("it is etcd's");
        let request = DynamicMessage::decode(descriptor, &self.encode(message, json)[..]);
        serde_json::to_vec(&request.expect("it fits")).expect("it has a JSON form")
    }

    /// Encodes a request in the notation of `cases.txt`.
    pub(crate) fn encode(&self, message: &str, json: &Value) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (name, value) in json.as_object().expect("a message is an object") {
            let field = self.messages[message].field.iter().find(|field| field.name() == name);
            let field = field.unwrap_or_else(|| panic!("{message} has no field {name}"));
            self.encode_field(field, value, &mut bytes);
        }
        bytes
    }

    fn encode_field(&self, field: &FieldDescriptorProto, value: &Value, bytes: &mut Vec<u8>) {
        let number = field.number().unsigned_abs();
        match value {
            Value::Array(list) => {
                list.iter().for_each(|element| self.encode_field(field, element, bytes))
            }
            Value::Object(list) if list.contains_key("*") => {
                let element = list["of"].to_string();
                for index in 1..=list["*"].as_u64().expect("a count") {
                    let element = element.replace("\"@\"", "@").replace('@', &index.to_string());
                    self.encode_field(field, &serde_json::from_str(&element).expect("JSON"), bytes);
                }
            }
            Value::Object(_) => {
                bytes.extend(delimited(number, &self.encode(field.type_name(), value)));
            }
            Value::String(text) if text == "$secret" => {
                bytes.extend(delimited(number, &quorate_net::token_sha256(TOKEN.as_bytes())));
            }
            Value::String(text) => bytes.extend(delimited(number, expanded(text).as_bytes())),
            _ => {
                encode_key(number, WireType::Varint, bytes);
                let value = value.as_u64().or(value.as_bool().map(u64::from));
                encode_varint(value.expect("a number or a bool"), bytes);
            }
        }
    }
}

/// Replaces each `<TEXT*COUNT>` by so many copies.
fn expanded(text: &str) -> String {
    let Some((before, rest)) = text.split_once('<') else { return text.to_owned() };
    let (copies, after) = rest.split_once('>').expect("it is closed");
    let (unit, count) = copies.rsplit_once('*').expect("it has a count");
    [before, &unit.repeat(count.parse().expect("a count")), &expanded(after)].concat()
}
