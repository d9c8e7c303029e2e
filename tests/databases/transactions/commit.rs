//! Two-phase commit over PostgreSQL, MariaDB and a node. `examples/shop` adds faults at each step.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use quorate_client::{Append, Client, Condition, Put};
use quorate_proto::transaction::v1::{DescribeRequest, ListRequest, State};
use quorate_transaction::{
    Coordinator, Database, Error, MySql, Postgres, Resolver, Resource, Step, Transaction,
};
use shop::servers::Server;
use sqlx::{AssertSqlSafe, Executor as _};
use tokio::sync::Notify;

use crate::rig::{Db, FOREIGN_ID, client, decide, events, eventually};

/// Three stores. The test's name is the stream, and the prefix of keys.
struct Stores {
    test: &'static str,
    client: Client,
    dbs: [Db; 2],
    postgres: Postgres,
    mysql: MySql,
}

impl Stores {
    async fn new(test: &'static str) -> Self {
        let (client, [pg, my]) = (client().await, Db::both(test).await);
        let postgres = Postgres::init(&client, &pg.name, pg.postgres()).await.expect("it is new");
        let mysql = MySql::init(&client, &my.name, my.mysql()).await.expect("it is new");
        Self { test, client, dbs: [pg, my], postgres, mysql }
    }

    fn resources(&self) -> [Resource; 2] {
        [Resource::clone(&self.postgres), Resource::clone(&self.mysql)]
    }

    /// A transaction that writes an item to each store.
    async fn write(&self, coordinator: &Coordinator, item: i64) -> Transaction {
        let mut transaction = coordinator.begin().await.expect("a session opens");
        let insert = format!("INSERT INTO items VALUES ({item})");
        let branch = transaction.postgres(&self.postgres).await.expect("it begins");
        branch.execute(AssertSqlSafe(&*insert)).await.expect("the item is new");
        let branch = transaction.mysql(&self.mysql).await.expect("it begins");
        branch.execute(AssertSqlSafe(&*insert)).await.expect("the item is new");
        transaction.put(Put::new(format!("{}/{item}", self.test), ""));
        transaction.append(Append::to(self.test).event(item.to_string(), ""));
        transaction
    }

