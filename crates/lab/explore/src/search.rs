//! Runs a configuration's script, and then searches breadth first, so that the first failure is a
//! shortest one.
//!
//! A visited state leaves a fingerprint of 64 bits and the number of its parent. The path to a failure
//! is computed again from those.

use std::{collections::VecDeque, hash::Hasher};

use crate::{
    bounds::{Configuration, Event, Line},
    scene::Failure,
    table::{Encoder, Map},
    world::{Move, State, World},
};
use quorate_raft::RoleKind;
use quorate_types::{Planted, Planting};

/// How the search reached a state.
#[derive(Clone, Copy)]
struct Origin {
    /// The number of the previous state; the first state is 0.
    parent: u32,
    /// The index among the parent's moves.
    choice: u32,
}

/// The result of a search that found no failure.
#[derive(Debug)]
pub struct Report {
    /// The number of distinct states.
    pub states: usize,
    /// The configuration's goals that no order reaches.
    pub missed: Vec<&'static str>,
}

/// Visits every state within the bounds, with a planted bug if one is given.
///
/// # Errors
/// A shortest path to a state that violates a property.
pub fn explore(bounds: &Configuration, bug: Option<Planted>) -> Result<Report, Failure> {
    let _planting = bug.map(Planting::of);
    let (mut world, new) = World::new(bounds);
    let mut script = Script { world: &mut world, state: new, path: Vec::new() };
    let is_safe = bounds.script.iter().try_for_each(|&line| script.run(line)).is_some();
    let Script { state: first, mut path, .. } = script;
    let scripted = path.len();
    if is_safe {
        world.forget_goals();
        match search(&mut world, first) {
            Ok(states) => {
                let missed = bounds.goals.iter().filter(|&&goal| !world.reached.contains(goal));
                return Ok(Report { states, missed: missed.copied().collect() });
            }
            Err(moves) => path.extend(moves),
        }
    }
    Err(Failure::new(&world, new, &path, scripted, bug))
}

/// Returns the number of states, or the moves to the first violation.
fn search(world: &mut World, first: State) -> Result<usize, Vec<Move>> {
    let mut encoder = Encoder::default();
    let mut seen = Map::from_iter([(encoder.encode(&first).finish(), ())]);
    // The origin of each state, in the order of the search. That of the first is never read.
    let mut origins = vec![Origin { parent: 0, choice: 0 }];
    let mut queue = VecDeque::from([first]);
    let mut moves = Vec::new();
    let mut number = 0;
    while let Some(state) = queue.pop_front() {
        world.moves(&state, &mut moves);
        for (choice, found) in (0..).zip(moves.drain(..)) {
            if found.violation.is_some() {
                return Err(retrace(world, first, &origins, Origin { parent: number, choice }));
            }
            if seen.insert(encoder.encode(&found.next).finish(), ()).is_none() {
                origins.push(Origin { parent: number, choice });
                queue.push_back(found.next);
            }
        }
        number += 1;
    }
    Ok(origins.len())
}

fn retrace(world: &mut World, first: State, origins: &[Origin], last: Origin) -> Vec<Move> {
    let earlier = |&Origin { parent, .. }: &Origin| (parent > 0).then(|| origins[parent as usize]);
    let choices = Vec::from_iter(std::iter::successors(Some(last), earlier));
    let mut path: Vec<Move> = Vec::new();
    for &Origin { choice, .. } in choices.iter().rev() {
        let mut moves = Vec::new();
        world.moves(path.last().map_or(&first, |last| &last.next), &mut moves);
        path.push(moves.swap_remove(choice as usize));
    }
    path
}

/// Follows one order of events. Its functions return `None` after a violation.
struct Script<'a, 'b> {
    world: &'a mut World<'b>,
    state: State,
    path: Vec<Move>,
}

impl Script<'_, '_> {
    fn run(&mut self, line: Line) -> Option<()> {
        match line {
            Line::At(at, event) => {
                let found = self.world.happen(self.state, at, event);
                self.follow(found.expect("the script's event is possible"))?;
            }
            Line::Elect(among) => {
                // A first attempt may only teach the member the current term.
                for _ in 0..3 {
                    if !self.leads(among[0]) {
                        self.run(Line::At(among[0], Event::Timeout))?;
                    }
                    while !self.leads(among[0]) && self.advance(among)? {}
                }
                assert!(self.leads(among[0]), "the script's election succeeds");
            }
            Line::Settle(among) => while self.advance(among)? {},
        }
        Some(())
    }

    fn leads(&self, id: u64) -> bool {
        let member = self.state.members[id as usize - 1];
        self.world.members[member].raft.status().role == RoleKind::Leader
    }

    /// Loses the messages to other members, and makes one move. Returns whether there was one.
    fn advance(&mut self, among: &[u64]) -> Option<bool> {
        let is_lost =
            |&packet: &u16| !among.contains(&self.world.packets[packet.into()].to.value());
        while let Some(slot) = self.state.packets().iter().position(is_lost) {
            self.state = self.state.without(slot);
            self.path.last_mut().expect("a move has sent it").next = self.state;
        }
        let mut work = among.iter().flat_map(|&at| [(at, Event::Sync), (at, Event::Apply)]);
        let found = work.find_map(|(at, event)| self.world.happen(self.state, at, event));
        let mut slots = 0..self.state.packets().len();
        match found.or_else(|| slots.find_map(|slot| self.world.deliver(&self.state, slot))) {
            Some(found) => self.follow(found).map(|()| true),
            None => Some(false),
        }
    }

    fn follow(&mut self, found: Move) -> Option<()> {
        let is_safe = found.violation.is_none();
        self.state = found.next;
        self.path.push(found);
        is_safe.then_some(())
    }
}
