//! Atomic writes and the decisions of two-phase commits, through the client and the commands.
//!
//! No database takes part: the tests make the calls of its client and of its resolver.

use std::{fs, time::SystemTime};

use quorate::{
    client::{Append, Client, Condition, Error, EventsOf, Put, Reason, Token, Txn, Write},
    pb::{
        cluster::v1::StatusRequest,
        event::v1::AppendRequest,
        kv::v1::{TxnRequest, WatchRequest},
        session::v1::{CloseSessionRequest, OpenSessionRequest},
        transaction::v1::{
            AbortRequest, Branch, BranchId, CommitRequest, DescribeRequest, FinishRequest,
            FinishedBranches, ListRequest, ListResourcesRequest, ListResponse,
            RegisterResourceRequest, ReportRequest, ResolveRequest, Resource, State, Transaction,
            Verdict, WriteRequest,
        },
    },
    testing::Cluster,
    transaction::{
        Coordinator, Database, Finding,
        driver::{Connection, DatabaseError, Driver, Inspection, Operation, Xid},
    },
};
use tokio::time::timeout;
use tonic::Code;
use uuid::Uuid;

use crate::{
    LIMIT, PROGRAM, eventually,
    raw_grpc::{event, span},
    shell::Shell,
};

/// Runs a script with its exit code and a part of its output, in which blanks are squeezed.
async fn check(shell: &Shell, script: &str, code: i32, text: &str) {
    shell.expect(&format!("{{ {script}\n}} 2>&1 | tr -s ' '"), code, text).await;
}

