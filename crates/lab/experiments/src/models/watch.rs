//! A cache that follows keys with a watch, loses its connection, and resumes at its last revision.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::{
    parameters::{Span, few, within},
    service::{Answer, IN_MEMORY, QUORATE, Service, keys, text, view, write},
};
use crate::recorder::{Ended, Finding, Recorder, list};
use quorate_proto::{command::v1::command::Op, kv::v1::CompactRequest};
use quorate_state_machine::{
    ChangeFilter, ChangeKind, ChangePosition, Keyspace, Machine, catch_refusal,
};
use quorate_timeline::Event;
use quorate_types::{KeyRange, Revision};

const WRITER: u64 = 2;
const CACHE: u64 = 3;
const WRITE_EVERY_MS: u64 = 200;
const TURN_MS: u64 = 50;

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Watch {
    #[serde(deserialize_with = "few")]
    writes: Vec<Write>,
    #[serde(deserialize_with = "within::<_, 1, 1_000>")]
    retained_revisions: u64,
    disconnected: Span,
    /// Whether the cache reads all keys after `COMPACTED`. Otherwise it skips what is missing.
    reload: bool,
}

/// `put KEY VALUE` or `delete KEY`.
#[derive(Clone, Debug, Deserialize)]
#[serde(try_from = "String")]
struct Write {
    line: String,
    key: String,
    value: Option<String>,
}

impl TryFrom<String> for Write {
    type Error = String;

    fn try_from(line: String) -> Result<Self, String> {
        let (key, value) = match line.split_whitespace().collect::<Vec<_>>()[..] {
            _ if line.len() > 60 => return Err("a write is longer than 60 bytes".into()),
            ["put", key, value] => (key.into(), Some(value.into())),
            ["delete", key] => (key.into(), None),
            _ => return Err(format!("{line:?} is not \"put KEY VALUE\" or \"delete KEY\"")),
        };
        Ok(Self { line, key, value })
    }
}

#[derive(Default)]
struct Cache {
    keys: BTreeMap<String, String>,
    revision: Revision,
}

impl Watch {
    pub(super) fn run(&self) -> Vec<Event> {
        let mut scene = Recorder::default();
        let mut service = Service::new();
        let mut cache = Cache::default();
        let mut writes = self.writes.iter();
        let mut last_write = BTreeMap::new();
        let end = self.disconnected.end().max(self.writes.len() as u64 * WRITE_EVERY_MS);
        scene.step("The cache watches all keys, and applies each change to its copy.");
        for now in 0..=end + WRITE_EVERY_MS {
            scene.now = now;
            let absent = self.disconnected.covers(now);
            if self.disconnected.begins(now) {
                let text = format!("The cache loses its connection at revision {}", cache.revision);
                scene.inject("isolate", &[CACHE], self.disconnected.for_ms, &text);
            } else if self.disconnected.ends(now) {
                scene.step(format!(
                    "The cache resumes its watch after revision {}.",
                    cache.revision
                ));
            }
            if !now.is_multiple_of(TURN_MS) {
                continue;
            }
            if !absent && !self.disconnected.ends(now) {
                self.follow(&mut scene, &service.machine, &mut cache);
            }
            if now.is_multiple_of(WRITE_EVERY_MS)
                && let Some(next) = writes.next()
            {
                last_write.insert(&next.key, self.write(&mut scene, &mut service, next));
                if absent {
                    scene.first("missed", format!("The cache misses \"{}\".", next.line));
                }
            }
            show(&mut scene, &service.machine, &cache, absent);
        }
        let stored = keys(&service.machine);
        let mut broken = None;
        for (key, write) in last_write {
            let found = cache.keys.get(key);
            let right = stored.get(key);
            let op = scene.done("the cache", &format!("get {key}"), &list(found));
            if found != right {
                let found = list(found);
                let right = list(right);
                let revision = cache.revision;
                let why =
                    format!("returned {found} at revision {revision}, but Quorate has {right}");
                broken.get_or_insert(Finding::Broken(vec![op, write], why));
            }
        }
        let held =
            Finding::Held(format!("the cache equals the store at revision {}", cache.revision));
        scene.conclude("the-cache-equals-the-store", broken.unwrap_or(held))
    }

    fn write(&self, scene: &mut Recorder, service: &mut Service, next: &Write) -> u64 {
        scene.message(WRITER, QUORATE, "request", &next.line);
        let op = scene.begin("the writer", &next.line);
        let answer = service.call(scene.now, write(&next.key, next.value.clone()));
        let newest = service.machine.head().kv_revision().value();
        match answer {
            Answer::Refusal(refusal) => scene.end(op, Ended::Failed, &refusal.message),
            _ => scene.end(op, Ended::Ok, &format!("revision {newest}")),
        }
        if newest > self.retained_revisions {
            let revision = newest - self.retained_revisions;
            service.call(scene.now, Op::Compact(CompactRequest { revision, ..Default::default() }));
        }
        op
    }

    fn follow(&self, scene: &mut Recorder, machine: &Machine, cache: &mut Cache) {
        let all = ChangeFilter::new(Keyspace::User, KeyRange::prefix(b""));
        let after = ChangePosition::after(cache.revision);
        match catch_refusal(view(machine).changes(&all, after, 1 << 20)).expect(IN_MEMORY) {
            Ok(found) => {
                for change in found.changes {
                    let key = text(&change.kv.key);
                    scene.message(QUORATE, CACHE, "request_answer", &format!("{key} has changed"));
                    match change.kind {
                        ChangeKind::Put => cache.keys.insert(key, text(&change.kv.value)),
                        ChangeKind::Delete => cache.keys.remove(&key),
                    };
                }
                cache.revision = found.position.whole();
            }
            Err(refusal) => {
                let op = scene.begin("the cache", format!("watch after {}", cache.revision));
                scene.end(op, Ended::Failed, &refusal.message);
                scene.message(QUORATE, CACHE, "request_answer", "COMPACTED");
                let reaction = if self.reload {
                    *cache = Cache { keys: keys(machine), revision: machine.head().kv_revision() };
                    "replaces its copy with all current keys"
                } else {
                    cache.revision = machine.head().compact_revision_of(Keyspace::User);
                    "keeps its copy and skips to the oldest revision"
                };
                scene.step(format!(
                    "Quorate answers: \"{}\". The cache {reaction}.",
                    refusal.message
                ));
            }
        }
    }
}

fn show(scene: &mut Recorder, machine: &Machine, cache: &Cache, absent: bool) {
    let pairs = |keys: &BTreeMap<_, _>| list(keys.iter().map(|(key, to)| format!("{key}={to}")));
    let head = machine.head();
    let stored = pairs(&keys(machine));
    scene.card(
        QUORATE,
        "Quorate",
        "cluster",
        &[("keys", &stored), ("revision", &head.kv.revision)],
    );
    scene.card(WRITER, "writer", "client", &[]);
    let role = if absent { "disconnected" } else { "watching" };
    scene.card(
        CACHE,
        "cache",
        role,
        &[("keys", &pairs(&cache.keys)), ("revision", &cache.revision)],
    );
    let lines = [
        ("newest", head.kv.revision),
        ("compacted", head.kv.compact_revision),
        ("cache", cache.revision),
    ];
    scene.chart("Revisions", "revision", &lines.map(|(line, at)| (line, at.value())));
}
