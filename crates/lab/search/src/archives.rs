//! The record of an archive holds the log that the archive needs, whatever its archivers report (decision 77).

use std::collections::BTreeMap;

use crate::{
    log::Step,
    member::{Error, Member},
};
use quorate_proto::command::v1::command::Op;

#[derive(Debug)]
struct Progress {
    last_index: u64,
    /// The index at which the unfinished base began.
    base_begun_index: u64,
}

/// The progress of each archive after the previous entry.
#[derive(Debug, Default)]
pub(crate) struct Archives(BTreeMap<String, Progress>);

impl Archives {
    /// Checks that no archive moves backwards, or loses the hold of a base that it has not reached.
    pub(crate) fn check(&mut self, step: &Step, member: &Member) -> Result<(), Error> {
        let before = core::mem::take(&mut self.0);
        for record in member.view().archives()? {
            let status = record.status();
            let archive = status.archive.unwrap_or_default();
            let progress = Progress {
                last_index: archive.last_index,
                base_begun_index: status.base_begun_index,
            };
            self.0.insert(archive.name, progress);
        }
        for (name, Progress { last_index: last, base_begun_index: base }) in before {
            let after = self.0.get(&name).map(|now| (now.last_index, now.base_begun_index));
            // A restore must remove every archive. Otherwise only `ForgetArchive` removes one.
            let is_right = match after {
                Some((now, held)) => !step.restores && now >= last && now.max(held) >= base,
                None if step.restores => true,
                None => {
                    matches!(step.decode_command().op, Some(Op::ForgetArchive(forget)) if forget.name == name)
                }
            };
            if !is_right {
                return Err(format!("{name:?} had {:?}, and has {after:?}", (last, base)).into());
            }
        }
        Ok(())
    }
}
