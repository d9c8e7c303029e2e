//! A small, blocking WebDriver client for headless Chromium. Benchmarks can include this file.
//!
//! Elements are named by CSS selectors and found again for each attempt, because the page redraws
//! them. Every action waits until it is possible. The browser resolves no address but 127.0.0.1.

use std::{
    fs,
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::TcpStream,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_harness::http::Request;
use serde_json::{Value, json};
use tempfile::TempDir;

/// The time limit for one condition. A browser on an overloaded machine is very slow.
const LIMIT: Duration = Duration::from_secs(90);

/// The name of an element's id in the protocol.
const ELEMENT: &str = "element-6066-11e4-a52e-4f735466cecf";

const FLAGS: [&str; 11] = [
    "--headless",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-dev-shm-usage",
    "--disable-gpu",
    "--disable-quic",
    "--disable-sync",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    "--no-proxy-server",
    // With a pipe, the browser exits when the driver does.
    "--remote-debugging-pipe",
    "--window-size=1280,1000",
];

/// Repeats `attempt` until it succeeds; panics with its last error after the time limit.
#[track_caller]
#[expect(clippy::disallowed_methods, reason = "polls another process, without a runtime")]
pub(crate) fn until<T>(what: &str, mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let began = Instant::now();
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(last) => assert!(began.elapsed() < LIMIT, "waited {LIMIT:?} for {what}: {last}"),
        }
        // The pause between two polls.
        thread::sleep(Duration::from_millis(100));
    }
}

/// A browser with one tab. Dropping it ends its processes and removes its files.
pub(crate) struct Browser {
    driver: Child,
    port: u16,
    /// The path of the session in the driver's API.
    session: String,
    dir: TempDir,
}

impl Browser {
    /// Starts the browser; `None` without `chromedriver`.
    pub(crate) fn start() -> Option<Self> {
        if !crate::skip::installed("chromedriver") {
            return None;
        }
        let dir = tempfile::tempdir().expect("a directory");
        let log = dir.path().join("driver.log");
        let driver = Command::new("chromedriver")
            .arg("--port=0")
            .envs(["TMPDIR", "XDG_CACHE_HOME", "XDG_CONFIG_HOME"].map(|name| (name, dir.path())))
            .stdin(Stdio::null())
            .stdout(fs::File::create(&log).expect("a file"))
            .stderr(Stdio::null())
            .spawn()
            .expect("chromedriver starts");
        let mut browser = Self { driver, port: 0, session: "/session".to_owned(), dir };
        browser.port = until("the port of chromedriver", || {
            let text = fs::read_to_string(&log).unwrap_or_default();
            let rest = text.split_once("successfully on port ").map(|(_, rest)| rest);
            rest.and_then(|rest| rest.split_once('.')?.0.parse().ok()).ok_or(text)
        });
        let mut args = FLAGS.to_vec();
        if rustix::process::geteuid().is_root() {
            // Chromium's sandbox does not start as root.
            args.push("--no-sandbox");
        }
        let wanted = json!({"capabilities": {"alwaysMatch": {
            "goog:chromeOptions": {
                "args": args,
                "prefs": {"download.default_directory": browser.downloads()},
            },
            "goog:loggingPrefs": {"browser": "SEVERE"},
            "timeouts": {"script": LIMIT.as_secs() * 1000},
        }}});
        let session = until("Chromium to start", || browser.post("", &wanted));
        browser.session = format!("/session/{}", session["sessionId"].as_str().expect("an id"));
        Some(browser)
    }

    /// The directory of the files that a page saves.
    pub(crate) fn downloads(&self) -> PathBuf {
        self.dir.path().join("downloads")
    }

    /// Loads a page.
    pub(crate) fn open(&self, url: &str) {
        self.post("/url", &json!({"url": url})).expect("the page loads");
    }

    /// Runs the body of a function in the page and returns its result; a promise is awaited.
    #[track_caller]
    pub(crate) fn run(&self, script: &str) -> Value {
        self.post("/execute/sync", &json!({"script": script, "args": []})).expect("the script runs")
    }

    /// Sends a command of the Chrome DevTools Protocol.
    pub(crate) fn devtools(&self, command: &str, params: &Value) -> Value {
        self.post("/goog/cdp/execute", &json!({"cmd": command, "params": params})).expect(command)
    }

    /// The texts of the visible elements that match, with single spaces.
    pub(crate) fn texts(&self, selector: &str) -> Vec<String> {
        let script = format!(
            "return [...document.querySelectorAll({selector:?})].filter(e => e.checkVisibility())
                .map(e => (e.innerText ?? e.textContent).replace(/\\s+/g, ' ').trim())"
        );
        serde_json::from_value(self.run(&script)).expect("texts")
    }

