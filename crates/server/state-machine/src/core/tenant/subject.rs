//! The rows of issuers and bindings, and the rights of a JWT that a node has verified (decision 58).
//!
//! A subject has no row: its user id is a hash, and its rights follow from its bindings each time.

use std::{collections::BTreeSet, sync::Arc};

use crate::core::{
    access::rights::{AuthStatus, Rights, SubjectRights},
    rows::{
        head::Head,
        tables::{Key, Table},
        view::View,
        write_buffer::{decode, load},
    },
    tenant::{
        resolve::{grant_roles, rights_of},
        rows::UserRow,
    },
};
use quorate_proto::{
    auth::v1::{Binding, Issuer, Match},
    command::v1::{Actor, JwtIdentity, Reason, Refusal},
    refusal,
};
use quorate_store::{Reader, StoreError};
use quorate_types::{Duration, LogTime};

/// The maximum number of roles that the bindings of one token give together.
const SUBJECT_ROLES_MAX: usize = 64;

/// An issuer as it is stored. Its three numbers are those of entries, so none is ever used again.
#[derive(Clone, PartialEq, prost::Message)]
pub struct IssuerRow {
    /// Its settings and keys, without `keys_time`.
    #[prost(message, required, tag = "1")]
    pub issuer: Issuer,
    /// Enters the user ids of its subjects, so that no tenant can search for a subject with another's id.
    #[prost(fixed64, tag = "2")]
    pub salt: u64,
    /// The number of the entry that created the issuer.
    #[prost(uint64, tag = "3")]
    pub created: u64,
    /// The last change after which its tokens had to be verified again.
    #[prost(uint64, tag = "4")]
    pub epoch: u64,
    /// The last change of its settings or keys.
    #[prost(uint64, tag = "5")]
    pub revision: u64,
    /// When its keys last changed, in milliseconds of log time.
    #[prost(uint64, tag = "6")]
    pub(crate) keys_ms: u64,
}

impl IssuerRow {
    pub(crate) fn load(reader: &dyn Reader, name: &str) -> Result<Option<Self>, StoreError> {
        load(reader, &issuer_key(name))
    }

    pub(crate) fn all(reader: &dyn Reader) -> Result<Vec<Self>, StoreError> {
        let range = issuer_key("").prefix();
        reader.scan(&range.start, range.end.as_deref()).map(|row| decode(row?.1)).collect()
    }

    /// The issuer as it is shown. `offset` is how far log time is ahead of the time of day.
    pub(crate) fn describe(self, offset: Duration) -> Issuer {
        let changed = LogTime::from_millis(self.keys_ms).before(offset);
        Issuer { keys_time: (self.keys_ms != 0).then(|| changed.to_timestamp()), ..self.issuer }
    }

    /// Whether the issuer still accepts what a node has verified.
    fn accepts(&self, jwt: &JwtIdentity) -> bool {
        if jwt.outlives_token {
            return jwt.issuer_epoch >= self.created;
        }
        let has_key = self.issuer.keys.iter().any(|key| key.fingerprint == jwt.key_fingerprint);
        has_key && jwt.issuer_epoch == self.epoch
    }
}

pub(crate) fn issuer_key(name: &str) -> Key {
    Key::of(Table::Issuer).raw(name.as_bytes())
}

/// The prefix of the rows of an issuer's bindings. The name of an issuer has no slash.
pub(crate) fn bindings_key(issuer: &str) -> Key {
    Key::of(Table::Binding).raw(issuer.as_bytes()).u8(b'/')
}

/// The key after its table is text, and serves as a page token.
pub(crate) fn binding_key(issuer: &str, kind: Match, name: &str) -> Key {
    bindings_key(issuer).u8(b'0' + kind as u8).raw(name.as_bytes())
}

/// Whether a binding may have this prefix. It ends with a separator, so that one for `shop` cannot
/// match `shopping`.
pub(crate) fn is_whole_prefix(prefix: &str) -> bool {
    prefix.bytes().next_back().is_none_or(|last| last.is_ascii_punctuation())
}

/// The rights of the caller of a command or of a persistent query, who may have had a JWT.
pub(crate) fn rights_of_caller(
    reader: &dyn Reader,
    head: &Head,
    actor: Actor,
    jwt: Option<&JwtIdentity>,
) -> Result<Rights, StoreError> {
    match jwt {
        Some(jwt) => rights_of_jwt(reader, head, Arc::new(jwt.clone())),
        None => rights_of(reader, head, actor),
    }
}

