//! The page of a cluster with permissions: its server has an administrator's token, and lends it
//! to no viewer.

use quorate::pb::auth::v1::{
    Access, Binding, CreateIssuerRequest, CreateRoleRequest, CreateTokenRequest, CreateUserRequest,
    DeleteUserRequest, Grant, Kind, Match, SetBindingRequest,
    auth_service_client::AuthServiceClient,
};
use quorate_jwt::testing::{AUDIENCE, TestIssuer};
use quorate_net::Token;
use rustix::process::Signal;
use serde_json::{Value, json};
use tonic::{Request, transport::Channel};

use super::http::{OWN, Page, Response};
use crate::operations::up::Up;

const EVENTS: &str = "GET /api/events";
const RANGE: &str = "POST /api/rpc/quorate.kv.v1.KvService/Range";

/// The beginning of the names that the workload writes.
const WORKLOAD: &str = "qlab-";

async fn ask(page: Page, token: Option<&Token>, route: &str, body: &Value) -> Response {
    let header =
        token.map(|token| format!("\r\nQuorate-Token: {}", token.expose())).unwrap_or_default();
    let body = if body.is_null() { String::new() } else { body.to_string() };
    page.ask(route, &format!("{OWN}{header}"), &body).await
}

async fn call(page: Page, token: Option<&Token>, route: &str, body: &Value) -> (u16, Value) {
    let response = ask(page, token, route, body).await;
    (response.status, serde_json::from_slice(&response.bytes().await).expect(route))
}

fn signed<T>(token: &Token, message: T) -> Request<T> {
    let mut request = Request::new(message);
    let value = format!("Bearer {}", token.expose()).parse().expect("ASCII");
    request.metadata_mut().insert("authorization", value);
    request
}

