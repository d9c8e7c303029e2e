//! SQL of two tenants: no statement shows or uses what its caller may not read.

use quorate::{
    client::{Append, Client, Error, Reason, SqlResult},
    pb::{
        auth::v1::{
            Access, CreateNamespaceRequest, CreateRoleRequest, CreateTokenRequest,
            CreateUserRequest, Grant, InitRequest, Kind, Mode, SetModeRequest, UpdateRoleRequest,
            auth_service_client::AuthServiceClient,
        },
        sql::v1::{
            ExecuteRequest, ListQueriesRequest, QueryState, QueryStatus, execute_response::Part,
            sql_service_client::SqlServiceClient,
        },
    },
    testing::Cluster,
};
use quorate_net::Token;
use serde_json::{Value, json};
use tokio::time::timeout;
use tonic::{Request, metadata::MetadataMap, transport::Channel};

use crate::{LIMIT, PROGRAM, eventually};

/// Is in the other tenant's names and texts.
const MARKER: &str = "marker";

struct Tenants {
    cluster: Cluster,
    auth: AuthServiceClient<Channel>,
    admin: Token,
}

fn bearer(token: &Token) -> MetadataMap {
    let mut metadata = MetadataMap::new();
    metadata.insert("authorization", format!("Bearer {}", token.expose()).parse().expect("ASCII"));
    metadata
}

impl Tenants {
    async fn start() -> Self {
        let cluster = crate::settle(Cluster::processes(PROGRAM, 1).await).await;
        let address = format!("http://{}", cluster.endpoint(1));
        let channel = Channel::from_shared(address).expect("an address").connect_lazy();
        let (mut auth, admin) = (AuthServiceClient::new(channel), Token::generate());
        let init =
            InitRequest { secret: Some(admin.secret()), ttl: None, mode: Mode::Enforce.into() };
        auth.init(init).await.expect("initialized");
        let mut tenants = Self { cluster, auth, admin };
        let shop =
            tenants.ask(CreateNamespaceRequest { name: "shop".into(), ..Default::default() });
        tenants.auth.create_namespace(shop).await.expect("a namespace");
        let role = tenants.ask(CreateRoleRequest { name: "extra".into(), ..Default::default() });
        tenants.auth.create_role(role).await.expect("a role");
        tenants
    }

    fn ask<T>(&self, message: T) -> Request<T> {
        Request::from_parts(bearer(&self.admin), Default::default(), message)
    }

    fn client(&self, token: &Token) -> Client {
        self.cluster.client().with_metadata(bearer(token))
    }

    /// A writer of `shop/` that also has the role `extra`.
    async fn user(&mut self) -> Client {
        let token = self.user_token().await;
        self.client(&token)
    }

    async fn user_token(&mut self) -> Token {
        let (token, roles) = (Token::generate(), vec!["shop/writer".into(), "extra".into()]);
        let user = self.ask(CreateUserRequest { name: "ada".into(), roles, ..Default::default() });
        self.auth.create_user(user).await.expect("a user");
        let secret = Some(token.secret());
        let new = self.ask(CreateTokenRequest { user: "ada".into(), secret, ..Default::default() });
        self.auth.create_token(new).await.expect("a token");
        token
    }

    /// Gives `read` on a name to the role `extra`, or takes it away.
    async fn set_read(&mut self, kind: Kind, name: &str, is_allowed: bool) {
        let mut update = UpdateRoleRequest { name: "extra".into(), ..Default::default() };
        let list = if is_allowed { &mut update.add_grants } else { &mut update.remove_grants };
        list.push(Grant::exact(Access::Read, kind, name));
        let update = self.ask(update);
        self.auth.update_role(update).await.expect("updated");
    }
}

async fn rows(client: &Client, sql: &str) -> Result<Vec<Value>, Error> {
    timeout(LIMIT, client.sql(sql).await?.rows()).await.expect("it ends")
}

async fn append(client: &Client, stream: &str, data: Value) {
    client.events().append(Append::to(stream).event("E", data.to_string())).await.expect(stream);
}

async fn assert_denied(client: &Client, sql: &str, grant: &str) {
    let error = client.sql(sql).await.map(drop).expect_err(sql);
    assert_eq!(error.reason(), Some(Reason::PermissionDenied), "{sql}: {error}");
    assert_eq!((error.fact("user"), error.fact("grant")), (Some("ada"), Some(grant)), "{sql}");
}

