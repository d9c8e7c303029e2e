//! `quorate.auth.v1.AuthService`: users, roles, tokens and namespaces.

use super::translate::service;
use quorate_proto::auth::v1::auth_service_server::AuthService;

service! {
    AuthService
    unary {}
    watches {}
}
