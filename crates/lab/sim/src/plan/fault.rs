//! The faults of a simulation.

use serde::{Deserialize, Serialize};

/// A single failure of a disk, after a number of successful operations of the same kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DiskFault {
    /// A write fails halfway with an I/O error.
    Write,
    /// A sync fails.
    Sync,
    /// A sync of the directory fails.
    SyncDirectory,
    /// The disk is full.
    Full,
}

/// A file of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DataFile {
    /// The segment of the log that is written to.
    NewestSegment,
    /// A full segment.
    OlderSegment,
    /// A segment that waits to be recycled.
    Spare,
    /// The rows of the state.
    State,
}

/// What happens to a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Damage {
    /// The file is deleted.
    Deleted,
    /// The file is cut to 0 bytes.
    Emptied,
    /// The file is cut within its data.
    Truncated,
    /// A block of 4 KiB is zeroed.
    Zeroed,
    /// A bit is flipped.
    Flipped,
    /// The file is replaced by a copy from up to three seconds before.
    OlderCopy,
}

/// What a start finds if a disk is mounted late or in the wrong place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mounted {
    /// An empty directory instead of the log.
    NoLog,
    /// The log of another member.
    OtherLog,
    /// The state of another member.
    OtherState,
}

/// How a place in the file of the state goes bad.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Rot {
    /// A bit flips, which the engine can correct if no member has the rows.
    Bit,
    /// All bits of a byte flip.
    Byte,
    /// Reads of a sector fail.
    Sector,
}

impl DataFile {
    /// All of them.
    pub const ALL: [Self; 4] = [Self::NewestSegment, Self::OlderSegment, Self::Spare, Self::State];
}

impl Damage {
    /// All of them.
    pub const ALL: [Self; 6] = [
        Self::Deleted,
        Self::Emptied,
        Self::Truncated,
        Self::Zeroed,
        Self::Flipped,
        Self::OlderCopy,
    ];
}

/// Instead of a node's number: the leader at the time of the fault.
pub const LEADER: u64 = 0;

