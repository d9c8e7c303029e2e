//! Results of deletions and transactions that are too large for an outcome (decision 63).
//!
//! The entry then only counts the keys that it would return, and its outcome is an [`Outline`]. The node
//! that has the caller reads them from the history: at the revision before the write, together with what
//! the operations before each read have written. That is exact, because a transaction writes no key
//! twice.

use bytes::Bytes;
use prost::Message as _;

use crate::{
    core::{Error, View, WriteBuffer, budget::Budget, catch_refusal},
    kv::{
        self,
        listing::{EarlierWrites, RangeReader, Writes, empty_range},
    },
};
use quorate_proto::{
    command::v1::{
        LimitedDeletion, Outcome, Outline, Reason, command::Op, limited_deletion,
        outcome::Result as Answer, outline,
    },
    kv::v1::{
        DeleteRangeRequest, DeleteRangeResponse, KeyValue, RangeRequest, RangeResponse, RequestOp,
        TxnRequest, TxnResponse, WholeRange, request_op::Request, response_op::Response,
    },
    refusal,
};
use quorate_types::{KeyRange, Revision, plant};

/// Reads a range of a transaction, or only counts it if the result is an outline.
pub(super) fn range(
    buffer: &mut WriteBuffer<'_>,
    request: &RangeRequest,
) -> Result<RangeResponse, Error> {
    let read = |request: &RangeRequest| {
        let mut budget = buffer.budget;
        let response = kv::range::range(buffer, &buffer.head, request, &mut budget);
        catch_refusal(response).map(|response| (response, budget))
    };
    // The request with as little output as gives the same count. The size of its values decides
    // where a page ends, so they can only be omitted for a single key.
    let counted = || RangeRequest {
        count_only: request.count_only || request.whole.is_some(),
        keys_only: request.keys_only || request.range_end.is_empty(),
        ..request.clone()
    };
    let (mut response, mut budget) =
        if buffer.budget.is_outline() { read(&counted())? } else { read(request)? };
    let is_too_large = response.as_ref().is_err_and(|refusal| refusal.reason() == Reason::TooLarge);
    if (is_too_large || budget.is_exceeded()) && !budget.is_outline() && budget.begin_outline() {
        // The keys do not fit, so they are counted instead. That read starts from a fresh copy of
        // the budget, which has to become an outline too.
        (response, budget) = read(&counted())?;
        budget.begin_outline();
    }
    buffer.budget = budget;
    let mut response = response?;
    buffer.budget.add_result(size_of_val(&response.kvs[..]) + response.encoded_len())?;
    if buffer.budget.is_outline() {
        response.kvs = Vec::new();
    }
    Ok(response)
}

/// Removes the keys from an outcome if they do not fit, and if the command allows that.
pub(crate) fn omit_keys(budget: &mut Budget, outcome: &mut Outcome) {
    fn omit(txn: &mut TxnResponse) {
        for response in txn.responses.iter_mut().flat_map(|op| &mut op.response) {
            match response {
                Response::Range(range) => range.kvs = Vec::new(),
                Response::Put(put) => put.prev_kv = None,
                Response::DeleteRange(deletion) => deletion.prev_kvs = Vec::new(),
                Response::Txn(nested) => omit(nested),
            }
        }
    }
    if budget.fits_outcome(outcome) || !budget.begin_outline() {
        return;
    }
    match &mut outcome.result {
        Some(Answer::DeleteRange(deletion)) => deletion.prev_kvs = Vec::new(),
        Some(Answer::Txn(txn)) => omit(txn),
        _ => {}
    }
}

/// Marks an outcome without its keys as such. `before` is the revision of keys before its command.
pub(crate) fn wrap(outcome: Outcome, before: Revision) -> Outcome {
    let response = match outcome.result {
        Some(Answer::DeleteRange(deletion)) => outline::Response::DeleteRange(deletion),
        Some(Answer::Txn(txn)) => outline::Response::Txn(txn),
        result => return Outcome { result },
    };
    let outline = Outline { revision_before: before.value(), response: Some(response) };
    Outcome { result: Some(Answer::Outline(outline)) }
}

/// Whether an outcome is an outline. A run of entries ends with it, so that the next view has all its keys.
#[must_use]
pub const fn is_outline(outcome: &Outcome) -> bool {
    matches!(outcome.result, Some(Answer::Outline(_)))
}

/// A write whose outcome may be an [`Outline`].
pub trait Outlined {
    /// The complete response to the write.
    type Whole;

    /// Completes the outline of this request's response. `range` is called once for each range, put and
    /// deletion in the order of the response, also if that returns no keys.
    ///
    /// # Errors
    /// The error of `range`; `INTERNAL` if the outline is that of another request.
    fn complete(&self, outline: &Outline, range: RangeReader<'_>) -> Result<Self::Whole, Error>;
}

impl Outlined for DeleteRangeRequest {
    type Whole = DeleteRangeResponse;

    fn complete(&self, outline: &Outline, range: RangeReader<'_>) -> Result<Self::Whole, Error> {
        let Some(outline::Response::DeleteRange(done)) = &outline.response else {
            return Err(mismatch());
        };
        let mut reader = Reader { range, before: outline.revision_before, writes: None };
        let has_keys = self.prev_kv && done.deleted > 0;
        let prev_kvs = reader.replaced(&self.key, &self.range_end, has_keys)?;
        Ok(DeleteRangeResponse { prev_kvs, ..*done })
    }
}

impl Outlined for TxnRequest {
    type Whole = TxnResponse;

