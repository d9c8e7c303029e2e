//! Tests that a tenant inside its share of a node is served, whatever another tenant holds.

use bytes::Bytes;
use h2::{RecvStream, SendStream, client::SendRequest};
use quorate::{
    client::{Client, Reason},
    pb::{
        auth::v1::{
            Access, CreateNamespaceRequest, CreateRoleRequest, CreateTokenRequest,
            CreateUserRequest, Grant, Kind, Mode, SetModeRequest,
        },
        config::v1::{Format, GetRequest, PublishRequest},
        kv::v1::{RangeRequest, WatchRequest},
        sql::v1::{ExecuteRequest, ListQueriesRequest, QueryState, QueryStatus},
    },
    testing::Cluster,
};
use quorate_net::Token;
use serde_json::json;
use tokio::time::timeout;
use tonic::Status;

use super::unread::{closed_window, framed};
use crate::{LIMIT, PROGRAM, eventually, sql::append, tls::metrics};

/// A node with the namespaces `shop` and `bank`.
async fn start(settings: &str) -> Cluster {
    let cluster = Cluster::builder(1).program(PROGRAM).auth().settings(settings).start().await;
    for name in ["shop", "bank"] {
        let request = CreateNamespaceRequest { name: name.into(), ..Default::default() };
        cluster.client().auth().create_namespace(request).await.expect("a namespace");
    }
    cluster
}

pub(crate) async fn user(cluster: &Cluster, name: &str, roles: &[&str]) -> Token {
    let (auth, token) = (cluster.client().auth(), Token::generate());
    let roles = roles.iter().map(|role| (*role).to_owned()).collect();
    let user = CreateUserRequest { name: name.into(), roles, ..Default::default() };
    auth.create_user(user).await.expect("a user");
    let secret = Some(token.secret());
    let new = CreateTokenRequest { user: name.into(), secret, ..Default::default() };
    auth.create_token(new).await.expect("a token");
    token
}

pub(crate) fn client(cluster: &Cluster, token: &Token) -> Client {
    let builder = Client::builder().endpoints([cluster.endpoint(1).to_string()]);
    builder.token(token.clone()).timeout(LIMIT).build().expect("it is valid")
}

/// A call whose response is never read.
type Unread = (RecvStream, SendStream<Bytes>);

/// Begins a call, and waits for the headers of its response. Without a message, its request stays open.
async fn open(
    connection: &SendRequest<Bytes>,
    token: &Token,
    (method, message): &(&str, Option<Bytes>),
) -> Result<Unread, Status> {
    let request = http::Request::post(format!("http://node/quorate.{method}"))
        .header("content-type", "application/grpc")
        .header("authorization", format!("Bearer {}", token.expose()));
    let mut requests = connection.clone().ready().await.expect("the connection is open");
    let request = request.body(()).expect("it is well formed");
    let (response, mut body) = requests.send_request(request, false).expect("a stream");
    if let Some(message) = message {
        let _refused_already = body.send_data(message.clone(), true);
    }
    let response = timeout(LIMIT, response).await.expect("in time").expect("a response");
    Status::from_header_map(response.headers()).map_or(Ok((response.into_body(), body)), Err)
}

/// Makes calls until one is refused, each with the next user and `per_connection` on a connection.
async fn fill(
    cluster: &Cluster,
    users: &[Token],
    per_connection: usize,
    call: &(&str, Option<Bytes>),
) -> (Vec<Unread>, Status) {
    let mut held = Vec::new();
    loop {
        let (connection, _runs) = closed_window(cluster).await;
        for _ in 0..per_connection {
            match open(&connection, &users[held.len() % users.len()], call).await {
                Ok(call) => held.push(call),
                Err(refusal) => return (held, refusal),
            }
        }
    }
}

/// The users `shop/a` and `shop/b`, two without a namespace, one of `bank`, and the administrator. All may
/// read the stream `t` and the key `k`.
async fn users_of_all_tenants(cluster: &Cluster) -> [Vec<Token>; 4] {
    let grants = vec![
        Grant::exact(Access::Read, Kind::Stream, "t"),
        Grant::exact(Access::Read, Kind::Key, "k"),
    ];
    let role = CreateRoleRequest { name: "all".into(), grants, ..Default::default() };
    cluster.client().auth().create_role(role).await.expect("a role");
    let user = async |name| user(cluster, name, &["all"]).await;
    [
        vec![user("shop/a").await, user("shop/b").await],
        vec![user("ada").await, user("bob").await],
        vec![user("bank/a").await],
        vec![Token::from_file(&cluster.token_file()).expect("a token")],
    ]
}

fn watch() -> (&'static str, Option<Bytes>) {
    let request = WatchRequest { key: "k".into(), ..Default::default() };
    ("kv.v1.KvService/Watch", Some(framed(&request)))
}

