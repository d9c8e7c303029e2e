//! Turns the text of a JWT into a verified identity, and remembers that for later calls.
//!
//! An identity names the key and the epoch of its issuer, and the state decides at each use whether
//! they still hold. So no change of permissions has to clear these caches, or costs a signature check.

use std::sync::{Arc, Mutex, PoisonError, RwLock};

use crate::auth::{
    jwt::{
        limits::{Limits, Sender},
        refresh::Refreshes,
    },
    principal::{Bearer, Text, Verified},
    recent::Recent,
};
use quorate_jwt::{Claims, Jwt, check_micros, claimed_caller, hash, quoted};
use quorate_net::token_sha256;
use quorate_proto::{
    command::v1::{JwtIdentity, Reason, Refusal},
    refusal,
};
use quorate_replica::{Handle, to_refusal};
use quorate_state_machine::{IssuerRow, Rights, View};
use quorate_types::lock;

/// The number of signature checks that are remembered.
const CHECKS_MAX: usize = 16_384;
/// The approximate memory of a remembered token beside its text, and of each group, in bytes.
const TOKEN_OVERHEAD_BYTES: usize = 512;
const GROUP_OVERHEAD_BYTES: usize = 48;

/// The end of a token, which is part of its signature. It finds the token without hashing kilobytes
/// for each call, and the table's secret hash function hides it from attacks by timing.
type Tail = [u8; 32];

/// The JWTs of a node.
#[derive(Debug)]
pub(crate) struct Verifier {
    /// The tokens that have identified a user. A stranger cannot evict them.
    known: RwLock<Recent<Tail, (Text, Verified)>>,
    /// Whether the token with this hash was signed by the key with this fingerprint.
    checks: Mutex<Recent<([u8; 32], u64), bool>>,
    /// The issuers at a version of the permissions.
    issuers: Mutex<(u64, Arc<[IssuerRow]>)>,
    limits: Limits,
    pub(crate) refreshes: Refreshes,
}

impl Verifier {
    /// A verifier that remembers the tokens of users in two generations, with this many bytes in all.
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self {
            known: RwLock::new(Recent::new(bytes_max / 2)),
            checks: Mutex::new(Recent::new(CHECKS_MAX)),
            issuers: Mutex::default(),
            limits: Limits::default(),
            refreshes: Refreshes::default(),
        }
    }
}

/// The verification of one token.
struct Attempt<'a> {
    node: &'a Handle,
    sender: Sender,
    /// The estimated processor time of the signatures that it has checked.
    micros: u32,
}

impl Verifier {
    /// The rights of a token on a view. `resolve` finds those of an identity.
    pub(crate) fn rights(
        &self,
        node: &Handle,
        view: &View,
        bearer: &Bearer,
        resolve: impl Fn(Verified) -> Result<Arc<Rights>, Refusal>,
    ) -> Result<Arc<Rights>, Refusal> {
        if let Some(verified) = self.recall(bearer) {
            let rights = resolve(verified)?;
            if rights.is_known() {
                return Ok(rights);
            }
        }
        let connection = &bearer.connection;
        let sender =
            Sender { address: connection.address(), has_failed: connection.has_failed_signature() };
        let mut attempt = Attempt { node, sender, micros: 0 };
        let issuers = self.issuers(view)?;
        let text = &*bearer.text.0;
        let rights = match self.verify(&mut attempt, &issuers, text) {
            Ok(verified) => {
                let rights = resolve(verified.clone())?;
                if rights.is_known() {
                    self.remember(bearer.text.clone(), verified);
                }
                rights
            }
            Err(refusal) => {
                let caller = claimed_caller(text, issuers.iter().map(|row| &row.issuer));
                Arc::new(view.rights_of_refused(refusal, caller).map_err(to_refusal)?)
            }
        };
        if !rights.is_known() && attempt.micros > 0 {
            self.limits.count(sender, attempt.micros, self.refreshes.clock.now());
            connection.note_failed_signature();
        }
        Ok(rights)
    }

    fn recall(&self, bearer: &Bearer) -> Option<Verified> {
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        let ((text, verified), is_old) = known.get(bearer.text.0.last_chunk()?)?;
        let verified = (*text == bearer.text).then(|| verified.clone())?;
        drop(known);
        if is_old {
            self.remember(bearer.text.clone(), verified.clone());
        }
        Some(verified)
    }

