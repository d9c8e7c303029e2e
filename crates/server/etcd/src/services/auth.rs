//! `etcdserverpb.Auth`: logins, and etcd's calls on Quorate's users and roles (decision 64).
//!
//! etcd's role `root` is Quorate's `admin`. The two names are swapped, so a script can also have an ordinary
//! role `admin`. A permission is a grant on a key or a prefix; grants of other kinds are neither shown nor
//! changed. No error here quotes a password.

use bytes::Bytes;
use tonic::{Request, Response, Status};

use crate::{
    status::{
        AUTH_FAILED, INVALID_MANAGEMENT, NO_USER, PERMISSION_NOT_GIVEN, PERMISSION_NOT_GRANTED,
        ROLE_EMPTY, status,
    },
    translator::{Translator, parts},
};
use quorate_api::Call;
use quorate_etcd_proto::{
    authpb::{Permission, permission::Type},
    etcdserverpb::{self as pb, auth_server::Auth},
};
use quorate_proto::{
    auth::v1::{
        Access, CreateRoleRequest, CreateUserRequest, DeleteRoleRequest, DeleteUserRequest, Grant,
        Kind, Mode, SetModeRequest, UpdateRoleRequest, UpdateUserRequest,
    },
    command::v1::{Reason, change_account::Change},
};
use quorate_types::KeyRange;

/// The role that allows everything: its name in etcd, and in Quorate.
const ROOT: &str = "root";
const ADMIN: &str = "admin";

/// As the end of a range, it means that there is none. As the start too, the range has all keys.
const ZERO: &[u8] = &[0];

type Header = Option<pb::ResponseHeader>;

impl Translator {
    async fn change(&self, change: Change, call: Call) -> Result<Header, Status> {
        self.change_with(change, None, call).await
    }

    async fn change_with(
        &self,
        change: Change,
        password: Option<&str>,
        call: Call,
    ) -> Result<Header, Status> {
        self.api.change_account(change, password, call).await.map_err(status)?;
        Ok(self.current_header())
    }
}

#[tonic::async_trait]
impl Auth for Translator {
    async fn auth_status(
        &self,
        request: Request<pb::AuthStatusRequest>,
    ) -> Result<Response<pb::AuthStatusResponse>, Status> {
        let (call, _) = parts(request);
        let (enabled, version) = self.api.enforcement(&call).await.map_err(status)?;
        let header = self.current_header();
        Ok(Response::new(pb::AuthStatusResponse { header, enabled, auth_revision: version.max(1) }))
    }

    async fn authenticate(
        &self,
        request: Request<pb::AuthenticateRequest>,
    ) -> Result<Response<pb::AuthenticateResponse>, Status> {
        let (call, request) = parts(request);
        let is_confidential = call.is_confidential();
        match self.api.log_in_with_password(&request.name, &request.password, call).await {
            Ok(token) => {
                Ok(Response::new(pb::AuthenticateResponse { header: self.current_header(), token }))
            }
            Err(refusal) if refusal.reason() != Reason::Unauthenticated => Err(status(refusal)),
            Err(refusal) if is_confidential => Err(AUTH_FAILED.with_message(&refusal.message)),
            // The user must learn that the secret is exposed, and few clients show trailers.
            Err(refusal) => Err(Status::failed_precondition(refusal.message)),
        }
    }

    async fn auth_enable(
        &self,
        request: Request<pb::AuthEnableRequest>,
    ) -> Result<Response<pb::AuthEnableResponse>, Status> {
        let header = self.change(set_mode(Mode::Enforce), parts(request).0).await?;
        Ok(Response::new(pb::AuthEnableResponse { header }))
    }

    async fn auth_disable(
        &self,
        request: Request<pb::AuthDisableRequest>,
    ) -> Result<Response<pb::AuthDisableResponse>, Status> {
        let header = self.change(set_mode(Mode::Off), parts(request).0).await?;
        Ok(Response::new(pb::AuthDisableResponse { header }))
    }

