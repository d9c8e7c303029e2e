//! What a configuration consists of: a cluster, a script that leads to the first state, and the
//! bounds of what may happen from there.

use quorate_raft::Membership;
use quorate_types::NodeId;

/// Something that happens at one member, other than the arrival of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Event {
    /// The oldest write becomes durable.
    Sync,
    /// The oldest batch of committed entries is applied, or the snapshot installed.
    Apply,
    /// All timers expire: a leader steps down, and any other voter campaigns.
    Timeout,
    /// A leader's heartbeat is due, and it repeats its probes.
    Heartbeat,
    /// A leader gets a command.
    Propose,
    /// A leader gets a read, or a follower forwards one.
    Read,
    /// The member restarts without its unsynced writes.
    Crash,
    /// The node crashes, and the state machine, which never syncs, is empty again. Not after `Purge`.
    PowerLoss,
    /// Like `PowerLoss`, and the log loses its last entry although that was synced.
    LoseEnd,
    /// A leader is asked for these voters, and no learners.
    Change(&'static [u64]),
    /// A leader is asked to transfer leadership to this member.
    Transfer(u64),
    /// A leader removes the applied entries from its log.
    Purge,
}

/// A line of the script that leads to the first state.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Line {
    /// An event at a member.
    At(u64, Event),
    /// The first member times out until it leads. Only these members receive messages meanwhile.
    /// Its first messages as the leader stay in flight.
    Elect(&'static [u64]),
    /// These members exchange messages, sync and apply until nothing is left. Other messages are lost.
    Settle(&'static [u64]),
}

/// A cluster, and the bounds within which every order is tried.
#[derive(Clone, Copy, Debug)]
pub struct Configuration {
    /// Its name in commands and pages.
    pub name: &'static str,
    /// The members up to this id are the first voters.
    pub(crate) voters: u64,
    /// The others up to this id are learners.
    pub(crate) members: u64,
    /// The most entries in one message.
    pub(crate) append_entries: usize,
    pub(crate) script: &'static [Line],
    /// How often each event may happen, in total, and at which members.
    pub(crate) events: &'static [(u8, Event, &'static [u64])],
    /// The most messages in flight. They arrive in any order.
    pub(crate) in_flight: usize,
    /// The most lost messages; `None` if any may be lost.
    pub(crate) losses: Option<u8>,
    /// The most messages that arrive twice.
    pub(crate) duplicates: u8,
    /// If not, all heartbeats are lost, and do not count as losses.
    pub(crate) has_heartbeats: bool,
    /// At these members each sync is a step. The others sync at once.
    pub(crate) slow_disks: &'static [u64],
    /// Like `slow_disks`, but for applying entries.
    pub(crate) slow_appliers: &'static [u64],
    /// What must happen in some order after the script, so that the bounds are not too tight.
    pub(crate) goals: &'static [&'static str],
}

impl Configuration {
    pub(crate) fn membership(&self) -> Membership {
        let mut membership = Membership::of((1..=self.voters).map(NodeId::new));
        membership.learners.extend((self.voters + 1..=self.members).map(NodeId::new));
        membership
    }

    /// The bounds and the number of states, as a row of the documentation's tables.
    #[must_use]
    pub fn row(&self, states: usize) -> String {
        let list = |ids: &[u64]| match ids.len() as u64 {
            0 => "none".to_owned(),
            count if count == self.members => "all".to_owned(),
            _ => Vec::from_iter(ids.iter().map(|id| format!("n{id}"))).join(" "),
        };
        let events = self.events.iter();
        let mut events = Vec::from_iter(
            events.map(|(most, event, at)| format!("{most} {event:?} ({})", list(at))),
        );
        events.extend((self.duplicates > 0).then(|| format!("{} duplicate", self.duplicates)));
        let losses = self.losses.map_or("any".to_owned(), |most| most.to_string());
        let heartbeats = if self.has_heartbeats { "" } else { ", all heartbeats" };
        let Self { name, members, in_flight, .. } = self;
        format!(
            "| `{name}` | {members} | {} | {in_flight} | {losses}{heartbeats} | {} | {} | {states} |",
            events.join(", "),
            list(self.slow_disks),
            list(self.slow_appliers),
        )
    }
}
