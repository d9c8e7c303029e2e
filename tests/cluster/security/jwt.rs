//! Each listener that takes a token takes a JWT too, also one of 15 KiB.

use std::time::Duration;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate::{
    pb::auth::v1::{Binding, CreateIssuerRequest, Match, SetBindingRequest},
    testing::Cluster,
};
use quorate_harness::http::Request;
use quorate_jwt::testing::{AUDIENCE, TestIssuer};
use quorate_net::Token;
use serde_json::json;
use tokio::time::timeout;

use super::target::{HOME, Target, must};
use crate::LIMIT;

#[tokio::test]
async fn each_listener_treats_a_valid_jwt_like_a_token_and_an_expired_one_like_an_unknown_one() {
    let (target, issuer) = (Target::start(Cluster::builder(1).auth()).await, TestIssuer::start());
    let (mut client, admin) =
        (must("a connection", target.connect(HOME)).await, Some(&target.admin));
    let path = |method| format!("/quorate.auth.v1.AuthService/{method}");
    let (name, url, audiences) = ("idp".to_owned(), issuer.url().into(), vec![AUDIENCE.into()]);
    let request =
        CreateIssuerRequest { name, url, audiences, jwks: issuer.jwks(), ..Default::default() };
    must("an issuer", client.call(&path("CreateIssuer"), admin, &request)).await;
    let (kind, name, roles) = (Match::Group.into(), "operators".into(), vec!["admin".into()]);
    let binding =
        Binding { issuer: "idp".into(), r#match: kind, name, roles, ..Default::default() };
    let request = SetBindingRequest { binding: Some(binding), ..Default::default() };
    must("a binding", client.call(&path("SetBinding"), admin, &request)).await;
    let mut claims = issuer.claims("ada", Duration::from_secs(3_600));
    let groups = (0..280).map(|number| format!("{number:036}"));
    claims["groups"] = groups.chain(["operators".to_owned()]).collect();
    let valid: Token = issuer.sign(&claims).parse().expect("a JWT");
    claims["exp"] = json!(1);
    let (expired, unknown) = (issuer.sign(&claims).parse().expect("a JWT"), Token::generate());

    for listener in &target.listeners {
        must(listener.name, listener.visit(HOME, &valid)).await;
        let serves = async |token| {
            timeout(LIMIT, listener.visit(HOME, token)).await.expect("it responds").is_ok()
        };
        assert_eq!(serves(&expired).await, serves(&unknown).await, "{}", listener.name);
    }
    // These take the token as a password, or somewhere else.
    let (etcd, http) = (target.cluster.etcd_address(1), target.cluster.http_address(1));
    for (token, is_served) in [(valid.expose(), true), (expired.expose(), false)] {
        let basic = format!("Authorization: Basic {}\r\n", STANDARD.encode(format!("any:{token}")));
        let login = json!({"name": "any", "password": token}).to_string();
        let event = format!(
            "Authorization: Bearer {token}\r\nContent-Type: application/json\r\n\
             ce-specversion: 1.0\r\nce-id: 1\r\nce-source: s\r\nce-type: t\r\n"
        );
        for (address, route, headers, body) in [
            (http, "GET /config/a/b", &*basic, ""),
            (http, "POST /events/a", &event, "{}"),
            (etcd, "POST /v3/auth/authenticate", "", &login),
            (etcd, "POST /v3/lease/grant", &format!("Authorization: {token}\r\n"), r#"{"TTL":9}"#),
        ] {
            let response = Request { headers, body, ..Request::new(route) }.fetch(address).await;
            let response = response.expect("it responds");
            assert_eq!(response.status < 300, is_served, "{route}: {}", response.body);
        }
    }
    assert_eq!(issuer.fetches(), 0, "its keys were given");
}
