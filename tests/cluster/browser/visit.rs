//! A program that serves the page, and a browser that visits it.
//!
//! Every visit ends with the same checks: no error in the console, and no request to another
//! server. A test that fails keeps a screenshot.

use std::{
    fs,
    io::Write as _,
    ops::Deref,
    path::Path,
    process::{Child, Command, Stdio},
    sync::{Mutex, MutexGuard, PoisonError},
    thread,
};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::webdriver::{Browser, http, until};
use crate::{PROGRAM, operations::up::free_base_port};

/// Keys, as WebDriver names them.
pub(super) const TAB: char = '\u{e004}';
pub(super) const ENTER: char = '\u{e007}';
pub(super) const ESCAPE: char = '\u{e00c}';
pub(super) const DOWN: char = '\u{e015}';

/// The smallest program with a page.
pub(super) const ONE_NODE: &str = "up --ephemeral --nodes 1";

/// The roles of the elements that need a name for screen readers.
const NAMED_ROLES: &str =
    "button checkbox combobox image link radio searchbox slider spinbutton textbox";

/// One browser runs at a time, so that other tests get their share of the processor.
static TURN: Mutex<()> = Mutex::new(());

pub(super) struct Visit {
    browser: Browser,
    /// The base port of the cluster.
    port: u16,
    children: Vec<Child>,
    dir: TempDir,
    /// Parts of the errors that the test provokes.
    pub(super) expected_errors: Vec<&'static str>,
    _turn: MutexGuard<'static, ()>,
}

impl Visit {
    /// Runs `up` or `lab`, and opens its page at a tab. `None` if the test is skipped.
    pub(super) fn start(line: &str, tab: &str) -> Option<Self> {
        let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
        let browser = Browser::start()?;
        let port = free_base_port();
        let dir = tempfile::tempdir().expect("a directory");
        let mut visit =
            Self { browser, port, children: Vec::new(), dir, expected_errors: Vec::new(), _turn };
        let source = "performance.setResourceTimingBufferSize(100000)";
        visit.devtools("Page.addScriptToEvaluateOnNewDocument", &json!({"source": source}));
        visit.serve(&format!("{line} --base-port {port}"), port, tab);
        Some(visit)
    }

    /// Runs a command that serves a page on `port`, and opens that page.
    pub(super) fn serve(&mut self, line: &str, port: u16, tab: &str) {
        self.spawn(line);
        let server = self.children.last_mut().expect("it was added");
        until("the page's server", || {
            assert_eq!(server.try_wait().expect("a child"), None, "`{line}` has ended");
            http(port, "GET", "/api/info", "").map_err(|error| error.to_string())
        });
        self.open(&format!("http://127.0.0.1:{port}/#{tab}"));
    }

    /// Runs the program until the visit ends.
    pub(super) fn spawn(&mut self, line: &str) {
        let log = fs::File::options().create(true).append(true).open(self.dir().join("log"));
        let child = self.command(line).stderr(log.expect("a file")).spawn();
        self.children.push(child.expect("it starts"));
    }

    /// Runs a command of the program, which must succeed, and returns its output.
    pub(super) fn cli(&self, line: &str, input: impl AsRef<[u8]>) -> String {
        let mut command = self.command(&format!("--timeout 60s {line}"));
        let mut child =
            command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");
        child.stdin.take().expect("piped").write_all(input.as_ref()).expect("it reads");
        let output = child.wait_with_output().expect("it ends");
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(PROGRAM);
        let token = self.dir().join("quorate-data/admin.token");
        command
            .envs(token.exists().then_some(("QUORATE_TOKEN_FILE", token)))
            .args(line.split(' '))
            .env("QUORATE_ENDPOINTS", self.endpoint())
            .env("TMPDIR", self.dir())
            .current_dir(self.dir())
            .stdin(Stdio::piped())
            .stdout(Stdio::null());
        command
    }

