//! Spring Cloud Config's API, and what all routes of the HTTP listener share.
//!
//! The expected answers were recorded from Spring's own server by `tests/conformance/spring`.

use std::{collections::BTreeMap, fs, net::SocketAddr};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate::{
    client::{Client, Error, Reason},
    pb::{
        auth::v1::{Access, CreateRoleRequest, CreateTokenRequest, CreateUserRequest, Grant, Kind},
        config::v1::{Format, PublishRequest},
    },
    testing::Cluster,
};
use quorate_harness::http::Request;
use quorate_net::Token;
use serde_json::Value;

use crate::{eventually, tls::metrics};

const CASES: &str = include_str!("../conformance/spring/cases.txt");
const ANSWERS: &str = include_str!("../conformance/spring/answers.txt");

/// Sends a request without a body, and returns the status and the body of the response.
async fn ask(node: SocketAddr, line: &str, headers: &str) -> (u16, String) {
    let request = Request { host: "db", headers, ..Request::new(line) };
    let response = request.fetch(node).await.expect("the node answers");
    (response.status, response.body)
}

async fn publish(client: &Client, name: &str, text: &str) -> Result<(), Error> {
    let format = if name.ends_with("ml") { Format::Yaml } else { Format::Text };
    client.configs().publish(PublishRequest::new(name, format, text)).await.map(drop)
}

/// The documents of the cases, and whether each is valid.
fn documents() -> BTreeMap<(String, bool), String> {
    let (mut documents, mut label, mut current) = (BTreeMap::new(), "", None);
    for line in CASES.lines() {
        match (line.split_at_checked(3), current.clone()) {
            (Some(("== ", name)), _) => (label, current) = (name, None),
            (Some(("?? ", _)), _) => current = None,
            (Some((mark @ ("-- " | "!! "), name)), _) => {
                let key = (format!("{label}/spring/{name}"), mark == "-- ");
                documents.insert(key.clone(), String::new());
                current = Some(key);
            }
            (_, Some(key)) => {
                let line = line.replace("<SP>", " ").replace("<TAB>", "\t").replace("<CR>", "\r");
                let text: &mut String = documents.entry(key).or_default();
                text.push_str(&line.replace("<BOM>", "\u{feff}"));
                text.push('\n');
            }
            _ => {}
        }
    }
    documents
}

