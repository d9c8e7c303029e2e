//! Reads of users, roles, namespaces and issuers. None of them returns a secret.

use prost::Message;

use crate::{
    auth::{
        admin::{check_name, not_found},
        roles::check_wanted,
    },
    core::{
        Error, Fields, Key, Names, RequiredAccess, Rights, Table, View, decode, invalid,
        miscounted,
        rows::page::{page_size, page_start},
        tenant::{
            rows::{NamespaceRow, UserRow, common_names_id, load_role},
            subject::{IssuerRow, bindings_key, issuer_key},
        },
        text,
    },
};
use quorate_proto::auth::v1::{
    Access, CanRequest, CanResponse, Grant, Kind, ListBindingsRequest, ListBindingsResponse,
    ListIssuersRequest, ListIssuersResponse, ListNamespacesRequest, ListNamespacesResponse,
    ListRolesRequest, ListRolesResponse, ListUsersRequest, ListUsersResponse, Mode, Namespace,
    Role, StatusResponse, Subject, User,
};
use quorate_store::{Row, StoreError};
use quorate_types::LogTime;

/// A page ends after this many bytes.
const PAGE_BYTES_MAX: usize = 1 << 20;

impl View {
    /// `auth.v1.AuthService/Status`.
    pub fn auth_status(&self) -> Result<StatusResponse, StoreError> {
        let head = self.head()?;
        let known = self.viewer().filter(|rights| rights.authenticate(head.time).is_ok());
        let subject = known.and_then(Rights::verified_jwt).map(|jwt| Subject {
            issuer: jwt.issuer.clone(),
            subject: jwt.subject.clone(),
            expire_time: Some(LogTime::from_millis(jwt.expires_ms).to_timestamp()),
        });
        let home = known.and_then(|rights| rights.home());
        Ok(StatusResponse {
            initialized: head.auth.version != 0,
            mode: head.auth.mode.max(Mode::Off).into(),
            user: known.map(|rights| self.user_of(rights)).transpose()?.flatten(),
            subject,
            namespace: home.map(|home| home.name.clone()).unwrap_or_default(),
            common_names: known.is_some() && common_names_id(self.reader().as_ref())?.is_some(),
        })
    }

    /// The user of some rights. A JWT does not see the credentials of the user that it is bound to.
    fn user_of(&self, rights: &Rights) -> Result<Option<User>, StoreError> {
        if let Some(subject) = &rights.subject {
            let name = rights.user().to_owned();
            let roles = subject.roles.clone();
            return Ok(Some(User { name, roles, ..User::default() }));
        }
        let user = UserRow::load(self.reader().as_ref(), rights.actor().user_id)?;
        Ok(user.map(|user| user.describe(rights.time_offset)))
    }

    /// `auth.v1.AuthService/Can`.
    ///
    /// # Errors
    /// If the store cannot be read, or the refusal of a malformed request or an
    /// unknown user.
    pub fn can(&self, request: &CanRequest) -> Result<CanResponse, Error> {
        let Some(grant) = &request.wanted else {
            return Err(invalid("`wanted` is missing").into());
        };
        check_wanted(grant)?;
        let name = &request.user;
        let rights = match self.viewer().filter(|own| name.is_empty() || own.user() == name) {
            Some(own) => own.clone(),
            None => self.rights_of_user(name)?,
        };
        let user = self.user_of(&rights)?.ok_or_else(|| not_found("user", name))?;
        let wanted = RequiredAccess::of(grant);
        let allowed = rights.allows(&wanted);
        let gives = |grant: &Grant| {
            let mut rights = Rights::default();
            rights.grant(core::slice::from_ref(grant));
            rights.allows(&wanted)
        };
        for role in user.roles {
            let grants = load_role(self.reader().as_ref(), &role)?.unwrap_or_default().grants;
            if let Some(grant) = grants.into_iter().find(gives) {
                return Ok(CanResponse { allowed, role, grant: Some(grant) });
            }
        }
        Ok(CanResponse { allowed, ..CanResponse::default() })
    }

    /// `auth.v1.AuthService/ListUsers`.
    pub fn users(&self, request: &ListUsersRequest) -> Result<ListUsersResponse, StoreError> {
        let offset = self.head()?.time_offset;
        let rows = self.managed(Table::UserName, &request.prefix, &request.page_token);
        let (users, next_page_token) = page(rows, request.page_size, |(_, id)| {
            let user = UserRow::load(self.reader().as_ref(), Fields::of_value(&id).u64()?)?;
            Ok(user.ok_or_else(|| miscounted("users"))?.describe(offset))
        })?;
        Ok(ListUsersResponse { users, next_page_token })
    }

    /// `auth.v1.AuthService/ListRoles`.
    pub fn roles(&self, request: &ListRolesRequest) -> Result<ListRolesResponse, StoreError> {
        let rows = self.managed(Table::Role, &request.prefix, &request.page_token);
        let (roles, next_page_token) = page(rows, request.page_size, |(_, role)| decode(role))?;
        Ok(ListRolesResponse { roles, next_page_token })
    }

    /// The roles of one user.
    ///
    /// # Errors
    /// If the store cannot be read, or the refusal of an unknown user.
    pub fn roles_of(&self, user: &str) -> Result<Vec<String>, Error> {
        check_name("user", user)?;
        let row = UserRow::named(self.reader().as_ref(), user)?;
        Ok(row.ok_or_else(|| not_found("user", user))?.roles)
    }