    /// Asserts that both databases, the keys and the events have exactly these items.
    async fn assert_items(&self, items: &[i64]) {
        for db in &self.dbs {
            assert_eq!(db.items().await, items, "{}", db.name);
        }
        let keys = self.client.kv().list(format!("{}/", self.test)).await.expect("it is read");
        assert_eq!(keys.len(), items.len());
        let events = events(&self.client, self.test).await;
        let types = Vec::from_iter(events.into_iter().map(|event| event.r#type));
        assert_eq!(types, Vec::from_iter(items.iter().map(i64::to_string)));
    }

    /// The number of prepared branches in each database.
    async fn prepared(&self) -> [usize; 2] {
        let (pg, my) = (self.postgres.scan().await, self.mysql.scan().await);
        [pg, my].map(|branches| branches.expect("it is scanned").len())
    }

    async fn has_unfinished(&self) -> bool {
        let mut has_any = false;
        for db in &self.dbs {
            let request = ListRequest { resource: db.name.clone(), ..ListRequest::default() };
            let listed = self.client.transactions().list(request).await.expect("it is listed");
            has_any |= listed.branches.iter().any(|branch| branch.unfinished);
        }
        has_any
    }

    /// Runs resolvers that never abort, for at least four rounds and until only these branches are left.
    async fn resolve(&self, left: [usize; 2]) {
        let mut resolvers = self.resources().map(|resource| {
            let resolver = Resolver::new(&self.client, resource.database().clone());
            resolver.abort_after(Duration::from_secs(3_600))
        });
        let mut rounds = 0;
        eventually("the resolvers", async || {
            for resolver in &mut resolvers {
                resolver.round().await.expect("all servers run");
            }
            rounds += 1;
            rounds >= 4 && self.prepared().await == left && !self.has_unfinished().await
        })
        .await;
    }

    async fn state(&self, id: &str) -> State {
        let request = DescribeRequest { transaction_id: id.to_owned(), stale: false };
        let response = self.client.transactions().describe(request).await.expect("it is its user");
        response.transaction.unwrap_or_default().state()
    }
}

async fn cause_of_abort(transaction: Transaction) -> String {
    match transaction.commit().await {
        Err(Error::Aborted { cause, .. }) => cause,
        other => panic!("not aborted: {other:?}"),
    }
}

#[tokio::test]
async fn a_transaction_writes_to_all_stores_or_to_none_without_a_resolver() {
    let stores = Stores::new("atomic").await;
    let coordinator = Coordinator::new(&stores.client);
    stores.write(&coordinator, 1).await.commit().await.unwrap();

    let mut transaction = stores.write(&coordinator, 2).await;
    transaction.compare(Condition::missing("atomic/1"));
    assert_eq!(cause_of_abort(transaction).await, "COMPARISON_FAILED");
    let mut transaction = stores.write(&coordinator, 3).await;
    transaction.append(Append::to("atomic").event("late", "").expected_version(7));
    assert_eq!(cause_of_abort(transaction).await, "WRONG_EXPECTED_VERSION");
    stores.write(&coordinator, 4).await.rollback().await;
    drop(stores.write(&coordinator, 5).await);

    // This waits for the locks of the dropped one, and reuses connections of the others.
    stores.write(&coordinator, 5).await.commit().await.unwrap();
    stores.assert_items(&[1, 5]).await;
    assert_eq!(stores.prepared().await, [0, 0]);
    eventually("the client's Finish", async || !stores.has_unfinished().await).await;
}

#[tokio::test]
async fn a_swallowed_failure_or_an_end_inside_a_branch_aborts_the_whole_transaction() {
    let stores = Stores::new("swallowed").await;
    let coordinator = Coordinator::new(&stores.client);
    let duplicate = "INSERT INTO items VALUES (1)";
    for statement in [duplicate, "ROLLBACK", "DELETE FROM items; COMMIT; BEGIN"] {
        let mut transaction = stores.write(&coordinator, 1).await;
        let result = transaction.postgres(&stores.postgres).await.unwrap().execute(statement).await;
        assert_eq!(result.is_err(), statement == duplicate);
        assert_eq!(cause_of_abort(transaction).await, "BRANCH_FAILED", "{statement}");
    }
    for statement in [duplicate, "COMMIT"] {
        let mut transaction = stores.write(&coordinator, 1).await;
        transaction.mysql(&stores.mysql).await.unwrap().execute(statement).await.unwrap_err();
        assert_eq!(cause_of_abort(transaction).await, "BRANCH_FAILED", "{statement}");
    }
    stores.assert_items(&[]).await;
    assert_eq!(stores.prepared().await, [0, 0]);
}

#[tokio::test]
async fn a_cancelled_commit_is_decided_while_its_session_lives() {
    let stores = Stores::new("cancelled").await;
    let mut committed = Vec::new();
    for (item, step) in (1..).zip([Step::BranchPrepared, Step::CommitSent, Step::Decided]) {
        let reached = Arc::new(Notify::new());
        let notify = Arc::clone(&reached);
        let coordinator =
            Coordinator::builder(&stores.client).sequential().on_step(move |at, _| {
                if at == step {
                    notify.notify_one();
                }
            });
        let coordinator = coordinator.build();
        let transaction = stores.write(&coordinator, item).await;
        let id = transaction.id().to_owned();
        tokio::select! {
            biased;
            () = reached.notified() => {}
            _ = transaction.commit() => {}
        }
        eventually("a decision", async || stores.state(&id).await != State::Undecided).await;
        committed.extend((stores.state(&id).await == State::Committed).then_some(item));
        stores.resolve([0, 0]).await;
        stores.assert_items(&committed).await;
    }
    assert!(committed.contains(&3));
}

#[tokio::test]
async fn a_panic_in_the_coordinators_task_is_reported_and_later_branches_are_finished() {
    let stores = Stores::new("panicked").await;
    let is_first = AtomicBool::new(true);
    let coordinator = Coordinator::builder(&stores.client).on_step(move |step, _| {
        assert!(step != Step::Finished || !is_first.swap(false, Relaxed), "planted");
    });
    let coordinator = coordinator.build();
    for (item, has_panicked) in [(1, true), (2, false)] {
        stores.write(&coordinator, item).await.commit().await.expect("it commits");
        coordinator.close().await;
        let error = coordinator.error().map(|error| error.to_string());
        let expected = "the coordinator's background task panicked: planted";
        assert_eq!(error.as_deref(), has_panicked.then_some(expected));
    }
    stores.assert_items(&[1, 2]).await;
}

#[tokio::test]
async fn resolvers_carry_out_the_decisions_about_a_crashed_client_and_presume_nothing() {
    let stores = Stores::new("crashed").await;
    let (coordinator, resources) = (Coordinator::new(&stores.client), stores.resources());
    let committed = coordinator.begin().await.unwrap().id().to_owned();
    let undecided = coordinator.begin().await.unwrap().id().to_owned();
    for (number, (db, resource)) in (1..).zip(stores.dbs.iter().zip(&resources)) {
        db.prepare(resource, &committed, number, 1).await;
        db.prepare(resource, &committed, number + 2, 2).await;
        db.prepare(resource, &undecided, number, 3).await;
        db.prepare(resource, FOREIGN_ID, number, 4).await;
    }
    decide(&stores.client, &committed, &resources).await;
    // The listed branch commits, and the one that the decision lacks rolls back.
    stores.resolve([2, 2]).await;
    assert_eq!(stores.state(&undecided).await, State::Undecided);

    coordinator.close().await;
    stores.resolve([1, 1]).await;
    for (db, resource) in stores.dbs.iter().zip(&resources) {
        assert_eq!(db.items().await, [1]);
        assert_eq!(resource.scan().await.unwrap()[0].transaction_id, FOREIGN_ID);
    }
}

fn assert_refused<T>(result: Result<T, Error>, advice: &str) {
    match result {
        Err(Error::Setup { message, .. }) => assert!(message.contains(advice), "{message}"),
        other => panic!("not refused with {advice:?}: {:?}", other.err()),
    }
}

#[tokio::test]
async fn a_resolver_at_the_wrong_database_is_refused_and_finishes_nothing() {
    let stores = Stores::new("right").await;
    let (client, resources) = (&stores.client, stores.resources());
    let coordinator = Coordinator::new(client);
    let id = coordinator.begin().await.unwrap().id().to_owned();
    for (number, (db, resource)) in (1..).zip(stores.dbs.iter().zip(&resources)) {
        db.prepare(resource, &id, number, 1).await;
    }
    decide(client, &id, &resources).await;

    for (other, right) in Db::both("wrong").await.into_iter().zip(&resources) {
        let wrong = Db { name: right.name().to_owned(), url: other.url.clone() };
        let round = async || Resolver::new(client, wrong.database()).round().await;
        assert_refused(round().await, "check its URL");
        assert_refused(wrong.database().init(client, false).await, "another database");
        other.database().init(client, false).await.unwrap();
        assert_refused(round().await, &other.name);
        // As in a dump of the right database.
        let (id, name) = (right.id(), right.name());
        let copy = format!("resource_id = '{id}', name = '{name}', origin = 'elsewhere'");
        other.run(&format!("UPDATE quorate_resource SET {copy}")).await;
        assert_refused(round().await, "--adopt");
        assert_refused(wrong.database().init(client, true).await, "unfinished");
    }
    assert!(stores.has_unfinished().await);
    stores.resolve([0, 0]).await;
    for db in &stores.dbs {
        assert_eq!(db.items().await, [1]);
    }
}

#[tokio::test]
async fn postgresql_without_prepared_transactions_is_refused_with_the_setting() {
    const SETTING: &str = "max_prepared_transactions";
    let server = Server::postgres_with(&[&format!("{SETTING}=0")]).await.unwrap();
    let client = client().await;
    let pool = sqlx::PgPool::connect_lazy(&server.url("postgres")).unwrap();
    let database = Database::postgres("off", pool);
    assert_refused(database.init(&client, false).await, SETTING);
    let findings = database.check(&client).await.unwrap();
    assert!(
        findings.iter().any(|finding| finding.is_error && finding.message.contains(SETTING)),
        "{findings:?}"
    );
    assert_refused(Resolver::new(&client, database).round().await, SETTING);
}
