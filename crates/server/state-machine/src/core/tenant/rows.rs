//! The rows of users, roles and namespaces.

use bytes::Bytes;

use crate::core::access::names::namespace_of;
use crate::core::rows::{
    effect::Keyspace,
    sizes::Overhead,
    tables::{Fields, Key, Table},
    write_buffer::load,
};
use quorate_proto::{
    auth::v1::{Kind, Namespace, Quotas, Role, Secret, Token, Usage, User},
    command::v1::{Actor, PasswordHash},
};
use quorate_store::{Reader, StoreError};
use quorate_types::{Duration, LogTime, plant};

/// The name of the first user, and of the role that allows everything.
pub(crate) const ADMIN: &str = "admin";

/// The quota of bytes while none is set, and its part for all but events (decision 70).
const BYTES_DEFAULTS: (u64, u64) = (1 << 40, 1 << 30);

/// The quota of writes per second while none is set, and its part for all but events.
const WRITES_DEFAULTS: (u64, u64) = (100_000, 2_000);

/// A user with its credentials.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct UserRow {
    #[prost(uint64, tag = "1")]
    pub(crate) id: u64,
    #[prost(string, tag = "2")]
    pub(crate) name: String,
    /// The user's roles, in ascending order. Each role exists.
    #[prost(string, repeated, tag = "3")]
    pub(crate) roles: Vec<String>,
    #[prost(message, repeated, tag = "4")]
    pub(crate) credentials: Vec<CredentialRow>,
    #[prost(message, optional, tag = "5")]
    pub(crate) password: Option<PasswordRow>,
}

/// A chosen password. Its logins share its id as their credential, and have no rows (decision 64).
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct PasswordRow {
    #[prost(uint64, tag = "1")]
    pub(crate) id: u64,
    #[prost(message, required, tag = "2")]
    pub(crate) hash: PasswordHash,
}

/// A token, or a name in certificates.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct CredentialRow {
    #[prost(uint64, tag = "1")]
    pub(crate) id: u64,
    /// The token's secret; absent for an identity.
    #[prost(message, optional, tag = "2")]
    pub(crate) secret: Option<Secret>,
    /// The identity, or the label of a token.
    #[prost(string, tag = "3")]
    pub(crate) text: String,
    /// When the token expires, in milliseconds of log time; 0 for an identity.
    #[prost(uint64, tag = "4")]
    pub(crate) expires_ms: u64,
}

impl CredentialRow {
    pub(crate) fn expires(&self) -> Option<LogTime> {
        self.secret.as_ref().map(|_| LogTime::from_millis(self.expires_ms))
    }

    pub(crate) fn is_valid(&self, now: LogTime) -> bool {
        self.expires().is_none_or(|expires| now < expires)
    }

    /// The key of the row that maps the credential to its user.
    pub(crate) fn key(&self) -> Key {
        self.secret
            .as_ref()
            .map_or_else(|| identity_key(&self.text), |secret| token_key(&secret.sha256))
    }

    /// A token as it is shown. `offset` is how far log time is ahead of the time of day.
    pub(crate) fn token(&self, offset: Duration) -> Option<Token> {
        let expire_time = Some(self.expires()?.before(offset).to_timestamp());
        Some(Token { token_id: self.id, label: self.text.clone(), expire_time })
    }
}

impl UserRow {
    pub(crate) fn load(reader: &dyn Reader, id: u64) -> Result<Option<Self>, StoreError> {
        load(reader, &user_key(id))
    }

    pub(crate) fn named(reader: &dyn Reader, name: &str) -> Result<Option<Self>, StoreError> {
        let Some(id) = reader.get(&user_name_key(name))? else { return Ok(None) };
        Self::load(reader, Fields::of_value(&id).u64()?)
    }

    /// The user as it is shown, without secrets.
    pub(crate) fn describe(&self, offset: Duration) -> User {
        let identities = self.credentials.iter().filter(|credential| credential.secret.is_none());
        User {
            name: self.name.clone(),
            roles: self.roles.clone(),
            identities: identities.map(|credential| credential.text.clone()).collect(),
            tokens: self.credentials.iter().filter_map(|known| known.token(offset)).collect(),
            has_password: self.password.is_some(),
        }
    }
}

