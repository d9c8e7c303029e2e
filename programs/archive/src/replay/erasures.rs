//! Finds the erasures and redactions after a moment, which a restore of that moment undoes.
//!
//! A scan of the later entries finds the requests. Only if there are any, or gaps, does the replay
//! continue: to leave out those that were refused, and to read those of a gap from the next base.

use std::path::Path;

use prost::Message as _;
use serde_json::{Value, json};

use super::{
    describe::Ending,
    fault::{Fault, say},
    point::Point,
    state::{Replay, scratch},
};
use crate::{
    archive::{Archive, Base, Moment},
    units::show_time,
};
use quorate_proto::{
    cluster::v1::log_entry::Payload,
    command::v1::{Command, command::Op},
};
use quorate_state_machine::{View, catch_refusal};
use quorate_types::LogTime;

/// What the archive has after a moment.
#[derive(Default)]
pub(super) struct Later {
    /// The erasures and redactions, in order.
    pub(super) erasures: Vec<Value>,
    /// Whether some entries after the moment are unknown.
    pub(super) is_incomplete: bool,
    /// The last entry that is not after `until`, if wrong clocks have put it behind a later time.
    pub(super) out_of_order: Option<u64>,
}

impl Later {
    /// Searches the archive after a state that was replayed through `until`. The state is in `directory`.
    pub(super) async fn find(
        archive: &Archive,
        bases: &[Base],
        mut replay: Replay,
        until: Point,
        directory: &Path,
    ) -> Result<Self, Fault> {
        let mut later = Self::default();
        let (requests, last) = later.scan(archive, bases, &replay, until).await?;
        replay.rewind(archive);
        // The replay stops at each request, and finally, without a request, after the last gap.
        for (at, op) in requests.into_iter().map(|(at, op)| (at, Some(op))).chain([(last, None)]) {
            // The replay must pass each gap, but nothing after the last one.
            while let Err(fault) = later.confirm(&mut replay, at, op.as_ref()).await {
                if !fault.ends_log() {
                    return Err(fault);
                }
                let passed = replay.at().index;
                let next =
                    bases.iter().find(|base| (passed + 1..=at.index).contains(&base.at.index));
                let loaded = match next {
                    Some(base) => Replay::load(archive, base, scratch(directory)?).await,
                    None => Err(fault),
                };
                let Ok(next) = loaded else {
                    // An erasure too many is better than one too few.
                    later.erasures.extend(op.as_ref().and_then(|op| erasure_of(at, op)));
                    later.is_incomplete = true;
                    break;
                };
                later.add_started(&replay.view(), &next.view())?;
                replay = next;
            }
        }
        Ok(later)
    }

    /// The requests after a state, and the base that ends the last gap or else the state itself.
    async fn scan(
        &mut self,
        archive: &Archive,
        bases: &[Base],
        replay: &Replay,
        until: Point,
    ) -> Result<(Vec<(Moment, Op)>, Moment), Fault> {
        let mut requests = Vec::new();
        let mut last_base = replay.at();
        let mut offset_ms = replay.head().time_offset.as_millis() as u64;
        let mut passed = last_base.index;
        let mut log = archive.log(last_base.index + 1);
        loop {
            let entries = match log.next().await.map_err(Fault::from) {
                Ok(Some(batch)) => batch.entries,
                Err(fault) if !fault.ends_log() => return Err(fault),
                ended => {
                    if let Err(fault) = ended {
                        say(format_args!("warning: after the restored moment: {fault}"));
                        self.is_incomplete = true;
                    }
                    let Some(base) = bases.iter().find(|base| base.at.index > passed) else {
                        return Ok((requests, last_base));
                    };
                    last_base = base.at;
                    passed = base.at.index;
                    self.is_incomplete = true;
                    log = archive.log(passed + 1);
                    continue;
                }
            };
            for entry in entries {
                passed = entry.index;
                let Some(Payload::Command(data)) = entry.payload else { continue };
                let op = Command::decode(data).unwrap_or_default().op;
                if let Some(Op::SetTimeOffset(repair)) = &op {
                    offset_ms = repair.offset_ms;
                }
                let at = Moment { index: passed, time_ms: entry.time_ms.saturating_sub(offset_ms) };
                if !until.is_before(at) {
                    self.out_of_order = Some(passed);
                }
                requests.extend(op.filter(|op| erasure_of(at, op).is_some()).map(|op| (at, op)));
            }
            tokio::task::yield_now().await;
        }
    }

    /// Replays through a moment, and lists its request unless that was refused.
    async fn confirm(
        &mut self,
        replay: &mut Replay,
        at: Moment,
        op: Option<&Op>,
    ) -> Result<(), Fault> {
        let Some(op) = op else { return replay.reach(at.index).await };
        replay.reach(at.index - 1).await?;
        let entry = replay.describe_next(Point::Index(at.index)).await?;
        if !entry.is_some_and(|entry| matches!(entry.ending, Ending::Refused(_))) {
            self.erasures.extend(erasure_of(at, op));
        }
        Ok(())
    }

    /// Lists the erasures that began between two states. Those keep only the hashes of names.
    fn add_started(&mut self, before: &View, after: &View) -> Result<(), Fault> {
        for id in before.newest_erasure()? + 1..=after.newest_erasure()? {
            let Ok(erasure) = catch_refusal(after.erasure(id))? else { continue };
            let time = erasure.start_time.map(|time| LogTime::from_timestamp(time).as_millis());
            let time = time.map(show_time);
            let stream = erasure.stream_hash;
            self.erasures.push(json!({ "time": time, "command": "EraseStream", "stream": stream }));
        }
        Ok(())
    }
}

fn erasure_of(at: Moment, op: &Op) -> Option<Value> {
    let (command, stream, version) = match op {
        Op::EraseStream(erase) => ("EraseStream", &erase.stream, None),
        Op::RedactEvent(redact) => ("RedactEvent", &redact.stream, Some(redact.version)),
        _ => return None,
    };
    let index = at.index;
    let time = show_time(at.time_ms);
    Some(json!({
        "index": index, "time": time, "command": command, "stream": stream, "version": version,
    }))
}
