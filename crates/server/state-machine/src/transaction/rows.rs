//! The rows of decisions and resources, and the checks of the names and ids in their keys.

use bytes::Bytes;
use uuid::Uuid;

use crate::core::{
    Error, Fields, Key, Names, Require, Requirement, Table, access::requirement::require_session,
    decode, invalid, limits::too_many, rows::write_buffer::load, text,
};
use quorate_proto::{
    auth::v1::{Access, Kind},
    command::v1::{Reason, Refusal},
    refusal,
    transaction::v1::{Branch, BranchId, Resource},
};
use quorate_store::{Reader, Row, StoreError};
use quorate_types::{ClusterId, SessionId, TransactionId};

/// The longest name of a resource, in bytes.
const NAME_BYTES_MAX: usize = 128;

/// The maximum number of branches of a transaction.
pub(super) const BRANCHES_MAX: usize = 16;

/// The maximum number of branches that one request resolves, finishes or abandons.
pub(super) const BATCH_MAX: usize = 1_000;

/// A branch within its resource: its transaction and its number. The order is that of the rows.
pub(super) type BranchKey = (TransactionId, u32);

/// A decision. Only the `finished` of its branches changes, and an erased name in its reason.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct DecisionRow {
    /// The user of the decision's session; 0 without one.
    #[prost(uint64, tag = "1")]
    pub(super) user: u64,
    /// In milliseconds of log time, like all times in these rows.
    #[prost(uint64, tag = "2")]
    pub(super) time_ms: u64,
    /// Why the transaction is aborted; empty if it is committed.
    #[prost(string, tag = "3")]
    pub(super) cause: String,
    #[prost(string, tag = "4")]
    pub(super) reason: String,
    /// The branches, each with the registered id of its resource.
    #[prost(message, repeated, tag = "5")]
    pub(super) branches: Vec<Branch>,
    #[prost(uint64, tag = "6")]
    pub(super) revision: u64,
    #[prost(uint64, tag = "7")]
    pub(super) first_position: u64,
    #[prost(uint64, tag = "8")]
    pub(super) last_position: u64,
    /// The namespace of its session, in whose share it counts; empty without one.
    #[prost(string, tag = "9")]
    pub(super) namespace: String,
}

impl DecisionRow {
    pub(super) fn is_committed(&self) -> bool {
        self.cause.is_empty()
    }

    pub(super) fn is_finished(&self) -> bool {
        self.branches.iter().all(|branch| branch.finished)
    }
}

/// What remains of a session's dropped decisions.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct HistoryRow {
    #[prost(uint64, tag = "1")]
    pub(super) user: u64,
    /// The ranges include the numbers of all dropped commits. Ascending, with a gap between any
    /// two.
    #[prost(message, repeated, tag = "2")]
    pub(super) committed: Vec<Numbers>,
    /// All dropped aborts have lower numbers.
    #[prost(uint64, tag = "3")]
    pub(super) aborted_below: u64,
    /// Whether the session had ended at the last check, and the row has not changed since.
    #[prost(bool, tag = "4")]
    pub(super) is_idle: bool,
    /// The namespace in whose share it counts; empty without one.
    #[prost(string, tag = "5")]
    pub(super) namespace: String,
}

/// A range of numbers, with both ends.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct Numbers {
    #[prost(uint64, tag = "1")]
    pub(super) first: u64,
    #[prost(uint64, tag = "2")]
    pub(super) last: u64,
}

/// A registered database.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ResourceRow {
    /// A UUID in lower case, with hyphens.
    #[prost(string, tag = "1")]
    pub(super) id: String,
    #[prost(uint64, tag = "2")]
    pub(super) create_ms: u64,
    /// How many rows of unfinished branches the resource has.
    #[prost(uint32, tag = "3")]
    pub(super) unfinished: u32,
}

impl ResourceRow {
    /// Checks that a request means this database, in any spelling of its id.
    pub(super) fn check_id(&self, resource: &Resource) -> Result<(), Refusal> {
        let Resource { name, resource_id } = resource;
        if self.id == *resource_id || self.id == canonical(resource_id) {
            return Ok(());
        }
        let message = format!(
            "resource {name:?} is registered for the database {}, but this one is {resource_id}: \
             connect to the right database, or delete the registration if that database is lost",
            self.id
        );
        Err(refusal(Reason::WrongResource, message)
            .with("resource", name)
            .with("resource_id", &self.id))
    }
}

/// The last scan of a resource. It has a row of its own, because each commit writes [`ResourceRow`].
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ReportRow {
    #[prost(uint64, tag = "1")]
    pub(super) time_ms: u64,
    #[prost(message, repeated, tag = "2")]
    pub(super) branches: Vec<Reported>,
    #[prost(uint32, tag = "3")]
    pub(super) omitted: u32,
}

/// A branch in a report.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Reported {
    /// From [`encode_branch`].
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) branch: Bytes,
    /// When the branch was first reported.
    #[prost(uint64, tag = "2")]
    pub(super) time_ms: u64,
}