/// A namespace with its usage.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct NamespaceRow {
    /// The smallest number from 1 that no other namespace had at its creation.
    #[prost(uint32, tag = "1")]
    pub(crate) number: u32,
    /// The quotas as they were set. [`Self::quotas`] adds the defaults of bytes and writes.
    #[prost(message, required, tag = "2")]
    pub(crate) chosen: Quotas,
    /// The usage without overhead. [`Self::total`] adds that.
    #[prost(message, required, tag = "3")]
    pub(crate) usage: Usage,
    /// While older data is counted: `usage` has only the rows before this key.
    #[prost(bytes = "bytes", optional, tag = "4")]
    pub(crate) counted_to: Option<Bytes>,
    #[prost(message, required, tag = "5")]
    pub(crate) kv_history: History,
    #[prost(message, required, tag = "6")]
    pub(crate) coordination_history: History,
    /// The bytes of its recent audit events, as of `audited_ms` in log time (`audit.rs`).
    #[prost(uint64, tag = "30")]
    pub(crate) audit_bytes: u64,
    #[prost(uint64, tag = "31")]
    pub(crate) audited_ms: u64,
    #[prost(message, optional, tag = "20")]
    pub(crate) overhead: Option<Overhead>,
    /// Paused queries resume once this many bytes are free; 0 if none waits (`sql/quota.rs`).
    #[prost(uint64, tag = "22")]
    pub(crate) awaited_bytes: u64,
    /// Like `awaited_bytes`, for the quota of all but events.
    #[prost(uint64, tag = "23")]
    pub(crate) awaited_non_event_bytes: u64,
}

/// At most how many bytes of a namespace's replaced versions one history keeps (`history.rs`).
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct History {
    /// The bytes that were replaced up to the revision `older_through`.
    #[prost(uint64, tag = "1")]
    pub(crate) older: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) older_through: u64,
    /// The bytes that were replaced later.
    #[prost(uint64, tag = "3")]
    pub(crate) newer: u64,
    /// Whether a timer will compact the older ones.
    #[prost(bool, tag = "4")]
    pub(crate) is_due: bool,
}

impl NamespaceRow {
    pub(crate) fn history(&mut self, keyspace: Keyspace) -> &mut History {
        if keyspace == Keyspace::User {
            &mut self.kv_history
        } else {
            &mut self.coordination_history
        }
    }

    pub(crate) fn load(reader: &dyn Reader, name: &[u8]) -> Result<Option<Self>, StoreError> {
        load(reader, &namespace_key(name))
    }

    /// The namespace of a name other than a lock's, if it exists.
    pub(crate) fn containing<'a>(
        reader: &dyn Reader,
        name: &'a str,
    ) -> Result<Option<(&'a str, Self)>, StoreError> {
        let Some(own) = namespace_of(Kind::Cluster, name.as_bytes()) else { return Ok(None) };
        Ok(Self::load(reader, own)?.map(|row| (&name[..own.len()], row)))
    }

    /// The quotas with their defaults. A chosen quota also ends the default of its part, so that all
    /// objects can use it.
    pub(crate) fn quotas(&self) -> Quotas {
        let fill = |all: Option<u64>, part: Option<u64>, defaults: (u64, u64)| match all {
            Some(_) => (all, part),
            None => (Some(defaults.0), part.or(Some(defaults.1))),
        };
        let chosen = self.chosen;
        let (bytes, non_event_bytes) = fill(chosen.bytes, chosen.non_event_bytes, BYTES_DEFAULTS);
        let (writes_per_second, non_event_writes_per_second) =
            fill(chosen.writes_per_second, chosen.non_event_writes_per_second, WRITES_DEFAULTS);
        Quotas { bytes, writes_per_second, non_event_bytes, non_event_writes_per_second, ..chosen }
    }

    /// The usage with the overhead, which is what the quotas limit.
    pub(crate) fn total(&self) -> Usage {
        let overhead = self.overhead.unwrap_or_default();
        let overhead_bytes = overhead.counted();
        let event_bytes = overhead.counted_events();
        Usage {
            bytes: self.usage.bytes + overhead_bytes,
            overhead_bytes,
            event_bytes,
            ..self.usage
        }
    }

    /// Its quotas of all bytes, and of the bytes other than events.
    pub(crate) fn byte_quotas(&self) -> [ByteQuota; 2] {
        let [all, non_event] = ByteQuota::both(self.quotas(), self.total());
        plant!(NonEventQuotaIgnored => let non_event = ByteQuota { limit: 0, ..non_event });
        [all, non_event]
    }

    /// The quota of bytes that has the fewest `free` for a row that is not an event.
    pub(crate) fn tightest(&self, free: fn(ByteQuota) -> u64) -> ByteQuota {
        let [all, non_event] = self.byte_quotas();
        if free(non_event) < free(all) { non_event } else { all }
    }

    /// The quota from which its shares of history, audit events, outcomes and decisions follow; 0 is
    /// unlimited.
    pub(crate) fn share_bytes(&self) -> u64 {
        let limits = self.byte_quotas().map(|quota| quota.limit);
        limits.into_iter().filter(|limit| *limit > 0).min().unwrap_or(0)
    }

    /// How many more bytes the quotas allow a row that is not an event.
    pub(crate) fn free_bytes(&self) -> u64 {
        self.tightest(ByteQuota::free).free()
    }

    /// How many more bytes the open and parked events of groups may take.
    pub(crate) fn free_group_bytes(&self) -> u64 {
        self.tightest(ByteQuota::free_for_groups).free_for_groups()
    }

    pub(crate) fn describe(&self, name: &str) -> Namespace {
        Namespace {
            name: name.to_owned(),
            quotas: Some(self.quotas()),
            usage: Some(self.total()),
            counting: self.counted_to.is_some(),
            rejects_events: false,
        }
    }
}

