//! Whether a snapshot fits on the receiver's disk. It reads no clock and no disk.
//!
//! The size of a snapshot is unknown until it was made, so each chunk is checked. After a refusal
//! the sender measures the size once, and further offers are refused at their head.

use quorate_types::{Duration, Instant};

/// The space that the log and the reserves of a new member take before its snapshot, in bytes.
const NEW_MEMBER_BYTES: u64 = 64 << 20;

/// The disk space that a snapshot takes until it is installed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Installation {
    /// The snapshot's file, and its rows beside the rows that they replace.
    OverState,
    /// The snapshot's file and its rows, on a member without a state.
    BesideFile,
    /// Only the snapshot's rows, because the file is freed while it is loaded.
    InPlaceOfFile,
}

impl Installation {
    /// The installation on a member without a state. It depends on whether the file system can free
    /// a part of a file.
    pub(crate) const fn of_new_member(releases_blocks: bool) -> Self {
        if releases_blocks { Self::InPlaceOfFile } else { Self::BesideFile }
    }

    /// The bytes of disk space for 8 bytes of a snapshot. Stored rows take up to an eighth more.
    const fn eighths(self) -> u64 {
        match self {
            Self::OverState => 24,
            Self::BesideFile => 17,
            Self::InPlaceOfFile => 9,
        }
    }

    /// The largest snapshot that fits on an empty disk of `disk` bytes, of which `reserve` stay free.
    pub(crate) const fn largest(self, disk: u64, reserve: u64) -> u64 {
        disk.saturating_sub(reserve).saturating_sub(NEW_MEMBER_BYTES) / self.eighths() * 8
    }
}

/// How long a size is used for further offers. Measuring it reads the whole state.
const SIZE_TTL: Duration = Duration::from_secs(300);

/// A node waits for space if it refused an offer within this time.
const REFUSAL_TTL: Duration = Duration::from_secs(30);

/// A snapshot does not fit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the snapshot needs at least {needed} bytes of free disk space, and {free} are free")]
pub struct NoSpace {
    /// The free space without the snapshot's chunks, in bytes.
    pub free: u64,
    /// The required free space including `--min-free-disk`, in bytes.
    pub needed: u64,
    /// Whether the size is unknown, so that more may be needed.
    pub wants_size: bool,
}

/// What is known of the size of a snapshot, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotSize {
    /// The chunks on this disk.
    pub stored: u64,
    /// All chunks; 0 if unknown.
    pub total: u64,
}

/// The last snapshot that did not fit.
#[derive(Debug, Default)]
pub(crate) struct SnapshotSpace {
    /// The snapshot's size, and when that value expires.
    size: Option<(SnapshotSize, Instant)>,
    /// The space that the snapshot needed, and when that value expires.
    needed: Option<(u64, Instant)>,
}

impl SnapshotSpace {
    /// Checks that `reserve` bytes stay free after the installation; 0 disables the check.
    pub(crate) fn admit(
        &mut self,
        now: Instant,
        size: SnapshotSize,
        installation: Installation,
        free: u64,
        reserve: u64,
    ) -> Result<(), NoSpace> {
        let free = free.saturating_add(size.stored);
        let earlier =
            self.size.filter(|(_, until)| size == SnapshotSize::default() && now < *until);
        let (size, until) = earlier.unwrap_or((size, now.after(SIZE_TTL)));
        let bytes = size.total.max(size.stored);
        let needed = (bytes.saturating_mul(installation.eighths()) / 8).saturating_add(reserve);
        if reserve == 0 || free >= needed {
            *self = Self::default();
            return Ok(());
        }
        self.size = Some((size, until));
        self.needed = Some((needed, now.after(REFUSAL_TTL)));
        Err(NoSpace { free, needed, wants_size: size.total == 0 })
    }

    /// The free space that the node waits for, in bytes; 0 if it does not wait.
    pub(crate) fn needed(&self, now: Instant) -> u64 {
        self.needed.filter(|(_, until)| now < *until).map_or(0, |(needed, _)| needed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_is_refused_before_it_uses_the_reserve_and_then_at_its_head() {
        let mut space = SnapshotSpace::default();
        let mut admit = |seconds, stored, total, free| {
            let now = Instant::ZERO.after(Duration::from_secs(seconds));
            let size = SnapshotSize { stored, total };
            let refusal = space.admit(now, size, Installation::OverState, free, 100).err();
            assert_eq!(space.needed(now), refusal.map_or(0, |refusal| refusal.needed));
            refusal.map(|refusal| (refusal.needed, refusal.wants_size))
        };
        assert_eq!(admit(0, 100, 0, 300), None);
        assert_eq!(admit(0, 101, 0, 299), Some((403, true)));
        assert_eq!(admit(1, 0, 0, 400), Some((403, true)), "a new offer names no size");
        assert_eq!(admit(2, 0, 500, 400), Some((1_600, false)));
        assert_eq!(admit(300, 0, 0, 1_599), Some((1_600, false)));
        assert_eq!(admit(302, 0, 0, 400), None, "the state may have shrunk");
        assert_eq!(admit(303, 0, 500, 1_600), None);
    }

    #[test]
    fn a_new_member_admits_the_documented_share_of_its_disk() {
        const MIB: u64 = 1 << 20;
        for (releases_blocks, disk, reserve, percent) in
            [(true, 400, 256, 45), (true, 1_024, 256, 80), (false, 2_048, 256, 45)]
        {
            let (disk, reserve) = (disk * MIB, reserve * MIB);
            let installation = Installation::of_new_member(releases_blocks);
            let total = installation.largest(disk, reserve);
            assert!(total >= (disk - reserve) * percent / 100, "{total} of {disk}");
            let size = SnapshotSize { stored: 0, total };
            let free = disk - NEW_MEMBER_BYTES;
            assert_eq!(
                SnapshotSpace::default().admit(Instant::ZERO, size, installation, free, reserve),
                Ok(())
            );
        }
    }
}
