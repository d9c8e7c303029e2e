//! The tour of README.md with real processes and curl; `QUORATE_PROGRAM` is the path of `quorate`.

#![expect(clippy::disallowed_methods, reason = "it polls real processes until a deadline")]

use std::{
    env, fs,
    net::TcpListener,
    path::Path,
    process::{Child, Command},
    thread::sleep,
    time::{Duration, Instant},
};

use quorate_harness::Cluster;

/// A process that is killed when this is dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ended = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[tokio::test]
async fn the_tour_works_as_written() {
    let Ok(program) = env::var("QUORATE_PROGRAM") else {
        return println!("skipped: QUORATE_PROGRAM is not set; .ci/run sets it");
    };
    let folder = tempfile::tempdir().unwrap();
    for file in ["shop.toml", "schema.json"] {
        fs::copy(file, folder.path().join(file)).unwrap();
    }
    let cluster = Cluster::processes(&program, 1).await;
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let [one, two] = listeners.map(|listener| listener.local_addr().unwrap());
    let folders = [&program, env!("CARGO_BIN_EXE_service")]
        .map(|path| Path::new(path).parent().unwrap().display().to_string());
    let path = format!("{}:{}", folders.join(":"), env::var("PATH").unwrap());
    let shell = |line: &str| {
        let mut command = Command::new("sh");
        command.args(["-c", line]).current_dir(&folder).env("PATH", &path).env("no_proxy", "*");
        command.env("QUORATE_ENDPOINTS", cluster.endpoint(1)).env_remove("DATABASE_URL");
        command
    };
    let start = |line: &str| Running(shell(&format!("exec {line}")).spawn().unwrap());
    let prints = |line: &str, expected: &str| {
        let deadline = Instant::now() + Duration::from_secs(60);
        loop {
            let output = shell(&format!("{line} 2>&1")).output().unwrap();
            let output = String::from_utf8_lossy(&output.stdout);
            if output.contains(expected) {
                return;
            }
            assert!(Instant::now() < deadline, "{line}: no {expected:?} in {output}");
            // The pause between two polls.
            sleep(Duration::from_millis(100));
        }
    };

    prints("quorate election describe shop", "shop has no leader");
    let first = start(&format!("service {one}"));
    prints(&format!("curl -s {one}"), &format!("by {one}"));
    let _second = start(&format!("service {two}"));
    prints("quorate service resolve shop --health passing", &two.to_string());

    prints("quorate config publish shop shop.toml --schema schema.json", "version 1");
    prints(&format!("curl -s {two}"), "Good morning");
    prints(
        "echo 'report_seconds = 0' | quorate config publish shop - --format toml",
        "/report_seconds",
    );
    prints("echo 'greeting = \" \"' | quorate config publish shop - --format toml", "version 2");
    prints(&format!("curl -s {two}/readyz"), "must not be blank");
    prints(&format!("curl -s {two}"), "Good morning");
    prints("quorate config rollback shop 1", "version 3");

    fs::rename(folder.path().join("shop.db"), folder.path().join("away")).unwrap();
    prints(&format!("curl -si {two}/readyz"), "503 Service");
    prints("quorate service resolve shop --health critical", &two.to_string());
    prints(&format!("curl -si {two}/livez"), "200 OK");
    fs::rename(folder.path().join("away"), folder.path().join("shop.db")).unwrap();
    prints(&format!("curl -si {two}/readyz"), "200 OK");

    drop(first);
    prints(&format!("curl -s {two}"), &format!("by {two}"));
}
