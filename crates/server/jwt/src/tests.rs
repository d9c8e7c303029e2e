//! Each kind of wrong token, key set and address. OpenSSL has signed the tokens in `vectors.txt`.

use base64::{
    Engine as _,
    engine::general_purpose::{STANDARD, URL_SAFE, URL_SAFE_NO_PAD},
};
use serde_json::{Value, json};

use crate::{
    Address, Claims, Jwt, claimed_caller, read_keys,
    testing::{AUDIENCE, TestIssuer},
};
use quorate_proto::{auth::v1::Issuer, command::v1::Reason};
use quorate_types::LogTime;

const VECTORS: &str = include_str!("vectors.txt");

fn issuer(jwks: &str) -> Issuer {
    Issuer {
        url: "i".into(),
        audiences: vec![AUDIENCE.into()],
        subject_claim: "sub".into(),
        groups_claim: "groups".into(),
        keys: read_keys(jwks.as_bytes()).unwrap().keys,
        ..Issuer::default()
    }
}

/// All steps, one second after the epoch.
fn check(token: &str, issuer: &Issuer) -> Result<Claims, String> {
    let steps = || {
        let jwt = Jwt::parse(token.as_bytes())?;
        let claims = jwt.claims(issuer, LogTime::from_millis(1_000))?;
        Ok(jwt.keys(issuer)?.iter().any(|key| jwt.is_signed_with(issuer, key)).then_some(claims))
    };
    let claims = steps().map_err(|refusal: quorate_proto::command::v1::Refusal| {
        assert_eq!(refusal.reason(), Reason::Unauthenticated);
        refusal.message
    });
    claims?.ok_or_else(|| "no key".to_owned())
}

fn claims_with(changes: &Value) -> Value {
    let mut claims = json!({"iss": "i", "aud": AUDIENCE, "sub": "s", "exp": 2});
    let object = claims.as_object_mut().unwrap();
    object.extend(changes.as_object().unwrap().clone());
    object.retain(|_, value| !value.is_null());
    claims
}

#[test]
fn each_algorithm_accepts_a_token_of_openssl_and_no_changed_one() {
    let mut lines = VECTORS.lines();
    let issuer = issuer(lines.next().unwrap());
    assert_eq!(lines.clone().count(), crate::keys::ALGORITHMS.len());
    let other = URL_SAFE_NO_PAD.encode(claims_with(&json!({"sub": "root"})).to_string());
    for token in lines {
        assert_eq!(check(token, &issuer).unwrap().subject, "s");
        let forged = token.replace(token.split('.').nth(1).unwrap(), &other);
        assert_eq!(check(&forged, &issuer).unwrap_err(), "no key");
    }
}

#[test]
fn a_wrong_token_is_refused_with_its_own_reason() {
    let (signer, stranger) = (TestIssuer::start(), TestIssuer::start());
    let (issuer, kid, valid) = (issuer(&signer.jwks()), signer.key_id(), claims_with(&json!({})));
    let with = |changes: Value| signer.sign(&claims_with(&changes));
    let headed = |header: Value| signer.sign_with_header(&header, &valid);
    let token = signer.sign(&valid);
    let own_key = serde_json::from_str::<Value>(&stranger.jwks()).unwrap()["keys"][0].take();
    for (token, reason) in [
        (with(json!({"exp": 1})), "expired at"),
        (with(json!({"exp": -5})), "expired at"),
        (with(json!({"exp": null})), "has no expiry"),
        (with(json!({"exp": "9999999999"})), "`exp` is no number"),
        (with(json!({"nbf": 32})), "not yet valid"),
        (with(json!({"nbf": "32"})), "`nbf` is no number"),
        (with(json!({"aud": ["other", "quorate2"]})), "another audience, \"other\""),
        (with(json!({"aud": null})), "another audience"),
        (with(json!({"iss": "other"})), "no key"),
        (with(json!({"sub": null})), "has no subject"),
        (with(json!({"sub": "a\nb"})), "has no subject"),
        (with(json!({"padding": "x".repeat(13_000)})), "more than 16384 bytes"),
        (headed(json!({"alg": "none"})), "is unsigned"),
        (headed(json!({"alg": "nOnE"})), "is unsigned"),
        (token[..=token.rfind('.').unwrap()].to_owned(), "is unsigned"),
        (token[..token.rfind('.').unwrap()].to_owned(), "is unsigned"),
        (headed(json!({"alg": "HS256", "kid": kid})), "the algorithm \"HS256\""),
        (headed(json!({"alg": "RS256", "kid": kid})), "the algorithm RS256, but key"),
        (headed(json!({"alg": "ES256", "crit": ["x"], "x": 1})), "`crit`"),
        (headed(json!({"alg": "ES256", "typ": "logout+jwt"})), "is no access token"),
        (headed(json!({"alg": "ES256", "typ": "application/DPoP+JWT"})), "is no access token"),
        (stranger.sign(&valid), "no key"),
        (stranger.sign_with_header(&json!({"alg": "ES256", "kid": kid}), &valid), "no key"),
        (stranger.sign_with_header(&json!({"alg": "ES256", "jwk": own_key}), &valid), "no key"),
        (format!("{token}.x.y"), "is malformed"),
        ("a.b.c".to_owned(), "is malformed"),
    ] {
        let message = check(&token, &issuer).expect_err(reason);
        assert!(message.contains(reason) && !message.contains(&token), "{reason}: {message}");
    }
    for token in [
        headed(json!({"alg": "ES256"})),
        headed(json!({"alg": "ES256", "typ": "JWT"})),
        headed(json!({"alg": "ES256", "typ": "at+jwt"})),
        headed(json!({"alg": "ES256", "typ": "application/at+JWT"})),
        with(json!({"aud": ["other", AUDIENCE], "nbf": 31, "exp": 1.5})),
        with(json!({"exp": u64::MAX})),
    ] {
        assert!(check(&token, &issuer).unwrap().expires.to_timestamp().to_string().ends_with('Z'));
    }
}

