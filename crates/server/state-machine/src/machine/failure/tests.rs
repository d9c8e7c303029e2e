//! A panic leaves nothing of its entry, and its description quotes no data.

use std::sync::Arc;

use prost::Message as _;
use uuid::Uuid;

use crate::{
    ApplyError, ApplyFailure, Machine, MachineConfig, PlantedPanic,
    core::{Key, Table, TimerKind},
    testing::{Harness, MapStore},
};
use quorate_proto::{
    command::v1::{Actor, Command, JwtIdentity, command::Op},
    kv::v1::PutRequest,
    lock::v1::AcquireRequest,
};
use quorate_raft::{Entry, Payload};
use quorate_store::{Batch, Store as _};
use quorate_types::{LogIndex, LogTime, Term};

fn config(planted: &str) -> MachineConfig {
    MachineConfig { planted_panic: PlantedPanic::parse(planted), ..MachineConfig::default() }
}

/// Puts of these keys. The second retries the first, which only the remembered requests show.
fn puts(keys: &[&str]) -> Vec<Entry> {
    let entry = |(key, index): (&&str, u64)| {
        let request_id = Uuid::from_u128(index.max(2).into()).to_string();
        let put = PutRequest { key: key.to_string().into(), request_id, ..PutRequest::default() };
        let actor = Some(Actor::default());
        let command = Command { version: 1, actor, op: Some(Op::Put(put)), ..Default::default() };
        let payload = Payload::Command(command.encode_to_vec().into());
        Entry { index: LogIndex::new(index), term: Term::new(1), time: LogTime::ZERO, payload }
    };
    keys.iter().zip(1..).map(entry).collect()
}

fn failure<T: core::fmt::Debug>(result: Result<T, ApplyError>) -> ApplyFailure {
    match result {
        Err(ApplyError::Failed(failure)) => failure,
        other => panic!("it did not fail: {other:?}"),
    }
}

#[test]
fn a_panic_leaves_the_state_before_its_entry_and_a_corrected_program_continues_there() {
    let entries = puts(&["a", "a", "b", "secret", "c"]);
    let mut sound = Harness::new();
    sound.machine.apply(&entries[..3]).unwrap();

    let mut h = Harness::with(config("put:secret"));
    h.machine.apply(&entries[..1]).unwrap();
    let applied = h.machine.apply(&entries).unwrap();
    assert_eq!((applied.head.index.value(), applied.changes.len()), (3, 1));
    for rest in [&entries[3..], &entries[4..], &entries[..]] {
        assert_eq!(failure(h.machine.apply(rest)).index.value(), 4);
        assert_eq!(h.store.rows(), sound.store.rows());
        assert_eq!(h.machine.head(), sound.machine.head());
    }

    let store = Arc::<MapStore>::clone(&h.store);
    Machine::open(store, MachineConfig::default()).unwrap().apply(&entries).unwrap();
    sound.machine.apply(&entries).unwrap();
    assert_eq!(h.store.rows(), sound.store.rows());
}

#[test]
fn a_failure_names_the_command_its_user_and_the_source_but_no_data() {
    let failure = failure(Harness::with(config("put:secret")).machine.apply(&puts(&["secret"])));
    let text = failure.to_string();
    let start = r#"cannot apply entry 1: the command Put of user "anonymous" panicked at "#;
    assert!(text.starts_with(start) && text.contains("write.rs:"), "{text}");
    assert!(ApplyFailure::without_user(&text).contains(": the command Put panicked at "));
    assert!(failure.panic_message.contains("secret") && !text.contains("secret"), "{failure:?}");
}

#[test]
fn a_failure_without_its_user_names_no_subject_and_no_issuer() {
    let view = Harness::new().view();
    for subject in ["ada", "ada of user "] {
        let jwt =
            JwtIdentity { subject: subject.into(), issuer: "corp".into(), ..Default::default() };
        let command = Command {
            actor: Some(Actor { user_id: u64::MAX, credential_id: 0 }),
            jwt: Some(jwt),
            op: Some(Op::Put(PutRequest::default())),
            ..Command::default()
        };
        let work = super::describe_command(&command, view.reader().as_ref());
        assert!(work.contains("ada") && work.contains("corp"), "{work}");
        let text = ApplyFailure::without_user(&format!("{work} panicked"));
        assert_eq!(text, "the command Put panicked");
    }
}

#[test]
fn a_failure_of_a_timer_is_not_blamed_on_the_command() {
    let mut h = Harness::with(config("timer:lock-wait"));
    let seconds = |seconds| Some(prost_types::Duration { seconds, nanos: 0 });
    let (name, ttl, wait) = ("db".to_owned(), seconds(60), seconds(1));
    let acquire = Op::Acquire(AcquireRequest { name, ttl, wait, ..AcquireRequest::default() });
    h.apply(acquire.clone());
    assert_eq!(h.apply(acquire).parked.len(), 1);
    h.now_ms += 2_000;
    let before = h.store.rows();
    let put = puts(&["a"]).remove(0).payload;
    assert_eq!(failure(h.try_apply(put)).work, "the timer lock-wait");
    assert_eq!(h.store.rows(), before);
}

#[test]
fn a_state_that_contradicts_itself_fails_like_a_panic() {
    let mut h = Harness::new();
    let timer = Key::of(Table::Timer).u64(1).u8(TimerKind::Erasure as u8).u64(7);
    h.store.commit(Batch { rows: [(timer.bytes(), Some(Default::default()))].into() }).unwrap();
    h.machine = Machine::open(Arc::<MapStore>::clone(&h.store), config("")).unwrap();
    let failure = failure(h.try_apply(Payload::Noop));
    assert!(failure.work.starts_with("the timer"), "{failure}");
    assert!(failure.panic_message.contains("counts more erasures"), "{failure:?}");
}
