//! Data directories are private under any umask, and a node warns of what others can do.

use std::{
    fs::{self, File, Permissions},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Stdio,
};

use quorate::{server::Addresses, testing::Cluster};
use quorate_net::Token;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};

use crate::{PROGRAM, eventually, page, ports::free_base_port};

const NOT_PRIVATE: &str = "the data directory is not private";
const NO_ADMINISTRATOR: &str = "any caller can make itself the first administrator";

const NODE: &str = "node --id 1 --data-dir data --initial-cluster 1=127.0.0.1:1 \
                    --peer-listen 127.0.0.1:0 --admin-listen 127.0.0.1:0";

/// The program, started in a directory with the umask 0.
struct Run(Child, PathBuf);

impl Run {
    fn start(dir: &Path, arguments: &str) -> Self {
        let log = File::create(dir.join("log")).expect("a file");
        let mut command = Command::new("sh");
        command.args(["-c", &format!("umask 0; exec \"$0\" {arguments}"), PROGRAM]);
        command
            .current_dir(dir)
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a file"))
            .stderr(log);
        Self(command.kill_on_drop(true).spawn().expect("it starts"), dir.to_owned())
    }

    async fn node(dir: &Path, flags: &str) -> Self {
        let run = Self::start(dir, &format!("{NODE} {flags}"));
        run.says("serving").await;
        let admin = Addresses::read(&dir.join("data")).expect("it serves").admin;
        eventually("readiness", async || page(admin, "/readyz").filter(|page| page.0 == 200)).await;
        run
    }

    fn log(&self) -> String {
        fs::read_to_string(self.1.join("log")).expect("it was created")
    }

    async fn says(&self, words: &str) {
        eventually(words, async || self.log().contains(words).then_some(())).await;
    }

    /// Returns all that it has written.
    async fn stop(mut self) -> String {
        let pid = Pid::from_raw(self.0.id().expect("it runs").cast_signed()).expect("an id");
        kill_process(pid, Signal::TERM).expect("it runs");
        self.0.wait().await.expect("it ends");
        self.log()
    }
}

/// A path and everything below it.
fn tree(path: &Path) -> Vec<PathBuf> {
    let below =
        fs::read_dir(path).into_iter().flatten().flatten().flat_map(|entry| tree(&entry.path()));
    below.chain([path.to_owned()]).collect()
}

fn assert_private(root: &Path) {
    let paths = tree(root);
    assert!(paths.len() > 8, "{paths:?}");
    for (found, path) in paths.iter().filter_map(|path| Some((fs::metadata(path).ok()?, path))) {
        let mode = found.permissions().mode();
        assert_eq!(mode & 0o077, 0, "{} has the mode {mode:o}", path.display());
    }
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).expect("the path is this user's");
}

#[tokio::test]
async fn all_that_up_creates_is_private() {
    let (dir, port) = (tempfile::tempdir().unwrap(), free_base_port());
    let up = Run::start(dir.path(), &format!("up --nodes 1 --tls --auth --base-port {port}"));
    up.says("leader").await;
    let data = dir.path().join("quorate-data");
    eventually("the endpoints", async || data.join("endpoints").exists().then_some(())).await;
    assert_private(&data);
    up.stop().await;
    quorate::server::request_recovery(&data.join("node-1"), &Token::generate().secret()).unwrap();
    assert_private(&data);
}

#[tokio::test]
async fn a_restored_directory_is_private_and_a_node_warns_if_a_file_is_not() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, data) = (dir.path(), dir.path().join("data"));
    Cluster::start(1).await.save_backup(&dir.join("backup")).await;
    // An operator has prepared the directory.
    fs::create_dir(&data).unwrap();
    set_mode(&data, 0o755);
    let run = async |flags: &str| {
        Run::node(dir, &format!("--listen 127.0.0.1:0 {flags}")).await.stop().await
    };
    let log = run("--bootstrap --restore backup").await;
    assert!(!log.contains(NOT_PRIVATE) && !log.contains(NO_ADMINISTRATOR), "{log}");
    assert_private(&data);

    set_mode(&data.join("state/rows"), 0o640);
    let node = Run::node(dir, "--listen 127.0.0.1:0").await;
    node.says(NOT_PRIVATE).await;
    let log = node.stop().await;
    assert!(log.contains("state/rows mode=0640"), "{log}");

    // This is what Kubernetes does to a volume for the pod's `fsGroup`.
    for path in tree(&data) {
        set_mode(&path, if path.is_dir() { 0o2770 } else { 0o660 });
    }
    let log = run("").await;
    assert!(!log.contains(NOT_PRIVATE), "{log}");
}

#[tokio::test]
async fn off_loopback_a_node_warns_until_the_cluster_has_an_administrator() {
    let dir = tempfile::tempdir().unwrap();
    let public = "--listen 0.0.0.0:0 --advertise 127.0.0.1:2 --insecure-listen";
    let node = Run::node(dir.path(), &format!("{public} --bootstrap")).await;
    node.says(NO_ADMINISTRATOR).await;
    let port = Addresses::read(&dir.path().join("data")).unwrap().client.port();
    let init = format!("auth init --timeout 30s --endpoints 127.0.0.1:{port}");
    assert!(Command::new(PROGRAM).args(init.split(' ')).output().await.unwrap().status.success());
    node.stop().await;

    let node = Run::node(dir.path(), public).await;
    node.says("permissions are not enforced").await;
    let log = node.stop().await;
    assert!(!log.contains(NO_ADMINISTRATOR), "{log}");
}
