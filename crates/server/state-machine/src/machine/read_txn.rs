//! Runs a transaction that only reads on a view, with the code that applies one from the log.

use prost::Message as _;

use crate::{
    core::{
        Error, View, WriteBuffer,
        budget::Budget,
        catch_refusal,
        command::Command as _,
        rows::write_buffer::RunStart,
        settings::{Limits, MachineConfig},
    },
    kv::{
        listing::{RangeReader, empty_range},
        txn::{choose_branches, only_reads, txn},
    },
    machine::reports::Areas,
};
use quorate_proto::kv::v1::{
    RangeRequest, RangeResponse, ResponseOp, TxnRequest, TxnResponse, request_op::Request,
    response_op::Response,
};

impl View {
    /// Runs a valid transaction that [`only_reads`], without a limit on its comparisons. `range`
    /// answers the ranges of the chosen branches.
    ///
    /// # Errors
    /// If the store cannot be read, or the error of `range`.
    ///
    /// # Panics
    /// If a chosen branch writes.
    pub fn txn_with(
        &self,
        request: &TxnRequest,
        range: RangeReader<'_>,
    ) -> Result<TxnResponse, Error> {
        let config = MachineConfig::default();
        let reader = self.reader().as_ref();
        let start = RunStart::without_requests(reader)?;
        let mut buffer = WriteBuffer::new(reader, &config, &Areas, start);
        buffer.budget = Budget::new(Limits::NONE);
        let mut choices = Vec::new();
        choose_branches(&mut buffer, request, &mut choices)?;
        let read: RangeReader<'_> = &mut |request, _| self.page_with(request, range);
        respond(request, &mut choices.into_iter(), buffer.head.kv_revision().value(), read)
    }

    /// Has `range` answer a range. For a page, it first determines where that ends.
    fn page_with(
        &self,
        request: &RangeRequest,
        range: RangeReader<'_>,
    ) -> Result<RangeResponse, Error> {
        if request.whole.is_some() || request.range_end.is_empty() {
            return range(request, None);
        }
        let mut page = self.range(request)?;
        let keys = match core::mem::take(&mut page.kvs).len() as u64 {
            0 => empty_range(),
            limit => RangeRequest { limit, ..request.clone() },
        };
        Ok(RangeResponse { kvs: range(&keys, None)?.kvs, ..page })
    }

    /// `kv.v1.KvService/Txn` for a request that [`only_reads`], with the same limits as in the log.
    ///
    /// # Errors
    /// If the store cannot be read, or the refusal of the request.
    ///
    /// # Panics
    /// If the request writes.
    pub fn txn(&self, request: &TxnRequest) -> Result<TxnResponse, Error> {
        assert!(only_reads(request), "a view does not change");
        request.check()?;
        let config = MachineConfig::default();
        let reader = self.reader().as_ref();
        let start = RunStart::without_requests(reader)?;
        let mut buffer = WriteBuffer::new(reader, &config, &Areas, start);
        let decision = catch_refusal(txn(&mut buffer, request))?;
        assert_eq!(buffer.weight, 0, "a transaction that only reads writes no row");
        let bytes = decision.as_ref().map_or(0, TxnResponse::encoded_len);
        Ok(buffer.budget.check(bytes).and(decision)?)
    }
}

fn respond(
    request: &TxnRequest,
    choices: &mut impl Iterator<Item = bool>,
    revision: u64,
    range: RangeReader<'_>,
) -> Result<TxnResponse, Error> {
    let succeeded = choices.next().expect("each transaction on the path was evaluated");
    let mut responses = Vec::new();
    for op in if succeeded { &request.success } else { &request.failure } {
        let response = match &op.request {
            Some(Request::Range(request)) => Response::Range(range(request, None)?),
            Some(Request::Txn(nested)) => Response::Txn(respond(nested, choices, revision, range)?),
            _ => unreachable!("a view does not change"),
        };
        responses.push(ResponseOp { response: Some(response) });
    }
    Ok(TxnResponse { succeeded, responses, revision })
}
