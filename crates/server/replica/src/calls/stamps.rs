//! Timestamps of open calls. The caller claims a slot, the driver writes the timestamps, and the
//! caller reads them when it has its response.
//!
//! This needs no lock and no allocation for a call. If no slot is free, the call has no timestamps.

use std::sync::atomic::{
    AtomicU64,
    Ordering::{Acquire, Relaxed, Release},
};

use quorate_types::{Instant, NodeId};

/// The number of slots, of 32 bytes each.
const SLOTS: u64 = 4_096;
/// How many slots a call tries.
const CLAIM_ATTEMPTS: u64 = 4;

/// A call's slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotId(u16);

impl SlotId {
    /// No slot.
    pub const NONE: Self = Self(u16::MAX);
}

/// The kind of a call, as far as its stages differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SentKind {
    Write,
    Read,
    Other,
}

/// A call that was proposed or forwarded in this turn.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sent {
    pub(crate) slot: SlotId,
    pub(crate) leader: NodeId,
    pub(crate) kind: SentKind,
}

#[derive(Debug, Default)]
struct Slot {
    /// The call that uses the slot; 0 if it is free.
    sequence: AtomicU64,
    taken: AtomicU64,
    sent: AtomicU64,
    leader: AtomicU64,
}

/// All slots.
#[derive(Debug)]
pub(crate) struct Stamps(Box<[Slot]>);

impl Default for Stamps {
    fn default() -> Self {
        Self((0..SLOTS).map(|_| Slot::default()).collect())
    }
}

impl Stamps {
    /// Claims a slot for a call that arrived at this time.
    pub(crate) fn claim(&self, sequence: u64, taken: Instant) -> SlotId {
        for n in 0..CLAIM_ATTEMPTS {
            let index = (sequence + n * (SLOTS / CLAIM_ATTEMPTS)) % SLOTS;
            let index = u16::try_from(index).expect("there are fewer slots");
            let slot = &self.0[usize::from(index)];
            if slot.sequence.compare_exchange(0, sequence, Acquire, Relaxed).is_ok() {
                slot.taken.store(taken.as_nanos(), Relaxed);
                slot.sent.store(0, Relaxed);
                return SlotId(index);
            }
        }
        SlotId::NONE
    }

    /// Records that the call was proposed or forwarded; returns when it arrived.
    pub(crate) fn stamp(&self, sent: Sent, now: Instant) -> Option<Instant> {
        let slot = self.0.get(usize::from(sent.slot.0))?;
        slot.leader.store(sent.leader.value(), Relaxed);
        // A caller that times out reads both without waiting for the driver.
        slot.sent.store(now.as_nanos(), Release);
        Some(Instant::from_nanos(slot.taken.load(Relaxed)))
    }

    /// When the call was last sent, and to which node.
    pub(crate) fn sent(&self, slot: SlotId) -> Option<(Instant, NodeId)> {
        let slot = self.0.get(usize::from(slot.0))?;
        let sent = Some(slot.sent.load(Acquire)).filter(|sent| *sent != 0)?;
        Some((Instant::from_nanos(sent), NodeId::new(slot.leader.load(Relaxed))))
    }

    /// The call has ended. If the driver has not sent it yet, it may later write to the slot's next
    /// call; then only the reported stages of that call are wrong.
    pub(crate) fn release(&self, slot: SlotId) {
        if let Some(slot) = self.0.get(usize::from(slot.0)) {
            slot.sequence.store(0, Release);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_call_keeps_its_place_while_others_come_and_go() {
        let slots = Stamps::default();
        let at = Instant::from_nanos;
        let slow = slots.claim(1, at(5));
        assert_eq!(slots.sent(slow), None);
        let sent = Sent { slot: slow, leader: NodeId::new(2), kind: SentKind::Write };
        assert_eq!(slots.stamp(sent, at(9)), Some(at(5)));
        for sequence in 2..3 * SLOTS {
            let slot = slots.claim(sequence, at(6));
            assert_ne!(slot, slow);
            slots.release(slot);
        }
        assert_eq!(slots.sent(slow), Some((at(9), NodeId::new(2))));
        slots.release(slow);
        assert_eq!(slots.sent(slots.claim(1 + SLOTS, at(7))), None, "not the stamp of before");
    }

    #[test]
    fn without_a_free_place_a_call_goes_unstamped() {
        let slots = Stamps::default();
        let claimed = (1..=SLOTS).filter(|n| slots.claim(*n, Instant::ZERO) != SlotId::NONE);
        assert_eq!(claimed.count(), 4_096);
        assert_eq!(slots.claim(9_999, Instant::ZERO), SlotId::NONE);
        assert_eq!(slots.sent(SlotId::NONE), None);
        slots.release(SlotId::NONE);
    }
}
