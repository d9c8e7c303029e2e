//! `etcdserverpb.KV`: ranges, writes, transactions and compaction.

use futures_util::StreamExt as _;
use prost::Message;
use tonic::{Request, Response, Status};

use crate::{
    convert::{self, unsigned},
    services::ranges::{encoded_size, respond},
    status::{TOO_LARGE, refused, status},
    translator::{Responses, Translator, parts, streamed},
};
use quorate_api::{RangeStream, only_reads};
use quorate_etcd_proto::etcdserverpb::{self as pb, kv_server::Kv, request_op};
use quorate_proto::kv::v1::{CompactRequest, WholeRange};

/// etcd limits the log entry of a write to 1.5 MiB. 15 to 18 bytes of that surround the request,
/// depending on the id of the member.
const WRITE_BYTES_MAX: usize = (3 << 19) - 15;

#[tonic::async_trait]
impl Kv for Translator {
    async fn range(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<pb::RangeResponse>, Status> {
        let (call, request) = parts(request);
        let request = convert::range(request)?;
        if request.range_end.is_empty() {
            let read = self.api.read(request, call).await.map_err(refused)?;
            return Ok(Response::new(convert::range_response(read, |at| self.header(at))));
        }
        // Boxed, so that the future of a read of one key stays small.
        let read = Box::pin(self.api.read_ranges(request, call, encoded_size)).await;
        let translator = self.clone();
        let convert = move |read| convert::range_response(read, |at| translator.header(at));
        Ok(respond(read.map_err(refused)?, convert))
    }

    type RangeStreamStream = Responses<pb::RangeStreamResponse>;

    async fn range_stream(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        let (call, request) = parts(request);
        // A negative minimum filters nothing, but etcd refuses it here too.
        let has_minimum = request.min_mod_revision != 0 || request.min_create_revision != 0;
        let has_order = request.sort_order != 0;
        let mut request = convert::range(request)?;
        let whole = request.whole.unwrap_or_default();
        // A target without an order sorts too, and etcd accepts only that.
        let sorts = whole.sort_by != 0;
        if whole.descending || sorts && has_order {
            return Err(Status::unimplemented("RangeStream does not support custom sort orders"));
        }
        if has_minimum || whole != (WholeRange { sort_by: whole.sort_by, ..WholeRange::default() })
        {
            return Err(Status::unimplemented("RangeStream does not support revision filters"));
        }
        if !sorts {
            request.whole = None;
        }
        let pages = self.api.watch(RangeStream(request), call).await.map_err(refused)?;
        let translator = self.clone();
        let responses = pages.map(move |page| {
            // Only the last part has a revision.
            let header =
                |revision: u64| if revision == 0 { None } else { translator.header(revision) };
            let range_response = Some(convert::range_response(page.map_err(refused)?, header));
            Ok::<_, Status>(pb::RangeStreamResponse { range_response })
        });
        Ok(streamed(responses))
    }

    async fn put(
        &self,
        request: Request<pb::PutRequest>,
    ) -> Result<Response<pb::PutResponse>, Status> {
        let (call, request) = parts(request);
        let size_check = check_size(&request);
        let request = convert::put(request)?;
        size_check?;
        let done = self.api.change_retried(request, call).await.map_err(refused)?;
        Ok(Response::new(convert::put_response(done, |at| self.header(at))))
    }

    async fn delete_range(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        let (call, request) = parts(request);
        let request = convert::deletion(request)?;
        let execute = |op, call| self.api.execute_retried(op, call);
        let done = self.api.change_ranges(request, call, encoded_size, execute).await;
        let translator = self.clone();
        let convert = move |done| convert::deletion_response(done, |at| translator.header(at));
        Ok(respond(done.map_err(refused)?, convert))
    }

    async fn txn(
        &self,
        request: Request<pb::TxnRequest>,
    ) -> Result<Response<pb::TxnResponse>, Status> {
        let (call, request) = parts(request);
        let size_check = if is_read_only(&request) { Ok(()) } else { check_size(&request) };
        let operations_max = self.api.operations_max(&call).await.map_err(refused)?;
        let request = convert::txn(request, operations_max)?;
        size_check?;
        let done = if only_reads(&request) {
            Box::pin(self.api.read_ranges(request, call, encoded_size)).await
        } else {
            let execute = |op, call| self.api.execute_retried(op, call);
            self.api.change_ranges(request, call, encoded_size, execute).await
        };
        let translator = self.clone();
        let convert = move |done| convert::txn_response(done, |at| translator.header(at));
        Ok(respond(done.map_err(refused)?, convert))
    }

    async fn compact(
        &self,
        request: Request<pb::CompactionRequest>,
    ) -> Result<Response<pb::CompactionResponse>, Status> {
        let (call, request) = parts(request);
        let request = CompactRequest { revision: unsigned(request.revision), ..Default::default() };
        let done = self.api.change_retried(request, call).await.map_err(status)?;
        Ok(Response::new(pb::CompactionResponse { header: self.header(done.revision) }))
    }
}

/// Checks the size of a write. Callers return the error only after the conversion, because etcd
/// checks the size after the fields.
fn check_size(request: &impl Message) -> Result<(), Status> {
    let bytes = request.encoded_len();
    if bytes <= WRITE_BYTES_MAX {
        return Ok(());
    }
    Err(TOO_LARGE
        .with_message(&format!("the request has {bytes} bytes; the limit is {WRITE_BYTES_MAX}")))
}

/// Whether etcd answers a transaction without a log entry.
fn is_read_only(request: &pb::TxnRequest) -> bool {
    let mut operations = request.success.iter().chain(&request.failure);
    operations.all(|op| matches!(op.request, Some(request_op::Request::RequestRange(_))))
}
