//! Remembers the values of responses, so that later requests can name what exists.
//!
//! A fact holds values that belong together, such as a lock's name and its fencing token. A request
//! takes its values from the fact that has most of its fields.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use bytes::Bytes;
use prost::encoding::{WireType, decode_key, decode_varint};

use super::schema::{Kind, Message, Schema};
use quorate_types::Rng;

/// How many facts are kept for each role.
const KEPT_PER_ROLE: usize = 6;
/// How many facts compete for a request.
const CANDIDATES: usize = 4;
/// How many messages of one response become facts.
const FACTS_PER_RESPONSE: usize = 24;

/// The value of a field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// Any integer.
    Number(u64),
    /// A string or bytes.
    Text(Bytes),
}

impl From<u64> for Value {
    fn from(number: u64) -> Self {
        Self::Number(number)
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::Text(Bytes::copy_from_slice(text.as_bytes()))
    }
}

/// Values by role. A later one hides an earlier one.
pub(super) type Fact = Vec<(&'static str, Value)>;

pub(super) fn value_of<'a>(fact: &'a Fact, role: &str) -> Option<&'a Value> {
    fact.iter().rfind(|(known, _)| *known == role).map(|(_, value)| value)
}

/// The newest facts, by the roles of their numbers and ids.
#[derive(Debug, Default)]
pub(super) struct Facts(BTreeMap<&'static str, VecDeque<Arc<Fact>>>);

impl Facts {
    fn add(&mut self, fact: Fact) {
        let fact = Arc::new(fact);
        let is_id =
            |role: &str, value: &Value| matches!(value, Value::Number(_)) || role.ends_with("_id");
        for (role, _) in fact.iter().filter(|(role, value)| is_id(role, value)) {
            let newest = self.0.entry(role).or_default();
            newest.retain(|known| *known != fact);
            newest.truncate(KEPT_PER_ROLE - 1);
            newest.push_front(Arc::clone(&fact));
        }
    }

    /// Adds a fact in place of those with the same roles and the same first value.
    pub(super) fn replace(&mut self, fact: Fact) {
        let roles = |fact: &Fact| Vec::from_iter(fact.iter().map(|(role, _)| *role));
        for (role, _) in &fact {
            let Some(newest) = self.0.get_mut(role) else { continue };
            newest.retain(|known| known.first() != fact.first() || roles(known) != roles(&fact));
        }
        self.add(fact);
    }

    /// Adds a fact for each message in a response. All inherit the texts of the request.
    pub(super) fn learn(&mut self, schema: &'static Schema, messages: [(&str, &[u8]); 2]) {
        let [(request_type, request), (response_type, response)] = messages;
        let mut found = Vec::new();
        read(schema, schema.message(request_type), request, Vec::new(), &mut found);
        let texts = found.into_iter().rev().flatten();
        let texts =
            texts.filter(|(role, value)| matches!(value, Value::Text(_)) && *role != "request_id");
        let texts = texts.collect();
        let mut found = Vec::new();
        read(schema, schema.message(response_type), response, texts, &mut found);
        found.into_iter().for_each(|fact| self.add(fact));
    }

    /// A recent fact with this role.
    pub(super) fn with(&self, role: &str, rng: &mut Rng) -> Option<&Arc<Fact>> {
        let newest = self.0.get(role)?;
        let count = newest.len() as u64;
        // The lower of two draws favours newer facts.
        newest.get(rng.below(count).min(rng.below(count)) as usize)
    }

    /// A fact that has many roles of a message.
    pub(super) fn about(&self, message: &Message, rng: &mut Rng) -> Option<Arc<Fact>> {
        let roles = self.0.keys().filter(|role| message.roles.contains(**role));
        let roles: Vec<&str> = roles.copied().collect();
        let candidates = (0..CANDIDATES.min(2 * roles.len()))
            .filter_map(|_| self.with(roles[rng.below(roles.len() as u64) as usize], rng));
        let fit = |fact: &Fact| roles.iter().filter(|role| value_of(fact, role).is_some()).count();
        candidates.max_by_key(|fact| fit(fact)).cloned()
    }
}

/// Appends the values of a message to those that it inherits, then reads the messages in it.
fn read(
    schema: &'static Schema,
    message: &'static Message,
    mut encoded: &[u8],
    mut fact: Fact,
    found: &mut Vec<Fact>,
) {
    const WELL_FORMED: &str = "a node has encoded it";
    let mut nested = Vec::new();
    while !encoded.is_empty() {
        let (number, wire_type) = decode_key(&mut encoded).expect(WELL_FORMED);
        let (value, length) = match wire_type {
            WireType::Varint => (decode_varint(&mut encoded).ok(), 0),
            WireType::ThirtyTwoBit => (None, 4),
            WireType::SixtyFourBit => (None, 8),
            _ => (None, decode_varint(&mut encoded).expect(WELL_FORMED) as usize),
        };
        let content = encoded.split_off(..length).expect(WELL_FORMED);
        let Some(field) = message.fields.iter().find(|field| field.number == number) else {
            continue;
        };
        match &field.kind {
            Kind::Number => fact.extend(value.map(|value| (&*field.role, value.into()))),
            Kind::Text => fact.push((&field.role, Value::Text(Bytes::copy_from_slice(content)))),
            Kind::Message(name) if !name.starts_with("google.") => nested.push((name, content)),
            _ => {}
        }
    }
    found.push(fact.clone());
    for (name, content) in nested {
        if found.len() < FACTS_PER_RESPONSE {
            read(schema, schema.message(name), content, fact.clone(), found);
        }
    }
}
