//! What the resolver of a resource may do with the transactions of other users (decision 57).
//!
//! Nothing shows where an undecided transaction has prepared branches. So a resolver may abort only those
//! of its own namespace's users, and it is sent `ROLLBACK` only for a branch that can never commit.

use super::{
    id_state::IdState,
    rows::{ResourceRow, load_resources, resource_key},
};
use crate::{
    core::{
        Names, RequiredAccess, Rights, View, WriteBuffer,
        rows::write_buffer::load,
        tenant::{
            resolve::rights_of,
            share::{existing_namespace, prefix_namespace},
        },
    },
    session::{self, SessionRow},
};
use quorate_proto::{
    auth::v1::{Access, Kind},
    command::v1::Actor,
    transaction::v1::{Resource, State, Verdict},
};
use quorate_store::{Reader, StoreError};
use quorate_types::{TransactionId, plant};

/// Whether no transaction of a session can commit in a resource, whatever its user is granted later.
pub(super) fn is_excluded(
    reader: &dyn Reader,
    session: &SessionRow,
    resource: &str,
) -> Result<bool, StoreError> {
    let mut allowed = session.other_namespaces.iter().chain([&session.namespace]);
    Ok(session.is_confined
        && allowed.all(|name| prefix_namespace(resource) != Some(name.as_str()))
        && existing_namespace(reader, resource)?.is_some())
}

/// Whether the caller, which administers a resource, may abort a transaction of another user.
pub(super) fn may_abort(
    buffer: &WriteBuffer<'_>,
    id: TransactionId,
    id_state: &IdState,
    resource: &str,
) -> Result<bool, StoreError> {
    if resource.is_empty() {
        return Ok(false);
    }
    if id_state.resources().any(|(_, named)| named.name == resource) {
        return Ok(true);
    }
    let user = Actor { user_id: id_state.user().unwrap_or_default(), credential_id: 0 };
    let owner = rights_of(buffer, &buffer.head, user)?;
    let may_write =
        owner.allows(&RequiredAccess::new(Access::Write, Kind::Resource, Names::exact(resource)));
    plant!(ForeignTransactionAborted => return Ok(may_write));
    if buffer.get(&resource_key(resource))?.is_none() {
        return Ok(false);
    }
    let all = RequiredAccess::new(Access::Admin, Kind::Resource, Names::prefix(""));
    if buffer.rights.as_ref().is_some_and(|caller| caller.allows(&all)) {
        return Ok(true);
    }
    let namespace = existing_namespace(buffer, resource)?;
    if !owner.is_known() {
        // The state has no grants of a deleted user or of a JWT's subject, so the session decides.
        let namespace = namespace.unwrap_or(buffer.share_owner());
        let session = session::load(buffer, id.session)?;
        let session = session.filter(|row| row.is_confined && row.other_namespaces.is_empty());
        return Ok(session.is_some_and(|row| row.namespace == namespace));
    }
    let is_member = |namespace: &str| {
        prefix_namespace(owner.user()) == Some(namespace)
            || owner.other_resource_namespaces(namespace).is_some_and(|others| others.is_empty())
    };
    Ok(may_write && !owner.is_administrator() && namespace.is_none_or(is_member))
}

/// Whether the resource `other` is hidden from a viewer that resolves the resource `own`.
fn is_hidden(viewer: &Rights, own: &str, other: &str) -> bool {
    prefix_namespace(other) != prefix_namespace(own) && !viewer.may_read(Kind::Resource, other)
}

/// Decides what the viewer is to do with branches.
pub(super) struct Verdicts<'a> {
    view: &'a View,
    /// All resources, once they were needed.
    resources: Option<Vec<(String, ResourceRow)>>,
}

impl<'a> Verdicts<'a> {
    pub(super) const fn new(view: &'a View) -> Self {
        Self { view, resources: None }
    }

    /// The verdict for a branch in a resource, and the state of its transaction as the viewer may see
    /// it. Of another user's transaction, the state shows no more than the verdict.
    pub(super) fn of(
        &mut self,
        name: &str,
        resource: &ResourceRow,
        id: TransactionId,
        number: u32,
    ) -> Result<(Verdict, State), StoreError> {
        let view = self.view;
        let id_state = IdState::of(view.reader().as_ref(), id)?;
        // The id identifies the database, even if it has been registered under another name since.
        let is_same =
            |(at, named): &(u32, &Resource)| *at == number && named.resource_id == resource.id;
        let listed = id_state.resources().find(is_same).map(|(_, named)| named.name.as_str());
        let is_listed = listed.is_some();
        plant!(UnlistedBranchCommitted => let is_listed = true);
        let verdict = match id_state.state() {
            State::Committed if is_listed => Verdict::Commit,
            State::Committed | State::Aborted => Verdict::Rollback,
            State::Undecided => Verdict::Wait,
            State::Unknown | State::Unspecified => Verdict::Unknown,
        };
        let is_own = |viewer: &Rights| id_state.user().is_some_and(|user| viewer.owns(user));
        let Some(viewer) = view.viewer().filter(|viewer| viewer.is_restricted() && !is_own(viewer))
        else {
            return Ok((verdict, id_state.state()));
        };
        let verdict = match listed {
            Some(listed) if is_hidden(viewer, name, listed) => Verdict::Unknown,
            Some(_) => verdict,
            None => self.of_other_user(viewer, name, resource, id, &id_state)?.unwrap_or(verdict),
        };
        let state = match verdict {
            Verdict::Commit => State::Committed,
            Verdict::Rollback => State::Aborted,
            Verdict::Wait => State::Undecided,
            Verdict::Unknown | Verdict::Unspecified => State::Unknown,
        };
        Ok((verdict, state))
    }

    /// The verdict that hides a transaction of another tenant, if it is one. The session decides that:
    /// any tenant can register any id, so a registration proves nothing about a database.
    fn of_other_user(
        &mut self,
        viewer: &Rights,
        name: &str,
        resource: &ResourceRow,
        id: TransactionId,
        id_state: &IdState,
    ) -> Result<Option<Verdict>, StoreError> {
        let view = self.view;
        let reader = view.reader().as_ref();
        let session: Option<SessionRow> = load(reader, &session::key(id.session))?;
        let Some(session) = session else { return Ok(None) };
        if id_state.state() == State::Unknown || !is_excluded(reader, &session, name)? {
            return Ok(None);
        }
        let resources = match &mut self.resources {
            Some(resources) => resources,
            empty => empty.insert(load_resources(reader)?),
        };
        // Whether the transaction may commit in this database under another name.
        let mut may_commit = false;
        for (other, _) in resources.iter().filter(|(_, row)| row.id == resource.id) {
            if !is_excluded(reader, &session, other)? {
                if is_hidden(viewer, name, other) {
                    // That name has a resolver of its own, and all ids get the same verdict here.
                    return Ok(Some(Verdict::Unknown));
                }
                may_commit = true;
            }
        }
        Ok((id_state.state() == State::Undecided && !may_commit).then_some(Verdict::Rollback))
    }
}
