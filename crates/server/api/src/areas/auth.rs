//! Users, roles, namespaces and issuers: their reads. Their changes are ordinary commands.

use std::sync::Arc;

use crate::{
    auth::jwt::{precheck::prepare, refresh::KeySource},
    call::Call,
    node::Api,
    read::Read,
};
use quorate_proto::{
    auth::v1::{
        CanRequest, CanResponse, ListBindingsRequest, ListBindingsResponse, ListIssuersRequest,
        ListIssuersResponse, ListNamespacesRequest, ListNamespacesResponse, ListRolesRequest,
        ListRolesResponse, ListUsersRequest, ListUsersResponse, StatusRequest, StatusResponse,
    },
    command::v1::{Refusal, command::Op, outcome},
};
use quorate_replica::to_refusal;
use quorate_state_machine::{Rights, View};

impl Api {
    /// Keeps the keys of issuers current, until the future is dropped.
    pub async fn refresh_keys(self: Arc<Self>, source: Arc<dyn KeySource>) {
        self.auth.jwts.refreshes.run(&self.node, source).await;
    }

    pub(crate) async fn propose_issuer(
        &self,
        mut op: Op,
        rights: &Arc<Rights>,
        call: &Call,
    ) -> Result<outcome::Result, Refusal> {
        prepare(&mut op)?;
        self.propose_allowed(op, rights, call).await
    }
}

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

impl Read for ListIssuersRequest {
    fn run(&self, view: &View) -> Result<ListIssuersResponse, Refusal> {
        view.issuers(self).map_err(to_refusal)
    }
}

impl Read for ListBindingsRequest {
    fn run(&self, view: &View) -> Result<ListBindingsResponse, Refusal> {
        view.bindings(self).map_err(to_refusal)
    }
}
