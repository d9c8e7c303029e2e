//! What a node keeps for scrubs: its alarm, and views of its state at agreed entries.

use std::{collections::BTreeMap, io, path::Path, sync::atomic::AtomicBool};

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use tokio::sync::{Mutex, Notify, watch};

use quorate_raft::{Entry, Payload};
use quorate_state_machine::{Machine, View};
use quorate_storage::saved_rows;
use quorate_types::{Duration, Instant, LogIndex, NodeId, lock};

/// A view keeps the store from reusing pages, so it is dropped after this time if it is not released.
const PIN_TTL: Duration = Duration::from_secs(60);

/// A view that a member has asked for.
#[derive(Debug)]
pub(crate) struct Pin {
    /// The command after which the view is taken.
    pub(crate) marker: Bytes,
    pub(crate) since: Instant,
    pub(crate) view: Option<(LogIndex, View)>,
}

impl Pin {
    fn awaits(&self, entry: &Entry) -> bool {
        self.view.is_none()
            && matches!(&entry.payload, Payload::Command(data) if *data == self.marker)
    }
}

/// The verification of this node's files.
#[derive(Clone, Debug, Default)]
pub(crate) struct FileCheck {
    /// Whether one is wanted or runs. The other fields are those of the one before.
    pub(crate) is_pending: bool,
    pub(crate) ended_at: Option<Instant>,
    /// The damage that it found, as text.
    pub(crate) repaired: Vec<String>,
    pub(crate) unrepaired: Vec<String>,
}

#[derive(Debug, Default)]
pub(crate) struct ScrubState {
    /// At most one for each member.
    pub(crate) pins: watch::Sender<BTreeMap<NodeId, Pin>>,
    /// The text of the alarm.
    pub(crate) difference: ArcSwapOption<String>,
    /// When a scrub last read this node's state.
    pub(crate) read_at: ArcSwapOption<Instant>,
    /// When a scrub last found this node's state equal or different.
    pub(crate) verified_at: ArcSwapOption<Instant>,
    /// Held while this node runs a scrub.
    pub(crate) running: Mutex<()>,
    pub(crate) files: watch::Sender<FileCheck>,
    /// Notified when a scrub has raised the alarm.
    pub(crate) blamed: Notify,
    /// Whether the data directory has files with saved rows.
    pub(crate) has_saved_rows: AtomicBool,
    /// The last purge that has erased the saved rows. It is held while their files change.
    pub(crate) last_purge: std::sync::Mutex<Option<u64>>,
}

impl ScrubState {
    /// Erases the saved rows, once for each purge. Blocks.
    pub(crate) fn purge_saved_rows(&self, data: &Path, number: u64) -> io::Result<()> {
        let mut last = lock(&self.last_purge);
        if *last != Some(number) {
            saved_rows::erase(data)?;
            *last = Some(number);
        }
        Ok(())
    }

    /// The entries that may be applied in one batch: a marker ends it.
    pub(crate) fn until_marker<'e>(&self, entries: &'e [Entry]) -> &'e [Entry] {
        let pins = self.pins.borrow();
        let markers =
            pins.values().filter_map(|pin| entries.iter().position(|entry| pin.awaits(entry)));
        markers.min().map_or(entries, |at| &entries[..=at])
    }

    /// Takes the views that wait for the last entry of a batch.
    pub(crate) fn applied(&self, now: Instant, entries: &[Entry], machine: &Machine) {
        let Some(last) = entries.last().filter(|last| last.index == machine.head().index) else {
            return;
        };
        self.pins.send_if_modified(|pins| {
            pins.retain(|_, pin| now.since(pin.since) < PIN_TTL);
            let Some(pin) = pins.values_mut().find(|pin| pin.awaits(last)) else { return false };
            pin.view = Some((last.index, View::new(machine.store().snapshot())));
            true
        });
    }
}
