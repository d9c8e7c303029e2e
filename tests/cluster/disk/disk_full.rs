//! Small file systems that really run full: there is a way out, and a node starts.
//!
//! Each test runs itself again in a mount namespace of its own. It is skipped if that is not permitted.

mod equal_disk;
mod views;

use std::{
    env, fs,
    io::{self, Write as _},
    path::{Path, PathBuf},
    process,
    time::Duration,
};

use quorate::{
    client::{Client, Error, Range, Reason},
    pb::{
        event::v1::{AppendRequest, DeleteStreamRequest, Event},
        kv::v1::{CompactRequest, DeleteRangeRequest},
    },
    server::Addresses,
};
use tokio::{
    process::{Child, Command},
    time::{Instant, MissedTickBehavior, interval},
};

use crate::{LIMIT, PROGRAM, eventually, page};

const MIB: usize = 1 << 20;
const DISK_MIB: usize = 192;
const RESERVE_MIB: usize = 32;

/// The directory for the mounts, if this process has its own namespace. Otherwise runs the test in
/// one that has.
fn namespace(test: &str) -> Option<PathBuf> {
    if let Some(dir) = env::var_os("DISK_FULL_DIR") {
        return Some(dir.into());
    }
    let dir = tempfile::tempdir().expect("a directory");
    let unshare = || {
        let mut command = process::Command::new("unshare");
        command.args(["--map-root-user", "--mount"]).env("DISK_FULL_DIR", dir.path());
        command
    };
    let mounted = unshare().args(["mount", "-t", "tmpfs", "none"]).arg(dir.path()).output();
    if !mounted.is_ok_and(|output| output.status.success()) {
        crate::skip::because("this user cannot mount a file system in a namespace");
        return None;
    }
    let mut again = unshare();
    again.arg(env::current_exe().expect("it has a path"));
    let output = again
        .args(["--include-ignored", "--exact", &format!("disk::disk_full::{test}")])
        .output()
        .expect("it runs");
    let text = String::from_utf8_lossy(&output.stdout);
    let log = fs::read_to_string(dir.path().join("log")).unwrap_or_default();
    assert!(output.status.success() && text.contains("1 passed"), "{text}\n{log}");
    None
}

/// Mounts an empty file system.
fn disk(root: &Path, name: &str) -> PathBuf {
    disk_of(DISK_MIB, root, name)
}

fn disk_of(mib: usize, root: &Path, name: &str) -> PathBuf {
    let dir = root.join(name);
    fs::create_dir(&dir).expect("it is writable");
    let mut mount = process::Command::new("mount");
    mount.args(["-t", "tmpfs", "-o", &format!("size={mib}M"), "none"]).arg(&dir);
    assert!(mount.status().expect("it runs").success());
    dir
}

/// Takes all free space, as another program would.
fn fill(dir: &Path) {
    let file = fs::File::options().append(true).create(true).open(dir.join("fill"));
    let mut zeroes = fs::File::open("/dev/zero").expect("it exists");
    let error = io::copy(&mut zeroes, &mut file.expect("it opens")).expect_err("it never ends");
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
}

struct Node {
    process: Child,
    client: Client,
    endpoint: String,
}

impl Node {
    /// Starts a node, on other ports than the last time, and waits until it is ready.
    async fn start(dir: &Path, flags: &[&str]) -> Self {
        let log = fs::File::options().append(true).create(true).open(dir.with_file_name("log"));
        let mut node = Command::new(PROGRAM);
        node.args(["node", "--data-dir"]).arg(dir).args(flags).kill_on_drop(true);
        node.args(["--listen", "--admin-listen"].map(|flag| format!("{flag}=127.0.0.1:0")));
        node.env("QUORATE_PEER_LISTEN", "127.0.0.1:0");
        node.args([&format!("--min-free-disk={RESERVE_MIB}MiB"), "--retained-log-bytes=1MiB"]);
        let process = node.stderr(log.expect("it is writable")).spawn().expect("it starts");
        let ready = async || {
            let addresses = Addresses::read(dir).ok()?;
            (page(addresses.admin, "/readyz")?.0 == 200).then(|| addresses.client.to_string())
        };
        let endpoint = eventually("the node to be ready", ready).await;
        let client = Client::builder().endpoints([&endpoint]).build().expect("well formed");
        Self { process, client: client.with_timeout(LIMIT), endpoint }
    }

