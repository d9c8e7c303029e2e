//! The state of a client: observed values, tokens and sessions, known versions.
//!
//! Deterministic and without a connection: it creates calls and learns from responses.

use std::collections::BTreeMap;

use crate::{
    history::{Answer, Call, Change, Compare, Outcome},
    workload::{Expect, Intent},
};

/// How many versions before the last known one a read of a stream begins.
const READ_BACK: u64 = 5;
/// The number of different tags of appends to a stream of which only one may take place.
const TAGS: u64 = 4;
/// A version that no stream reaches.
const VERSION_WRONG: u64 = 1_000_000;

/// The TTL of a session that is opened because there is none to renew, in milliseconds.
pub const RENEWED_TTL_MS: u64 = 1_000;

/// The prefix of keys that are bound to sessions, used by no other keys.
const BOUND_PREFIX: &str = "bound-";

/// Added to a known fencing token, this gives one that was never granted.
const TOKEN_WRONG_OFFSET: u64 = 1_000_000;
/// About one in this many settlements asks for another delivery.
const SETTLEMENTS_PER_RETRY: u64 = 4;
/// About one in this many changes of a transaction deletes its key.
const CHANGES_PER_DELETION: u64 = 5;
/// The highest version to which a document is rolled back.
const ROLLBACK_VERSION_MAX: u64 = 5;

/// The mix of changes to a document. The client's serial number selects one.
const DOCUMENT_STEPS: [DocumentStep; 12] = [
    DocumentStep::Delete,
    DocumentStep::SetSchema,
    DocumentStep::Publish,
    DocumentStep::Rollback,
    DocumentStep::Publish,
    DocumentStep::Publish,
    DocumentStep::SetSchema,
    DocumentStep::Publish,
    DocumentStep::Publish,
    DocumentStep::Rollback,
    DocumentStep::Publish,
    DocumentStep::Publish,
];

#[derive(Clone, Copy, Debug)]
enum DocumentStep {
    Delete,
    Rollback,
    SetSchema,
    Publish,
}

#[derive(Clone, Copy, Debug)]
struct Grant {
    fencing_token: u64,
    session: u64,
}

/// The schema of a document, and the revision that set it.
#[derive(Clone, Debug)]
struct Schema {
    text: String,
    revision: u64,
}

/// The client's next step with a consumer group that it has created.
#[derive(Clone, Debug)]
enum GroupStep {
    Fetch,
    Settle {
        /// The position and delivery id of each fetched event, as in [`Call::Settle`].
        events: Vec<(u64, u64)>,
    },
}

/// The state of a client.
#[derive(Clone, Debug, Default)]
pub struct Client {
    id: u64,
    /// A counter that makes values unique, and varies calls without a random generator.
    serial: u64,
    /// The last known value of each key; `None` if the key did not exist.
    values: BTreeMap<String, Option<String>>,
    session: Option<u64>,
    /// The last grant of each lock.
    grants: BTreeMap<String, Grant>,
    /// The last known version of each stream; for the empty name, the last position.
    versions: BTreeMap<String, u64>,
    /// The highest revision that the client has seen.
    revision: u64,
    /// The schema that the client last set for each document.
    schemas: BTreeMap<String, Schema>,
    groups: BTreeMap<String, GroupStep>,
}

impl Client {
    /// A client without any knowledge.
    #[must_use]
    pub fn new(id: u64) -> Self {
        Self { id, ..Self::default() }
    }

    /// Its number.
    #[must_use]
    pub const fn id(&self) -> u64 {
        self.id
    }