    async fn user_add(
        &self,
        request: Request<pb::AuthUserAddRequest>,
    ) -> Result<Response<pb::AuthUserAddResponse>, Status> {
        let (call, pb::AuthUserAddRequest { name, password, options, hashed_password }) =
            parts(request);
        if name.is_empty() {
            return Err(NO_USER.into());
        }
        let has_none = options.is_some_and(|options| options.no_password);
        let password = chosen(&password, &hashed_password)?;
        let password = if has_none { None } else { password };
        let create = CreateUserRequest { name, ..Default::default() };
        let header = self.change_with(Change::CreateUser(create), password, call).await?;
        Ok(Response::new(pb::AuthUserAddResponse { header }))
    }

    async fn user_get(
        &self,
        request: Request<pb::AuthUserGetRequest>,
    ) -> Result<Response<pb::AuthUserGetResponse>, Status> {
        let (call, request) = parts(request);
        let roles = swap_all(self.api.roles_of(&request.name, &call).await.map_err(status)?);
        Ok(Response::new(pb::AuthUserGetResponse { header: self.current_header(), roles }))
    }

    async fn user_list(
        &self,
        request: Request<pb::AuthUserListRequest>,
    ) -> Result<Response<pb::AuthUserListResponse>, Status> {
        let users = self.api.user_names(&parts(request).0).await.map_err(status)?;
        Ok(Response::new(pb::AuthUserListResponse { header: self.current_header(), users }))
    }

    async fn user_delete(
        &self,
        request: Request<pb::AuthUserDeleteRequest>,
    ) -> Result<Response<pb::AuthUserDeleteResponse>, Status> {
        let (call, pb::AuthUserDeleteRequest { name }) = parts(request);
        let delete = DeleteUserRequest { name, ..Default::default() };
        let header = self.change(Change::DeleteUser(delete), call).await?;
        Ok(Response::new(pb::AuthUserDeleteResponse { header }))
    }

    async fn user_change_password(
        &self,
        request: Request<pb::AuthUserChangePasswordRequest>,
    ) -> Result<Response<pb::AuthUserChangePasswordResponse>, Status> {
        let (call, pb::AuthUserChangePasswordRequest { name, password, hashed_password }) =
            parts(request);
        let password = chosen(&password, &hashed_password)?;
        let update =
            UpdateUserRequest { name, remove_password: password.is_none(), ..Default::default() };
        let header = self.change_with(Change::UpdateUser(update), password, call).await?;
        Ok(Response::new(pb::AuthUserChangePasswordResponse { header }))
    }

    async fn user_grant_role(
        &self,
        request: Request<pb::AuthUserGrantRoleRequest>,
    ) -> Result<Response<pb::AuthUserGrantRoleResponse>, Status> {
        let (call, pb::AuthUserGrantRoleRequest { user: name, role }) = parts(request);
        let update = UpdateUserRequest { name, add_roles: vec![swap(role)], ..Default::default() };
        let header = self.change(Change::UpdateUser(update), call).await?;
        Ok(Response::new(pb::AuthUserGrantRoleResponse { header }))
    }

    async fn user_revoke_role(
        &self,
        request: Request<pb::AuthUserRevokeRoleRequest>,
    ) -> Result<Response<pb::AuthUserRevokeRoleResponse>, Status> {
        let (call, pb::AuthUserRevokeRoleRequest { name, role }) = parts(request);
        let update =
            UpdateUserRequest { name, remove_roles: vec![swap(role)], ..Default::default() };
        let header = self.change(Change::UpdateUser(update), call).await?;
        Ok(Response::new(pb::AuthUserRevokeRoleResponse { header }))
    }

    async fn role_add(
        &self,
        request: Request<pb::AuthRoleAddRequest>,
    ) -> Result<Response<pb::AuthRoleAddResponse>, Status> {
        let (call, pb::AuthRoleAddRequest { name }) = parts(request);
        if name.is_empty() {
            return Err(ROLE_EMPTY.into());
        }
        let header = self.change(create_role(name), call).await?;
        Ok(Response::new(pb::AuthRoleAddResponse { header }))
    }

