//! The cost of a put in the real state machine, with full history and its compaction.

#![expect(clippy::disallowed_methods, reason = "a benchmark reads the clock")]

use std::{
    fs,
    time::{Duration, Instant},
};

use bytes::Bytes;
use prost::Message as _;
use quorate_state_machine::{COMMAND_VERSION, FEATURE_LEVEL, Machine, MachineConfig};
use quorate_proto::{
    command::v1::{Command, FoundCluster, Origin, command::Op},
    kv::v1::PutRequest,
};
use quorate_raft::{Entry, Payload};
use quorate_types::{LogTime, Rng, Term};

use crate::stores;

pub const HEAD: &str = "| engine | keys | applier, us | persist, us | bytes written | open, ms |\n\
                        |---|--:|--:|--:|--:|--:|";

/// The entries that are applied at once.
const RUN: usize = 64;
/// A node persists after 6 MiB of log, which are about so many runs.
const RUNS_PER_PERSIST: u32 = 256;
/// The puts before the measurement, beside one for each key, and those that are measured.
const PUTS: (usize, usize) = (200_000, 1_000_000);

pub fn run(engine: &str, keys: u64) {
    let dir = tempfile::tempdir().expect("a directory");
    let open = || stores::open(engine, dir.path()).expect("it opens");
    let mut machine = Machine::open(open(), MachineConfig::default()).expect("it is empty");
    let cluster_id = "6f1c2b9e-8f2d-4e0a-9a56-0c4d5e6f7a8b".to_owned();
    let found = FoundCluster { cluster_id, members: Vec::new(), state_format: FEATURE_LEVEL };
    apply(&mut machine, [Op::FoundCluster(found)].into_iter());
    assert_eq!(machine.feature_level(), FEATURE_LEVEL);

    let mut rng = Rng::new(1);
    let mut random = std::iter::repeat_with(|| put(rng.below(keys)));
    apply(&mut machine, (0..keys).map(put).chain(random.by_ref().take(PUTS.0)));
    let before = written();
    let (applying, persisting) = apply(&mut machine, random.take(PUTS.1));
    let bytes = (written() - before) / PUTS.1;
    drop(machine);
    let began = Instant::now();
    let _machine = Machine::open(open(), MachineConfig::default()).expect("it opens again");
    let opening = began.elapsed().as_secs_f64() * 1e3;
    let [applying, persisting] =
        [applying, persisting].map(|it| it.as_secs_f64() * 1e6 / PUTS.1 as f64);
    println!("| {engine} | {keys} | {applying:.2} | {persisting:.2} | {bytes} | {opening:.1} |");
}

fn put(number: u64) -> Op {
    let (key, value) = (format!("rivals/key/{number:08}").into(), Bytes::from_static(&[7; 256]));
    Op::Put(PutRequest { key, value, ..PutRequest::default() })
}

/// Returns the time of the applier, and that of the persists, which a node runs in parallel.
fn apply(machine: &mut Machine, mut ops: impl Iterator<Item = Op>) -> (Duration, Duration) {
    let (mut applying, mut persisting) = Default::default();
    for run in 1.. {
        let entry = |(step, op)| {
            let index = machine.head().index.forward(step);
            let origin = Some(Origin { node_id: 1, boot: 1, sequence: index.value() });
            let command = Command { version: COMMAND_VERSION, origin, op: Some(op) };
            let payload = Payload::Command(command.encode_to_vec().into());
            Entry {
                index,
                term: Term::new(1),
                time: LogTime::from_millis(index.value() / 50),
                payload,
            }
        };
        let entries: Vec<_> = (1..).zip(ops.by_ref().take(RUN)).map(entry).collect();
        let began = Instant::now();
        machine.apply(&entries).expect("it applies");
        applying += began.elapsed();
        if run % RUNS_PER_PERSIST == 0 || entries.is_empty() {
            let began = Instant::now();
            machine.store().persist().expect("it persists");
            persisting += began.elapsed();
        }
        if entries.is_empty() {
            break;
        }
    }
    (applying, persisting)
}

/// The bytes that this process has passed to the system for writing.
fn written() -> usize {
    let counters = fs::read_to_string("/proc/self/io").expect("this is Linux");
    counters.lines().find_map(|line| line.strip_prefix("wchar: ")?.parse().ok()).unwrap_or(0)
}
