//! Tests of a real node's first token, recovery, admin port and DNS under permissions.

use std::{fs, path::Path};

use hickory_proto::{
    op::{Message, MessageType, OpCode, Query, ResponseCode},
    rr::{Name, RecordType},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpStream, UdpSocket},
    time::{Instant, sleep_until},
};

use crate::{Config, Scope, Server, request_recovery};
use quorate_api::Principal;
use quorate_net::{Caller, Token, token_sha256};
use quorate_proto::{
    auth::v1::{
        CreateNamespaceRequest, CreateTokenRequest, CreateUserRequest, Mode, RevokeTokenRequest,
        SetModeRequest,
    },
    command::v1::{Reason, command::Op, outcome},
    discovery::v1::RegisterRequest,
    group::v1::Group,
};
use quorate_state_machine::{RequiredAccess, Rights};
use quorate_types::Duration;

/// The only member of a cluster, with the first token in `dir`.
fn config(dir: &Path) -> Config {
    let loopback = || "127.0.0.1:0".to_owned();
    Config {
        id: 1,
        data_dir: dir.join("data"),
        listen: loopback(),
        peer_listen: loopback(),
        admin_listen: loopback(),
        dns_listen: loopback(),
        bootstrap: true,
        initial_cluster: "1=127.0.0.1:1".to_owned(),
        admin_token_file: dir.join("token"),
        ..Config::default()
    }
}

async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !holds().await {
        assert!(Instant::now() < deadline, "waited in vain for {what}");
        sleep_until(Instant::now() + Duration::from_millis(10)).await;
    }
}

async fn start(dir: &Path, first: &Token) -> Server {
    fs::write(dir.join("token"), first.expose()).unwrap();
    let server = Server::start(config(dir).validate().unwrap()).await.unwrap();
    until("readiness", async || get(&server, "/readyz", None).await.0 == 200).await;
    server
}

async fn get(server: &Server, path: &str, token: Option<&Token>) -> (u16, String) {
    let header = token.map(|token| format!("authorization: Bearer {}\r\n", token.expose()));
    let request = format!("GET {path} HTTP/1.1\r\nhost: q\r\n{}\r\n", header.unwrap_or_default());
    let mut stream = TcpStream::connect(server.addresses().admin).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    (response[9..12].parse().unwrap(), response)
}

async fn apply(server: &Server, op: Op) {
    let result = server.handle().propose(op, None).await.unwrap().result;
    assert!(!matches!(result, Some(outcome::Result::Refusal(_))), "{result:?}");
}

fn rights(server: &Server, token: &Token) -> Rights {
    server.handle().view().rights_of_token(&token_sha256(token.expose().as_bytes())).unwrap()
}

/// A node with the namespaces `shop` and `bank`, each with the group `mail` and the service `web`.
async fn with_tenants(dir: &Path, first: &Token) -> Server {
    let server = start(dir, first).await;
    for name in ["shop", "bank"] {
        let namespace = CreateNamespaceRequest { name: name.into(), ..Default::default() };
        apply(&server, Op::CreateNamespace(namespace)).await;
        let (group, stream) = (format!("{name}/mail"), format!("{name}/orders"));
        let group = Group { name: group, stream, ..Group::default() };
        apply(&server, Op::CreateGroup(group.into())).await;
        let (service, address) = (format!("{name}/web"), "10.0.0.1:80".to_owned());
        let instance =
            RegisterRequest { service, address, zone: "eu".into(), ..Default::default() };
        apply(&server, Op::Register(instance)).await;
    }
    server
}

/// Creates a user that reads `shop/`, and returns its token.
async fn reader(server: &Server, name: &str) -> Token {
    let (token, roles) = (Token::generate(), vec!["shop/reader".to_owned()]);
    let user = CreateUserRequest { name: name.into(), roles, ..Default::default() };
    apply(server, Op::CreateUser(user)).await;
    let secret = Some(token.secret());
    let request = CreateTokenRequest { user: name.into(), secret, ..Default::default() };
    apply(server, Op::CreateToken(request)).await;
    token
}

async fn observe(server: &Server) {
    let request = SetModeRequest { mode: Mode::Observe.into(), ..Default::default() };
    apply(server, Op::SetAuthMode(request)).await;
}

#[tokio::test]
async fn a_recovered_token_replaces_the_first_one_and_no_start_brings_that_back() {
    let (dir, [first, second, third]) =
        (tempfile::tempdir().unwrap(), [(); 3].map(|()| Token::generate()));
    let data = dir.path().join("data");
    let server = start(dir.path(), &first).await;
    let admin = rights(&server, &first);
    assert!(admin.is_administrator() && admin.head().mode == Mode::Enforce);

    let damaged = data.join("recover-admin.0");
    fs::write(&damaged, "").unwrap();
    let file = request_recovery(&data, &second.secret()).unwrap();
    until("the recovery", async || !file.exists()).await;
    assert!(rights(&server, &second).is_administrator());
    let token_id = admin.actor().credential_id;
    let revoke = RevokeTokenRequest { user: "admin".into(), token_id, ..Default::default() };
    apply(&server, Op::RevokeToken(revoke)).await;
    assert!(server.stop(Scope::Cluster).await);

    let file = request_recovery(&data, &third.secret()).unwrap();
    let server = start(dir.path(), &first).await;
    until("the recovery of a stopped node", async || !file.exists()).await;
    assert!(rights(&server, &third).is_administrator());
    assert!(!rights(&server, &first).is_known());
    assert!(damaged.exists(), "a missing file would report success");
    assert!(request_recovery(dir.path(), &third.secret()).is_err(), "no node would find it");
}

