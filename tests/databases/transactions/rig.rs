//! The shared servers, and a test's own databases on them.

use std::{env, fs, path::Path, time::Duration};

use quorate_client::{Client, EventsOf};
use quorate_harness::Cluster;
use quorate_proto::{
    event::v1::RecordedEvent,
    transaction::v1::{Branch, CommitRequest, State},
};
use quorate_transaction::{Database, Resource, outbox::Outbox};
use shop::servers::Server;
use sqlx::{
    AnyConnection, AssertSqlSafe, Connection as _, Executor as _, MySqlPool, PgPool, Row as _,
};
use tokio::{
    sync::OnceCell,
    time::{interval, timeout},
};

/// The limit of each wait.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// A transaction of another cluster, as after a restore.
pub const FOREIGN_ID: &str = "6f1d7b1e000040008000000000000001-2a-7";

/// These are never dropped. They end when this process ends. The node's files stay until the next run.
struct Shared {
    postgres: Server,
    mysql: Server,
    endpoint: String,
    _node: Cluster,
}

async fn shared() -> &'static Shared {
    static SHARED: OnceCell<Shared> = OnceCell::const_new();
    let start = || async {
        sqlx::any::install_default_drivers();
        let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("transactions");
        let _absent = fs::remove_dir_all(&dir);
        let node = Cluster::builder(1).program(program()).dir(dir).start();
        let (node, postgres, mysql) = tokio::join!(node, Server::postgres(), Server::mysql());
        let (postgres, mysql) = (postgres.expect("it starts"), mysql.expect("it starts"));
        Shared { postgres, mysql, endpoint: node.endpoint(1), _node: node }
    };
    SHARED.get_or_init(start).await
}

/// The path of `quorate`.
pub fn program() -> String {
    env::var("QUORATE_PROGRAM").expect("QUORATE_PROGRAM is the path of quorate; .ci/run sets it")
}

pub async fn endpoint() -> &'static str {
    &shared().await.endpoint
}

pub async fn client() -> Client {
    connect(endpoint().await)
}

fn connect(endpoint: &str) -> Client {
    Client::builder().endpoints([endpoint]).timeout(WAIT_TIMEOUT).build().expect("it is an address")
}

/// Waits until a condition holds.
pub async fn eventually(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let mut ticks = interval(Duration::from_millis(20));
    let wait = async {
        while !holds().await {
            ticks.tick().await;
        }
    };
    assert!(timeout(WAIT_TIMEOUT, wait).await.is_ok(), "waited in vain for {what}");
}

/// The events of a stream; none if it does not exist.
pub async fn events(client: &Client, stream: &str) -> Vec<RecordedEvent> {
    let mut read = client.events().read(EventsOf::stream(stream));
    let mut events = Vec::new();
    loop {
        match read.next().await {
            Ok(Some(page)) => events.extend(page.events),
            Ok(None) => return events,
            Err(error) if error.reason_name() == "STREAM_NOT_FOUND" => return events,
            Err(error) => panic!("cannot read {stream}: {error}"),
        }
    }
}

/// Stores the decision to commit the branches that [`Db::prepare`] has left.
pub async fn decide(client: &Client, id: &str, resources: &[Resource]) {
    let branches = (1..).zip(resources).map(|(number, resource)| Branch {
        resource: Some(resource.to_proto()),
        number,
        finished: false,
    });
    let (transaction_id, branches) = (id.to_owned(), branches.collect());
    let request = CommitRequest { transaction_id, branches, ..CommitRequest::default() };
    let response = client.transactions().commit(request).await.expect("it is answered");
    assert_eq!(response.transaction.unwrap_or_default().state(), State::Committed);
}

/// Runs statements that must succeed.
pub async fn run(connection: &mut AnyConnection, statements: &str) {
    if let Err(error) = connection.execute(AssertSqlSafe(statements)).await {
        panic!("{statements}: {error}");
    }
}

/// The SQLSTATE of statements; `00000` if they succeed.
pub async fn state_of(connection: &mut AnyConnection, statements: &str) -> String {
    let Err(error) = connection.execute(AssertSqlSafe(statements)).await else {
        return "00000".to_owned();
    };
    let state = error.as_database_error().and_then(|error| error.code());
    state.unwrap_or_else(|| panic!("{statements}: {error}")).into_owned()
}

