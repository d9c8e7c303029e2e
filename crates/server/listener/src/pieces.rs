//! Encodes a response with many keys while it is sent.
//!
//! The bytes are a valid encoding of the whole message. Its outline has the size of the keys of each
//! range, so every length is known before the first key is read.

use std::{collections::VecDeque, vec};

use bytes::Bytes;
use futures_util::StreamExt as _;
use prost::{
    Message,
    encoding::{WireType, encode_key, encode_varint},
};
use tonic::{Response, Status};

use crate::responses::in_parts;
use quorate_api::{Part, RangesResponse, Refusal};
use quorate_proto::{command::v1::Reason, kv::v1::KeyValue, refusal};

/// The encoded size of the keys of each range that is left.
pub type Sizes = vec::IntoIter<u64>;

/// How a protocol encodes a response of the type `R` in parts.
#[derive(Debug)]
pub struct Encoding<R> {
    /// Encodes a response without keys, with a gap of the next size in each range.
    pub outline: fn(R, &mut Sizes) -> Pieces,
    /// Encodes keys as a list with this tag.
    pub keys: fn(u32, Vec<KeyValue>) -> Vec<u8>,
    /// Translates a refusal.
    pub status: fn(Refusal) -> Status,
}

impl<R: Default + 'static> Encoding<R> {
    /// The response of a service. `convert` translates the native response or its outline.
    pub fn respond<N: Send + 'static>(
        self,
        response: RangesResponse<N>,
        convert: impl Fn(N) -> R + Send + 'static,
    ) -> Response<R> {
        let parts = match response {
            RangesResponse::Whole(whole) => return Response::new(convert(whole)),
            RangesResponse::Parts(parts) => parts,
        };
        let Self { outline, keys, status } = self;
        let mut rest = Pieces::default();
        let mut encode = move |part: Result<Part<N>, Refusal>| match part? {
            Part::Outline(response, sizes) => {
                rest = outline(convert(response), &mut sizes.into_iter()).framed()?;
                rest.advance(|_| Vec::new())
            }
            Part::Keys(pages) => {
                let encoded = pages.into_iter().map(|kvs| rest.advance(|tag| keys(tag, kvs)));
                let mut encoded = encoded.collect::<Result<Vec<_>, _>>()?;
                Ok(if encoded.len() == 1 { encoded.remove(0) } else { encoded.concat().into() })
            }
        };
        in_parts(parts.map(move |part| encode(part).map_err(status)))
    }
}

/// An encoded message with gaps for keys.
#[derive(Debug, Default)]
pub struct Pieces(VecDeque<Piece>);

#[derive(Debug, Default)]
struct Piece {
    data: Vec<u8>,
    /// The size of the keys that follow, and the tag of their field.
    gap: u64,
    tag: u32,
}

impl Pieces {
    /// A message without a gap.
    pub fn of(message: &impl Message) -> Self {
        Self([Piece { data: message.encode_to_vec(), ..Piece::default() }].into())
    }

    /// A message that is followed by keys of the next size, in the field with this tag.
    ///
    /// # Panics
    /// If no size is left.
    pub fn before_keys(message: &impl Message, tag: u32, sizes: &mut Sizes) -> Self {
        let gap = sizes.next().expect("each range has a size");
        Self([Piece { data: message.encode_to_vec(), gap, tag }].into())
    }

    /// The message with further fields.
    #[must_use]
    pub fn then(mut self, rest: Self) -> Self {
        self.0.extend(rest.0);
        self
    }

    /// The message as a field of another one.
    #[must_use]
    pub fn nested(self, tag: u32) -> Self {
        let mut head = Vec::new();
        encode_key(tag, WireType::LengthDelimited, &mut head);
        encode_varint(self.bytes(), &mut head);
        self.after(head)
    }

    fn bytes(&self) -> u64 {
        self.0.iter().map(|piece| piece.data.len() as u64 + piece.gap).sum()
    }

    fn after(mut self, mut head: Vec<u8>) -> Self {
        let mut first = self.0.pop_front().unwrap_or_default();
        head.append(&mut first.data);
        self.0.push_front(Piece { data: head, ..first });
        self
    }

    /// The message with gRPC's prefix.
    fn framed(self) -> Result<Self, Refusal> {
        let bytes = self.bytes();
        let length = u32::try_from(bytes).map_err(|_| {
            let text = format!("the response has {bytes} bytes; gRPC carries 4 GiB: set a limit");
            refusal(Reason::TooLarge, text)
        })?;
        Ok(self.after([&[0], &length.to_be_bytes()[..]].concat()))
    }

    /// Encodes keys with the tag of the first gap, and returns them with all that precedes the next key.
    ///
    /// # Errors
    /// If they exceed the gap.
    pub fn advance(&mut self, encode: impl FnOnce(u32) -> Vec<u8>) -> Result<Bytes, Refusal> {
        // A piece without a gap has the tag 0, which protobuf cannot encode.
        let mut data = encode(self.0.front().map_or(1, |piece| piece.tag.max(1)));
        let mut keys = data.len() as u64;
        while let Some(Piece { data: before, gap, .. }) =
            self.0.front_mut().filter(|piece| piece.gap >= keys)
        {
            data.append(before);
            *gap -= std::mem::take(&mut keys);
            if *gap > 0 {
                break;
            }
            self.0.pop_front();
        }
        if keys > 0 {
            return Err(refusal(
                Reason::Internal,
                "the keys of a range exceed their announced size",
            ));
        }
        data.shrink_to_fit();
        Ok(data.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_that_grpc_cannot_carry_is_refused_before_its_first_byte() {
        let of = |bytes| Pieces::before_keys(&(), 1, &mut vec![bytes].into_iter()).framed();
        assert!(of(u32::MAX.into()).is_ok());
        assert_eq!(of(1 << 32).unwrap_err().reason(), Reason::TooLarge);
    }
}
