//! Tests of `quorate lab test` with shell scripts as the programs. The Python client's tests run the exercises.

use std::{fs, path::Path, process::Stdio};

use prost::Message as _;
use quorate::pb::{
    Unary as _,
    batch::v1::{Call, ExchangeRequest, batch_service_client::BatchServiceClient},
    kv::v1::PutRequest,
};
use serde_json::Value;
use tempfile::TempDir;
use tokio::{
    process::{Child, Command},
    time::timeout,
};

use crate::{LIMIT, PROGRAM, eventually};

/// A running `lab test`. Its folder is also its `TMPDIR`, and each of its processes has that variable.
struct Lab {
    child: Child,
    dir: TempDir,
}

/// The exit code and the standard output of a test.
struct Ending {
    code: Option<i32>,
    text: String,
    dir: TempDir,
}

impl Lab {
    /// Tests a shell script under the faults of a plan.
    fn start(faults: &[&str], flags: &[&str], script: &str) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let plan: String =
            faults.iter().map(|fault| format!("{{\"fault\":\"{fault}\"}}\n")).collect();
        fs::write(dir.path().join("plan"), plan).expect("a file");
        let child = Command::new(PROGRAM)
            .args(["lab", "test", "--plan", "plan"])
            .args(flags)
            .args(["--", "sh", "-c", script])
            .env("TMPDIR", dir.path())
            .env(
                "PATH",
                format!(
                    "{}:/usr/bin:/bin",
                    Path::new(PROGRAM).parent().expect("a folder").display()
                ),
            )
            .current_dir(&dir)
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .expect("it starts");
        Self { child, dir }
    }

    /// Waits for its end, which must leave no process.
    async fn end(self) -> Ending {
        let output = timeout(4 * LIMIT, self.child.wait_with_output())
            .await
            .expect("it ends")
            .expect("its end is seen");
        eventually("its processes to end", async || {
            processes(self.dir.path()).is_empty().then_some(())
        })
        .await;
        Ending {
            code: output.status.code(),
            text: String::from_utf8_lossy(&output.stdout).into_owned(),
            dir: self.dir,
        }
    }
}

impl Ending {
    fn files(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.dir).expect("it exists").flatten();
        let mut names: Vec<_> =
            entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
        names.sort();
        names
    }
}

