//! Checks one token, in steps of rising cost: its form, its claims, and its signature (RFC 8725).
//!
//! Keys come only from the issuer. Those that a token names or carries (`jku`, `jwk`, `x5u`, `x5c`)
//! are ignored.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use jsonwebtoken::{Algorithm, DecodingKey, Validation};
use serde::de::IgnoredAny;
use serde_json::Value;

use crate::{
    fault::{cut, quoted, refused},
    keys::ALGORITHMS,
    provider,
};
use quorate_proto::{
    auth::v1::{Issuer, PublicKey},
    command::v1::Refusal,
};
use quorate_types::{Duration, LogTime};

/// The longest token, in bytes. One of Entra ID with 200 groups has 12 KiB.
pub const TOKEN_BYTES_MAX: usize = 16 << 10;

/// The longest subject or group, in bytes.
const NAME_BYTES_MAX: usize = 512;

/// How far the issuer's clock may be ahead. An expiry has no such margin.
const CLOCK_SKEW: Duration = Duration::from_secs(30);

/// The end of the year 9999 in milliseconds, the last time that a timestamp can show.
const TIME_MAX_MS: u64 = 253_402_300_799_000;

/// Whether a credential is meant as a JWT. Other tokens start with `qt_` and have no dot.
#[must_use]
pub fn is_jwt(token: &[u8]) -> bool {
    !token.starts_with(b"qt_") && token.contains(&b'.')
}

/// The caller that a refused token names, for the log: `(unverified) ISSUER:SUBJECT`. An issuer that is
/// not registered has its URL there. Empty if the token has no claims.
pub fn claimed_caller<'a>(token: &[u8], mut issuers: impl Iterator<Item = &'a Issuer>) -> String {
    let Some(claims) = token.split(|byte| *byte == b'.').nth(1).and_then(object) else {
        return String::new();
    };
    let url = claims["iss"].as_str().unwrap_or_default();
    let issuer = issuers.find(|issuer| issuer.url == url);
    let (name, claim) = issuer.map_or((url, "sub"), |known| (&*known.name, &*known.subject_claim));
    let subject = find(&claims, claim).and_then(Value::as_str).unwrap_or_default();
    format!("(unverified) {}:{}", cut(name), cut(subject)).replace(char::is_control, "?")
}

/// The header or the claims of a token.
fn object(part: &[u8]) -> Option<Value> {
    let json = URL_SAFE_NO_PAD.decode(part).ok()?;
    serde_json::from_slice(&json).ok().filter(Value::is_object)
}

/// Whether the header `typ` marks a token that is no login, such as a notice of a logout (RFC 8725,
/// 3.11). It is a media type, so its case and the prefix `application/` do not matter.
fn has_another_purpose(kind: &str) -> bool {
    let kind = kind.to_ascii_lowercase();
    kind.ends_with("+jwt") && kind.trim_start_matches("application/") != "at+jwt"
}

/// A token's claims about its caller. Do not trust them before the signature is checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claims {
    /// The value of the issuer's claim for subjects.
    pub subject: String,
    /// The groups, in ascending order.
    pub groups: Vec<String>,
    /// When the token expires, as a time of day.
    pub expires: LogTime,
}

/// A token with a valid form and an allowed algorithm.
pub struct Jwt<'a> {
    text: &'a [u8],
    /// A row of [`ALGORITHMS`].
    algorithm: (&'static str, Algorithm, &'static str),
    header: Value,
    claims: Value,
}

impl<'a> Jwt<'a> {
    /// Parses a token.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`, like each error of this type.
    pub fn parse(text: &'a [u8]) -> Result<Self, Refusal> {
        if text.len() > TOKEN_BYTES_MAX {
            return Err(refused(format_args!("has more than {TOKEN_BYTES_MAX} bytes")));
        }
        let malformed = || refused("is malformed: it needs a header, claims and a signature");
        let object = |part: &[u8]| object(part).ok_or_else(malformed);
        let mut parts = text.split(|byte| *byte == b'.');
        let (Some(header), Some(claims), signature, None) =
            (parts.next(), parts.next(), parts.next(), parts.next())
        else {
            return Err(malformed());
        };
        let header = object(header)?;
        let name = header["alg"].as_str().unwrap_or_default();
        if name.eq_ignore_ascii_case("none") || signature.is_none_or(<[u8]>::is_empty) {
            return Err(refused("is unsigned"));
        }
        let Some(algorithm) = ALGORITHMS.into_iter().find(|(known, ..)| *known == name) else {
            let allowed = ALGORITHMS.map(|(known, ..)| known).join(", ");
            let name = quoted(name);
            return Err(refused(format_args!("has the algorithm {name}; allowed are {allowed}")));
        };
        if header.get("crit").is_some() {
            return Err(refused("has the header `crit`, and no extension is supported"));
        }
        let kind = header["typ"].as_str().unwrap_or_default();
        if has_another_purpose(kind) {
            return Err(refused(format_args!("is no access token, but a {}", quoted(kind))));
        }
        Ok(Self { text, algorithm, header, claims: object(claims)? })
    }

    /// The claim `iss`; empty if it is no text.
    #[must_use]
    pub fn issuer(&self) -> &str {
        self.claims["iss"].as_str().unwrap_or_default()
    }

    /// The header `kid`; empty if it is no text.
    #[must_use]
    pub fn key_id(&self) -> &str {
        self.header["kid"].as_str().unwrap_or_default()
    }

