//! The linked lists of a search, from which operations are removed and restored in reverse order.
//!
//! One has the calls and returns in order, another one the remaining returns. Removing and
//! restoring take constant time, however long a history is.

use crate::checker::model::Entry;

/// A list from which operations are removed and restored in reverse order.
pub(super) struct Links {
    chain: Chain,
    /// The meaning of each node; the head and the end have none.
    nodes: Vec<Node>,
    /// Each entry's call.
    call_of: Vec<u32>,
    /// Each entry's return.
    return_of: Vec<u32>,
    /// The remaining returns in order.
    returns: Returns,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Node {
    Call(u32),
    Return(u32),
    Border,
}

/// Marks a missing node or entry. Removing or restoring it does nothing.
const NONE: u32 = u32::MAX;

impl Links {
    /// The calls and returns of the entries that must take effect. `returned` has the line of each
    /// return, or `usize::MAX` to leave the entry out.
    pub(super) fn required<O>(entries: &[Entry<O>], returned: &[usize]) -> Self {
        let mut events = Vec::new();
        for ((at, entry), returned) in (0_u32..).zip(entries).zip(returned) {
            if *returned != usize::MAX {
                events.push((entry.called, Node::Call(at)));
                events.push((*returned, Node::Return(at)));
            }
        }
        Self::new(entries.len(), events)
    }

    /// The calls of the entries that may take effect. They have no returns.
    pub(super) fn optional<O>(entries: &[Entry<O>], optional: impl Iterator<Item = usize>) -> Self {
        let call = |at: usize| {
            let node = Node::Call(u32::try_from(at).expect("a history is smaller"));
            (entries[at].called, node)
        };
        Self::new(entries.len(), optional.map(call).collect())
    }

    fn new(entries: usize, mut events: Vec<(usize, Node)>) -> Self {
        events.sort_by_key(|(line, _)| *line);
        let mut nodes = vec![Node::Border];
        nodes.extend(events.iter().map(|(_, node)| *node));
        nodes.push(Node::Border);
        let mut call_of = vec![NONE; entries];
        let mut return_of = vec![NONE; entries];
        let mut order = Vec::new();
        for (at, node) in (0_u32..).zip(&nodes) {
            match node {
                Node::Call(entry) => call_of[*entry as usize] = at,
                Node::Return(entry) => {
                    return_of[*entry as usize] = at;
                    order.push(*entry);
                }
                Node::Border => {}
            }
        }
        Self {
            chain: Chain::new(nodes.len()),
            nodes,
            call_of,
            return_of,
            returns: Returns::new(entries, &order),
        }
    }

    pub(super) fn first(&self) -> u32 {
        self.chain.next[0]
    }

    pub(super) fn next(&self, node: u32) -> u32 {
        self.chain.next[node as usize]
    }

    pub(super) fn is_end(&self, node: u32) -> bool {
        self.nodes[node as usize] == Node::Border
    }

    pub(super) fn is_call(&self, node: u32) -> bool {
        matches!(self.nodes[node as usize], Node::Call(_))
    }

    pub(super) fn entry(&self, node: u32) -> usize {
        match self.nodes[node as usize] {
            Node::Call(entry) | Node::Return(entry) => entry as usize,
            Node::Border => unreachable!("the walk ends before the border"),
        }
    }

    pub(super) fn first_return(&self) -> Option<usize> {
        self.returns.first()
    }

    /// Removes the call and the return of an entry.
    pub(super) fn lift(&mut self, entry: usize) {
        self.chain.remove(self.call_of[entry]);
        self.chain.remove(self.return_of[entry]);
        self.returns.chain.remove(self.returns.place[entry]);
    }

    /// Restores the entry that was removed last, and returns its call.
    pub(super) fn unlift(&mut self, entry: usize) -> u32 {
        self.chain.restore(self.return_of[entry]);
        self.chain.restore(self.call_of[entry]);
        self.returns.chain.restore(self.returns.place[entry]);
        self.call_of[entry]
    }
}

/// The remaining entries, ordered by their returns.
struct Returns {
    chain: Chain,
    /// The position of each entry, from 1; 0 is the head.
    place: Vec<u32>,
    entry: Vec<u32>,
}

impl Returns {
    fn new(entries: usize, order: &[u32]) -> Self {
        let mut place = vec![NONE; entries];
        for (at, entry) in (1_u32..).zip(order) {
            place[*entry as usize] = at;
        }
        let entry = [NONE].into_iter().chain(order.iter().copied()).chain([NONE]).collect();
        Self { chain: Chain::new(order.len() + 2), place, entry }
    }

    fn first(&self) -> Option<usize> {
        let entry = self.entry[self.chain.next[0] as usize];
        (entry != NONE).then_some(entry as usize)
    }
}

/// The links of a doubly linked list. A removed node keeps its own, so that it can be restored.
struct Chain {
    prev: Vec<u32>,
    next: Vec<u32>,
}

impl Chain {
    fn new(len: usize) -> Self {
        let len = u32::try_from(len).expect("a history is smaller");
        Self { prev: (0..len).map(|at| at.wrapping_sub(1)).collect(), next: (1..=len).collect() }
    }

    fn remove(&mut self, node: u32) {
        if node != NONE {
            let prev = self.prev[node as usize];
            let next = self.next[node as usize];
            self.next[prev as usize] = next;
            self.prev[next as usize] = prev;
        }
    }

    fn restore(&mut self, node: u32) {
        if node != NONE {
            let prev = self.prev[node as usize];
            let next = self.next[node as usize];
            self.next[prev as usize] = node;
            self.prev[next as usize] = node;
        }
    }
}
