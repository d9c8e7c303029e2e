//! The `draft` file: the draft of the unreleased feature level that has applied entries here.
//!
//! The state has that number too, but it may lag the log, and opening it changes the directory. A
//! directory at a released level has no such file.

use std::path::Path;

use crate::{Error, sealed};
use quorate_state_machine::{LEVEL_DRAFT, draft_of};

const DRAFT_FILE: &str = "draft";

/// The draft is the version of the file, which has no other field.
fn read(directory: &Path) -> Result<Option<toml::Table>, Error> {
    sealed::read(directory, DRAFT_FILE, |text, file| sealed::open(text, file, LEVEL_DRAFT.into()))
}

/// Refuses a directory of another draft. [`record_draft`] replaces a damaged file.
pub(crate) fn check(directory: &Path) -> Result<(), Error> {
    match read(directory) {
        Err(Error::UnknownVersion { file, version }) => Err(Error::Obsolete { file, version }),
        _ => Ok(()),
    }
}

/// Records durably that the state in a data directory has this feature level, if that is a draft.
///
/// # Errors
/// If the disk fails.
pub fn record_draft(directory: &Path, level: u32) -> Result<(), Error> {
    if draft_of(level) == 0 || matches!(read(directory), Ok(Some(_))) {
        return Ok(());
    }
    let text = format!(
        "# The draft of feature level {level}. Written by quorate; not to be edited.\n\
         format = {LEVEL_DRAFT}\n"
    );
    sealed::replace(directory, DRAFT_FILE, &sealed::seal(text))
}
