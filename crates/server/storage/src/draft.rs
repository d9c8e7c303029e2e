//! The `draft` file: the draft of the highest feature level that has applied entries here.
//!
//! The state has that number too, but it may lag the log, and opening it changes the directory.
//! Drafts are numbered across levels, so the file names no level.

use std::path::Path;

use crate::{Error, sealed};
use quorate_state_machine::{FEATURE_LEVEL, FIRST_LEVEL, draft_of};

const DRAFT_FILE: &str = "draft";

/// The draft is the version of the file, which has no other field. `None` if it is absent or damaged.
fn read(directory: &Path) -> Option<u64> {
    // No file has the version 0, so an intact one reports its own.
    let open = |text: &str, file: &str| sealed::open::<toml::Table>(text, file, 0);
    match sealed::read(directory, DRAFT_FILE, open) {
        Err(Error::UnknownVersion { version, .. }) => Some(version),
        _ => None,
    }
}

/// Refuses a draft that no level of this program has. [`record_draft`] replaces a damaged file.
pub(crate) fn check(directory: &Path) -> Result<(), Error> {
    let Some(version) = read(directory) else { return Ok(()) };
    let file = directory.join(DRAFT_FILE).display().to_string();
    if (FIRST_LEVEL..=FEATURE_LEVEL).any(|level| u64::from(draft_of(level)) == version) {
        Ok(())
    } else if version > u64::from(draft_of(FEATURE_LEVEL)) {
        Err(Error::UnknownVersion { file, version })
    } else {
        Err(Error::Obsolete { file, version })
    }
}

/// Records durably that the state in a data directory has reached this feature level.
///
/// # Errors
/// If the disk fails.
pub fn record_draft(directory: &Path, level: u32) -> Result<(), Error> {
    let draft = u64::from(draft_of(level));
    if draft == 0 || read(directory) >= Some(draft) {
        return Ok(());
    }
    let text = format!(
        "# The draft of feature level {level}. Written by quorate; not to be edited.\n\
         format = {draft}\n"
    );
    sealed::replace(directory, DRAFT_FILE, &sealed::seal(text))
}