/// Puts a key if it does not exist.
fn create(key: &str) -> Txn {
    Txn::new().when(Condition::missing(key.to_owned())).then(Put::new(key.to_owned(), "1"))
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_write_changes_keys_and_events_together_or_not_at_all() {
    let cluster = Cluster::processes(PROGRAM, 1).await;
    let client = cluster.client();
    let api = client.transactions();
    let all = WatchRequest { key: "a".into(), range_end: "z".into(), ..Default::default() };
    let mut watch = client.kv().watch(all).await.unwrap();
    let mut subscription = client.events().subscribe(EventsOf::all()).await.unwrap();
    let id = Uuid::new_v4().to_string();
    let orders = |kind: &str| Append::to("orders").event(kind, "1");

    let first = Write::new().keys(create("a")).events(Append::to("orders").push(event(&id, "A")));
    let first = WriteRequest { request_id: Uuid::new_v4().to_string(), ..first.into() };
    let written = api.write(first.clone()).await.unwrap();
    assert!(written.succeeded);
    assert_eq!(api.write(first).await.unwrap(), written, "a retry gets the first answer");

    let exists = api.write(Write::new().keys(create("a")).events(orders("B"))).await.unwrap();
    assert!(!exists.succeeded && exists.events.is_none(), "{exists:?}");
    for (events, code) in [
        (orders("C").expected_version(7), Code::Aborted),
        (Append::to("orders").push(event(&id, "A")), Code::AlreadyExists),
    ] {
        let refused = api.write(Write::new().keys(create("c")).events(events)).await;
        assert_eq!(refused.unwrap_err().code(), code);
    }
    api.write(Write::new().keys(create("d")).events(orders("D"))).await.unwrap();

    // What the failed writes had left behind would come between these two.
    let (mut keys, mut types) = (Vec::new(), Vec::new());
    while keys.len() < 2 {
        let changes = timeout(LIMIT, watch.next()).await.unwrap().unwrap().unwrap();
        keys.extend(changes.events.into_iter().map(|change| change.kv.unwrap().key));
    }
    while types.len() < 2 {
        let batch = timeout(LIMIT, subscription.next()).await.unwrap().unwrap().unwrap();
        types.extend(batch.events.into_iter().map(|event| event.r#type));
    }
    assert_eq!(keys, ["a", "d"]);
    assert_eq!(types, ["A", "D"]);
    the_command_writes_both_or_neither(&Shell::new(&cluster.endpoints())).await;
}

async fn the_command_writes_both_or_neither(shell: &Shell) {
    let files = r#"echo '{"compare":[{"key":"k","operator":"OPERATOR_EQUAL","version":0}],
        "success":[{"put":{"key":"k","value":"1"}}]}' > keys; echo '{"type":"T"}' > events"#;
    shell.ok(files).await;
    for (arguments, code, text) in [
        ("s events --keys keys --expect 7", 74, "7"),
        ("s --keys keys < /dev/null", 2, "has no events"),
        ("s <(cat events; echo oops) --keys keys", 2, "line 2: "),
        ("s events --keys events", 2, "events: "),
        ("s events --keys keys --require-lock l --fencing-token 1", 73, "lock \"l\""),
        ("s --keys keys < events", 0, "\ns: version 1, position "),
        ("s events --keys keys", 73, "nothing was written"),
        ("s events --keys keys -o jsonl", 73, r#"{"succeeded":false"#),
    ] {
        check(shell, &format!("quorate transactions write {arguments}"), code, text).await;
    }
    assert_eq!(shell.ok("quorate kv get k; quorate events read s | grep -c type").await, "11\n");
}

/// An application with a session, and one database.
struct App {
    client: Client,
    cluster_id: String,
    session_id: u64,
    resource: Resource,
}

impl App {
    async fn start(client: Client, resource: &str) -> Self {
        let status = client.cluster().status(StatusRequest::default()).await.expect("a status");
        let request = OpenSessionRequest { ttl: span(3600, 0), ..Default::default() };
        let session_id = client.sessions().open(request).await.expect("opened").session_id;
        let resource = Resource { name: resource.into(), resource_id: Uuid::new_v4().to_string() };
        let request = RegisterResourceRequest { resource: Some(resource.clone()) };
        client.transactions().register_resource(request).await.expect("registered");
        Self { client, cluster_id: status.cluster_id.replace('-', ""), session_id, resource }
    }

    fn id(&self, number: u64) -> String {
        format!("{}-{:x}-{number:x}", self.cluster_id, self.session_id)
    }

    /// Branch 1 of a transaction, which is the one that its commit lists.
    fn branch(&self, number: u64) -> BranchId {
        BranchId { transaction_id: self.id(number), number: 1 }
    }

    /// A commit that also creates a key, and appends an event to the stream of the same name.
    fn request(&self, number: u64, key: &str) -> CommitRequest {
        let resource = Some(self.resource.clone());
        CommitRequest {
            transaction_id: self.id(number),
            branches: vec![Branch { resource, number: 1, finished: false }],
            keys: Some(Box::new(TxnRequest::from(create(key)))),
            events: Some(Box::new(AppendRequest::from(Append::to(key).event("Placed", "1")))),
        }
    }

    async fn commit(&self, request: CommitRequest) -> Result<Transaction, Error> {
        Ok(self.client.transactions().commit(request).await?.transaction.expect("it is set"))
    }

    async fn place(&self, number: u64, key: &str) -> Transaction {
        self.commit(self.request(number, key)).await.expect("decided")
    }

    async fn abort(&self, transaction_id: String, resource: &str) -> Result<State, Error> {
        let request = AbortRequest {
            transaction_id,
            resource: resource.into(),
            reason: "x".into(),
            prepared: true,
        };
        Ok(self.client.transactions().abort(request).await?.transaction.expect("it is set").state())
    }

    async fn resolve(&self, resource: &Resource, branch: BranchId) -> Result<Verdict, Error> {
        let request = ResolveRequest { resource: Some(resource.clone()), branches: vec![branch] };
        Ok(self.client.transactions().resolve(request).await?.verdicts().next().expect("one"))
    }

    async fn verdict(&self, number: u64) -> Verdict {
        self.resolve(&self.resource, self.branch(number)).await.expect("a verdict")
    }

    async fn finish(&self, resource: &Resource, branch: BranchId) -> Result<u32, Error> {
        let finished =
            FinishedBranches { resource: Some(resource.clone()), branches: vec![branch] };
        let request = FinishRequest { resources: vec![finished] };
        Ok(self.client.transactions().finish(request).await?.finished_count)
    }

    async fn report(&self, resource: &Resource, branches: Vec<BranchId>) -> Result<(), Error> {
        let request =
            ReportRequest { resource: Some(resource.clone()), branches, omitted_count: 0 };
        self.client.transactions().report(request).await.map(drop)
    }

    async fn list(&self) -> ListResponse {
        self.client.transactions().list(ListRequest::default()).await.expect("a list")
    }

    async fn has(&self, key: &'static str) -> bool {
        self.client.kv().get(key).await.expect("read").is_some()
    }
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn the_first_decision_wins_and_survives_a_failover_and_a_restore() {
    let mut cluster = Cluster::processes(PROGRAM, 3).await;
    let shell = Shell::new(&cluster.endpoints());
    let mut app = App::start(cluster.client(), "orders").await;
    let committed = no_later_request_changes_a_decision(&app).await;
    a_branch_commits_only_if_it_is_listed_and_in_the_right_database(&app).await;
    the_commands_warn_that_no_resolver_has_looked(&shell).await;
    branches_are_in_doubt_until_they_are_finished_or_no_longer_reported(&app).await;
    the_commands_show_and_abort(&app, &shell).await;

    let leader = cluster.wait_for_leader().await;
    cluster.kill(leader).await;
    cluster.wait_for_leader().await;
    assert_eq!(app.place(1, "a").await, committed);
    assert_eq!(app.place(2, "b").await.state(), State::Aborted);
    assert_eq!(app.verdict(9).await, Verdict::Wait, "the session has survived");

    // Transaction 9 commits after the backup.
    shell.ok("quorate backup save backup").await;
    assert_eq!(app.place(9, "late").await.state(), State::Committed);
    the_end_of_the_session_aborts_only_what_is_undecided(&app).await;
    drop(cluster);
    let backup = shell.dir.path().join("backup");
    let restored = Cluster::builder(1).program(PROGRAM).restore(backup).start().await;
    app.client = restored.client();
    assert_eq!(app.verdict(1).await, Verdict::Commit);
    assert_eq!(app.verdict(2).await, Verdict::Rollback);
    assert_eq!(app.verdict(9).await, Verdict::Unknown);
    assert_eq!(app.place(9, "late").await.state(), State::Unknown);
    assert!(!app.has("late").await);

    let shell = Shell::new(&restored.endpoints());
    for (command, code, text) in [
        (format!("abort {}", app.id(9)), 73, "transactions settle"),
        ("delete-resource orders".into(), 73, "--force"),
        ("delete-resource orders --force".into(), 0, "given up: 1"),
        ("delete-resource orders".into(), 69, "transactions resources"),
    ] {
        check(&shell, &format!("quorate transactions {command}"), code, text).await;
    }
}

/// Commits transaction 1, and aborts 2 and 3.
async fn no_later_request_changes_a_decision(app: &App) -> Transaction {
    assert_eq!(app.verdict(1).await, Verdict::Wait);
    let committed = app.place(1, "a").await;
    assert!(committed.state() == State::Committed && committed.first_position > 0, "{committed:?}");
    assert_eq!(app.abort(app.id(1), "").await.expect("answered"), State::Committed);
    assert_eq!(app.place(1, "b").await, committed);

    assert_eq!(app.abort(app.id(2), "").await.expect("answered"), State::Aborted);
    assert_eq!(app.place(2, "b").await.cause, "REQUESTED");
    assert!(app.has("a").await && !app.has("b").await);

    let failed = app.place(3, "a").await;
    assert_eq!((failed.state(), failed.cause.as_str()), (State::Aborted, "COMPARISON_FAILED"));
    app.client.kv().remove("a").await.expect("deleted");
    assert_eq!(app.place(3, "a").await, failed, "a delayed copy would match now");
    assert!(!app.has("a").await);
    assert_eq!(app.verdict(3).await, Verdict::Rollback);
    committed
}

/// Aborts transaction 4.
async fn a_branch_commits_only_if_it_is_listed_and_in_the_right_database(app: &App) {
    assert_eq!(app.verdict(1).await, Verdict::Commit);
    let unlisted = BranchId { number: 2, ..app.branch(1) };
    assert_eq!(app.resolve(&app.resource, unlisted).await.expect("answered"), Verdict::Rollback);

    let other = Resource { resource_id: Uuid::new_v4().to_string(), ..app.resource.clone() };
    let register = RegisterResourceRequest { resource: Some(other.clone()) };
    for refused in [
        app.resolve(&other, app.branch(1)).await.err(),
        app.finish(&other, app.branch(1)).await.err(),
        app.report(&other, Vec::new()).await.err(),
        app.client.transactions().register_resource(register).await.err(),
    ] {
        assert_eq!(refused.and_then(|error| error.reason()), Some(Reason::WrongResource));
    }
    let mut request = app.request(4, "c");
    request.branches[0].resource = Some(other);
    assert_eq!(app.commit(request).await.expect("decided").cause, "WRONG_RESOURCE");
    assert!(!app.has("c").await);
}

/// Commits and finishes transaction 5, and leaves 6 reported.
async fn branches_are_in_doubt_until_they_are_finished_or_no_longer_reported(app: &App) {
    let states = |list: &ListResponse| {
        Vec::from_iter(list.branches.iter().map(|branch| (branch.state(), branch.unfinished)))
    };
    let [committed, aborted, undecided] =
        [(State::Committed, true), (State::Aborted, false), (State::Undecided, false)];
    let decided = app.place(5, "d").await.decide_time;
    app.report(&app.resource, [2, 5, 6].map(|n| app.branch(n)).into()).await.expect("reported");
    let first = app.list().await;
    assert_eq!(states(&first), [committed, aborted, committed, undecided]);
    assert_eq!(first.branches[2].since_time, decided);

    for expected in [1, 0] {
        assert_eq!(app.finish(&app.resource, app.branch(5)).await.expect("finished"), expected);
    }
    app.report(&app.resource, vec![app.branch(6)]).await.expect("reported");
    let second = app.list().await;
    assert_eq!(states(&second), [committed, undecided]);
    assert_eq!(second.branches[1], first.branches[3], "a new report does not reset the age");
    let times = [second.branches[0].since_time, second.branches[1].since_time, second.read_time];
    assert!(times.map(|time| SystemTime::try_from(time.expect("set")).expect("valid")).is_sorted());
}

async fn the_commands_warn_that_no_resolver_has_looked(shell: &Shell) {
    for (command, text) in [
        ("list", "warning: no resolver has ever looked at \"orders\""),
        ("list --resource orders", "hint: start one with `quorate transactions resolve"),
        ("list -o jsonl", r#""resourcesWithoutResolver":["orders"]"#),
        ("list --resource order -o jsonl", r#""resourcesWithoutResolver":[]"#),
        ("resources", " never\nwarning: no resolver has ever looked"),
        ("resources -o jsonl", r#""resolver":"RESOLVER_STATE_NEVER""#),
    ] {
        check(shell, &format!("quorate transactions {command}"), 0, text).await;
    }
}

/// Aborts transaction 6.
async fn the_commands_show_and_abort(app: &App, shell: &Shell) {
    let [one, six] = [1, 6].map(|number| app.id(number));
    for (command, code, text) in [
        ("list -o jsonl".into(), 0, r#""resourcesWithoutResolver":[]"#.into()),
        ("list".into(), 0, format!("\norders {six} 1 undecided ")),
        ("list | grep -cE ' [0-9.]+m?s$'".into(), 0, "2\n".into()),
        ("list -o csv".into(), 0, format!("branch,state,age\norders,{one},1,committed,")),
        ("list --resource orders -o jsonl".into(), 0, r#""state":"STATE_UNDECIDED""#.into()),
        ("resources".into(), 0, "\norders 1 1 ".into()),
        (format!("describe {one}"), 0, "branch 1 in orders, unfinished".into()),
        ("describe 7".into(), 2, "'7'".into()),
        (format!("abort {one}"), 73, "is committed and cannot be aborted".into()),
        (format!("abort {six} --reason hangs"), 0, format!("{six} is aborted")),
        (format!("describe {six}"), 0, "hangs".into()),
    ] {
        check(shell, &format!("quorate transactions {command}"), code, &text).await;
    }
}

async fn the_end_of_the_session_aborts_only_what_is_undecided(app: &App) {
    assert_eq!(app.verdict(7).await, Verdict::Wait);
    let request = CloseSessionRequest { session_id: app.session_id, ..Default::default() };
    app.client.sessions().close(request).await.expect("closed");
    assert_eq!(app.verdict(7).await, Verdict::Rollback);
    assert_eq!(app.place(7, "e").await.cause, "SESSION_ENDED");
    assert!(!app.has("e").await);
    assert_eq!(app.verdict(1).await, Verdict::Commit);
}

#[tokio::test]
async fn a_tenant_can_neither_decide_nor_finish_nor_see_the_transactions_of_another() {
    let cluster = Cluster::builder(1).program(PROGRAM).auth().start().await;
    let shell = Shell::new(&cluster.endpoints());
    let script = "for name in shop vault; do quorate namespace create $name
        quorate user create $name/boss --role $name/admin
        quorate token create $name/boss > $name; done";
    let token = cluster.token_file();
    shell.ok(&format!("export QUORATE_TOKEN_FILE='{}'\n{script}", token.display())).await;
    let client = |name| cluster.client_as(Token::from_file(&shell.dir.path().join(name)).ok());
    let shop = App::start(client("shop"), "shop/db").await;
    let vault = App::start(client("vault"), "vault/db").await;
    assert_eq!(vault.place(1, "vault/a").await.state(), State::Committed);
    let before = vault.list().await.branches;
    assert_eq!(before.len(), 1);

    let api = shop.client.transactions();
    // The first is committed, and the second undecided.
    for id in [1, 2].map(|number| vault.id(number)) {
        let commit = CommitRequest { transaction_id: id.clone(), ..shop.request(1, "shop/a") };
        let describe = DescribeRequest { transaction_id: id.clone(), stale: false };
        for refused in [
            shop.commit(commit).await.err(),
            shop.abort(id.clone(), "").await.err(),
            shop.abort(id, "shop/db").await.err(),
            api.describe(describe).await.err(),
        ] {
            assert_eq!(refused.and_then(|error| error.reason()), Some(Reason::TransactionNotFound));
        }
    }
    let abort = format!("quorate --token-file shop transactions abort {}", vault.id(2));
    shell.expect(&abort, 69, "with --resource").await;
    let branches = vault.request(1, "vault/a").branches;
    let list = ListRequest { resource: "vault/db".into(), ..Default::default() };
    let write = Write::new().keys(create("shop/a")).events(Append::to("vault/a").event("T", "1"));
    for refused in [
        shop.commit(CommitRequest { branches, ..shop.request(1, "shop/a") }).await.err(),
        shop.commit(shop.request(1, "vault/b")).await.err(),
        shop.abort(vault.id(2), "vault/db").await.err(),
        shop.finish(&vault.resource, vault.branch(1)).await.err(),
        shop.resolve(&vault.resource, vault.branch(1)).await.err(),
        shop.report(&vault.resource, Vec::new()).await.err(),
        api.list(list).await.err(),
        api.write(write).await.err(),
    ] {
        assert_eq!(refused.map(|error| error.code()), Some(Code::PermissionDenied));
    }
    assert_eq!(shop.finish(&shop.resource, vault.branch(1)).await.unwrap(), 0);
    assert!(shop.list().await.branches.is_empty());
    let resources = api.list_resources(ListResourcesRequest::default()).await.unwrap().resources;
    let resources = Vec::from_iter(resources.into_iter().map(|status| status.resource));
    assert_eq!(resources, [Some(shop.resource.clone())]);

    assert_eq!(vault.list().await.branches, before);
    assert_eq!(vault.place(2, "vault/b").await.state(), State::Committed);
    assert_eq!(shop.place(1, "shop/a").await.state(), State::Committed, "no refusal was stored");
}

#[tokio::test]
async fn commands_for_databases_run_quorate_db_or_explain_how_to_install_it() {
    // The folder of the program itself may have a `quorate-db`.
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    fs::hard_link(PROGRAM, dir.path().join("quorate")).unwrap();
    let (shell, bin) = (Shell::new(&[]), dir.path().display());
    let alone = |arguments: &str| format!("PATH=/nowhere '{bin}/quorate' {arguments}");
    for command in ["transactions check", "outbox relay --stream s"] {
        shell.expect(&alone(command), 1, "cargo install --path programs/db").await;
    }
    shell.expect(&alone("transactions init --help"), 0, "\n  quorate transactions init").await;

    let script = r#"echo "$* $QUORATE_ENDPOINTS $QUORATE_TIMEOUT $QUORATE_CONFIG"; exit 7"#;
    let file = format!("'{bin}/quorate-db'");
    shell.ok(&format!("printf '#!/bin/sh\\n%s\\n' '{script}' > {file}; chmod +x {file}")).await;
    for (arguments, expected) in [
        ("--endpoints a:1,b:2 outbox relay -o json", "outbox relay -o json a:1,b:2 30000ms \n"),
        ("transactions resolve --config c --interval 2s", "resolve --interval 2s  30000ms c\n"),
        ("transactions init --help", "transactions init --help "),
    ] {
        shell.expect(&alone(arguments), 7, expected).await;
    }
}

/// A database that is set up as this resource, and accepts each statement.
#[derive(Clone, Debug)]
struct Obliging(Resource);

#[tonic::async_trait]
impl Driver for Obliging {
    async fn connect(&self) -> Result<Box<dyn Connection>, DatabaseError> {
        Ok(Box::new(self.clone()))
    }
}

#[tonic::async_trait]
impl Connection for Obliging {
    async fn begin(&mut self, _: &Xid) -> Result<(), DatabaseError> {
        Ok(())
    }

    async fn execute(&mut self, _: Operation, _: &Xid) -> Result<(), DatabaseError> {
        Ok(())
    }

    async fn scan(&mut self) -> Result<Vec<Xid>, DatabaseError> {
        Ok(Vec::new())
    }

    async fn inspect(&mut self) -> Result<Inspection, DatabaseError> {
        let row = [self.0.resource_id.clone(), self.0.name.clone(), String::new()];
        Ok(Inspection { origin: String::new(), rows: vec![row], problems: Vec::new() })
    }

    async fn audit(&mut self) -> Result<Vec<Finding>, DatabaseError> {
        Ok(Vec::new())
    }

    async fn store(&mut self, _: Uuid, _: &str, _: bool) -> Result<(), DatabaseError> {
        Ok(())
    }

    fn release(self: Box<Self>) {}
}

#[tokio::test]
async fn a_client_that_may_only_write_is_warned_once_of_a_resource_without_a_resolver() {
    let cluster = Cluster::builder(1).program(PROGRAM).auth().start().await;
    let shell = Shell::new(&cluster.endpoints());
    let script = "quorate role create apps; quorate role grant apps write resource db- --prefix
        quorate user create app --role apps; quorate token create app > app";
    let token = cluster.token_file();
    shell.ok(&format!("export QUORATE_TOKEN_FILE='{}'\n{script}", token.display())).await;
    let watched = App::start(cluster.client(), "db-watched").await;
    let alone = App::start(cluster.client(), "db-alone").await;
    watched.report(&watched.resource, Vec::new()).await.expect("reported");

    let path = shell.dir.path().join("log");
    let file = std::sync::Mutex::new(fs::File::create(&path).unwrap());
    // With only one dispatcher, another test's thread could disable the line for all threads.
    let _first = tracing::Dispatch::new(
        tracing_subscriber::fmt().with_max_level(tracing::level_filters::LevelFilter::OFF).finish(),
    );
    let _logging =
        tracing::subscriber::set_default(tracing_subscriber::fmt().with_writer(file).finish());
    let client = cluster.client_as(Token::from_file(&shell.dir.path().join("app")).ok());
    let coordinator = Coordinator::new(&client);
    for app in [&watched, &alone, &alone, &alone] {
        let database = Database::new(&app.resource.name, Obliging(app.resource.clone()));
        let mut transaction = coordinator.begin().await.unwrap();
        transaction.branch(&database.open(&client).await.unwrap()).await.unwrap();
        transaction.commit().await.unwrap();
    }
    let log = eventually("the warning", async || {
        fs::read_to_string(&path).ok().filter(|log| log.contains("db-alone"))
    })
    .await;
    assert_eq!(log.matches("resource has no resolver").count(), 1, "{log}");
}