    fn remember(&self, text: Text, verified: Verified) {
        let Some(&tail) = text.0.last_chunk() else { return };
        let bytes = TOKEN_OVERHEAD_BYTES
            + 2 * text.0.len()
            + GROUP_OVERHEAD_BYTES * verified.identity().groups.len();
        let mut known = self.known.write().unwrap_or_else(PoisonError::into_inner);
        known.insert(tail, (text, verified), bytes);
    }

    fn issuers(&self, view: &View) -> Result<Arc<[IssuerRow]>, Refusal> {
        let version = view.auth_version().map_err(to_refusal)?;
        let (cached_version, cached_rows) = lock(&self.issuers).clone();
        if cached_version == version {
            return Ok(cached_rows);
        }
        let rows: Arc<[IssuerRow]> = view.issuer_rows().map_err(to_refusal)?.into();
        *lock(&self.issuers) = (version, Arc::clone(&rows));
        Ok(rows)
    }

    fn verify(
        &self,
        attempt: &mut Attempt<'_>,
        issuers: &[IssuerRow],
        text: &[u8],
    ) -> Result<Verified, Refusal> {
        let jwt = Jwt::parse(text)?;
        let Some(row) = issuers.iter().find(|row| row.issuer.url == jwt.issuer()) else {
            let message = format!(
                "the JWT is from another issuer, {}: an administrator can register it",
                quoted(jwt.issuer())
            );
            return Err(refusal(Reason::Unauthenticated, message).with("token", "invalid"));
        };
        let now = attempt.node.time_of_day();
        let Claims { subject, groups, expires } = jwt.claims(&row.issuer, now)?;
        let sha256 = token_sha256(text);
        let key_fingerprint = self.find_signer(attempt, row, &jwt, sha256)?;
        Ok(Verified::new(JwtIdentity {
            // The ids of users count up from 1, and never reach the highest bit.
            user_id: hash(&[&row.salt.to_be_bytes(), subject.as_bytes()]) | 1 << 63,
            issuer: row.issuer.name.clone(),
            issuer_epoch: row.epoch,
            key_fingerprint,
            expires_ms: expires.as_millis(),
            subject,
            groups,
            token_sha256: sha256.to_vec().into(),
            outlives_token: false,
        }))
    }

    /// The fingerprint of the key that has signed a token.
    fn find_signer(
        &self,
        attempt: &mut Attempt<'_>,
        row: &IssuerRow,
        jwt: &Jwt<'_>,
        sha256: [u8; 32],
    ) -> Result<u64, Refusal> {
        let issuer = &row.issuer;
        let keys = jwt.keys(&row.issuer)?;
        for key in &keys {
            let check = (sha256, key.fingerprint);
            let known = lock(&self.checks).get(&check).map(|(is_signed, _)| *is_signed);
            let is_signed = match known {
                Some(is_signed) => is_signed,
                None if self.limits.allows(attempt.sender, self.refreshes.clock.now()) => {
                    let is_signed = jwt.is_signed_with(issuer, key);
                    attempt.micros += check_micros(key);
                    attempt.node.metrics().record_signature_check(is_signed);
                    lock(&self.checks).insert(check, is_signed, 1);
                    is_signed
                }
                None => {
                    let message = "the JWT was not checked, because too many with wrong signatures \
                                   have come from this address or from others: try again";
                    return Err(refusal(Reason::TokenNotChecked, message));
                }
            };
            if is_signed {
                return Ok(key.fingerprint);
            }
        }
        let id = quoted(jwt.key_id());
        if !issuer.keys_given && keys.is_empty() && self.refreshes.demand(row, jwt.key_id()) {
            // The error itself may show internal addresses.
            let state = if issuer.refresh_error.is_empty() {
                "the node is fetching the keys of its issuer"
            } else {
                "the last fetch of its issuer's keys has failed (`quorate issuer list` shows why)"
            };
            let message = format!("the JWT has the unknown key id {id}, and {state}: try again");
            return Err(refusal(Reason::TokenNotChecked, message));
        }
        self.refreshes.suggest(row);
        let cause = if keys.is_empty() {
            format!("its issuer has no key {id}")
        } else {
            "its signature does not match".to_owned()
        };
        let message = format!("the JWT is signed with another key: {cause}");
        Err(refusal(Reason::Unauthenticated, message).with("token", "invalid"))
    }
}
