//! `quorate.kv.v1.KvService`: the key-value store.

use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

use crate::services::{
    call::{Context, about, expect_result, revision, view_here},
    gate::Call,
    put_stream::PutStream,
};
use quorate_proto::{
    command::v1::command::Op,
    kv::v1::{
        CompactRequest, CompactResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
        PutResponse, PutStreamRequest, PutStreamResponse, RangeRequest, RangeResponse, TxnRequest,
        TxnResponse, WatchRequest, WatchResponse, kv_service_server::KvService,
    },
    status::from_refusal,
};
use quorate_replica::{
    Needs, from_store_error,
    streaming::{Changes, Terms, Updates, follow, updates},
};
use quorate_state_machine::{Keyspace, View, only_reads, validate, validate_range};
use quorate_types::{KeyRange, Revision};

/// The service on one node.
#[derive(Clone, Debug)]
pub(crate) struct Kv(pub(crate) Context);

#[tonic::async_trait]
impl KvService for Kv {
    async fn range(
        &self,
        mut request: Request<RangeRequest>,
    ) -> Result<Response<RangeResponse>, Status> {
        let call = Call::of(&mut request);
        let request = request.into_inner();
        validate_range(&request).map_err(from_refusal)?;
        about(&request.key);
        // One key is read immediately; a range may take long.
        let single = request.range_end.is_empty();
        if !single {
            call.admit_list()?;
        }
        let view = view_here!(self.0, &request, &call);
        let range = move |view: &View| {
            view.range(&request).map_err(|error| from_store_error(&error))?.map_err(from_refusal)
        };
        let response = if single { range(&view)? } else { self.0.reads.run(view, range).await? };
        Ok(Response::new(response))
    }

    async fn put(&self, mut request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        let call = Call::of(&mut request);
        expect_result!(self.0.change(Op::Put(request.into_inner()), &call).await?, Put)
    }

    type PutStreamStream = Updates<PutStreamResponse>;

    async fn put_stream(
        &self,
        mut request: Request<Streaming<PutStreamRequest>>,
    ) -> Result<Response<Self::PutStreamStream>, Status> {
        let call = Call::of(&mut request);
        let (context, requests) = (self.0.clone(), request.into_inner());
        // The stream ends itself when the node drains or cannot serve, once the puts in flight have
        // their outcomes.
        let terms =
            Terms { drain: CancellationToken::new(), needs: Needs::Nothing, ..self.0.terms(call) };
        let run = move |queue| PutStream::new(context, requests, queue).run();
        Ok(Response::new(updates(terms, run)))
    }

    async fn delete_range(
        &self,
        mut request: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        let call = Call::of(&mut request);
        let op = Op::DeleteRange(request.into_inner());
        expect_result!(self.0.change(op, &call).await?, DeleteRange)
    }

    async fn txn(&self, mut request: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        let call = Call::of(&mut request);
        let request = request.into_inner();
        if !only_reads(&request) {
            return expect_result!(self.0.change(Op::Txn(request), &call).await?, Txn);
        }
        // A transaction without changes needs no log entry and does not delay writes.
        let op = Op::Txn(request);
        validate(&op).map_err(from_refusal)?;
        let Op::Txn(request) = op else { unreachable!("it was made above") };
        call.admit_list()?;
        let view = self.0.view(false, &call).await?;
        let txn = move |view: &View| {
            view.txn(&request).map_err(|error| from_store_error(&error))?.map_err(from_refusal)
        };
        Ok(Response::new(self.0.reads.run(view, txn).await?))
    }

    type WatchStream = Updates<WatchResponse>;

    async fn watch(
        &self,
        mut request: Request<WatchRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let call = Call::of(&mut request);
        let request = request.into_inner();
        check_watch(&request)?;
        let range = KeyRange::from_wire(&request.key, &request.range_end);
        let changes =
            Changes::new(self.0.node.clone(), Keyspace::User, range).with_prev(request.prev_kv);
        let (cursor, opening) = if request.start_revision == 0 {
            let revision = revision(&self.0.view(false, &call).await?, Keyspace::User)?;
            (changes.caught_up(revision), vec![registered(revision)])
        } else {
            let after = Revision::new(request.start_revision).previous();
            (changes.catching_up(after), Vec::new())
        };
        Ok(Response::new(follow(self.0.terms(call), opening, cursor, WatchResponse::from)))
    }

    async fn compact(
        &self,
        mut request: Request<CompactRequest>,
    ) -> Result<Response<CompactResponse>, Status> {
        let call = Call::of(&mut request);
        expect_result!(self.0.change(Op::Compact(request.into_inner()), &call).await?, Compact)
    }
}

/// The first response to a new watch: everything after `revision` will be delivered.
fn registered(revision: Revision) -> WatchResponse {
    WatchResponse { revision: revision.value(), caught_up: true, ..Default::default() }
}

fn check_watch(request: &WatchRequest) -> Result<(), Status> {
    let (key, range_end) = (request.key.clone(), request.range_end.clone());
    let range = RangeRequest { key, range_end, ..Default::default() };
    validate_range(&range).map_err(from_refusal)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watch_of_no_key_is_refused() {
        assert!(check_watch(&WatchRequest::default()).is_err());
        assert!(check_watch(&WatchRequest { key: "a".into(), ..Default::default() }).is_ok());
    }
}