    fn complete(&self, outline: &Outline, range: RangeReader<'_>) -> Result<Self::Whole, Error> {
        let Some(outline::Response::Txn(done)) = &outline.response else { return Err(mismatch()) };
        let mut writes = Writes::default();
        add_writes(self, done, &mut 0, &mut writes);
        let writes = Some(EarlierWrites::new(writes, outline.revision_before, done.revision));
        let mut done = done.clone();
        Reader { range, before: outline.revision_before, writes }.txn(self, &mut done)?;
        Ok(done)
    }
}

impl View {
    /// The whole result of a command whose outcome is this outline, in memory. It is for tests and checkers.
    ///
    /// # Errors
    /// If the store cannot be read, or the history is compacted.
    pub fn complete(&self, op: &Op, outline: &Outline) -> Result<Answer, Error> {
        let range: RangeReader<'_> = &mut |request, writes| {
            let listing = self.list(request, writes, |kv, _| kv.key.len(), &mut |_| Ok(()))?;
            let pages = (0..listing.pages()).map(|page| listing.page(self, page));
            let kvs = pages.collect::<Result<Vec<_>, _>>()?.concat();
            Ok(RangeResponse { kvs, ..listing.summary })
        };
        match op {
            Op::DeleteRange(request)
            | Op::LimitedDeletion(LimitedDeletion {
                request: Some(limited_deletion::Request::DeleteRange(request)),
                ..
            }) => request.complete(outline, range).map(Answer::DeleteRange),
            _ => op.txn().ok_or_else(mismatch)?.complete(outline, range).map(Answer::Txn),
        }
    }
}

fn mismatch() -> Error {
    refusal(Reason::Internal, "the state machine returned a result of another kind").into()
}

fn branch<'a>(request: &'a TxnRequest, done: &TxnResponse) -> &'a [RequestOp] {
    if done.succeeded { &request.success } else { &request.failure }
}

/// Lists the writes of the chosen branches. `position` counts their ranges, puts and deletions.
fn add_writes(request: &TxnRequest, done: &TxnResponse, position: &mut usize, all: &mut Writes) {
    for (op, done) in branch(request, done).iter().zip(&done.responses) {
        match (&op.request, &done.response) {
            (Some(Request::Txn(nested)), Some(Response::Txn(done))) => {
                add_writes(nested, done, position, all);
                continue;
            }
            (Some(Request::Put(put)), _) => all.puts.push((put.key.clone(), *position)),
            (Some(Request::DeleteRange(range)), _) => {
                all.deletions.push((KeyRange::from_wire(&range.key, &range.range_end), *position));
            }
            _ => {}
        }
        *position += 1;
    }
}

/// Reads the keys of one operation after the other.
struct Reader<'a> {
    range: RangeReader<'a>,
    before: u64,
    /// The transaction's writes before the next operation.
    writes: Option<EarlierWrites>,
}

impl Reader<'_> {
    /// Reads a range as the next operation has seen it.
    fn read(&mut self, mut request: RangeRequest, has_keys: bool) -> Result<RangeResponse, Error> {
        let is_newest = request.revision == 0;
        if !has_keys {
            request = empty_range();
        } else if is_newest {
            request.revision = self.before;
        }
        let writes = if is_newest { self.writes.as_ref() } else { None };
        plant!(OutlineMissesWrites => let writes = None);
        let response = (self.range)(&request, writes);
        if let Some(writes) = &mut self.writes {
            writes.advance();
        }
        response
    }

    /// The versions that the next operation has replaced or deleted.
    fn replaced(
        &mut self,
        key: &Bytes,
        end: &Bytes,
        has_keys: bool,
    ) -> Result<Vec<KeyValue>, Error> {
        let key = key.clone();
        let range_end = end.clone();
        let whole = Some(WholeRange::default());
        Ok(self.read(RangeRequest { key, range_end, whole, ..Default::default() }, has_keys)?.kvs)
    }

    fn txn(&mut self, request: &TxnRequest, done: &mut TxnResponse) -> Result<(), Error> {
        for (op, done) in branch(request, done).iter().zip(&mut done.responses) {
            match (&op.request, &mut done.response) {
                (Some(Request::Range(range)), Some(Response::Range(done))) => {
                    // The entry has determined where a page ends.
                    let limit = if range.whole.is_some() { range.limit } else { done.count };
                    let has_keys = !range.count_only && done.count > 0;
                    let read = self.read(RangeRequest { limit, ..range.clone() }, has_keys)?;
                    done.kvs = read.kvs;
                    done.more |= read.more && range.whole.is_some();
                }
                (Some(Request::Put(put)), Some(Response::Put(done))) => {
                    done.prev_kv = self.replaced(&put.key, &Bytes::new(), put.prev_kv)?.pop();
                }
                (Some(Request::DeleteRange(range)), Some(Response::DeleteRange(done))) => {
                    let has_keys = range.prev_kv && done.deleted > 0;
                    done.prev_kvs = self.replaced(&range.key, &range.range_end, has_keys)?;
                }
                (Some(Request::Txn(nested)), Some(Response::Txn(done))) => {
                    self.txn(nested, done)?
                }
                _ => return Err(mismatch()),
            }
        }
        Ok(())
    }
}
