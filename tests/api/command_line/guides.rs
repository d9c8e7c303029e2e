//! Types the README and then the guides on one cluster of `quorate up`, and compares the output.
//!
//! Each command must succeed, unless its page shows an error. If a page shows output, it must be
//! the same; `...` stands for any text. `UPDATE_EXPECT=1` writes the output of the SQL tour into
//! its page.
#![cfg(target_os = "linux")]

use std::{env, fs, os::unix::fs::symlink, path::Path};

use crate::{
    command_line::sql_shell::type_tour,
    eventually,
    ports::free_base_port,
    shell::{Job, Shell},
};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// The pages that are typed, in this order.
const PAGES: &[&str] = &[
    "README.md",
    "docs/guides/grpcurl.md",
    "docs/operations/recovery.md#Backups",
    "docs/guides/kv.md",
    "docs/guides/event.md",
    "docs/guides/group.md",
    "docs/guides/event-retention.md",
    "docs/guides/event-erasure.md",
    "docs/guides/sql.md",
    "docs/reference/sql.md",
    "docs/guides/sql-persistent-queries.md",
    "docs/guides/config.md",
    "docs/guides/session.md",
    "docs/guides/lock.md",
    "docs/guides/election.md",
    "docs/guides/discovery.md",
    "docs/guides/xds.md",
    "docs/guides/shard.md",
    "docs/operations/observability.md",
    "docs/guides/scripts.md",
    "docs/guides/transaction.md",
    "docs/guides/flags.md",
    "docs/guides/cloudevents.md",
    "docs/guides/spring.md",
    "docs/reference/sql-changes.md",
    "docs/guides/kafka.md",
    "docs/reference/event.md",
    "docs/reference/eventsourcing.md",
    "docs/guides/sql-views.md",
    "docs/reference/batches.md",
];

/// The other pages for users that have commands, with the reason.
const NOT_TYPED: &[(&str, &str)] = &[
    ("docs/concepts/numbers.md", "needs a new cluster; a test below types it"),
    ("docs/reference/settings.md", "starts a node"),
    ("docs/operations/trial.md", "needs Docker; `trial.sh` does the same in network namespaces"),
    ("docs/operations/deploy.md", "needs three machines"),
    ("docs/operations/install.md", "needs the artifacts; tests/conformance/release installs them"),
    ("docs/guides/kafka-move.md", "needs Kafka; tests/conformance/kafka-move follows it"),
    ("docs/guides/eventsourcing.md", "needs cargo"),
    ("docs/guides/resilience.md", "needs cargo"),
    ("docs/operations/regions.md", "needs machines in several regions"),
    ("docs/operations/memory.md", "needs a full index"),
    (
        "docs/operations/cluster.md",
        "starts its own nodes; tests/cluster/operations/runbook.rs types it",
    ),
    ("docs/guides/saga.md", "needs participants; the Python client's tests type it"),
    ("docs/operations/recovery.md", "one section is typed; the rest needs quorate-archive"),
    ("docs/guides/outbox.md", "needs a database; tests/databases/ runs these commands"),
    (
        "docs/operations/relay.md",
        "needs systemd; tests/conformance/release runs the units' commands",
    ),
    ("docs/guides/etcd.md", "needs etcd, Kubernetes and Patroni"),
    ("docs/guides/flink.md", "needs Flink; tests/conformance/flink runs its query"),
    ("docs/guides/other-languages.md", "needs compilers; tests/conformance/languages types it"),
    ("docs/guides/python.md", "installs packages; `.ci/python` runs its examples"),
    (
        "docs/operations/kubernetes.md",
        "needs Kubernetes; tests/conformance/operator does the same steps",
    ),
    ("docs/operations/runbook.md", "needs the faults that its entries mend"),
    ("docs/operations/page.md", "serves the page; tests/cluster/problems does the same"),
    ("docs/reference/page-api.md", "starts a laboratory"),
    ("docs/operations/security.md", "`permissions.rs` types one section; the rest needs TLS"),
];

