//! The commands on issuers of JWTs and on their keys (decision 58).
//!
//! The node that proposes one has read the key set and checked the addresses. Nothing here parses
//! either, so that a later release can accept more of them without a new feature level.

use prost::Message as _;

use crate::{
    auth::{
        admin::{
            already_exists, check_count, check_issuer, finish_change, not_found,
            require_in_any_mode,
        },
        bindings,
    },
    core::{
        CHECKED, Command, Disk, Error, NO_STREAMS, Policy, Precheck, QuotaCheck, Rate, Record,
        Require, Requirement, Retry, WriteBuffer,
        audit::list,
        done, duration, invalid,
        limits::{check_size, check_text},
        tenant::subject::{IssuerRow, issuer_key},
    },
};
use quorate_proto::{
    auth::v1::{
        CreateIssuerResponse, DeleteIssuerRequest, DeleteIssuerResponse, Issuer, PublicKey,
        UpdateIssuerResponse,
    },
    command::v1::{
        CreateIssuer, Done, Origin, Outcome, Reason, Refusal, ReportIssuerKeys, UpdateIssuer,
        command::Op, outcome::Result as Answer,
    },
    refusal,
};
use quorate_types::Duration;

/// The maximum number of issuers, and of audiences and keys of one.
const ISSUERS_MAX: usize = 32;
const AUDIENCES_MAX: usize = 8;
const KEYS_MAX: usize = 64;
/// The largest URL, audience or claim, the largest CAs, and the largest encoded key, in bytes.
const TEXT_BYTES_MAX: usize = 512;
const CA_BYTES_MAX: usize = 32 << 10;
const KEY_BYTES_MAX: usize = 2 << 10;
/// The longest error of a refresh, in bytes.
pub const REFRESH_ERROR_BYTES_MAX: usize = 512;
/// How often keys are fetched by default.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);

/// The fields that a creation and an update share; an empty one is absent.
struct Settings<'a> {
    audiences: &'a [String],
    jwks_url: Option<&'a str>,
    ca: Option<&'a str>,
    groups_claim: &'a str,
    refresh_interval: Option<prost_types::Duration>,
    keys: &'a [PublicKey],
}

impl Settings<'_> {
    fn check(&self) -> Result<(), Refusal> {
        check_count("the list of audiences", self.audiences.len(), AUDIENCES_MAX)?;
        for audience in self.audiences {
            check_text("audiences", audience, 1, TEXT_BYTES_MAX)?;
        }
        check_text("jwks_url", self.jwks_url.unwrap_or_default(), 0, TEXT_BYTES_MAX)?;
        check_text("ca", self.ca.unwrap_or_default(), 0, CA_BYTES_MAX)?;
        check_text("groups_claim", self.groups_claim, 0, TEXT_BYTES_MAX)?;
        if let Some(interval) = &self.refresh_interval {
            let interval = duration::read(interval, "refresh_interval")?;
            if !(duration::TTL_MIN..=duration::TTL_MAX).contains(&interval) {
                return Err(invalid(format!(
                    "`refresh_interval` is {interval:?}; it must be from 1 s to 1 day"
                )));
            }
        }
        check_keys(self.keys)
    }

    /// Stores the issuer with these settings.
    fn save(&self, buffer: &mut WriteBuffer<'_>, mut row: IssuerRow) {
        let issuer = &mut row.issuer;
        // Tokens that were verified stay valid if audiences are only added.
        let mut outdates = false;
        if !self.audiences.is_empty() {
            outdates = issuer.audiences.iter().any(|known| !self.audiences.contains(known));
            issuer.audiences = self.audiences.to_vec();
        }
        if !self.groups_claim.is_empty() {
            outdates |= issuer.groups_claim != self.groups_claim;
            self.groups_claim.clone_into(&mut issuer.groups_claim);
        }
        if let Some(url) = self.jwks_url {
            issuer.jwks_url = url.to_owned();
            issuer.keys_given = false;
        }
        if let Some(ca) = self.ca {
            ca.clone_into(&mut issuer.ca);
        }
        issuer.refresh_interval = self.refresh_interval.or(issuer.refresh_interval);
        if !self.keys.is_empty() {
            issuer.jwks_url = String::new();
            issuer.keys_given = true;
            issuer.refresh_error.clear();
            set_keys(buffer, &mut row, self.keys);
        }
        row.issuer.refreshing = !row.issuer.keys_given;
        row.revision = buffer.entry_number();
        if outdates {
            row.epoch = row.revision;
        }
        buffer.save(issuer_key(&row.issuer.name), &row);
    }

    fn detail(&self) -> String {
        let parts = [
            (!self.audiences.is_empty()).then(|| format!("audiences {:?}", self.audiences)),
            self.jwks_url.map(|url| match url {
                "" => "keys from discovery".to_owned(),
                url => format!("keys from {url}"),
            }),
            (!self.keys.is_empty()).then(|| format!("given {}", keys_detail(self.keys))),
            self.ca.map(|ca| format!("{} bytes of CAs", ca.len())),
            (!self.groups_claim.is_empty()).then(|| format!("groups in {:?}", self.groups_claim)),
            self.refresh_interval.map(|interval| format!("refresh every {interval}")),
        ];
        list(parts.into_iter().flatten())
    }
}