#[tokio::test]
async fn many_users_and_connections_take_no_streams_or_queries_from_another_tenant() {
    let cluster = start("streams_max = 64\nsql_queries_max = 16\n").await;
    append(&cluster.client(), "t", [json!({"n": 1})]).await;
    let tenants = users_of_all_tenants(&cluster).await;
    let select =
        ExecuteRequest { sql: "SELECT n FROM t EMIT CHANGES".into(), ..Default::default() };
    for (call, counts) in [
        (("sql.v1.SqlService/Execute", Some(framed(&select))), [9, 2, 4, 1]),
        // Renewals also have their reserve of 16.
        (("session.v1.SessionService/KeepAlive", None), [34 + 9, 9 + 2, 16 + 4, 1]),
        (watch(), [34, 9, 16, 1]),
    ] {
        let mut all = Vec::new();
        for (users, count) in tenants.iter().zip(counts).take(2) {
            let (held, refusal) = fill(&cluster, users, 4, &call).await;
            assert_eq!(held.len(), count, "{}: {refusal}", call.0);
            assert!(refusal.message().contains("has used its share"), "{refusal}");
            all.extend(held);
        }
        for (users, count) in tenants.iter().zip(counts).skip(2) {
            let (connection, _runs) = closed_window(&cluster).await;
            for _ in 0..count {
                all.push(open(&connection, &users[0], &call).await.expect(call.0));
            }
        }
        drop(all);
        eventually("the queries to end", async || {
            let page = metrics(cluster.admin_address(1)).await;
            page.contains("quorate_sql_queries{kind=\"interactive\"} 0").then_some(())
        })
        .await;
    }
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn unread_responses_and_connections_of_a_tenant_leave_another_its_share() {
    let cluster = start("buffer_memory = \"64MiB\"\nconnections_max = 128\n").await;
    cluster.client().kv().set("k", "x".repeat(1_000_000)).await.expect("written");
    let [shop, _, bank, admin] = users_of_all_tenants(&cluster).await;
    let range = RangeRequest { key: "k".into(), ..Default::default() };
    let get = ("kv.v1.KvService/Range", Some(framed(&range)));
    let buffered = async || {
        let page = metrics(cluster.admin_address(1)).await;
        let row = page.lines().find_map(|line| line.strip_prefix("quorate_buffered_bytes "));
        row.expect("it is exported").parse::<usize>().expect("a number")
    };
    // The node closes these connections after some seconds, so only the peak is certain.
    let (mut unread, mut peak) = (Vec::new(), 0);
    for _ in 0..20 {
        let (connection, _runs) = closed_window(&cluster).await;
        for user in shop.iter().cycle().take(4) {
            unread.push(open(&connection, user, &get).await);
        }
        peak = buffered().await.max(peak);
    }
    assert!((24 << 20..36 << 20).contains(&peak), "{peak} of 80 MB are held");

    let (_watches, refusal) = fill(&cluster, &shop, 1, &watch()).await;
    assert!(refusal.message().contains("128 open connections"), "{refusal}");
    for token in [&bank[0], &admin[0]] {
        let found = client(&cluster, token).kv().get("k").await.expect("it is served");
        assert_eq!(found.expect("it exists").value.len(), 1_000_000);
    }
}

#[tokio::test]
async fn shares_refuse_nothing_until_permissions_are_enforced() {
    let cluster = start("streams_max = 64\nconnections_max = 64\n").await;
    let [shop, ..] = users_of_all_tenants(&cluster).await;
    let set_mode = async |mode: Mode| {
        let request = SetModeRequest { mode: mode.into(), ..Default::default() };
        cluster.client().auth().set_mode(request).await.expect("it is set");
    };
    let connect = async || open(&closed_window(&cluster).await.0, &shop[0], &watch()).await;
    // With permissions, 34 of each are the limit.
    let mut held = Vec::new();
    for mode in [Mode::Off, Mode::Observe] {
        set_mode(mode).await;
        for _ in 0..22 {
            held.push(connect().await.expect("only the node's limits apply"));
        }
    }
    set_mode(Mode::Enforce).await;
    let refusal = eventually("a refusal", async || connect().await.err()).await;
    assert!(refusal.message().contains("64 open connections"), "{refusal}");
}

async fn status(client: &Client, name: &str, state: QueryState) -> QueryStatus {
    eventually(&format!("{name} to be {state:?}"), async || {
        let all = client.sql_queries(ListQueriesRequest::default()).await.ok()?.queries;
        let query = all.into_iter().find(|query| query.name == name && query.state() == state)?;
        (state != QueryState::Running || query.progress.as_ref()?.caught_up).then_some(query)
    })
    .await
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn the_tenant_with_most_memory_is_paused_and_its_query_resumes_by_itself() {
    let cluster = start("sql_memory = \"16MiB\"\n").await;
    let mut clients = Vec::new();
    for name in ["shop", "bank"] {
        let token = user(&cluster, &format!("{name}/app"), &[&format!("{name}/writer")]).await;
        let client = client(&cluster, &token);
        append(&client, &format!("{name}/in"), (0..20).map(|n| json!({"n": n}))).await;
        let source = format!("CREATE SOURCE `{name}/t` (n INT) FROM STREAM '{name}/in'");
        client.sql(source).await.expect("created");
        clients.push(client);
    }
    let [shop, bank] = &clients[..] else { unreachable!() };
    // A node whose memory is full may refuse to plan a statement, so all queries are created first.
    let create_paused = async |client: &Client, name: &str, source: &str, patterns: usize| {
        // Each pattern takes memory that no cache can give back.
        let matches = (0..patterns).map(|n| format!("REGEXP(CAST(n AS STRING), '[0-9]|x{n}')"));
        let filter = Vec::from_iter(matches).join(" AND ");
        let insert = format!("INSERT INTO STREAM '{name}' SELECT n FROM `{source}` WHERE {filter}");
        client.sql(insert).await.expect("created");
        status(client, name, QueryState::Running).await;
        client.sql(format!("PAUSE QUERY `{name}`")).await.expect("paused");
    };
    let names = Vec::from_iter((1..=8).map(|number| format!("shop/{number}")));
    for name in &names {
        create_paused(shop, name, "shop/t", 6).await;
    }
    create_paused(bank, "bank/large", "bank/t", 7).await;

    // Idle queries fill the memory, until the next one is paused.
    append(shop, "shop/in", [json!({"n": 20})]).await;
    let mut running = Vec::new();
    let last = loop {
        let name = names.get(running.len()).expect("they do not all fit");
        shop.sql(format!("RESUME QUERY `{name}`")).await.expect("resumed");
        let settled = eventually("the query to settle", async || {
            let all = shop.sql_queries(ListQueriesRequest::default()).await.ok()?.queries;
            let query = all.into_iter().find(|query| query.name == *name)?;
            (!query.reason.is_empty() || query.progress.as_ref()?.rows == 21).then_some(query)
        })
        .await;
        if settled.state() == QueryState::Paused {
            break settled;
        }
        running.push(name);
    };
    assert!(last.reason.contains("resumes by itself"), "{}", last.reason);
    shop.sql(format!("PAUSE QUERY `{}`", last.name)).await.expect("paused");

    bank.sql("RESUME QUERY `bank/large`").await.expect("resumed");
    status(bank, "bank/large", QueryState::Running).await;
    let evicted = eventually("an eviction", async || {
        let all = shop.sql_queries(ListQueriesRequest::default()).await.ok()?.queries;
        Some(all.into_iter().find(|query| query.reason.contains("more than its share"))?.name)
    })
    .await;
    assert!(!cluster.log(1).lines().any(|line| line.contains("paused") && line.contains("bank/")));

    bank.sql("DROP QUERY `bank/large`").await.expect("dropped");
    for name in running.into_iter().filter(|name| **name != evicted) {
        shop.sql(format!("DROP QUERY `{name}`")).await.expect("dropped");
    }
    append(shop, "shop/in", [json!({"n": 21})]).await;
    eventually("the next event", async || {
        let query = status(shop, &evicted, QueryState::Running).await;
        (query.progress?.rows == 22).then_some(())
    })
    .await;
    assert_eq!(status(shop, &last.name, QueryState::Paused).await.reason, "paused by PAUSE QUERY");
}

#[tokio::test]
async fn the_author_of_a_document_is_its_caller_whatever_that_claims() {
    let cluster = start("").await;
    let configs = client(&cluster, &user(&cluster, "shop/a", &["shop/writer"]).await).configs();
    let (name, author) = ("shop/settings".to_owned(), "admin".to_owned());
    let format = Format::Text.into();
    let request = PublishRequest { name: name.clone(), author, format, ..Default::default() };
    configs.publish(request).await.expect("it is published");
    let found = configs.get(GetRequest { name, ..Default::default() }).await.expect("it is read");
    assert_eq!(found.document.expect("it exists").author, "shop/a");
}

#[tokio::test]
async fn a_user_without_a_grant_runs_no_sql() {
    let cluster = start("").await;
    let ungranted = client(&cluster, &user(&cluster, "ungranted", &[]).await);
    let denial = ungranted.sql("SELECT 1").await.expect_err("it is denied");
    assert_eq!(denial.reason(), Some(Reason::PermissionDenied), "{denial}");
    let reader = client(&cluster, &user(&cluster, "shop/a", &["shop/reader"]).await);
    reader.sql("SELECT 1").await.expect("it has a grant");
}
