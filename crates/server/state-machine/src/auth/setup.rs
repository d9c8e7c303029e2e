//! Turns permissions on, sets their mode, and recovers the administrator.

use bytes::Bytes;

use crate::{
    auth::{
        admin::{changed, require_in_any_mode},
        roles,
        users::{TOKENS_MAX, add_token, check_secret, new_user, read_ttl, store},
    },
    core::{
        CHECKED, Command, Disk, Error, Policy, Precheck, QuotaCheck, Rate, Record, Require,
        Requirement, Retry, WriteBuffer, done, invalid,
        tenant::rows::{ADMIN, UserRow, load_role, recovered_key},
    },
};
use quorate_proto::{
    auth::v1::{
        Access, Grant, InitRequest, InitResponse, Kind, Mode, Secret, SetModeRequest,
        SetModeResponse, Token,
    },
    command::v1::{
        Done, Origin, Outcome, Reason, RecoverAdmin, Refusal, outcome::Result as Answer,
    },
    refusal,
};
use quorate_store::StoreError;
use quorate_types::Duration;

const RECOVERY_TTL: Duration = Duration::from_secs(86_400);

/// Gives the user `admin` a token, and creates what is missing for that.
fn admit_administrator(
    buffer: &mut WriteBuffer<'_>,
    secret: Option<&Secret>,
    token_options: (Duration, &str),
) -> Result<Option<Token>, Error> {
    if load_role(buffer, ADMIN)?.is_none() {
        let everything = Grant::on_prefix(Access::Admin, Kind::Cluster, "");
        roles::create(buffer, ADMIN, &[everything])?;
        buffer.head.auth.mode = Mode::Off;
    }
    let old = UserRow::named(buffer, ADMIN)?;
    let mut user = old.clone().unwrap_or_else(|| new_user(buffer, ADMIN));
    // The limits of the user `admin` must not block a recovery of access.
    user.roles = vec![ADMIN.to_owned()];
    let tokens = user.credentials.iter().filter(|credential| credential.secret.is_some()).count();
    let oldest = user.credentials.iter().position(|credential| credential.secret.is_some());
    if let Some(oldest) = oldest.filter(|_| tokens == TOKENS_MAX) {
        user.credentials.remove(oldest);
    }
    let token = add_token(buffer, &mut user, secret, token_options);
    store(buffer, old.as_ref(), Some(&user))?;
    Ok(token)
}

/// The token of the user `admin` with this secret, which shows that a command is a retry.
fn known_token(
    buffer: &WriteBuffer<'_>,
    secret: Option<&Secret>,
) -> Result<Option<Token>, StoreError> {
    let hash = |secret: Option<&Secret>| secret.map(|secret| secret.sha256.clone());
    let credentials = UserRow::named(buffer, ADMIN)?.unwrap_or_default().credentials;
    let known = credentials.iter().find(|known| hash(known.secret.as_ref()) == hash(secret));
    Ok(known.and_then(|known| known.token(buffer.head.time_offset)))
}

impl Command for InitRequest {
    fn policy(&self) -> Policy<'_> {
        Policy {
            subject: &[],
            retry: Retry::WithoutId,
            disk: Disk::NeedsSpace,
            rate: Rate::Counted,
            quota: QuotaCheck::Enforced,
            precheck: Precheck::None,
            streams: &[],
        }
    }

    fn grants<'a>(&'a self, _: Require<'_, 'a>) {
        // The command refuses to run twice.
    }

    fn audit(&self, buffer: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        // These two have no request id; a retry changes nothing.
        if buffer.head.auth.version != buffer.entry_number() {
            return Vec::new();
        }
        vec![Record::new("InitAuth", "admin", format_args!("mode {}", self.mode().word()))]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_secret(self.secret.as_ref())?;
        read_ttl(self.ttl.as_ref()).map(drop)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        if let Some(token) = known_token(buffer, self.secret.as_ref())? {
            return done(InitResponse { token: Some(token) });
        }
        if buffer.head.auth.version != 0 {
            let message = "this cluster has an administrator; if its token is lost, run `quorate \
                           auth recover` on a node";
            return Err(refusal(Reason::AuthObjectExists, message).into());
        }
        let token_options = (read_ttl(self.ttl.as_ref()).expect(CHECKED), "init");
        let token = admit_administrator(buffer, self.secret.as_ref(), token_options)?;
        buffer.head.auth.mode = self.mode().max(Mode::Off);
        changed(buffer, InitResponse { token })
    }
}

impl Command for RecoverAdmin {
    fn policy(&self) -> Policy<'_> {
        Policy::housekeeping()
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::Node);
    }

    fn audit(&self, buffer: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        // These two have no request id; a retry changes nothing.
        if buffer.head.auth.version != buffer.entry_number() {
            return Vec::new();
        }
        vec![Record::new("RecoverAdmin", "admin", "")]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_secret(self.secret.as_ref())
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        // A node that crashes before it deletes its file proposes it again, maybe after a revocation.
        let used = recovered_key(&self.secret.as_ref().expect(CHECKED).sha256);
        if buffer.get(&used)?.is_some() {
            return done(Done {});
        }
        buffer.put(used, Bytes::new());
        admit_administrator(buffer, self.secret.as_ref(), (RECOVERY_TTL, "recovery"))?;
        changed(buffer, Done {})
    }
}

impl Command for SetModeRequest {
    fn policy(&self) -> Policy<'_> {
        Policy {
            subject: &[],
            retry: Retry::ByClient(&self.request_id),
            disk: Disk::Unrestricted,
            rate: Rate::Control,
            quota: QuotaCheck::Exempt,
            precheck: Precheck::None,
            streams: &[],
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require_in_any_mode(Requirement::ADMINISTRATOR, require);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        vec![Record::new("SetAuthMode", self.mode().word(), "")]
    }

    fn check(&self) -> Result<(), Refusal> {
        match self.mode() {
            Mode::Unspecified => Err(invalid("`mode` must be off, observe or enforce")),
            Mode::Off | Mode::Observe | Mode::Enforce => Ok(()),
        }
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let previous = core::mem::replace(&mut buffer.head.auth.mode, self.mode());
        changed(buffer, SetModeResponse { previous: previous.into() })
    }
}