    async fn found(dir: &Path) -> Self {
        let free =
            std::net::TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr());
        let peer = free.expect("a port is free");
        let (listen, members) =
            (format!("--peer-listen={peer}"), format!("--initial-cluster=1={peer}"));
        Self::start(dir, &["--id=1", "--bootstrap", &listen, &members]).await
    }

    /// Whether a put is accepted.
    async fn has_space(&self) -> bool {
        is_accepted(self.client.kv().set("probe", "").await)
    }

    async fn wait_for_space(&self, wanted: bool) {
        let is_so = async || (self.has_space().await == wanted).then_some(());
        eventually("the shortage to begin or end", is_so).await;
    }

    /// Takes space, as another program would, until puts are refused. With the 16 MiB that the state has
    /// reserved, the rest is just below the limit. A merge may free more meanwhile, which is taken too.
    async fn cause_shortage(&self, dir: &Path) {
        let file = fs::File::options().append(true).create(true).open(dir.join("fill"));
        let mut file = file.expect("it opens");
        eventually("the shortage to begin", async || {
            while quorate_storage::free_bytes(dir).expect("it is mounted") > (14 * MIB) as u64 {
                file.write_all(&[1; MIB / 16]).expect("it fits");
            }
            (!self.has_space().await).then_some(())
        })
        .await;
    }

    /// Deletes `count` long keys in ranges of `step`, and does what each refusal says.
    async fn delete_as_advised(&self, count: usize, mut step: usize) {
        let (kv, give_up) = (self.client.kv(), Instant::now() + 4 * LIMIT);
        let compact = async |revision| {
            kv.compact(CompactRequest { revision, ..Default::default() }).await.expect("compacted")
        };
        let (mut next, mut revision) = (0, 0);
        while next < count {
            assert!(Instant::now() < give_up, "only {next} of {count} keys are deleted");
            let (key, range_end) = (long_key(next).into(), long_key(next + step).into());
            match kv.delete_range(DeleteRangeRequest { key, range_end, ..Default::default() }).await
            {
                Ok(deleted) => (next, revision) = (next + step, deleted.revision),
                Err(error) => match error.reason() {
                    Some(Reason::TooLarge) => step /= 2,
                    Some(Reason::Overloaded) => {}
                    Some(Reason::NoSpace) => {
                        let named = error.fact("compact_revision").expect("it names the step");
                        compact(named.parse().expect("a number")).await;
                    }
                    _ => panic!("{error}"),
                },
            }
        }
        compact(revision).await;
    }

    /// Puts keys that are far longer than their values.
    async fn put_long_keys(&self, keys: std::ops::Range<usize>) -> bool {
        let puts = self.client.kv().put_stream();
        for key in keys {
            // A refusal ends the stream, and `finish` returns it.
            let _sent = puts.send(long_key(key), "v").await;
        }
        is_accepted(puts.finish().await)
    }

    /// What `quorate status` prints as warnings.
    async fn warnings(&self) -> String {
        let status = Command::new(PROGRAM).args(["status", "--endpoints", &self.endpoint]).output();
        String::from_utf8(status.await.expect("it runs").stderr).expect("it is text")
    }
}

fn is_accepted<T>(result: Result<T, Error>) -> bool {
    result.inspect_err(|error| assert_eq!(error.reason(), Some(Reason::NoSpace), "{error}")).is_ok()
}

fn long_key(number: usize) -> String {
    format!("k{number:06}{:4000}", "")
}

