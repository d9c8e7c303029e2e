//! Transactions: comparisons, then one of two lists of operations, in one revision.
//!
//! Reads see the writes before them, but the comparisons of nested transactions do not, as in etcd. A transaction that writes a key twice is rejected before it
//! runs. A rejected operation undoes the whole transaction.

use core::cmp::Ordering;
use std::{collections::BTreeSet, vec};

use bytes::Bytes;

use crate::{
    core::{
        Command, Disk, Error, Names, Policy, Precheck, PutKeys, QuotaCheck, Rate, Record, Require,
        Requirement, Requires, Retry, View, WriteBuffer,
        budget::Budget,
        done, invalid,
        limits::check_range,
        rows::{
            keyspace::{self, Current},
            read::{self, validate_range},
        },
        settings::WRITE_LIMITS,
    },
    kv::{
        self,
        audit::range_deletions,
        check_held_lock,
        extent::{self, DeletedKeys},
        large, outline,
    },
    lock,
};
use quorate_proto::{
    auth::v1::{Access, Kind},
    command::v1::{Origin, Outcome, Refusal, outcome::Result as Answer},
    kv::v1::{
        Compare, KeyValue, RequestOp, ResponseOp, TxnRequest, TxnResponse,
        compare::{Operator, Target},
        request_op::Request,
        response_op::Response,
    },
};
use quorate_store::{Reader as _, StoreError};
use quorate_types::{KeyRange, Revision, plant};

/// The most transactions around a nested one. It bounds the recursion.
const DEPTH_MAX: usize = 128;

/// The maximum number of comparisons and operations of a transaction with all nested ones. etcd's
/// largest write has fewer.
const WIDE_ELEMENTS_MAX: usize = 400_000;

impl Command for TxnRequest {
    fn policy(&self) -> Policy<'_> {
        let disk = disk_of(self);
        Policy {
            subject: &[],
            retry: if disk == Disk::Unrestricted && only_reads(self) {
                Retry::ByClient(&self.request_id)
            } else {
                Retry::ByNode(&self.request_id)
            },
            disk,
            rate: if disk == Disk::NeedsSpace { Rate::Counted } else { Rate::Freeing },
            quota: if disk == Disk::NeedsSpace { QuotaCheck::Enforced } else { QuotaCheck::Exempt },
            precheck: Precheck::NewKeys(PutKeys::Txn(self)),
            streams: &[],
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        let Self { compare, success, failure, request_id: _ } = self;
        compare.requires(require);
        success.requires(require);
        failure.requires(require);
    }

    fn may_audit(&self) -> bool {
        self.leaves().any(|leaf| matches!(leaf, Request::DeleteRange(delete) if delete.may_audit()))
    }

    fn audit(&self, _: &WriteBuffer<'_>, answer: &Answer) -> Vec<Record> {
        let Answer::Txn(response) = answer else { return Vec::new() };
        range_deletions(self, response)
    }

    fn check(&self) -> Result<(), Refusal> {
        check_lengths(self, large::OPS_MAX, DEPTH_MAX)?;
        check_txn(self, &mut 0).map(drop)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        large::allow(buffer);
        buffer.budget.allow_outline(buffer.config.outline_above);
        done(compare_and_execute(buffer, self)?)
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

fn too_many(message: String) -> Refusal {
    invalid(message).with("rule", "too_many_operations")
}

/// Checks that no list has more than `ops_max` elements, less the longest lists around it, as in etcd.
fn check_lengths(txn: &TxnRequest, ops_max: usize, depth_max: usize) -> Result<(), Refusal> {
    let longest = txn.compare.len().max(txn.success.len()).max(txn.failure.len());
    let Some(ops_left) = ops_max.checked_sub(longest) else {
        return Err(too_many(format!(
            "a transaction's list holds {longest} elements; the limit is {ops_max}: split it, or \
             raise `quorate kv limits --operations`"
        )));
    };
    extent::nested(txn).try_for_each(|nested| match depth_max.checked_sub(1) {
        Some(depth_left) => check_lengths(nested, ops_left, depth_left),
        None => Err(too_many(format!("transactions nest at most {DEPTH_MAX} deep"))),
    })
}

impl View {
    /// Checks a transaction against the cluster's limit of operations.
    ///
    /// # Errors
    /// If the store cannot be read, or the refusal of a list that is too long.
    pub fn check_operations(&self, txn: &TxnRequest) -> Result<(), Error> {
        // No cluster has less than the default, so most transactions need no read.
        if check_lengths(txn, WRITE_LIMITS.operations as usize, DEPTH_MAX).is_ok() {
            return Ok(());
        }
        let limits = self.write_limits()?.limits.unwrap_or(WRITE_LIMITS);
        Ok(check_lengths(txn, limits.operations as usize, DEPTH_MAX)?)
    }
}

/// Checks a transaction, and returns what either branch writes.
fn check_txn<'a>(txn: &'a TxnRequest, elements: &mut usize) -> Result<Writes<'a>, Refusal> {
    *elements += txn.compare.len() + txn.success.len() + txn.failure.len();
    if *elements > WIDE_ELEMENTS_MAX {
        let message = format!("transactions have at most {WIDE_ELEMENTS_MAX} elements in all");
        return Err(too_many(message));
    }
    txn.compare.iter().try_for_each(check_compare)?;
    let mut writes = check_ops(&txn.success, elements)?;
    writes.extend(check_ops(&txn.failure, elements)?);
    Ok(writes)
}

