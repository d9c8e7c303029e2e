//! Follows erasures, and names the bytes that no state and no disk may have when one is done.
//!
//! Each payload and each personal stream's name is a unique secret. A command that has a secret puts it
//! into the log again, so a secret counts only if no entry after the erasure's own has it.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{
    step::{READABLE, Step},
    streams::Streams,
};
use crate::invariants::Broken;
use quorate_proto::{
    cluster::v1::MemberState,
    command::v1::{command::Op, outcome::Result as Done},
    event::v1::ErasureState,
};
use quorate_raft::{Entry, Payload};
use quorate_state_machine::catch_refusal;
use quorate_store::Reader;
use quorate_types::LogIndex;

const MARKER: &str = "secret-";
const DIGITS: usize = 6;
/// How many of the payloads that a stream has lost last are searched for; a search reads whole disks.
const PAYLOADS_MAX: usize = 2;

/// A text that no other number has.
pub(crate) fn secret(number: u64) -> String {
    format!("{MARKER}{number:0DIGITS$}")
}

fn secrets_in(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    let parts = bytes.windows(MARKER.len() + DIGITS);
    parts.filter(|part| part[0] == b's' && part.starts_with(MARKER.as_bytes()))
}

/// An erasure that is done.
#[derive(Debug)]
pub(crate) struct Erased {
    pub(crate) id: u64,
    pub(crate) members: Vec<u64>,
    pub(crate) secrets: Vec<Bytes>,
}

/// The erasures according to the log.
#[derive(Debug, Default)]
pub(crate) struct Erasures {
    running: BTreeMap<u64, Running>,
    /// The last entry with each secret that any node has appended, committed or not.
    mentions: BTreeMap<Vec<u8>, LogIndex>,
    /// The erasures whose disks are still to be searched.
    pub(crate) done: Vec<Erased>,
}

#[derive(Debug)]
struct Running {
    start: LogIndex,
    /// The stream, until its name is erased.
    name: Option<String>,
    secrets: Vec<Bytes>,
    /// The members that it waits for; `None` while rows are removed.
    waiting: Option<Vec<u64>>,
}

impl Erasures {
    /// Records an entry that a node writes to its log.
    pub(crate) fn appended(&mut self, entry: &Entry) {
        let Payload::Command(bytes) = &entry.payload else { return };
        for secret in secrets_in(bytes) {
            let last = self.mentions.entry(secret.to_vec()).or_default();
            *last = entry.index.max(*last);
        }
    }

    /// An erasure that has more to wait for than members whose disks are lost.
    pub(crate) fn unfinished(&self, is_lost: &dyn Fn(u64) -> bool) -> Option<String> {
        let is_excused = |ids: &Vec<u64>| !ids.is_empty() && ids.iter().all(|id| is_lost(*id));
        let left = self
            .running
            .iter()
            .find(|(_, running)| !running.waiting.as_ref().is_some_and(is_excused));
        left.map(|(id, running)| format!("erasure {id} is not done: {running:?}"))
    }

    /// Follows the erasures that ran before this entry. Returns the names that it has erased.
    pub(super) fn advance(
        &mut self,
        step: &mut Step<'_>,
        streams: &Streams,
        rows: &dyn Reader,
    ) -> Result<Vec<String>, Broken> {
        let mut names = Vec::new();
        let started = match step.call {
            Some((_, Done::EraseStream(done))) => done.erasure.as_ref().map(|new| new.erasure_id),
            _ => None,
        };
        for (id, mut running) in core::mem::take(&mut self.running) {
            let erasure = catch_refusal(step.view.erasure(id)).expect(READABLE).unwrap_or_default();
            let state = erasure.state();
            if state != ErasureState::Removing {
                names.extend(running.name.take());
                running.waiting = Some(erasure.waiting_node_ids);
            } else if started == Some(id) {
                // A timer of this entry has ended the removal, and its command repeats it with the same id.
                names.extend(running.name.take());
            }
            if state != ErasureState::Done {
                self.running.insert(id, running);
                continue;
            }
            // A secret may remain if a later entry has it, or if it was stored more than once.
            running.secrets.retain(|secret| {
                self.mentions.get(&secret[..]).is_some_and(|last| *last <= running.start)
                    && streams.copies.get(secret).is_none_or(|copies| *copies == 1)
            });
            for row in rows.scan(&[], None) {
                let (key, value) = row.expect(READABLE);
                let is_erased =
                    |found: &[u8]| running.secrets.iter().any(|secret| secret[..] == *found);
                let has_one = secrets_in(&key).chain(secrets_in(&value)).any(is_erased);
                step.require(!has_one, "erased-from-state", || {
                    format!("erasure {id} of {:?} has left {key:?}: {value:?}", running.secrets)
                })?;
            }
            let names =
                running.secrets.iter().filter(|secret| !streams.copies.contains_key(*secret));
            let names = names.count();
            step.counts.add_events("names erased", names as u64);
            step.counts.add_events("payloads erased", (running.secrets.len() - names) as u64);
            let roster = step.view.roster().expect(READABLE);
            let members = roster.members().filter(|member| member.state() != MemberState::Reserved);
            let members = members.map(|member| member.node_id).collect();
            self.done.push(Erased { id, members, secrets: running.secrets });
        }
        Ok(names)
    }

    /// Follows the start of an erasure. The streams have been compared with the state.
    pub(super) fn follow(&mut self, step: &Step<'_>, streams: &mut Streams) -> Result<(), Broken> {
        let Some((Op::EraseStream(request), Done::EraseStream(done))) = step.call else {
            return Ok(());
        };
        let erasure = done.erasure.clone().unwrap_or_default();
        let stream = streams.touch(&request.stream);
        step.require(erasure.erases_name != stream.exists, "erased-from-state", || {
            "exactly the name of a deleted stream is erased".to_owned()
        })?;
        let mut secrets = Vec::from_iter(stream.lost.drain(..).rev().take(PAYLOADS_MAX));
        let name = erasure.erases_name.then(|| request.stream.clone());
        if let Some(name) = &name {
            stream.is_name_erased = true;
            stream.compacts = false;
            secrets.extend(secrets_in(name.as_bytes()).map(Bytes::copy_from_slice));
        }
        let running = Running { start: step.applied.head.index, name, secrets, waiting: None };
        self.running.insert(erasure.erasure_id, running);
        Ok(())
    }
}