/// Commands that are skipped: they need cargo, Java, a database or `quorate-archive`, start another cluster, or have
/// made-up values.
const SKIPPED: &[&str] = &[
    "cargo ",
    "quorate up",
    "quorate lab",
    "quorate node",
    "prometheus --",
    "promtool ",
    "/backups",
    "backup.key",
    "backup.pub",
    "--fencing-token 42",
    "--config databases.toml",
    "transactions describe ID",
    "transactions abort ID",
    "xds-bootstrap --client-",
    ".sh --bootstrap-server",
    "kcat -b node1",
];

/// Programs of the reader, and what stands in for them. An endless one reports its start.
const STAND_INS: &[(&str, &str)] = &[
    ("./migrate.sh", "true"),
    ("./my-server", "nohup sleep 600"),
    ("python3 -m http.server -b 127.0.0.1 9000", "sleep 600"),
    ("sleep 600", "sh -c 'echo started; sleep 600'"),
];

/// Commands that do not end. They run until the end of their page.
const ENDLESS: &[&str] = &[" subscribe", "/Subscribe", " watch ", " consume ", "sleep 600"];

/// Commands whose numbers depend on time or on the nodes' own entries.
const VARYING: &[&str] = &[
    " kv ",
    " lock ",
    " elect ",
    " election ",
    " session ",
    "/Acquire",
    " service ",
    "backup save",
];

/// Commands that are repeated until they match, because they show the work of an endless one, or
/// the state of one node.
const POLLED: &[&str] = &["groups list", "dig +short", "cat site.toml"];

struct Reader {
    shell: Shell,
    base_port: u16,
    missing_tools: Vec<&'static str>,
    jobs: Vec<(String, Job)>,
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn the_readme_and_the_guides_work_one_after_the_other_on_one_cluster() {
    let (shell, base_port) = (Shell::new(&[]), free_base_port());
    symlink(Path::new(ROOT).join("examples"), shell.dir.path().join("examples")).unwrap();
    let up = shell.start(&format!("quorate up --dns --xds --http --base-port {base_port}"));
    eventually("the cluster", async || up.output().contains("leader").then_some(())).await;
    let mut missing_tools = vec!["curl", "dig", "grpcurl", "kcat"];
    missing_tools.retain(|tool| !crate::skip::installed(tool));
    // The status in the guide to deployment is that of a new cluster too.
    let revisions = |table: &str| {
        let rows = table.lines().skip_while(|row| !row.contains("REVISION")).take(4);
        Vec::from_iter(rows.map(|row| row.split_whitespace().nth(7).map(str::to_owned)))
    };
    let shown = revisions(&read("docs/operations/deploy.md"));
    eventually("the revisions of docs/operations/deploy.md", async || {
        (revisions(&shell.run("quorate status").await.1) == shown).then_some(())
    })
    .await;

    let mut reader = Reader { shell, base_port, missing_tools, jobs: Vec::new() };
    for page in PAGES {
        println!("{page}");
        reader.page(page).await;
    }
    reader.expect_no_problem().await;
}

#[tokio::test]
async fn a_new_cluster_counts_as_the_page_of_numbers_shows() {
    let (shell, base_port) = (Shell::new(&[]), free_base_port());
    let up = shell.start(&format!("quorate up --nodes 1 --base-port {base_port}"));
    eventually("the cluster", async || up.output().contains("leader").then_some(())).await;
    type_page(shell, base_port, "docs/concepts/numbers.md").await;
}

#[test]
fn each_guide_with_commands_is_typed_or_has_a_reason() {
    for folder in ["docs/concepts", "docs/guides", "docs/operations", "docs/reference"] {
        for entry in fs::read_dir(Path::new(ROOT).join(folder)).unwrap() {
            let page = format!("{folder}/{}", entry.unwrap().file_name().into_string().unwrap());
            if !PAGES.contains(&&*page) {
                let has_commands = has(&read(&page), &["```sh\n", "```console\n", "```sql\n"]);
                assert!(
                    !has_commands || NOT_TYPED.iter().any(|exempt| exempt.0 == page),
                    "add {page}"
                );
            }
        }
    }
}

#[test]
fn the_settings_of_each_node_in_the_deployment_guide_can_be_pasted() {
    let page = read("docs/operations/deploy.md");
    let blocks = page.split("```toml\n").skip(1).filter_map(|rest| rest.split("```").next());
    let tables = blocks.map(|block| toml::from_str::<toml::Table>(block).expect(block));
    let peer =
        |table: toml::Table| Some(table.get("node")?.get("peer_listen")?.as_str()?.to_owned());
    assert_eq!(
        Vec::from_iter(tables.filter_map(peer)),
        [1, 2, 3].map(|n| format!("10.0.0.{n}:7411"))
    );
}

/// Types a page that needs no other tool, on a cluster that runs in the folder of `shell`.
pub(crate) async fn type_page(shell: Shell, base_port: u16, page: &str) -> Shell {
    let mut reader = Reader { shell, base_port, missing_tools: Vec::new(), jobs: Vec::new() };
    reader.page(page).await;
    reader.expect_no_problem().await;
    reader.shell
}

impl Reader {
    async fn expect_no_problem(&self) {
        self.shell.ok("quorate status --strict").await;
        // An instance that is left could expire later.
        let services = self.shell.ok("quorate service list | cut -d ' ' -f 1").await;
        assert!(services.lines().skip(1).all(|name| name == "quorate"), "{services}");
    }

