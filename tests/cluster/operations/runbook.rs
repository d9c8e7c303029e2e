//! Runs the commands of `docs/operations/cluster.md` as written, on other ports.

use std::{env, fs, path::Path, process::Stdio};

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::{process::Command, time::timeout};

use crate::{LIMIT, PROGRAM, operations::up::free_base_port};

const PAGE: &str = include_str!("../../../docs/operations/cluster.md");

#[tokio::test]
async fn one_node_grows_to_five_loses_its_leader_and_a_disk_and_shrinks_under_load() {
    let (session, _) = PAGE.split_once("\n## On real machines").expect("the session ends there");
    let blocks = session.split("```sh\n").skip(1);
    let mut script: String = blocks.filter_map(|block| block.split("```").next()).collect();
    let base = free_base_port();
    for offset in 1..30 {
        script = script.replace(&format!(":{}", 7400 + offset), &format!(":{}", base + offset));
    }
    let dir = tempfile::tempdir().unwrap();
    let bin = Path::new(PROGRAM).parent().unwrap().display();
    let mut shell = Command::new("bash")
        .args(["-exc", &format!("exec > out 2> err\n{script}")])
        .env_clear()
        .env("PATH", format!("{bin}:{}", env::var("PATH").unwrap()))
        .env("QUORATE_BASE_PORT", base.to_string())
        .env("QUORATE_TIMEOUT", "30s")
        .current_dir(&dir)
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0)
        .spawn()
        .unwrap();
    let group = Pid::from_raw(shell.id().unwrap().cast_signed()).unwrap();
    let ended = timeout(4 * LIMIT, shell.wait()).await;
    let _gone = kill_process_group(group, Signal::KILL);
    let [out, err, bench, nodes] = ["out", "err", "bench.log", "nodes.log"]
        .map(|name| fs::read_to_string(dir.path().join(name)).unwrap_or_default());
    println!("{nodes}\n{err}\n{bench}\n{out}");
    assert!(ended.expect("the session ends").unwrap().success());

    let (before, after) = out.split_once(" 0 acknowledged writes missing").expect("none is lost");
    assert!(before.contains("errors         0\n") && before.contains("node 5 is a voter"));
    let voters = |table: &str| -> String {
        let rows = table.lines().skip(1).take_while(|row| row.contains(" voter"));
        rows.map(|row| &row[..1]).collect()
    };
    assert_eq!(voters(before.rsplit("REPLACES").next().unwrap()), "456");
    assert_eq!(Vec::from_iter(after.split("REPLACES").skip(1).map(voters)), ["456", "123"]);
    assert!(after.trim_end().ends_with("hello"), "a node that joined has the restored data");
    assert!(err.contains("node 1 was removed") && !err.contains("node 1 stopped"));
    assert!(!err.contains("error:"));
}
