//! Fetches from a real server: with TLS and a credential, and with each kind of wrong response.

use std::{fs, sync::Arc};

use rustls::{ServerConfig, pki_types::PrivatePkcs8KeyDer};

use super::KeyFetcher;
use quorate_api::KeySource as _;
use quorate_jwt::testing::TestIssuer;
use quorate_proto::auth::v1::Issuer;

/// A server for 127.0.0.1, and its certificate in PEM.
fn with_tls() -> (TestIssuer, String) {
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
    #[allow(deprecated, reason = "rustls has only the provider ring here")]
    let builder = ServerConfig::builder().with_no_client_auth();
    let config = builder.with_single_cert(vec![made.cert.der().clone()], key.into()).unwrap();
    (TestIssuer::with_tls(Some(Arc::new(config))), made.cert.pem())
}

#[tokio::test]
async fn a_credential_is_read_for_each_fetch_and_goes_only_to_its_origin_with_a_trusted_certificate()
 {
    let ((server, ca), (other, other_ca)) = (with_tls(), with_tls());
    let file = tempfile::NamedTempFile::new().unwrap();
    let fetcher = KeyFetcher::new(&format!("{}={}", server.url(), file.path().display())).unwrap();
    let issuer = Issuer { url: server.url().into(), ca, ..Issuer::default() };
    for token in ["first", "second"] {
        fs::write(file.path(), format!("{token}\n")).unwrap();
        assert_eq!(fetcher.fetch(&issuer).await.unwrap()[0].key_id, server.key_id());
        assert_eq!(server.last_authorization(), format!("Bearer {token}"));
    }
    for ca in [String::new(), other_ca.clone()] {
        assert!(fetcher.fetch(&Issuer { ca, ..issuer.clone() }).await.is_err());
    }
    assert_eq!(server.fetches(), 2);
    let elsewhere = Issuer { jwks_url: format!("{}/keys", other.url()), ca: other_ca, ..issuer };
    assert_eq!(fetcher.fetch(&elsewhere).await.unwrap()[0].key_id, other.key_id());
    assert_eq!(other.last_authorization(), "");
    for setting in ["https://a", "https://a=", "http://a=/file", "https://a/keys=/file"] {
        assert!(KeyFetcher::new(setting).is_err(), "{setting}");
    }
}

#[tokio::test]
async fn a_wrong_response_of_an_issuer_gives_an_error_and_no_keys() {
    let (server, fetcher) = (TestIssuer::start(), KeyFetcher::new("").unwrap());
    let issuer = Issuer { url: server.url().into(), ..Issuer::default() };
    let large = format!("{}{}", server.jwks(), " ".repeat(300_000));
    for (status, body, expected) in [
        (500, &*server.jwks(), "HTTP 500"),
        (302, "", "HTTP 302"),
        (401, "", "--issuer-credentials"),
        (200, "<html>", "not JSON"),
        (200, r#"{"keys":[]}"#, "has no key"),
        (200, &large, "at most 262144 bytes"),
    ] {
        server.respond(Some((status, body)));
        let error = fetcher.fetch(&issuer).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    let renamed = Issuer { url: format!("{}/", server.url()), ..issuer };
    assert!(
        fetcher
            .fetch(&renamed)
            .await
            .unwrap_err()
            .to_string()
            .contains("discovery names the issuer")
    );
}