    /// One role.
    ///
    /// # Errors
    /// If the store cannot be read, or the refusal of an unknown role.
    pub fn role(&self, name: &str) -> Result<Role, Error> {
        check_name("role", name)?;
        Ok(load_role(self.reader().as_ref(), name)?.ok_or_else(|| not_found("role", name))?)
    }

    /// The names of all users that the viewer manages.
    pub fn user_names(&self) -> Result<Vec<String>, StoreError> {
        self.managed_names(Table::UserName)
    }

    /// The names of all roles that the viewer manages.
    pub fn role_names(&self) -> Result<Vec<String>, StoreError> {
        self.managed_names(Table::Role)
    }

    fn managed_names(&self, table: Table) -> Result<Vec<String>, StoreError> {
        self.managed(table, "", "").map(|row| text(Fields::of_key(&row?.0).rest())).collect()
    }

    /// `auth.v1.AuthService/ListNamespaces`.
    pub fn namespaces(
        &self,
        request: &ListNamespacesRequest,
    ) -> Result<ListNamespacesResponse, StoreError> {
        let key = |name: &str| Key::of(Table::Namespace).raw(name.as_bytes());
        let range = key(&request.prefix).prefix();
        let start = page_start(range.start, &key(&request.page_token));
        let is_visible = |name: &[u8]| {
            let prefix = [name, b"/"].concat();
            let managed = RequiredAccess::new(Access::Admin, Kind::Cluster, Names::prefix(&prefix));
            self.viewer().is_none_or(|rights| {
                rights.allows(&managed)
                    || rights.home().is_some_and(|home| home.name.as_bytes() == name)
            })
        };
        let rows = self.reader().scan(&start, range.end.as_deref());
        let rows = rows.filter(|row| row.as_ref().map_or(true, |(key, _)| is_visible(&key[1..])));
        let describe = |(key, row): Row| -> Result<Namespace, StoreError> {
            let row: NamespaceRow = decode(row)?;
            let [all, _] = row.byte_quotas();
            let rejects_events = all.free_for_events() == 0 || row.awaited_bytes > 0;
            Ok(Namespace { rejects_events, ..row.describe(&text(&key[1..])?) })
        };
        let (namespaces, next_page_token) = page(rows, request.page_size, describe)?;
        Ok(ListNamespacesResponse { namespaces, next_page_token })
    }

    /// `auth.v1.AuthService/ListIssuers`.
    pub fn issuers(&self, request: &ListIssuersRequest) -> Result<ListIssuersResponse, StoreError> {
        let offset = self.head()?.time_offset;
        let range = issuer_key(&request.prefix).prefix();
        let start = page_start(range.start, &issuer_key(&request.page_token));
        let rows = self.reader().scan(&start, range.end.as_deref());
        let describe = |(_, row): Row| Ok(decode::<IssuerRow>(row)?.describe(offset));
        let (issuers, next_page_token) = page(rows, request.page_size, describe)?;
        Ok(ListIssuersResponse { issuers, next_page_token })
    }

    /// `auth.v1.AuthService/ListBindings`.
    ///
    /// # Errors
    /// If the store cannot be read, or the refusal of an unknown issuer.
    pub fn bindings(&self, request: &ListBindingsRequest) -> Result<ListBindingsResponse, Error> {
        let issuer = &request.issuer;
        super::admin::check_issuer(issuer)?;
        IssuerRow::load(self.reader().as_ref(), issuer)?
            .ok_or_else(|| not_found("issuer", issuer))?;
        let range = bindings_key(issuer).prefix();
        let last = Key::of(Table::Binding).raw(request.page_token.as_bytes());
        let rows = self.reader().scan(&page_start(range.start, &last), range.end.as_deref());
        let (bindings, next_page_token) = page(rows, request.page_size, |(_, row)| decode(row))?;
        Ok(ListBindingsResponse { bindings, next_page_token })
    }

    /// The rows of the users or roles that the viewer manages, in any mode. Before the first
    /// administrator, these are all.
    fn managed(&self, table: Table, prefix: &str, after: &str) -> quorate_store::Rows<'_> {
        let range = Key::of(table).raw(prefix.as_bytes()).prefix();
        let start = page_start(range.start, &Key::of(table).raw(after.as_bytes()));
        let viewer = self.viewer().filter(|rights| rights.head.version != 0);
        let names = viewer.and_then(|rights| rights.set(Access::Admin, Kind::Cluster));
        self.scan_names(names, Key::of(table), start, range.end)
    }
}

/// The first rows as messages, and the name of the last one if there are more.
fn page<T: Message>(
    rows: impl Iterator<Item = Result<Row, StoreError>>,
    size: u32,
    read: impl Fn(Row) -> Result<T, StoreError>,
) -> Result<(Vec<T>, String), StoreError> {
    let mut page = Vec::new();
    let mut bytes = 0;
    let mut last = String::new();
    for row in rows {
        let row = row?;
        if page.len() == page_size(size) || bytes >= PAGE_BYTES_MAX {
            return Ok((page, last));
        }
        last = text(Fields::of_key(&row.0).rest())?;
        let item = read(row)?;
        bytes += item.encoded_len();
        page.push(item);
    }
    Ok((page, String::new()))
}
