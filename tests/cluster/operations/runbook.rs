//! Runs the commands of `docs/operations/cluster.md` and `deploy.md` as written, on other ports.

use std::{env, fs, path::Path, process::Stdio};

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::{process::Command, time::timeout};

use crate::{LIMIT, PROGRAM, operations::up::free_base_port, skip::installed};

const PAGE: &str = include_str!("../../../docs/operations/cluster.md");
const DEPLOY: &str = include_str!("../../../docs/operations/deploy.md");

/// A node's life after the guide's files were written. `start` never changes a file.
const LIFE: &str = r#"
start() { quorate node --config $1.toml "${@:2}" 2>> nodes.log & }
stop() { pid=$(cat data-$1/lock); kill -9 $pid; wait $pid || true; }
ready() { until quorate status > /dev/null 2>&1; do sleep 0.2; done; }
export QUORATE_TOKEN_FILE=admin.token QUORATE_CONFIG=client.toml
quorate node --config 1.toml --bootstrap --check
[ ! -e data-1 ]
sed 's/node-1-key/node-2-key/' 1.toml > wrong.toml
quorate node --config wrong.toml --check || echo "checked: $?"
# Even root cannot open this lock.
mkdir -p locked/lock
quorate node --config 1.toml --bootstrap --data-dir locked --check 2>&1 || true
for n in 1 2 3; do start $n --bootstrap; done
until quorate user create operator --role admin; do sleep 0.2; done
(umask 077; quorate token create operator > operator.token)
unset QUORATE_TOKEN_FILE
ready
quorate kv put greeting hello
quorate backup save backup.qrb

# A lost disk. The refused start leaves nothing that has to be removed.
stop 3; rm -r data-3
quorate node --config 3.toml --bootstrap 2>&1 || echo "refused: $?"
quorate node --config 3.toml 2>&1 || echo "refused: $?"
quorate node --config 3.toml --check 2>&1 || echo "checked: $?"
quorate cluster replace 3
start 3
quorate cluster members --until-stable
stop 3; start 3; ready
quorate node --config 3.toml --check

# The founder of another cluster, with a mistyped address, stays outside.
other=127.0.0.1:$((QUORATE_BASE_PORT + 15))
quorate node --config 1.toml --bootstrap --data-dir other --peer-listen $other \
  --initial-cluster 1=$other,2=127.0.0.1:$((QUORATE_BASE_PORT + 12)) 2>&1 || true

# A lost disk while the others are down, and a start that should not have had the flag.
stop 1; stop 2; stop 3; rm -r data-2
start 2 --bootstrap; lost=$!
until [ -e data-2/addresses ]; do sleep 0.1; done
start 1; start 3
wait $lost || true
quorate cluster replace 2
start 2
quorate cluster members --until-stable

# The printed command, and a restore.
printed=$(quorate cluster add 127.0.0.1:$((QUORATE_BASE_PORT + 14)) --learner)
eval "$printed" 2>> nodes.log &
quorate cluster members --until-stable
stop 1; rm -r data-1
quorate node --config 1.toml --restore backup.qrb 2>&1 || true
kill -9 $(cat node-6/lock); stop 2; stop 3; rm -r data-?
for n in 1 2 3; do start $n --restore backup.qrb; done
until quorate restore release --locks --retention > /dev/null 2>&1; do sleep 0.2; done
ready
stop 1; start 1; ready
quorate cluster members
quorate node --config 2.toml --restore backup.qrb --check
quorate kv get greeting
"#;

