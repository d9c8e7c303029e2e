//! Users, roles, tokens, issuers and namespaces.

use crate::{Client, Error};
use quorate_proto::auth::v1 as pb;

/// The permissions of a cluster.
///
/// Except for [`Auth::init`] and [`Auth::status`], each call fails with FAILED_PRECONDITION before
/// `init`, and afterwards [is denied](Error::is_denied) unless the caller manages what it names.
/// Reads are cancel-safe. Changes are not: if dropped, one may or may not take effect, but never
/// twice.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), quorate_client::Error> {
/// # let cluster = quorate::testing::Cluster::builder(1).auth().start().await;
/// # let admin = cluster.client();
/// # let endpoints = cluster.endpoints();
/// use quorate_client::pb::auth::v1::{CreateNamespaceRequest, CreateTokenRequest, CreateUserRequest};
/// use quorate_client::{Client, Token};
///
/// let auth = admin.auth();
/// let token = Token::generate();
/// let name = "shop".to_owned();
/// auth.create_namespace(CreateNamespaceRequest { name, ..Default::default() }).await?;
/// let name = "shop/web".to_owned();
/// let roles = vec!["shop/writer".to_owned()];
/// auth.create_user(CreateUserRequest { name, roles, ..Default::default() }).await?;
/// let user = "shop/web".to_owned();
/// let secret = Some(token.secret());
/// auth.create_token(CreateTokenRequest { user, secret, ..Default::default() }).await?;
///
/// let web = Client::builder().endpoints(endpoints).token(token).build()?;
/// web.kv().set("shop/greeting", "hello").await?;
/// assert!(web.kv().get("bank/balance").await.is_err_and(|error| error.is_denied()));
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Auth {
    client: Client,
}

impl Client {
    /// Users, roles, tokens, issuers and namespaces.
    #[must_use]
    pub fn auth(&self) -> Auth {
        Auth { client: self.clone() }
    }
}

impl Auth {
    /// Creates the user `admin` with a first token. Repeating it with that token is harmless.
    ///
    /// # Errors
    /// ALREADY_EXISTS if the cluster has users.
    pub async fn init(&self, request: pb::InitRequest) -> Result<pb::InitResponse, Error> {
        self.client.call(request).await
    }

    /// Returns the mode and the caller's user. Needs no credential.
    ///
    /// # Errors
    /// UNAVAILABLE or DEADLINE_EXCEEDED if no node could respond.
    pub async fn status(&self, request: pb::StatusRequest) -> Result<pb::StatusResponse, Error> {
        self.client.call(request).await
    }

    /// Returns whether a user's grants allow an access, and which grant does.
    ///
    /// # Errors
    /// NOT_FOUND if there is no such user.
    pub async fn can(&self, request: pb::CanRequest) -> Result<pb::CanResponse, Error> {
        self.client.call(request).await
    }

    /// Returns one page of the users that the caller manages.
    ///
    /// # Errors
    /// As [`Auth::status`].
    pub async fn list_users(
        &self,
        request: pb::ListUsersRequest,
    ) -> Result<pb::ListUsersResponse, Error> {
        self.client.call(request).await
    }

    /// Returns one page of the roles that the caller manages.
    ///
    /// # Errors
    /// As [`Auth::status`].
    pub async fn list_roles(
        &self,
        request: pb::ListRolesRequest,
    ) -> Result<pb::ListRolesResponse, Error> {
        self.client.call(request).await
    }

    /// Returns one page of the caller's namespaces, with their usage.
    ///
    /// # Errors
    /// As [`Auth::status`].
    pub async fn list_namespaces(
        &self,
        request: pb::ListNamespacesRequest,
    ) -> Result<pb::ListNamespacesResponse, Error> {
        self.client.call(request).await
    }

    /// Sets whether grants are enforced.
    ///
    /// # Errors
    /// PERMISSION_DENIED unless the caller is an administrator.
    pub async fn set_mode(
        &self,
        request: pb::SetModeRequest,
    ) -> Result<pb::SetModeResponse, Error> {
        self.client.call(request).await
    }

    /// Creates a user.
    ///
    /// # Errors
    /// ALREADY_EXISTS if the name or an identity is in use; NOT_FOUND for an unknown role.
    pub async fn create_user(
        &self,
        request: pb::CreateUserRequest,
    ) -> Result<pb::CreateUserResponse, Error> {
        self.client.call(request).await
    }

    /// Changes a user's roles and identities.
    ///
    /// # Errors
    /// NOT_FOUND; FAILED_PRECONDITION if no administrator would remain.
    pub async fn update_user(
        &self,
        request: pb::UpdateUserRequest,
    ) -> Result<pb::UpdateUserResponse, Error> {
        self.client.call(request).await
    }

    /// Deletes a user with its credentials.
    ///
    /// # Errors
    /// As [`Auth::update_user`].
    pub async fn delete_user(
        &self,
        request: pb::DeleteUserRequest,
    ) -> Result<pb::DeleteUserResponse, Error> {
        self.client.call(request).await
    }

