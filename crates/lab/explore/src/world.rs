//! The states of a cluster, and the moves between them.
//!
//! A state holds only numbers: members, messages and histories are stored once, in tables. Millions of
//! states combine far fewer states of members, so most moves are lookups of a remembered turn.

use std::collections::BTreeSet;

use crate::{
    bounds::{Configuration, Event},
    checks::{History, View, Violation},
    member::{Member, Packet, Turn},
    table::{Map, Table},
};
use quorate_raft::Ticket;
use quorate_types::NodeId;

const MEMBERS_MAX: usize = 4;
/// The most kinds of events in a configuration.
const EVENTS_MAX: usize = 6;
/// The most messages in flight before losses restore the bound.
const PACKETS_MAX: usize = 16;
/// An empty slot for a message. It sorts last.
const EMPTY: u16 = u16::MAX;

#[derive(Clone, Copy, Debug, Hash)]
pub(crate) struct State {
    pub(crate) members: [u32; MEMBERS_MAX],
    history: u32,
    /// Sorted, because they arrive in any order.
    packets: [u16; PACKETS_MAX],
    /// How often each event of the configuration has happened.
    events: [u8; EVENTS_MAX],
    losses: u8,
    duplicates: u8,
}

impl State {
    pub(crate) fn packets(&self) -> &[u16] {
        &self.packets[..self.packets.iter().take_while(|&&packet| packet != EMPTY).count()]
    }

    pub(crate) fn without(mut self, slot: usize) -> Self {
        self.packets.copy_within(slot + 1.., slot);
        self.packets[PACKETS_MAX - 1] = EMPTY;
        self
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Stimulus {
    Event(Event, Ticket),
    Packet(u16),
}

/// A stimulus at a member, and the state after it and after any losses.
#[derive(Clone, Debug)]
pub(crate) struct Move {
    pub(crate) at: u64,
    pub(crate) stimulus: Stimulus,
    /// The state before the losses.
    pub(crate) sent: State,
    pub(crate) next: State,
    pub(crate) violation: Option<Box<Violation>>,
}

/// A turn, as numbers.
#[derive(Debug)]
struct Reaction {
    member: u32,
    sent: Box<[u16]>,
    /// The member's view whenever it changed.
    views: Box<[u32]>,
    violation: Option<Box<Violation>>,
}

#[derive(Debug)]
pub(crate) struct World<'a> {
    pub(crate) bounds: &'a Configuration,
    pub(crate) members: Table<Member>,
    pub(crate) packets: Table<Packet>,
    views: Table<View>,
    histories: Table<History>,
    /// The view of each member in `members`.
    view_of: Vec<u32>,
    reactions: Map<(u32, Stimulus), Option<Reaction>>,
    verdicts: Map<(u32, [u32; MEMBERS_MAX]), Result<u32, Box<Violation>>>,
    pub(crate) reached: BTreeSet<String>,
}

impl<'a> World<'a> {
    /// Also returns the state of a new cluster.
    pub(crate) fn new(bounds: &'a Configuration) -> (Self, State) {
        let mut world = Self {
            bounds,
            members: Table::new(),
            packets: Table::new(),
            views: Table::new(),
            histories: Table::new(),
            view_of: Vec::new(),
            reactions: Map::default(),
            verdicts: Map::default(),
            reached: BTreeSet::new(),
        };
        let mut members = [0; MEMBERS_MAX];
        for id in 1..=bounds.members {
            members[id as usize - 1] = world.add(Member::new(NodeId::new(id), bounds));
        }
        let history = world.histories.number(History::default());
        let packets = [EMPTY; PACKETS_MAX];
        let events = [0; EVENTS_MAX];
        (world, State { members, history, packets, events, losses: 0, duplicates: 0 })
    }

    /// Goals count only from now on.
    pub(crate) fn forget_goals(&mut self) {
        self.reached.clear();
        self.reactions.clear();
    }

    /// Adds every move from a state that the bounds permit, always in the same order.
    pub(crate) fn moves(&mut self, state: &State, moves: &mut Vec<Move>) {
        let bounds = self.bounds;
        let mut add =
            |found: Option<Move>| found.into_iter().for_each(|found| lose(bounds, found, 0, moves));
        for slot in 0..state.packets().len() {
            add(self.deliver(state, slot));
            if state.duplicates < bounds.duplicates {
                let next = State { duplicates: state.duplicates + 1, ..*state };
                add(self.receive(next, state.packets[slot]));
            }
        }
        for (event, slow) in
            [(Event::Sync, bounds.slow_disks), (Event::Apply, bounds.slow_appliers)]
        {
            slow.iter().for_each(|&at| add(self.happen(*state, at, event)));
        }
        for (kind, &(most, event, members)) in bounds.events.iter().enumerate() {
            if state.events[kind] < most {
                let mut next = *state;
                next.events[kind] += 1;
                members.iter().for_each(|&at| add(self.happen(next, at, event)));
            }
        }
    }

