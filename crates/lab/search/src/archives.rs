//! The record of an archive holds the log that the archive needs, whatever its archivers report (decision 77).

use std::collections::BTreeMap;

use crate::{
    log::Step,
    member::{Error, Member},
};
use quorate_proto::command::v1::command::Op;

/// For each archive, its last index and the start of its unfinished base, after the previous entry.
#[derive(Debug, Default)]
pub(crate) struct Archives(BTreeMap<String, (u64, u64)>);

impl Archives {
    /// Checks that no archive moves backwards, or loses the hold of a base that it has not reached.
    pub(crate) fn check(&mut self, step: &Step, member: &Member) -> Result<(), Error> {
        let before = core::mem::take(&mut self.0);
        for record in member.view().archives()? {
            let status = record.status();
            let archive = status.archive.unwrap_or_default();
            self.0.insert(archive.name, (archive.last_index, status.base_begun_index));
        }
        for (name, (last, base)) in before {
            let after = self.0.get(&name);
            let is_right = match after {
                Some(&(now, held)) => !step.restores && now >= last && now.max(held) >= base,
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
