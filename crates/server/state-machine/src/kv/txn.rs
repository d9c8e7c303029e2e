//! Transactions: comparisons, then one of two lists of operations, in one revision.
//!
//! Reads see the writes before them. A transaction that writes a key twice is rejected before it
//! runs. A rejected operation undoes the whole transaction.

use core::cmp::Ordering;
use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message as _;

use crate::{
    View,
    apply::{
        budget::Budget,
        command::{Command, Properties},
        effect::Keyspace,
        outcome::{Decision, invalid},
        request_id::Requests,
        settings::MachineConfig,
    },
    kv::{self, check_held_lock},
    limits::check_range,
    lock,
    rows::{
        head,
        keyspace::{self, Current},
        read::{self, validate_range},
        write_buffer::WriteBuffer,
    },
};
use quorate_proto::{
    command::v1::{Origin, Outcome, Refusal, command::Op},
    kv::v1::{
        Compare, KeyValue, RequestOp, ResponseOp, TxnRequest, TxnResponse,
        compare::{Operator, Target},
        request_op::Request,
        response_op::Response,
    },
};
use quorate_store::StoreError;
use quorate_types::KeyRange;

/// The most comparisons, and the most operations of one list, of a transaction.
const OPS_MAX: usize = 128;

impl Command for TxnRequest {
    fn properties(&self) -> Properties<'_> {
        let puts = |op: &RequestOp| matches!(op.request, Some(Request::Put(_)));
        let needs_space = self.success.iter().chain(&self.failure).any(puts);
        Properties { request_id: &self.request_id, needs_space, subject: &[] }
    }

    fn retried(&self) -> Op {
        Op::Txn(Self { request_id: String::new(), ..self.clone() })
    }

    fn check(&self) -> Result<(), Refusal> {
        let lists = [self.compare.len(), self.success.len(), self.failure.len()];
        if let Some(count) = lists.into_iter().find(|&count| count > OPS_MAX) {
            return Err(invalid(format!(
                "a transaction's list holds {count} elements; the limit is {OPS_MAX}"
            )));
        }
        self.compare.iter().try_for_each(check_compare)?;
        check_ops(&self.success)?;
        check_ops(&self.failure)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Decision<Option<Outcome>> {
        Ok(txn(buffer, self)?.map(|response| Some(response.into())))
    }
}

fn check_compare(compare: &Compare) -> Result<(), Refusal> {
    match &compare.target {
        None => Err(invalid("a comparison has no target")),
        Some(Target::HeldLock(lock)) => check_held_lock(Some(lock)),
        Some(_) => {
            if compare.operator() == Operator::Unspecified {
                return Err(invalid("a comparison has no operator"));
            }
            check_range("compare", &compare.key, &compare.range_end)
        }
    }
}

/// Checks one list: each operation, and that no key is written twice.
fn check_ops(ops: &[RequestOp]) -> Result<(), Refusal> {
    let mut puts: BTreeSet<&Bytes> = BTreeSet::new();
    let mut deletes = Vec::new();
    for op in ops {
        let (id, locked, stale) = match &op.request {
            None => return Err(invalid("a transaction's operation is empty")),
            Some(Request::Range(request)) => {
                validate_range(request)?;
                ("", false, request.stale)
            }
            Some(Request::Put(request)) => {
                request.check()?;
                if !puts.insert(&request.key) {
                    return Err(invalid("a transaction writes one key twice"));
                }
                (request.request_id.as_str(), request.require_lock.is_some(), false)
            }
            Some(Request::DeleteRange(request)) => {
                request.check()?;
                deletes.push(KeyRange::from_wire(&request.key, &request.range_end));
                (request.request_id.as_str(), request.require_lock.is_some(), false)
            }
        };
        if !id.is_empty() || locked || stale {
            return Err(invalid(
                "request_id, require_lock and stale must be empty inside a transaction: \
                 set request_id on the transaction, compare held_lock",
            ));
        }
    }
    let overlap = deletes.iter().any(|range| puts.iter().any(|key| range.contains(key)));
    if overlap {
        return Err(invalid("a transaction writes one key twice: a put lies in a deleted range"));
    }
    Ok(())
}

/// Executes a transaction. Stops when the budget is exceeded; the command is then rejected.
fn txn(buffer: &mut WriteBuffer<'_>, request: &TxnRequest) -> Decision<TxnResponse> {
    let mut succeeded = true;
    for compare in &request.compare {
        succeeded = succeeded && !buffer.budget.is_exceeded() && passes(buffer, compare)?;
    }
    let ops = if succeeded { &request.success } else { &request.failure };
    let mut responses = Vec::with_capacity(ops.len());
    for op in ops {
        if buffer.budget.is_exceeded() {
            break;
        }
        match run(buffer, op)? {
            Ok(response) => responses.push(ResponseOp { response: Some(response) }),
            Err(refusal) => return Ok(Err(refusal)),
        }
    }
    let is_complete = responses.len() == ops.len();
    assert!(is_complete || buffer.budget.is_exceeded(), "a partial transaction is rejected");
    Ok(Ok(TxnResponse { succeeded, responses, revision: buffer.head.kv_revision().value() }))
}