/// A JWT that is bound to a user.
async fn jwt(auth: &mut AuthServiceClient<Channel>, admin: &Token, user: &str) -> Token {
    let issuer = TestIssuer::start();
    let (name, url, audiences) = ("idp".to_owned(), issuer.url().into(), vec![AUDIENCE.into()]);
    let new =
        CreateIssuerRequest { name, url, audiences, jwks: issuer.jwks(), ..Default::default() };
    auth.create_issuer(signed(admin, new)).await.expect("an issuer");
    let (issuer_name, kind, user) = ("idp".into(), Match::SubjectPrefix.into(), user.into());
    let binding = Binding { issuer: issuer_name, r#match: kind, user, ..Default::default() };
    let request = SetBindingRequest { binding: Some(binding), ..Default::default() };
    auth.set_binding(signed(admin, request)).await.expect("a binding");
    issuer.token("ada", std::time::Duration::from_secs(3_600)).parse().expect("a JWT")
}

/// Creates a user with one grant.
async fn user(
    auth: &mut AuthServiceClient<Channel>,
    admin: &Token,
    name: &str,
    grant: Grant,
) -> Token {
    let role = CreateRoleRequest { name: name.into(), grants: vec![grant], ..Default::default() };
    auth.create_role(signed(admin, role)).await.expect("a role");
    let roles = vec![name.into()];
    let user = CreateUserRequest { name: name.into(), roles, ..Default::default() };
    auth.create_user(signed(admin, user)).await.expect("a user");
    let token = Token::generate();
    let new = CreateTokenRequest {
        user: name.into(),
        secret: Some(token.secret()),
        ..Default::default()
    };
    auth.create_token(signed(admin, new)).await.expect("a token");
    token
}

/// Asks for each route in the server's source, with each method.
async fn only_the_version_is_served_without_a_token(page: Page) {
    let source = include_str!("../../../crates/lab/web/src/routes.rs");
    let paths = source.split(".route(").skip(1).map(|rest| rest.split('"').nth(1).expect("a path"));
    let paths = Vec::from_iter(paths.filter(|path| *path != "/api/info"));
    assert!(paths.len() > 10, "{paths:?}");
    for path in paths {
        // A request must be valid to reach the check.
        let (path, body) = match path {
            "/api/rpc/{*method}" => (RANGE.trim_start_matches("POST "), json!({"key": "YQ=="})),
            "/api/changes/{*method}" => {
                ("/api/changes/quorate.group.v1.GroupService/Replay", json!({}))
            }
            "/api/sql" => (path, json!({"sql": "SELECT 1"})),
            "/api/faults" => (path, json!({"kind": "kill", "node": 1, "for_ms": 1_000})),
            "/api/faults/{id}" => ("/api/faults/1", json!({})),
            "/api/experiments/{name}" => ("/api/experiments/any", json!({})),
            "/api/load" => (path, json!({"rate": 1})),
            _ => (path, json!({})),
        };
        for (method, body) in [("GET", &Value::Null), ("POST", &body), ("DELETE", &Value::Null)] {
            let (status, answer) = call(page, None, &format!("{method} {path}"), body).await;
            assert!(status == 405 || answer["needs_token"] == true, "{method} {path}: {answer}");
        }
    }
}

#[tokio::test]
async fn a_viewer_has_the_rights_of_its_own_token_only() {
    let flags = ["--nodes", "1", "--lab", "--auth"];
    let up = Up::start_with(tempfile::tempdir().unwrap(), &flags).await;
    let page = Page(up.base_port);
    // The page answers once the cluster has its administrator.
    page.call("GET /api/info", Value::Null, 200).await;
    let admin = Token::from_file(&up.dir.path().join("quorate-data/admin.token")).unwrap();
    let node = Channel::from_shared(format!("http://127.0.0.1:{}", page.0 + 1)).unwrap();
    let mut auth = AuthServiceClient::new(node.connect_lazy());
    let status = Grant::exact(Access::Read, Kind::Cluster, "status");
    let watcher = user(&mut auth, &admin, "watcher", status).await;
    let reader =
        user(&mut auth, &admin, "reader", Grant::exact(Access::Read, Kind::Key, "a")).await;

    let kill = json!({"kind": "kill", "node": 1, "for_ms": 600_000});
    let (unknown, foreign_key, load) =
        (Token::generate(), json!({"key": "Yg=="}), json!({"rate": 50}));
    let document = json!({"name": "a", "format": "FORMAT_TEXT", "expectedVersion": 0});
    for (route, body) in [
        ("POST /api/changes/quorate.config.v1.ConfigService/Publish", &document),
        (EVENTS, &Value::Null),
        (RANGE, &foreign_key),
        ("POST /api/faults", &kill),
        ("DELETE /api/faults", &Value::Null),
        ("DELETE /api/faults/1", &Value::Null),
        ("POST /api/load", &load),
    ] {
        for token in [None, Some(&unknown)] {
            let (status, answer) = call(page, token, route, body).await;
            assert_eq!((status, &answer["needs_token"]), (403, &json!(true)), "{route}: {answer}");
            assert!(!answer.to_string().contains(unknown.expose()));
        }
        let (status, answer) = call(page, Some(&reader), route, body).await;
        assert!(
            status == 403 && answer.to_string().contains("lacks the grant"),
            "{route}: {answer}"
        );
    }
    assert_eq!(call(page, Some(&reader), RANGE, &json!({"key": "YQ=="})).await.0, 200);
    let subject = jwt(&mut auth, &admin, "reader").await;
    assert_eq!(call(page, Some(&subject), RANGE, &json!({"key": "YQ=="})).await.0, 200);
    assert_eq!(call(page, Some(&subject), RANGE, &foreign_key).await.0, 403);
    assert_eq!(call(page, Some(&watcher), "POST /api/faults", &kill).await.0, 403);
    only_the_version_is_served_without_a_token(page).await;
    let seed = json!({"seed": 1});
    assert_eq!(call(page, Some(&reader), "POST /api/sim/plan", &seed).await.0, 200);

    assert_eq!(call(page, Some(&admin), "POST /api/load", &load).await.0, 200);
    ask(page, Some(&admin), EVENTS, &Value::Null).await.until(WORKLOAD).await;
    let mut stream = ask(page, Some(&watcher), EVENTS, &Value::Null).await;
    let mut seen = stream.until(r#""log":[["#).await;
    let delete = DeleteUserRequest { name: "watcher".into(), ..Default::default() };
    auth.delete_user(signed(&admin, delete)).await.unwrap();
    seen += &String::from_utf8(stream.bytes().await).unwrap();
    assert!(!seen.contains(WORKLOAD), "{seen}");

    // Without any node, only the administrator keeps its rights.
    assert_eq!(call(page, Some(&admin), "POST /api/faults", &kill).await.0, 200);
    assert_eq!(call(page, None, "DELETE /api/faults", &Value::Null).await.0, 503);
    assert_eq!(call(page, None, "POST /api/sim/plan", &seed).await.0, 503);
    assert_eq!(call(page, Some(&admin), "POST /api/sim/plan", &seed).await.0, 200);
    assert_eq!(call(page, Some(&admin), "DELETE /api/faults", &Value::Null).await.0, 200);
    up.end(Signal::INT).await;
}