#[tokio::test]
async fn answers_equal_those_of_springs_server_and_what_it_cannot_load_is_not_published() {
    let cluster = Cluster::builder(1).http().start().await;
    let (client, node) = (cluster.client(), cluster.http_address(1));
    for ((name, is_valid), text) in documents() {
        match publish(&client, &name, &text).await {
            Ok(()) => assert!(is_valid, "{name} was published"),
            Err(error) => {
                assert!(
                    !is_valid && error.reason() == Some(Reason::InvalidConfig),
                    "{name}: {error}"
                );
            }
        }
    }
    let accept = "Accept: application/vnd.spring-cloud.config-server.v2+json\r\n";
    // A JSON value has no order of keys, but the order of the origins shows it.
    let origins = |json: &str| {
        let starts = json.split("\"origin\":\"").skip(1);
        Vec::from_iter(starts.filter_map(|rest| rest.split('"').next()).map(str::to_owned))
    };
    let mut wrong = Vec::new();
    assert!(ANSWERS.lines().count() > 20);
    for (path, expected) in ANSWERS.lines().map(|line| line.split_once(' ').unwrap()) {
        let (status, body) = ask(node, &format!("GET /config/{path}"), accept).await;
        let mut answer: Value = serde_json::from_str(&body).unwrap();
        answer["version"] = Value::Null;
        let is_equal = match expected {
            "refused" => status == 400,
            _ => {
                answer == serde_json::from_str::<Value>(expected).unwrap()
                    && origins(&body) == origins(expected)
            }
        };
        if !is_equal {
            wrong.push(format!("{path}\n  Spring:  {expected}\n  Quorate: {body}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));

    assert!(publish(&client, "spring/shop", "a: 1").await.is_err(), "Spring would never read it");
    publish(&client, "spring/shop.yml", "b: 1\na: x").await.unwrap();
    let plain = r#"{"name":"shop","profiles":["prod"],"label":null,"version":"spring/shop.yml@1","state":null,"propertySources":[{"name":"spring/shop.yml","source":{"b":1,"a":"x"}}]}"#;
    assert_eq!(ask(node, "GET /config/shop/prod", "").await, (200, plain.to_owned()));

    let many = Vec::from_iter((0..65).map(|n| format!("p{n}"))).join(",");
    for (line, headers, expected) in [
        ("GET /readyz", "", 200),
        ("GET /shop/prod", "", 404),
        ("POST /config/shop/prod", "", 405),
        ("GET /config/shop-prod.yml", "", 400),
        ("GET /config/main/shop-prod.yml", "", 400),
        ("GET /config//shop/prod", "", 400),
        ("GET /config/shop//team", "", 400),
        ("GET /config/shop/%20,", "", 400),
        ("GET /config/shop/prod/a,b", "", 400),
        ("GET /config/%ff/prod", "", 400),
        (&*format!("GET /config/shop/{many}"), "", 400),
        ("GET /config/shop/prod", "Origin: http://db\r\n", 403),
        ("GET /config/shop/prod", "Sec-Fetch-Site: cross-site\r\n", 403),
        ("POST /events/orders", "Content-Length: 999999999\r\n", 413),
        ("POST /events/orders", "Content-Length: 9\r\nGrpc-Timeout: 50m\r\n", 504),
    ] {
        let (status, body) = ask(node, line, headers).await;
        assert_eq!(status, expected, "{line} {headers}: {body}");
    }
    let counted = r#"{service="http.Spring",method="GetEnvironment",code="OK"}"#;
    assert!(metrics(cluster.admin_address(1)).await.contains(counted));
}

#[tokio::test]
async fn a_request_gets_the_files_that_it_means_or_an_error_that_names_the_remedy() {
    let builder = Cluster::builder(1).http().settings("http_allowed_hosts = ['quorate.shop']");
    let cluster = builder.start().await;
    let (client, node) = (cluster.client(), cluster.http_address(1));
    publish(&client, "spring/shop-prod.yml", "from: no label").await.unwrap();
    publish(&client, "team/spring/shop-prod.yml", "from: team").await.unwrap();
    for (path, status, text) in [
        ("shop/prod/", 200, "no label"),
        ("shop/prod/%20", 200, "no label"),
        ("shop/dev,%20prod%20,", 200, "no label"),
        ("shop/prod/main", 200, "no label"),
        ("shop/prod/master/", 200, "no label"),
        ("shop/prod/team/", 200, r#""from":"team""#),
        ("shop/prod/team(_)", 200, r#""from":"team""#),
        ("cart/prod/team", 200, r#""propertySources":[]"#),
        ("shop/prod/taem", 404, "remove spring.cloud.config.label"),
        ("shop/prod/tea", 404, "tea/spring/"),
    ] {
        let answer = ask(node, &format!("GET /config/{path}"), "").await;
        assert!(answer.0 == status && answer.1.contains(text), "{path}: {answer:?}");
    }
    publish(&client, "main/spring/cart.yml", "from: main").await.unwrap();
    assert!(ask(node, "GET /config/shop/prod/main", "").await.1.contains("no label"));
    assert!(ask(node, "GET /config/cart/prod/main", "").await.1.contains(r#""from":"main""#));

    for (host, text) in [
        ("quorate.infra:7481", "no label"),
        ("Quorate.Shop.", "no label"),
        ("quorate.dev:7481", "--http-allowed-hosts quorate.dev,"),
    ] {
        let headers = "Accept-Encoding: gzip\r\n";
        let request = Request { host, headers, ..Request::new("GET /config/shop/prod") };
        let body = request.fetch(node).await.unwrap().body;
        assert!(body.contains(text), "{host}: {body}");
    }
}

#[tokio::test]
async fn a_file_that_the_caller_may_not_read_fails_the_request_whether_or_not_it_exists() {
    let cluster = Cluster::builder(1).http().auth().start().await;
    let (admin, node, token) = (cluster.client(), cluster.http_address(1), Token::generate());
    let grants = ["spring/application", "spring/shop.", "spring/shop-dev."].map(|name| Grant {
        access: Access::Read.into(),
        kind: Kind::Document.into(),
        name: name.into(),
        prefix: true,
    });
    let role =
        CreateRoleRequest { name: "dev".into(), grants: grants.into(), ..Default::default() };
    admin.auth().create_role(role).await.unwrap();
    let user =
        CreateUserRequest { name: "ada".into(), roles: vec!["dev".into()], ..Default::default() };
    admin.auth().create_user(user).await.unwrap();
    let new = CreateTokenRequest {
        user: "ada".into(),
        secret: Some(token.secret()),
        ..Default::default()
    };
    admin.auth().create_token(new).await.unwrap();
    publish(&admin, "spring/shop.yml", "a: shared").await.unwrap();

    let basic = |password: &str| {
        format!("Authorization: Basic {}\r\n", STANDARD.encode(format!("anyone:{password}")))
    };
    let ada = basic(token.expose());
    for (headers, expected) in [("", 401), (&*basic("wrong"), 401), (&*ada, 200)] {
        let (status, body) = ask(node, "GET /config/shop/dev", headers).await;
        assert_eq!((status, body.contains("shared")), (expected, expected == 200), "{body}");
    }
    let before = ask(node, "GET /config/shop/prod", &ada).await;
    assert!(before.0 == 403 && before.1.contains("spring/shop-prod."), "{before:?}");
    publish(&admin, "spring/shop-prod.yml", "a: secret").await.unwrap();
    assert_eq!(ask(node, "GET /config/shop/prod", &ada).await, before);
    let labelled = ask(node, "GET /config/shop/dev/main", &ada).await;
    assert!(labelled.0 == 403 && labelled.1.contains("config.label"), "{labelled:?}");
    let bearer = fs::read_to_string(cluster.token_file()).unwrap();
    let bearer = format!("Authorization: Bearer {}\r\n", bearer.trim());
    assert!(ask(node, "GET /config/shop/prod", &bearer).await.1.contains("secret"));
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_node_without_a_quorum_answers_503_instead_of_an_old_state() {
    let mut cluster = Cluster::builder(2).http().start().await;
    let node = cluster.http_address(1);
    eventually("the node to serve", async || {
        (ask(node, "GET /config/shop/prod", "").await.0 == 200).then_some(())
    })
    .await;
    cluster.kill(2).await;
    let (status, body) = ask(node, "GET /config/shop/prod", "").await;
    assert_eq!(status, 503, "{body}");
}
