//! Responses whose events are written from their stored bytes, without being decoded.

use bytes::{Buf, BufMut};
use prost::{
    DecodeError, Message,
    encoding::{DecodeContext, WireType, encode_key, encode_varint, encoded_len_varint, key_len},
};

use quorate_state_machine::StoredEvent;

/// The number of the field `events` in both responses.
const EVENTS_FIELD: u32 = 1;

/// A `ReadResponse` or `SubscribeResponse`, with the same encoding.
#[derive(Debug)]
pub struct WithEvents<M> {
    /// The field `events`.
    pub events: Vec<StoredEvent>,
    /// The other fields.
    pub rest: M,
}

impl<M: Message> Message for WithEvents<M> {
    fn encode_raw(&self, buffer: &mut impl BufMut) {
        for event in &self.events {
            encode_key(EVENTS_FIELD, WireType::LengthDelimited, buffer);
            encode_varint(event.size() as u64, buffer);
            event.encode(buffer);
        }
        self.rest.encode_raw(buffer);
    }

    fn encoded_len(&self) -> usize {
        let framed = |size: usize| key_len(EVENTS_FIELD) + encoded_len_varint(size as u64) + size;
        self.events.iter().map(|event| framed(event.size())).sum::<usize>()
            + self.rest.encoded_len()
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buffer: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        self.rest.merge_field(tag, wire_type, buffer, context)
    }

    fn clear(&mut self) {
        self.events.clear();
        self.rest.clear();
    }
}
