//! Commits and aborts. The first decision wins (rule T1), and each later attempt gets it again.
//!
//! A commit that cannot be executed stores an abort. A refusal would not suffice: it is not
//! remembered, so a delayed copy of the request could commit after its client has rolled back. The
//! limits of an entry and quotas still refuse; the client then asks for an abort.

use crate::{
    core::{
        CHECKED, Command, Disk, Error, Policy, Precheck, PutKeys, QuotaCheck, Rate, Record,
        Require, Requirement, Requires, Retry, WriteBuffer,
        audit::key_text,
        done, invalid,
        limits::{check_size, too_many},
        tenant::{
            audit,
            share::{Shared, prefix_namespace},
        },
    },
    kv::{audit::range_deletions, txn::only_reads},
    session::SessionRow,
    transaction::rows::{require_owner, resource_requirement},
};
use quorate_proto::{
    auth::v1::{Access, Kind},
    command::v1::{Origin, Outcome, Reason, Refusal, outcome::Result as Answer},
    group::v1::Settlement,
    kv::v1::request_op::Request,
    status::reason_name,
    transaction::v1::{
        AbortRequest, AbortResponse, Branch, CommitRequest, CommitResponse, Resource,
    },
};
use quorate_store::StoreError;
use quorate_types::{TransactionId, plant};

use super::{
    access::{is_excluded, may_abort},
    id_state::{IdState, not_found},
    retention,
    rows::{
        BRANCHES_MAX, DecisionRow, ReportRow, check_name, check_resource, decision_key,
        encode_branch, encode_id, history_key, parse_id, registered, report_key, resource_key,
        unfinished_of,
    },
    write,
};

impl Command for CommitRequest {
    fn policy(&self) -> Policy<'_> {
        let has_writes = has_writes(self);
        Policy {
            subject: self.transaction_id.as_bytes(),
            retry: Retry::WithoutId,
            disk: if self.events.is_some() { Disk::AddsEvents } else { Disk::NeedsSpace },
            rate: if self.branches.is_empty() {
                Rate::Counted
            } else {
                Rate::Commit { has_writes }
            },
            quota: QuotaCheck::Enforced,
            precheck: self
                .keys
                .as_deref()
                .map_or(Precheck::None, |keys| Precheck::NewKeys(PutKeys::Txn(keys))),
            streams: &[],
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        let Self { transaction_id, branches, keys, events } = self;
        branches.iter().for_each(|branch| {
            require(resource_requirement(Access::Write, branch.resource.as_ref()))
        });
        keys.iter().for_each(|keys| keys.requires(require));
        events.iter().for_each(|events| events.requires(require));
        // A commit stores a decision even if it writes nothing else, so it must count towards a
        // rate.
        if branches.is_empty() && !has_writes(self) {
            require(Requirement::AnyWrite);
        }
        require_owner(transaction_id, require);
    }

    fn audit(&self, buffer: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        // Only its first attempt has changed keys.
        let keys = self.keys.as_ref().zip(buffer.committed_keys.as_ref());
        keys.map(|(txn, response)| range_deletions(txn, response)).unwrap_or_default()
    }

    fn check(&self) -> Result<(), Refusal> {
        parse_id(&self.transaction_id)?;
        if self.branches.len() > BRANCHES_MAX {
            return Err(too_many("`branches`", self.branches.len(), BRANCHES_MAX));
        }
        for (at, Branch { resource, number, finished }) in self.branches.iter().enumerate() {
            check_resource(resource.as_ref())?;
            if *finished {
                return Err(invalid("`finished` is only for responses"));
            }
            if self.branches[..at].iter().any(|earlier| earlier.number == *number) {
                return Err(invalid(format!("two branches have the number {number}")));
            }
        }
        write::check(self.keys.as_deref(), self.events.as_deref())?;
        let reads = |leaf: &Request| match leaf {
            Request::Put(put) => put.prev_kv,
            Request::DeleteRange(deletion) => deletion.prev_kv,
            Request::Range(_) | Request::Txn(_) => true,
        };
        if self.keys.as_ref().is_some_and(|keys| keys.leaves().any(reads)) {
            return Err(invalid(
                "a commit returns no values: remove ranges and `prev_kv` from `keys`",
            ));
        }
        Ok(())
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let id = parse_id(&self.transaction_id).expect(CHECKED);
        let mut id_state = IdState::of_assigned(buffer, id, buffer.entry_number())?;
        if id_state.is_foreign(buffer.rights.as_deref()) {
            return Err(not_found(id).into());
        }
        let session = match &id_state {
            IdState::Undecided(session) => Some(session.clone()),
            _ => None,
        };
        plant!(CommitWithoutSession if matches!(id_state, IdState::SessionEnded) => let session = Some(Default::default()));
        if let Some(session) = session {
            let row = match commit(buffer, id, &session, self) {
                Err(Error::Refused(refusal)) if refusal.reason() != Reason::TooLarge => {
                    aborted(reason_name(refusal.reason()), &refusal.message)
                }
                row => row?,
            };
            if !row.is_committed() {
                plant!(FailedConditionRefused => return Err(failed_condition(row.reason).into()));
                buffer.rollback();
            }
            id_state = store(buffer, id, &session, row)?;
        }
        done(CommitResponse { transaction: Some(id_state.describe(id, &buffer.head, None)) })
    }
}

