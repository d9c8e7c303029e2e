//! Tests of `quorate sql` on a pseudo-terminal, whose screen an emulator keeps.
#![cfg(target_os = "linux")]

use std::{
    fs::File,
    io::{Read as _, Write as _},
    path::Path,
    sync::{Arc, Mutex},
};

use nix::pty::{Winsize, openpty};
use quorate::client::Client;
use tokio::{
    process::{Child, Command},
    time::timeout,
};

use crate::{
    LIMIT, PROGRAM, eventually,
    sql::{append, one, wait_for_queries},
};

const FOOTER: &str = "Ctrl-C ends the query";

struct Terminal {
    shell: Child,
    keys: File,
    emulator: Arc<Mutex<vt100::Parser>>,
}

impl Terminal {
    async fn open(endpoint: &str, home: &Path, ws_row: u16, ws_col: u16) -> Self {
        let pty =
            openpty(&Winsize { ws_row, ws_col, ws_xpixel: 0, ws_ypixel: 0 }, None).expect("a pty");
        let device = || pty.slave.try_clone().expect("a descriptor");
        // Only a controlling terminal turns Ctrl-C into a signal.
        let mut command = Command::new("setsid");
        command.args(["--ctty", PROGRAM, "sql", "--endpoints", endpoint]);
        command.env_clear().env("HOME", home).env("TERM", "xterm").kill_on_drop(true);
        let shell =
            command.stdin(device()).stdout(device()).stderr(device()).spawn().expect("it starts");
        let keys = File::from(pty.master);
        let [rows, columns] = [ws_row, ws_col].map(|cells| cells.try_into().expect("it is not 0"));
        let emulator = Arc::new(Mutex::new(vt100::Parser::new(rows, columns, 0)));
        let (mut output, screen) = (keys.try_clone().expect("a descriptor"), Arc::clone(&emulator));
        std::thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok(count @ 1..) = output.read(&mut bytes) {
                screen.lock().expect("no panic").process(&bytes[..count]);
            }
        });
        let terminal = Self { shell, keys, emulator };
        terminal.shows("sql>").await;
        terminal
    }

    fn press(&mut self, keys: &str) -> &Self {
        self.keys.write_all(keys.as_bytes()).expect("it is open");
        self
    }

    fn screen(&self) -> String {
        let text = self.emulator.lock().expect("no panic").screen().contents();
        text.trim_end().lines().map(str::trim_end).collect::<Vec<_>>().join("\n")
    }

    /// Waits until the screen ends with a text.
    async fn shows(&self, end: &str) -> String {
        eventually(end, async || Some(self.screen()).filter(|screen| screen.ends_with(end))).await
    }

    /// Enters a statement on an empty screen, and returns the screen once it has ended or is live.
    async fn enter(&mut self, statement: &str) -> String {
        self.press("\x0c");
        eventually("an empty screen", async || (self.screen() == "sql>").then_some(())).await;
        self.press(&format!("{statement}\r"));
        eventually(statement, async || {
            let screen = self.screen();
            let is_live =
                statement.contains("EMIT") && screen.contains("\nlive") && screen.ends_with(FOOTER);
            screen.strip_suffix("\nsql>").or(is_live.then_some(&screen)).map(str::to_owned)
        })
        .await
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        println!("the screen:\n{}", self.screen());
    }
}

#[tokio::test]
async fn the_shell_completes_updates_in_place_survives_ctrl_c_and_remembers() {
    let (cluster, home) = (one("").await, tempfile::tempdir().unwrap());
    let mut terminal = Terminal::open(&cluster.endpoint(1), home.path(), 8, 50).await;
    terminal.enter("CREATE SOURCE visits (page STRING)\nFROM STREAM 'v';").await;
    terminal
        .press("sele\t COALE\t(pa\t) from vi\t")
        .shows("select COALESCE(page) from visits")
        .await;
    terminal.press("\x03").shows("\nsql>").await;

    let query = "SELECT page, COUNT(*) AS n FROM visits\nGROUP BY page EMIT CHANGES;";
    terminal.enter(query).await;
    let client = cluster.client();
    let visit = async |pages: &[&str]| {
        append(&client, "v", pages.iter().map(|page| serde_json::json!({"page": page}))).await;
    };
    let note = "note: the stream `v` does not exist yet";
    let footer = |counts| format!("{counts}, 0 late, 0 skipped\nlive; {FOOTER}");
    visit(&["a", "b"]).await;
    terminal
        .shows(&format!("{note}\npage  n\na     1\nb     1\n{}", footer("2 rows from 2 events")))
        .await;
    visit(&["a"]).await;
    terminal
        .shows(&format!("{note}\npage  n\na     2\nb     1\n{}", footer("2 rows from 3 events")))
        .await;
    visit(&["\x1b[2J", &"漢".repeat(60)]).await;
    let screen = terminal
        .shows(&format!("{}…  1\n{}", "漢".repeat(22), footer("4 rows from 5 events")))
        .await;
    assert!(screen.contains("n\n… 1 more\nb ") && screen.contains("\n\\u{1b}[2J "));

    terminal.press("\x03").shows("interrupted)\nsql>").await;
    wait_for_queries(&cluster, 0).await;
    terminal.press("help\r").shows("leave\nsql>").await;
    terminal.press("\x04");
    assert!(timeout(LIMIT, terminal.shell.wait()).await.unwrap().unwrap().success());
    Terminal::open(&cluster.endpoint(1), home.path(), 8, 50)
        .await
        .press("\x1b[A")
        .shows(query)
        .await;
}

/// Types the statements of a block of the tour into a shell, and returns the block as it is shown.
pub(crate) async fn type_tour(endpoint: &str, home: &Path, block: &str) -> String {
    let mut terminal = Terminal::open(endpoint, home, 40, 140).await;
    let mut printed = String::new();
    for entry in block.split("sql> ").skip(1) {
        let screen = terminal.enter(&entry[..=entry.find(';').expect("it ends")]).await;
        printed.extend([&screen, "\n"]);
        if screen.ends_with(FOOTER) {
            terminal.press("\x03").shows("\nsql>").await;
        }
    }
    let client = Client::builder().endpoints([endpoint]).build().expect("it is an address");
    eventually("persistent queries to commit", async || {
        let listed = client.sql_queries(Default::default()).await.ok()?;
        let mut progress = listed.queries.into_iter().map(|query| query.progress);
        progress.all(|of| of.is_some_and(|of| of.events == 11)).then_some(())
    })
    .await;
    printed
}