/// A database with the table `items (id)`.
#[derive(Clone)]
pub struct Db {
    pub name: String,
    pub url: String,
}

impl Db {
    /// New databases in PostgreSQL and in MariaDB.
    pub async fn both(test: &str) -> [Self; 2] {
        let Shared { postgres, mysql, .. } = shared().await;
        [
            Self::on(postgres, format!("{test}_pg")).await,
            Self::on(mysql, format!("{test}_my")).await,
        ]
    }

    pub async fn on(server: &Server, name: String) -> Self {
        sqlx::any::install_default_drivers();
        let url = server.create_database(&name).await.expect("the name is new");
        let db = Self { name, url };
        db.run("CREATE TABLE items (id BIGINT PRIMARY KEY)").await;
        db
    }

    pub fn is_postgres(&self) -> bool {
        self.url.starts_with("postgres")
    }

    pub async fn is_mariadb(&self) -> bool {
        self.numbers("SELECT count(*) FROM (SELECT version() v) t WHERE v LIKE '%MariaDB%'").await
            == [1]
    }

    pub async fn connect(&self) -> AnyConnection {
        AnyConnection::connect(&self.url).await.expect("the server runs")
    }

    pub async fn run(&self, statements: &str) {
        run(&mut self.connect().await, statements).await;
    }

    /// The first column of a query, which has the type BIGINT.
    pub async fn numbers(&self, query: &str) -> Vec<i64> {
        let mut connection = self.connect().await;
        let rows = connection.fetch_all(AssertSqlSafe(query)).await.expect(query);
        rows.iter().map(|row| row.get::<i64, _>(0)).collect()
    }

    pub async fn items(&self) -> Vec<i64> {
        self.numbers("SELECT id FROM items ORDER BY id").await
    }

    pub fn postgres(&self) -> PgPool {
        PgPool::connect_lazy(&self.url).expect("it is a URL")
    }

    pub fn mysql(&self) -> MySqlPool {
        MySqlPool::connect_lazy(&self.url).expect("it is a URL")
    }

    pub fn database(&self) -> Database {
        if self.is_postgres() {
            Database::postgres(&self.name, self.postgres())
        } else {
            Database::mysql(&self.name, self.mysql())
        }
    }

    pub fn outbox(&self) -> Outbox {
        if self.is_postgres() { self.postgres().into() } else { self.mysql().into() }
    }

    /// The statements that begin, prepare, commit and roll back the branch with this quoted name.
    pub fn statements(&self, xid: &str) -> [String; 4] {
        let all = if self.is_postgres() {
            ["BEGIN", "PREPARE TRANSACTION #", "COMMIT PREPARED #", "ROLLBACK PREPARED #"]
        } else {
            ["XA START #", "XA END #; XA PREPARE #", "XA COMMIT #", "XA ROLLBACK #"]
        };
        all.map(|statement| statement.replace('#', xid))
    }

    /// Runs statements on a connection that then closes, and waits until the server has noticed.
    pub async fn run_and_disconnect(&self, statements: &str) {
        let mut connection = self.connect().await;
        if self.is_postgres() {
            return run(&mut connection, statements).await;
        }
        let id = connection.fetch_all("SELECT cast(connection_id() AS SIGNED)").await;
        let id = id.expect("it is a query")[0].get::<i64, _>(0);
        run(&mut connection, statements).await;
        drop(connection);
        let open = format!("SELECT count(*) FROM information_schema.processlist WHERE id = {id}");
        eventually("the disconnect", async || self.numbers(&open).await == [0]).await;
    }

    /// Leaves a prepared branch that inserts an item, as a client in any language does when it crashes.
    pub async fn prepare(&self, resource: &Resource, id: &str, number: u32, item: i64) {
        let qualifier = format!("{}:{number}", resource.id().simple());
        let xid = if self.is_postgres() {
            format!("'quorate:{id}:{qualifier}'")
        } else {
            format!("'{id}','{qualifier}',20820")
        };
        let [begin, prepare, ..] = self.statements(&xid);
        let statements = format!("{begin}; INSERT INTO items VALUES ({item}); {prepare}");
        self.run_and_disconnect(&statements).await;
    }
}
