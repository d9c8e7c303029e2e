//! Constructors for refusals and outcomes. `status` converts refusals to gRPC statuses.

use std::collections::BTreeMap;

use crate::{
    auth::v1 as auth,
    cluster::v1 as cluster,
    command::v1::{
        CatalogChanged, Deliveries, Done, Outcome, PublishConfig, PutBatchDone, Reason, Refusal,
        RollbackConfig, outcome,
    },
    config::v1 as config,
    discovery::v1::{
        DeregisterResponse, RegisterResponse, SetInstanceHealthResponse, SetInstanceStateResponse,
    },
    election::v1::ProclaimResponse,
    event::v1::{
        AppendResponse, DeleteStreamResponse, EraseStreamResponse, RedactEventResponse,
        SetPrefixLimitsResponse, SetStreamLimitsResponse, TrimStreamResponse,
    },
    group::v1::{
        CreateRequest, CreateResponse, DeleteResponse, ExtendResponse, Group, SeekResponse,
        SettleParkedResponse, SettleResponse, Settlement, UpdateResponse,
    },
    kafka::v1 as kafka,
    kv::v1::{
        CompactResponse, DeleteRangeResponse, PutResponse, SetRetentionResponse,
        SkipRevisionsResponse, TxnResponse,
    },
    lock::v1::{AcquireResponse, BreakResponse, ReleaseResponse},
    raft::v1 as raft,
    session::v1::{CloseSessionResponse, OpenSessionResponse},
    shard::v1 as shard,
    transaction::v1 as transaction,
};

/// A refusal with a human-readable message.
#[must_use]
pub fn refusal(reason: Reason, message: impl Into<String>) -> Refusal {
    Refusal { reason: reason.into(), message: message.into(), metadata: BTreeMap::new() }
}

/// A group that starts with the first retained event.
impl From<Group> for CreateRequest {
    fn from(group: Group) -> Self {
        Self { group: Some(group), ..Self::default() }
    }
}

impl Settlement {
    /// The longest `reason`, in bytes.
    pub const REASON_BYTES_MAX: usize = 1_024;

    /// A text as a valid `reason`. If it is too long, its end is replaced by `...`.
    #[must_use]
    pub fn fit_reason(text: &str) -> String {
        if text.len() <= Self::REASON_BYTES_MAX {
            return text.to_owned();
        }
        format!("{}...", &text[..text.floor_char_boundary(Self::REASON_BYTES_MAX - 3)])
    }
}

/// The newest version of the document with this name.
impl From<&str> for config::GetRequest {
    fn from(name: &str) -> Self {
        Self { name: name.to_owned(), ..Self::default() }
    }
}

impl config::PublishRequest {
    /// Publishes a content under the document's current schema, whatever its version is.
    #[must_use]
    pub fn new(
        name: impl Into<String>,
        format: config::Format,
        content: impl Into<String>,
    ) -> Self {
        Self {
            name: name.into(),
            format: format.into(),
            content: content.into(),
            ..Self::default()
        }
    }
}

/// The command before its node has validated the document.
impl From<config::PublishRequest> for PublishConfig {
    fn from(request: config::PublishRequest) -> Self {
        Self { request: Some(request), check: None }
    }
}

/// The command before its node has validated the document.
impl From<config::RollbackRequest> for RollbackConfig {
    fn from(request: config::RollbackRequest) -> Self {
        Self { request: Some(request), check: None }
    }
}

impl Refusal {
    /// Adds a machine-readable detail.
    #[must_use]
    pub fn with(mut self, key: &str, value: impl ToString) -> Self {
        self.metadata.insert(key.to_owned(), value.to_string());
        self
    }
}

macro_rules! outcomes {
    ($($message:ty => $variant:ident,)*) => {
        $(impl From<$message> for Outcome {
            fn from(message: $message) -> Self {
                Self { result: Some(outcome::Result::$variant(message)) }
            }
        })*
    };
}

outcomes! {
    Refusal => Refusal,
    PutResponse => Put,
    DeleteRangeResponse => DeleteRange,
    TxnResponse => Txn,
    CompactResponse => Compact,
    SetRetentionResponse => SetRetention,
    SkipRevisionsResponse => SkipRevisions,
    OpenSessionResponse => OpenSession,
    CloseSessionResponse => CloseSession,
    AcquireResponse => Acquire,
    ReleaseResponse => Release,
    BreakResponse => BreakLock,
    ProclaimResponse => Proclaim,
    RegisterResponse => Register,
    DeregisterResponse => Deregister,
    SetInstanceStateResponse => SetInstanceState,
    SetInstanceHealthResponse => SetInstanceHealth,
    CreateResponse => CreateGroup,
    UpdateResponse => UpdateGroup,
    SeekResponse => SeekGroup,
    DeleteResponse => DeleteGroup,
    Deliveries => Fetch,
    SettleResponse => Settle,
    ExtendResponse => Extend,
    SettleParkedResponse => SettleParked,
    config::PublishResponse => PublishConfig,
    config::RollbackResponse => RollbackConfig,
    config::DeleteResponse => DeleteConfig,
    AppendResponse => Append,
    Done => Done,
    cluster::AddMemberResponse => AddMember,
    cluster::RemoveMemberResponse => RemoveMember,
    cluster::ReplaceMemberResponse => ReplaceMember,
    cluster::PromoteMemberResponse => PromoteMember,
    cluster::SetPriorityResponse => SetPriority,
    raft::JoinResponse => Join,
    CatalogChanged => CatalogChanged,
    PutBatchDone => PutBatch,
    SetStreamLimitsResponse => SetStreamLimits,
    SetPrefixLimitsResponse => SetPrefixLimits,
    TrimStreamResponse => TrimStream,
    DeleteStreamResponse => DeleteStream,
    RedactEventResponse => RedactEvent,
    EraseStreamResponse => EraseStream,
    auth::InitResponse => InitAuth,
    auth::SetModeResponse => SetAuthMode,
    auth::CreateUserResponse => CreateUser,
    auth::UpdateUserResponse => UpdateUser,
    auth::DeleteUserResponse => DeleteUser,
    auth::CreateTokenResponse => CreateToken,
    auth::RevokeTokenResponse => RevokeToken,
    auth::CreateRoleResponse => CreateRole,
    auth::UpdateRoleResponse => UpdateRole,
    auth::DeleteRoleResponse => DeleteRole,
    auth::CreateNamespaceResponse => CreateNamespace,
    auth::UpdateNamespaceResponse => UpdateNamespace,
    auth::DeleteNamespaceResponse => DeleteNamespace,
    transaction::WriteResponse => Write,
    transaction::CommitResponse => CommitTransaction,
    transaction::AbortResponse => AbortTransaction,
    transaction::FinishResponse => FinishBranches,
    transaction::ReportResponse => ReportScan,
    transaction::RegisterResourceResponse => RegisterResource,
    transaction::DeleteResourceResponse => DeleteResource,
    shard::DefineResponse => DefineShards,
    shard::DeleteResponse => DeleteShards,
    shard::JoinResponse => JoinShards,
    shard::ReportResponse => ReportShards,
    shard::PinResponse => PinShard,
    kafka::InitProducerResponse => InitProducer,
    kafka::ProduceResponse => Produce,
    kafka::DeleteRecordsResponse => DeleteRecords,
    kafka::SaveGroupResponse => SaveKafkaGroup,
    kafka::CommitOffsetsResponse => CommitOffsets,
}