/// A fault. Nodes are numbered from 1, and 0 is [`LEADER`]. Faults with a duration end by
/// themselves, at the latest when all faults stop.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "fault", rename_all = "snake_case")]
pub enum Fault {
    /// Power loss: unsynced data is kept, lost or torn.
    Crash {
        /// The node.
        node: u64,
        /// When it starts again.
        for_ms: u64,
    },
    /// The process is killed; its written data is kept.
    Kill {
        /// The node.
        node: u64,
        /// When it starts again.
        for_ms: u64,
    },
    /// The process is killed and started with a wrong list of members (`--initial-cluster`).
    Mislead {
        /// The other nodes in the list; this must not create a separate cluster.
        node: u64,
        /// The other members in its list; no node founds a cluster alone.
        others: Vec<u64>,
        /// When it starts again with the correct list.
        for_ms: u64,
    },
    /// The process is killed, and its next start finds wrong files.
    Mount {
        /// The node.
        node: u64,
        /// What it finds.
        finds: Mounted,
        /// When it starts again with its own files.
        for_ms: u64,
    },
    /// The process is paused.
    Pause {
        /// The node.
        node: u64,
        /// For how long.
        for_ms: u64,
    },
    /// Power loss with the loss of all data on the disk; the node starts again with an empty one.
    Wipe {
        /// The node.
        node: u64,
        /// When it starts again.
        for_ms: u64,
    },
    /// The process is killed, and a bit in the durable part of its log is flipped.
    BitFlip {
        /// The node.
        node: u64,
        /// When it starts again.
        for_ms: u64,
    },
    /// The process is killed, and one of its files is damaged. Skipped once a disk is lost.
    Damage {
        /// The node.
        node: u64,
        /// The file.
        file: DataFile,
        /// What happens to it.
        how: Damage,
        /// When it starts again.
        for_ms: u64,
    },
    /// Places in the file of the state go bad, whether the node runs or not. Any number of nodes may
    /// have this fault.
    Rot {
        /// The node.
        node: u64,
        /// What happens to each place.
        how: Rot,
        /// The number of places.
        places: u8,
    },
    /// The node raises its alarm, as after a read that met a wrong checksum, also after each restart.
    Alarm {
        /// The node.
        node: u64,
    },
    /// The disk fails, and the process ends.
    Disk {
        /// The node.
        node: u64,
        /// The kind of failure.
        kind: DiskFault,
        /// The number of successful operations before it.
        after: u64,
        /// When the process starts again with a working disk.
        for_ms: u64,
    },
    /// The disk stalls: writes do not complete.
    Stall {
        /// The node.
        node: u64,
        /// For how long.
        for_ms: u64,
    },
    /// Each sync of the log takes long.
    SlowSync {
        /// The node.
        node: u64,
        /// The duration of a sync.
        sync_ms: u32,
        /// For how long.
        for_ms: u64,
    },
    /// The state machine stalls.
    SlowApply {
        /// The node.
        node: u64,
        /// For how long.
        for_ms: u64,
    },
    /// The node's program panics in one of the next entries, also after a restart. Nodes that have
    /// this fault at the same time fail at the same entry.
    Panic {
        /// The node.
        node: u64,
        /// When it is restarted with a corrected program.
        for_ms: u64,
    },
    /// The node detects too little free disk space.
    Short {
        /// The node.
        node: u64,
        /// For how long.
        for_ms: u64,
    },
    /// These nodes and the others cannot reach each other.
    Partition {
        /// One side.
        side: Vec<u64>,
        /// For how long.
        for_ms: u64,
        /// Whether connections stop delivering data instead of closing.
        silent: bool,
    },
    /// Messages from one node to another are lost; the other direction works.
    OneWay {
        /// The sender.
        from: u64,
        /// The receiver.
        to: u64,
        /// For how long.
        for_ms: u64,
    },
    /// The connection between two nodes closes and is opened again.
    Break {
        /// One.
        a: u64,
        /// The other.
        b: u64,
    },
    /// Messages are lost.
    Loss {
        /// The percentage of messages.
        percent: u64,
        /// For how long.
        for_ms: u64,
    },
    /// Messages are duplicated.
    Duplicate {
        /// The percentage of messages.
        percent: u64,
        /// For how long.
        for_ms: u64,
    },
    /// Messages are reordered.
    Reorder {
        /// The percentage of messages.
        percent: u64,
        /// For how long.
        for_ms: u64,
    },
    /// Messages get a random additional delay.
    Delay {
        /// The maximum delay in milliseconds.
        up_to_ms: u64,
        /// For how long.
        for_ms: u64,
    },
    /// A wall clock jumps.
    Jump {
        /// The node.
        node: u64,
        /// The jump in milliseconds; may be negative.
        by_ms: i64,
    },
    /// An operator requests a repair of log time.
    RepairTime {
        /// The node that gets the request.
        node: u64,
    },
    /// An operator requests a leadership transfer, at another node that forwards it.
    Transfer {
        /// The new leader.
        to: u64,
    },
}

/// A family of faults; a seed enables or disables each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultFamily {
    /// Power losses.
    Crash,
    /// Killed processes.
    Kill,
    /// Paused processes.
    Pause,
    /// Lost disks: wiped, or with a flipped bit.
    LostDisk,
    /// Failing disks.
    Disk,
    /// Stalled disks and state machines, and too little disk space.
    Stall,
    /// Partitions.
    Partition,
    /// Links that only work in one direction.
    OneWay,
    /// Broken connections.
    Break,
    /// Lost messages.
    Loss,
    /// Duplicated messages.
    Duplicate,
    /// Reordered messages.
    Reorder,
    /// Delayed messages.
    Delay,
    /// Clocks that jump, drift and are wrong.
    Clock,
    /// Leadership transfers.
    Transfer,
}

impl FaultFamily {
    /// All of them.
    pub const ALL: [Self; 15] = [
        Self::Crash,
        Self::Kill,
        Self::Pause,
        Self::LostDisk,
        Self::Disk,
        Self::Stall,
        Self::Partition,
        Self::OneWay,
        Self::Break,
        Self::Loss,
        Self::Duplicate,
        Self::Reorder,
        Self::Delay,
        Self::Clock,
        Self::Transfer,
    ];
}

impl Fault {
    /// Its name in plans.
    #[must_use]
    pub fn name(&self) -> String {
        let value = serde_json::to_value(self).unwrap_or_default();
        value.get("fault").and_then(|name| name.as_str()).unwrap_or_default().to_owned()
    }

