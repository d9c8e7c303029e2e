//! `quorate backup save --data-dir` makes a backup from a stopped member.
//!
//! Every run here also checks that the directory has not changed, and that no temporary file is left.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    time::SystemTime,
};

use prost::Message as _;
use quorate::{
    pb::{
        command::v1::{self as command, command::Op},
        kv::v1::PutRequest,
    },
    testing::Cluster,
};
use quorate_raft::{Append, Entry, HardMark, HardState, LogMark, Payload};
use quorate_state_machine::{COMMAND_VERSION, Machine, MachineConfig};
use quorate_storage::{Bootstrap, DataDir, WalOptions};
use quorate_store::Store;
use quorate_types::{LogIndex, LogTime, NodeId, Term};
use serde_json::Value;
use tempfile::TempDir;
use xxhash_rust::xxh3::xxh3_64;

use crate::{PROGRAM, disk::backup::token, load::Load};

/// A run of the command.
pub(crate) struct Saved {
    folder: TempDir,
    code: Option<i32>,
    summary: Value,
    pub(crate) stderr: String,
}

impl Saved {
    /// The backup; the command must have succeeded.
    pub(crate) fn file(&self) -> PathBuf {
        assert_eq!(self.code, Some(0), "{}", self.stderr);
        self.folder.path().join("backup.qrb")
    }

    /// The index of the backup, and its number of keys.
    fn holds(&self) -> (u64, u64) {
        self.file();
        let number = |value: &Value| value.as_u64().unwrap_or_else(|| panic!("{}", self.summary));
        (number(&self.summary["header"]["appliedIndex"]), number(&self.summary["keys"]))
    }

    #[track_caller]
    fn fails_with(&self, texts: &[&str]) {
        let has_all = texts.iter().all(|text| self.stderr.contains(text));
        assert!(self.code == Some(1) && has_all, "{:?} {}", self.code, self.stderr);
    }

    /// The number after a text in standard error.
    pub(crate) fn number_after(&self, text: &str) -> u64 {
        let (_, rest) = self.stderr.split_once(text).unwrap_or_else(|| panic!("{}", self.stderr));
        rest.split(|c: char| !c.is_ascii_digit()).next().unwrap_or(rest).parse().expect(rest)
    }
}

/// The time of the last change of each file and folder, and the hash of each file.
pub(super) fn fingerprint(path: &Path) -> BTreeMap<PathBuf, (SystemTime, Option<u64>)> {
    let Ok(modified) = fs::metadata(path).and_then(|file| file.modified()) else {
        return [].into();
    };
    let hash = fs::read(path).ok().map(|bytes| xxh3_64(&bytes));
    let below = fs::read_dir(path).into_iter().flatten();
    let below = below.flat_map(|entry| fingerprint(&entry.expect("it is readable").path()));
    below.chain([(path.to_owned(), (modified, hash))]).collect()
}

fn save(dir: &Path, until: Option<u64>) -> Saved {
    save_with(Command::new(PROGRAM), dir, until)
}

fn save_with(command: Command, dir: &Path, until: Option<u64>) -> Saved {
    let before = fingerprint(dir);
    let saved = attempt(command, dir, until);
    assert_eq!(fingerprint(dir), before, "{}", saved.stderr);
    saved
}

fn attempt(mut command: Command, dir: &Path, until: Option<u64>) -> Saved {
    let folder = tempfile::tempdir().expect("a directory");
    command.args(["-o", "json", "backup", "save", "backup.qrb", "--data-dir"]).arg(dir);
    command.args(until.map(|index| format!("--until={index}")));
    let ended = command.current_dir(&folder).env("TMPDIR", folder.path()).output().expect("runs");
    let stderr = String::from_utf8_lossy(&ended.stderr).into_owned();
    let files = fs::read_dir(&folder).expect("it is readable").count();
    assert_eq!(files, usize::from(ended.status.success()), "{stderr}");
    let summary = serde_json::from_slice(&ended.stdout).unwrap_or_default();
    Saved { folder, code: ended.status.code(), summary, stderr }
}

