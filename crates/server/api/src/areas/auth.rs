//! Users, roles and namespaces: their reads. Their changes are ordinary commands.

use crate::read::Read;
use quorate_proto::{
    auth::v1::{
        CanRequest, CanResponse, ListNamespacesRequest, ListNamespacesResponse, ListRolesRequest,
        ListRolesResponse, ListUsersRequest, ListUsersResponse, StatusRequest, StatusResponse,
    },
    command::v1::Refusal,
};
use quorate_replica::to_refusal;
use quorate_state_machine::View;

impl Read for StatusRequest {
    fn is_short(&self) -> bool {
        true
    }

    fn run(&self, view: &View) -> Result<StatusResponse, Refusal> {
        view.auth_status().map_err(to_refusal)
    }
}

impl Read for CanRequest {
    fn run(&self, view: &View) -> Result<CanResponse, Refusal> {
        view.can(self).map_err(to_refusal)
    }
}

impl Read for ListUsersRequest {
    fn run(&self, view: &View) -> Result<ListUsersResponse, Refusal> {
        view.users(self).map_err(to_refusal)
    }
}

impl Read for ListRolesRequest {
    fn run(&self, view: &View) -> Result<ListRolesResponse, Refusal> {
        view.roles(self).map_err(to_refusal)
    }
}

impl Read for ListNamespacesRequest {
    fn run(&self, view: &View) -> Result<ListNamespacesResponse, Refusal> {
        view.namespaces(self).map_err(to_refusal)
    }
}
