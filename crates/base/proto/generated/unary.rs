// @generated from proto/ by: UPDATE_EXPECT=1 cargo test -p quorate-proto --test generated
impl Unary for crate::auth::v1::InitRequest {
    type Response = crate::auth::v1::InitResponse;
    const METHOD: Method = Method { service: "quorate.auth.v1.AuthService", name: "Init", path: "/quorate.auth.v1.AuthService/Init", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::auth::v1::SetModeRequest {
    type Response = crate::auth::v1::SetModeResponse;
    const METHOD: Method = Method { service: "quorate.auth.v1.AuthService", name: "SetMode", path: "/quorate.auth.v1.AuthService/SetMode", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::auth::v1::StatusRequest {
    type Response = crate::auth::v1::StatusResponse;
    const METHOD: Method = Method { service: "quorate.auth.v1.AuthService", name: "Status", path: "/quorate.auth.v1.AuthService/Status", effect: Effect::Read, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::auth::v1::CanRequest {
    type Response = crate::auth::v1::CanResponse;
    const METHOD: Method = Method { service: "quorate.auth.v1.AuthService", name: "Can", path: "/quorate.auth.v1.AuthService/Can", effect: Effect::Read, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::auth::v1::CreateUserRequest {
    type Response = crate::auth::v1::CreateUserResponse;
    const METHOD: Method = Method { service: "quorate.auth.v1.AuthService", name: "CreateUser", path: "/quorate.auth.v1.AuthService/CreateUser", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::auth::v1::UpdateUserRequest {
    type Response = crate::auth::v1::UpdateUserResponse;
    const METHOD: Method = Method { service: "quorate.auth.v1.AuthService", name: "UpdateUser", path: "/quorate.auth.v1.AuthService/UpdateUser", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::auth::v1::DeleteUserRequest {
    type Response = crate::auth::v1::DeleteUserResponse;
    const METHOD: Method = Method { service: "quorate.auth.v1.AuthService", name: "DeleteUser", path: "/quorate.auth.v1.AuthService/DeleteUser", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::auth::v1::ListUsersRequest {
    type Response = crate::auth::v1::ListUsersResponse;
    const METHOD: Method = Method { service: "quorate.auth.v1.AuthService", name: "ListUsers", path: "/quorate.auth.v1.AuthService/ListUsers", effect: Effect::Read, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::auth::v1::CreateTokenRequest {
    type Response = crate::auth::v1::CreateTokenResponse;
    const METHOD: Method = Method { service: "quorate.auth.v1.AuthService", name: "CreateToken", path: "/quorate.auth.v1.AuthService/CreateToken", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::auth::v1::RevokeTokenRequest {
    type Response = crate::auth::v1::RevokeTokenResponse;
    const METHOD: Method = Method { service: "quorate.auth.v1.AuthService", name: "RevokeToken", path: "/quorate.auth.v1.AuthService/RevokeToken", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::auth::v1::CreateRoleRequest {
    type Response = crate::auth::v1::CreateRoleResponse;
    const METHOD: Method = Method { service: "quorate.auth.v1.AuthService", name: "CreateRole", path: "/quorate.auth.v1.AuthService/CreateRole", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::auth::v1::UpdateRoleRequest {
    type Response = crate::auth::v1::UpdateRoleResponse;
    const METHOD: Method = Method { service: "quorate.auth.v1.AuthService", name: "UpdateRole", path: "/quorate.auth.v1.AuthService/UpdateRole", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::auth::v1::DeleteRoleRequest {
    type Response = crate::auth::v1::DeleteRoleResponse;
    const METHOD: Method = Method { service: "quorate.auth.v1.AuthService", name: "DeleteRole", path: "/quorate.auth.v1.AuthService/DeleteRole", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::auth::v1::ListRolesRequest {
    type Response = crate::auth::v1::ListRolesResponse;
    const METHOD: Method = Method { service: "quorate.auth.v1.AuthService", name: "ListRoles", path: "/quorate.auth.v1.AuthService/ListRoles", effect: Effect::Read, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::auth::v1::CreateNamespaceRequest {
    type Response = crate::auth::v1::CreateNamespaceResponse;
    const METHOD: Method = Method { service: "quorate.auth.v1.AuthService", name: "CreateNamespace", path: "/quorate.auth.v1.AuthService/CreateNamespace", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::auth::v1::UpdateNamespaceRequest {
    type Response = crate::auth::v1::UpdateNamespaceResponse;
    const METHOD: Method = Method { service: "quorate.auth.v1.AuthService", name: "UpdateNamespace", path: "/quorate.auth.v1.AuthService/UpdateNamespace", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::auth::v1::DeleteNamespaceRequest {
    type Response = crate::auth::v1::DeleteNamespaceResponse;
    const METHOD: Method = Method { service: "quorate.auth.v1.AuthService", name: "DeleteNamespace", path: "/quorate.auth.v1.AuthService/DeleteNamespace", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::auth::v1::ListNamespacesRequest {
    type Response = crate::auth::v1::ListNamespacesResponse;
    const METHOD: Method = Method { service: "quorate.auth.v1.AuthService", name: "ListNamespaces", path: "/quorate.auth.v1.AuthService/ListNamespaces", effect: Effect::Read, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::auth::v1::CreateIssuerRequest {
    type Response = crate::auth::v1::CreateIssuerResponse;
    const METHOD: Method = Method { service: "quorate.auth.v1.AuthService", name: "CreateIssuer", path: "/quorate.auth.v1.AuthService/CreateIssuer", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::auth::v1::UpdateIssuerRequest {
    type Response = crate::auth::v1::UpdateIssuerResponse;
    const METHOD: Method = Method { service: "quorate.auth.v1.AuthService", name: "UpdateIssuer", path: "/quorate.auth.v1.AuthService/UpdateIssuer", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::auth::v1::DeleteIssuerRequest {
    type Response = crate::auth::v1::DeleteIssuerResponse;
    const METHOD: Method = Method { service: "quorate.auth.v1.AuthService", name: "DeleteIssuer", path: "/quorate.auth.v1.AuthService/DeleteIssuer", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::auth::v1::ListIssuersRequest {
    type Response = crate::auth::v1::ListIssuersResponse;
    const METHOD: Method = Method { service: "quorate.auth.v1.AuthService", name: "ListIssuers", path: "/quorate.auth.v1.AuthService/ListIssuers", effect: Effect::Read, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::auth::v1::SetBindingRequest {
    type Response = crate::auth::v1::SetBindingResponse;
    const METHOD: Method = Method { service: "quorate.auth.v1.AuthService", name: "SetBinding", path: "/quorate.auth.v1.AuthService/SetBinding", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::auth::v1::DeleteBindingRequest {
    type Response = crate::auth::v1::DeleteBindingResponse;
    const METHOD: Method = Method { service: "quorate.auth.v1.AuthService", name: "DeleteBinding", path: "/quorate.auth.v1.AuthService/DeleteBinding", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::auth::v1::ListBindingsRequest {
    type Response = crate::auth::v1::ListBindingsResponse;
    const METHOD: Method = Method { service: "quorate.auth.v1.AuthService", name: "ListBindings", path: "/quorate.auth.v1.AuthService/ListBindings", effect: Effect::Read, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl crate::batch::v1::ExchangeRequest {
    /// Its method.
    pub const METHOD: Method = Method { service: "quorate.batch.v1.BatchService", name: "Exchange", path: "/quorate.batch.v1.BatchService/Exchange", effect: Effect::Once, is_small: false };
}
impl Unary for crate::cluster::v1::StatusRequest {
    type Response = crate::cluster::v1::StatusResponse;
    const METHOD: Method = Method { service: "quorate.cluster.v1.ClusterService", name: "Status", path: "/quorate.cluster.v1.ClusterService/Status", effect: Effect::Read, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::cluster::v1::ListProblemsRequest {
    type Response = crate::cluster::v1::ListProblemsResponse;
    const METHOD: Method = Method { service: "quorate.cluster.v1.ClusterService", name: "ListProblems", path: "/quorate.cluster.v1.ClusterService/ListProblems", effect: Effect::Read, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::cluster::v1::ObserveRequest {
    type Response = crate::cluster::v1::ObserveResponse;
    const METHOD: Method = Method { service: "quorate.cluster.v1.ClusterService", name: "Observe", path: "/quorate.cluster.v1.ClusterService/Observe", effect: Effect::Read, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::cluster::v1::ListMembersRequest {
    type Response = crate::cluster::v1::ListMembersResponse;
    const METHOD: Method = Method { service: "quorate.cluster.v1.ClusterService", name: "ListMembers", path: "/quorate.cluster.v1.ClusterService/ListMembers", effect: Effect::Read, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::cluster::v1::AddMemberRequest {
    type Response = crate::cluster::v1::AddMemberResponse;
    const METHOD: Method = Method { service: "quorate.cluster.v1.ClusterService", name: "AddMember", path: "/quorate.cluster.v1.ClusterService/AddMember", effect: Effect::Write, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::cluster::v1::RemoveMemberRequest {
    type Response = crate::cluster::v1::RemoveMemberResponse;
    const METHOD: Method = Method { service: "quorate.cluster.v1.ClusterService", name: "RemoveMember", path: "/quorate.cluster.v1.ClusterService/RemoveMember", effect: Effect::Write, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::cluster::v1::ReplaceMemberRequest {
    type Response = crate::cluster::v1::ReplaceMemberResponse;
    const METHOD: Method = Method { service: "quorate.cluster.v1.ClusterService", name: "ReplaceMember", path: "/quorate.cluster.v1.ClusterService/ReplaceMember", effect: Effect::Write, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::cluster::v1::PromoteMemberRequest {
    type Response = crate::cluster::v1::PromoteMemberResponse;
    const METHOD: Method = Method { service: "quorate.cluster.v1.ClusterService", name: "PromoteMember", path: "/quorate.cluster.v1.ClusterService/PromoteMember", effect: Effect::Write, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::cluster::v1::SetPriorityRequest {
    type Response = crate::cluster::v1::SetPriorityResponse;
    const METHOD: Method = Method { service: "quorate.cluster.v1.ClusterService", name: "SetPriority", path: "/quorate.cluster.v1.ClusterService/SetPriority", effect: Effect::Write, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::cluster::v1::StateHashRequest {
    type Response = crate::cluster::v1::StateHashResponse;
    const METHOD: Method = Method { service: "quorate.cluster.v1.ClusterService", name: "StateHash", path: "/quorate.cluster.v1.ClusterService/StateHash", effect: Effect::Read, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::cluster::v1::ScrubRequest {
    type Response = crate::cluster::v1::ScrubResponse;
    const METHOD: Method = Method { service: "quorate.cluster.v1.ClusterService", name: "Scrub", path: "/quorate.cluster.v1.ClusterService/Scrub", effect: Effect::Write, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::cluster::v1::TransferLeadershipRequest {
    type Response = crate::cluster::v1::TransferLeadershipResponse;
    const METHOD: Method = Method { service: "quorate.cluster.v1.ClusterService", name: "TransferLeadership", path: "/quorate.cluster.v1.ClusterService/TransferLeadership", effect: Effect::Once, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl crate::cluster::v1::SaveSnapshotRequest {
    /// Its method.
    pub const METHOD: Method = Method { service: "quorate.cluster.v1.ClusterService", name: "SaveSnapshot", path: "/quorate.cluster.v1.ClusterService/SaveSnapshot", effect: Effect::Read, is_small: false };
}
impl crate::cluster::v1::FollowLogRequest {
    /// Its method.
    pub const METHOD: Method = Method { service: "quorate.cluster.v1.ClusterService", name: "FollowLog", path: "/quorate.cluster.v1.ClusterService/FollowLog", effect: Effect::Read, is_small: false };
}
impl Unary for crate::cluster::v1::ReportArchiveRequest {
    type Response = crate::cluster::v1::ReportArchiveResponse;
    const METHOD: Method = Method { service: "quorate.cluster.v1.ClusterService", name: "ReportArchive", path: "/quorate.cluster.v1.ClusterService/ReportArchive", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::cluster::v1::ListArchivesRequest {
    type Response = crate::cluster::v1::ListArchivesResponse;
    const METHOD: Method = Method { service: "quorate.cluster.v1.ClusterService", name: "ListArchives", path: "/quorate.cluster.v1.ClusterService/ListArchives", effect: Effect::Read, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::cluster::v1::ForgetArchiveRequest {
    type Response = crate::cluster::v1::ForgetArchiveResponse;
    const METHOD: Method = Method { service: "quorate.cluster.v1.ClusterService", name: "ForgetArchive", path: "/quorate.cluster.v1.ClusterService/ForgetArchive", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::cluster::v1::GetRestoreRequest {
    type Response = crate::cluster::v1::GetRestoreResponse;
    const METHOD: Method = Method { service: "quorate.cluster.v1.ClusterService", name: "GetRestore", path: "/quorate.cluster.v1.ClusterService/GetRestore", effect: Effect::Read, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::cluster::v1::ReleaseRestoreRequest {
    type Response = crate::cluster::v1::ReleaseRestoreResponse;
    const METHOD: Method = Method { service: "quorate.cluster.v1.ClusterService", name: "ReleaseRestore", path: "/quorate.cluster.v1.ClusterService/ReleaseRestore", effect: Effect::Write, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::cluster::v1::RepairTimeRequest {
    type Response = crate::cluster::v1::RepairTimeResponse;
    const METHOD: Method = Method { service: "quorate.cluster.v1.ClusterService", name: "RepairTime", path: "/quorate.cluster.v1.ClusterService/RepairTime", effect: Effect::Once, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::config::v1::PublishRequest {
    type Response = crate::config::v1::PublishResponse;
    const METHOD: Method = Method { service: "quorate.config.v1.ConfigService", name: "Publish", path: "/quorate.config.v1.ConfigService/Publish", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::config::v1::RollbackRequest {
    type Response = crate::config::v1::RollbackResponse;
    const METHOD: Method = Method { service: "quorate.config.v1.ConfigService", name: "Rollback", path: "/quorate.config.v1.ConfigService/Rollback", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::config::v1::DeleteRequest {
    type Response = crate::config::v1::DeleteResponse;
    const METHOD: Method = Method { service: "quorate.config.v1.ConfigService", name: "Delete", path: "/quorate.config.v1.ConfigService/Delete", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::config::v1::GetRequest {
    type Response = crate::config::v1::GetResponse;
    const METHOD: Method = Method { service: "quorate.config.v1.ConfigService", name: "Get", path: "/quorate.config.v1.ConfigService/Get", effect: Effect::Read, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::config::v1::HistoryRequest {
    type Response = crate::config::v1::HistoryResponse;
    const METHOD: Method = Method { service: "quorate.config.v1.ConfigService", name: "History", path: "/quorate.config.v1.ConfigService/History", effect: Effect::Read, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::config::v1::ListRequest {
    type Response = crate::config::v1::ListResponse;
    const METHOD: Method = Method { service: "quorate.config.v1.ConfigService", name: "List", path: "/quorate.config.v1.ConfigService/List", effect: Effect::Read, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl crate::config::v1::WatchRequest {
    /// Its method.
    pub const METHOD: Method = Method { service: "quorate.config.v1.ConfigService", name: "Watch", path: "/quorate.config.v1.ConfigService/Watch", effect: Effect::Read, is_small: false };
}
impl Unary for crate::config::v1::EffectiveRequest {
    type Response = crate::config::v1::EffectiveResponse;
    const METHOD: Method = Method { service: "quorate.config.v1.ConfigService", name: "Effective", path: "/quorate.config.v1.ConfigService/Effective", effect: Effect::Read, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::discovery::v1::RegisterRequest {
    type Response = crate::discovery::v1::RegisterResponse;
    const METHOD: Method = Method { service: "quorate.discovery.v1.DiscoveryService", name: "Register", path: "/quorate.discovery.v1.DiscoveryService/Register", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::discovery::v1::RenewRequest {
    type Response = crate::discovery::v1::RenewResponse;
    const METHOD: Method = Method { service: "quorate.discovery.v1.DiscoveryService", name: "Renew", path: "/quorate.discovery.v1.DiscoveryService/Renew", effect: Effect::Write, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::discovery::v1::DeregisterRequest {
    type Response = crate::discovery::v1::DeregisterResponse;
    const METHOD: Method = Method { service: "quorate.discovery.v1.DiscoveryService", name: "Deregister", path: "/quorate.discovery.v1.DiscoveryService/Deregister", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::discovery::v1::SetInstanceStateRequest {
    type Response = crate::discovery::v1::SetInstanceStateResponse;
    const METHOD: Method = Method { service: "quorate.discovery.v1.DiscoveryService", name: "SetInstanceState", path: "/quorate.discovery.v1.DiscoveryService/SetInstanceState", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::discovery::v1::SetInstanceHealthRequest {
    type Response = crate::discovery::v1::SetInstanceHealthResponse;
    const METHOD: Method = Method { service: "quorate.discovery.v1.DiscoveryService", name: "SetInstanceHealth", path: "/quorate.discovery.v1.DiscoveryService/SetInstanceHealth", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::discovery::v1::ResolveRequest {
    type Response = crate::discovery::v1::ResolveResponse;
    const METHOD: Method = Method { service: "quorate.discovery.v1.DiscoveryService", name: "Resolve", path: "/quorate.discovery.v1.DiscoveryService/Resolve", effect: Effect::Read, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl crate::discovery::v1::WatchRequest {
    /// Its method.
    pub const METHOD: Method = Method { service: "quorate.discovery.v1.DiscoveryService", name: "Watch", path: "/quorate.discovery.v1.DiscoveryService/Watch", effect: Effect::Read, is_small: false };
}
impl Unary for crate::discovery::v1::ListServicesRequest {
    type Response = crate::discovery::v1::ListServicesResponse;
    const METHOD: Method = Method { service: "quorate.discovery.v1.DiscoveryService", name: "ListServices", path: "/quorate.discovery.v1.DiscoveryService/ListServices", effect: Effect::Read, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::discovery::v1::ListMaintenanceRequest {
    type Response = crate::discovery::v1::ListMaintenanceResponse;
    const METHOD: Method = Method { service: "quorate.discovery.v1.DiscoveryService", name: "ListMaintenance", path: "/quorate.discovery.v1.DiscoveryService/ListMaintenance", effect: Effect::Read, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::election::v1::CampaignRequest {
    type Response = crate::election::v1::CampaignResponse;
    const METHOD: Method = Method { service: "quorate.election.v1.ElectionService", name: "Campaign", path: "/quorate.election.v1.ElectionService/Campaign", effect: Effect::Write, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::election::v1::RenewRequest {
    type Response = crate::election::v1::RenewResponse;
    const METHOD: Method = Method { service: "quorate.election.v1.ElectionService", name: "Renew", path: "/quorate.election.v1.ElectionService/Renew", effect: Effect::Write, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::election::v1::ProclaimRequest {
    type Response = crate::election::v1::ProclaimResponse;
    const METHOD: Method = Method { service: "quorate.election.v1.ElectionService", name: "Proclaim", path: "/quorate.election.v1.ElectionService/Proclaim", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::election::v1::ResignRequest {
    type Response = crate::election::v1::ResignResponse;
    const METHOD: Method = Method { service: "quorate.election.v1.ElectionService", name: "Resign", path: "/quorate.election.v1.ElectionService/Resign", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::election::v1::LeaderRequest {
    type Response = crate::election::v1::LeaderResponse;
    const METHOD: Method = Method { service: "quorate.election.v1.ElectionService", name: "Leader", path: "/quorate.election.v1.ElectionService/Leader", effect: Effect::Read, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl crate::election::v1::ObserveRequest {
    /// Its method.
    pub const METHOD: Method = Method { service: "quorate.election.v1.ElectionService", name: "Observe", path: "/quorate.election.v1.ElectionService/Observe", effect: Effect::Read, is_small: false };
}
impl Unary for crate::event::v1::AppendRequest {
    type Response = crate::event::v1::AppendResponse;
    const METHOD: Method = Method { service: "quorate.event.v1.EventService", name: "Append", path: "/quorate.event.v1.EventService/Append", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl crate::event::v1::ReadRequest {
    /// Its method.
    pub const METHOD: Method = Method { service: "quorate.event.v1.EventService", name: "Read", path: "/quorate.event.v1.EventService/Read", effect: Effect::Read, is_small: false };
}
impl crate::event::v1::SubscribeRequest {
    /// Its method.
    pub const METHOD: Method = Method { service: "quorate.event.v1.EventService", name: "Subscribe", path: "/quorate.event.v1.EventService/Subscribe", effect: Effect::Read, is_small: false };
}
impl Unary for crate::event::v1::ListStreamsRequest {
    type Response = crate::event::v1::ListStreamsResponse;
    const METHOD: Method = Method { service: "quorate.event.v1.EventService", name: "ListStreams", path: "/quorate.event.v1.EventService/ListStreams", effect: Effect::Read, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::event::v1::ListTopicsRequest {
    type Response = crate::event::v1::ListTopicsResponse;
    const METHOD: Method = Method { service: "quorate.event.v1.EventService", name: "ListTopics", path: "/quorate.event.v1.EventService/ListTopics", effect: Effect::Read, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::event::v1::DescribeStreamRequest {
    type Response = crate::event::v1::DescribeStreamResponse;
    const METHOD: Method = Method { service: "quorate.event.v1.EventService", name: "DescribeStream", path: "/quorate.event.v1.EventService/DescribeStream", effect: Effect::Read, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::event::v1::SetStreamLimitsRequest {
    type Response = crate::event::v1::SetStreamLimitsResponse;
    const METHOD: Method = Method { service: "quorate.event.v1.EventService", name: "SetStreamLimits", path: "/quorate.event.v1.EventService/SetStreamLimits", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::event::v1::SetPrefixLimitsRequest {
    type Response = crate::event::v1::SetPrefixLimitsResponse;
    const METHOD: Method = Method { service: "quorate.event.v1.EventService", name: "SetPrefixLimits", path: "/quorate.event.v1.EventService/SetPrefixLimits", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::event::v1::ListPrefixLimitsRequest {
    type Response = crate::event::v1::ListPrefixLimitsResponse;
    const METHOD: Method = Method { service: "quorate.event.v1.EventService", name: "ListPrefixLimits", path: "/quorate.event.v1.EventService/ListPrefixLimits", effect: Effect::Read, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::event::v1::SetTopicDefaultsRequest {
    type Response = crate::event::v1::SetTopicDefaultsResponse;
    const METHOD: Method = Method { service: "quorate.event.v1.EventService", name: "SetTopicDefaults", path: "/quorate.event.v1.EventService/SetTopicDefaults", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::event::v1::GetTopicDefaultsRequest {
    type Response = crate::event::v1::GetTopicDefaultsResponse;
    const METHOD: Method = Method { service: "quorate.event.v1.EventService", name: "GetTopicDefaults", path: "/quorate.event.v1.EventService/GetTopicDefaults", effect: Effect::Read, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::event::v1::TrimStreamRequest {
    type Response = crate::event::v1::TrimStreamResponse;
    const METHOD: Method = Method { service: "quorate.event.v1.EventService", name: "TrimStream", path: "/quorate.event.v1.EventService/TrimStream", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::event::v1::DeleteStreamRequest {
    type Response = crate::event::v1::DeleteStreamResponse;
    const METHOD: Method = Method { service: "quorate.event.v1.EventService", name: "DeleteStream", path: "/quorate.event.v1.EventService/DeleteStream", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::event::v1::RedactEventRequest {
    type Response = crate::event::v1::RedactEventResponse;
    const METHOD: Method = Method { service: "quorate.event.v1.EventService", name: "RedactEvent", path: "/quorate.event.v1.EventService/RedactEvent", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::event::v1::EraseStreamRequest {
    type Response = crate::event::v1::EraseStreamResponse;
    const METHOD: Method = Method { service: "quorate.event.v1.EventService", name: "EraseStream", path: "/quorate.event.v1.EventService/EraseStream", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::event::v1::DescribeErasureRequest {
    type Response = crate::event::v1::DescribeErasureResponse;
    const METHOD: Method = Method { service: "quorate.event.v1.EventService", name: "DescribeErasure", path: "/quorate.event.v1.EventService/DescribeErasure", effect: Effect::Read, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::group::v1::CreateRequest {
    type Response = crate::group::v1::CreateResponse;
    const METHOD: Method = Method { service: "quorate.group.v1.GroupService", name: "Create", path: "/quorate.group.v1.GroupService/Create", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::group::v1::DescribeRequest {
    type Response = crate::group::v1::DescribeResponse;
    const METHOD: Method = Method { service: "quorate.group.v1.GroupService", name: "Describe", path: "/quorate.group.v1.GroupService/Describe", effect: Effect::Read, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::group::v1::UpdateRequest {
    type Response = crate::group::v1::UpdateResponse;
    const METHOD: Method = Method { service: "quorate.group.v1.GroupService", name: "Update", path: "/quorate.group.v1.GroupService/Update", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::group::v1::SeekRequest {
    type Response = crate::group::v1::SeekResponse;
    const METHOD: Method = Method { service: "quorate.group.v1.GroupService", name: "Seek", path: "/quorate.group.v1.GroupService/Seek", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::group::v1::DeleteRequest {
    type Response = crate::group::v1::DeleteResponse;
    const METHOD: Method = Method { service: "quorate.group.v1.GroupService", name: "Delete", path: "/quorate.group.v1.GroupService/Delete", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::group::v1::ListRequest {
    type Response = crate::group::v1::ListResponse;
    const METHOD: Method = Method { service: "quorate.group.v1.GroupService", name: "List", path: "/quorate.group.v1.GroupService/List", effect: Effect::Read, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::group::v1::ListKafkaRequest {
    type Response = crate::group::v1::ListKafkaResponse;
    const METHOD: Method = Method { service: "quorate.group.v1.GroupService", name: "ListKafka", path: "/quorate.group.v1.GroupService/ListKafka", effect: Effect::Read, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::group::v1::DescribeKafkaRequest {
    type Response = crate::group::v1::DescribeKafkaResponse;
    const METHOD: Method = Method { service: "quorate.group.v1.GroupService", name: "DescribeKafka", path: "/quorate.group.v1.GroupService/DescribeKafka", effect: Effect::Read, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::group::v1::FetchRequest {
    type Response = crate::group::v1::FetchResponse;
    const METHOD: Method = Method { service: "quorate.group.v1.GroupService", name: "Fetch", path: "/quorate.group.v1.GroupService/Fetch", effect: Effect::Once, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::group::v1::SettleRequest {
    type Response = crate::group::v1::SettleResponse;
    const METHOD: Method = Method { service: "quorate.group.v1.GroupService", name: "Settle", path: "/quorate.group.v1.GroupService/Settle", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::group::v1::ExtendRequest {
    type Response = crate::group::v1::ExtendResponse;
    const METHOD: Method = Method { service: "quorate.group.v1.GroupService", name: "Extend", path: "/quorate.group.v1.GroupService/Extend", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::group::v1::ListParkedRequest {
    type Response = crate::group::v1::ListParkedResponse;
    const METHOD: Method = Method { service: "quorate.group.v1.GroupService", name: "ListParked", path: "/quorate.group.v1.GroupService/ListParked", effect: Effect::Read, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::group::v1::SettleParkedRequest {
    type Response = crate::group::v1::SettleParkedResponse;
    const METHOD: Method = Method { service: "quorate.group.v1.GroupService", name: "SettleParked", path: "/quorate.group.v1.GroupService/SettleParked", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::kv::v1::RangeRequest {
    type Response = crate::kv::v1::RangeResponse;
    const METHOD: Method = Method { service: "quorate.kv.v1.KvService", name: "Range", path: "/quorate.kv.v1.KvService/Range", effect: Effect::Read, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::kv::v1::PutRequest {
    type Response = crate::kv::v1::PutResponse;
    const METHOD: Method = Method { service: "quorate.kv.v1.KvService", name: "Put", path: "/quorate.kv.v1.KvService/Put", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl crate::kv::v1::PutStreamRequest {
    /// Its method.
    pub const METHOD: Method = Method { service: "quorate.kv.v1.KvService", name: "PutStream", path: "/quorate.kv.v1.KvService/PutStream", effect: Effect::Write, is_small: false };
}
impl Unary for crate::kv::v1::DeleteRangeRequest {
    type Response = crate::kv::v1::DeleteRangeResponse;
    const METHOD: Method = Method { service: "quorate.kv.v1.KvService", name: "DeleteRange", path: "/quorate.kv.v1.KvService/DeleteRange", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::kv::v1::TxnRequest {
    type Response = crate::kv::v1::TxnResponse;
    const METHOD: Method = Method { service: "quorate.kv.v1.KvService", name: "Txn", path: "/quorate.kv.v1.KvService/Txn", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl crate::kv::v1::WatchRequest {
    /// Its method.
    pub const METHOD: Method = Method { service: "quorate.kv.v1.KvService", name: "Watch", path: "/quorate.kv.v1.KvService/Watch", effect: Effect::Read, is_small: false };
}
impl Unary for crate::kv::v1::CompactRequest {
    type Response = crate::kv::v1::CompactResponse;
    const METHOD: Method = Method { service: "quorate.kv.v1.KvService", name: "Compact", path: "/quorate.kv.v1.KvService/Compact", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::kv::v1::SetRetentionRequest {
    type Response = crate::kv::v1::SetRetentionResponse;
    const METHOD: Method = Method { service: "quorate.kv.v1.KvService", name: "SetRetention", path: "/quorate.kv.v1.KvService/SetRetention", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::kv::v1::GetRetentionRequest {
    type Response = crate::kv::v1::GetRetentionResponse;
    const METHOD: Method = Method { service: "quorate.kv.v1.KvService", name: "GetRetention", path: "/quorate.kv.v1.KvService/GetRetention", effect: Effect::Read, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::kv::v1::SetWriteLimitsRequest {
    type Response = crate::kv::v1::SetWriteLimitsResponse;
    const METHOD: Method = Method { service: "quorate.kv.v1.KvService", name: "SetWriteLimits", path: "/quorate.kv.v1.KvService/SetWriteLimits", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::kv::v1::GetWriteLimitsRequest {
    type Response = crate::kv::v1::GetWriteLimitsResponse;
    const METHOD: Method = Method { service: "quorate.kv.v1.KvService", name: "GetWriteLimits", path: "/quorate.kv.v1.KvService/GetWriteLimits", effect: Effect::Read, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::kv::v1::SkipRevisionsRequest {
    type Response = crate::kv::v1::SkipRevisionsResponse;
    const METHOD: Method = Method { service: "quorate.kv.v1.KvService", name: "SkipRevisions", path: "/quorate.kv.v1.KvService/SkipRevisions", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::lab::v1::AddLinkFaultRequest {
    type Response = crate::lab::v1::AddLinkFaultResponse;
    const METHOD: Method = Method { service: "quorate.lab.v1.LabService", name: "AddLinkFault", path: "/quorate.lab.v1.LabService/AddLinkFault", effect: Effect::Once, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::lab::v1::ListLinkFaultsRequest {
    type Response = crate::lab::v1::ListLinkFaultsResponse;
    const METHOD: Method = Method { service: "quorate.lab.v1.LabService", name: "ListLinkFaults", path: "/quorate.lab.v1.LabService/ListLinkFaults", effect: Effect::Read, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::lab::v1::ClearLinkFaultsRequest {
    type Response = crate::lab::v1::ClearLinkFaultsResponse;
    const METHOD: Method = Method { service: "quorate.lab.v1.LabService", name: "ClearLinkFaults", path: "/quorate.lab.v1.LabService/ClearLinkFaults", effect: Effect::Write, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::lab::v1::AddNodeFaultRequest {
    type Response = crate::lab::v1::AddNodeFaultResponse;
    const METHOD: Method = Method { service: "quorate.lab.v1.LabService", name: "AddNodeFault", path: "/quorate.lab.v1.LabService/AddNodeFault", effect: Effect::Once, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::lab::v1::ClearNodeFaultsRequest {
    type Response = crate::lab::v1::ClearNodeFaultsResponse;
    const METHOD: Method = Method { service: "quorate.lab.v1.LabService", name: "ClearNodeFaults", path: "/quorate.lab.v1.LabService/ClearNodeFaults", effect: Effect::Write, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::lock::v1::AcquireRequest {
    type Response = crate::lock::v1::AcquireResponse;
    const METHOD: Method = Method { service: "quorate.lock.v1.LockService", name: "Acquire", path: "/quorate.lock.v1.LockService/Acquire", effect: Effect::Write, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::lock::v1::RenewRequest {
    type Response = crate::lock::v1::RenewResponse;
    const METHOD: Method = Method { service: "quorate.lock.v1.LockService", name: "Renew", path: "/quorate.lock.v1.LockService/Renew", effect: Effect::Write, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::lock::v1::ReleaseRequest {
    type Response = crate::lock::v1::ReleaseResponse;
    const METHOD: Method = Method { service: "quorate.lock.v1.LockService", name: "Release", path: "/quorate.lock.v1.LockService/Release", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::lock::v1::BreakRequest {
    type Response = crate::lock::v1::BreakResponse;
    const METHOD: Method = Method { service: "quorate.lock.v1.LockService", name: "Break", path: "/quorate.lock.v1.LockService/Break", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::lock::v1::DescribeRequest {
    type Response = crate::lock::v1::DescribeResponse;
    const METHOD: Method = Method { service: "quorate.lock.v1.LockService", name: "Describe", path: "/quorate.lock.v1.LockService/Describe", effect: Effect::Read, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::lock::v1::ListRequest {
    type Response = crate::lock::v1::ListResponse;
    const METHOD: Method = Method { service: "quorate.lock.v1.LockService", name: "List", path: "/quorate.lock.v1.LockService/List", effect: Effect::Read, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl crate::lock::v1::WatchRequest {
    /// Its method.
    pub const METHOD: Method = Method { service: "quorate.lock.v1.LockService", name: "Watch", path: "/quorate.lock.v1.LockService/Watch", effect: Effect::Read, is_small: false };
}
impl Unary for crate::session::v1::OpenSessionRequest {
    type Response = crate::session::v1::OpenSessionResponse;
    const METHOD: Method = Method { service: "quorate.session.v1.SessionService", name: "OpenSession", path: "/quorate.session.v1.SessionService/OpenSession", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl crate::session::v1::KeepAliveRequest {
    /// Its method.
    pub const METHOD: Method = Method { service: "quorate.session.v1.SessionService", name: "KeepAlive", path: "/quorate.session.v1.SessionService/KeepAlive", effect: Effect::Write, is_small: false };
}
impl Unary for crate::session::v1::CloseSessionRequest {
    type Response = crate::session::v1::CloseSessionResponse;
    const METHOD: Method = Method { service: "quorate.session.v1.SessionService", name: "CloseSession", path: "/quorate.session.v1.SessionService/CloseSession", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::session::v1::ListRequest {
    type Response = crate::session::v1::ListResponse;
    const METHOD: Method = Method { service: "quorate.session.v1.SessionService", name: "List", path: "/quorate.session.v1.SessionService/List", effect: Effect::Read, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::session::v1::DescribeRequest {
    type Response = crate::session::v1::DescribeResponse;
    const METHOD: Method = Method { service: "quorate.session.v1.SessionService", name: "Describe", path: "/quorate.session.v1.SessionService/Describe", effect: Effect::Read, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::shard::v1::DefineRequest {
    type Response = crate::shard::v1::DefineResponse;
    const METHOD: Method = Method { service: "quorate.shard.v1.ShardService", name: "Define", path: "/quorate.shard.v1.ShardService/Define", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::shard::v1::DeleteRequest {
    type Response = crate::shard::v1::DeleteResponse;
    const METHOD: Method = Method { service: "quorate.shard.v1.ShardService", name: "Delete", path: "/quorate.shard.v1.ShardService/Delete", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::shard::v1::JoinRequest {
    type Response = crate::shard::v1::JoinResponse;
    const METHOD: Method = Method { service: "quorate.shard.v1.ShardService", name: "Join", path: "/quorate.shard.v1.ShardService/Join", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::shard::v1::ReportRequest {
    type Response = crate::shard::v1::ReportResponse;
    const METHOD: Method = Method { service: "quorate.shard.v1.ShardService", name: "Report", path: "/quorate.shard.v1.ShardService/Report", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::shard::v1::PinRequest {
    type Response = crate::shard::v1::PinResponse;
    const METHOD: Method = Method { service: "quorate.shard.v1.ShardService", name: "Pin", path: "/quorate.shard.v1.ShardService/Pin", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::shard::v1::DescribeRequest {
    type Response = crate::shard::v1::DescribeResponse;
    const METHOD: Method = Method { service: "quorate.shard.v1.ShardService", name: "Describe", path: "/quorate.shard.v1.ShardService/Describe", effect: Effect::Read, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::shard::v1::ListRequest {
    type Response = crate::shard::v1::ListResponse;
    const METHOD: Method = Method { service: "quorate.shard.v1.ShardService", name: "List", path: "/quorate.shard.v1.ShardService/List", effect: Effect::Read, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl crate::shard::v1::WatchRequest {
    /// Its method.
    pub const METHOD: Method = Method { service: "quorate.shard.v1.ShardService", name: "Watch", path: "/quorate.shard.v1.ShardService/Watch", effect: Effect::Read, is_small: false };
}
impl crate::sql::v1::ExecuteRequest {
    /// Its method.
    pub const METHOD: Method = Method { service: "quorate.sql.v1.SqlService", name: "Execute", path: "/quorate.sql.v1.SqlService/Execute", effect: Effect::Write, is_small: false };
}
impl Unary for crate::sql::v1::ListDefinitionsRequest {
    type Response = crate::sql::v1::ListDefinitionsResponse;
    const METHOD: Method = Method { service: "quorate.sql.v1.SqlService", name: "ListDefinitions", path: "/quorate.sql.v1.SqlService/ListDefinitions", effect: Effect::Read, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::sql::v1::ListQueriesRequest {
    type Response = crate::sql::v1::ListQueriesResponse;
    const METHOD: Method = Method { service: "quorate.sql.v1.SqlService", name: "ListQueries", path: "/quorate.sql.v1.SqlService/ListQueries", effect: Effect::Read, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::sql::v1::GetRowsRequest {
    type Response = crate::sql::v1::GetRowsResponse;
    const METHOD: Method = Method { service: "quorate.sql.v1.SqlService", name: "GetRows", path: "/quorate.sql.v1.SqlService/GetRows", effect: Effect::Read, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::transaction::v1::WriteRequest {
    type Response = crate::transaction::v1::WriteResponse;
    const METHOD: Method = Method { service: "quorate.transaction.v1.TransactionService", name: "Write", path: "/quorate.transaction.v1.TransactionService/Write", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::transaction::v1::CommitRequest {
    type Response = crate::transaction::v1::CommitResponse;
    const METHOD: Method = Method { service: "quorate.transaction.v1.TransactionService", name: "Commit", path: "/quorate.transaction.v1.TransactionService/Commit", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::transaction::v1::AbortRequest {
    type Response = crate::transaction::v1::AbortResponse;
    const METHOD: Method = Method { service: "quorate.transaction.v1.TransactionService", name: "Abort", path: "/quorate.transaction.v1.TransactionService/Abort", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::transaction::v1::ResolveRequest {
    type Response = crate::transaction::v1::ResolveResponse;
    const METHOD: Method = Method { service: "quorate.transaction.v1.TransactionService", name: "Resolve", path: "/quorate.transaction.v1.TransactionService/Resolve", effect: Effect::Read, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::transaction::v1::FinishRequest {
    type Response = crate::transaction::v1::FinishResponse;
    const METHOD: Method = Method { service: "quorate.transaction.v1.TransactionService", name: "Finish", path: "/quorate.transaction.v1.TransactionService/Finish", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::transaction::v1::ReportRequest {
    type Response = crate::transaction::v1::ReportResponse;
    const METHOD: Method = Method { service: "quorate.transaction.v1.TransactionService", name: "Report", path: "/quorate.transaction.v1.TransactionService/Report", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::transaction::v1::ListRequest {
    type Response = crate::transaction::v1::ListResponse;
    const METHOD: Method = Method { service: "quorate.transaction.v1.TransactionService", name: "List", path: "/quorate.transaction.v1.TransactionService/List", effect: Effect::Read, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::transaction::v1::DescribeRequest {
    type Response = crate::transaction::v1::DescribeResponse;
    const METHOD: Method = Method { service: "quorate.transaction.v1.TransactionService", name: "Describe", path: "/quorate.transaction.v1.TransactionService/Describe", effect: Effect::Read, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::transaction::v1::RegisterResourceRequest {
    type Response = crate::transaction::v1::RegisterResourceResponse;
    const METHOD: Method = Method { service: "quorate.transaction.v1.TransactionService", name: "RegisterResource", path: "/quorate.transaction.v1.TransactionService/RegisterResource", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
impl Unary for crate::transaction::v1::DeleteResourceRequest {
    type Response = crate::transaction::v1::DeleteResourceResponse;
    const METHOD: Method = Method { service: "quorate.transaction.v1.TransactionService", name: "DeleteResource", path: "/quorate.transaction.v1.TransactionService/DeleteResource", effect: Effect::Write, is_small: true };
    fn request_id_mut(&mut self) -> Option<&mut String> { Some(&mut self.request_id) }
}
impl Unary for crate::transaction::v1::ListResourcesRequest {
    type Response = crate::transaction::v1::ListResourcesResponse;
    const METHOD: Method = Method { service: "quorate.transaction.v1.TransactionService", name: "ListResources", path: "/quorate.transaction.v1.TransactionService/ListResources", effect: Effect::Read, is_small: false };
    fn request_id_mut(&mut self) -> Option<&mut String> { None }
}
