//! What the clients of a scripted cluster saw, and the checks of it.

use std::collections::BTreeMap;

use super::member::Reply;
use crate::recorder::{Ended, Recorder};
use quorate_sim::{
    checker::{self, Budget, black_box},
    history::{self, Answer, Call, Outcome, Versioned},
};
use quorate_timeline::Verdict;

/// The maximum number of steps of the search for a legal order.
const SEARCH_STEPS: u64 = 100_000;
const NANOS_PER_MS: u64 = 1_000_000;

/// A call without an answer.
#[derive(Debug)]
pub(super) struct Open {
    client: u64,
    pub(super) node: u64,
    pub(super) since: u64,
}

#[derive(Debug)]
pub(super) struct Clients {
    history: history::Recorder,
    open: BTreeMap<u64, Open>,
    /// The id, the time and the reply of each call that has ended, by time.
    ended: Vec<(u64, u64, Reply)>,
    /// The number of calls, which is the id of the latest.
    pub(super) calls: u64,
}

impl Clients {
    pub(super) fn new() -> Self {
        let history = history::Recorder::new("experiment");
        Self { history, open: BTreeMap::new(), ended: Vec::new(), calls: 0 }
    }

    /// The first idle client writes a value, or reads if there is none. Returns the call's id.
    pub(super) fn call(&mut self, scene: &mut Recorder, node: u64, value: Option<&str>) -> u64 {
        let idle = (1..).find(|&client| self.open.values().all(|open| open.client != client));
        let client = idle.expect("only a few are busy");
        let key = "x".to_owned();
        let (text, call) = match value {
            Some(value) => (
                format!("put x = {value} at n{node}"),
                Call::Put { key, value: value.to_owned(), require_lock: None },
            ),
            None => (format!("get x at n{node}"), Call::Get { key, stale: false }),
        };
        self.calls = scene.begin(format!("client {client}"), text);
        // Both recorders count from 1. An unknown call never ends, so each has its own client here.
        self.history.call(scene.now * NANOS_PER_MS, self.calls, Some(node), call);
        self.open.insert(self.calls, Open { client, node, since: scene.now });
        self.calls
    }

    /// Ends a call, unless its client has given up.
    pub(super) fn reply(&mut self, scene: &mut Recorder, id: u64, reply: Reply) {
        if self.open.remove(&id).is_none() {
            return;
        }
        let (kind, text, outcome) = match reply {
            Reply::Written => (Ended::Ok, "done", Outcome::Ok(Answer::Done { revision: None })),
            Reply::Read(ref read) => {
                let value = read.clone().map(|value| Versioned { value, mod_revision: None });
                let answer = Answer::Got { value, revision: None };
                (Ended::Ok, read.as_deref().unwrap_or("nothing"), Outcome::Ok(answer))
            }
            Reply::Refused(why) => {
                (Ended::Failed, why, Outcome::Refused { reason: why.to_owned(), actual: None })
            }
            Reply::Unknown(why) => {
                (Ended::Unknown, why, Outcome::Unknown { reason: why.to_owned() })
            }
        };
        scene.end(id, kind, text);
        self.history.returned(scene.now * NANOS_PER_MS, id, outcome);
        self.ended.push((id, scene.now, reply));
    }

    /// Ends the selected calls with an unknown outcome.
    pub(super) fn give_up(
        &mut self,
        scene: &mut Recorder,
        why: &'static str,
        selected: impl Fn(&Open) -> bool,
    ) {
        while let Some((&id, _)) = self.open.iter().find(|(_, open)| selected(open)) {
            self.reply(scene, id, Reply::Unknown(why));
        }
    }

    /// The reply to the latest call.
    pub(super) fn latest(&self) -> Option<&Reply> {
        self.ended.iter().rfind(|(id, ..)| *id == self.calls).map(|(.., reply)| reply)
    }

    /// The id of each successful write, and the time of its acknowledgement.
    pub(super) fn written(&self) -> impl DoubleEndedIterator<Item = (u64, u64)> {
        let written = self.ended.iter().filter(|(.., reply)| matches!(reply, Reply::Written));
        written.map(|&(id, at, _)| (id, at))
    }

    /// The verdict of the checker behind `quorate check`.
    pub(super) fn linearizable(&self, scene: &Recorder) -> Verdict {
        let report = black_box(self.history.history(), &mut Budget::steps(SEARCH_STEPS));
        let mut verdict = Verdict { rule: "linearizable".to_owned(), ..Verdict::default() };
        if let Some(id) = report.findings.first().and_then(|finding| finding.op) {
            let op = scene.op(id);
            verdict.held = Some(false);
            verdict.ops.push(id);
            verdict.text =
                format!("No order of the operations explains operation {id} ({}).", op.text);
            if let Some((write, _)) = self.written().rfind(|&(_, at)| at as f64 <= op.since) {
                let text = &scene.op(write).text;
                verdict.ops.push(write);
                verdict.text += &format!(" Operation {write} ({text}) had ended before it began.");
            }
        } else if !self.ended.iter().any(|(.., reply)| matches!(reply, Reply::Read(_))) {
            verdict.text = "No read was answered, so there is nothing to check.".to_owned();
        } else if report.verdict == checker::Verdict::Legal {
            verdict.held = Some(true);
            verdict.text = format!(
                "{} of {} operations succeeded, and one order explains all their answers.",
                report.counts.ok, self.calls
            );
        } else {
            verdict.text = "The search for an order of the operations took too long.".to_owned();
        }
        verdict
    }

    /// Whether no call failed more than `limit` milliseconds after the last successful write.
    pub(super) fn available(&self, scene: &Recorder, limit: u64) -> Verdict {
        let rule = "available".to_owned();
        let mut last = 0;
        for &(id, at, ref reply) in &self.ended {
            match reply {
                Reply::Written => last = at,
                Reply::Refused(_) | Reply::Unknown(_) if at - last > limit => {
                    let text = format!(
                        "At operation {id} ({}), no write had succeeded for {} ms; the limit is {limit} ms.",
                        scene.op(id).text,
                        at - last
                    );
                    return Verdict { rule, held: Some(false), text, ops: vec![id] };
                }
                _ => {}
            }
        }
        let times: Vec<u64> = self.written().map(|(_, at)| at).chain([scene.now]).collect();
        let longest = times.windows(2).map(|pair| pair[1] - pair[0]).max();
        let text = format!(
            "{} writes succeeded, with gaps of up to {} ms; the limit is {limit} ms.",
            times.len() - 1,
            longest.unwrap_or(scene.now)
        );
        // A long gap without a failed call proves nothing either way.
        let held = longest.is_some_and(|gap| gap <= limit).then_some(true);
        Verdict { rule, held, text, ops: Vec::new() }
    }
}