fn has_writes(request: &CommitRequest) -> bool {
    request.events.is_some() || !request.keys.as_deref().is_none_or(only_reads)
}

/// Writes all that a commit changes, except its decision, and returns that. Unless it is a commit,
/// the caller must undo the unit of work.
fn commit(
    buffer: &mut WriteBuffer<'_>,
    id: TransactionId,
    session: &SessionRow,
    request: &CommitRequest,
) -> Result<DecisionRow, Error> {
    let mut row = DecisionRow::default();
    let namespace = session.namespace.as_str();
    retention::check_histories(buffer, namespace, id)?;
    for branch in &request.branches {
        let resource = branch.resource.as_ref().expect(CHECKED);
        let number = branch.number;
        let name = &resource.name;
        let mut known = registered(buffer, resource)?;
        let limit = buffer.config.unfinished_max;
        if known.unfinished >= limit {
            let reason = format!(
                "resource {name:?} has {limit} unfinished branches, the limit: check that a resolver \
                 reaches it"
            );
            return Ok(aborted("TOO_MANY_UNFINISHED", &reason));
        }
        if is_excluded(buffer, session, name)? {
            let reason = format!(
                "its session was opened before its user could write resource {name:?}: use a new one"
            );
            // Clients replace their session after this cause.
            return Ok(aborted("FORGOTTEN", &reason));
        }
        if let Some(reason) = count_branch(buffer, namespace, name, known.unfinished)? {
            return Ok(aborted("TOO_MANY_UNFINISHED", &reason));
        }
        known.unfinished += 1;
        buffer.save(resource_key(name), &known);
        let now = buffer.now.as_millis().to_be_bytes();
        buffer.put_copy(unfinished_of(name).raw(&encode_branch((id, number))), &now);
        let resource = Some(Resource { name: name.clone(), resource_id: known.id });
        row.branches.push(Branch { resource, number, finished: false });
    }
    let written = write::write(buffer, request.keys.as_deref(), request.events.as_deref())?;
    if !written.succeeded {
        return Ok(aborted("COMPARISON_FAILED", "a comparison of its keys did not match"));
    }
    if let Some(events) = written.events {
        row.first_position = events.first_position;
        row.last_position = events.last_position;
    }
    row.revision = written.keys.as_ref().map_or(0, |keys| keys.revision);
    buffer.committed_keys = written.keys;
    Ok(row)
}

/// Counts an unfinished branch for a namespace, or returns why it may have no more. In a resource
/// outside of it, it may have as many as it leaves free.
fn count_branch(
    buffer: &mut WriteBuffer<'_>,
    namespace: &str,
    resource: &str,
    unfinished: u32,
) -> Result<Option<String>, StoreError> {
    if namespace.is_empty() {
        return Ok(None);
    }
    let own = Shared::Branches.count(buffer, namespace)?;
    let all = u64::from(unfinished);
    let is_shared = prefix_namespace(resource) != Some(namespace);
    if own >= buffer.config.shares.unfinished
        || (is_shared && own.min(all) + all >= u64::from(buffer.config.unfinished_max))
    {
        return Ok(Some(format!(
            "namespace {namespace:?} has {own} unfinished branches, its share: check that resolvers \
             reach its resources"
        )));
    }
    Shared::Branches.add(buffer, namespace, 1).map(|()| None)
}

impl Command for AbortRequest {
    fn policy(&self) -> Policy<'_> {
        Policy {
            subject: self.transaction_id.as_bytes(),
            retry: Retry::WithoutId,
            // An abort releases locks in databases, so it is accepted while disk space is short.
            // But each abort adds a row.
            disk: Disk::UsesReserve,
            rate: if self.resource.is_empty() && self.prepared {
                Rate::Commit { has_writes: false }
            } else {
                Rate::Abort { by_resolver: !self.resource.is_empty() }
            },
            quota: QuotaCheck::Exempt,
            precheck: Precheck::None,
            streams: &[],
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        if self.resource.is_empty() {
            require_owner(&self.transaction_id, require);
        } else {
            require(Requirement::admin(Kind::Resource, &self.resource));
        }
    }

    fn audit(&self, buffer: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        buffer.intervention.iter().cloned().collect()
    }