async fn assert_ends_denied(mut result: SqlResult) {
    let end = timeout(LIMIT, result.next_row()).await.expect("it ends");
    assert_eq!(end.map(drop).expect_err("no further row").reason(), Some(Reason::PermissionDenied));
}

async fn query(client: &Client, name: &str, fits: impl Fn(&QueryStatus) -> bool) -> QueryStatus {
    eventually(name, async || {
        let listed = client.sql_queries(ListQueriesRequest::default()).await.ok()?;
        listed.queries.into_iter().find(|query| query.name == name && fits(query))
    })
    .await
}

#[tokio::test]
async fn sql_shows_and_uses_only_what_its_caller_may_read() {
    let mut tenants = Tenants::start().await;
    let (admin, ada) = (tenants.client(&tenants.admin), tenants.user().await);
    for sql in [
        "CREATE SOURCE `bank/marker` (marker INT) FROM STREAM 'bank/marker'",
        "INSERT INTO STREAM 'bank/marker-out' SELECT * FROM `bank/marker`",
        "CREATE SOURCE `bank/t` (n INT) FROM STREAM 'bank/t'",
        "CREATE VIEW `shop/lent` AS SELECT n FROM `bank/t`",
        "CREATE SOURCE `shop/foreign` (n INT) FROM STREAM 'bank/t'",
    ] {
        admin.sql(sql).await.expect(sql);
    }
    append(&admin, "bank/t", json!({"n": 1})).await;

    names_in_a_namespace_work(&ada).await;
    forbidden_names_are_denied_whether_they_exist_or_not(&ada).await;
    no_list_or_error_has_a_foreign_name(&admin, &ada).await;
    a_first_look_needs_read_on_the_stream(&mut tenants, &admin, &ada).await;
    the_audit_log_is_an_input_only(&admin).await;
    queries_end_or_pause_at_a_revocation(&mut tenants, &admin, &ada).await;

    let observe = SetModeRequest { mode: Mode::Observe.into(), ..Default::default() };
    let observe = tenants.ask(observe);
    tenants.auth.set_mode(observe).await.unwrap();
    let mut running = ada.sql("SELECT n FROM `bank/t` WHERE n = 1 EMIT CHANGES").await.unwrap();
    assert!(running.next_row().await.unwrap().is_some());
    let enforce = SetModeRequest { mode: Mode::Enforce.into(), ..Default::default() };
    let enforce = tenants.ask(enforce);
    tenants.auth.set_mode(enforce).await.unwrap();
    assert_ends_denied(running).await;
}

async fn names_in_a_namespace_work(ada: &Client) {
    append(ada, "shop/order-1", json!({"n": 7})).await;
    for sql in [
        "CREATE SOURCE `shop/orders` (n INT) FROM STREAM PREFIX 'shop/order-'",
        "CREATE VIEW `shop/all` AS SELECT `shop/orders`.n FROM `shop/orders`",
        "INSERT INTO STREAM `shop/out` SELECT n FROM `shop/all`",
        "PAUSE QUERY `shop/out`",
        "RESUME QUERY 'shop/out'",
        "SHOW CREATE QUERY `shop/out`",
        "DESCRIBE `shop/all`",
        "EXPLAIN SELECT * FROM `shop/all`",
        "DROP QUERY `shop/out`",
    ] {
        ada.sql(sql).await.expect(sql);
    }
    assert_eq!(rows(ada, "SELECT n FROM `shop/all`").await.expect("rows"), [json!({"n": 7})]);
}

