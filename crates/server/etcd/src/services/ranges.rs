//! Encodes the response to a large range, deletion or transaction while it is sent.
//!
//! The bytes are those that prost would write for the whole message, as the gateway needs them.

use prost::{
    Message as _,
    encoding::{bytes, encoded_len_varint, message},
};
use tonic::Response;

use crate::{convert::key_value, status::refused};
use quorate_api::RangesResponse;
use quorate_etcd_proto::etcdserverpb::{self as pb, response_op};
use quorate_listener::{Encoding, Pieces, Sizes};
use quorate_proto::kv::v1::KeyValue;

/// The tags of `RangeResponse.kvs` and `PutResponse.prev_kv`, of `DeleteRangeResponse.prev_kvs`, of
/// `TxnResponse.responses`, and of the kinds of a `ResponseOp`.
const KVS_TAG: u32 = 2;
const PREV_KVS_TAG: u32 = 3;
const RESPONSES_TAG: u32 = 3;
const RANGE_TAG: u32 = 1;
const PUT_TAG: u32 = 2;
const DELETE_TAG: u32 = 3;
const TXN_TAG: u32 = 4;
/// The tag of `LeaseTimeToLiveResponse.keys`.
const KEYS_TAG: u32 = 5;

/// The size of a key in a `RangeResponse`, from the key without its value and the value's length.
pub(super) fn encoded_size(kv: &KeyValue, value_bytes: usize) -> usize {
    let field = |bytes: usize| 1 + encoded_len_varint(bytes as u64) + bytes;
    let value = if value_bytes == 0 { 0 } else { field(value_bytes) };
    field(key_value(kv.clone()).encoded_len() + value)
}

/// The size of a key in the list of a lease.
pub(super) fn listed_size(kv: &KeyValue, _: usize) -> usize {
    bytes::encoded_len(KEYS_TAG, &kv.key)
}

/// The response of a service. `convert` translates the native response or its outline.
pub(super) fn respond<N: Send + 'static, R: Outline>(
    response: RangesResponse<N>,
    convert: impl Fn(N) -> R + Send + 'static,
) -> Response<R> {
    Encoding { outline: R::pieces, keys: R::keys, status: refused }.respond(response, convert)
}

/// A response whose ranges have no keys yet.
pub(super) trait Outline: Default + 'static {
    /// Encodes it with a gap of the next size in each range.
    fn pieces(self, sizes: &mut Sizes) -> Pieces;

    /// Encodes keys for a gap.
    fn keys(tag: u32, kvs: Vec<KeyValue>) -> Vec<u8> {
        let kvs = Vec::from_iter(kvs.into_iter().map(key_value));
        let mut data = Vec::with_capacity(message::encoded_len_repeated(tag, &kvs));
        message::encode_repeated(tag, &kvs, &mut data);
        data
    }
}

impl Outline for pb::RangeResponse {
    fn pieces(mut self, sizes: &mut Sizes) -> Pieces {
        let head = Self { header: self.header.take(), ..Self::default() };
        Pieces::before_keys(&head, KVS_TAG, sizes).then(Pieces::of(&self))
    }
}

impl Outline for pb::DeleteRangeResponse {
    fn pieces(self, sizes: &mut Sizes) -> Pieces {
        Pieces::before_keys(&self, PREV_KVS_TAG, sizes)
    }
}

impl Outline for pb::TxnResponse {
    fn pieces(mut self, sizes: &mut Sizes) -> Pieces {
        use response_op::Response::{ResponseDeleteRange, ResponsePut, ResponseRange, ResponseTxn};

        let responses = std::mem::take(&mut self.responses);
        responses.into_iter().fold(Pieces::of(&self), |all, op| {
            let op = match op.response {
                Some(ResponseRange(range)) => range.pieces(sizes).nested(RANGE_TAG),
                Some(ResponsePut(put)) => Pieces::before_keys(&put, KVS_TAG, sizes).nested(PUT_TAG),
                Some(ResponseDeleteRange(deletion)) => deletion.pieces(sizes).nested(DELETE_TAG),
                Some(ResponseTxn(txn)) => txn.pieces(sizes).nested(TXN_TAG),
                None => Pieces::default(),
            };
            all.then(op.nested(RESPONSES_TAG))
        })
    }
}

impl Outline for pb::LeaseTimeToLiveResponse {
    fn pieces(self, sizes: &mut Sizes) -> Pieces {
        Pieces::before_keys(&self, KEYS_TAG, sizes)
    }

    fn keys(tag: u32, kvs: Vec<KeyValue>) -> Vec<u8> {
        let mut data = Vec::new();
        kvs.iter().for_each(|kv| bytes::encode(tag, &kv.key, &mut data));
        data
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
        let ranges = [
            vec![kv(0), kv(127), kv(20_000)],
            vec![],
            vec![kv(128)],
            vec![kv(3)],
            vec![kv(1), kv(2)],
        ];
        let header = Some(pb::ResponseHeader { revision: 9, ..Default::default() });
        let response = |[first, empty, last, put, deleted]: [Vec<KeyValue>; 5]| {
            let op = |response| pb::ResponseOp { response: Some(response) };
            let [first, empty, last] = [first, empty, last].map(|kvs| {
                let kvs = kvs.into_iter().map(key_value).collect();
                let range = pb::RangeResponse { header, kvs, more: true, count: 5 };
                op(response_op::Response::ResponseRange(range))
            });
            let inner = pb::TxnResponse { header, succeeded: false, responses: vec![empty, last] };
            let inner = op(response_op::Response::ResponseTxn(inner));
            let put = pb::PutResponse { header, prev_kv: put.into_iter().map(key_value).next() };
            let put = op(response_op::Response::ResponsePut(put));
            let prev_kvs = deleted.into_iter().map(key_value).collect();
            let deletion = pb::DeleteRangeResponse { header, deleted: 2, prev_kvs };
            let deletion = op(response_op::Response::ResponseDeleteRange(deletion));
            let responses = vec![first, inner, put, deletion];
            pb::TxnResponse { header, succeeded: true, responses }
        };
        let size = |kv: &KeyValue| {
            encoded_size(&KeyValue { value: ::bytes::Bytes::new(), ..kv.clone() }, kv.value.len())
                as u64
        };
        let sizes = Vec::from_iter(ranges.iter().map(|kvs| kvs.iter().map(size).sum::<u64>()));
        let mut rest = response(Default::default()).pieces(&mut sizes.into_iter());
        let mut advance = |kvs| rest.advance(|tag| pb::TxnResponse::keys(tag, kvs));
        let mut sent = advance(Vec::new()).unwrap().to_vec();
        for kv in ranges.iter().flatten() {
            sent.extend(advance(vec![kv.clone()]).unwrap());
        }
        assert_eq!(sent, response(ranges).encode_to_vec());
        assert!(advance(vec![kv(1)]).is_err());
    }
}