/// Checks one list: each operation, and that no key is written twice.
fn check_ops<'a>(ops: &'a [RequestOp], elements: &mut usize) -> Result<Writes<'a>, Refusal> {
    let mut writes = Writes::default();
    for op in ops {
        let mut own = Writes::default();
        let (id, has_top_level_option) = match &op.request {
            None => return Err(invalid("a transaction's operation is empty")),
            Some(Request::Range(request)) => {
                validate_range(request)?;
                ("", request.stale)
            }
            Some(Request::Put(request)) => {
                request.check()?;
                own.puts.insert(&request.key);
                (&*request.request_id, request.require_lock.is_some())
            }
            Some(Request::DeleteRange(request)) => {
                request.check()?;
                own.deletes.push(KeyRange::from_wire(&request.key, &request.range_end));
                (&*request.request_id, request.require_lock.is_some())
            }
            Some(Request::Txn(request)) => {
                own = check_txn(request, elements)?;
                (&*request.request_id, false)
            }
        };
        if !id.is_empty() || has_top_level_option {
            return Err(invalid(
                "request_id, require_lock and stale must be empty inside a transaction: \
                 set request_id on the transaction, compare held_lock",
            ));
        }
        let twice = |message: &str| Err(invalid(message).with("rule", "duplicate_key"));
        if !own.puts.is_disjoint(&writes.puts) {
            return twice("a transaction writes one key twice");
        } else if own.deletes_a_put_of(&writes) || writes.deletes_a_put_of(&own) {
            return twice("a transaction writes one key twice: a put lies in a deleted range");
        }
        writes.extend(own);
    }
    Ok(writes)
}

/// The keys that some operations may write.
#[derive(Default)]
struct Writes<'a> {
    puts: BTreeSet<&'a Bytes>,
    deletes: Vec<KeyRange>,
}

impl Writes<'_> {
    fn extend(&mut self, mut other: Self) {
        // Only the smaller set moves, or each level of a deep transaction would move all keys.
        if other.puts.len() > self.puts.len() {
            core::mem::swap(&mut self.puts, &mut other.puts);
        }
        self.puts.extend(other.puts);
        self.deletes.extend(other.deletes);
    }

    fn deletes_a_put_of(&self, other: &Self) -> bool {
        self.deletes.iter().any(|range| {
            let first = other.puts.range::<Bytes, _>(&range.start..).next();
            first.is_some_and(|key| range.contains(key))
        })
    }
}

/// Executes a transaction. Stops when the budget is exceeded; the command is then rejected.
pub(crate) fn txn(
    buffer: &mut WriteBuffer<'_>,
    request: &TxnRequest,
) -> Result<TxnResponse, Error> {
    large::allow(buffer);
    compare_and_execute(buffer, request)
}

fn compare_and_execute(
    buffer: &mut WriteBuffer<'_>,
    request: &TxnRequest,
) -> Result<TxnResponse, Error> {
    let deleted = extent::widen(buffer, request)?;
    let mut results = Vec::new();
    choose_branches(buffer, request, &mut results)?;
    let before = buffer.head.kv_revision();
    execute(buffer, request, &mut BranchChoices { results: results.into_iter(), before, deleted })
}

/// What is known before the first operation runs.
struct BranchChoices {
    /// Whether the comparisons match, for each transaction in the order in which they begin.
    results: vec::IntoIter<bool>,
    /// The newest revision.
    before: Revision,
    /// Only for a wide transaction.
    deleted: Option<DeletedKeys>,
}

/// Evaluates the comparisons of a transaction, and of those in its chosen branch.
pub(crate) fn choose_branches(
    buffer: &mut WriteBuffer<'_>,
    request: &TxnRequest,
    results: &mut Vec<bool>,
) -> Result<(), StoreError> {
    let mut succeeded = true;
    for compare in &request.compare {
        // Only a view's reader is ever cancelled.
        let continues = !buffer.budget.is_exceeded() && !buffer.is_cancelled();
        succeeded = succeeded && continues && passes(buffer, compare)?;
    }
    results.push(succeeded);
    for op in if succeeded { &request.success } else { &request.failure } {
        if let Some(Request::Txn(nested)) = &op.request {
            choose_branches(buffer, nested, results)?;
        }
    }
    Ok(())
}

