//! `quorate.kv.v1.KvService`: the key-value store. A large response is encoded while it is sent.

use std::sync::Arc;

use futures_util::TryStreamExt as _;
use prost::{
    Message as _,
    encoding::{encoded_len_varint, message},
};
use tonic::{Request, Response, Status, Streaming};

use super::translate::{Responses, broken, parts, responses, service};
use quorate_api::{Api, Call, RangesResponse, only_reads};
use quorate_listener::{Encoding, Pieces, Sizes};
use quorate_proto::kv::v1::{self as pb, kv_service_server::KvService, response_op};

/// The tags of the fields with keys, of `TxnResponse.responses`, and of the kinds of a `ResponseOp`.
const KVS_TAG: u32 = 1;
const PREV_KV_TAG: u32 = 2;
const PREV_KVS_TAG: u32 = 3;
const RESPONSES_TAG: u32 = 2;
const RANGE_TAG: u32 = 1;
const PUT_TAG: u32 = 2;
const DELETE_TAG: u32 = 3;
const TXN_TAG: u32 = 4;

service! {
    KvService
    unary {
        range(pb::RangeRequest) => in_parts,
        delete_range(pb::DeleteRangeRequest) => in_parts,
        txn(pb::TxnRequest) => in_parts,
    }
    watches {
        watch(pb::WatchRequest) => WatchStream,
    }

    type PutStreamStream = Responses<pb::PutStreamResponse>;

    async fn put_stream(
        &self,
        request: Request<Streaming<pb::PutStreamRequest>>,
    ) -> Result<Response<Self::PutStreamStream>, Status> {
        let (call, requests) = parts(request);
        Ok(responses(self.0.put_stream(requests.map_err(broken), call)))
    }
}

async fn range(
    api: &Arc<Api>,
    request: pb::RangeRequest,
    call: Call,
) -> Result<Response<pb::RangeResponse>, Status> {
    if request.whole.is_none() || request.range_end.is_empty() {
        return Ok(Response::new(api.read(request, call).await?));
    }
    // Boxed, so that the future of a read of one key stays small.
    let read = Box::pin(api.read_ranges(request, call, encoded_size)).await?;
    Ok(respond(read, |range, sizes| Pieces::before_keys(&range, KVS_TAG, sizes)))
}

async fn delete_range(
    api: &Arc<Api>,
    request: pb::DeleteRangeRequest,
    call: Call,
) -> Result<Response<pb::DeleteRangeResponse>, Status> {
    let execute = |op, call| api.execute(op, call);
    let done = api.change_ranges(request, call, encoded_size, execute).await?;
    Ok(respond(done, |deletion, sizes| Pieces::before_keys(&deletion, PREV_KVS_TAG, sizes)))
}

async fn txn(
    api: &Arc<Api>,
    request: pb::TxnRequest,
    call: Call,
) -> Result<Response<pb::TxnResponse>, Status> {
    let done = if only_reads(&request) {
        Box::pin(api.read_ranges(request, call, encoded_size)).await?
    } else {
        let execute = |op, call| api.execute(op, call);
        api.change_ranges(request, call, encoded_size, execute).await?
    };
    Ok(respond(done, txn_pieces))
}

/// The size of a key in a response, from the key without its value and the value's length.
fn encoded_size(kv: &pb::KeyValue, value_bytes: usize) -> usize {
    let field = |bytes: usize| 1 + encoded_len_varint(bytes as u64) + bytes;
    field(kv.encoded_len() + if value_bytes == 0 { 0 } else { field(value_bytes) })
}

fn respond<R: Default + Send + 'static>(
    response: RangesResponse<R>,
    outline: fn(R, &mut Sizes) -> Pieces,
) -> Response<R> {
    let keys = |tag, kvs: Vec<pb::KeyValue>| {
        let mut data = Vec::with_capacity(message::encoded_len_repeated(tag, &kvs));
        message::encode_repeated(tag, &kvs, &mut data);
        data
    };
    Encoding { outline, keys, status: Status::from }.respond(response, std::convert::identity)
}

fn txn_pieces(mut txn: pb::TxnResponse, sizes: &mut Sizes) -> Pieces {
    use response_op::Response::{DeleteRange, Put, Range, Txn};

    let responses = std::mem::take(&mut txn.responses);
    responses.into_iter().fold(Pieces::of(&txn), |all, op| {
        let op = match op.response {
            Some(Range(range)) => Pieces::before_keys(&range, KVS_TAG, sizes).nested(RANGE_TAG),
            Some(Put(put)) => Pieces::before_keys(&put, PREV_KV_TAG, sizes).nested(PUT_TAG),
            Some(DeleteRange(deletion)) => {
                Pieces::before_keys(&deletion, PREV_KVS_TAG, sizes).nested(DELETE_TAG)
            }
            Some(Txn(nested)) => txn_pieces(nested, sizes).nested(TXN_TAG),
            None => Pieces::default(),
        };
        all.then(op.nested(RESPONSES_TAG))
    })
}
