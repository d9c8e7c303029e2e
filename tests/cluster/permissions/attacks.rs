//! Turns a valid request into attacks: one field at a time gets the values of its class.
//!
//! The victim's namespace is `vault`. No attack contains the marker: the victim has each object twice,
//! and one of the two names is easy to guess.

use std::collections::BTreeMap;

use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, ReflectMessage as _, Value};

use super::fields::{CLASSES, name_of};

/// What the attacker knows of the victim: the variables of `requests.txt`, and a request id.
pub(super) type Guesses = BTreeMap<String, String>;

/// An id that no session, lease, grant or token has.
const UNUSED_ID: u64 = 999_999;

/// A request with one changed field.
pub(super) struct Attack {
    /// The field, as in `fields.txt`.
    pub(super) field: String,
    pub(super) request: DynamicMessage,
    /// The same with an object that does not exist in place of the victim's.
    pub(super) twin: Option<DynamicMessage>,
    /// Whether the field names an object of the victim, so that the call must fail.
    pub(super) is_forbidden: bool,
    /// Whether the field is a name. Other attacks may succeed, and use up the attacker's own objects.
    pub(super) is_on_name: bool,
}

/// A value for a field, and the value of the twin.
struct Choice {
    value: Value,
    twin: Option<Value>,
}

/// The attacks on each field of a request, and of the messages that are present in it.
pub(super) fn attacks(request: &DynamicMessage, victim: &Guesses) -> Vec<Attack> {
    let mut found = Vec::new();
    // A compare of a held lock reads no key.
    let ignores_names = request.has_field_by_name("held_lock");
    for field in request.descriptor().fields() {
        let (name, old) = (name_of(&field), request.get_field(&field));
        let class = *CLASSES.get(&name).unwrap_or_else(|| panic!("{name} needs a class"));
        let with = |value: Value| {
            let mut request = request.clone();
            request.set_field(&field, value);
            request
        };
        if class != "nested" {
            let is_on_name = victims_name(class).is_some() || class == "statement";
            let fit = |value| with(if field.is_list() { Value::List(vec![value]) } else { value });
            let all = choices(class, &field, &old, victim).into_iter().map(|choice| Attack {
                field: name.clone(),
                is_forbidden: is_on_name && choice.twin.is_some() && !ignores_names,
                is_on_name,
                request: fit(choice.value),
                twin: choice.twin.map(fit),
            });
            found.extend(all.filter(|attack| attack.request.get_field(&field) != old));
        } else if request.has_field(&field) {
            let elements = old.as_list().unwrap_or(std::slice::from_ref(&*old));
            for (index, element) in elements.iter().enumerate() {
                let around = |inner| {
                    let mut elements = elements.to_vec();
                    elements[index] = Value::Message(inner);
                    with(if field.is_list() { Value::List(elements) } else { elements.remove(0) })
                };
                let inner = attacks(element.as_message().expect("it is nested"), victim);
                found.extend(inner.into_iter().map(|attack| Attack {
                    request: around(attack.request),
                    twin: attack.twin.map(around),
                    ..attack
                }));
            }
        }
    }
    found
}

fn victims_name(class: &str) -> Option<String> {
    match class {
        "key" | "stream" | "group" | "lock" | "election" | "service" | "document" | "user"
        | "role" | "queue" | "resource" | "shards" | "materialized" => {
            Some(format!("vault/{class}"))
        }
        "range-end" => Some("vault0".to_owned()),
        "namespace" => Some("vault".to_owned()),
        "identity" => Some("spiffe://vault/user".to_owned()),
        _ => None,
    }
}

fn choices(class: &str, field: &FieldDescriptor, old: &Value, victim: &Guesses) -> Vec<Choice> {
    let is_bytes = field.kind() == Kind::Bytes;
    let text = |text: &str| match text.to_owned() {
        text if is_bytes => Value::Bytes(text.into()),
        text => Value::String(text),
    };
    let plain = |value| Choice { value, twin: None };
    let foreign = |name: &str| Choice {
        value: text(name),
        twin: Some(text(&name.replace("vault", "vague"))),
    };
    let guessed = |variable: &str| Choice {
        value: Value::U64(victim[variable].parse().expect("a number")),
        twin: Some(Value::U64(UNUSED_ID)),
    };
    let edges = |more: &[&str]| {
        let last = if is_bytes { Value::Bytes(vec![0xff].into()) } else { text("\u{10ffff}") };
        let names = ["", "\0", "shop", "vault/"].iter().chain(more).map(|name| text(name));
        names.chain([last]).map(plain).collect::<Vec<_>>()
    };
    if let Some(name) = victims_name(class) {
        let more: &[&str] = match class {
            "lock" => {
                &["election/", "election/vault/election", "shard/vault/", "shard/vault/shards/0"]
            }
            "stream" => &["$audit"],
            "user" | "role" => &["admin"],
            _ => &[],
        };
        // The queue `shop` has all keys of the attacker, whose call would wait behind them.
        let own = (class == "queue").then(|| text("shop"));
        let edges = edges(more).into_iter().filter(|edge| Some(&edge.value) != own.as_ref());
        return edges.chain([foreign(&name)]).collect();
    }
    match class {
        "data" => Vec::new(),
        "grant" => edges(&["vault/key"]),
        "list-prefix" => edges(&["election/", "shard/", "vault"]),
        "page-token" => edges(&["shop/~", "vault/key", "0", &victim["session"]]),
        "statement" => {
            let first = old.as_list().map_or(Some(old), <[Value]>::first);
            let sql = first.and_then(Value::as_str).unwrap_or_default();
            let names =
                sql.match_indices("shop/").map(|(at, own)| (&sql[..at], &sql[at + own.len()..]));
            let both = names.flat_map(|(before, after)| {
                [
                    foreign(&format!("{before}vault/{after}")),
                    plain(text(&format!("{before}{after}"))),
                ]
            });
            both.collect()
        }
        "session" => vec![guessed("session")],
        "lease" => vec![Choice {
            value: Value::I64(victim["lease"].parse().expect("a number")),
            twin: Some(Value::I64(UNUSED_ID.cast_signed())),
        }],
        "transaction" => {
            let (cluster, _) = victim["txn"].split_once('-').expect("it has a session");
            let of = |number: u8| Choice {
                value: text(&format!("{}-{number}", victim["txn"])),
                twin: Some(text(&format!("{cluster}-{UNUSED_ID:x}-{number}"))),
            };
            (1..=3).map(of).collect()
        }
        "fencing-token" => vec![guessed("fence"), guessed("term")],
        "registration" => vec![guessed("registration")],
        "token-id" => vec![guessed("token")],
        "put-stream" => vec![plain(text(&victim["uuid"]))],
        "request-id" => {
            let of = |session: &str| text(&format!("{session}:900:900"));
            let twin = Some(of(&UNUSED_ID.to_string()));
            vec![plain(text(&victim["request"])), Choice { value: of(&victim["session"]), twin }]
        }
        "position" if field.kind() == Kind::Uint32 => vec![plain(Value::U32(1))],
        "position" if field.kind() == Kind::Int64 => [-1, 0, 1].map(Value::I64).map(plain).into(),
        "position" => vec![plain(Value::U64(0)), plain(Value::U64(1))],
        "switch" => match field.kind() {
            Kind::Enum(of) => {
                of.values().map(|variant| plain(Value::EnumNumber(variant.number()))).collect()
            }
            _ => vec![plain(Value::Bool(false)), plain(Value::Bool(true))],
        },
        _ => panic!("{} has the unknown class {class}", name_of(field)),
    }
}