fn check_keys(keys: &[PublicKey]) -> Result<(), Refusal> {
    check_count("the list of keys", keys.len(), KEYS_MAX)?;
    keys.iter().try_for_each(|key| check_size("a key", key.encoded_len(), KEY_BYTES_MAX))
}

fn keys_detail(keys: &[PublicKey]) -> String {
    format!("keys {:?}", Vec::from_iter(keys.iter().map(|key| &key.key_id)))
}

/// Returns whether the keys differ from the earlier ones.
fn set_keys(buffer: &WriteBuffer<'_>, row: &mut IssuerRow, keys: &[PublicKey]) -> bool {
    let differs = row.issuer.keys != keys;
    if differs {
        row.issuer.keys = keys.to_vec();
        row.keys_ms = buffer.now.as_millis();
        row.revision = buffer.entry_number();
    }
    differs
}

fn find(buffer: &WriteBuffer<'_>, name: &str) -> Result<IssuerRow, Error> {
    Ok(IssuerRow::load(buffer, name)?.ok_or_else(|| not_found("issuer", name))?)
}

fn creation(command: &CreateIssuer) -> Result<Settings<'_>, Refusal> {
    let request = command.request.as_ref().ok_or_else(|| invalid("`request` is missing"))?;
    Ok(Settings {
        audiences: &request.audiences,
        jwks_url: command.keys.is_empty().then_some(&*request.jwks_url),
        ca: (!request.ca.is_empty()).then_some(&*request.ca),
        groups_claim: &request.groups_claim,
        refresh_interval: request.refresh_interval,
        keys: &command.keys,
    })
}

fn update(command: &UpdateIssuer) -> Result<Settings<'_>, Refusal> {
    let request = command.request.as_ref().ok_or_else(|| invalid("`request` is missing"))?;
    Ok(Settings {
        audiences: &request.audiences,
        jwks_url: request.jwks_url.as_deref(),
        ca: request.ca.as_deref(),
        groups_claim: &request.groups_claim,
        refresh_interval: request.refresh_interval,
        keys: &command.keys,
    })
}

impl Command for CreateIssuer {
    fn policy(&self) -> Policy<'_> {
        let Some(request) = &self.request else { return Policy::housekeeping() };
        Policy {
            precheck: Precheck::Issuer,
            ..Policy::adding(
                request.name.as_bytes(),
                Retry::ByClient(&request.request_id),
                NO_STREAMS,
            )
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require_in_any_mode(Requirement::ADMINISTRATOR, require);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        let request = self.request.as_ref().expect(CHECKED);
        let settings = creation(self).expect(CHECKED).detail();
        vec![Record::new(
            "CreateIssuer",
            &request.name,
            format_args!("{}, {settings}", request.url),
        )]
    }

    /// Each attempt has another salt.
    fn retried(&self) -> Op {
        let mut request = self.request.clone().unwrap_or_default();
        request.request_id.clear();
        Self { request: Some(request), keys: self.keys.clone(), salt: 0 }.into()
    }