#[test]
fn subjects_and_groups_are_found_in_nested_claims_and_in_names_with_dots() {
    let signer = TestIssuer::start();
    let claims = json!({
        "realm_access": {"roles": ["b", "a", 7, "a"]}, "kubernetes.io": {"namespace": "shop"},
        "https://example.org/groups": ["c"], "email": "ada@example.org", "email_verified": false,
    });
    let token = signer.sign(&claims_with(&claims));
    let read = |subject: &str, groups: &str| {
        let (subject_claim, groups_claim) = (subject.into(), groups.into());
        let claims =
            check(&token, &Issuer { subject_claim, groups_claim, ..issuer(&signer.jwks()) });
        claims.map(|claims| format!("{} {}", claims.subject, claims.groups.join(",")))
    };
    assert_eq!(read("sub", "realm_access.roles").unwrap(), "s a,b");
    assert_eq!(read("sub", "kubernetes.io.namespace").unwrap(), "s shop");
    assert_eq!(read("kubernetes.io.namespace", "https://example.org/groups").unwrap(), "shop c");
    assert_eq!(read("sub", "missing").unwrap(), "s ");
    assert!(read("email", "groups").unwrap_err().to_string().contains("not verified"));
}

#[test]
fn a_key_set_keeps_only_public_keys_for_signatures_in_a_fixed_order() {
    let set: Value = serde_json::from_str(VECTORS.lines().next().unwrap()).unwrap();
    let read = |keys: Vec<Value>| read_keys(json!({ "keys": keys }).to_string().as_bytes());
    let all = set["keys"].as_array().unwrap().clone();
    assert_eq!(read(all.iter().rev().chain(&all).cloned().collect()), read(all.clone()));
    let rsa_with = |field: &str, value: Value| {
        let mut key = all[0].clone();
        key[field] = value;
        key
    };
    let short = URL_SAFE_NO_PAD.encode([0xff; 128]);
    for (field, value, why) in [
        ("use", json!("enc"), "`use` \"enc\""),
        ("key_ops", json!(["encrypt"]), "`key_ops`"),
        ("alg", json!("RSA-OAEP"), "`alg` \"RSA-OAEP\""),
        ("alg", json!("ES256"), "`alg` \"ES256\""),
        ("n", json!(short), "1024 bits"),
        ("n", json!("?"), "`n` that is not base64"),
        ("e", json!(null), "no `e`"),
        ("kty", json!("new"), "type \"new\""),
    ] {
        let key = rsa_with(field, value);
        assert!(read(vec![key.clone()]).unwrap_err().to_string().contains(why), "{why}");
        let set = read(vec![key, all[1].clone()]).unwrap();
        assert!(set.keys.len() == 1 && set.skipped.contains(why), "{set:?}");
    }
    let modulus = URL_SAFE_NO_PAD.decode(all[0]["n"].as_str().unwrap()).unwrap();
    for (field, value) in [
        ("d", json!(null)),
        ("k", json!("")),
        ("key_ops", json!([])),
        ("n", json!(STANDARD.encode(&modulus))),
        ("n", json!(URL_SAFE.encode([&[0][..], &modulus[..]].concat()))),
    ] {
        assert_eq!(read(vec![rsa_with(field, value)]), read(vec![all[0].clone()]), "{field}");
    }
    assert!(read(vec![rsa_with("d", json!("AQAB"))]).unwrap_err().to_string().contains("private"));
    let many = (0..65).map(|number| rsa_with("kid", json!(number.to_string())));
    assert!(read(many.collect()).unwrap_err().to_string().contains("65 keys"));
    assert!(read_keys(b"<html>").is_err());
}

#[test]
fn the_caller_of_a_refused_token_is_named_within_bounds_and_as_unverified() {
    let signer = TestIssuer::start();
    let known = Issuer { name: "co".into(), ..issuer(&signer.jwks()) };
    let claimed = |changes: Value| {
        let token = signer.sign_with_header(&json!({"alg": "none"}), &claims_with(&changes));
        claimed_caller(token.as_bytes(), [&known].into_iter())
    };
    assert_eq!(claimed(json!({"sub": "a\nb"})), "(unverified) co:a?b");
    assert_eq!(claimed(json!({"iss": "https://other"})), "(unverified) https://other:s");
    assert!(claimed(json!({"iss": "é".repeat(999), "sub": "x".repeat(999)})).len() < 300);
}

#[test]
fn an_address_needs_tls_unless_it_is_on_loopback() {
    for url in
        ["https://example.org", "http://127.0.0.1:1/a?b", "http://[::1]/", "http://localhost"]
    {
        assert!(Address::parse(url).unwrap().path.starts_with('/'));
    }
    for url in
        ["http://example.org", "http://localhost.example.org", "file:///k", "https://a:b@c", ""]
    {
        assert!(Address::parse(url).is_err(), "{url}");
    }
    let [a, b, c] =
        ["https://A/x", "https://a:443/y", "https://a:1"].map(|url| Address::parse(url).unwrap());
    assert!(a.has_origin_of(&b) && !a.has_origin_of(&c));
}