    async fn page(&mut self, name: &str) {
        let page = read_section(name);
        // The first command writes the data that the others show.
        if page
            .lines()
            .find(|line| line.starts_with("$ "))
            .is_some_and(|line| has(line, &self.missing_tools))
        {
            return println!("skipped: {name}");
        }
        let mut parts = Vec::from_iter(page.split("```").map(str::to_owned));
        for block in parts.iter_mut().skip(1).step_by(2) {
            match block.split_once('\n').expect("a block has lines") {
                ("console", text) if text.starts_with("sql> ") => {
                    let endpoint = format!("127.0.0.1:{}", self.base_port + 1);
                    let shown = type_tour(&endpoint, self.shell.dir.path(), text).await;
                    *block = format!("console\n{shown}");
                }
                (kind @ ("console" | "sh"), text) => {
                    for (command, shown) in commands(text, kind == "console") {
                        self.command(&command, &shown).await;
                    }
                }
                ("sql", text) => self.statements(text).await,
                _ => {}
            }
        }
        for (command, mut job) in self.jobs.drain(..) {
            assert!(job.is_running(), "{command}\nhas ended: {}", job.output());
            job.stop().await;
        }
        let typed = parts.join("```");
        if typed != page && env::var_os("UPDATE_EXPECT").is_some() {
            return fs::write(Path::new(ROOT).join(name), typed).expect("it can be written");
        }
        assert!(typed == page, "{}", similar::TextDiff::from_lines(&page, &typed).unified_diff());
    }

    async fn command(&mut self, command: &str, shown: &str) {
        let mut command = command.to_owned();
        for (program, stand_in) in STAND_INS {
            command = command.replace(program, stand_in);
        }
        if has(&command, SKIPPED)
            || has(&command, &self.missing_tools)
            || command.starts_with("sleep")
        {
            return println!("skipped: {command}");
        }
        let command = with_base_port(&command, self.base_port);
        if has(&command, ENDLESS) && !command.contains("--limit 2 --") {
            let job = self.shell.start(&command);
            eventually(&command, async || (!job.output().is_empty()).then_some(())).await;
            return self.jobs.push((command, job));
        }
        // Without grpcurl some events are not appended, and the positions of later ones differ.
        let is_exact = !has(&command, VARYING) && !self.missing_tools.contains(&"grpcurl");
        eventually(&command, async || {
            let (code, output) = self.shell.run(&command).await;
            let is_right = (code != 0) == shown.starts_with("error:")
                && (shown.is_empty() || matches(shown, &output, is_exact));
            let report = format!("$ {command}\n{output}exit code {code}; the page has:\n{shown}");
            assert!(is_right || has(&command, POLLED), "{report}");
            if !is_right {
                println!("{report}");
            }
            is_right.then_some(())
        })
        .await;
    }

