//! Compares what a request requires with the rights of its caller. This is the only place that
//! denies a request.
//!
//! The requirements are checked in their order, and the first that fails is reported. Requests name
//! the grant on an object before anything that depends on the object, so a denial never shows
//! whether a forbidden object exists.

use crate::{
    auth::{
        names::Names,
        requirement::{Requirement, Requires, Wanted},
        rights::Rights,
        rows::{UserRow, load_role},
    },
    group, kafka, lock,
    rows::view::View,
    session, shard,
    sql::roster,
};
use quorate_proto::{
    auth::v1::{Access, Kind, Mode},
    command::v1::{Reason, Refusal},
    refusal,
};
use quorate_store::{Reader, StoreError};
use quorate_types::{LogTime, SessionId};

/// The result of judging a request.
#[derive(Clone, Debug, PartialEq)]
#[must_use]
pub enum Verdict {
    /// It may run.
    Allowed,
    /// It may run, but the mode `enforce` would deny it.
    Observed(Refusal),
    /// It must not run.
    Denied(Refusal),
}

/// Judges a request at a log time.
pub(crate) fn judge(
    reader: &dyn Reader,
    rights: &Rights,
    request: &dyn Requires,
    now: LogTime,
) -> Result<Verdict, StoreError> {
    let mut mode = rights.head.mode;
    let applies = |mode| matches!(mode, Mode::Observe | Mode::Enforce);
    let mut found = Ok(if applies(mode) { rights.authenticate(now) } else { Ok(()) });
    request.requires(&mut |requirement| match requirement {
        Requirement::AnyMode if rights.head.version == 0 => {
            let message = "this cluster has no users: run `quorate auth init` first";
            (mode, found) = (Mode::Enforce, Ok(Err(refusal(Reason::AuthNotInitialized, message))));
        }
        Requirement::AnyMode => (mode, found) = (Mode::Enforce, Ok(rights.authenticate(now))),
        Requirement::Node => {
            let message = "only a node may propose this command";
            (mode, found) = (Mode::Enforce, Ok(Err(refusal(Reason::PermissionDenied, message))));
        }
        _ if !applies(mode) || rights.is_administrator() || !matches!(found, Ok(Ok(()))) => {}
        requirement => found = Judge { reader, rights }.check(&requirement),
    });
    Ok(match found? {
        Ok(()) => Verdict::Allowed,
        Err(refusal) if mode == Mode::Enforce => Verdict::Denied(refusal),
        Err(refusal) => Verdict::Observed(refusal),
    })
}

type Checked = Result<Result<(), Refusal>, StoreError>;

struct Judge<'a> {
    reader: &'a dyn Reader,
    rights: &'a Rights,
}

impl Judge<'_> {
    fn check(&self, requirement: &Requirement<'_>) -> Checked {
        let Self { reader, rights } = *self;
        match requirement {
            Requirement::Grant(wanted) => Ok(rights.require(wanted)),
            Requirement::AnyWrite if rights.may_write_anything() => Ok(Ok(())),
            Requirement::AnyWrite => {
                Ok(Err(self
                    .denial("has no grant to write, which sessions and producers need: add one")))
            }
            Requirement::Session(id) if rights.head.mode == Mode::Observe => {
                self.owner(SessionId::new(*id), || format!("did not open session {id}"))
            }
            Requirement::Session(_) => Ok(Ok(())),
            Requirement::LockHolder { name, fencing_token } => {
                let Some(session) = lock::holder(reader, name, *fencing_token)? else {
                    return Ok(Ok(()));
                };
                self.owner(session, || {
                    format!("is not the holder of lock {name:?}: only that user can use its token")
                })
            }
            Requirement::GroupInput(name) => match group::settings(reader, name)? {
                Some(settings) => self.check_all(&settings),
                None => Ok(Ok(())),
            },
            Requirement::QueryStreams(name) => match roster::find(reader, |it| it.name == *name)? {
                Some(query) => self.check_all(&query.streams),
                None => Ok(Ok(())),
            },
            Requirement::ShardService(name) => match shard::load_set(reader, name)? {
                Ok(set) => {
                    let service = Names::exact(&set.service);
                    Ok(rights.require(&Wanted::new(Access::Write, Kind::Service, service)))
                }
                Err(_) => Ok(Ok(())),
            },
            Requirement::Partitions { access, topic, partition, writes: _ } => {
                kafka::require_partitions(reader, rights, *access, (topic, *partition))
            }
            Requirement::Role(name) => self.role(name),
            Requirement::User(name) => self.user(name),
            Requirement::SelfOrManager(name) if name.is_empty() || *name == rights.user => {
                Ok(Ok(()))
            }
            Requirement::SelfOrManager(name) => self.user(name),
            Requirement::AnyMode | Requirement::Node => unreachable!("`judge` has handled it"),
        }
    }

    fn check_all(&self, object: &dyn Requires) -> Checked {
        let mut found = Ok(Ok(()));
        object.requires(&mut |requirement| {
            if matches!(found, Ok(Ok(()))) {
                found = self.check(&requirement);
            }
        });
        found
    }

    fn owner(&self, session: SessionId, fault: impl FnOnce() -> String) -> Checked {
        Ok(match session::user_of(self.reader, session)? {
            Some(user) if !self.rights.owns(user) => Err(self.denial(&fault())),
            _ => Ok(()),
        })
    }

    fn manages(&self, name: &str) -> Result<(), Refusal> {
        let namespace = name.split_once('/').map_or("", |(namespace, _)| &name[..=namespace.len()]);
        self.rights.require(&Wanted::new(Access::Admin, Kind::Cluster, Names::prefix(namespace)))
    }

    fn role(&self, name: &str) -> Checked {
        if let Err(denial) = self.manages(name) {
            return Ok(Err(denial));
        }
        let grants = load_role(self.reader, name)?.unwrap_or_default().grants;
        Ok(grants.iter().try_for_each(|grant| self.rights.require(&Wanted::of(grant))))
    }

    fn user(&self, name: &str) -> Checked {
        if let Err(denial) = self.manages(name) {
            return Ok(Err(denial));
        }
        for role in UserRow::named(self.reader, name)?.unwrap_or_default().roles {
            if let Err(denial) = self.role(&role)? {
                return Ok(Err(denial));
            }
        }
        Ok(Ok(()))
    }

    fn denial(&self, fault: &str) -> Refusal {
        let user = self.rights.user();
        refusal(Reason::PermissionDenied, format!("user {user:?} {fault}")).with("user", user)
    }
}

impl View {
    /// Judges a request on this state, at a log time. `rights` should be of the same version.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn judge(
        &self,
        rights: &Rights,
        request: &dyn Requires,
        now: LogTime,
    ) -> Result<Verdict, StoreError> {
        judge(self.reader().as_ref(), rights, request, now)
    }
}
