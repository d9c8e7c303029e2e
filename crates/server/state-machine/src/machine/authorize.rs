//! Compares what a request requires with the rights of its caller. This is the only place that
//! denies a request.
//!
//! The requirements are checked in their order, and the first that fails is reported. Requests name
//! the grant on an object before anything that depends on the object, so a denial never shows
//! whether a forbidden object exists.

use crate::{
    core::{
        Error, Names, RequiredAccess, Requirement, Requires, Rights, View, catch_refusal,
        tenant::rows::{UserRow, load_role},
    },
    group, kafka, lock, session, shard,
    sql::{roster, sources::require_source},
};
use quorate_proto::{
    auth::v1::{Access, Kind, Mode},
    command::v1::{Reason, Refusal},
    refusal,
};
use quorate_store::{Reader, StoreError};
use quorate_types::{LogTime, SessionId};

/// The result of authorizing a request.
#[derive(Clone, Debug, PartialEq)]
#[must_use]
pub enum Authorization {
    /// The request may run.
    Allowed,
    /// The request may run, but the mode `enforce` would deny it.
    Observed(Refusal),
    /// The request must not run.
    Denied(Refusal),
}

/// Authorizes a request at a log time.
pub(crate) fn authorize(
    reader: &dyn Reader,
    rights: &Rights,
    request: &dyn Requires,
    now: LogTime,
) -> Result<Authorization, StoreError> {
    let mut mode = rights.head.mode;
    let applies = |mode| matches!(mode, Mode::Observe | Mode::Enforce);
    let mut verdict =
        if applies(mode) { rights.authenticate(now).map_err(Error::from) } else { Ok(()) };
    // A cluster without users has version 0, and skips all requirements after `UnlessOpen`.
    let mut skips_rest = false;
    request.requires(&mut |requirement| match requirement {
        _ if skips_rest => {}
        Requirement::UnlessOpen => skips_rest = rights.head.version == 0,
        Requirement::AnyMode if rights.head.version == 0 => {
            let message = "this cluster has no users: run `quorate auth init` first";
            mode = Mode::Enforce;
            verdict = Err(refusal(Reason::AuthNotInitialized, message).into());
        }
        Requirement::AnyMode => {
            mode = Mode::Enforce;
            verdict = rights.authenticate(now).map_err(Error::from);
        }
        Requirement::Node => {
            let message = "only a node may propose this command";
            mode = Mode::Enforce;
            verdict = Err(refusal(Reason::PermissionDenied, message).into());
        }
        _ if !applies(mode) || rights.is_administrator() || verdict.is_err() => {}
        requirement => verdict = Authorizer { reader, rights }.check(&requirement),
    });
    Ok(match catch_refusal(verdict)? {
        Ok(()) => Authorization::Allowed,
        Err(refusal) if mode == Mode::Enforce => Authorization::Denied(refusal),
        Err(refusal) => Authorization::Observed(refusal),
    })
}

struct Authorizer<'a> {
    reader: &'a dyn Reader,
    rights: &'a Rights,
}

