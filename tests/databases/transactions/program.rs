//! The commands of `quorate-db`, as `quorate` runs them.

use std::{fs, path::Path, process::Stdio};

use quorate_transaction::Coordinator;
use serde_json::Value;
use tempfile::TempDir;
use tokio::{
    process::{Child, Command},
    time::timeout,
};

use crate::rig::{
    Db, FOREIGN_ID, WAIT_TIMEOUT, client, decide, endpoint, events, eventually, program,
};

/// Nothing listens on this port.
const DOWN: &str = "postgres://user:hunter2@127.0.0.1:1/down";

/// A folder with the files `db.toml`, for two databases, and `more.toml`, with a third that is down.
struct Shell {
    folder: TempDir,
    endpoint: &'static str,
    dbs: [Db; 2],
}

impl Shell {
    async fn new(test: &str) -> Self {
        let (folder, [pg, my]) = (tempfile::tempdir().expect("a folder"), Db::both(test).await);
        let two = format!(
            "[[database]]\nname = {:?}\nurl_env = 'FIRST_URL'\nstream = '{test}-own'\n\
             [[database]]\nname = {:?}\nurl_file = 'second.url'\n",
            pg.name, my.name
        );
        let more = format!("[[database]]\nname = 'down'\nurl = {DOWN:?}\n{two}");
        let url = format!("{}\n", my.url);
        let wrong = format!("database = {DOWN:?}");
        for (name, text) in
            [("db.toml", two), ("more.toml", more), ("second.url", url), ("wrong.toml", wrong)]
        {
            fs::write(folder.path().join(name), text).expect("it is written");
        }
        Self { folder, endpoint: endpoint().await, dbs: [pg, my] }
    }

    fn start(&self, line: &str) -> Child {
        self.command(line).spawn().expect("it starts")
    }

    fn command(&self, line: &str) -> Command {
        let own = Path::new(env!("CARGO_BIN_EXE_quorate-db")).parent().expect("it is in a folder");
        let mut command = Command::new(program());
        command.args(line.split(' ')).current_dir(&self.folder).kill_on_drop(true);
        command.env("PATH", own).env("QUORATE_ENDPOINTS", self.endpoint);
        command.env("QUORATE_TIMEOUT", "60s").env("FIRST_URL", &self.dbs[0].url);
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Asserts the exit code and a part of the output, and returns standard output.
    async fn expect(&self, line: &str, code: i32, part: &str) -> String {
        ends(self.start(line), code, part).await
    }

    async fn json(&self, line: &str, code: i32) -> Value {
        let text = self.expect(&format!("{line} -o json"), code, "").await;
        serde_json::from_str::<Value>(&text).expect(&text)["databases"].take()
    }
}

async fn ends(child: Child, code: i32, part: &str) -> String {
    let output = timeout(WAIT_TIMEOUT, child.wait_with_output()).await;
    let output = output.expect("it ends").expect("it is read");
    let [data, errors] =
        [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).expect("text"));
    let all = format!("{data}{errors}");
    assert_eq!(output.status.code(), Some(code), "{all}");
    assert!(all.contains(part) && !all.contains("hunter2"), "expected {part:?}: {all}");
    data
}

async fn terminate(child: Child, part: &str) {
    let kill = format!("kill -TERM {}", child.id().expect("it runs"));
    Command::new("sh").args(["-c", &kill]).status().await.expect("sh starts");
    ends(child, 0, part).await;
}