    /// Adds a token to a user. Send its [`Token::secret`](crate::Token::secret).
    ///
    /// # Errors
    /// NOT_FOUND if there is no such user.
    pub async fn create_token(
        &self,
        request: pb::CreateTokenRequest,
    ) -> Result<pb::CreateTokenResponse, Error> {
        self.client.call(request).await
    }

    /// Removes a token, and ends its streams and waiting calls.
    ///
    /// # Errors
    /// As [`Auth::update_user`].
    pub async fn revoke_token(
        &self,
        request: pb::RevokeTokenRequest,
    ) -> Result<pb::RevokeTokenResponse, Error> {
        self.client.call(request).await
    }

    /// Creates a role.
    ///
    /// # Errors
    /// ALREADY_EXISTS if the name is in use.
    pub async fn create_role(
        &self,
        request: pb::CreateRoleRequest,
    ) -> Result<pb::CreateRoleResponse, Error> {
        self.client.call(request).await
    }

    /// Changes a role's grants.
    ///
    /// # Errors
    /// NOT_FOUND if there is no such role, or it lacks a grant to remove.
    pub async fn update_role(
        &self,
        request: pb::UpdateRoleRequest,
    ) -> Result<pb::UpdateRoleResponse, Error> {
        self.client.call(request).await
    }

    /// Deletes a role.
    ///
    /// # Errors
    /// NOT_FOUND; FAILED_PRECONDITION while a user has it.
    pub async fn delete_role(
        &self,
        request: pb::DeleteRoleRequest,
    ) -> Result<pb::DeleteRoleResponse, Error> {
        self.client.call(request).await
    }

    /// Creates a namespace with its roles `reader`, `writer` and `admin`.
    ///
    /// # Errors
    /// ALREADY_EXISTS if the name is in use.
    pub async fn create_namespace(
        &self,
        request: pb::CreateNamespaceRequest,
    ) -> Result<pb::CreateNamespaceResponse, Error> {
        self.client.call(request).await
    }

    /// Changes a namespace's quotas.
    ///
    /// # Errors
    /// NOT_FOUND if there is no such namespace.
    pub async fn update_namespace(
        &self,
        request: pb::UpdateNamespaceRequest,
    ) -> Result<pb::UpdateNamespaceResponse, Error> {
        self.client.call(request).await
    }

    /// Deletes a namespace with its roles.
    ///
    /// # Errors
    /// NOT_FOUND; FAILED_PRECONDITION while it has data, sessions or users.
    pub async fn delete_namespace(
        &self,
        request: pb::DeleteNamespaceRequest,
    ) -> Result<pb::DeleteNamespaceResponse, Error> {
        self.client.call(request).await
    }

    /// Registers an issuer of JWTs. It does not wait for the issuer's keys.
    ///
    /// # Errors
    /// ALREADY_EXISTS if the name or the URL is in use.
    pub async fn create_issuer(
        &self,
        request: pb::CreateIssuerRequest,
    ) -> Result<pb::CreateIssuerResponse, Error> {
        self.client.call(request).await
    }

    /// Changes an issuer, and has its keys fetched again.
    ///
    /// # Errors
    /// NOT_FOUND if there is no such issuer.
    pub async fn update_issuer(
        &self,
        request: pb::UpdateIssuerRequest,
    ) -> Result<pb::UpdateIssuerResponse, Error> {
        self.client.call(request).await
    }

    /// Deletes an issuer with its bindings, and ends the streams and waiting calls of its tokens.
    ///
    /// # Errors
    /// As [`Auth::update_issuer`].
    pub async fn delete_issuer(
        &self,
        request: pb::DeleteIssuerRequest,
    ) -> Result<pb::DeleteIssuerResponse, Error> {
        self.client.call(request).await
    }

    /// Returns one page of the issuers, with their keys.
    ///
    /// # Errors
    /// As [`Auth::set_mode`].
    pub async fn list_issuers(
        &self,
        request: pb::ListIssuersRequest,
    ) -> Result<pb::ListIssuersResponse, Error> {
        self.client.call(request).await
    }

    /// Binds subjects or a group of an issuer to a user or to roles, in place of an earlier binding.
    ///
    /// # Errors
    /// NOT_FOUND for an unknown issuer, user or role.
    pub async fn set_binding(
        &self,
        request: pb::SetBindingRequest,
    ) -> Result<pb::SetBindingResponse, Error> {
        self.client.call(request).await
    }

    /// Deletes a binding, and ends the streams and waiting calls that needed it.
    ///
    /// # Errors
    /// NOT_FOUND if there is no such binding.
    pub async fn delete_binding(
        &self,
        request: pb::DeleteBindingRequest,
    ) -> Result<pb::DeleteBindingResponse, Error> {
        self.client.call(request).await
    }

    /// Returns one page of the bindings of an issuer.
    ///
    /// # Errors
    /// As [`Auth::update_issuer`].
    pub async fn list_bindings(
        &self,
        request: pb::ListBindingsRequest,
    ) -> Result<pb::ListBindingsResponse, Error> {
        self.client.call(request).await
    }
}