/// Runs a script in an empty folder, which must succeed, and returns its output and its errors.
async fn run(script: &str, base: u16) -> [String; 2] {
    let dir = tempfile::tempdir().expect("the shell can run");
    let bin = Path::new(PROGRAM).parent().expect("the shell can run").display();
    let mut shell = Command::new("bash")
        .args(["-exc", &format!("exec > out 2> err\n{script}")])
        .env_clear()
        .env("PATH", format!("{bin}:{}", env::var("PATH").expect("the shell can run")))
        .env("QUORATE_BASE_PORT", base.to_string())
        .env("QUORATE_TIMEOUT", "30s")
        .current_dir(&dir)
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0)
        .spawn()
        .expect("the shell can run");
    let group = Pid::from_raw(shell.id().expect("the shell can run").cast_signed())
        .expect("the shell can run");
    let ended = timeout(4 * LIMIT, shell.wait()).await;
    let _gone = kill_process_group(group, Signal::KILL);
    let [out, err, bench, nodes] = ["out", "err", "bench.log", "nodes.log"]
        .map(|name| fs::read_to_string(dir.path().join(name)).unwrap_or_default());
    println!("{nodes}\n{err}\n{bench}\n{out}");
    assert!(ended.expect("the session ends").expect("the shell can run").success());
    [out, err]
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn one_node_grows_to_five_loses_its_leader_and_a_disk_and_shrinks_under_load() {
    let (session, _) = PAGE.split_once("\n## On real machines").expect("the session ends there");
    let blocks = session.split("```sh\n").skip(1);
    let mut script: String = blocks.filter_map(|block| block.split("```").next()).collect();
    let base = free_base_port();
    for offset in 1..30 {
        script = script.replace(&format!(":{}", 7400 + offset), &format!(":{}", base + offset));
    }
    let [out, err] = run(&script, base).await;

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

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn one_settings_file_serves_the_first_start_restarts_replacements_and_a_restore() {
    if !installed("openssl") {
        return;
    }
    let blocks = |kind: &str| {
        let blocks = DEPLOY.split(&format!("```{kind}\n")).skip(1).collect::<Vec<_>>();
        Vec::from_iter(blocks.into_iter().filter_map(|block| block.split("```").next()))
    };
    let block =
        |kind, part: &str| *blocks(kind).iter().find(|block| block.contains(part)).expect(part);
    let base = free_base_port();
    let mut script = block("sh", "openssl req").replace("10.0.0.$n", "127.0.0.1");
    script += &format!("cat > client.toml << END\n{}END\n", block("toml", "[client]"));
    let (_, common) =
        block("toml", "initial_cluster").split_once("\n\n").expect("it has two parts");
    for n in 1..=3 {
        let own = block("toml", &format!("\nlisten = \"10.0.0.{n}")).split("\n\n").next();
        let common = common
            .replace("/etc/quorate/node", &format!("node-{n}"))
            .replace("/etc/quorate/peer.", &format!("node-{n}-peer."))
            .replace("/etc/quorate/peer-key", &format!("node-{n}-peer-key"))
            .replace("/etc/quorate/", "")
            .replace("/var/lib/quorate", &format!("data-{n}"));
        let (own, admin) = (own.unwrap(), "admin_listen = '127.0.0.1:0'");
        script += &format!("cat > {n}.toml << END\n{own}\n{admin}\n{common}END\n");
    }
    for (n, (port, offset)) in (1..=3).flat_map(|n| [(n, (7401, 0)), (n, (7411, 10))]) {
        let local = format!("127.0.0.1:{}", base + offset + n);
        script = script.replace(&format!("10.0.0.{n}:{port}"), &local);
    }
    let [out, _] = run(&(script + LIFE), base).await;
    let mut rest = &*out;
    for expected in [
        "founds the cluster as node 1",
        "checked: 2",
        "write to locked",
        "run `quorate cluster replace 3`",
        "refused: 1",
        "run `quorate cluster replace 3`",
        "refused: 1",
        "data-3 is empty",
        "checked: 2",
        "continues as node 4",
        "correct --initial-cluster",
        "\n5   voter",
        "\n6   learner",
        "a cluster is running at",
        "\n3   voter",
        "continues as node 2",
        "hello",
    ] {
        rest = rest.split_once(expected).expect(expected).1;
    }
}