#[tokio::test]
async fn an_operator_sets_up_resolves_and_settles() {
    let (shell, client) = (Shell::new("operator").await, client().await);
    let [pg, my] = &shell.dbs;
    assert_eq!(shell.json("transactions check --config db.toml", 1).await[1]["ready"], false);
    shell.expect("transactions resolve --config db.toml", 1, "transactions init").await;
    shell.expect("transactions init --config db.toml", 0, &my.name).await;
    assert_eq!(shell.json("transactions check --config db.toml", 0).await[1]["ready"], true);
    let wrong = format!("transactions resolve {} --database {}", pg.name, my.url);
    shell.expect(&wrong, 1, "check its URL").await;

    let resources =
        [pg.database().open(&client).await.unwrap(), my.database().open(&client).await.unwrap()];
    let coordinator = Coordinator::new(&client);
    let id = coordinator.begin().await.unwrap().id().to_owned();
    for (number, (db, resource)) in (1..).zip(shell.dbs.iter().zip(&resources)) {
        db.prepare(resource, &id, number, 1).await;
        db.prepare(resource, FOREIGN_ID, number, 2).await;
    }
    let settle = |id: &str, flag: &str| format!("transactions settle {id} {flag} --config db.toml");
    shell.expect(&settle(&id, "--commit"), 1, "undecided").await;
    decide(&client, &id, &resources).await;
    shell.expect(&settle(&id, "--rollback"), 1, "is committed").await;

    let resolver = shell.start("transactions resolve --config more.toml --interval 50ms");
    eventually("the commit", async || pg.items().await == [1] && my.items().await == [1]).await;
    terminate(resolver, "resolving").await;

    shell.expect(&settle(FOREIGN_ID, "--commit"), 0, "committed").await;
    assert_eq!([pg.items().await, my.items().await], [[1, 2], [1, 2]]);
    shell.expect(&settle(FOREIGN_ID, "--commit"), 1, "no prepared branch").await;
}

#[tokio::test]
async fn an_operator_creates_inspects_and_relays_outboxes() {
    let (shell, client) = (Shell::new("relayed").await, client().await);
    shell.expect("outbox relay --config db.toml", 1, "outbox init").await;
    for _ in 0..2 {
        shell.expect("outbox init --config db.toml", 0, "quorate_outbox").await;
    }
    for db in &shell.dbs {
        db.run("INSERT INTO quorate_outbox (event_type) VALUES ('Placed')").await;
        let status = shell.json(&format!("outbox status --database {}", db.url), 0).await;
        assert!(status[0]["rows"] == 1 && status[0]["relay"] == false, "{status}");
        assert!(status[0]["problem"].to_string().contains("no relay works"), "{status}");
    }
    let name = &shell.dbs[1].name;
    shell.expect("outbox park 1 --config db.toml", 2, "name one").await;
    shell.expect(&format!("outbox park 1 {name} --config db.toml"), 0, "_parked").await;
    shell.expect(&format!("outbox park 1 {name} --config db.toml"), 1, "no row 1").await;
    shell.expect("outbox parked --config db.toml", 0, "Placed").await;
    shell.expect(&format!("outbox unpark 1 {name} --config db.toml"), 0, name).await;
    shell.expect("outbox relay --config db.toml --stream $x", 2, "--stream").await;
    let relay = shell.start("outbox relay --config more.toml --stream relayed-rest");
    for stream in ["relayed-own", "relayed-rest"] {
        eventually(stream, async || events(&client, stream).await.len() == 1).await;
    }
    shell.expect("outbox status --config db.toml", 0, "yes").await;
    terminate(relay, "started").await;
}

#[tokio::test]
async fn wrong_input_gives_exit_code_2_and_shows_no_password() {
    let shell = Shell::new("usage").await;
    for (line, part) in [
        ("outbox status".to_owned(), "--database URL"),
        ("outbox status absent --config db.toml".to_owned(), "\"absent\""),
        ("outbox status --config wrong.toml".to_owned(), "wrong.toml: line 1"),
        (format!("outbox status {DOWN}"), "--database"),
        (format!("outbox status name {DOWN}"), "unexpected argument"),
        (format!("outbox status --database x{DOWN}"), "scheme"),
        (format!("transactions check --database {DOWN}"), "name the resource"),
        (format!("transactions settle {FOREIGN_ID} --config db.toml"), "--commit"),
    ] {
        shell.expect(&line, 2, part).await;
    }
    for line in ["outbox status --config db.toml", "transactions check --config db.toml"] {
        let child = shell.command(line).env("QUORATE_DATABASE", DOWN).spawn().expect("it starts");
        ends(child, 2, "unset the variable").await;
    }
}