    async fn role_get(
        &self,
        request: Request<pb::AuthRoleGetRequest>,
    ) -> Result<Response<pb::AuthRoleGetResponse>, Status> {
        let (call, request) = parts(request);
        let role = self.api.role(&swap(request.role), &call).await.map_err(status)?;
        let perm = if role.name == ADMIN {
            vec![Permission {
                perm_type: Type::Readwrite.into(),
                key: Bytes::new(),
                range_end: ZERO.into(),
            }]
        } else {
            permissions(role.grants)
        };
        Ok(Response::new(pb::AuthRoleGetResponse { header: self.current_header(), perm }))
    }

    async fn role_list(
        &self,
        request: Request<pb::AuthRoleListRequest>,
    ) -> Result<Response<pb::AuthRoleListResponse>, Status> {
        let roles = swap_all(self.api.role_names(&parts(request).0).await.map_err(status)?);
        Ok(Response::new(pb::AuthRoleListResponse { header: self.current_header(), roles }))
    }

    async fn role_delete(
        &self,
        request: Request<pb::AuthRoleDeleteRequest>,
    ) -> Result<Response<pb::AuthRoleDeleteResponse>, Status> {
        let (call, request) = parts(request);
        let delete = DeleteRoleRequest { name: changeable(request.role)?, ..Default::default() };
        let header = self.change(Change::DeleteRole(delete), call).await?;
        Ok(Response::new(pb::AuthRoleDeleteResponse { header }))
    }

    async fn role_grant_permission(
        &self,
        request: Request<pb::AuthRoleGrantPermissionRequest>,
    ) -> Result<Response<pb::AuthRoleGrantPermissionResponse>, Status> {
        let (call, pb::AuthRoleGrantPermissionRequest { name, perm }) = parts(request);
        let perm = perm.ok_or(PERMISSION_NOT_GIVEN)?;
        let given: &[Access] = match Type::try_from(perm.perm_type) {
            Ok(Type::Read) => &[Access::Read],
            Ok(Type::Write) => &[Access::Write],
            Ok(Type::Readwrite) => &[Access::Read, Access::Write],
            Err(_) => return Err(PERMISSION_NOT_GIVEN.into()),
        };
        // The root role has every permission already.
        let change = if name == ROOT {
            create_role(name)
        } else {
            set_access(swap(name), &names(&perm.key, &perm.range_end)?, given)
        };
        let header = self.change(change, call).await?;
        Ok(Response::new(pb::AuthRoleGrantPermissionResponse { header }))
    }

    async fn role_revoke_permission(
        &self,
        request: Request<pb::AuthRoleRevokePermissionRequest>,
    ) -> Result<Response<pb::AuthRoleRevokePermissionResponse>, Status> {
        let (call, pb::AuthRoleRevokePermissionRequest { role, key, range_end }) = parts(request);
        let names = names(&key, &range_end).map_err(|_| PERMISSION_NOT_GRANTED)?;
        let header = self.change(set_access(changeable(role)?, &names, &[]), call).await?;
        Ok(Response::new(pb::AuthRoleRevokePermissionResponse { header }))
    }
}

/// The name of a role in the other API.
fn swap(role: String) -> String {
    match &*role {
        ROOT => ADMIN.to_owned(),
        ADMIN => ROOT.to_owned(),
        _ => role,
    }
}

fn swap_all(roles: Vec<String>) -> Vec<String> {
    let mut roles = Vec::from_iter(roles.into_iter().map(swap));
    roles.sort();
    roles
}

/// Quorate's name of a role, unless that is built in.
fn changeable(role: String) -> Result<String, Status> {
    if role == ROOT {
        return Err(INVALID_MANAGEMENT.with_message("the role \"root\" is built in"));
    }
    Ok(swap(role))
}