fn execute(
    buffer: &mut WriteBuffer<'_>,
    request: &TxnRequest,
    path: &mut BranchChoices,
) -> Result<TxnResponse, Error> {
    let succeeded = path.results.next().expect("each transaction on the path was evaluated");
    let ops = if succeeded { &request.success } else { &request.failure };
    let mut responses = Vec::with_capacity(ops.len());
    for op in ops {
        if let Some(deleted) = &mut path.deleted {
            deleted.spend(buffer, op);
        }
        if buffer.budget.is_exceeded() {
            break;
        }
        responses.push(ResponseOp { response: Some(run(buffer, op, path)?) });
    }
    let is_complete = responses.len() == ops.len();
    assert!(is_complete || buffer.budget.is_exceeded(), "a partial transaction is rejected");
    Ok(TxnResponse { succeeded, responses, revision: buffer.head.kv_revision().value() })
}

/// What a transaction needs of the disk, whatever the result of its comparisons.
pub(crate) fn disk_of(request: &TxnRequest) -> Disk {
    let mut disk = Disk::Unrestricted;
    for leaf in request.leaves() {
        match leaf {
            Request::Put(_) => return Disk::NeedsSpace,
            Request::DeleteRange(range) if !range.range_end.is_empty() => {
                disk = Disk::AuditedRemoval
            }
            Request::DeleteRange(_) | Request::Range(_) | Request::Txn(_) => {}
        }
    }
    disk
}

/// Whether a transaction changes nothing, whatever the result of its comparisons.
#[must_use]
pub fn only_reads(request: &TxnRequest) -> bool {
    request.leaves().all(|leaf| matches!(leaf, Request::Range(_)))
}

fn run(
    buffer: &mut WriteBuffer<'_>,
    op: &RequestOp,
    path: &mut BranchChoices,
) -> Result<Response, Error> {
    Ok(match op.request.as_ref().expect("validation requires an operation") {
        Request::Range(request) if request.revision > path.before.value() => {
            return Err(read::future(Revision::new(request.revision), path.before).into());
        }
        Request::Range(request) => Response::Range(outline::range(buffer, request)?),
        Request::Put(request) => Response::Put(kv::put(buffer, request)?),
        Request::DeleteRange(request) => Response::DeleteRange(kv::delete_range(buffer, request)?),
        Request::Txn(request) => {
            plant!(NestedCompareSeesWrites => return txn(buffer, request).map(Response::Txn));
            Response::Txn(execute(buffer, request, path)?)
        }
    })
}

fn passes(buffer: &mut WriteBuffer<'_>, compare: &Compare) -> Result<bool, StoreError> {
    if let Some(Target::HeldLock(held)) = &compare.target {
        return lock::is_held(buffer, &held.name, held.fencing_token);
    }
    let mut budget = buffer.budget;
    let passes = if compare.range_end.is_empty() {
        let current = read::existing(buffer, &buffer.head, &compare.key)?;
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
    for row in read::existing_in(buffer, &buffer.head, &range)? {
        let passes = if let Some((key, current)) = row? {
            empty = false;
            holds(compare, Some(&compared(buffer, compare, &key, current, budget)?))
        } else {
            // A pending deletion hides this key. It is not compared, but its row was visited.
            budget.spend(1, 0)
        };
        if budget.is_exceeded() || !passes {
            return Ok(false);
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
        Target::LeaseId(with) => kv.map_or(0, |kv| kv.lease_id).cmp(with),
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

impl Requires for Compare {
    fn requires<'a>(&'a self, require: Require<'_, 'a>) {
        let Self { key, range_end, operator: _, target } = self;
        plant!(CompareNeedsNoGrant => return);
        match target {
            Some(Target::HeldLock(lock)) => lock.requires(require),
            _ => require(Requirement::over(Access::Read, Kind::Key, Names::keys(key, range_end))),
        }
    }
}

impl Requires for RequestOp {
    fn requires<'a>(&'a self, require: Require<'_, 'a>) {
        let Self { request } = self;
        match request {
            Some(Request::Range(range)) => range.requires(require),
            Some(Request::Put(put)) => put.requires(require),
            Some(Request::DeleteRange(delete)) => delete.requires(require),
            Some(Request::Txn(txn)) => txn.requires(require),
            None => {}
        }
    }
}

#[cfg(test)]
mod tests;