/// An entry that writes a key of its own. The term grows after entry 10.
pub(super) fn put(index: u64) -> Entry {
    let put = PutRequest { key: index.to_string().into(), value: "v".into(), ..Default::default() };
    let (version, op) = (COMMAND_VERSION, Some(Op::Put(put)));
    let command = command::Command { version, op, ..Default::default() };
    Entry {
        index: LogIndex::new(index),
        term: Term::new(if index > 10 { 3 } else { 2 }),
        time: LogTime::from_millis(index),
        payload: Payload::Command(command.encode_to_vec().into()),
    }
}

fn apply_puts(store: Arc<dyn Store>, last: u64) -> Arc<dyn Store> {
    let mut machine = Machine::open(Arc::clone(&store), MachineConfig::default()).expect("opens");
    machine.apply(&Vec::from_iter((1..=last).map(put))).expect("applied");
    store.persist().expect("written");
    store
}

/// A directory with the state after `applied` puts, and a log with one write for each entry.
pub(super) fn member(applied: u64, commit: u64, log: impl IntoIterator<Item = Entry>) -> TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    let data = DataDir::open(dir.path(), NodeId::new(1), Bootstrap::Yes).expect("it is free");
    apply_puts(data.open_state().expect("opens"), applied);
    let options = WalOptions { segment_bytes: 64 << 10, ..WalOptions::default() };
    let (mut wal, _) = data.open_wal(options).expect("the log begins");
    for entry in log {
        let (term, index) = (entry.term, entry.index);
        let append = Append {
            hard: HardState { term, vote: None, commit: index.min(LogIndex::new(commit)) },
            reset_to: None,
            truncate_from: None,
            entries: vec![entry],
            hard_mark: HardMark { term, vote: None },
            log_mark: LogMark { leader_term: term, index },
        };
        wal.append(&append).and_then(|()| wal.sync()).expect("written");
    }
    dir
}