fn rights_of_jwt(
    reader: &dyn Reader,
    head: &Head,
    jwt: Arc<JwtIdentity>,
) -> Result<Rights, StoreError> {
    let mut rights = rights_of(reader, head, Actor::default())?;
    let JwtIdentity { issuer, subject, .. } = &*jwt;
    let refused = |mut rights: Rights, fault: String, token| {
        let refusal = refusal(Reason::Unauthenticated, format!("the JWT {fault}"));
        rights.status =
            AuthStatus::refused(refusal.with("token", token), format!("{issuer}:{subject}"));
        Ok(rights)
    };
    let Some(row) = IssuerRow::load(reader, issuer)?.filter(|row| row.accepts(&jwt)) else {
        let fault = format!(
            "was verified before issuer {issuer:?} or its keys changed: send a current one"
        );
        return refused(rights, fault, "outdated");
    };
    let Bound { user, roles, groups } = Bound::of(reader, &jwt)?;
    if user.is_none() && roles.is_empty() {
        let claim = &row.issuer.groups_claim;
        let count = jwt.groups.len();
        let found = match count {
            0 => format!("it has no groups in the claim {claim:?}; --groups-claim names another"),
            1 => format!("it has 1 group in the claim {claim:?}"),
            _ => format!("it has {count} groups in the claim {claim:?}"),
        };
        let fault = format!(
            "has the subject {subject:?} of issuer {issuer:?}, and neither that nor a group is bound \
             ({found}): an administrator binds it with `quorate issuer bind`"
        );
        return refused(rights, fault, "unbound");
    }
    if roles.len() > SUBJECT_ROLES_MAX {
        let fault = format!(
            "of subject {subject:?} is bound to more than {SUBJECT_ROLES_MAX} roles: combine some"
        );
        return refused(rights, fault, "unbound");
    }
    let name = format!("{issuer}:{subject}");
    let roles = Vec::from_iter(roles);
    grant_roles(reader, &mut rights, user.as_deref().unwrap_or_default(), &roles)?;
    rights.user = user.unwrap_or_else(|| name.clone());
    rights.actor.user_id = jwt.user_id;
    let expires = LogTime::from_millis(jwt.expires_ms).after(head.time_offset);
    rights.expires = (!jwt.outlives_token).then_some(expires);
    let carried =
        JwtIdentity { groups, token_sha256: Default::default(), ..JwtIdentity::clone(&jwt) };
    rights.subject = Some(Box::new(SubjectRights { name, roles, verified: jwt, carried }));
    Ok(rights)
}

/// What the bindings of a token give.
#[derive(Default)]
struct Bound {
    /// The user of the most specific binding that has one.
    user: Option<String>,
    roles: BTreeSet<String>,
    /// The groups that add anything. Only they enter the log.
    groups: Vec<String>,
}

impl Bound {
    fn of(reader: &dyn Reader, jwt: &JwtIdentity) -> Result<Self, StoreError> {
        let subject = &*jwt.subject;
        let prefixes = (0..=subject.len()).rev().filter_map(|end| subject.get(..end));
        let prefixes = prefixes.filter(|prefix| is_whole_prefix(prefix));
        let names = [(Match::Subject, subject)].into_iter();
        let names = names.chain(prefixes.map(|prefix| (Match::SubjectPrefix, prefix)));
        let mut bound = Self::default();
        for (kind, name) in names.chain(jwt.groups.iter().map(|group| (Match::Group, &**group))) {
            let binding: Option<Binding> = load(reader, &binding_key(&jwt.issuer, kind, name))?;
            let Some(Binding { user, roles, .. }) = binding else { continue };
            let before = (bound.user.is_some(), bound.roles.len());
            bound.roles.extend(roles);
            if !user.is_empty()
                && let Some(row) = UserRow::named(reader, &user)?
            {
                bound.roles.extend(row.roles);
                bound.user.get_or_insert(user);
            }
            if kind == Match::Group && before != (bound.user.is_some(), bound.roles.len()) {
                bound.groups.push(name.to_owned());
            }
        }
        Ok(bound)
    }
}

impl View {
    /// All issuers, ordered by name.
    pub fn issuer_rows(&self) -> Result<Vec<IssuerRow>, StoreError> {
        IssuerRow::all(self.reader().as_ref())
    }

    /// The rights of the caller of a command or of a persistent query.
    pub fn rights_of_caller(
        &self,
        actor: Actor,
        jwt: Option<&JwtIdentity>,
    ) -> Result<Rights, StoreError> {
        rights_of_caller(self.reader().as_ref(), &self.head()?, actor, jwt)
    }

    /// The rights of a JWT that a node has verified.
    pub fn rights_of_jwt(&self, jwt: Arc<JwtIdentity>) -> Result<Rights, StoreError> {
        rights_of_jwt(self.reader().as_ref(), &self.head()?, jwt)
    }

    /// The rights of a caller whose JWT this node has refused: none, and that refusal wherever a
    /// credential is required.
    pub fn rights_of_refused(
        &self,
        refusal: Refusal,
        caller: String,
    ) -> Result<Rights, StoreError> {
        let mut rights = self.rights_of(Actor::default())?;
        rights.status = AuthStatus::refused(refusal, caller);
        Ok(rights)
    }
}
