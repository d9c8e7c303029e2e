//! Builds encoded messages, field by field.

use std::sync::Arc;

use prost::encoding::{WireType, encode_key, encode_varint};
use uuid::Uuid;

use super::{
    facts::{Fact, Facts, Value, value_of},
    schema::{Field, Kind, Message, Schema},
    values::{
        self, CLUSTER_ID, DURATIONS_MS, NAMES, PERSONAL_STREAM, Setting, chance, means_stream, pick,
    },
};
use quorate_types::Rng;

/// Deeper messages are omitted.
const DEPTH_MAX: u32 = 5;
/// How often a message is built again until it is valid.
const ATTEMPTS_MAX: u32 = 300;

/// Generates messages that often name the same objects.
#[derive(Debug)]
pub struct Generator {
    schema: &'static Schema,
    rng: Rng,
    facts: Facts,
    /// The name that this generator prefers.
    favourite: &'static str,
    setting: Setting,
    /// Whether the next list of the current message is long.
    has_long_list: bool,
    /// Whether the current message takes all ids of its fact unchanged, as a correct client does.
    is_exact: bool,
}

impl Generator {
    /// A generator that knows no object yet.
    #[must_use]
    pub fn new(schema: &'static Schema, mut rng: Rng) -> Self {
        let favourite = any_name(&mut rng);
        let setting = Setting {
            focus: favourite,
            session: 1,
            now_ms: 0,
            cluster_id: CLUSTER_ID,
            is_wide: false,
        };
        let facts = Facts::default();
        Self { schema, rng, facts, favourite, setting, has_long_list: false, is_exact: false }
    }

    /// Sets the cluster's id, and its time of day in milliseconds since 1970.
    pub const fn set_cluster(&mut self, id: Uuid, now_ms: u64) {
        self.setting.cluster_id = id;
        self.setting.now_ms = now_ms;
    }