/// An id as the fields of a key.
pub(super) fn encode_id(id: TransactionId) -> [u8; 32] {
    let mut bytes = [0; 32];
    bytes[..16].copy_from_slice(id.cluster.uuid().as_bytes());
    bytes[16..24].copy_from_slice(&id.session.value().to_be_bytes());
    bytes[24..].copy_from_slice(&id.number.to_be_bytes());
    bytes
}

pub(super) fn decode_id(fields: &mut Fields<'_>) -> Result<TransactionId, StoreError> {
    let cluster = ClusterId::new(Uuid::from_u64_pair(fields.u64()?, fields.u64()?));
    Ok(TransactionId { cluster, session: SessionId::new(fields.u64()?), number: fields.u64()? })
}

pub(super) fn encode_branch((id, number): BranchKey) -> Vec<u8> {
    [&encode_id(id)[..], &number.to_be_bytes()[..]].concat()
}

pub(super) fn decode_branch(bytes: &[u8]) -> Result<BranchKey, StoreError> {
    let mut fields = Fields::of_value(bytes);
    Ok((decode_id(&mut fields)?, fields.u32()?))
}

/// The key has the cluster's id, so a decision in a backup stays valid after a restore (rule T6).
pub(super) fn decision_key(id: TransactionId) -> Key {
    Key::of(Table::Decision).raw(&encode_id(id))
}

pub(super) fn history_key(id: TransactionId) -> Key {
    Key::of(Table::DecisionHistory).raw(id.cluster.uuid().as_bytes()).u64(id.session.value())
}

pub(super) fn resource_key(name: &str) -> Key {
    Key::of(Table::Resource).raw(name.as_bytes())
}

pub(super) fn report_key(name: &str) -> Key {
    Key::of(Table::ResourceReport).raw(name.as_bytes())
}

/// The prefix of a resource's unfinished branches; [`encode_branch`] follows.
pub(super) fn unfinished_of(name: &str) -> Key {
    Key::of(Table::UnfinishedBranch).name(name.as_bytes())
}

/// All resources, with their names.
pub(super) fn load_resources(
    reader: &dyn Reader,
) -> Result<Vec<(String, ResourceRow)>, StoreError> {
    let range = resource_key("").prefix();
    reader.scan(&range.start, range.end.as_deref()).map(|row| decode_resource(row?)).collect()
}

pub(super) fn decode_resource((key, row): Row) -> Result<(String, ResourceRow), StoreError> {
    Ok((text(Fields::of_key(&key).rest())?, decode(row)?))
}

/// The row of a resource, if it is registered with this id.
pub(super) fn registered(reader: &dyn Reader, resource: &Resource) -> Result<ResourceRow, Error> {
    let row: Option<ResourceRow> = load(reader, &resource_key(&resource.name))?;
    let row = row.ok_or_else(|| resource_not_found(&resource.name))?;
    row.check_id(resource)?;
    Ok(row)
}

pub(super) fn resource_not_found(name: &str) -> Refusal {
    let message = format!(
        "resource {name:?} is not registered: register its database with `quorate transactions init`"
    );
    refusal(Reason::ResourceNotFound, message).with("resource", name)
}

/// A UUID as it is stored; empty if the text is none.
pub(super) fn canonical(resource_id: &str) -> String {
    Uuid::try_parse(resource_id).map(|id| id.to_string()).unwrap_or_default()
}

pub(super) fn parse_id(transaction_id: &str) -> Result<TransactionId, Refusal> {
    transaction_id.parse::<TransactionId>().map_err(|error| invalid(error.to_string()))
}

/// Parses the branches of a request, which may have `count_max`.
pub(super) fn parse_branches(
    branches: &[BranchId],
    count_max: usize,
) -> Result<Vec<BranchKey>, Refusal> {
    if branches.len() > count_max {
        return Err(too_many("`branches`", branches.len(), count_max));
    }
    branches.iter().map(|branch| Ok((parse_id(&branch.transaction_id)?, branch.number))).collect()
}

pub(super) fn check_name(name: &str) -> Result<(), Refusal> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-/".contains(&byte);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(());
    }
    let quoted = &name[..name.floor_char_boundary(2 * NAME_BYTES_MAX)];
    Err(invalid(format!(
        "resource {quoted:?} must have 1 to {NAME_BYTES_MAX} letters, digits and `_.-/`"
    )))
}

/// The resource of a request, if it is present and well formed.
pub(super) fn check_resource(resource: Option<&Resource>) -> Result<&Resource, Refusal> {
    let resource = resource.ok_or_else(|| invalid("`resource` is missing"))?;
    check_name(&resource.name)?;
    if Uuid::try_parse(&resource.resource_id).is_err() {
        return Err(invalid(format!("the id of resource {:?} must be a UUID", resource.name)));
    }
    Ok(resource)
}

/// A missing resource is refused later, as malformed.
pub(crate) fn resource_requirement(access: Access, resource: Option<&Resource>) -> Requirement<'_> {
    let name = resource.map_or("", |resource| resource.name.as_str());
    Requirement::over(access, Kind::Resource, Names::exact(name))
}

pub(crate) fn require_owner<'a>(transaction_id: &str, require: Require<'_, 'a>) {
    require_session(
        transaction_id.parse::<TransactionId>().map_or(0, |id| id.session.value()),
        require,
    );
}