    /// Waits for a visible element that contains `words`, and returns its text.
    #[track_caller]
    pub(crate) fn sees(&self, selector: &str, words: &str) -> String {
        until(&format!("{words:?} in {selector}"), || {
            let texts = self.texts(selector);
            texts.iter().find(|text| text.contains(words)).cloned().ok_or(format!("{texts:?}"))
        })
    }

    /// Waits for an element with this attribute, and returns the value.
    #[track_caller]
    pub(crate) fn attribute(&self, selector: &str, name: &str) -> String {
        let script = format!("return document.querySelector({selector:?})?.getAttribute({name:?})");
        until(selector, || self.run(&script).as_str().map(Into::into).ok_or(format!("no {name}")))
    }

    /// Clicks with the mouse, as soon as the element is enabled and not covered.
    #[track_caller]
    pub(crate) fn click(&self, selector: &str) {
        let usable = format!("{selector}:not(:disabled, [aria-disabled=true], [hidden] *)");
        self.act(&usable, "click", &json!({}));
    }

    /// Replaces the text of a field by typing: Ctrl-A, Backspace, and the text.
    #[track_caller]
    pub(crate) fn fill(&self, selector: &str, text: &str) {
        self.act(selector, "value", &json!({"text": format!("\u{e009}a\u{e000}\u{e003}{text}")}));
    }

    /// Chooses a file in a file input.
    #[track_caller]
    pub(crate) fn choose(&self, selector: &str, file: &Path) {
        self.act(selector, "value", &json!({"text": file}));
    }

    /// Presses and releases a key, wherever the focus is.
    pub(crate) fn press(&self, key: char) {
        let strokes = ["keyDown", "keyUp"].map(|kind| json!({"type": kind, "value": key}));
        let actions = json!({"actions": [{"type": "key", "id": "keyboard", "actions": strokes}]});
        self.post("/actions", &actions).expect("a key is pressed");
    }

    /// The errors in the console since the last call, including failed and blocked requests.
    pub(crate) fn errors(&self) -> Result<Vec<String>, String> {
        let log = self.post("/se/log", &json!({"type": "browser"}))?;
        Ok(log.as_array().into_iter().flatten().map(|line| line["message"].to_string()).collect())
    }

    /// The whole page as PNG.
    pub(crate) fn screenshot(&self) -> Result<Vec<u8>, String> {
        let picture = self.send("GET", "/screenshot/full", "")?;
        STANDARD.decode(picture.as_str().unwrap_or_default()).map_err(|error| error.to_string())
    }

    #[track_caller]
    fn act(&self, selector: &str, action: &str, body: &Value) {
        let query = json!({"using": "css selector", "value": selector});
        until(selector, || {
            let element = self.post("/element", &query)?;
            let id = element[ELEMENT].as_str().unwrap_or_default();
            self.post(&format!("/element/{id}/{action}"), body)
        });
    }

    fn post(&self, path: &str, body: &Value) -> Result<Value, String> {
        self.send("POST", path, &body.to_string())
    }

    fn send(&self, method: &str, path: &str, body: &str) -> Result<Value, String> {
        let path = format!("{}{path}", self.session);
        match http(self.port, method, &path, body).map_err(|error| error.to_string())? {
            (200, mut answer) => Ok(answer["value"].take()),
            (_, answer) => Err(answer["value"]["message"].to_string()),
        }
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = self.send("DELETE", "", "");
        let _ = self.driver.kill();
        let _ = self.driver.wait();
    }
}

/// Sends one request with JSON to a port on loopback; returns the status and the JSON of the answer.
pub(crate) fn http(port: u16, method: &str, path: &str, body: &str) -> io::Result<(u16, Value)> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(LIMIT))?;
    let (route, host) = (format!("{method} {path}"), format!("127.0.0.1:{port}"));
    let headers = "Content-Type: application/json\r\n";
    let request = Request { host: &host, headers, body, keep_alive: true, ..Request::new(&route) };
    stream.write_all(request.to_string().as_bytes())?;
    let mut reader = BufReader::new(stream);
    let mut head = String::new();
    while reader.read_line(&mut head)? > "\r\n".len() {}
    head.make_ascii_lowercase();
    let after = |name: &str| head.split_once(name)?.1.split_whitespace().next();
    let status = after("http/1.1").and_then(|code| code.parse().ok()).unwrap_or(0);
    let length = after("content-length:").and_then(|bytes| bytes.parse().ok()).unwrap_or(0);
    let mut answer = vec![0; length];
    reader.read_exact(&mut answer)?;
    Ok((status, serde_json::from_slice(&answer).unwrap_or_default()))
}