    /// The name that most fields of the last message have.
    #[must_use]
    pub const fn focus(&self) -> &'static str {
        self.setting.focus
    }

    /// Learns the ids in a response. Both messages are given by their full name and their encoding.
    pub fn learn(&mut self, request: (&str, &[u8]), response: (&str, &[u8])) {
        self.facts.learn(self.schema, [request, response]);
    }

    /// Learns values that belong together, by the names of the fields that may take them. They replace
    /// earlier values of the same fields with the same first value.
    pub fn note<const N: usize>(&mut self, fact: [(&'static str, Value); N]) {
        self.facts.replace(fact.into());
    }

    /// An encoded message with this full name. Most are ones that `is_valid` accepts.
    ///
    /// # Panics
    /// If there is no such message.
    pub fn generate(&mut self, name: &str, is_valid: impl Fn(&[u8]) -> bool) -> Vec<u8> {
        let message = self.schema.message(name);
        let fact = self.facts.about(message, &mut self.rng);
        let fact = if fact.is_some() && chance(&mut self.rng, 85) { fact } else { None };
        self.choose_setting(fact.as_deref());
        self.is_exact = chance(&mut self.rng, 60);
        let has_long_list = chance(&mut self.rng, 6);
        let attempts = if chance(&mut self.rng, 3) { 1 } else { ATTEMPTS_MAX };
        let mut encoded = Vec::new();
        for attempt in 0..attempts {
            self.has_long_list = has_long_list && attempt < ATTEMPTS_MAX / 8;
            encoded = self.build(message, fact.clone(), 0);
            if is_valid(&encoded) {
                break;
            }
        }
        encoded
    }

    fn choose_setting(&mut self, fact: Option<&Fact>) {
        let rng = &mut self.rng;
        let of_fact = fact.into_iter().flatten().rev().find_map(|(_, value)| {
            let Value::Text(text) = value else { return None };
            NAMES.into_iter().chain([PERSONAL_STREAM]).find(|name| text.ends_with(name.as_bytes()))
        });
        self.setting.focus = match of_fact {
            Some(name) if chance(rng, 80) => name,
            _ if chance(rng, 40) => self.setting.focus,
            _ if chance(rng, 50) => self.favourite,
            _ => any_name(rng),
        };
        let of_session = self.facts.with("session_id", rng).map(AsRef::as_ref);
        let mut sessions = fact.into_iter().chain(of_session);
        if let Some(Value::Number(id)) =
            sessions.find_map(|session| value_of(session, "session_id"))
        {
            self.setting.session = *id;
        }
    }

    fn build(&mut self, message: &'static Message, fact: Option<Arc<Fact>>, depth: u32) -> Vec<u8> {
        let mut encoded = Vec::new();
        if let Some(millis) = self.time(message) {
            put_number(1, millis / 1_000, &mut encoded);
            put_number(2, millis % 1_000 * 1_000_000, &mut encoded);
            return encoded;
        }
        let mut chosen = Vec::new();
        for oneof in &message.oneofs {
            let is_condition = message.fields[oneof[0]].name.starts_with("expected");
            if chance(&mut self.rng, if is_condition { 30 } else { 95 }) {
                chosen.push(pick(&mut self.rng, oneof));
            }
        }
        for (position, field) in message.fields.iter().enumerate() {
            let is_set = if field.is_alternative {
                chosen.contains(&position)
            } else {
                let percent = presence(message, field, fact.as_deref(), depth);
                (self.is_exact && percent >= 85) || chance(&mut self.rng, percent)
            };
            if is_set {
                self.put_all(message, field, fact.as_ref(), depth, &mut encoded);
            }
        }
        encoded
    }

    /// The milliseconds of a duration or a timestamp; `None` for other messages.
    fn time(&mut self, message: &Message) -> Option<u64> {
        let rng = &mut self.rng;
        let now_ms = self.setting.now_ms;
        match &*message.name {
            "google.protobuf.Duration" | "google.protobuf.Timestamp" if chance(rng, 1) => {
                Some(pick(rng, &[u64::MAX, 315_576_000_000_000, 253_402_300_799_999]))
            }
            "google.protobuf.Duration" => Some(pick(rng, DURATIONS_MS)),
            "google.protobuf.Timestamp" => Some(now_ms.saturating_sub(pick(rng, DURATIONS_MS))),
            _ => None,
        }
    }

    /// Writes a field, or all elements of a list.
    fn put_all(
        &mut self,
        message: &'static Message,
        field: &'static Field,
        fact: Option<&Arc<Fact>>,
        depth: u32,
        encoded: &mut Vec<u8>,
    ) {
        self.put(message, field, fact.cloned(), depth, encoded);
        if !field.is_repeated {
            return;
        }
        let is_long = core::mem::take(&mut self.has_long_list);
        let was_wide = self.setting.is_wide;
        self.setting.is_wide |= is_long && chance(&mut self.rng, 70);
        let rng = &mut self.rng;
        let more = if is_long { 20 + rng.below(79) } else { pick(rng, &[0, 0, 0, 1, 2]) };
        for _ in 0..more {
            let other = match &field.kind {
                _ if is_long => None,
                Kind::Message(name) => self.facts.about(self.schema.message(name), &mut self.rng),
                _ => self.facts.with(&field.role, &mut self.rng).cloned(),
            };
            // The elements of a long list are simple, or hardly any such list would be valid.
            let depth = if is_long { DEPTH_MAX - 2 } else { depth };
            self.put(message, field, other, depth, encoded);
        }
        self.setting.is_wide = was_wide;
    }

    fn put(
        &mut self,
        message: &'static Message,
        field: &'static Field,
        fact: Option<Arc<Fact>>,
        depth: u32,
        encoded: &mut Vec<u8>,
    ) {
        let rng = &mut self.rng;
        let known = fact.as_deref().and_then(|fact| value_of(fact, &field.role));
        let uses_known = known.is_some() && (self.is_exact || chance(rng, 85));
        let known = if uses_known { known } else { None };
        match (&field.kind, known) {
            (Kind::Fixed, _) => {}
            (Kind::Bool, _) => put_number(field.number, 1, encoded),
            (Kind::Enum(values), _) => {
                let value = pick(rng, &values[usize::from(values.len() > 1)..]);
                put_number(field.number, i64::from(value).cast_unsigned(), encoded);
            }
            (Kind::Number, known) => {
                let other = self.facts.with(&field.role, rng);
                let other = if other.is_some() && chance(rng, 50) { other } else { None };
                let number = match known.or_else(|| value_of(other?, &field.role)) {
                    Some(Value::Number(number)) if self.is_exact || chance(rng, 75) => *number,
                    Some(Value::Number(number)) => {
                        number.wrapping_add(1).saturating_sub(rng.below(4))
                    }
                    _ => values::number(rng, field),
                };
                put_number(field.number, number, encoded);
            }
            (Kind::Text, Some(Value::Text(text))) if is_reusable(message, field, text) => {
                put_bytes(field.number, text, encoded);
            }
            (Kind::Text, _) => {
                put_bytes(field.number, &self.setting.text(rng, message, field), encoded);
            }
            (Kind::Message(name), _) if depth < DEPTH_MAX => {
                let inner = self.build(self.schema.message(name), fact, depth + 1);
                put_bytes(field.number, &inner, encoded);
            }
            (Kind::Message(_), _) => {}
        }
    }
}

fn any_name(rng: &mut Rng) -> &'static str {
    NAMES.get(rng.below(NAMES.len() as u64 + 1) as usize).copied().unwrap_or(PERSONAL_STREAM)
}