/// Whether a transaction changes nothing, whatever the result of its comparisons.
#[must_use]
pub fn only_reads(request: &TxnRequest) -> bool {
    let reads = |op: &RequestOp| matches!(op.request, Some(Request::Range(_)));
    request.success.iter().chain(&request.failure).all(reads)
}

impl View {
    /// `kv.v1.KvService/Txn` for a request that [`only_reads`], with the same limits as in the log.
    ///
    /// # Errors
    /// If the store cannot be read. The inner error is the refusal of the request.
    ///
    /// # Panics
    /// If the request writes.
    pub fn txn(&self, request: &TxnRequest) -> Decision<TxnResponse> {
        assert!(only_reads(request), "a view does not change");
        if let Err(refusal) = request.check() {
            return Ok(Err(refusal));
        }
        let (config, reader) = (MachineConfig::default(), self.reader().as_ref());
        let (head, counters) = head::load(reader)?;
        let mut buffer = WriteBuffer::new(reader, &config, head, counters, Requests::default());
        let decision = txn(&mut buffer, request)?;
        assert_eq!(buffer.weight, 0, "a transaction that only reads writes no row");
        let bytes = decision.as_ref().map_or(0, TxnResponse::encoded_len);
        Ok(buffer.budget.check(bytes).and(decision))
    }
}

fn run(buffer: &mut WriteBuffer<'_>, op: &RequestOp) -> Decision<Response> {
    Ok(match op.request.as_ref().expect("validation requires an operation") {
        Request::Range(request) => {
            let mut budget = buffer.budget;
            let response = read::range(buffer, &buffer.head, request, &mut budget)?;
            buffer.budget = budget;
            response.map(Response::Range)
        }
        Request::Put(request) => kv::put(buffer, request)?.map(Response::Put),
        Request::DeleteRange(request) => {
            kv::delete_range(buffer, request)?.map(Response::DeleteRange)
        }
    })
}

fn passes(buffer: &mut WriteBuffer<'_>, compare: &Compare) -> Result<bool, StoreError> {
    if let Some(Target::HeldLock(held)) = &compare.target {
        return lock::is_held(buffer, &held.name, held.fencing_token);
    }
    let mut budget = buffer.budget;
    let passes = if compare.range_end.is_empty() {
        let current = keyspace::current(buffer, Keyspace::User, &compare.key)?;
        let kv = current.map(|row| compared(buffer, compare, &compare.key, row, &mut budget));
        holds(compare, kv.transpose()?.as_ref())
    } else {
        passes_range(buffer, compare, &mut budget)?
    };
    buffer.budget = budget;
    Ok(passes)
}

fn passes_range(
    buffer: &WriteBuffer<'_>,
    compare: &Compare,
    budget: &mut Budget,
) -> Result<bool, StoreError> {
    let range = KeyRange::from_wire(&compare.key, &compare.range_end);
    let mut empty = true;
    if !range.is_empty() {
        for row in keyspace::currents(buffer, Keyspace::User, &range) {
            let (key, current) = row?;
            empty = false;
            let kv = compared(buffer, compare, &key, current, budget)?;
            if budget.is_exceeded() || !holds(compare, Some(&kv)) {
                return Ok(false);
            }
        }
    }
    // As in etcd, a range without keys compares like a key that is missing.
    Ok(!empty || holds(compare, None))
}

/// The part of a key that a comparison needs; only a comparison of values reads the value.
fn compared(
    buffer: &WriteBuffer<'_>,
    compare: &Compare,
    key: &Bytes,
    current: Current,
    budget: &mut Budget,
) -> Result<KeyValue, StoreError> {
    let kv = match compare.target {
        Some(Target::Value(_)) => keyspace::load(buffer, current.id)?,
        _ => current.describe(key),
    };
    // The caller checks whether this exceeds the budget.
    let _ = budget.spend(1, key.len() + kv.value.len());
    Ok(kv)
}

fn holds(compare: &Compare, kv: Option<&KeyValue>) -> bool {
    let number = |field: fn(&KeyValue) -> u64, with: &u64| kv.map_or(0, field).cmp(with);
    let ordering = match compare.target.as_ref().expect("validation requires a target") {
        Target::Version(with) => number(|kv| kv.version, with),
        Target::CreateRevision(with) => number(|kv| kv.create_revision, with),
        Target::ModRevision(with) => number(|kv| kv.mod_revision, with),
        Target::SessionId(with) => number(|kv| kv.session_id, with),
        Target::Value(with) => match kv {
            Some(kv) => kv.value.cmp(with),
            None => return false,
        },
        Target::HeldLock(_) => return false,
    };
    match compare.operator() {
        Operator::Equal => ordering == Ordering::Equal,
        Operator::NotEqual => ordering != Ordering::Equal,
        Operator::Greater => ordering == Ordering::Greater,
        Operator::Less => ordering == Ordering::Less,
        Operator::Unspecified => false,
    }
}

#[cfg(test)]
mod tests;