    /// Runs the statements of a reference. A continuous query is planned, and runs up to the last event.
    async fn statements(&self, text: &str) {
        for statement in quorate::sql::split(text) {
            let mut sql = statement.text.to_owned();
            if sql.contains("EMIT CHANGES") {
                sql = format!("EXPLAIN {sql};\n{}", sql.replace("EMIT CHANGES", ""));
            }
            self.shell.ok(&format!("quorate sql <<'END'\n{sql}\nEND")).await;
        }
    }
}

/// Moves the default ports in a text. Only whole numbers count: a port such as 27481 contains another.
pub(super) fn with_base_port(text: &str, base_port: u16) -> String {
    let moved = |word: &str| match word.parse::<u16>() {
        Ok(port @ 7400..7490) => (base_port + (port - 7400)).to_string(),
        _ => word.to_owned(),
    };
    let words = text.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit());
    words.map(|word| moved(&String::from_utf8_lossy(word))).collect()
}

fn read(page: &str) -> String {
    fs::read_to_string(Path::new(ROOT).join(page)).expect(page)
}

/// Reads a whole page, or for `PAGE#HEADING` only the section `## HEADING` with its subsections.
fn read_section(name: &str) -> String {
    let Some((path, heading)) = name.split_once('#') else { return read(name) };
    let page = read(path);
    let section = page.split("\n## ").find(|section| section.lines().next() == Some(heading));
    section.expect(name).to_owned()
}

fn has(text: &str, parts: &[&str]) -> bool {
    parts.iter().any(|part| text.contains(part))
}

/// The commands of a block, each with the output that follows it. A block without prompts shows
/// only errors, as comments.
pub(super) fn commands(block: &str, has_prompts: bool) -> Vec<(String, String)> {
    let mut found: Vec<(String, String)> = Vec::new();
    for line in block.lines().filter(|line| !line.is_empty()) {
        let is_open = |command: &str| {
            let code = command.split(" # ").next().unwrap_or_default();
            code.ends_with(['\\', '|']) || code.matches('\'').count() % 2 == 1
        };
        let is_output = if has_prompts { !line.starts_with("$ ") } else { line.starts_with('#') };
        match found.last_mut() {
            Some((command, _)) if is_open(command) => command.extend(["\n", line]),
            Some((_, shown)) if is_output && (has_prompts || line.starts_with("# error:")) => {
                shown.extend([line.trim_start_matches("# "), "\n"]);
            }
            _ if is_output => {}
            _ => found.push((line.trim_start_matches("$ ").to_owned(), String::new())),
        }
    }
    found
}

/// Whether the output is what a page shows, apart from the widths of columns. Unless `is_exact`,
/// all words with digits count as equal.
pub(super) fn matches(shown: &str, output: &str, is_exact: bool) -> bool {
    let normal = |text: &str| {
        let is_masked = |word: &str| !is_exact && word.contains(|c: char| c.is_ascii_digit());
        let words = text.split_whitespace().map(|word| if is_masked(word) { "N" } else { word });
        Vec::from_iter(words).join(" ")
    };
    let (shown, output) = (normal(shown), normal(output));
    let mut parts = Vec::from_iter(shown.split("...").map(str::trim)).into_iter();
    let (first, last) = (parts.next().unwrap_or_default(), parts.next_back());
    let Some(last) = last else { return shown == output };
    // The last part belongs at the end, even if it also occurs earlier.
    let between = output.strip_prefix(first).and_then(|rest| rest.strip_suffix(last));
    parts.fold(between, |rest, part| Some(rest?.split_once(part)?.1)).is_some()
}

#[test]
fn dots_stand_for_any_text_even_if_it_looks_like_what_follows() {
    assert!(matches("a ... ... 0 0", "a 7 9 0 0", false));
    assert!(matches("a ... 0 0", "a 10 0 0", true));
    assert!(matches("a ... b ...", "a x b y", true));
    for output in ["a 7 0 1", "b 7 0 0", "a 0"] {
        assert!(!matches("a ... 0 0", output, true), "{output}");
    }
    assert!(!matches("a ... b ... c", "a c", true) && !matches("a", "a b", false));
}