/// Writes a part of about 1 MiB at a time until one is refused; returns their number. Near the end it
/// waits for the node's checks, because a reserve must cover the writes between two of them.
async fn write_until_refused(dir: &Path, mut write: impl AsyncFnMut(usize) -> bool) -> usize {
    let mut pace = interval(Duration::from_millis(200));
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for part in 0.. {
        let free = quorate_storage::free_bytes(dir).expect("it is mounted");
        if free < ((RESERVE_MIB + 8) * MIB) as u64 {
            pace.tick().await;
        }
        if !write(part).await {
            return part + 1;
        }
    }
    unreachable!("the disk is finite")
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn deleting_long_keys_as_the_refusals_advise_ends_a_shortage() {
    let test = "deleting_long_keys_as_the_refusals_advise_ends_a_shortage";
    let Some(root) = namespace(test) else { return };
    let dir = disk(&root, "1");
    let node = Node::found(&dir).await;
    let put = async |part: usize| node.put_long_keys(part * 125..(part + 1) * 125).await;
    let count = 125 * write_until_refused(&dir, put).await;
    node.delete_as_advised(count, 1_000).await;
    node.wait_for_space(true).await;
    assert_eq!(node.client.kv().list("k").await.expect("it reads"), []);
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn deleting_a_stream_that_is_mostly_index_ends_a_shortage() {
    let Some(root) = namespace("deleting_a_stream_that_is_mostly_index_ends_a_shortage") else {
        return;
    };
    let dir = disk_of(DISK_MIB + 64, &root, "1");
    let node = Node::found(&dir).await;
    let event = |number: usize| {
        let tags = (0..32).map(|tag| format!("{:0250}", (number * 32 + tag) * 7_919 % 100_003));
        Event { r#type: "T".into(), tags: tags.collect(), ..Default::default() }
    };
    let append = async |part: usize| {
        let events = (part * 40..(part + 1) * 40).map(event).collect();
        let request = AppendRequest { stream: "s".into(), events, ..Default::default() };
        is_accepted(node.client.events().append(request).await)
    };
    write_until_refused(&dir, append).await;
    // Events leave 64 MiB for coordination, so another program must take them.
    node.cause_shortage(&dir).await;
    let delete = DeleteStreamRequest { stream: "s".into(), ..Default::default() };
    node.client.events().delete_stream(delete).await.expect("deletions still work");
    // On a busy machine the sweep takes longer than the limit for one condition.
    let (give_up, mut ticks) = (Instant::now() + 5 * LIMIT, interval(Duration::from_millis(100)));
    while quorate_storage::free_bytes(&dir).expect("it is mounted") < 80 << 20 {
        assert!(Instant::now() < give_up, "the space does not return");
        ticks.tick().await;
    }
    node.wait_for_space(true).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_flood_of_events_leaves_the_disk_of_a_follower_the_space_for_coordination() {
    use std::io::Read as _;

    use quorate::pb::{cluster::v1::MemberState, lock::v1::AcquireRequest};

    let test = "a_flood_of_events_leaves_the_disk_of_a_follower_the_space_for_coordination";
    let Some(root) = namespace(test) else { return };
    let (leader, dir) = (Node::found(&root.join("1")).await, disk(&root, "2"));
    let follower = Node::start(&dir, &["--join", &leader.endpoint]).await;
    eventually("the follower to vote", async || {
        let members = leader.client.cluster().members(Default::default()).await.ok()?.members;
        members.iter().all(|member| member.state() == MemberState::Voter).then_some(())
    })
    .await;
    let mut data = vec![0; MIB / 2];
    fs::File::open("/dev/urandom")
        .and_then(|mut file| file.read_exact(&mut data))
        .expect("it reads");
    let event = Event { r#type: "T".into(), data: Some(data.into()), ..Default::default() };
    let request =
        AppendRequest { stream: "s".into(), events: vec![event; 4], ..Default::default() };
    let append = async || match leader.client.events().append(request.clone()).await {
        // On a busy machine, the client may give up while the cluster slows it down.
        Err(error) if error.reason() == Some(Reason::NoSpace) => Some(error),
        Ok(_) | Err(_) => None,
    };
    let give_up = Instant::now() + 5 * LIMIT;
    let flood = async || loop {
        assert!(Instant::now() < give_up, "events are never refused");
        if let Some(error) = append().await {
            assert_eq!(error.fact("node_id"), Some("2"), "{error}");
            assert!(error.fact("reserved_bytes").is_some(), "{error}");
            break;
        }
    };
    eventually("the status to report it", async || {
        tokio::join!(flood(), flood(), flood(), flood());
        leader
            .warnings()
            .await
            .contains("node 2 has too little disk space for events")
            .then_some(())
    })
    .await;

    let lock = AcquireRequest { name: "l".into(), ..Default::default() };
    follower.client.locks().acquire(lock).await.expect("locks and sessions continue");
    assert!(follower.has_space().await, "keys continue");
    let delete = DeleteStreamRequest { stream: "s".into(), ..Default::default() };
    leader.client.events().delete_stream(delete).await.expect("deletions continue");
    let accepted = async || leader.client.events().append(request.clone()).await.ok();
    eventually("appends to continue", accepted).await;
    let log = fs::read_to_string(root.join("log")).expect("it is there");
    assert!(log.contains("too little disk space for events") && !log.contains("reusable="));
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn changes_of_health_stop_before_their_history_fills_the_disk() {
    use quorate::pb::discovery::v1::{Health, RegisterRequest, SetInstanceHealthRequest};

    let Some(root) = namespace("changes_of_health_stop_before_their_history_fills_the_disk") else {
        return;
    };
    let dir = disk(&root, "1");
    let node = Node::found(&dir).await;
    let (service, instance_id) = ("web".to_owned(), "one".to_owned());
    let register = RegisterRequest {
        service: service.clone(),
        instance_id: instance_id.clone(),
        address: "127.0.0.1:1".into(),
        metadata: (0..15).map(|key| (key.to_string(), "x".repeat(1_000))).collect(),
        ttl: Some(prost_types::Duration { seconds: 3_600, nanos: 0 }),
        ..Default::default()
    };
    node.client.discovery().register_instance(register).await.expect("registered");
    node.cause_shortage(&dir).await;
    let mut accepted = 0;
    loop {
        let request = SetInstanceHealthRequest {
            service: service.clone(),
            instance_id: instance_id.clone(),
            health: [Health::Critical, Health::Passing][accepted % 2].into(),
            ..Default::default()
        };
        if !is_accepted(node.client.discovery().set_instance_health(request).await) {
            break;
        }
        accepted += 1;
    }
    assert!(accepted > 0, "a part of the reserve is for them");
    assert_eq!(node.client.kv().get("none").await.expect("the node runs"), None);
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_node_starts_on_a_disk_without_a_free_byte_and_frees_it() {
    let Some(root) = namespace("a_node_starts_on_a_disk_without_a_free_byte_and_frees_it") else {
        return;
    };
    let dir = disk(&root, "1");
    let mut node = Node::found(&dir).await;
    assert!(node.put_long_keys(0..1_000).await);
    for number in 0..48 {
        node.client.kv().set(format!("large{number}"), vec![7; MIB]).await.expect("it fits");
    }
    for _ in 0..2 {
        node.process.kill().await.expect("it ran");
        fill(&dir);
        node = Node::start(&dir, &[]).await;
        node.wait_for_space(false).await;
    }
    assert_eq!(node.client.kv().range(Range::key("large7")).await.expect("it reads").count, 1);
    let (key, range_end) = ("large".into(), "m".into());
    let large = DeleteRangeRequest { key, range_end, ..Default::default() };
    node.client.kv().delete_range(large).await.expect("small deletions always work");
    node.delete_as_advised(1_000, 1_000).await;
    node.wait_for_space(true).await;
}