    fn check(&self) -> Result<(), Refusal> {
        parse_id(&self.transaction_id)?;
        check_size("`reason`", self.reason.len(), Settlement::REASON_BYTES_MAX)?;
        if self.resource.is_empty() { Ok(()) } else { check_name(&self.resource) }
    }

    /// Each abort stores a row, so few may pass beyond the rate: that of a transaction which a
    /// resolver has reported, and a session's first decision, because opening sessions has a rate
    /// too.
    fn frees(&self, buffer: &WriteBuffer<'_>) -> Result<Option<bool>, Error> {
        let id = parse_id(&self.transaction_id).expect(CHECKED);
        let report: ReportRow = buffer.load(&report_key(&self.resource))?.unwrap_or_default();
        let is_reported =
            report.branches.iter().any(|seen| seen.branch.starts_with(&encode_id(id)));
        let first = decision_key(TransactionId { number: 0, ..id });
        let last = decision_key(TransactionId { number: u64::MAX, ..id });
        let is_first = buffer.scan(&first, Some(&last[..])).next().transpose()?.is_none()
            && buffer.get(&history_key(id))?.is_none();
        // A trial run decides the rest, such as whether the transaction is the caller's.
        Ok((!is_reported && !is_first).then_some(false))
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        if is_intervention(buffer, self)? {
            let reason = key_text(self.reason.as_bytes());
            buffer.intervention =
                Some(Record::new("AbortTransaction", &self.transaction_id, reason));
        }
        let id = parse_id(&self.transaction_id).expect(CHECKED);
        let mut id_state = IdState::of_assigned(buffer, id, buffer.entry_number())?;
        if id_state.is_foreign(buffer.rights.as_deref())
            && !may_abort(buffer, id, &id_state, &self.resource)?
        {
            return Err(not_found(id).into());
        }
        if let IdState::Undecided(session) = &id_state {
            let reason = if self.reason.is_empty() {
                "an abort was requested"
            } else {
                self.reason.as_str()
            };
            if buffer.intervention.is_some() {
                // One session has 2^48 numbers to abort. A resolver tries again in its next round.
                audit::check_pace(buffer)?;
            }
            id_state = store(buffer, id, session, aborted("REQUESTED", reason))?;
        }
        let transaction = id_state.describe(id, &buffer.head, buffer.rights.as_deref());
        done(AbortResponse { transaction: Some(transaction) })
    }
}

/// Whether a checked request, if it succeeds, aborts a transaction of another user.
fn is_intervention(buffer: &WriteBuffer<'_>, request: &AbortRequest) -> Result<bool, StoreError> {
    if buffer.head.auth.version == 0 {
        return Ok(false);
    }
    let Some(rights) = &buffer.rights else { return Ok(false) };
    let id_state = IdState::of(buffer, parse_id(&request.transaction_id).expect(CHECKED))?;
    Ok(matches!(id_state, IdState::Undecided(session) if session.user != rights.actor().user_id))
}

/// Replaces the name of a stream in the reason of a stored abort, which may quote a refused append.
pub(crate) fn rename_stream_in_reason(
    buffer: &mut WriteBuffer<'_>,
    key: bytes::Bytes,
    row: bytes::Bytes,
    old: &str,
    new: &str,
) -> Result<(), StoreError> {
    let mut row: DecisionRow = crate::core::rows::write_buffer::decode(row)?;
    // That refusal also quotes a topic and its partitions, whose names start with the stream's.
    if row.cause == reason_name(Reason::TopicExists) {
        for end in ['"', ':'] {
            row.reason = row.reason.replace(&format!("\"{old}{end}"), &format!("\"{new}{end}"));
        }
    }
    let old = format!("stream \"{old}\"");
    let new = format!("stream \"{new}\"");
    row.reason = Settlement::fit_reason(&row.reason.replace(&old, &new));
    buffer.save(key, &row);
    Ok(())
}

quorate_types::planted_helper! {
    fn failed_condition(reason: String) -> Refusal {
        quorate_proto::refusal(Reason::WrongExpectedVersion, reason)
    }
}

fn aborted(cause: &str, reason: &str) -> DecisionRow {
    DecisionRow {
        cause: cause.to_owned(),
        reason: Settlement::fit_reason(reason),
        ..DecisionRow::default()
    }
}

fn store(
    buffer: &mut WriteBuffer<'_>,
    id: TransactionId,
    session: &SessionRow,
    mut row: DecisionRow,
) -> Result<IdState, StoreError> {
    row.user = session.user;
    row.time_ms = buffer.now.as_millis();
    row.namespace.clone_from(&session.namespace);
    buffer.save(decision_key(id), &row);
    buffer.counters.decisions.commits += u64::from(row.is_committed());
    buffer.counters.decisions.aborts += u64::from(!row.is_committed());
    if row.is_finished() {
        retention::finished(buffer, id, &row)?;
    }
    Ok(IdState::Decided(row))
}