async fn forbidden_names_are_denied_whether_they_exist_or_not(ada: &Client) {
    for name in ["bank/t", "bank/absent"] {
        for (access, sql) in [
            ("read", "SELECT absent FROM `NAME`"),
            ("read", "SELECT * FROM `shop/all` JOIN `NAME` USING (n)"),
            ("read", "WITH unused AS (SELECT * FROM `NAME`) SELECT 1"),
            ("read", "EXPLAIN SELECT * FROM `NAME`"),
            ("read", "CREATE VIEW `shop/v` AS SELECT * FROM `NAME`"),
            ("read", "INSERT INTO STREAM 'shop/x' SELECT * FROM `NAME`"),
            ("read", "DESCRIBE `NAME`"),
            ("read", "SHOW CREATE SOURCE `NAME`"),
            ("write", "CREATE VIEW IF NOT EXISTS `NAME` AS SELECT 1"),
            ("write", "DROP SOURCE IF EXISTS `NAME`"),
            ("write", "PAUSE QUERY `NAME`"),
            ("write", "RESUME QUERY `NAME`"),
        ] {
            assert_denied(ada, &sql.replace("NAME", name), &format!("{access} sql {name:?}")).await;
        }
    }
    let (read, write) = (r#"read stream "bank/t""#, r#"write stream "bank/t""#);
    let select = "SELECT n FROM `shop/all`";
    let late = "WITH ('late-stream' = 'bank/t') AS INSERT INTO STREAM 'shop/x'";
    for (sql, grant) in [
        ("SELECT * FROM `shop/lent`", r#"read sql "bank/t""#),
        ("DESCRIBE `shop/lent`", r#"read sql "bank/t""#),
        ("SELECT n FROM `shop/all` UNION ALL SELECT n FROM `shop/foreign`", read),
        ("EXPLAIN SELECT * FROM `shop/foreign`", read),
        ("CREATE SOURCE `shop/s` (n INT) FROM STREAM 'bank/t'", read),
        ("CREATE VIEW `shop/v` AS SELECT * FROM `shop/foreign`", read),
        ("INSERT INTO STREAM 'shop/x' SELECT * FROM `shop/foreign`", read),
        (
            "CREATE SOURCE `shop/s` (n INT) FROM STREAM PREFIX 'shop'",
            r#"read stream "shop" --prefix"#,
        ),
        (&format!("CREATE QUERY `shop/q` AS INSERT INTO STREAM 'bank/t' {select}"), write),
        (&format!("CREATE QUERY `shop/q` {late} {select}"), write),
    ] {
        assert_denied(ada, sql, grant).await;
    }
}

async fn a_first_look_needs_read_on_the_stream(
    tenants: &mut Tenants,
    admin: &Client,
    ada: &Client,
) {
    append(admin, "bank/marker-s", json!({MARKER: 1})).await;
    assert_eq!(rows(ada, "SELECT * FROM `shop/order-1`").await.expect("rows"), [json!({"n": 7})]);
    tenants.set_read(Kind::Sql, "bank/marker-s", true).await;
    tenants.set_read(Kind::Sql, "bank/marcer-s", true).await;
    for sql in ["SHOW STREAMS", "SELECT * FROM `bank/marcer-s`", "DESCRIBE `bank/marcer-s`"] {
        let (all, own) = (rows(admin, sql).await, rows(ada, sql).await);
        assert!(format!("{all:?}").contains(MARKER), "{sql}: {all:?}");
        assert!(!format!("{own:?}").contains(MARKER), "{sql}: {own:?}");
    }
    let unknown = rows(ada, "SELECT * FROM `bank/marker-s`").await.expect_err("it is unreadable");
    assert!(unknown.message().contains("unknown source"), "{unknown}");
    let replace = "CREATE OR REPLACE VIEW `shop/all` AS SELECT 1 AS n";
    let refused = ada.sql(replace).await.expect_err("a foreign view reads it");
    assert!(refused.message().contains("another user") && !refused.message().contains(MARKER));

    // The stream with the name of a hidden source must not take its place in a view.
    tenants.set_read(Kind::Stream, "bank/t", true).await;
    assert_eq!(rows(ada, "SELECT * FROM `bank/t`").await.expect("rows"), [json!({"n": 1})]);
    assert_denied(ada, "SELECT * FROM `shop/lent`", r#"read sql "bank/t""#).await;
    let mut running = ada.sql("SELECT * FROM `bank/t` EMIT CHANGES").await.expect("it runs");
    running.next_row().await.expect("a row");
    tenants.set_read(Kind::Stream, "bank/t", false).await;
    assert_ends_denied(running).await;
}

async fn no_list_or_error_has_a_foreign_name(admin: &Client, ada: &Client) {
    admin.sql("CREATE VIEW `bank/marker-v` AS SELECT * FROM `shop/all`").await.expect("a view");
    for sql in [
        "SHOW SOURCES",
        "SHOW VIEWS",
        "SHOW QUERIES",
        "SELECT * FROM `bank/markel`",
        "SELECT * FROM `shop/nothing-like-it`",
        "DROP VIEW `shop/all`",
    ] {
        let (all, own) = (rows(admin, sql).await, rows(ada, sql).await);
        assert!(format!("{all:?}").contains(MARKER), "{sql}: {all:?}");
        assert!(!format!("{own:?}").contains(MARKER), "{sql}: {own:?}");
    }
    let typo = rows(ada, "SELECT * FROM `shop/order`").await.expect_err("it is unknown");
    assert!(typo.message().contains("did you mean `shop/orders`"), "{typo}");
}

async fn the_audit_log_is_an_input_only(admin: &Client) {
    let source = "CREATE SOURCE audit (`user` STRING, action STRING, `object` STRING)";
    admin.sql(format!("{source} FROM STREAM '$audit'")).await.expect("a source");
    let found = rows(admin, "SELECT DISTINCT `user` FROM audit WHERE `object` LIKE '%ada%'").await;
    assert_eq!(found.expect("rows"), [json!({"user": "admin"})]);
    for rest in [
        "AS INSERT INTO STREAM '$audit'",
        "WITH ('late-stream' = '$audit') AS INSERT INTO STREAM 'x'",
    ] {
        let sql = format!("CREATE QUERY forged {rest} SELECT n FROM `bank/t`");
        let error = admin.sql(sql).await.map(drop).expect_err(rest);
        assert!(error.message().contains("reserved"), "{error}");
    }
}

async fn queries_end_or_pause_at_a_revocation(tenants: &mut Tenants, admin: &Client, ada: &Client) {
    tenants.set_read(Kind::Stream, "bank/t", true).await;
    tenants.set_read(Kind::Sql, "bank/t", true).await;
    let (mut direct, mut lent) = (
        ada.sql("SELECT n FROM `shop/foreign` EMIT CHANGES").await.expect("allowed"),
        ada.sql("SELECT n FROM `shop/lent` EMIT CHANGES").await.expect("allowed"),
    );
    for result in [&mut direct, &mut lent] {
        assert!(result.next_row().await.expect("it runs").is_some());
    }
    for sql in [
        "INSERT INTO STREAM 'shop/copy' SELECT n FROM `shop/foreign`",
        "CREATE SOURCE `shop/texts` (text STRING) FROM STREAM 'bank/t'",
        "INSERT INTO STREAM 'shop/trap' SELECT CAST(text AS INT) AS n FROM `shop/texts`",
    ] {
        ada.sql(sql).await.expect(sql);
    }
    let events =
        |query: &QueryStatus| query.progress.as_ref().map_or(0, |progress| progress.events);
    for name in ["shop/copy", "shop/trap"] {
        query(ada, name, |status| events(status) == 1).await;
    }

    tenants.set_read(Kind::Sql, "bank/t", false).await;
    assert_ends_denied(lent).await;
    tenants.set_read(Kind::Stream, "bank/t", false).await;
    append(admin, "bank/t", json!({"n": 2, "text": MARKER})).await;
    assert_ends_denied(direct).await;
    for name in ["shop/copy", "shop/trap"] {
        let paused = query(ada, name, |status| status.state() == QueryState::Paused).await;
        assert!(events(&paused) == 1 && !format!("{paused:?}").contains(MARKER), "{paused:?}");
    }
    let shown = rows(ada, "SHOW QUERIES").await.expect("rows");
    assert!(shown.len() == 2 && !format!("{shown:?}").contains(MARKER), "{shown:?}");
    assert_denied(ada, "RESUME QUERY `shop/copy`", r#"read stream "bank/t""#).await;
    ada.sql("CREATE SOURCE `shop/copied` (n INT) FROM STREAM 'shop/copy'").await.expect("a source");
    let copied = async || rows(ada, "SELECT n FROM `shop/copied`").await.expect("rows");
    assert_eq!(copied().await, [json!({"n": 1})]);

    tenants.set_read(Kind::Stream, "bank/t", true).await;
    ada.sql("RESUME QUERY `shop/copy`").await.expect("allowed");
    query(ada, "shop/copy", |status| events(status) == 2).await;
    assert_eq!(copied().await, [json!({"n": 1}), json!({"n": 2})]);
}

const BANK: [&str; 2] = [
    "CREATE SOURCE people (who STRING, n INT) FROM STREAM 'people'",
    "CREATE MATERIALIZED VIEW debtors AS SELECT who FROM people GROUP BY who HAVING SUM(n) > 0",
];

#[tokio::test]
async fn a_dependant_blocks_a_drop_only_while_its_user_has_the_grant() {
    let mut tenants = Tenants::start().await;
    let (admin, ada) = (tenants.client(&tenants.admin), tenants.user().await);
    for sql in BANK {
        rows(&admin, sql).await.unwrap();
    }
    tenants.set_read(Kind::Sql, "debtors", true).await;
    for dependant in ["VIEW `shop/plain`", "MATERIALIZED VIEW `shop/copy`"] {
        rows(&ada, &format!("CREATE {dependant} AS SELECT * FROM debtors")).await.unwrap();
        let error = rows(&admin, "DROP MATERIALIZED VIEW debtors").await.unwrap_err();
        assert_eq!(error.reason(), Some(Reason::DefinitionInUse), "{error}");
    }
    tenants.set_read(Kind::Sql, "debtors", false).await;
    rows(&admin, "DROP MATERIALIZED VIEW debtors").await.unwrap();

    // The dependants must not reach a new view with that name.
    rows(&admin, BANK[1]).await.unwrap();
    let error = rows(&ada, "RESUME MATERIALIZED VIEW `shop/copy`").await.unwrap_err();
    assert!(error.message().contains("was dropped or replaced"), "{error}");
    let error = rows(&ada, "SELECT * FROM `shop/plain`").await.unwrap_err();
    assert_eq!(error.reason(), Some(Reason::PermissionDenied), "{error}");
    rows(&ada, "DROP MATERIALIZED VIEW `shop/copy`").await.unwrap();
}

#[tokio::test]
async fn a_resume_token_shows_no_row_from_before_its_user_could_read() {
    const LIVE: &str = "SELECT * FROM debtors EMIT CHANGES";
    let mut tenants = Tenants::start().await;
    let (admin, ada) = (tenants.client(&tenants.admin), tenants.user_token().await);
    let service = SqlServiceClient::new(
        Channel::from_shared(format!("http://{}", tenants.cluster.endpoint(1)))
            .unwrap()
            .connect_lazy(),
    );
    for sql in BANK {
        rows(&admin, sql).await.unwrap();
    }
    // The rows until the query has caught up, and its last token.
    let follow = async |user: &Token, token: Vec<u8>| -> Result<(String, Vec<u8>), tonic::Status> {
        let request =
            ExecuteRequest { sql: LIVE.into(), resume_token: token.into(), ..Default::default() };
        let request = Request::from_parts(bearer(user), Default::default(), request);
        let (mut result, mut seen) =
            (service.clone().execute(request).await?.into_inner(), String::new());
        loop {
            let response =
                timeout(LIMIT, result.message()).await.expect("in time")?.expect("it is live");
            match response.part {
                Some(Part::Rows(part)) => seen.extend(part.rows.into_iter().map(|row| row.json)),
                Some(Part::Progress(progress)) if progress.caught_up => {
                    return Ok((seen, response.resume_token.into()));
                }
                _ => {}
            }
        }
    };
    let (_, early) = follow(&tenants.admin, Vec::new()).await.unwrap();
    for (who, n) in [(MARKER, 1), (MARKER, -1), ("bob", 1)] {
        append(&admin, "people", json!({"who": who, "n": n})).await;
    }
    eventually("bob", async || {
        follow(&tenants.admin, early.clone())
            .await
            .ok()
            .filter(|(seen, _)| seen.contains("bob") && seen.contains(MARKER))
    })
    .await;

    tenants.set_read(Kind::Sql, "debtors", true).await;
    let (_, own) = follow(&ada, Vec::new()).await.unwrap();
    assert_eq!(follow(&ada, own.clone()).await.unwrap().0, "");
    // The cursor is at change 3.
    let threes = (0..own.len()).filter(|&at| own[at] == 3);
    let forged = threes.map(|at| [&own[..at], &[0], &own[at + 1..]].concat());
    for token in forged.chain([early]) {
        assert!(!follow(&ada, token).await.is_ok_and(|(seen, _)| seen.contains(MARKER)));
    }
}