/// Whether a field takes a text of a fact. Names follow the focus, so that they also cross features.
fn is_reusable(message: &Message, field: &Field, text: &[u8]) -> bool {
    if text.ends_with(PERSONAL_STREAM.as_bytes()) {
        return means_stream(message, field);
    }
    let is_lock = field.role == "name" && !message.name.contains(".election.");
    is_lock || field.role == "service" || field.role.ends_with("_id")
}

/// How likely a field is set, in percent.
fn presence(message: &Message, field: &Field, fact: Option<&Fact>, depth: u32) -> u64 {
    let is_known = fact.is_some_and(|fact| value_of(fact, &field.role).is_some());
    let is_condition = field.name.starts_with("expected") || field.name.starts_with("require");
    let is_simple = depth >= DEPTH_MAX - 1;
    match &field.kind {
        _ if message.name.ends_with("Entry") => 100,
        Kind::Text if field.name == "stream" && is_simple => 100,
        Kind::Text if !field.is_repeated => match values::text_presence(message, field) {
            95.. if is_simple => 100,
            ..50 if is_simple => 0,
            _ if is_known && field.role.ends_with("_id") => 90,
            percent => percent,
        },
        _ if is_simple => 1,
        _ if is_condition || matches!(&*field.name, "checks" | "condition" | "refusal") => 15,
        // These seldom fit the state, so `views.rs` sets them.
        _ if matches!(&*field.name, "changes" | "cursors" | "input_views" | "start_after") => 8,
        Kind::Number if is_known && !message.name.contains(".kv.") => 85,
        Kind::Number if field.role.ends_with("_id") => 30,
        Kind::Number | Kind::Text => 40,
        Kind::Bool | Kind::Fixed => 20,
        Kind::Enum(_) => 70,
        Kind::Message(_) if depth == 0 => 70,
        Kind::Message(_) => 35,
    }
}

pub(super) fn put_number(field: u32, number: u64, encoded: &mut Vec<u8>) {
    encode_key(field, WireType::Varint, encoded);
    encode_varint(number, encoded);
}

/// Appends a string, bytes or a message.
pub(super) fn put_bytes(field: u32, bytes: &[u8], encoded: &mut Vec<u8>) {
    encode_key(field, WireType::LengthDelimited, encoded);
    encode_varint(bytes.len() as u64, encoded);
    encoded.extend_from_slice(bytes);
}