    /// The names of all faults.
    #[must_use]
    pub const fn names() -> [&'static str; 26] {
        [
            "crash",
            "kill",
            "mislead",
            "mount",
            "pause",
            "wipe",
            "bit_flip",
            "damage",
            "rot",
            "alarm",
            "disk",
            "stall",
            "slow_sync",
            "slow_apply",
            "panic",
            "short",
            "partition",
            "one_way",
            "break",
            "loss",
            "duplicate",
            "reorder",
            "delay",
            "jump",
            "repair_time",
            "transfer",
        ]
    }

    /// Its duration, if it has one.
    #[must_use]
    pub fn lasts_ms(&self) -> Option<u64> {
        self.clone().span_mut().copied()
    }

    /// The same fault with another duration.
    #[must_use]
    pub fn lasting_ms(&self, span: u64) -> Self {
        let mut fault = self.clone();
        if let Some(for_ms) = fault.span_mut() {
            *for_ms = span;
        }
        fault
    }

    const fn span_mut(&mut self) -> Option<&mut u64> {
        match self {
            Self::Crash { for_ms, .. }
            | Self::Kill { for_ms, .. }
            | Self::Mislead { for_ms, .. }
            | Self::Mount { for_ms, .. }
            | Self::Pause { for_ms, .. }
            | Self::Wipe { for_ms, .. }
            | Self::BitFlip { for_ms, .. }
            | Self::Damage { for_ms, .. }
            | Self::Disk { for_ms, .. }
            | Self::Stall { for_ms, .. }
            | Self::SlowSync { for_ms, .. }
            | Self::SlowApply { for_ms, .. }
            | Self::Panic { for_ms, .. }
            | Self::Short { for_ms, .. }
            | Self::Partition { for_ms, .. }
            | Self::OneWay { for_ms, .. }
            | Self::Loss { for_ms, .. }
            | Self::Duplicate { for_ms, .. }
            | Self::Reorder { for_ms, .. }
            | Self::Delay { for_ms, .. } => Some(for_ms),
            Self::Break { .. }
            | Self::Rot { .. }
            | Self::Alarm { .. }
            | Self::Jump { .. }
            | Self::RepairTime { .. }
            | Self::Transfer { .. } => None,
        }
    }

    /// The affected nodes.
    #[must_use]
    pub fn nodes(&self) -> Vec<u64> {
        self.clone().nodes_mut().into_iter().map(|node| *node).collect()
    }

    /// Whether it may lose a disk permanently.
    pub(crate) const fn loses_disk(&self) -> bool {
        matches!(self, Self::Wipe { .. } | Self::BitFlip { .. } | Self::Damage { .. })
    }

    /// The same fault, with this node instead of [`LEADER`].
    #[must_use]
    pub fn aimed_at(&self, leader: u64) -> Self {
        let mut fault = self.clone();
        fault
            .nodes_mut()
            .into_iter()
            .filter(|node| **node == LEADER)
            .for_each(|node| *node = leader);
        fault
    }

    /// The affected nodes.
    pub(super) fn nodes_mut(&mut self) -> Vec<&mut u64> {
        match self {
            Self::Crash { node, .. }
            | Self::Kill { node, .. }
            | Self::Mislead { node, .. }
            | Self::Mount { node, .. }
            | Self::Pause { node, .. }
            | Self::Wipe { node, .. }
            | Self::BitFlip { node, .. }
            | Self::Damage { node, .. }
            | Self::Rot { node, .. }
            | Self::Alarm { node }
            | Self::Disk { node, .. }
            | Self::Stall { node, .. }
            | Self::SlowSync { node, .. }
            | Self::SlowApply { node, .. }
            | Self::Panic { node, .. }
            | Self::Short { node, .. }
            | Self::Jump { node, .. }
            | Self::RepairTime { node } => vec![node],
            Self::Partition { side, .. } => side.iter_mut().collect(),
            Self::OneWay { from, to, .. } => vec![from, to],
            Self::Break { a, b } => vec![a, b],
            Self::Transfer { to } => vec![to],
            Self::Loss { .. }
            | Self::Duplicate { .. }
            | Self::Reorder { .. }
            | Self::Delay { .. } => Vec::new(),
        }
    }
}