/// The `status` of each process that has `dir` in its environment. Without `/proc`, there is none.
fn processes(dir: &Path) -> Vec<String> {
    let mark = format!("TMPDIR={}\0", dir.display());
    let status = |entry: fs::DirEntry| {
        let variables = fs::read(entry.path().join("environ")).ok()?;
        let is_ours = String::from_utf8_lossy(&variables).contains(&mark);
        if is_ours { fs::read_to_string(entry.path().join("status")).ok() } else { None }
    };
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(status).collect()
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_program_that_proves_nothing_never_passes_and_leaves_nothing() {
    let cases = [
        (
            "echo no database; exit 4",
            "copy 1 ended before any fault (exit status: 4)",
            "| no database",
        ),
        ("echo waiting; sleep 1000 & wait", "copy 1 did not call the cluster", "| waiting"),
        ("quorate kv get absent; yes flood", "copy 1 floods its output", "| flood"),
        ("quorate kv put k v; sleep 1000", "no fault has hit the program", "| revision 2"),
    ];
    for (script, reason, output) in cases {
        let start_timeout = if script.contains("quorate") { "60s" } else { "3s" };
        let flags = ["--check", "true", "--copies", "1", "--start-timeout", start_timeout];
        let ending = Lab::start(&["cut"], &flags, script).end().await;
        assert!(ending.text.starts_with(&format!("INCONCLUSIVE: {reason}")), "{}", ending.text);
        assert!(ending.text.contains(output), "{}", ending.text);
        assert_eq!(ending.code, Some(3));
        assert_eq!(ending.files(), ["plan"]);
    }
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn only_the_check_gives_the_verdict_and_a_killed_copy_starts_again() {
    let writer = "echo start >>starts; while :; do quorate kv put k v; sleep 0.2; done";
    let run = |check| {
        Lab::start(
            &["kill-writer"],
            &["--copies", "1", "--junit", "junit.xml", "--check", check],
            writer,
        )
        .end()
    };
    let (passed, failed, broken) =
        tokio::join!(run("quorate kv get k"), run("echo 'a <b'; exit 1"), run("exit 7"));
    assert_eq!(
        (passed.code, failed.code, broken.code),
        (Some(0), Some(1), Some(3)),
        "{}",
        passed.text
    );
    assert_eq!(fs::read_to_string(passed.dir.path().join("starts")).unwrap(), "start\nstart\n");
    assert_eq!(passed.files(), ["junit.xml", "plan", "starts"]);

    assert!(failed.text.contains("FAULT: copy 1 is killed"), "{}", failed.text);
    let read = |name| fs::read_to_string(failed.dir.path().join(name)).unwrap();
    assert!(read("junit.xml").contains(r#"failures="1" errors="0""#));
    assert!(read("junit.xml").contains("| a &lt;b</failure>"));
    assert!(read("lab-report/plan.jsonl").starts_with(r#"{"fault":"kill-writer""#));
}

#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn no_process_outlives_a_test_that_is_interrupted_or_killed_while_a_copy_is_paused() {
    use rustix::process::{Pid, Signal, kill_process};

    for signal in [Signal::INT, Signal::KILL] {
        let lab = Lab::start(
            &["hold-write", "hold-write"],
            &["--check", "true", "--copies", "2", "--workload", "sleep 1000"],
            "while :; do quorate lock acquire job --ttl 20s -- quorate kv put k v; done",
        );
        let is_paused = |status: &String| status.contains("State:\tT");
        eventually("a pause", async || {
            processes(lab.dir.path()).iter().any(is_paused).then_some(())
        })
        .await;
        kill_process(Pid::from_raw(lab.child.id().unwrap().cast_signed()).unwrap(), signal)
            .unwrap();
        let ending = lab.end().await;
        if signal == Signal::INT {
            assert_eq!(ending.code, Some(130));
            assert_eq!(ending.files(), ["plan"]);
        }
    }
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_fault_hits_a_call_inside_a_batch_and_a_copy_sees_only_its_relay() {
    let script =
        "quorate -o json status >status; echo $QUORATE_ENDPOINTS >new; mv new relay; sleep 1000";
    let lab = Lab::start(
        &["drop-answers"],
        &["--check", "true", "--copies", "1", "--report", "report"],
        script,
    );
    let relay =
        eventually("the relay", async || fs::read_to_string(lab.dir.path().join("relay")).ok())
            .await;
    let relay: Vec<_> = relay.trim().split(',').collect();
    let status: Value =
        serde_json::from_slice(&fs::read(lab.dir.path().join("status")).unwrap()).unwrap();
    let nodes = status["nodes"]
        .as_array()
        .unwrap()
        .iter()
        .map(|node| node["clientAddress"].as_str().unwrap());
    assert_eq!(Vec::from_iter(nodes), relay);

    // This test takes the place of the copy. It sends batches of two puts, until the run is over.
    let mut batches = BatchServiceClient::connect(format!("http://{}", relay[0])).await.unwrap();
    let put = |id| Call {
        id,
        method: PutRequest::METHOD.path.to_owned(),
        request: PutRequest { key: "k".into(), ..PutRequest::default() }.encode_to_vec().into(),
        timeout: Some(crate::proto(LIMIT / 10)),
        ..Call::default()
    };
    let send = async {
        while let Ok(responses) = batches
            .exchange(tokio_stream::iter([ExchangeRequest { calls: vec![put(1), put(2)] }]))
            .await
        {
            let mut responses = responses.into_inner();
            while let Ok(Some(_)) = responses.message().await {}
        }
    };
    let (ending, ()) = tokio::join!(lab.end(), send);
    assert!(
        ending.text.starts_with("PASSED: 1 fault hit the program (drop-answers)"),
        "{}",
        ending.text
    );
    let history = fs::read_to_string(ending.dir.path().join("report/history.jsonl")).unwrap();
    let calls = history.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let mut committed =
        calls.filter(|call| call["method"] == "KvService/Put" && call["outcome"] == "ok");
    assert!(committed.any(|call| call["answered"] == false && call["request"]["key"] == "k"));
}

#[tokio::test]
async fn a_wrong_command_line_of_a_test_gets_one_line_and_starts_nothing() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("raft"), r#"{"fault":"kill-voter"}"#).unwrap();
    for (line, named) in [
        ("test counter -- ./absent", "cannot run ./absent: it was not found"),
        ("test --check ./absent.sh -- true", "cannot run ./absent.sh"),
        ("test --check= -- true", "need a command"),
        ("test counter --plan raft -- true", "raft: this test has no fault \"kill-voter\""),
        ("test counter --stage election -- true", "--stage is only for the exercise raft"),
        ("new raft --language python", "no starter in Python"),
        ("new counter --dir .", ". is not empty"),
    ] {
        let mut command = Command::new(PROGRAM);
        command.arg("lab").args(line.split(' ')).env("QUORATE_SOURCE", env!("CARGO_MANIFEST_DIR"));
        let output = command.current_dir(&dir).output().await.unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains(named) && error.lines().count() == 1, "{line}: {error}");
        assert_eq!(output.status.code(), Some(2), "{line}");
    }
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
}