    /// The call for an intent; `None` if it is not possible, for example a release without a grant.
    pub fn call(&mut self, intent: &Intent) -> Option<Call> {
        Some(match intent.clone() {
            Intent::Get { key, stale } => Call::Get { key, stale },
            Intent::Put { key } => Call::Put { key, value: self.fresh(), require_lock: None },
            Intent::PutLocked { key, lock } => {
                let token = self.grants.get(&lock)?.fencing_token;
                Call::Put { key, value: self.fresh(), require_lock: Some((lock, token)) }
            }
            Intent::Delete { key } => Call::Delete { key },
            Intent::Cas { key } => {
                let expected = self.values.get(&key).cloned().flatten();
                Call::Cas { key, expected, value: self.fresh() }
            }
            Intent::Txn { keys } => self.txn(&keys)?,
            Intent::OpenSession { ttl_ms } => Call::OpenSession { ttl_ms },
            Intent::RenewSession => match self.session {
                Some(session) => Call::RenewSession { session },
                None => Call::OpenSession { ttl_ms: RENEWED_TTL_MS },
            },
            Intent::CloseSession => Call::CloseSession { session: self.session.take()? },
            Intent::Acquire { lock, ttl_ms, wait_ms, in_session } => {
                let session = if in_session { self.session } else { None };
                Call::Acquire { lock, owner: self.name(), ttl_ms, wait_ms, session }
            }
            Intent::GuardedWrite { lock } => {
                let fencing_token = self.grants.get(&lock)?.fencing_token;
                Call::GuardedWrite { lock, fencing_token, value: self.fresh() }
            }
            Intent::RenewLock { lock } => {
                let Grant { fencing_token, session } = *self.grants.get(&lock)?;
                Call::RenewLock { lock, fencing_token, session }
            }
            Intent::Release { lock } => {
                let fencing_token = self.grants.get(&lock)?.fencing_token;
                Call::Release { lock, fencing_token }
            }
            Intent::ReleaseWrongly { lock } => {
                let known = self.grants.get(&lock).map_or(1, |grant| grant.fencing_token);
                Call::Release { lock, fencing_token: known + TOKEN_WRONG_OFFSET }
            }
            Intent::Contend { lock, step } => {
                let fencing_token = self.grants.get(&lock).map_or(0, |grant| grant.fencing_token);
                Call::Contend { lock, step, fencing_token }
            }
            Intent::Describe { lock } => Call::Describe { lock },
            Intent::Register { service, ttl_ms } => {
                Call::Register { service, instance: self.name(), ttl_ms }
            }
            Intent::Deregister { service } => Call::Deregister { service, instance: self.name() },
            Intent::Resolve { service } => Call::Resolve { service },
            Intent::Append { stream, count, expect } => {
                let expected_version = match expect {
                    Expect::Anything | Expect::Once => None,
                    Expect::Known => Some(self.versions.get(&stream).copied().unwrap_or(0)),
                    Expect::Wrong => Some(VERSION_WRONG),
                };
                let data = (0..count.max(1)).map(|_| self.fresh()).collect();
                let once =
                    (expect == Expect::Once).then(|| format!("{stream}.{}", self.serial % TAGS));
                Call::Append { stream, data, expected_version, once }
            }
            Intent::ReadStream { stream } => {
                let known = self.versions.get(&stream).copied().unwrap_or(0);
                Call::ReadStream { stream, from: known.saturating_sub(READ_BACK).max(1) }
            }
            Intent::Compact { keep } => {
                let revision = self.revision.checked_sub(keep).filter(|left| *left > 0)?;
                Call::Compact { revision }
            }
            Intent::Bind { count } => match self.session {
                Some(session) => {
                    let keys = (0..count).map(|_| format!("{BOUND_PREFIX}{}", self.fresh()));
                    Call::Bind { session, keys: keys.collect() }
                }
                None => Call::OpenSession { ttl_ms: RENEWED_TTL_MS },
            },
            Intent::Clear => Call::Clear { prefix: BOUND_PREFIX.to_owned() },
            Intent::Configure { document } => self.configure(document),
            Intent::Consume { group } => self.consume(group),
        })
    }

    /// Creates the group, and then alternates between fetching events and settling them.
    fn consume(&mut self, group: String) -> Call {
        let Some(step) = self.groups.get_mut(&group) else { return Call::CreateGroup { group } };
        match std::mem::replace(step, GroupStep::Fetch) {
            GroupStep::Fetch => Call::Fetch { group, consumer: self.name() },
            GroupStep::Settle { events } => {
                self.serial += 1;
                let acknowledge = !self.serial.is_multiple_of(SETTLEMENTS_PER_RETRY);
                Call::Settle { group, events, acknowledge }
            }
        }
    }

    /// The next change to a document. Like a node, the client validates content against a schema
    /// that may be replaced before the command applies.
    fn configure(&mut self, document: String) -> Call {
        let fresh = self.fresh();
        let step = DOCUMENT_STEPS[self.serial as usize % DOCUMENT_STEPS.len()];
        // A simulated schema is a text with which the content must start.
        match (step, self.schemas.get(&document).cloned()) {
            (DocumentStep::Delete, _) => Call::DeleteDocument { document },
            (DocumentStep::Rollback, _) => {
                Call::Rollback { document, version: 1 + self.serial % ROLLBACK_VERSION_MAX }
            }
            (DocumentStep::SetSchema, _) | (DocumentStep::Publish, None) => {
                Call::Publish { document, content: fresh.clone(), schema: Some(fresh), checked: 0 }
            }
            (DocumentStep::Publish, Some(Schema { text, revision })) => {
                Call::Publish { document, content: text + &fresh, schema: None, checked: revision }
            }
        }
    }