/// The password of a request. An empty one is none: clients do not log in with it.
fn chosen<'a>(password: &'a str, hashed: &str) -> Result<Option<&'a str>, Status> {
    if !hashed.is_empty() {
        let message = "this is Quorate, which accepts no `hashedPassword`: send `password` instead";
        return Err(Status::invalid_argument(message));
    }
    Ok(Some(password).filter(|password| !password.is_empty()))
}

fn set_mode(mode: Mode) -> Change {
    Change::SetMode(SetModeRequest { mode: mode.into(), ..Default::default() })
}

fn create_role(name: String) -> Change {
    Change::CreateRole(CreateRoleRequest { name: swap(name), ..Default::default() })
}

/// Replaces a role's accesses to the key or prefix of `names`.
fn set_access(name: String, names: &Grant, given: &[Access]) -> Change {
    let grants = Access::ALL.map(|access| Grant { access: access.into(), ..names.clone() });
    let (add_grants, remove_grants) =
        grants.into_iter().partition(|grant| given.contains(&grant.access()));
    Change::UpdateRole(UpdateRoleRequest { name, add_grants, remove_grants, ..Default::default() })
}

/// A grant on the key or the prefix that a range is.
fn names(key: &Bytes, range_end: &Bytes) -> Result<Grant, Status> {
    let range = KeyRange::from_wire(key, range_end);
    if *range_end == ZERO && (key.is_empty() || *key == ZERO) {
        Ok(Grant::on_prefix(Access::Read, Kind::Key, ""))
    } else if key.is_empty() || range.is_empty() {
        Err(INVALID_MANAGEMENT.with_message("the range has no keys"))
    } else if range == KeyRange::single(key) {
        Ok(Grant::exact(Access::Read, Kind::Key, key))
    } else if range == KeyRange::prefix(key) {
        Ok(Grant::on_prefix(Access::Read, Kind::Key, key))
    } else {
        Err(Status::invalid_argument(
            "this is Quorate, whose permissions cover one key or a prefix, and no other range: \
             grant a key, or use --prefix",
        ))
    }
}

/// The grants on keys among those of a role, which are ordered by their names.
fn permissions(mut grants: Vec<Grant>) -> Vec<Permission> {
    grants.retain(|grant| grant.kind() == Kind::Key);
    let permission = |same: &[Grant]| {
        let perm_type = match same {
            [only] if only.access() == Access::Read => Type::Read,
            [only] if only.access() == Access::Write => Type::Write,
            _ => Type::Readwrite,
        };
        let (key, range_end) = match &same[0] {
            Grant { name, prefix: false, .. } => (name.clone(), Bytes::new()),
            Grant { name, .. } if name.is_empty() => (ZERO.into(), ZERO.into()),
            Grant { name, .. } => KeyRange::prefix(name).into_wire(),
        };
        Permission { perm_type: perm_type.into(), key, range_end }
    };
    grants.chunk_by(|a, b| (&a.name, a.prefix) == (&b.name, b.prefix)).map(permission).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_key_or_a_prefix_is_granted_and_it_is_shown_as_it_was_given() {
        let bytes = Bytes::from_static;
        let granted: [(&[u8], &[u8]); 5] =
            [(b"a", b""), (b"/p/", b"/p0"), (b"\0", b"\0"), (b"a\xff", b"b"), (b"\xff", b"\0")];
        for (key, end) in granted {
            let shown = permissions(vec![names(&bytes(key), &bytes(end)).unwrap()]).remove(0);
            assert_eq!((&*shown.key, &*shown.range_end), (key, end));
        }
        let refused: [(&[u8], &[u8]); 5] =
            [(b"a", b"c"), (b"a", b"\0"), (b"b", b"a"), (b"", b""), (b"", b"b")];
        for (key, end) in refused {
            assert!(names(&bytes(key), &bytes(end)).is_err(), "{key:?} {end:?}");
        }
    }
}
