//! Checks whose log a directory has. It reads only the headers of the segments, and never writes.

use std::io;

use crate::{
    Error,
    wal::{
        format::{HeaderRead, SECTOR, SegmentHeader},
        recover::sequences,
        segment::segment_name,
    },
};
use quorate_store::files::Files;
use quorate_types::Incarnation;

/// Refuses a log with a segment of another owner, one that has `begun` and is absent, and one whose
/// owner is unknown because a read fails. Damaged headers are left to the recovery.
pub(crate) fn check_log_owner(
    files: &dyn Files,
    owner: Incarnation,
    begun: bool,
) -> Result<(), Error> {
    let names = match files.list() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        listed => listed.map_err(|error| Error::io("read", files.path_of(""), error))?,
    };
    let sequences = sequences(&names);
    if begun && sequences.is_empty() {
        return Err(Error::Missing { what: format!("the log in {}", files.path_of("")) });
    }
    let mut is_confirmed = false;
    let mut failure = None;
    for sequence in sequences {
        let file = files.path_of(&segment_name(sequence));
        match owner_of(files, sequence) {
            Ok(Some(found)) if found != owner => return Err(Error::Foreign { file, found, owner }),
            Ok(Some(_)) => is_confirmed = true,
            Ok(None) => {}
            Err(error) => failure = Some(Error::io("read", file, error)),
        }
    }
    match failure {
        Some(error) if !is_confirmed => Err(error),
        _ => Ok(()),
    }
}

/// The owner in a segment's header; `None` if it has no valid one.
fn owner_of(files: &dyn Files, sequence: u64) -> io::Result<Option<Incarnation>> {
    let mut sector = [0; SECTOR as usize];
    let read = files.open(&segment_name(sequence)).and_then(|file| file.read_at(&mut sector, 0));
    match read {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        // A running node has just freed the segment.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read?,
    }
    Ok(match SegmentHeader::decode(&sector) {
        // A recycled file has its old header until the new one is written.
        HeaderRead::Header(header) if header.id.sequence == sequence => Some(header.owner),
        HeaderRead::Header(_) | HeaderRead::UnknownVersion(_) | HeaderRead::Invalid => None,
    })
}
