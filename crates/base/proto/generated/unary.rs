impl Unary for crate::auth::v1::InitRequest {
    type Response = crate::auth::v1::InitResponse;
    const METHOD: Method = Method {
        service: "quorate.auth.v1.AuthService", name: "Init", path: "/quorate.auth.v1.AuthService/Init",
    };
}
impl Unary for crate::auth::v1::SetModeRequest {
    type Response = crate::auth::v1::SetModeResponse;
    const METHOD: Method = Method {
        service: "quorate.auth.v1.AuthService", name: "SetMode", path: "/quorate.auth.v1.AuthService/SetMode",
    };
}
impl Unary for crate::auth::v1::StatusRequest {
    type Response = crate::auth::v1::StatusResponse;
    const METHOD: Method = Method {
        service: "quorate.auth.v1.AuthService", name: "Status", path: "/quorate.auth.v1.AuthService/Status",
    };
}
impl Unary for crate::auth::v1::CanRequest {
    type Response = crate::auth::v1::CanResponse;
    const METHOD: Method = Method {
        service: "quorate.auth.v1.AuthService", name: "Can", path: "/quorate.auth.v1.AuthService/Can",
    };
}
impl Unary for crate::auth::v1::CreateUserRequest {
    type Response = crate::auth::v1::CreateUserResponse;
    const METHOD: Method = Method {
        service: "quorate.auth.v1.AuthService", name: "CreateUser", path: "/quorate.auth.v1.AuthService/CreateUser",
    };
}
impl Unary for crate::auth::v1::UpdateUserRequest {
    type Response = crate::auth::v1::UpdateUserResponse;
    const METHOD: Method = Method {
        service: "quorate.auth.v1.AuthService", name: "UpdateUser", path: "/quorate.auth.v1.AuthService/UpdateUser",
    };
}
impl Unary for crate::auth::v1::DeleteUserRequest {
    type Response = crate::auth::v1::DeleteUserResponse;
    const METHOD: Method = Method {
        service: "quorate.auth.v1.AuthService", name: "DeleteUser", path: "/quorate.auth.v1.AuthService/DeleteUser",
    };
}
impl Unary for crate::auth::v1::ListUsersRequest {
    type Response = crate::auth::v1::ListUsersResponse;
    const METHOD: Method = Method {
        service: "quorate.auth.v1.AuthService", name: "ListUsers", path: "/quorate.auth.v1.AuthService/ListUsers",
    };
}
impl Unary for crate::auth::v1::CreateTokenRequest {
    type Response = crate::auth::v1::CreateTokenResponse;
    const METHOD: Method = Method {
        service: "quorate.auth.v1.AuthService", name: "CreateToken", path: "/quorate.auth.v1.AuthService/CreateToken",
    };
}
impl Unary for crate::auth::v1::RevokeTokenRequest {
    type Response = crate::auth::v1::RevokeTokenResponse;
    const METHOD: Method = Method {
        service: "quorate.auth.v1.AuthService", name: "RevokeToken", path: "/quorate.auth.v1.AuthService/RevokeToken",
    };
}
impl Unary for crate::auth::v1::CreateRoleRequest {
    type Response = crate::auth::v1::CreateRoleResponse;
    const METHOD: Method = Method {
        service: "quorate.auth.v1.AuthService", name: "CreateRole", path: "/quorate.auth.v1.AuthService/CreateRole",
    };
}
impl Unary for crate::auth::v1::UpdateRoleRequest {
    type Response = crate::auth::v1::UpdateRoleResponse;
    const METHOD: Method = Method {
        service: "quorate.auth.v1.AuthService", name: "UpdateRole", path: "/quorate.auth.v1.AuthService/UpdateRole",
    };
}
impl Unary for crate::auth::v1::DeleteRoleRequest {
    type Response = crate::auth::v1::DeleteRoleResponse;
    const METHOD: Method = Method {
        service: "quorate.auth.v1.AuthService", name: "DeleteRole", path: "/quorate.auth.v1.AuthService/DeleteRole",
    };
}
impl Unary for crate::auth::v1::ListRolesRequest {
    type Response = crate::auth::v1::ListRolesResponse;
    const METHOD: Method = Method {
        service: "quorate.auth.v1.AuthService", name: "ListRoles", path: "/quorate.auth.v1.AuthService/ListRoles",
    };
}
impl Unary for crate::auth::v1::CreateNamespaceRequest {
    type Response = crate::auth::v1::CreateNamespaceResponse;
    const METHOD: Method = Method {
        service: "quorate.auth.v1.AuthService", name: "CreateNamespace", path: "/quorate.auth.v1.AuthService/CreateNamespace",
    };
}
impl Unary for crate::auth::v1::UpdateNamespaceRequest {
    type Response = crate::auth::v1::UpdateNamespaceResponse;
    const METHOD: Method = Method {
        service: "quorate.auth.v1.AuthService", name: "UpdateNamespace", path: "/quorate.auth.v1.AuthService/UpdateNamespace",
    };
}
impl Unary for crate::auth::v1::DeleteNamespaceRequest {
    type Response = crate::auth::v1::DeleteNamespaceResponse;
    const METHOD: Method = Method {
        service: "quorate.auth.v1.AuthService", name: "DeleteNamespace", path: "/quorate.auth.v1.AuthService/DeleteNamespace",
    };
}
impl Unary for crate::auth::v1::ListNamespacesRequest {
    type Response = crate::auth::v1::ListNamespacesResponse;
    const METHOD: Method = Method {
        service: "quorate.auth.v1.AuthService", name: "ListNamespaces", path: "/quorate.auth.v1.AuthService/ListNamespaces",
    };
}
impl Unary for crate::lab::v1::AddLinkFaultRequest {
    type Response = crate::lab::v1::AddLinkFaultResponse;
    const METHOD: Method = Method {
        service: "quorate.lab.v1.LabService", name: "AddLinkFault", path: "/quorate.lab.v1.LabService/AddLinkFault",
    };
}
impl Unary for crate::lab::v1::ListLinkFaultsRequest {
    type Response = crate::lab::v1::ListLinkFaultsResponse;
    const METHOD: Method = Method {
        service: "quorate.lab.v1.LabService", name: "ListLinkFaults", path: "/quorate.lab.v1.LabService/ListLinkFaults",
    };
}
impl Unary for crate::lab::v1::ClearLinkFaultsRequest {
    type Response = crate::lab::v1::ClearLinkFaultsResponse;
    const METHOD: Method = Method {
        service: "quorate.lab.v1.LabService", name: "ClearLinkFaults", path: "/quorate.lab.v1.LabService/ClearLinkFaults",
    };
}
impl Unary for crate::lab::v1::AddNodeFaultRequest {
    type Response = crate::lab::v1::AddNodeFaultResponse;
    const METHOD: Method = Method {
        service: "quorate.lab.v1.LabService", name: "AddNodeFault", path: "/quorate.lab.v1.LabService/AddNodeFault",
    };
}
impl Unary for crate::lab::v1::ClearNodeFaultsRequest {
    type Response = crate::lab::v1::ClearNodeFaultsResponse;
    const METHOD: Method = Method {
        service: "quorate.lab.v1.LabService", name: "ClearNodeFaults", path: "/quorate.lab.v1.LabService/ClearNodeFaults",
    };
}
impl Unary for crate::cluster::v1::StatusRequest {
    type Response = crate::cluster::v1::StatusResponse;
    const METHOD: Method = Method {
        service: "quorate.cluster.v1.ClusterService", name: "Status", path: "/quorate.cluster.v1.ClusterService/Status",
    };
}
impl Unary for crate::cluster::v1::ObserveRequest {
    type Response = crate::cluster::v1::ObserveResponse;
    const METHOD: Method = Method {
        service: "quorate.cluster.v1.ClusterService", name: "Observe", path: "/quorate.cluster.v1.ClusterService/Observe",
    };
}
impl Unary for crate::cluster::v1::ListMembersRequest {
    type Response = crate::cluster::v1::ListMembersResponse;
    const METHOD: Method = Method {
        service: "quorate.cluster.v1.ClusterService", name: "ListMembers", path: "/quorate.cluster.v1.ClusterService/ListMembers",
    };
}
impl Unary for crate::cluster::v1::AddMemberRequest {
    type Response = crate::cluster::v1::AddMemberResponse;
    const METHOD: Method = Method {
        service: "quorate.cluster.v1.ClusterService", name: "AddMember", path: "/quorate.cluster.v1.ClusterService/AddMember",
    };
}
impl Unary for crate::cluster::v1::RemoveMemberRequest {
    type Response = crate::cluster::v1::RemoveMemberResponse;
    const METHOD: Method = Method {
        service: "quorate.cluster.v1.ClusterService", name: "RemoveMember", path: "/quorate.cluster.v1.ClusterService/RemoveMember",
    };
}
impl Unary for crate::cluster::v1::ReplaceMemberRequest {
    type Response = crate::cluster::v1::ReplaceMemberResponse;
    const METHOD: Method = Method {
        service: "quorate.cluster.v1.ClusterService", name: "ReplaceMember", path: "/quorate.cluster.v1.ClusterService/ReplaceMember",
    };
}
impl Unary for crate::cluster::v1::PromoteMemberRequest {
    type Response = crate::cluster::v1::PromoteMemberResponse;
    const METHOD: Method = Method {
        service: "quorate.cluster.v1.ClusterService", name: "PromoteMember", path: "/quorate.cluster.v1.ClusterService/PromoteMember",
    };
}
impl Unary for crate::cluster::v1::SetPriorityRequest {
    type Response = crate::cluster::v1::SetPriorityResponse;
    const METHOD: Method = Method {
        service: "quorate.cluster.v1.ClusterService", name: "SetPriority", path: "/quorate.cluster.v1.ClusterService/SetPriority",
    };
}
impl Unary for crate::cluster::v1::StateHashRequest {
    type Response = crate::cluster::v1::StateHashResponse;
    const METHOD: Method = Method {
        service: "quorate.cluster.v1.ClusterService", name: "StateHash", path: "/quorate.cluster.v1.ClusterService/StateHash",
    };
}
impl Unary for crate::cluster::v1::ScrubRequest {
    type Response = crate::cluster::v1::ScrubResponse;
    const METHOD: Method = Method {
        service: "quorate.cluster.v1.ClusterService", name: "Scrub", path: "/quorate.cluster.v1.ClusterService/Scrub",
    };
}
impl Unary for crate::cluster::v1::TransferLeadershipRequest {
    type Response = crate::cluster::v1::TransferLeadershipResponse;
    const METHOD: Method = Method {
        service: "quorate.cluster.v1.ClusterService", name: "TransferLeadership", path: "/quorate.cluster.v1.ClusterService/TransferLeadership",
    };
}
impl Unary for crate::cluster::v1::RepairTimeRequest {
    type Response = crate::cluster::v1::RepairTimeResponse;
    const METHOD: Method = Method {
        service: "quorate.cluster.v1.ClusterService", name: "RepairTime", path: "/quorate.cluster.v1.ClusterService/RepairTime",
    };
}
impl Unary for crate::config::v1::PublishRequest {
    type Response = crate::config::v1::PublishResponse;
    const METHOD: Method = Method {
        service: "quorate.config.v1.ConfigService", name: "Publish", path: "/quorate.config.v1.ConfigService/Publish",
    };
}
impl Unary for crate::config::v1::RollbackRequest {
    type Response = crate::config::v1::RollbackResponse;
    const METHOD: Method = Method {
        service: "quorate.config.v1.ConfigService", name: "Rollback", path: "/quorate.config.v1.ConfigService/Rollback",
    };
}
impl Unary for crate::config::v1::DeleteRequest {
    type Response = crate::config::v1::DeleteResponse;
    const METHOD: Method = Method {
        service: "quorate.config.v1.ConfigService", name: "Delete", path: "/quorate.config.v1.ConfigService/Delete",
    };
}
impl Unary for crate::config::v1::GetRequest {
    type Response = crate::config::v1::GetResponse;
    const METHOD: Method = Method {
        service: "quorate.config.v1.ConfigService", name: "Get", path: "/quorate.config.v1.ConfigService/Get",
    };
}
impl Unary for crate::config::v1::HistoryRequest {
    type Response = crate::config::v1::HistoryResponse;
    const METHOD: Method = Method {
        service: "quorate.config.v1.ConfigService", name: "History", path: "/quorate.config.v1.ConfigService/History",
    };
}
impl Unary for crate::config::v1::ListRequest {
    type Response = crate::config::v1::ListResponse;
    const METHOD: Method = Method {
        service: "quorate.config.v1.ConfigService", name: "List", path: "/quorate.config.v1.ConfigService/List",
    };
}
impl Unary for crate::config::v1::EffectiveRequest {
    type Response = crate::config::v1::EffectiveResponse;
    const METHOD: Method = Method {
        service: "quorate.config.v1.ConfigService", name: "Effective", path: "/quorate.config.v1.ConfigService/Effective",
    };
}
impl Unary for crate::discovery::v1::RegisterRequest {
    type Response = crate::discovery::v1::RegisterResponse;
    const METHOD: Method = Method {
        service: "quorate.discovery.v1.DiscoveryService", name: "Register", path: "/quorate.discovery.v1.DiscoveryService/Register",
    };
}
impl Unary for crate::discovery::v1::RenewRequest {
    type Response = crate::discovery::v1::RenewResponse;
    const METHOD: Method = Method {
        service: "quorate.discovery.v1.DiscoveryService", name: "Renew", path: "/quorate.discovery.v1.DiscoveryService/Renew",
    };
}
impl Unary for crate::discovery::v1::DeregisterRequest {
    type Response = crate::discovery::v1::DeregisterResponse;
    const METHOD: Method = Method {
        service: "quorate.discovery.v1.DiscoveryService", name: "Deregister", path: "/quorate.discovery.v1.DiscoveryService/Deregister",
    };
}
impl Unary for crate::discovery::v1::SetInstanceStateRequest {
    type Response = crate::discovery::v1::SetInstanceStateResponse;
    const METHOD: Method = Method {
        service: "quorate.discovery.v1.DiscoveryService", name: "SetInstanceState", path: "/quorate.discovery.v1.DiscoveryService/SetInstanceState",
    };
}
impl Unary for crate::discovery::v1::SetInstanceHealthRequest {
    type Response = crate::discovery::v1::SetInstanceHealthResponse;
    const METHOD: Method = Method {
        service: "quorate.discovery.v1.DiscoveryService", name: "SetInstanceHealth", path: "/quorate.discovery.v1.DiscoveryService/SetInstanceHealth",
    };
}
impl Unary for crate::discovery::v1::ResolveRequest {
    type Response = crate::discovery::v1::ResolveResponse;
    const METHOD: Method = Method {
        service: "quorate.discovery.v1.DiscoveryService", name: "Resolve", path: "/quorate.discovery.v1.DiscoveryService/Resolve",
    };
}
impl Unary for crate::discovery::v1::ListServicesRequest {
    type Response = crate::discovery::v1::ListServicesResponse;
    const METHOD: Method = Method {
        service: "quorate.discovery.v1.DiscoveryService", name: "ListServices", path: "/quorate.discovery.v1.DiscoveryService/ListServices",
    };
}
impl Unary for crate::discovery::v1::ListMaintenanceRequest {
    type Response = crate::discovery::v1::ListMaintenanceResponse;
    const METHOD: Method = Method {
        service: "quorate.discovery.v1.DiscoveryService", name: "ListMaintenance", path: "/quorate.discovery.v1.DiscoveryService/ListMaintenance",
    };
}
impl Unary for crate::election::v1::CampaignRequest {
    type Response = crate::election::v1::CampaignResponse;
    const METHOD: Method = Method {
        service: "quorate.election.v1.ElectionService", name: "Campaign", path: "/quorate.election.v1.ElectionService/Campaign",
    };
}
impl Unary for crate::election::v1::RenewRequest {
    type Response = crate::election::v1::RenewResponse;
    const METHOD: Method = Method {
        service: "quorate.election.v1.ElectionService", name: "Renew", path: "/quorate.election.v1.ElectionService/Renew",
    };
}
impl Unary for crate::election::v1::ProclaimRequest {
    type Response = crate::election::v1::ProclaimResponse;
    const METHOD: Method = Method {
        service: "quorate.election.v1.ElectionService", name: "Proclaim", path: "/quorate.election.v1.ElectionService/Proclaim",
    };
}
impl Unary for crate::election::v1::ResignRequest {
    type Response = crate::election::v1::ResignResponse;
    const METHOD: Method = Method {
        service: "quorate.election.v1.ElectionService", name: "Resign", path: "/quorate.election.v1.ElectionService/Resign",
    };
}
impl Unary for crate::election::v1::LeaderRequest {
    type Response = crate::election::v1::LeaderResponse;
    const METHOD: Method = Method {
        service: "quorate.election.v1.ElectionService", name: "Leader", path: "/quorate.election.v1.ElectionService/Leader",
    };
}
impl Unary for crate::kv::v1::RangeRequest {
    type Response = crate::kv::v1::RangeResponse;
    const METHOD: Method = Method {
        service: "quorate.kv.v1.KvService", name: "Range", path: "/quorate.kv.v1.KvService/Range",
    };
}
impl Unary for crate::kv::v1::PutRequest {
    type Response = crate::kv::v1::PutResponse;
    const METHOD: Method = Method {
        service: "quorate.kv.v1.KvService", name: "Put", path: "/quorate.kv.v1.KvService/Put",
    };
}
impl Unary for crate::kv::v1::DeleteRangeRequest {
    type Response = crate::kv::v1::DeleteRangeResponse;
    const METHOD: Method = Method {
        service: "quorate.kv.v1.KvService", name: "DeleteRange", path: "/quorate.kv.v1.KvService/DeleteRange",
    };
}
impl Unary for crate::kv::v1::TxnRequest {
    type Response = crate::kv::v1::TxnResponse;
    const METHOD: Method = Method {
        service: "quorate.kv.v1.KvService", name: "Txn", path: "/quorate.kv.v1.KvService/Txn",
    };
}
impl Unary for crate::kv::v1::CompactRequest {
    type Response = crate::kv::v1::CompactResponse;
    const METHOD: Method = Method {
        service: "quorate.kv.v1.KvService", name: "Compact", path: "/quorate.kv.v1.KvService/Compact",
    };
}
impl Unary for crate::kv::v1::SetRetentionRequest {
    type Response = crate::kv::v1::SetRetentionResponse;
    const METHOD: Method = Method {
        service: "quorate.kv.v1.KvService", name: "SetRetention", path: "/quorate.kv.v1.KvService/SetRetention",
    };
}
impl Unary for crate::kv::v1::GetRetentionRequest {
    type Response = crate::kv::v1::GetRetentionResponse;
    const METHOD: Method = Method {
        service: "quorate.kv.v1.KvService", name: "GetRetention", path: "/quorate.kv.v1.KvService/GetRetention",
    };
}
impl Unary for crate::kv::v1::SkipRevisionsRequest {
    type Response = crate::kv::v1::SkipRevisionsResponse;
    const METHOD: Method = Method {
        service: "quorate.kv.v1.KvService", name: "SkipRevisions", path: "/quorate.kv.v1.KvService/SkipRevisions",
    };
}
impl Unary for crate::event::v1::AppendRequest {
    type Response = crate::event::v1::AppendResponse;
    const METHOD: Method = Method {
        service: "quorate.event.v1.EventService", name: "Append", path: "/quorate.event.v1.EventService/Append",
    };
}
impl Unary for crate::event::v1::ListStreamsRequest {
    type Response = crate::event::v1::ListStreamsResponse;
    const METHOD: Method = Method {
        service: "quorate.event.v1.EventService", name: "ListStreams", path: "/quorate.event.v1.EventService/ListStreams",
    };
}
impl Unary for crate::event::v1::DescribeStreamRequest {
    type Response = crate::event::v1::DescribeStreamResponse;
    const METHOD: Method = Method {
        service: "quorate.event.v1.EventService", name: "DescribeStream", path: "/quorate.event.v1.EventService/DescribeStream",
    };
}
impl Unary for crate::event::v1::SetStreamLimitsRequest {
    type Response = crate::event::v1::SetStreamLimitsResponse;
    const METHOD: Method = Method {
        service: "quorate.event.v1.EventService", name: "SetStreamLimits", path: "/quorate.event.v1.EventService/SetStreamLimits",
    };
}
impl Unary for crate::event::v1::SetPrefixLimitsRequest {
    type Response = crate::event::v1::SetPrefixLimitsResponse;
    const METHOD: Method = Method {
        service: "quorate.event.v1.EventService", name: "SetPrefixLimits", path: "/quorate.event.v1.EventService/SetPrefixLimits",
    };
}
impl Unary for crate::event::v1::ListPrefixLimitsRequest {
    type Response = crate::event::v1::ListPrefixLimitsResponse;
    const METHOD: Method = Method {
        service: "quorate.event.v1.EventService", name: "ListPrefixLimits", path: "/quorate.event.v1.EventService/ListPrefixLimits",
    };
}
impl Unary for crate::event::v1::TrimStreamRequest {
    type Response = crate::event::v1::TrimStreamResponse;
    const METHOD: Method = Method {
        service: "quorate.event.v1.EventService", name: "TrimStream", path: "/quorate.event.v1.EventService/TrimStream",
    };
}
impl Unary for crate::event::v1::DeleteStreamRequest {
    type Response = crate::event::v1::DeleteStreamResponse;
    const METHOD: Method = Method {
        service: "quorate.event.v1.EventService", name: "DeleteStream", path: "/quorate.event.v1.EventService/DeleteStream",
    };
}
impl Unary for crate::event::v1::RedactEventRequest {
    type Response = crate::event::v1::RedactEventResponse;
    const METHOD: Method = Method {
        service: "quorate.event.v1.EventService", name: "RedactEvent", path: "/quorate.event.v1.EventService/RedactEvent",
    };
}
impl Unary for crate::event::v1::EraseStreamRequest {
    type Response = crate::event::v1::EraseStreamResponse;
    const METHOD: Method = Method {
        service: "quorate.event.v1.EventService", name: "EraseStream", path: "/quorate.event.v1.EventService/EraseStream",
    };
}
impl Unary for crate::event::v1::DescribeErasureRequest {
    type Response = crate::event::v1::DescribeErasureResponse;
    const METHOD: Method = Method {
        service: "quorate.event.v1.EventService", name: "DescribeErasure", path: "/quorate.event.v1.EventService/DescribeErasure",
    };
}
impl Unary for crate::group::v1::CreateRequest {
    type Response = crate::group::v1::CreateResponse;
    const METHOD: Method = Method {
        service: "quorate.group.v1.GroupService", name: "Create", path: "/quorate.group.v1.GroupService/Create",
    };
}
impl Unary for crate::group::v1::DescribeRequest {
    type Response = crate::group::v1::DescribeResponse;
    const METHOD: Method = Method {
        service: "quorate.group.v1.GroupService", name: "Describe", path: "/quorate.group.v1.GroupService/Describe",
    };
}
impl Unary for crate::group::v1::UpdateRequest {
    type Response = crate::group::v1::UpdateResponse;
    const METHOD: Method = Method {
        service: "quorate.group.v1.GroupService", name: "Update", path: "/quorate.group.v1.GroupService/Update",
    };
}
impl Unary for crate::group::v1::SeekRequest {
    type Response = crate::group::v1::SeekResponse;
    const METHOD: Method = Method {
        service: "quorate.group.v1.GroupService", name: "Seek", path: "/quorate.group.v1.GroupService/Seek",
    };
}
impl Unary for crate::group::v1::DeleteRequest {
    type Response = crate::group::v1::DeleteResponse;
    const METHOD: Method = Method {
        service: "quorate.group.v1.GroupService", name: "Delete", path: "/quorate.group.v1.GroupService/Delete",
    };
}
impl Unary for crate::group::v1::ListRequest {
    type Response = crate::group::v1::ListResponse;
    const METHOD: Method = Method {
        service: "quorate.group.v1.GroupService", name: "List", path: "/quorate.group.v1.GroupService/List",
    };
}
impl Unary for crate::group::v1::FetchRequest {
    type Response = crate::group::v1::FetchResponse;
    const METHOD: Method = Method {
        service: "quorate.group.v1.GroupService", name: "Fetch", path: "/quorate.group.v1.GroupService/Fetch",
    };
}
impl Unary for crate::group::v1::SettleRequest {
    type Response = crate::group::v1::SettleResponse;
    const METHOD: Method = Method {
        service: "quorate.group.v1.GroupService", name: "Settle", path: "/quorate.group.v1.GroupService/Settle",
    };
}
impl Unary for crate::group::v1::ExtendRequest {
    type Response = crate::group::v1::ExtendResponse;
    const METHOD: Method = Method {
        service: "quorate.group.v1.GroupService", name: "Extend", path: "/quorate.group.v1.GroupService/Extend",
    };
}
impl Unary for crate::group::v1::ListParkedRequest {
    type Response = crate::group::v1::ListParkedResponse;
    const METHOD: Method = Method {
        service: "quorate.group.v1.GroupService", name: "ListParked", path: "/quorate.group.v1.GroupService/ListParked",
    };
}
impl Unary for crate::group::v1::SettleParkedRequest {
    type Response = crate::group::v1::SettleParkedResponse;
    const METHOD: Method = Method {
        service: "quorate.group.v1.GroupService", name: "SettleParked", path: "/quorate.group.v1.GroupService/SettleParked",
    };
}
impl Unary for crate::lock::v1::AcquireRequest {
    type Response = crate::lock::v1::AcquireResponse;
    const METHOD: Method = Method {
        service: "quorate.lock.v1.LockService", name: "Acquire", path: "/quorate.lock.v1.LockService/Acquire",
    };
}
impl Unary for crate::lock::v1::RenewRequest {
    type Response = crate::lock::v1::RenewResponse;
    const METHOD: Method = Method {
        service: "quorate.lock.v1.LockService", name: "Renew", path: "/quorate.lock.v1.LockService/Renew",
    };
}
impl Unary for crate::lock::v1::ReleaseRequest {
    type Response = crate::lock::v1::ReleaseResponse;
    const METHOD: Method = Method {
        service: "quorate.lock.v1.LockService", name: "Release", path: "/quorate.lock.v1.LockService/Release",
    };
}
impl Unary for crate::lock::v1::BreakRequest {
    type Response = crate::lock::v1::BreakResponse;
    const METHOD: Method = Method {
        service: "quorate.lock.v1.LockService", name: "Break", path: "/quorate.lock.v1.LockService/Break",
    };
}
impl Unary for crate::lock::v1::DescribeRequest {
    type Response = crate::lock::v1::DescribeResponse;
    const METHOD: Method = Method {
        service: "quorate.lock.v1.LockService", name: "Describe", path: "/quorate.lock.v1.LockService/Describe",
    };
}
impl Unary for crate::lock::v1::ListRequest {
    type Response = crate::lock::v1::ListResponse;
    const METHOD: Method = Method {
        service: "quorate.lock.v1.LockService", name: "List", path: "/quorate.lock.v1.LockService/List",
    };
}
impl Unary for crate::raft::v1::RequestVoteRequest {
    type Response = crate::raft::v1::RequestVoteResponse;
    const METHOD: Method = Method {
        service: "quorate.raft.v1.RaftService", name: "RequestVote", path: "/quorate.raft.v1.RaftService/RequestVote",
    };
}
impl Unary for crate::raft::v1::SummarizeStateRequest {
    type Response = crate::raft::v1::SummarizeStateResponse;
    const METHOD: Method = Method {
        service: "quorate.raft.v1.RaftService", name: "SummarizeState", path: "/quorate.raft.v1.RaftService/SummarizeState",
    };
}
impl Unary for crate::raft::v1::TimeoutNowRequest {
    type Response = crate::raft::v1::TimeoutNowResponse;
    const METHOD: Method = Method {
        service: "quorate.raft.v1.RaftService", name: "TimeoutNow", path: "/quorate.raft.v1.RaftService/TimeoutNow",
    };
}
impl Unary for crate::raft::v1::HandshakeRequest {
    type Response = crate::raft::v1::HandshakeResponse;
    const METHOD: Method = Method {
        service: "quorate.raft.v1.RaftService", name: "Handshake", path: "/quorate.raft.v1.RaftService/Handshake",
    };
}
impl Unary for crate::raft::v1::JoinRequest {
    type Response = crate::raft::v1::JoinResponse;
    const METHOD: Method = Method {
        service: "quorate.raft.v1.RaftService", name: "Join", path: "/quorate.raft.v1.RaftService/Join",
    };
}
impl Unary for crate::raft::v1::CheckFounderRequest {
    type Response = crate::raft::v1::CheckFounderResponse;
    const METHOD: Method = Method {
        service: "quorate.raft.v1.RaftService", name: "CheckFounder", path: "/quorate.raft.v1.RaftService/CheckFounder",
    };
}
impl Unary for crate::raft::v1::ScrubStepRequest {
    type Response = crate::raft::v1::ScrubStepResponse;
    const METHOD: Method = Method {
        service: "quorate.raft.v1.RaftService", name: "ScrubStep", path: "/quorate.raft.v1.RaftService/ScrubStep",
    };
}
impl Unary for crate::raft::v1::NodeStatusRequest {
    type Response = crate::raft::v1::NodeStatusResponse;
    const METHOD: Method = Method {
        service: "quorate.raft.v1.RaftService", name: "NodeStatus", path: "/quorate.raft.v1.RaftService/NodeStatus",
    };
}
impl Unary for crate::raft::v1::ServeReadRequest {
    type Response = crate::raft::v1::ServeReadResponse;
    const METHOD: Method = Method {
        service: "quorate.raft.v1.RaftService", name: "ServeRead", path: "/quorate.raft.v1.RaftService/ServeRead",
    };
}
impl Unary for crate::session::v1::OpenSessionRequest {
    type Response = crate::session::v1::OpenSessionResponse;
    const METHOD: Method = Method {
        service: "quorate.session.v1.SessionService", name: "OpenSession", path: "/quorate.session.v1.SessionService/OpenSession",
    };
}
impl Unary for crate::session::v1::CloseSessionRequest {
    type Response = crate::session::v1::CloseSessionResponse;
    const METHOD: Method = Method {
        service: "quorate.session.v1.SessionService", name: "CloseSession", path: "/quorate.session.v1.SessionService/CloseSession",
    };
}
impl Unary for crate::session::v1::ListRequest {
    type Response = crate::session::v1::ListResponse;
    const METHOD: Method = Method {
        service: "quorate.session.v1.SessionService", name: "List", path: "/quorate.session.v1.SessionService/List",
    };
}
impl Unary for crate::session::v1::DescribeRequest {
    type Response = crate::session::v1::DescribeResponse;
    const METHOD: Method = Method {
        service: "quorate.session.v1.SessionService", name: "Describe", path: "/quorate.session.v1.SessionService/Describe",
    };
}
impl Unary for crate::shard::v1::DefineRequest {
    type Response = crate::shard::v1::DefineResponse;
    const METHOD: Method = Method {
        service: "quorate.shard.v1.ShardService", name: "Define", path: "/quorate.shard.v1.ShardService/Define",
    };
}
impl Unary for crate::shard::v1::DeleteRequest {
    type Response = crate::shard::v1::DeleteResponse;
    const METHOD: Method = Method {
        service: "quorate.shard.v1.ShardService", name: "Delete", path: "/quorate.shard.v1.ShardService/Delete",
    };
}
impl Unary for crate::shard::v1::JoinRequest {
    type Response = crate::shard::v1::JoinResponse;
    const METHOD: Method = Method {
        service: "quorate.shard.v1.ShardService", name: "Join", path: "/quorate.shard.v1.ShardService/Join",
    };
}
impl Unary for crate::shard::v1::ReportRequest {
    type Response = crate::shard::v1::ReportResponse;
    const METHOD: Method = Method {
        service: "quorate.shard.v1.ShardService", name: "Report", path: "/quorate.shard.v1.ShardService/Report",
    };
}
impl Unary for crate::shard::v1::PinRequest {
    type Response = crate::shard::v1::PinResponse;
    const METHOD: Method = Method {
        service: "quorate.shard.v1.ShardService", name: "Pin", path: "/quorate.shard.v1.ShardService/Pin",
    };
}
impl Unary for crate::shard::v1::DescribeRequest {
    type Response = crate::shard::v1::DescribeResponse;
    const METHOD: Method = Method {
        service: "quorate.shard.v1.ShardService", name: "Describe", path: "/quorate.shard.v1.ShardService/Describe",
    };
}
impl Unary for crate::shard::v1::ListRequest {
    type Response = crate::shard::v1::ListResponse;
    const METHOD: Method = Method {
        service: "quorate.shard.v1.ShardService", name: "List", path: "/quorate.shard.v1.ShardService/List",
    };
}
impl Unary for crate::sql::v1::ListDefinitionsRequest {
    type Response = crate::sql::v1::ListDefinitionsResponse;
    const METHOD: Method = Method {
        service: "quorate.sql.v1.SqlService", name: "ListDefinitions", path: "/quorate.sql.v1.SqlService/ListDefinitions",
    };
}
impl Unary for crate::sql::v1::ListQueriesRequest {
    type Response = crate::sql::v1::ListQueriesResponse;
    const METHOD: Method = Method {
        service: "quorate.sql.v1.SqlService", name: "ListQueries", path: "/quorate.sql.v1.SqlService/ListQueries",
    };
}
impl Unary for crate::transaction::v1::WriteRequest {
    type Response = crate::transaction::v1::WriteResponse;
    const METHOD: Method = Method {
        service: "quorate.transaction.v1.TransactionService", name: "Write", path: "/quorate.transaction.v1.TransactionService/Write",
    };
}
impl Unary for crate::transaction::v1::CommitRequest {
    type Response = crate::transaction::v1::CommitResponse;
    const METHOD: Method = Method {
        service: "quorate.transaction.v1.TransactionService", name: "Commit", path: "/quorate.transaction.v1.TransactionService/Commit",
    };
}
impl Unary for crate::transaction::v1::AbortRequest {
    type Response = crate::transaction::v1::AbortResponse;
    const METHOD: Method = Method {
        service: "quorate.transaction.v1.TransactionService", name: "Abort", path: "/quorate.transaction.v1.TransactionService/Abort",
    };
}
impl Unary for crate::transaction::v1::ResolveRequest {
    type Response = crate::transaction::v1::ResolveResponse;
    const METHOD: Method = Method {
        service: "quorate.transaction.v1.TransactionService", name: "Resolve", path: "/quorate.transaction.v1.TransactionService/Resolve",
    };
}
impl Unary for crate::transaction::v1::FinishRequest {
    type Response = crate::transaction::v1::FinishResponse;
    const METHOD: Method = Method {
        service: "quorate.transaction.v1.TransactionService", name: "Finish", path: "/quorate.transaction.v1.TransactionService/Finish",
    };
}
impl Unary for crate::transaction::v1::ReportRequest {
    type Response = crate::transaction::v1::ReportResponse;
    const METHOD: Method = Method {
        service: "quorate.transaction.v1.TransactionService", name: "Report", path: "/quorate.transaction.v1.TransactionService/Report",
    };
}
impl Unary for crate::transaction::v1::ListRequest {
    type Response = crate::transaction::v1::ListResponse;
    const METHOD: Method = Method {
        service: "quorate.transaction.v1.TransactionService", name: "List", path: "/quorate.transaction.v1.TransactionService/List",
    };
}
impl Unary for crate::transaction::v1::DescribeRequest {
    type Response = crate::transaction::v1::DescribeResponse;
    const METHOD: Method = Method {
        service: "quorate.transaction.v1.TransactionService", name: "Describe", path: "/quorate.transaction.v1.TransactionService/Describe",
    };
}
impl Unary for crate::transaction::v1::RegisterResourceRequest {
    type Response = crate::transaction::v1::RegisterResourceResponse;
    const METHOD: Method = Method {
        service: "quorate.transaction.v1.TransactionService", name: "RegisterResource", path: "/quorate.transaction.v1.TransactionService/RegisterResource",
    };
}
impl Unary for crate::transaction::v1::DeleteResourceRequest {
    type Response = crate::transaction::v1::DeleteResourceResponse;
    const METHOD: Method = Method {
        service: "quorate.transaction.v1.TransactionService", name: "DeleteResource", path: "/quorate.transaction.v1.TransactionService/DeleteResource",
    };
}
impl Unary for crate::transaction::v1::ListResourcesRequest {
    type Response = crate::transaction::v1::ListResourcesResponse;
    const METHOD: Method = Method {
        service: "quorate.transaction.v1.TransactionService", name: "ListResources", path: "/quorate.transaction.v1.TransactionService/ListResources",
    };
}
