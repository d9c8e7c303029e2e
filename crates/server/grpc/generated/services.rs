// @generated from proto/ by: UPDATE_EXPECT=1 cargo test -p quorate-proto --test generated
macro_rules! service {
    (AuthService unary { $($own:tt)* } $($rest:tt)*) => {
        $crate::services::translate::implement! { AuthService unary {
            r#init(quorate_proto::auth::v1::InitRequest) => change,
            r#set_mode(quorate_proto::auth::v1::SetModeRequest) => change,
            r#status(quorate_proto::auth::v1::StatusRequest) => read,
            r#can(quorate_proto::auth::v1::CanRequest) => read,
            r#create_user(quorate_proto::auth::v1::CreateUserRequest) => change,
            r#update_user(quorate_proto::auth::v1::UpdateUserRequest) => change,
            r#delete_user(quorate_proto::auth::v1::DeleteUserRequest) => change,
            r#list_users(quorate_proto::auth::v1::ListUsersRequest) => read,
            r#create_token(quorate_proto::auth::v1::CreateTokenRequest) => change,
            r#revoke_token(quorate_proto::auth::v1::RevokeTokenRequest) => change,
            r#create_role(quorate_proto::auth::v1::CreateRoleRequest) => change,
            r#update_role(quorate_proto::auth::v1::UpdateRoleRequest) => change,
            r#delete_role(quorate_proto::auth::v1::DeleteRoleRequest) => change,
            r#list_roles(quorate_proto::auth::v1::ListRolesRequest) => read,
            r#create_namespace(quorate_proto::auth::v1::CreateNamespaceRequest) => change,
            r#update_namespace(quorate_proto::auth::v1::UpdateNamespaceRequest) => change,
            r#delete_namespace(quorate_proto::auth::v1::DeleteNamespaceRequest) => change,
            r#list_namespaces(quorate_proto::auth::v1::ListNamespacesRequest) => read,
            r#create_issuer(quorate_proto::auth::v1::CreateIssuerRequest) => change,
            r#update_issuer(quorate_proto::auth::v1::UpdateIssuerRequest) => change,
            r#delete_issuer(quorate_proto::auth::v1::DeleteIssuerRequest) => change,
            r#list_issuers(quorate_proto::auth::v1::ListIssuersRequest) => read,
            r#set_binding(quorate_proto::auth::v1::SetBindingRequest) => change,
            r#delete_binding(quorate_proto::auth::v1::DeleteBindingRequest) => change,
            r#list_bindings(quorate_proto::auth::v1::ListBindingsRequest) => read,
        $($own)* } $($rest)* }
    };
    (BatchService unary { $($own:tt)* } $($rest:tt)*) => {
        $crate::services::translate::implement! { BatchService unary {
        $($own)* } $($rest)* }
    };
    (ClusterService unary { $($own:tt)* } $($rest:tt)*) => {
        $crate::services::translate::implement! { ClusterService unary {
            r#list_members(quorate_proto::cluster::v1::ListMembersRequest) => read,
            r#add_member(quorate_proto::cluster::v1::AddMemberRequest) => change,
            r#remove_member(quorate_proto::cluster::v1::RemoveMemberRequest) => change,
            r#replace_member(quorate_proto::cluster::v1::ReplaceMemberRequest) => change,
            r#promote_member(quorate_proto::cluster::v1::PromoteMemberRequest) => change,
            r#set_priority(quorate_proto::cluster::v1::SetPriorityRequest) => change,
            r#forget_archive(quorate_proto::cluster::v1::ForgetArchiveRequest) => change,
            r#get_restore(quorate_proto::cluster::v1::GetRestoreRequest) => read,
            r#release_restore(quorate_proto::cluster::v1::ReleaseRestoreRequest) => change,
        $($own)* } $($rest)* }
    };
    (ConfigService unary { $($own:tt)* } $($rest:tt)*) => {
        $crate::services::translate::implement! { ConfigService unary {
            r#publish(quorate_proto::config::v1::PublishRequest) => change,
            r#rollback(quorate_proto::config::v1::RollbackRequest) => change,
            r#delete(quorate_proto::config::v1::DeleteRequest) => change,
            r#get(quorate_proto::config::v1::GetRequest) => read,
            r#history(quorate_proto::config::v1::HistoryRequest) => read,
            r#list(quorate_proto::config::v1::ListRequest) => read,
        $($own)* } $($rest)* }
    };
    (DiscoveryService unary { $($own:tt)* } $($rest:tt)*) => {
        $crate::services::translate::implement! { DiscoveryService unary {
            r#register(quorate_proto::discovery::v1::RegisterRequest) => change,
            r#deregister(quorate_proto::discovery::v1::DeregisterRequest) => change,
            r#set_instance_state(quorate_proto::discovery::v1::SetInstanceStateRequest) => change,
            r#set_instance_health(quorate_proto::discovery::v1::SetInstanceHealthRequest) => change,
            r#resolve(quorate_proto::discovery::v1::ResolveRequest) => read,
            r#list_services(quorate_proto::discovery::v1::ListServicesRequest) => read,
            r#list_maintenance(quorate_proto::discovery::v1::ListMaintenanceRequest) => read,
        $($own)* } $($rest)* }
    };
    (ElectionService unary { $($own:tt)* } $($rest:tt)*) => {
        $crate::services::translate::implement! { ElectionService unary {
            r#proclaim(quorate_proto::election::v1::ProclaimRequest) => change,
            r#leader(quorate_proto::election::v1::LeaderRequest) => read,
        $($own)* } $($rest)* }
    };
    (EventService unary { $($own:tt)* } $($rest:tt)*) => {
        $crate::services::translate::implement! { EventService unary {
            r#append(quorate_proto::event::v1::AppendRequest) => change,
            r#list_streams(quorate_proto::event::v1::ListStreamsRequest) => read,
            r#list_topics(quorate_proto::event::v1::ListTopicsRequest) => read,
            r#describe_stream(quorate_proto::event::v1::DescribeStreamRequest) => read,
            r#set_stream_limits(quorate_proto::event::v1::SetStreamLimitsRequest) => change,
            r#set_prefix_limits(quorate_proto::event::v1::SetPrefixLimitsRequest) => change,
            r#list_prefix_limits(quorate_proto::event::v1::ListPrefixLimitsRequest) => read,
            r#set_topic_defaults(quorate_proto::event::v1::SetTopicDefaultsRequest) => change,
            r#get_topic_defaults(quorate_proto::event::v1::GetTopicDefaultsRequest) => read,
            r#trim_stream(quorate_proto::event::v1::TrimStreamRequest) => change,
            r#delete_stream(quorate_proto::event::v1::DeleteStreamRequest) => change,
            r#redact_event(quorate_proto::event::v1::RedactEventRequest) => change,
            r#erase_stream(quorate_proto::event::v1::EraseStreamRequest) => change,
            r#describe_erasure(quorate_proto::event::v1::DescribeErasureRequest) => read,
        $($own)* } $($rest)* }
    };
    (GroupService unary { $($own:tt)* } $($rest:tt)*) => {
        $crate::services::translate::implement! { GroupService unary {
            r#create(quorate_proto::group::v1::CreateRequest) => change,
            r#describe(quorate_proto::group::v1::DescribeRequest) => read,
            r#update(quorate_proto::group::v1::UpdateRequest) => change,
            r#seek(quorate_proto::group::v1::SeekRequest) => change,
            r#delete(quorate_proto::group::v1::DeleteRequest) => change,
            r#list(quorate_proto::group::v1::ListRequest) => read,
            r#list_kafka(quorate_proto::group::v1::ListKafkaRequest) => read,
            r#describe_kafka(quorate_proto::group::v1::DescribeKafkaRequest) => read,
            r#settle(quorate_proto::group::v1::SettleRequest) => change,
            r#extend(quorate_proto::group::v1::ExtendRequest) => change,
            r#list_parked(quorate_proto::group::v1::ListParkedRequest) => read,
            r#settle_parked(quorate_proto::group::v1::SettleParkedRequest) => change,
        $($own)* } $($rest)* }
    };
    (KvService unary { $($own:tt)* } $($rest:tt)*) => {
        $crate::services::translate::implement! { KvService unary {
            r#put(quorate_proto::kv::v1::PutRequest) => change,
            r#compact(quorate_proto::kv::v1::CompactRequest) => change,
            r#set_retention(quorate_proto::kv::v1::SetRetentionRequest) => change,
            r#get_retention(quorate_proto::kv::v1::GetRetentionRequest) => read,
            r#set_write_limits(quorate_proto::kv::v1::SetWriteLimitsRequest) => change,
            r#get_write_limits(quorate_proto::kv::v1::GetWriteLimitsRequest) => read,
            r#skip_revisions(quorate_proto::kv::v1::SkipRevisionsRequest) => change,
        $($own)* } $($rest)* }
    };
    (LabService unary { $($own:tt)* } $($rest:tt)*) => {
        $crate::services::translate::implement! { LabService unary {
        $($own)* } $($rest)* }
    };
    (LockService unary { $($own:tt)* } $($rest:tt)*) => {
        $crate::services::translate::implement! { LockService unary {
            r#acquire(quorate_proto::lock::v1::AcquireRequest) => change,
            r#release(quorate_proto::lock::v1::ReleaseRequest) => change,
            r#break(quorate_proto::lock::v1::BreakRequest) => change,
            r#describe(quorate_proto::lock::v1::DescribeRequest) => read,
            r#list(quorate_proto::lock::v1::ListRequest) => read,
        $($own)* } $($rest)* }
    };
    (SessionService unary { $($own:tt)* } $($rest:tt)*) => {
        $crate::services::translate::implement! { SessionService unary {
            r#open_session(quorate_proto::session::v1::OpenSessionRequest) => change,
            r#close_session(quorate_proto::session::v1::CloseSessionRequest) => change,
            r#list(quorate_proto::session::v1::ListRequest) => read,
        $($own)* } $($rest)* }
    };
    (ShardService unary { $($own:tt)* } $($rest:tt)*) => {
        $crate::services::translate::implement! { ShardService unary {
            r#define(quorate_proto::shard::v1::DefineRequest) => change,
            r#delete(quorate_proto::shard::v1::DeleteRequest) => change,
            r#join(quorate_proto::shard::v1::JoinRequest) => change,
            r#report(quorate_proto::shard::v1::ReportRequest) => change,
            r#pin(quorate_proto::shard::v1::PinRequest) => change,
            r#describe(quorate_proto::shard::v1::DescribeRequest) => read,
            r#list(quorate_proto::shard::v1::ListRequest) => read,
        $($own)* } $($rest)* }
    };
    (SqlService unary { $($own:tt)* } $($rest:tt)*) => {
        $crate::services::translate::implement! { SqlService unary {
            r#list_definitions(quorate_proto::sql::v1::ListDefinitionsRequest) => read,
            r#list_queries(quorate_proto::sql::v1::ListQueriesRequest) => read,
            r#get_rows(quorate_proto::sql::v1::GetRowsRequest) => read,
        $($own)* } $($rest)* }
    };
    (TransactionService unary { $($own:tt)* } $($rest:tt)*) => {
        $crate::services::translate::implement! { TransactionService unary {
            r#commit(quorate_proto::transaction::v1::CommitRequest) => change,
            r#abort(quorate_proto::transaction::v1::AbortRequest) => change,
            r#resolve(quorate_proto::transaction::v1::ResolveRequest) => read,
            r#finish(quorate_proto::transaction::v1::FinishRequest) => change,
            r#report(quorate_proto::transaction::v1::ReportRequest) => change,
            r#list(quorate_proto::transaction::v1::ListRequest) => read,
            r#describe(quorate_proto::transaction::v1::DescribeRequest) => read,
            r#register_resource(quorate_proto::transaction::v1::RegisterResourceRequest) => change,
            r#delete_resource(quorate_proto::transaction::v1::DeleteResourceRequest) => change,
            r#list_resources(quorate_proto::transaction::v1::ListResourcesRequest) => read,
        $($own)* } $($rest)* }
    };
}