    /// Processes the outcome of a call.
    pub fn learn(&mut self, call: &Call, outcome: &Outcome) {
        let Outcome::Ok(answer) = outcome else {
            return self.learn_failure(call, outcome);
        };
        match (call, answer) {
            (Call::Get { key, .. }, Answer::Got { value, revision }) => {
                let value = value.as_ref().map(|versioned| versioned.value.clone());
                self.values.insert(key.clone(), value);
                self.observe_revision(*revision);
            }
            (Call::Put { key, value, .. }, Answer::Done { revision }) => {
                self.values.insert(key.clone(), Some(value.clone()));
                self.observe_revision(*revision);
            }
            (Call::Delete { key }, Answer::Deleted { revision, .. }) => {
                self.values.insert(key.clone(), None);
                self.observe_revision(*revision);
            }
            (Call::Cas { key, value, .. }, Answer::Swapped { swapped, revision }) => {
                if *swapped {
                    self.values.insert(key.clone(), Some(value.clone()));
                } else {
                    self.values.remove(key);
                }
                self.observe_revision(*revision);
            }
            (Call::Txn { reads, .. }, Answer::Txn { reads: read, revision, .. }) => {
                for (key, versioned) in reads.iter().zip(read) {
                    let value = versioned.as_ref().map(|versioned| versioned.value.clone());
                    self.values.insert(key.clone(), value);
                }
                self.observe_revision(*revision);
            }
            (Call::OpenSession { .. }, Answer::Opened { session, revision }) => {
                self.session = Some(*session);
                self.observe_revision(*revision);
            }
            (
                Call::Acquire { lock, .. } | Call::Contend { lock, .. },
                Answer::Acquired { fencing_token, session },
            ) => {
                let grant = Grant { fencing_token: *fencing_token, session: *session };
                self.grants.insert(lock.clone(), grant);
                self.observe_revision(Some(*fencing_token));
            }
            (Call::Publish { document, schema: Some(schema), .. }, Answer::Done { revision }) => {
                let schema = Schema { text: schema.clone(), revision: revision.unwrap_or(0) };
                self.schemas.insert(document.clone(), schema);
            }
            (Call::CreateGroup { group }, _) => {
                self.groups.insert(group.clone(), GroupStep::Fetch);
            }
            (Call::Fetch { group, .. }, Answer::Fetched { events }) => {
                let step = if events.is_empty() {
                    GroupStep::Fetch
                } else {
                    GroupStep::Settle { events: events.clone() }
                };
                self.groups.insert(group.clone(), step);
            }
            (Call::Append { stream, data, .. }, Answer::Appended { first_version, .. }) => {
                let last = first_version + data.len() as u64 - 1;
                self.versions.insert(stream.clone(), last);
            }
            (Call::ReadStream { stream, .. }, Answer::Events { events }) => {
                if let Some(last) = events.last() {
                    let place = if stream.is_empty() { last.position } else { last.version };
                    self.versions.insert(stream.clone(), place);
                }
            }
            _ => {}
        }
    }

    fn learn_failure(&mut self, call: &Call, outcome: &Outcome) {
        match (call, outcome) {
            (Call::Append { stream, .. }, Outcome::Refused { actual: Some(actual), .. }) => {
                self.versions.insert(stream.clone(), *actual);
            }
            (Call::RenewSession { session }, Outcome::Refused { .. }) => {
                self.session.take_if(|own| own == session);
            }
            _ => {}
        }
    }

    fn txn(&mut self, keys: &[String]) -> Option<Call> {
        let first = keys.first()?;
        let compares = match self.values.get(first) {
            Some(value) => vec![Compare { key: first.clone(), value: value.clone() }],
            None => Vec::new(),
        };
        let changes = keys.iter().map(|key| {
            let value = self.fresh();
            let value = (!self.serial.is_multiple_of(CHANGES_PER_DELETION)).then_some(value);
            Change { key: key.clone(), value }
        });
        Some(Call::Txn { compares, changes: changes.collect(), reads: keys.to_vec() })
    }

    fn observe_revision(&mut self, revision: Option<u64>) {
        self.revision = self.revision.max(revision.unwrap_or(0));
    }

    /// A value that no other call writes.
    fn fresh(&mut self) -> String {
        self.serial += 1;
        format!("c{}.{}", self.id, self.serial)
    }

    fn name(&self) -> String {
        format!("c{}", self.id)
    }
}