    pub(crate) fn deliver(&mut self, state: &State, slot: usize) -> Option<Move> {
        self.receive(state.without(slot), state.packets[slot])
    }

    fn receive(&mut self, state: State, packet: u16) -> Option<Move> {
        self.react(state, self.packets[packet.into()].to.value(), Stimulus::Packet(packet))
    }

    pub(crate) fn happen(&mut self, state: State, at: u64, event: Event) -> Option<Move> {
        let committed = self.histories[state.history].committed.keys().next_back();
        let ticket =
            if event == Event::Read { committed.map_or(0, |index| index.value()) } else { 0 };
        self.react(state, at, Stimulus::Event(event, Ticket(ticket)))
    }

    fn react(&mut self, mut next: State, at: u64, stimulus: Stimulus) -> Option<Move> {
        let place = at as usize - 1;
        let key = (next.members[place], stimulus);
        let Some(reaction) = self.reactions.get(&key) else {
            let reaction = self.run(key.0, stimulus);
            self.reactions.insert(key, reaction);
            return self.react(next, at, stimulus);
        };
        let reaction = reaction.as_ref()?;
        next.members[place] = reaction.member;
        let count = next.packets().len();
        next.packets[count..count + reaction.sent.len()].copy_from_slice(&reaction.sent);
        next.packets[..count + reaction.sent.len()].sort_unstable();
        let mut violation = reaction.violation.clone();
        for &view in &reaction.views {
            let mut views = next.members.map(|member| self.view_of[member as usize]);
            views[place] = view;
            let verdict = self.verdicts.entry((next.history, views)).or_insert_with(|| {
                let views = views.map(|view| &self.views[view]);
                let history = self.histories[next.history].clone();
                Ok(self.histories.number(history.after(&views[..self.bounds.members as usize])?))
            });
            match verdict {
                Ok(history) => next.history = *history,
                Err(first) => {
                    violation = Some(first.clone());
                    break;
                }
            }
        }
        Some(Move { at, stimulus, sent: next, next, violation })
    }

    /// Runs the core.
    fn run(&mut self, member: u32, stimulus: Stimulus) -> Option<Reaction> {
        let turn = Turn::take(self.bounds, self.members[member].clone(), |turn| match stimulus {
            Stimulus::Event(event, ticket) => turn.on_event(event, ticket),
            Stimulus::Packet(packet) => turn.on_packet(&self.packets[packet.into()]),
        })?;
        self.reached.extend(turn.reached);
        let mut views = vec![self.view_of[member as usize]];
        views.extend(turn.views.into_iter().map(|view| self.views.number(view)));
        views.dedup();
        let sent = turn.sent.into_iter().map(|packet| {
            let number = u16::try_from(self.packets.number(packet)).ok();
            number.filter(|&number| number != EMPTY).expect("few messages are distinct")
        });
        Some(Reaction {
            sent: sent.collect(),
            member: self.add(turn.member),
            views: views[1..].into(),
            violation: turn.violation.map(Box::new),
        })
    }

    fn add(&mut self, member: Member) -> u32 {
        let number = self.members.number(member);
        if number as usize == self.view_of.len() {
            self.view_of.push(self.views.number(self.members[number].view()));
        }
        number
    }
}

/// Adds the move once for each choice of losses, among the slots from `first` on, that restores the
/// bound on messages in flight. An earlier loss would add nothing: no member can distinguish a lost
/// message from one that has not arrived yet.
fn lose(bounds: &Configuration, found: Move, first: usize, moves: &mut Vec<Move>) {
    let count = found.next.packets().len();
    if count <= bounds.in_flight || found.violation.is_some() {
        moves.push(found);
    } else if bounds.losses.is_none_or(|most| found.next.losses < most) {
        for slot in first..=bounds.in_flight {
            let mut next = found.next.without(slot);
            next.losses += u8::from(bounds.losses.is_some());
            lose(bounds, Move { next, ..found.clone() }, slot, moves);
        }
    }
}
