//! Injected faults of the node's disk and wall clock. Each has a lease, and their effects add up.
//!
//! Only the lab service adds them. A node that never had one reads a flag and takes no lock.

use std::sync::{
    Mutex, MutexGuard,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use quorate_proto::lab::v1::{ActiveNodeFault, NodeFault};
use quorate_runtime::Clock;
use quorate_types::{Duration, Instant, LogTime, lock};

/// How often a delayed sync checks whether its fault has ended.
const RECHECK: Duration = Duration::from_millis(20);

/// The faults of one node.
#[derive(Debug, Default)]
pub struct NodeFaults {
    clock: Clock,
    /// The number of the last fault.
    last: AtomicU64,
    leases: Mutex<Vec<Lease>>,
}

#[derive(Debug)]
struct Lease {
    id: u64,
    fault: NodeFault,
    until: Instant,
}

impl NodeFaults {
    /// The maximum number of active faults.
    pub const MAX: usize = 64;

    /// Activates a fault within the limits of its proto, and returns its number; `None` if there are
    /// too many.
    pub fn add(&self, fault: NodeFault, lease: Duration) -> Option<u64> {
        let mut leases = self.leases();
        (leases.len() < Self::MAX).then(|| {
            let id = self.last.fetch_add(1, Relaxed) + 1;
            leases.push(Lease { id, fault, until: self.clock.now().after(lease) });
            id
        })
    }

    /// Removes the faults with these numbers, or all if there are none. Returns how many it removed.
    pub fn clear(&self, ids: &[u64]) -> usize {
        self.leases().extract_if(.., |lease| ids.is_empty() || ids.contains(&lease.id)).count()
    }

    /// The active faults, ordered by number.
    pub fn active(&self) -> Vec<ActiveNodeFault> {
        let describe = |lease: &Lease| ActiveNodeFault {
            fault_id: lease.id,
            fault: Some(lease.fault),
            remaining: lease.until.since(self.clock.now()).try_into().ok(),
        };
        self.leases().iter().map(describe).collect()
    }

    /// The wall clock, with the offsets of the active faults.
    pub(crate) fn wall(&self) -> LogTime {
        let offset = self.total().clock_offset_ms;
        LogTime::from_millis(self.clock.wall().as_millis().saturating_add_signed(offset))
    }

    /// Blocks for the delay of a sync, or until the faults end.
    pub(crate) fn delay_sync(&self) {
        let began = self.clock.now();
        loop {
            let delay = Duration::from_millis(self.total().sync_delay_ms);
            let left = began.after(delay).since(self.clock.now());
            if left.is_zero() {
                return;
            }
            std::thread::park_timeout(left.min(RECHECK));
        }
    }

    fn total(&self) -> NodeFault {
        let mut total = NodeFault::default();
        if self.last.load(Relaxed) > 0 {
            for Lease { fault, .. } in self.leases().iter() {
                total.sync_delay_ms += fault.sync_delay_ms;
                total.clock_offset_ms += fault.clock_offset_ms;
            }
        }
        total
    }

    fn leases(&self) -> MutexGuard<'_, Vec<Lease>> {
        let mut leases = lock(&self.leases);
        let now = self.clock.now();
        leases.retain(|lease| lease.until > now);
        leases
    }
}
