//! `quorate.auth.v1.AuthService`: users, roles, tokens and namespaces.

use super::translate::service;
use quorate_proto::auth::v1::{self as pb, auth_service_server::AuthService};

service! {
    AuthService
    unary {
        init(pb::InitRequest) => change,
        set_mode(pb::SetModeRequest) => change,
        status(pb::StatusRequest) => read,
        can(pb::CanRequest) => read,
        create_user(pb::CreateUserRequest) => change,
        update_user(pb::UpdateUserRequest) => change,
        delete_user(pb::DeleteUserRequest) => change,
        list_users(pb::ListUsersRequest) => read,
        create_token(pb::CreateTokenRequest) => change,
        revoke_token(pb::RevokeTokenRequest) => change,
        create_role(pb::CreateRoleRequest) => change,
        update_role(pb::UpdateRoleRequest) => change,
        delete_role(pb::DeleteRoleRequest) => change,
        list_roles(pb::ListRolesRequest) => read,
        create_namespace(pb::CreateNamespaceRequest) => change,
        update_namespace(pb::UpdateNamespaceRequest) => change,
        delete_namespace(pb::DeleteNamespaceRequest) => change,
        list_namespaces(pb::ListNamespacesRequest) => read,
    }
    watches {}
}
