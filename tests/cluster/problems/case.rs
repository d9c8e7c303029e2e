//! A cluster with its page, and an operator who looks at three places and types the runbook.

use std::{
    collections::BTreeMap,
    env,
    fs::{self, File},
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use quorate::{
    client::Client,
    pb::{cluster::v1::ProblemCode, lab::v1::NodeFault},
    testing::{Cluster, ClusterBuilder},
};
use quorate_harness::http::Request;
use serde_json::Value;
use tokio::{
    process::{Child, Command},
    time::{Instant, MissedTickBehavior, interval, timeout},
};

use super::entry::Entry;
use crate::{LIMIT, PROGRAM, browser::webdriver::Browser, eventually};

/// The exit codes of `quorate status`, without and with `--strict`.
pub(super) type Exits = [i32; 2];
pub(super) const FAILS: Exits = [1, 1];
pub(super) const FAILS_IF_STRICT: Exits = [0, 1];
pub(super) const SUCCEEDS: Exits = [0, 0];

/// Longer than any row, and the longest that a fault may last.
pub(super) const LEASE: Duration = Duration::from_secs(600);

/// The time limit for a problem to appear or go. Some are listed only after 10 seconds.
const WAIT_MAX: Duration = LIMIT.saturating_mul(3);
const LOOK_INTERVAL: Duration = Duration::from_millis(250);

/// With these, a busy machine causes few elections, and an outage is still reported after 6 seconds.
const TIMEOUTS: &str = "election_timeout_min = '1s'\nelection_timeout_max = '2s'\n";

/// The problems that a row has seen come and go.
pub(super) struct Mended(pub(super) Vec<ProblemCode>);

pub(super) struct Case {
    pub(super) cluster: Cluster,
    pub(super) client: Client,
    /// The page's server, once the operator has looked.
    page: Option<SocketAddr>,
    browser: Option<Browser>,
    processes: Vec<Child>,
    /// The variables of the operator's shell.
    variables: BTreeMap<String, String>,
    entry: Entry,
    seen: Vec<ProblemCode>,
}

impl Case {
    pub(super) async fn start(nodes: u8) -> Self {
        Self::start_with(nodes, ClusterBuilder::lab).await
    }

    pub(super) async fn start_with(
        nodes: u8,
        more: impl FnOnce(ClusterBuilder) -> ClusterBuilder,
    ) -> Self {
        let builder = Cluster::builder(nodes).program(PROGRAM).settings(TIMEOUTS);
        let cluster = more(builder).start().await;
        let mut case = Self {
            client: cluster.client().with_timeout(LIMIT),
            cluster,
            page: None,
            browser: None,
            processes: Vec::new(),
            variables: BTreeMap::new(),
            entry: Entry::default(),
            seen: Vec::new(),
        };
        let bin = Path::new(PROGRAM).parent().expect("it is in a folder").display();
        case.set("PATH", format!("{bin}:{}", env::var("PATH").expect("it is set")));
        case.set("QUORATE_ENDPOINTS", case.cluster.endpoints().join(","));
        case.set("QUORATE_TIMEOUT", "30s");
        for (name, file) in [("TOKEN_FILE", "admin.token"), ("TLS_CA", "tls/ca.pem")] {
            if case.file(file).exists() {
                case.set(&format!("QUORATE_{name}"), file);
            }
        }
        case
    }

    /// Also looks at the page's start in Chromium, if that is installed.
    pub(super) fn with_browser(self) -> Self {
        Self { browser: Browser::start(), ..self }
    }

    /// A file beside the data directories, where the operator's shell is.
    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.cluster.data_dir(1).with_file_name(name)
    }

    /// Replaces what the settings file has besides the timeouts.
    pub(super) fn configure(&self, line: &str) {
        let text = format!("[node]\n{TIMEOUTS}{line}\n");
        fs::write(self.file("settings.toml"), text).expect("it is writable");
    }

    /// Moves a node's clock further ahead.
    pub(super) async fn advance_clock(&self, id: u64, seconds: i64) {
        let fault = NodeFault { clock_offset_ms: seconds * 1000, ..NodeFault::default() };
        self.client_at(id).lab().add_node_fault(fault, LEASE).await.expect("added");
    }

    pub(super) async fn correct_clock(&self, id: u64) {
        self.client_at(id).lab().clear_node_faults(&[]).await.expect("cleared");
    }

    pub(super) fn client_at(&self, id: u64) -> Client {
        self.cluster.client_at(id).with_timeout(LIMIT)
    }

    /// Sets a variable of the operator's shell.
    pub(super) fn set(&mut self, name: &str, value: impl Into<String>) {
        self.variables.insert(name.to_uppercase(), value.into());
    }

    /// A variable that is not set is an error.
    fn shell(&self, script: &str) -> Command {
        let mut shell = Command::new("sh");
        shell.args(["-euc", script]).env_clear().envs(&self.variables).current_dir(self.file(""));
        shell.stdin(Stdio::null()).kill_on_drop(true);
        shell
    }

    /// The exit code and all output of commands.
    async fn outcome(&self, script: &str) -> (i32, String) {
        let output = timeout(WAIT_MAX, self.shell(script).output()).await;
        let output = output.expect(script).expect("there is a shell");
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into();
        (output.status.code().expect("no signal ends it"), text)
    }

    /// Runs commands that must succeed, and returns their output.
    pub(super) async fn run(&self, script: &str) -> String {
        let (code, text) = self.outcome(script).await;
        assert_eq!(code, 0, "{script}: {text}");
        text
    }

    /// Runs a command until the row ends, and returns the file with its output.
    pub(super) fn spawn(&mut self, command: &str) -> PathBuf {
        let path = self.file(&format!("process-{}.log", self.processes.len()));
        let log = File::create(&path).expect("it is writable");
        let mut shell = self.shell(&format!("exec {command} 2>&1"));
        self.processes.push(shell.stdout(log).spawn().expect("there is a shell"));
        path
    }

    /// The entry's next block of commands.
    pub(super) fn next_block(&mut self) -> &'static str {
        self.entry.blocks.pop_front().expect("the entry has another block")
    }

    /// Types the entry's next block, whose output must have these words.
    pub(super) async fn follow(&mut self, words: &str) {
        let block = self.next_block();
        let text = self.run(block).await;
        assert!(text.contains(words), "{block} does not show {words:?}: {text}");
    }

    /// Types the entry's next block until it succeeds.
    pub(super) async fn repeat(&mut self) {
        let block = self.next_block();
        until(block, async || match self.outcome(block).await {
            (0, _) => Ok(()),
            (_, text) => Err(text),
        })
        .await;
    }

    /// Types the command with these words that the entry offers in a sentence or a table.
    pub(super) async fn choose(&self, words: &str) {
        self.run(self.entry.choice(words)).await;
    }

    /// Waits until all three places show a problem, and opens its entry. Returns its summary.
    pub(super) async fn appears(
        &mut self,
        code: ProblemCode,
        object: &str,
        exits: Exits,
    ) -> String {
        self.appears_while(code, object, exits, async |_| {}).await
    }

    /// The same for a cause that must be repeated before each look.
    pub(super) async fn appears_while(
        &mut self,
        code: ProblemCode,
        object: &str,
        exits: Exits,
        mut cause: impl AsyncFnMut(&Self),
    ) -> String {
        self.serve_page().await;
        let problem = until(&format!("{} of {object:?}", code.name()), async || {
            cause(self).await;
            self.find(code, object, exits).await
        })
        .await;
        let summary = problem["summary"].as_str().expect("it has a summary");
        assert!(problem["since"].is_string(), "{problem}");
        assert_eq!(problem["runbook"], code.runbook());
        if let Some((browser, page)) = self.browser.as_ref().zip(self.page) {
            browser.open(&format!("http://{page}/"));
            browser.sees(&format!(".problem[data-code={}]", code.name()), object);
        }
        self.set(code.object_kind(), object);
        for (name, value) in problem["details"].as_object().into_iter().flatten() {
            self.set(name, value.as_str().expect("it is text"));
        }
        if self.seen.last() != Some(&code) {
            assert!(self.entry.blocks.is_empty(), "not typed: {:?}", self.entry.blocks);
            self.entry = Entry::of(code);
            self.seen.push(code);
        }
        summary.to_owned()
    }

    /// Waits until all three places show that all is well.
    pub(super) async fn goes(&self) -> Mended {
        assert!(self.entry.blocks.is_empty(), "not typed: {:?}", self.entry.blocks);
        until(&format!("the end of {:?}", self.seen), async || {
            let list = self.list().await?;
            let is_empty = items(&list["problems"]).chain(items(&list["unchecked"])).count() == 0;
            require(is_empty, || {
                format!("the page has {} {}", list["problems"], list["unchecked"])
            })?;
            self.check_metrics(&[], 0).await?;
            let text = self.status(SUCCEEDS).await?;
            require(self.seen.iter().all(|code| !text.contains(code.name())), || text)
        })
        .await;
        if let Some(browser) = &self.browser {
            crate::browser::webdriver::until("the page to drop the problem", || {
                let shown = browser.texts(".problem");
                require(shown.is_empty(), || shown.join("\n"))
            });
        }
        Mended(self.seen.clone())
    }

    async fn serve_page(&mut self) {
        if self.page.is_none() {
            let log = self.spawn("quorate web --listen 127.0.0.1:0");
            let address = async || {
                let text = fs::read_to_string(&log).ok()?;
                text.split_once("http://")?.1.split_once('\n')?.0.parse().ok()
            };
            self.page = Some(eventually("the page's address", address).await);
        }
    }

    /// The problem as the page's server has it, if the other places agree.
    async fn find(&self, code: ProblemCode, object: &str, exits: Exits) -> Result<Value, String> {
        let list = self.list().await?;
        let same = items(&list["problems"]).filter(|problem| problem["code"] == code.as_str_name());
        let same = Vec::from_iter(same);
        let problem =
            same.iter().find(|problem| problem["object"].as_str().unwrap_or("") == object);
        let problem = problem.ok_or_else(|| format!("the page has {}", list["problems"]))?;
        let labels = [("code", code.name()), ("scope", code.scope().name())];
        self.check_metrics(&labels, same.len()).await?;
        let text = self.status(exits).await?;
        let has_row = text.lines().any(|line| {
            let mut words = line.split_whitespace();
            words.next() == Some(code.name()) && line.contains(object)
        });
        require(has_row && text.contains(&code.runbook()), || text)?;
        Ok((*problem).clone())
    }

    /// A header with the administrator's token, if the cluster has one.
    fn token_header(&self, start: &str) -> String {
        let token = fs::read_to_string(self.cluster.token_file());
        token.map(|token| format!("{start} {}\r\n", token.trim())).unwrap_or_default()
    }

    /// The list from the page's server.
    async fn list(&self) -> Result<Value, String> {
        let headers = self.token_header("Quorate-Token:") + "Content-Type: application/json\r\n";
        let request = Request {
            version: "HTTP/1.0",
            headers: &headers,
            body: "{}",
            ..Request::new("POST /api/rpc/quorate.cluster.v1.ClusterService/ListProblems")
        };
        let response = request.fetch(self.page.expect("it was started")).await;
        let response = response.map_err(|error| format!("the page's server: {error}"))?;
        require(response.status == 200, || response.to_string())?;
        Ok(serde_json::from_str(&response.body).expect("JSON"))
    }

    /// Checks that each running node counts so many problems with these labels.
    async fn check_metrics(&self, labels: &[(&str, &str)], count: usize) -> Result<(), String> {
        let headers = self.token_header("Authorization: Bearer");
        let request = Request { headers: &headers, ..Request::new("GET /metrics") };
        for id in self.cluster.ids().into_iter().filter(|id| self.cluster.is_running(*id)) {
            let response = request.fetch(self.cluster.admin_address(id)).await;
            let text = response.map_err(|error| format!("the metrics of node {id}: {error}"))?.body;
            let series = Vec::from_iter(text.lines().filter(|line| {
                let has =
                    |(name, value): &(&str, &str)| line.contains(&format!("{name}={value:?}"));
                line.starts_with("quorate_problems") && labels.iter().all(has)
            }));
            let values = series.iter().map(|line| line.rsplit(' ').next()?.parse::<usize>().ok());
            let is_right = !series.is_empty() && values.sum::<Option<usize>>() == Some(count);
            require(is_right, || format!("node {id} does not count {count}: {series:#?}"))?;
        }
        Ok(())
    }

    /// The output of `quorate status`, if it has these exit codes.
    async fn status(&self, exits: Exits) -> Result<String, String> {
        let ((plain, text), (strict, more)) =
            tokio::join!(self.outcome("quorate status"), self.outcome("quorate status --strict"));
        require([plain, strict] == exits, || {
            format!("exit codes {plain}, {strict}:\n{text}{more}")
        })?;
        Ok(text)
    }
}

fn require(holds: bool, otherwise: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(otherwise()) }
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// Repeats `attempt` until it succeeds; panics with its last error after the time limit.
async fn until<T>(what: &str, mut attempt: impl AsyncFnMut() -> Result<T, String>) -> T {
    let (give_up, mut ticks) = (Instant::now() + WAIT_MAX, interval(LOOK_INTERVAL));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        match attempt().await {
            Ok(value) => return value,
            Err(last) => {
                assert!(Instant::now() < give_up, "waited {WAIT_MAX:?} for {what}: {last}")
            }
        }
    }
}
