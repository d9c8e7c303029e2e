//! Unreadable sectors, for tests and the simulator: a read that meets a certain content fails with `EIO`.
//!
//! So a test needs neither root nor a special file system. As on a real disk, the sector stays
//! unreadable across restarts and renames, until it is written again or its blocks are released.
//! Files on a disk behave so only in a build for tests.

use std::io;

/// The content of an unreadable sector. A test writes it at a multiple of its length.
pub const UNREADABLE_SECTOR: [u8; SECTOR] = {
    let mut sector = [0; SECTOR];
    let mut at = 0;
    while at < SECTOR {
        sector[at] = MARK[at % MARK.len()];
        at += 1;
    }
    sector
};

/// The unit that a disk writes completely or not at all, in bytes.
pub(super) const SECTOR: usize = 512;
const MARK: [u8; 16] = *b"\xfe\x01UNREADABLE\x9d\xc3\x07\xff";

/// Fails if the bytes that were read at this offset have a part of such a sector.
pub(super) fn check(bytes: &[u8], offset: u64) -> io::Result<()> {
    let unaligned = (offset.next_multiple_of(MARK.len() as u64) - offset) as usize;
    let (marks, _) = bytes.get(unaligned..).unwrap_or_default().as_chunks();
    let mut samples = marks.iter().step_by(SECTOR / MARK.len()).chain(marks.last());
    if samples.any(|sample| *sample == MARK) { Err(rustix::io::Errno::IO.into()) } else { Ok(()) }
}