    /// Checks the audience and the times at the time of day `now`, and reads the other claims.
    ///
    /// # Errors
    /// If one of them is missing or wrong.
    pub fn claims(&self, issuer: &Issuer, now: LogTime) -> Result<Claims, Refusal> {
        let audiences = || texts(&self.claims["aud"]);
        if !audiences().any(|audience| issuer.audiences.iter().any(|known| known == audience)) {
            let first = quoted(audiences().next().unwrap_or_default());
            return Err(refused(format_args!(
                "is meant for another audience, {first}: request one for this cluster"
            )));
        }
        let Some(expires) = self.time("exp")? else {
            return Err(refused("has no expiry: it needs the claim `exp`"));
        };
        if expires <= now {
            let at = expires.to_timestamp();
            let refusal = refused(format_args!("expired at {at}: get a new one from its issuer"));
            return Err(refusal.with("token", "expired"));
        }
        if let Some(start) = self.time("nbf")?.filter(|start| *start > now.after(CLOCK_SKEW)) {
            let at = start.to_timestamp();
            let refusal =
                refused(format_args!("is not yet valid, but from {at}: check the clocks"));
            return Err(refusal.with("token", "early"));
        }
        let is_name = |name: &&str| {
            (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control)
        };
        let claim = &issuer.subject_claim;
        let Some(subject) = find(&self.claims, claim).and_then(Value::as_str).filter(is_name)
        else {
            return Err(refused(format_args!(
                "has no subject: the claim {claim:?} must be a text of 1 to {NAME_BYTES_MAX} bytes"
            )));
        };
        // Many providers let a user enter any address. Kubernetes has the same rule.
        let verified = self.claims.get("email_verified");
        if claim == "email" && verified.is_some_and(|value| *value != true && *value != "true") {
            return Err(refused("has an email address that its issuer has not verified"));
        }
        let groups = find(&self.claims, &issuer.groups_claim).into_iter().flat_map(texts);
        let mut groups: Vec<_> = groups.filter(is_name).map(str::to_owned).collect();
        groups.sort();
        groups.dedup();
        Ok(Claims { subject: subject.to_owned(), groups, expires })
    }

    /// The keys that may have signed the token: those with its key id, or all if one side has no id.
    /// Empty if the issuer has none of them.
    ///
    /// # Errors
    /// If the key with that id is not for the token's algorithm.
    pub fn keys<'k>(&self, issuer: &'k Issuer) -> Result<Vec<&'k PublicKey>, Refusal> {
        let id = self.key_id();
        let (name, _, key_type) = self.algorithm;
        let is_named = issuer.keys.iter().any(|key| !id.is_empty() && key.key_id == id);
        // If no key has the token's id, only the keys without an id are candidates.
        let wanted = if is_named { id } else { "" };
        let keys = issuer.keys.iter().filter(|key| id.is_empty() || key.key_id == wanted);
        let fits =
            |key: &&PublicKey| key.key_type == key_type && ["", name].contains(&&*key.algorithm);
        let keys: Vec<_> = keys.filter(fits).collect();
        if is_named && keys.is_empty() {
            let id = quoted(id);
            return Err(refused(format_args!(
                "has the algorithm {name}, but key {id} has another"
            )));
        }
        Ok(keys)
    }

    /// Whether one of [`Jwt::keys`] has signed the token. This is the expensive step.
    #[must_use]
    pub fn is_signed_with(&self, issuer: &Issuer, key: &PublicKey) -> bool {
        provider::install();
        let key = match &*key.key_type {
            "RSA" => DecodingKey::from_rsa_raw_components(&key.material, &key.exponent),
            "Ed25519" => DecodingKey::from_ed_der(&key.material),
            _ => DecodingKey::from_ec_der(&key.material),
        };
        let (_, algorithm, _) = self.algorithm;
        let mut validation = Validation::new(algorithm);
        validation.set_issuer(&[&issuer.url]);
        validation.set_audience(&issuer.audiences);
        validation.set_required_spec_claims(&["iss", "aud", "exp"]);
        // The library would read the system's clock, and the result could not be cached.
        validation.validate_exp = false;
        jsonwebtoken::decode::<IgnoredAny>(self.text, &key, &validation).is_ok()
    }

    fn time(&self, claim: &str) -> Result<Option<LogTime>, Refusal> {
        let Some(value) = self.claims.get(claim) else { return Ok(None) };
        let malformed = || refused(format_args!("is malformed: the claim `{claim}` is no number"));
        let millis = value.as_f64().ok_or_else(malformed)? * 1_000.0;
        Ok(Some(LogTime::from_millis((millis as u64).min(TIME_MAX_MS))))
    }
}

impl core::fmt::Debug for Jwt<'_> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str("Jwt(..)")
    }
}

/// A claim that is one text, or a list of texts.
fn texts(claim: &Value) -> impl Iterator<Item = &str> {
    claim
        .as_array()
        .map_or(core::slice::from_ref(claim), Vec::as_slice)
        .iter()
        .filter_map(Value::as_str)
}

/// The claim at a path. A dot may be part of a name, as in `kubernetes.io.namespace`.
fn find<'v>(object: &'v Value, path: &str) -> Option<&'v Value> {
    let below = |dot: usize| find(object.get(&path[..dot])?, &path[dot + 1..]);
    object.get(path).or_else(|| path.match_indices('.').find_map(|(dot, _)| below(dot)))
}