    /// The client address of the first node.
    pub(super) fn endpoint(&self) -> String {
        format!("127.0.0.1:{}", self.port + 1)
    }

    /// A directory for the test's files.
    pub(super) fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Reads a path of the API.
    pub(super) fn api(&self, path: &str) -> Value {
        http(self.port, "GET", path, "").expect("the server answers").1
    }

    /// Clicks the link to a tab or to a part of one.
    #[track_caller]
    pub(super) fn follow(&self, hash: &str) {
        self.click(&format!("a[href='#{hash}']"));
    }

    /// Waits until the page has saved a file, and returns its content.
    pub(super) fn saved(&self, name: &str) -> Vec<u8> {
        // The browser reserves the name with an empty file.
        let read = || fs::read(self.downloads().join(name)).ok().filter(|bytes| !bytes.is_empty());
        until(name, || read().ok_or("no such file".to_owned()))
    }

    /// Presses Tab until an element that matches has the focus.
    #[track_caller]
    pub(super) fn tab_to(&self, selector: &str) {
        self.sees(selector, "");
        for _ in 0..200 {
            if self.run(&format!("return document.activeElement.matches({selector:?})")) == true {
                return;
            }
            self.press(TAB);
        }
        panic!("the keyboard does not reach {selector}");
    }

    /// Checks that each control has a name for screen readers, and that 380 pixels are wide enough.
    #[track_caller]
    pub(super) fn is_accessible(&self) {
        let tree = self.devtools("Accessibility.getFullAXTree", &json!({}));
        let mut controls = tree["nodes"].as_array().expect("nodes").clone();
        controls.retain(|node| NAMED_ROLES.split(' ').any(|role| node["role"]["value"] == role));
        assert!(!controls.is_empty());
        for control in controls {
            assert_ne!(control["name"]["value"], "", "a control has no name: {control}");
        }
        let narrow = json!({"width": 380, "height": 800, "deviceScaleFactor": 1, "mobile": false});
        self.devtools("Emulation.setDeviceMetricsOverride", &narrow);
        until("the page to fit into a narrow window", || {
            let width = self.run("return document.documentElement.scrollWidth");
            (width.as_u64() <= Some(380)).then_some(()).ok_or(format!("{width} pixels"))
        });
        self.devtools("Emulation.clearDeviceMetricsOverride", &json!({}));
    }

    /// The checks at the end of every test.
    #[track_caller]
    pub(super) fn end(self) {
        let mut errors = self.errors().expect("the console");
        errors.retain(|error| !self.expected_errors.iter().any(|part| error.contains(part)));
        assert!(errors.is_empty(), "errors in the console: {errors:#?}");
        let origins = self.run(
            "const requests = performance.getEntriesByType('resource');
            return [...new Set(requests.map(request => new URL(request.name).origin))]",
        );
        assert_eq!(origins, self.run("return [location.origin]"));
    }

    fn keep_evidence(&self) {
        let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("screenshots");
        let test = thread::current().name().unwrap_or("browser").replace("::", "-");
        let file = folder.join(format!("{test}.png"));
        let _ = fs::create_dir_all(folder);
        match self.screenshot().map(|picture| fs::write(&file, picture)) {
            Ok(Ok(())) => println!("screenshot: {}", file.display()),
            failure => println!("no screenshot: {failure:?}"),
        }
        println!("console: {:#?}", self.errors());
        println!("program: {}", fs::read_to_string(self.dir().join("log")).unwrap_or_default());
    }
}

impl Deref for Visit {
    type Target = Browser;

    fn deref(&self) -> &Browser {
        &self.browser
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        if thread::panicking() {
            self.keep_evidence();
        }
        for child in self.children.iter_mut().rev() {
            if let Ok(None) = child.try_wait() {
                let _ = kill_process(Pid::from_child(child), Signal::TERM);
                let _ = child.wait();
            }
        }
    }
}
