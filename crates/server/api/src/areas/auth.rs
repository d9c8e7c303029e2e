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
        ListRolesResponse, ListUsersRequest, ListUsersResponse, Role, StatusRequest,
        StatusResponse,
    },
    command::v1::{Refusal, command::Op, outcome},
};
use quorate_replica::to_refusal;
use quorate_state_machine::{Requirement, Rights, View};

impl Api {
    /// Keeps the keys of issuers current, until the future is dropped.
    pub async fn refresh_keys(self: Arc<Self>, source: Arc<dyn KeySource>) {
        self.auth.jwts.refreshes.run(&self.node, source).await;
    }

    /// The roles of the caller's own user, or of one that it manages.
    ///
    /// # Errors
    /// A denial, `AUTH_OBJECT_NOT_FOUND` or `NO_QUORUM`.
    pub async fn roles_of(&self, user: &str, call: &Call) -> Result<Vec<String>, Refusal> {
        let name = user.to_owned();
        let read = move |view: &View| view.roles_of(&name).map_err(to_refusal);
        self.read_accounts(Requirement::SelfOrManager(user), call, read).await
    }

    /// A role that the caller has or manages.
    ///
    /// # Errors
    /// As [`Api::roles_of`].
    pub async fn role(&self, role: &str, call: &Call) -> Result<Role, Refusal> {
        let name = role.to_owned();
        let read = move |view: &View| view.role(&name).map_err(to_refusal);
        self.read_accounts(Requirement::MemberOrManager(role), call, read).await
    }

    /// The names of the users that the caller manages.
    ///
    /// # Errors
    /// A denial if it can manage none, or `NO_QUORUM`.
    pub async fn user_names(&self, call: &Call) -> Result<Vec<String>, Refusal> {
        let read = |view: &View| view.user_names().map_err(to_refusal);
        self.read_accounts(Requirement::AnyManager, call, read).await
    }

    /// The names of the roles that the caller manages.
    ///
    /// # Errors
    /// As [`Api::user_names`].
    pub async fn role_names(&self, call: &Call) -> Result<Vec<String>, Refusal> {
        let read = |view: &View| view.role_names().map_err(to_refusal);
        self.read_accounts(Requirement::AnyManager, call, read).await
    }

    /// A read for etcd's API, which also works before the first administrator.
    async fn read_accounts<T: Send + 'static>(
        &self,
        requirement: Requirement<'_>,
        call: &Call,
        read: impl Fn(&View) -> Result<T, Refusal> + Send + Sync + 'static,
    ) -> Result<T, Refusal> {
        self.barrier(call.deadline).await?;
        let required = vec![Requirement::UnlessOpen, Requirement::AnyMode, requirement];
        self.scan_as(call, &required, read).await
    }

    pub(crate) async fn propose_issuer(
        &self,
        mut op: Op,
        rights: &Arc<Rights>,
        call: &Call,
    ) -> Result<outcome::Result, Refusal> {
        prepare(&mut op)?;
        self.propose_allowed(Box::new(op), rights, call).await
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

    fn complete(response: &mut ListNamespacesResponse, api: &Api) {
        api.node.mark_full(&mut response.namespaces);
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
