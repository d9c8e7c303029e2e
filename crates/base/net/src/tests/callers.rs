//! Tests of what a listener knows about a caller: the names in its certificate, and whether the
//! connection may carry a token.

use std::{fs, sync::Arc};

use rcgen::{CertificateParams, CustomExtension, DnType, DnValue, KeyPair, SanType};
use rustls::pki_types::ServerName;
use tokio::{io::AsyncReadExt as _, net::TcpStream};
use tokio_rustls::TlsConnector;
use tokio_stream::StreamExt as _;

use super::Place;
use crate::{
    Caller, ListenOptions, Pool, Tls, client_config, incoming,
    x509::{Fields, IDENTITIES_MAX},
};
use quorate_runtime::tcp::TcpListener;
use quorate_types::Duration;

/// A certificate with the common name `admin`, and its key.
fn certificate(signer: &Place, names: Vec<SanType>) -> (String, String) {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "admin");
    params.subject_alt_names = names;
    let key = KeyPair::generate().unwrap();
    (params.signed_by(&key, &signer.ca).unwrap().pem(), key.serialize_pem())
}

fn dns(name: &str) -> SanType {
    SanType::DnsName(name.try_into().unwrap())
}

fn uri(name: &str) -> SanType {
    SanType::URI(name.try_into().unwrap())
}

/// The caller as the listener sees it; `None` if the listener rejects it.
async fn connect(place: &Place, tls: &Arc<Tls>, own: Option<&(String, String)>) -> Option<Caller> {
    let listener =
        TcpListener::bind(std::net::SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
    let address = listener.local_addr().unwrap();
    let options = ListenOptions {
        listener: "client",
        pool: Pool::without_budget(8),
        handshake_timeout: Duration::from_secs(20),
        tls: Some(Arc::clone(tls)),
        meter: Arc::new(()),
    };
    let mut connections = incoming(listener, options);
    let own = own.map(|(cert, key)| (cert.as_bytes(), key.as_bytes()));
    let config = client_config(&fs::read(place.path("ca.pem")).unwrap(), own).unwrap();
    let client = async {
        let tcp = TcpStream::connect(address).await?;
        let name = ServerName::try_from("node").unwrap();
        TlsConnector::from(config).connect(name, tcp).await?.read_u8().await
    };
    tokio::select! {
        accepted = connections.next() => Some(accepted.unwrap().unwrap().caller().clone()),
        _rejected = client => None,
    }
}

#[tokio::test]
async fn a_certificate_gives_its_uris_then_its_dns_names_then_its_common_name() {
    let place = Place::new();
    let tls = Tls::for_clients(place.peer(&["node"]), Vec::new()).unwrap();
    let names = async |names| {
        let caller = connect(&place, &tls, Some(&certificate(&place, names))).await.unwrap();
        assert!(caller.is_confidential());
        caller.identities().unwrap().to_vec()
    };
    let mixed = vec![
        dns("Web.Example"),
        dns("*.example"),
        dns("spiffe://example/admin"),
        uri("admin.example"),
        uri("CN=system:admin"),
        dns("CN=root"),
        SanType::IpAddress([10, 0, 0, 1].into()),
        SanType::Rfc822Name("admin@example".try_into().unwrap()),
        uri("spiffe://example/Web"),
    ];
    assert_eq!(names(mixed).await, ["spiffe://example/Web", "web.example", "cn=root", "CN=admin"]);
    assert_eq!(names(Vec::new()).await, ["CN=admin"]);
    let many = (0..100).map(|number| dns(&format!("host-{number}"))).collect();
    assert_eq!(names(many).await.len(), IDENTITIES_MAX + 1);
}

#[test]
fn an_unusual_subject_or_a_malformed_name_hides_no_other_name() {
    let mut params = CertificateParams::default();
    let subject = &mut params.distinguished_name;
    subject.push(DnType::CommonName, DnValue::BmpString("admin".try_into().unwrap()));
    let second_common_name = DnType::CustomDnType(vec![2, 5, 4, 3]);
    subject.push(second_common_name, DnValue::UniversalString("root".try_into().unwrap()));
    // A DNS name that is not UTF-8, an empty one, "Web", and a URI that is not ASCII.
    let names = b"\x30\x10\x82\x01\xff\x82\x00\x82\x03Web\x86\x04a:\xc3\xa4".to_vec();
    params.custom_extensions.push(CustomExtension::from_oid_content(&[2, 5, 29, 17], names));
    let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
    assert_eq!(Fields::parse(certificate.der()).unwrap().identities, ["a:ä", "web"]);
}

#[tokio::test]
async fn an_optional_certificate_may_be_absent_but_not_from_another_ca() {
    let (place, strangers) = (Place::new(), Place::new());
    let tls = Tls::for_any_clients(place.peer(&["node"]), Vec::new()).unwrap();
    let bare = connect(&place, &tls, None).await.unwrap();
    assert!(bare.is_confidential() && bare.identities().is_none());
    let own = certificate(&place, vec![dns("web")]);
    let known = connect(&place, &tls, Some(&own)).await.unwrap();
    assert_eq!(known.identities().unwrap().to_vec(), ["web", "CN=admin"]);
    assert!(
        connect(&place, &tls, Some(&certificate(&strangers, vec![dns("web")]))).await.is_none()
    );

    let strict = Tls::for_clients(place.peer(&["node"]), Vec::new()).unwrap();
    assert!(connect(&place, &strict, None).await.is_none());
}

#[tokio::test]
async fn a_client_of_the_same_ca_cannot_pose_as_a_node() {
    let place = Place::new();
    let peers = place.tls(&["node"], Some("node"));
    let client = certificate(&place, vec![uri("spiffe://node"), dns("web")]);
    assert!(connect(&place, &peers, Some(&client)).await.is_none());
    assert!(connect(&place, &peers, None).await.is_none());
    assert!(connect(&place, &peers, Some(&certificate(&place, vec![dns("node")]))).await.is_some());
}

#[test]
fn plaintext_may_carry_a_token_only_from_loopback() {
    let is_confidential =
        |from: &str| Caller::in_plaintext(from.parse().unwrap()).is_confidential();
    assert_eq!(["127.0.0.2", "::1", "::ffff:127.0.0.1"].map(is_confidential), [true; 3]);
    assert_eq!(["10.0.0.1", "fd00::1", "::ffff:10.0.0.1"].map(is_confidential), [false; 3]);
}

#[test]
fn a_login_token_outlasts_its_expiry_only_while_its_connection_keeps_using_it() {
    let busy = Caller::default();
    let hash = [1; 32];
    assert!([9, 18, 27].into_iter().all(|now_ms| busy.uses_login(hash, 10, now_ms, 10)));
    assert!(!Caller::default().uses_login(hash, 10, 28, 10), "another connection");
    assert!(!busy.uses_login([2; 32], 10, 28, 10), "another token");
    assert!(!busy.uses_login(hash, 10, 37, 10), "it was idle");
}