    fn check(&self) -> Result<(), Refusal> {
        creation(self)?.check()?;
        let request = self.request.as_ref().expect("it has settings");
        check_issuer(&request.name)?;
        check_text("url", &request.url, 1, TEXT_BYTES_MAX)?;
        if request.audiences.is_empty() {
            return Err(invalid(
                "an issuer needs an audience, or a token for any other service would be valid here",
            ));
        }
        check_text("subject_claim", &request.subject_claim, 0, TEXT_BYTES_MAX)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let request = self.request.as_ref().expect(CHECKED);
        let others = IssuerRow::all(buffer)?;
        if others.iter().any(|other| other.issuer.name == request.name) {
            return Err(already_exists("issuer", &request.name).into());
        }
        if let Some(other) = others.iter().find(|other| other.issuer.url == request.url) {
            let name = &other.issuer.name;
            let message = format!("issuer {name:?} has this URL: add an audience there");
            return Err(refusal(Reason::AuthObjectExists, message).with("issuer", name).into());
        }
        check_count("the list of issuers", others.len() + 1, ISSUERS_MAX)?;
        let subject_claim =
            if request.subject_claim.is_empty() { "sub" } else { &request.subject_claim };
        let issuer = Issuer {
            name: request.name.clone(),
            url: request.url.clone(),
            subject_claim: subject_claim.to_owned(),
            groups_claim: "groups".to_owned(),
            refresh_interval: Some(duration::to_wire(REFRESH_INTERVAL)),
            ..Issuer::default()
        };
        let created = buffer.entry_number();
        let row =
            IssuerRow { issuer, salt: self.salt, created, epoch: created, ..IssuerRow::default() };
        creation(self)?.save(buffer, row);
        finish_change(buffer, CreateIssuerResponse {})
    }
}

impl Command for UpdateIssuer {
    fn policy(&self) -> Policy<'_> {
        let Some(request) = &self.request else { return Policy::housekeeping() };
        Policy {
            subject: request.name.as_bytes(),
            retry: Retry::ByClient(&request.request_id),
            disk: Disk::UsesReserve,
            rate: Rate::Counted,
            quota: QuotaCheck::Exempt,
            precheck: Precheck::Issuer,
            streams: &[],
        }
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require_in_any_mode(Requirement::ADMINISTRATOR, require);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        let name = &self.request.as_ref().expect(CHECKED).name;
        vec![Record::new("UpdateIssuer", name, update(self).expect(CHECKED).detail())]
    }

    fn retried(&self) -> Op {
        let mut request = self.request.clone().unwrap_or_default();
        request.request_id.clear();
        Self { request: Some(request), keys: self.keys.clone() }.into()
    }

    fn check(&self) -> Result<(), Refusal> {
        update(self)?.check()?;
        check_issuer(&self.request.as_ref().expect("it has settings").name)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let row = find(buffer, &self.request.as_ref().expect(CHECKED).name)?;
        update(self)?.save(buffer, row);
        finish_change(buffer, UpdateIssuerResponse {})
    }
}

impl Command for DeleteIssuerRequest {
    fn policy(&self) -> Policy<'_> {
        Policy::control(self.name.as_bytes(), Retry::ByClient(&self.request_id), NO_STREAMS)
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require_in_any_mode(Requirement::ADMINISTRATOR, require);
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        vec![Record::new("DeleteIssuer", &self.name, "")]
    }

    fn check(&self) -> Result<(), Refusal> {
        check_issuer(&self.name)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        // Refuses an unknown issuer.
        find(buffer, &self.name)?;
        bindings::delete_of_issuer(buffer, &self.name)?;
        buffer.delete(issuer_key(&self.name));
        finish_change(buffer, DeleteIssuerResponse {})
    }
}

impl Command for ReportIssuerKeys {
    fn policy(&self) -> Policy<'_> {
        Policy::housekeeping()
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(Requirement::Node);
    }

    fn audit(&self, buffer: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        // `apply` sets the version to this entry only if the keys have changed.
        let has_changed = buffer.head.auth.version == buffer.entry_number();
        Vec::from_iter(
            has_changed.then(|| Record::new("SetIssuerKeys", &self.name, keys_detail(&self.keys))),
        )
    }

    fn check(&self) -> Result<(), Refusal> {
        check_issuer(&self.name)?;
        check_size("`error`", self.error.len(), REFRESH_ERROR_BYTES_MAX)?;
        check_keys(&self.keys)
    }

    fn apply(&self, buffer: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        let mut row = find(buffer, &self.name)?;
        // A slow fetch must not bring back a key that a later one, or an administrator, has removed.
        if row.revision != self.revision || row.issuer.keys_given {
            return done(Done {});
        }
        let has_changed = !self.keys.is_empty() && set_keys(buffer, &mut row, &self.keys);
        row.issuer.refreshing = false;
        row.issuer.refresh_error = self.error.clone();
        buffer.save(issuer_key(&self.name), &row);
        if has_changed { finish_change(buffer, Done {}) } else { done(Done {}) }
    }
}