/// Inverts a byte of the put with this key in the log.
pub(super) fn damage(dir: &Path, index: u64) {
    let segment = dir.join("wal").read_dir().expect("a log").next().expect("a segment");
    let segment = segment.expect("it is readable").path();
    let Payload::Command(payload) = put(index).payload else { unreachable!("it is a put") };
    let at = memchr::memmem::find(&fs::read(&segment).expect("read"), &payload).expect("written");
    let file = fs::File::options().write(true).open(segment).expect("opens");
    file.write_all_at(&[!payload[0]], at as u64).expect("written");
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn after_a_kill_of_all_members_the_best_of_a_majority_has_every_acknowledged_write() {
    let mut old = Cluster::processes(PROGRAM, 3).await;
    let leader = old.wait_for_leader().await;
    let client = old.client();
    let mut load = Load::start(&old, 4);
    load.progress(100).await;
    let early = client.cluster().state_hash(Default::default()).await.expect("read").applied_index;
    let last_token = token(&client, "late").await;
    let last_revision = client.kv().set("late", "1").await.expect("written").value();
    for id in old.ids() {
        old.kill(id).await;
    }
    let written = load.stop().await;

    // The leader's disk is lost.
    let last = |id| {
        let saved = save(old.data_dir(id), None);
        (saved.number_after("last term "), saved.number_after("last index "), id)
    };
    let (_, index, id) = old.ids().into_iter().filter(|id| *id != leader).map(last).max().unwrap();
    let all = save(old.data_dir(id), Some(index));
    assert_eq!(all.holds().0, index);
    // The stored state may be later than the early index, if the node has just written it.
    let stored = save(old.data_dir(id), Some(1));
    let stored =
        if stored.stderr.contains("from index") { stored.number_after("from index ") } else { 0 };
    let short = save(old.data_dir(id), Some(early.max(stored)));

    for (saved, is_complete) in [(all, true), (short, stored > early)] {
        let new = Cluster::builder(1).program(PROGRAM).settings("restore_lock_wait = \"0s\"\n");
        let new = new.restore(saved.file()).start().await;
        let client = new.client();
        if saved.holds().0 == index {
            written.check(&client).await;
        }
        assert!(is_complete || client.kv().get("late").await.expect("read").is_none());
        assert!(token(&client, "other").await > last_token + (1 << 40));
        assert!(client.kv().set("a", "1").await.expect("put").value() > last_revision + (1 << 40));
    }
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn entries_that_are_not_known_to_be_committed_are_named_and_need_until() {
    let dir = member(5, 9, (1..=12).map(put));
    let named =
        ["last term 3, last index 12", "entries 10 to 12 are not", "--until 12", "--until 9"];
    save(dir.path(), None).fails_with(&named);
    for until in [5, 9, 11, 12] {
        assert_eq!(save(dir.path(), Some(until)).holds(), (until, until));
    }
    save(dir.path(), Some(4)).fails_with(&["from index 5 to 12", "--until 5 or later"]);
    save(dir.path(), Some(13)).fails_with(&["from index 5 to 12", "--until 12"]);

    // The log has the commit index, or the state proves it.
    for (applied, commit) in [(0, 12), (12, 9)] {
        assert_eq!(save(member(applied, commit, (1..=12).map(put)).path(), None).holds(), (12, 12));
    }
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn a_torn_tail_is_left_out_and_stays_but_damage_before_it_is_an_error() {
    let dir = member(5, 12, (1..=12).map(put));
    damage(dir.path(), 12);
    let saved = save(dir.path(), None);
    assert_eq!((saved.holds(), saved.number_after("last index ")), ((11, 11), 11));
    assert!(saved.stderr.contains("warning: a damaged write"), "{}", saved.stderr);
    damage(dir.path(), 8);
    let path = dir.path().display().to_string();
    save(dir.path(), None).fails_with(&["corrupt", &path, "save from another member"]);
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn a_directory_that_cannot_be_written_is_enough() {
    let dir = member(5, 12, (1..=12).map(put));
    let chmod = |mode| Command::new("chmod").args(["-R", mode]).arg(dir.path()).status().unwrap();
    // In a namespace of its own, root loses the right to write anyway.
    let unprivileged = |program| {
        let is_root = rustix::process::geteuid().is_root();
        let mut command = Command::new(if is_root { "unshare" } else { "env" });
        command.args(is_root.then_some("--user")).arg(program);
        command
    };
    if !unprivileged(PROGRAM).arg("--version").output().is_ok_and(|output| output.status.success())
    {
        return crate::skip::because("root cannot give up its rights");
    }
    assert!(chmod("a-w").success());
    let touched = unprivileged("touch").arg(dir.path().join("a")).output().expect("it runs");
    let saved = save_with(unprivileged(PROGRAM), dir.path(), None);
    assert!(chmod("u+w").success() && !touched.status.success());
    assert_eq!(saved.holds(), (12, 12));
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_directory_in_use_is_refused_and_only_the_flag_selects_one() {
    let cluster = Cluster::processes(PROGRAM, 1).await;
    attempt(Command::new(PROGRAM), cluster.data_dir(1), None).fails_with(&["in use", "stop its"]);

    let (other, folder) = (member(5, 5, (1..=5).map(put)), tempfile::tempdir().expect("a folder"));
    let run = |args: &[&str]| {
        let mut command = Command::new(PROGRAM);
        command.args(["backup", "save"]).args(args).current_dir(&folder);
        command.env("QUORATE_DATA_DIR", other.path()).env("QUORATE_ENDPOINTS", cluster.endpoint(1));
        command.output().expect("it runs")
    };
    let status = cluster.client().cluster().status(Default::default()).await.expect("read");
    assert!(String::from_utf8_lossy(&run(&["online"]).stdout).contains(&status.cluster_id));
    let dir = other.path().to_str().expect("text");
    let before = fingerprint(other.path());
    for wrong in [
        &["a", "--until", "5"][..],
        &["a", "--data-dir", dir, "--stale"],
        &[&format!("{dir}/a"), "--data-dir", dir],
        &[&format!("{dir}/a/b"), "--keep", "1", "--data-dir", dir],
    ] {
        assert_eq!(run(wrong).status.code(), Some(2), "{wrong:?}");
    }
    assert_eq!(fingerprint(other.path()), before);
    assert!(run(&["-", "--data-dir", dir]).stdout.starts_with(b"QRBACKUP"));
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn an_absent_empty_foreign_or_newer_directory_is_refused() {
    let dir = tempfile::tempdir().expect("a directory");
    save(&dir.path().join("absent"), None).fails_with(&["absent has no data of a member"]);
    save(dir.path(), None).fails_with(&["has no data of a member"]);
    save(member(0, 0, []).path(), None).fails_with(&["has no data of a member"]);
    fs::create_dir(dir.path().join("wal")).expect("created");
    fs::write(dir.path().join("wal/0.wal"), "of another program").expect("written");
    save(dir.path(), None).fails_with(&["no identity file"]);
    let format = "format = 1000\n";
    let identity = format!("{format}checksum = \"{:08x}\"\n", crc32c::crc32c(format.as_bytes()));
    fs::write(dir.path().join("identity"), identity).expect("written");
    save(dir.path(), None).fails_with(&["format version 1000"]);
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn an_entry_that_panics_names_the_until_that_works() {
    let dir = member(5, 11, (1..=12).map(put));
    let faulty = |until| {
        let mut command = Command::new(PROGRAM);
        command.env("QUORATE_TEST_PANIC", "put:9");
        save_with(command, dir.path(), Some(until))
    };
    faulty(12).fails_with(&["cannot apply entry 9: the command Put", "--until 8 "]);
    let saved = faulty(8);
    assert_eq!(saved.holds(), (8, 8));
    assert!(saved.stderr.contains("lacks the entries from 9 on"), "{}", saved.stderr);
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn an_entry_of_a_newer_program_names_the_until_that_works() {
    let newer = command::Command { version: COMMAND_VERSION, ..Default::default() };
    // Field 2047, with an empty message.
    let payload = Payload::Command([&newer.encode_to_vec()[..], b"\xfa\x7f\0"].concat().into());
    let log = (1..=12)
        .map(|n| if n == 9 { Entry { payload: payload.clone(), ..put(n) } } else { put(n) });
    let dir = member(5, 12, log);
    save(dir.path(), None).fails_with(&["entry 9 ", "--until 8 "]);
    assert_eq!(save(dir.path(), Some(8)).holds(), (8, 8));
}

#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn memory_does_not_grow_with_the_log() {
    use std::process::Stdio;

    const ENTRIES: u64 = 192;
    // No version decodes these, so the state stays small.
    let payload = Payload::Command(vec![0xff; 1 << 20].into());
    let dir =
        member(1, ENTRIES, (1..=ENTRIES).map(|n| Entry { payload: payload.clone(), ..put(n) }));
    let mut command = tokio::process::Command::new(PROGRAM);
    command.args(["backup", "save", "-", "--data-dir"]).arg(dir.path()).stdout(Stdio::null());
    let mut child = command.stderr(Stdio::null()).kill_on_drop(true).spawn().expect("it starts");
    let (status, mut peak_kib) = (format!("/proc/{}/status", child.id().expect("it runs")), 0);
    let ended = crate::eventually("the backup", async || {
        let status = fs::read_to_string(&status).unwrap_or_default();
        let resident = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
        let kib = resident.and_then(|text| text.trim_end_matches("kB").trim().parse().ok());
        peak_kib = peak_kib.max(kib.unwrap_or(0));
        child.try_wait().expect("its state is known")
    });
    assert!(ended.await.success());
    assert!((1..(ENTRIES << 10) / 2).contains(&peak_kib), "{peak_kib} KiB");
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn an_index_of_zero_is_refused_as_a_bad_flag() {
    let dir = tempfile::tempdir().expect("a directory");
    let saved = save(dir.path(), Some(0));
    assert!(saved.code == Some(2) && saved.stderr.contains("--until"), "{}", saved.stderr);
}
