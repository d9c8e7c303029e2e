//! A follower that returns after an absence, and catches up from the log or by a
//! snapshot while a client keeps writing.

use std::sync::Arc;

use serde::Deserialize;

use super::{
    parameters::{Span, millis, within},
    service::{IN_MEMORY, Service, empty_machine, hash, keys, write},
};
use crate::recorder::{Finding, Recorder, list};
use quorate_proto::{command::v1::command::Op, kv::v1::CompactRequest};
use quorate_state_machine::{Machine, MachineConfig, SnapshotLoader, SnapshotWriter};
use quorate_timeline::Event;

const LEADER: u64 = 1;
const FOLLOWER: u64 = 2;
const CLIENT: u64 = 3;
const TURN_MS: u64 = 100;

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct CatchUp {
    /// How many keys exist at the start. The client then writes one after the other.
    #[serde(deserialize_with = "within::<_, 1, 500>")]
    keys: u64,
    /// One of this many writes is a deletion; 0 for none.
    #[serde(deserialize_with = "within::<_, 0, 100>")]
    delete_every: u64,
    /// How many entries of its log the leader keeps.
    #[serde(deserialize_with = "within::<_, 2, 1_000>")]
    retained_entries: u64,
    absent: Span,
    /// How long a snapshot travels.
    #[serde(deserialize_with = "millis")]
    transfer_ms: u64,
    /// Whether the follower loads a snapshot into a new store, and not over its old rows.
    new_store: bool,
}

impl CatchUp {
    pub(super) fn run(&self) -> Vec<Event> {
        let mut scene = Recorder::default();
        let mut leader = Service::new();
        let mut follower = empty_machine();
        let mut snapshot: Option<(u64, Vec<u8>)> = None;
        for key in 0..self.keys {
            leader.call(0, write(&format!("user/{key}"), Some("old".into())));
        }
        replicate(&leader, &mut follower);
        scene.step(format!("Both members have the same {} keys.", self.keys));
        for now in 0..=self.absent.end() + self.transfer_ms + 4 * TURN_MS {
            scene.now = now;
            if self.absent.begins(now) {
                scene.inject("kill", &[FOLLOWER], self.absent.for_ms, "The follower stops");
            }
            if !now.is_multiple_of(TURN_MS) {
                continue;
            }
            self.write(&mut scene, &mut leader);
            let behind = leader.log.len() as u64 - follower.head().index.value();
            if let Some((_, bytes)) = snapshot.take_if(|(arrival, _)| *arrival <= now) {
                self.install(&bytes, &mut follower);
                let index = follower.head().index;
                let more = replicate(&leader, &mut follower);
                scene.step(format!(
                    "The follower loads the snapshot of index {index}, then applies \
                     {more} newer entries."
                ));
            } else if snapshot.is_some() {
                scene.flow(LEADER, FOLLOWER, "snapshot");
            } else if !self.absent.covers(now) && behind > self.retained_entries {
                let bytes = send(&mut scene, &leader.machine, behind);
                snapshot = Some((now + self.transfer_ms, bytes));
            } else if !self.absent.covers(now) {
                scene.flow(LEADER, FOLLOWER, "append");
                replicate(&leader, &mut follower);
            }
            let role = if self.absent.covers(now) { "down" } else { "follower" };
            let members =
                [(LEADER, "n1", "leader", &leader.machine), (FOLLOWER, "n2", role, &follower)];
            let lines = members.map(|(id, name, role, machine)| {
                let index = machine.head().index.value();
                scene.card(id, name, role, &[("applied", &index), ("state hash", &hash(machine))]);
                (name, index)
            });
            scene.card(CLIENT, "client", "client", &[]);
            scene.chart("Applied", "index", &lines);
        }
        let finding = evaluate(&mut scene, &leader.machine, &follower);
        scene.conclude("replicas-agree", finding)
    }

    fn install(&self, snapshot: &[u8], follower: &mut Machine) {
        if self.new_store {
            *follower = empty_machine();
        }
        let store = Arc::clone(follower.store());
        let mut loader = SnapshotLoader::new(store.as_ref());
        loader.feed(snapshot).and_then(|()| loader.finish()).expect("the snapshot is intact");
        *follower = Machine::open(store, MachineConfig::default()).expect(IN_MEMORY);
    }

    fn write(&self, scene: &mut Recorder, leader: &mut Service) {
        let number = scene.now / TURN_MS + 1;
        let key = format!("user/{}", number % self.keys);
        let deletes = number.is_multiple_of(self.delete_every);
        let request = format!("{} {key}", if deletes { "delete" } else { "put" });
        leader.call(scene.now, write(&key, (!deletes).then(|| "new".into())));
        let revision = leader.machine.head().kv_revision().value();
        leader.call(scene.now, Op::Compact(CompactRequest { revision, ..Default::default() }));
        scene.message(CLIENT, LEADER, "request", &request);
        scene.done("the client", &request, &format!("revision {revision}"));
        if deletes && self.absent.covers(scene.now) {
            scene.first("deleted", format!("The client deletes {key} while the follower is down."));
        }
    }
}

/// Applies the entries that the follower lacks, and returns their number.
fn replicate(leader: &Service, follower: &mut Machine) -> usize {
    let entries = &leader.log[follower.head().index.value() as usize..];
    follower.apply(entries).expect(IN_MEMORY);
    entries.len()
}

fn send(scene: &mut Recorder, leader: &Machine, behind: u64) -> Vec<u8> {
    scene.flow(LEADER, FOLLOWER, "snapshot");
    scene.step(format!(
        "The follower lacks {behind} entries, more than the leader has kept. The leader sends all \
         rows of its state."
    ));
    let chunks = SnapshotWriter::new(leader.store().snapshot());
    chunks.flat_map(|chunk| chunk.expect(IN_MEMORY)).collect()
}

fn evaluate(scene: &mut Recorder, leader: &Machine, follower: &Machine) -> Finding {
    let right = keys(leader);
    let found = keys(follower);
    let index = follower.head().index;
    let hashes = [hash(leader), hash(follower)];
    let differs = found.keys().chain(right.keys()).filter(|key| found.get(*key) != right.get(*key));
    // In the order of their numbers, like the steps.
    let differs = differs.min_by_key(|key| (key.len(), *key));
    let (request, found, right) = match differs {
        Some(key) => (format!("get {key} on n2"), list(found.get(key)), list(right.get(key))),
        None => ("hash the state of n2".into(), hashes[1].clone(), hashes[0].clone()),
    };
    let op = scene.done("the client", &request, &found);
    if found == right {
        return Finding::Held(format!("both states have the hash {found} at index {index}"));
    }
    Finding::Broken(vec![op], format!("returned \"{found}\" at index {index}, but n1 has {right}"))
}
