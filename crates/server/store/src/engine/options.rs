//! The sizes that the engine works with, and the owner that it names in its file.

use super::budget::{Budget, PROCESS};
use quorate_types::Incarnation;

/// The sizes of an [`Engine`](super::Engine). They are not part of the format: any options open any
/// file.
#[derive(Clone, Copy, Debug)]
pub struct EngineOptions {
    /// A block ends after this many bytes.
    pub(super) block: usize,
    /// A segment ends after this many bytes before compression; below 8 MiB.
    /// The work of merges is counted in them.
    pub(super) segment: usize,
    /// The minimum size of the cache of summaries, in bytes.
    pub(super) cache: u64,
    /// A commit that finds more bytes in the write buffer persists them itself. The node persists
    /// well before that; this bounds the memory if the disk is too slow.
    pub(super) buffer: usize,
    /// The mean number of segments in a part of the manifest.
    pub(super) part: u64,
    pub(super) budget: &'static Budget,
    pub(super) owner: Incarnation,
}

impl Default for EngineOptions {
    fn default() -> Self {
        Self {
            block: 4 << 10,
            segment: 512 << 10,
            cache: 4 << 20,
            buffer: 32 << 20,
            part: 64,
            budget: &PROCESS,
            owner: Incarnation::NONE,
        }
    }
}

impl EngineOptions {
    /// Sizes with which a few kilobytes already have many segments, runs and unfinished merges. For
    /// tests and the simulator.
    #[must_use]
    pub fn tiny() -> Self {
        Self { block: 128, segment: 1 << 10, cache: 8 << 10, part: 8, ..Self::default() }
    }

    /// The same options for the file of a member. An engine that opens a file makes this its owner, so
    /// check the [present one](super::owner_of) first.
    #[must_use]
    pub const fn owned_by(self, owner: Incarnation) -> Self {
        Self { owner, ..self }
    }

    /// A compressed block of several rows has at most this many bytes when it is decoded.
    pub(super) const fn decoded_block(&self) -> usize {
        16 * self.block
    }

    /// A segment of fewer bytes is cached whole, and joined with new neighbours.
    pub(super) const fn small(&self) -> usize {
        self.segment / 8
    }
}
