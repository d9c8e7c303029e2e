//! Encodes the response to a large range or read-only transaction while it is sent.
//!
//! The bytes are those that prost would write for the whole message. Its outline has the size of the
//! keys of each range, so every length is known before the first key is read.

use std::{collections::VecDeque, vec};

use bytes::Bytes;
use futures_util::StreamExt as _;
use prost::{
    Message as _,
    encoding::{WireType, encode_key, encode_varint, encoded_len_varint, message},
};
use tonic::{Response, Status};

use crate::{
    convert::key_value,
    status::{TOO_LARGE, refused},
};
use quorate_api::{Part, RangesResponse};
use quorate_etcd_proto::etcdserverpb::{self as pb, response_op};
use quorate_listener::in_parts;
use quorate_proto::kv::v1::KeyValue;

/// The tags of `RangeResponse.kvs`, `TxnResponse.responses`, and two kinds of a `ResponseOp`.
const KVS_TAG: u32 = 2;
const RESPONSES_TAG: u32 = 3;
const RANGE_TAG: u32 = 1;
const TXN_TAG: u32 = 4;

/// The size of a key in a `RangeResponse`, from the key without its value and the value's length.
pub(super) fn encoded_size(kv: &KeyValue, value_bytes: usize) -> usize {
    let field = |bytes: usize| 1 + encoded_len_varint(bytes as u64) + bytes;
    let value = if value_bytes == 0 { 0 } else { field(value_bytes) };
    field(key_value(kv.clone()).encoded_len() + value)
}

/// The response of a service. `convert` translates the native response or its outline.
pub(super) fn respond<N: Send + 'static, R: Outline>(
    response: RangesResponse<N>,
    convert: impl Fn(N) -> R + Send + 'static,
) -> Response<R> {
    let parts = match response {
        RangesResponse::Whole(whole) => return Response::new(convert(whole)),
        RangesResponse::Parts(parts) => parts,
    };
    let mut rest = Pieces::default();
    in_parts(parts.map(move |part| match part.map_err(refused)? {
        Part::Outline(outline, sizes) => {
            rest = convert(outline).pieces(&mut sizes.into_iter()).framed()?;
            rest.advance(Vec::new())
        }
        Part::Keys(kvs) => rest.advance(encode(kvs)),
    }))
}

fn encode(kvs: Vec<KeyValue>) -> Vec<u8> {
    let kvs = Vec::from_iter(kvs.into_iter().map(key_value));
    let mut data = Vec::with_capacity(message::encoded_len_repeated(KVS_TAG, &kvs));
    message::encode_repeated(KVS_TAG, &kvs, &mut data);
    data
}

/// An encoded message with gaps: each piece has bytes, and the size of the keys that follow them.
#[derive(Debug, Default)]
pub(super) struct Pieces(VecDeque<(Vec<u8>, u64)>);

impl Pieces {
    fn bytes(&self) -> u64 {
        self.0.iter().map(|(data, gap)| data.len() as u64 + gap).sum()
    }

    /// The message as a field of another one.
    fn nested(mut self, tag: u32) -> Self {
        let mut head = Vec::new();
        encode_key(tag, WireType::LengthDelimited, &mut head);
        encode_varint(self.bytes(), &mut head);
        self.0.push_front((head, 0));
        self
    }

    /// The message with gRPC's prefix.
    fn framed(mut self) -> Result<Self, Status> {
        let bytes = self.bytes();
        let length = u32::try_from(bytes).map_err(|_| {
            let text = format!("the response has {bytes} bytes; gRPC carries 4 GiB: set a limit");
            TOO_LARGE.with_message(&text)
        })?;
        self.0.push_front(([&[0], &length.to_be_bytes()[..]].concat(), 0));
        Ok(self)
    }

    /// Puts encoded keys into the first gap, and returns them with all that precedes the next key.
    fn advance(&mut self, mut data: Vec<u8>) -> Result<Bytes, Status> {
        let mut keys = data.len() as u64;
        while let Some((before, gap)) = self.0.front_mut().filter(|(_, gap)| *gap >= keys) {
            data.reserve_exact(before.len());
            data.append(before);
            *gap -= std::mem::take(&mut keys);
            if *gap > 0 {
                break;
            }
            self.0.pop_front();
        }
        if keys > 0 {
            return Err(Status::internal("the keys of a range exceed their announced size"));
        }
        Ok(data.into())
    }
}

/// A response whose ranges have no keys yet.
pub(super) trait Outline: Default + 'static {
    /// Encodes it with a gap of the next size in each range.
    fn pieces(self, sizes: &mut vec::IntoIter<u64>) -> Pieces;
}

impl Outline for pb::RangeResponse {
    fn pieces(mut self, sizes: &mut vec::IntoIter<u64>) -> Pieces {
        let head = Self { header: self.header.take(), ..Self::default() };
        let gap = sizes.next().expect("each range has a size");
        Pieces([(head.encode_to_vec(), gap), (self.encode_to_vec(), 0)].into())
    }
}

impl Outline for pb::TxnResponse {
    fn pieces(mut self, sizes: &mut vec::IntoIter<u64>) -> Pieces {
        let responses = std::mem::take(&mut self.responses);
        let mut all = Pieces([(self.encode_to_vec(), 0)].into());
        for op in responses {
            let op = match op.response {
                Some(response_op::Response::ResponseRange(range)) => {
                    range.pieces(sizes).nested(RANGE_TAG)
                }
                Some(response_op::Response::ResponseTxn(txn)) => txn.pieces(sizes).nested(TXN_TAG),
                response => Pieces([(pb::ResponseOp { response }.encode_to_vec(), 0)].into()),
            };
            all.0.extend(op.nested(RESPONSES_TAG).0);
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_of_a_transaction_are_the_bytes_of_the_whole_message() {
        let kv = |bytes| KeyValue {
            key: "k".into(),
            value: vec![7; bytes].into(),
            lease_id: -1,
            ..KeyValue::default()
        };
        let ranges = [vec![kv(0), kv(127), kv(20_000)], vec![], vec![kv(128)]];
        let header = Some(pb::ResponseHeader { revision: 9, ..Default::default() });
        let response = |ranges: [Vec<KeyValue>; 3]| {
            let op = |response| pb::ResponseOp { response: Some(response) };
            let [first, empty, last] = ranges.map(|kvs| {
                let kvs = kvs.into_iter().map(key_value).collect();
                let range = pb::RangeResponse { header, kvs, more: true, count: 5 };
                op(response_op::Response::ResponseRange(range))
            });
            let inner = pb::TxnResponse { header, succeeded: false, responses: vec![empty, last] };
            let inner = op(response_op::Response::ResponseTxn(inner));
            pb::TxnResponse { header, succeeded: true, responses: vec![first, inner] }
        };
        let size = |kv: &KeyValue| {
            encoded_size(&KeyValue { value: Bytes::new(), ..kv.clone() }, kv.value.len()) as u64
        };
        let sizes = Vec::from_iter(ranges.iter().map(|kvs| kvs.iter().map(size).sum::<u64>()));
        let mut rest = response(Default::default()).pieces(&mut sizes.into_iter());
        let mut sent = rest.advance(Vec::new()).unwrap().to_vec();
        for kv in ranges.iter().flatten() {
            sent.extend(rest.advance(encode(vec![kv.clone()])).unwrap());
        }
        assert_eq!(sent, response(ranges).encode_to_vec());
        assert!(rest.advance(encode(vec![kv(1)])).is_err());
        assert!(Pieces([(Vec::new(), 1 << 32)].into()).framed().is_err());
    }
}