impl Authorizer<'_> {
    fn check(&self, requirement: &Requirement<'_>) -> Result<(), Error> {
        let Self { reader, rights } = *self;
        match requirement {
            Requirement::Grant(wanted) => Ok(rights.require(wanted)?),
            Requirement::AnyWrite if rights.may_write_anything() => Ok(()),
            Requirement::AnyWrite => Err(self
                .denial("has no grant to write, which sessions and producers need: add one")
                .into()),
            Requirement::AnySql if rights.may_use_sql() => Ok(()),
            Requirement::AnySql => Err(self
                .denial("has no grant of the kinds stream or sql, which SQL needs: add one")
                .into()),
            Requirement::Session(id) if rights.head.mode == Mode::Observe => {
                self.owner(SessionId::new(*id), || format!("did not open session {id}"))
            }
            Requirement::Session(_) => Ok(()),
            Requirement::LockHolder { name, fencing_token } => {
                let Some(session) = lock::holder(reader, name, *fencing_token)? else {
                    return Ok(());
                };
                self.owner(session, || {
                    format!("is not the holder of lock {name:?}: only that user can use its token")
                })
            }
            Requirement::GroupInput(name) => match group::settings(reader, name)? {
                Some(settings) => self.check_all(&settings),
                None => Ok(()),
            },
            Requirement::QueryStreams(name) => {
                let all = roster::all(reader)?;
                let mut versions = all.iter().filter(|query| query.name == *name);
                versions.try_for_each(|query| self.check_all(&roster::Needs(query, &all)))
            }
            Requirement::Source(name) => require_source(reader, rights, name),
            Requirement::ShardService(name) => match shard::find_set(reader, name)? {
                Some(set) => {
                    let service = Names::exact(&set.service);
                    Ok(rights.require(&RequiredAccess::new(
                        Access::Write,
                        Kind::Service,
                        service,
                    ))?)
                }
                None => Ok(()),
            },
            Requirement::Partitions { access, topic, partition, writes: _ } => {
                kafka::require_partitions(reader, rights, *access, topic, *partition)
            }
            Requirement::Role(name) => self.role(name),
            Requirement::User(name) => self.user(name),
            Requirement::SelfOrManager(name) if name.is_empty() || *name == rights.user => Ok(()),
            Requirement::SelfOrManager(name) => self.user(name),
            Requirement::MemberOrManager(name) if self.has_role(name)? => Ok(()),
            Requirement::MemberOrManager(name) => Ok(self.manages(name)?),
            Requirement::AnyManager => match rights.set(Access::Admin, Kind::Cluster) {
                Some(managed) if !managed.ranges().is_empty() => Ok(()),
                _ => Ok(self.manages("")?),
            },
            Requirement::UnlessOpen | Requirement::AnyMode | Requirement::Node => {
                unreachable!("`authorize` has handled it")
            }
        }
    }

    fn check_all(&self, object: &dyn Requires) -> Result<(), Error> {
        let mut verdict = Ok(());
        object.requires(&mut |requirement| {
            if verdict.is_ok() {
                verdict = self.check(&requirement);
            }
        });
        verdict
    }

    fn owner(&self, session: SessionId, fault: impl FnOnce() -> String) -> Result<(), Error> {
        match session::user_of(self.reader, session)? {
            Some(user) if !self.rights.owns(user) => Err(self.denial(&fault()).into()),
            _ => Ok(()),
        }
    }

    /// Requires the right to manage the namespace of a name, or the whole cluster if it has none.
    fn manages(&self, name: &str) -> Result<(), Refusal> {
        let namespace = name.split_once('/').map_or("", |(namespace, _)| &name[..=namespace.len()]);
        self.rights.require(&RequiredAccess::new(
            Access::Admin,
            Kind::Cluster,
            Names::prefix(namespace),
        ))
    }

    fn has_role(&self, name: &str) -> Result<bool, StoreError> {
        let user = UserRow::load(self.reader, self.rights.actor.user_id)?.unwrap_or_default();
        let roles = self.rights.subject.as_ref().map_or(&user.roles, |subject| &subject.roles);
        Ok(roles.iter().any(|role| role == name))
    }

    /// Requires the right to manage a role's namespace, and each grant of the role.
    fn role(&self, name: &str) -> Result<(), Error> {
        self.manages(name)?;
        let grants = load_role(self.reader, name)?.unwrap_or_default().grants;
        Ok(grants.iter().try_for_each(|grant| self.rights.require(&RequiredAccess::of(grant)))?)
    }

    /// Requires the right to manage a user's namespace, and each role of the user.
    fn user(&self, name: &str) -> Result<(), Error> {
        self.manages(name)?;
        for role in UserRow::named(self.reader, name)?.unwrap_or_default().roles {
            self.role(&role)?;
        }
        Ok(())
    }

    fn denial(&self, fault: &str) -> Refusal {
        let user = self.rights.user();
        refusal(Reason::PermissionDenied, format!("user {user:?} {fault}")).with("user", user)
    }
}

impl View {
    /// Authorizes a request on this state, at a log time. `rights` should be of the same version.
    pub fn authorize(
        &self,
        rights: &Rights,
        request: &dyn Requires,
        now: LogTime,
    ) -> Result<Authorization, StoreError> {
        authorize(self.reader().as_ref(), rights, request, now)
    }
}