/// One of the two quotas of bytes of a namespace, with its usage.
#[derive(Clone, Copy, Debug)]
pub struct ByteQuota {
    /// The name of the quota's field in [`Quotas`].
    pub name: &'static str,
    /// The bytes that count against it.
    pub used: u64,
    /// The quota in bytes; 0 is unlimited.
    pub limit: u64,
}

impl ByteQuota {
    /// The quota of all bytes, and that of all but events.
    #[must_use]
    pub fn both(quotas: Quotas, usage: Usage) -> [Self; 2] {
        let non_event = usage.bytes.saturating_sub(usage.event_bytes);
        [
            Self { name: "bytes", used: usage.bytes, limit: quotas.bytes() },
            Self { name: "non_event_bytes", used: non_event, limit: quotas.non_event_bytes() },
        ]
    }

    /// How many more bytes it allows.
    pub(crate) const fn free(self) -> u64 {
        self.free_leaving(0)
    }

    /// How many more bytes a command that adds events may take.
    #[must_use]
    pub const fn free_for_events(self) -> u64 {
        self.free_leaving(reserved_bytes(self.limit))
    }

    /// How many more bytes the open and parked events of groups may take. They get half of the reserve, so
    /// that consumers keep their speed while appends are refused.
    pub(crate) const fn free_for_groups(self) -> u64 {
        self.free_leaving(reserved_bytes(self.limit) / 2)
    }

    const fn free_leaving(self, reserved: u64) -> u64 {
        match self.limit {
            0 => u64::MAX,
            limit => (limit - reserved).saturating_sub(self.used),
        }
    }
}

/// The part of a quota of bytes that events cannot take (decision 67).
#[must_use]
pub const fn reserved_bytes(quota: u64) -> u64 {
    quota / 10
}

pub(crate) fn load_role(reader: &dyn Reader, name: &str) -> Result<Option<Role>, StoreError> {
    load(reader, &role_key(name))
}

pub(crate) fn user_key(id: u64) -> Key {
    Key::of(Table::User).u64(id)
}

pub(crate) fn user_name_key(name: &str) -> Key {
    Key::of(Table::UserName).raw(name.as_bytes())
}

/// The kinds of rows in [`Table::Credential`]. The numbers are stored.
enum CredentialKind {
    Token = 0,
    Identity = 1,
    Recovered = 2,
    CommonNames = 3,
}

pub(crate) fn token_key(sha256: &[u8]) -> Key {
    Key::of(Table::Credential).u8(CredentialKind::Token as u8).raw(sha256)
}

pub(crate) fn identity_key(identity: &str) -> Key {
    Key::of(Table::Credential).u8(CredentialKind::Identity as u8).raw(identity.as_bytes())
}

/// The row that keeps the secret of a recovery from being used again.
pub(crate) fn recovered_key(sha256: &[u8]) -> Key {
    Key::of(Table::Credential).u8(CredentialKind::Recovered as u8).raw(sha256)
}

/// The row that exists while common names identify users without being bound.
pub(crate) fn common_names_key() -> Key {
    Key::of(Table::Credential).u8(CredentialKind::CommonNames as u8)
}

/// The id of the credential of all callers whose unbound common names identify them.
pub(crate) fn common_names_id(reader: &dyn Reader) -> Result<Option<u64>, StoreError> {
    Ok(load::<Actor>(reader, &common_names_key())?.map(|actor| actor.credential_id))
}

pub(crate) fn role_key(name: &str) -> Key {
    Key::of(Table::Role).raw(name.as_bytes())
}

/// The prefix of the rows that list the users of a role; their ids follow.
pub(crate) fn members_key(role: &str) -> Key {
    Key::of(Table::RoleMember).name(role.as_bytes())
}

pub(crate) fn namespace_key(name: &[u8]) -> Key {
    Key::of(Table::Namespace).raw(name)
}