#[tokio::test]
async fn a_bad_token_file_is_wrong_usage_and_is_not_quoted() {
    let dir = tempfile::tempdir().unwrap();
    for text in [None, Some("hunter2")] {
        text.into_iter().for_each(|text| fs::write(dir.path().join("token"), text).unwrap());
        let error = Server::start(config(dir.path()).validate().unwrap()).await.unwrap_err();
        let line = error.to_string();
        assert!(error.is_usage() && line.starts_with("--admin-token-file: "), "{line}");
        assert!(!line.contains('\n') && !line.contains("hunter2"), "{line}");
    }
    assert!(!dir.path().join("data").exists());
}

#[tokio::test]
async fn the_admin_port_shows_a_caller_exactly_the_names_that_it_may_read() {
    let (dir, admin) = (tempfile::tempdir().unwrap(), Token::generate());
    let server = with_tenants(dir.path(), &admin).await;
    let shop = reader(&server, "scraper").await;
    let shown = async |path, token: Option<Token>| {
        let (code, page) = get(&server, path, token.as_ref()).await;
        assert_eq!(code, 200, "{page}");
        ["shop", "bank"].map(|name| {
            let group = format!("quorate_group_lag{{group=\"{name}/mail\"}} 0");
            let quota = format!("quota{{namespace=\"{name}\",resource=\"keys\"}} 100000");
            let is_named = page.contains(name);
            assert_eq!([page.contains(&group), page.contains(&quota)], [is_named; 2], "{page}");
            is_named
        })
    };
    assert_eq!(shown("/metrics", Some(admin.clone())).await, [true, true]);
    assert_eq!(shown("/metrics", Some(shop)).await, [true, false]);
    for path in ["/metrics", "/", "/readyz", "/livez", "/startupz"] {
        assert_eq!(shown(path, None).await, [false, false]);
    }
    assert_eq!(get(&server, "/metrics", Some(&Token::generate())).await.0, 401);
    let counted = "quorate_auth_denials_total{reason=\"unauthenticated\",enforced=\"true\"} 1\n";
    assert!(get(&server, "/metrics", None).await.1.contains(counted));

    observe(&server).await;
    assert_eq!(shown("/metrics", None).await, [true, true]);
    let header = format!("Bearer {}", admin.expose());
    let refusal = |from: &str| {
        let caller = Caller::in_plaintext(from.parse().unwrap());
        let principal = Principal::of(Some(header.as_bytes()), &caller);
        server
            .api
            .check(&principal, &RequiredAccess::ADMINISTRATOR, "test", None)
            .err()
            .map(|refusal| refusal.reason())
    };
    assert_eq!(["127.0.0.1", "10.0.0.1"].map(refusal), [None, Some(Reason::Unauthenticated)]);
}

#[tokio::test]
async fn dns_answers_for_a_forbidden_service_as_for_a_missing_one() {
    let dir = tempfile::tempdir().unwrap();
    let server = with_tenants(dir.path(), &Token::generate()).await;
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let ask = async |name: String, kind| {
        let mut query = Message::new(1, MessageType::Query, OpCode::Query);
        query.add_query(Query::query(Name::from_ascii(name + ".ns.quorate.").unwrap(), kind));
        socket.send_to(&query.to_vec().unwrap(), server.addresses().dns.unwrap()).await.unwrap();
        let mut bytes = Vec::with_capacity(1_232);
        let received = tokio::time::timeout(Duration::from_secs(60), socket.recv_buf(&mut bytes));
        received.await.unwrap().unwrap();
        let mut response = Message::from_vec(&bytes).unwrap();
        response.queries.clear();
        response
    };
    let count =
        async |name: &str| ask(format!("web.service.{name}"), RecordType::A).await.answers.len();
    assert_eq!(count("shop").await, 0, "there is no user `dns`");

    reader(&server, "dns").await;
    assert_eq!([count("shop").await, count("bank").await], [1, 0]);
    let (missing, empty) = (ResponseCode::NXDomain, ResponseCode::NoError);
    for (labels, code) in [
        ("web.service.", missing),
        ("eu.web.service.", missing),
        ("_web._tcp.service.", missing),
        ("_tcp.service.", empty),
        ("service.", empty),
        ("", empty),
    ] {
        for kind in [RecordType::A, RecordType::SRV, RecordType::ANY] {
            let forbidden = ask(format!("{labels}bank"), kind).await;
            assert_eq!(forbidden, ask(format!("{labels}none"), kind).await, "{labels}");
            assert_eq!(forbidden.metadata.response_code, code, "{labels}");
            let allowed = ask(format!("{labels}shop"), kind).await;
            assert_eq!(allowed.answers.is_empty(), code == empty, "{labels}");
        }
    }

    observe(&server).await;
    assert_eq!(count("bank").await, 1);
    let metrics = server.handle().metrics().encode();
    assert!(metrics.contains("{reason=\"permission\",enforced=\"false\"} 1\n"), "{metrics}");
}
