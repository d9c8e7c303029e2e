//! The Raft core as a library: election, replication, a lost leader, and its recovery.
//!
//! The core does no I/O. Its driver passes each input to `step`, and does what `Ready` lists.
//! Here the disks, the network and the clock are plain values, so every run is the same.

use std::collections::{BTreeMap, VecDeque};

use quorate_raft::{Config, Input, Membership, Message, Payload, Raft, Ready, Restored, Ticket};
use quorate_types::{Duration, Instant, LogTime, NodeId};

const IDS: [NodeId; 3] = [NodeId::new(1), NodeId::new(2), NodeId::new(3)];

struct Node {
    raft: Raft,
    /// What survives a crash: the term, the vote and the log.
    disk: Restored,
    /// The state machine. Each command adds a word.
    words: Vec<String>,
}

#[derive(Default)]
struct Cluster {
    now: Instant,
    nodes: BTreeMap<NodeId, Node>,
    /// The sender, the receiver and the message.
    network: VecDeque<(NodeId, NodeId, Message)>,
}

impl Cluster {
    fn start(&mut self, id: NodeId, disk: Restored) {
        let raft = Raft::new(Config::new(id), disk.clone(), self.now);
        self.nodes.insert(id, Node { raft, disk, words: Vec::new() });
    }

    /// The driver: it writes to the disk, sends messages, and applies committed entries.
    fn step(&mut self, id: NodeId, input: Input) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let mut inputs = VecDeque::from([input]);
        while let Some(input) = inputs.pop_front() {
            let mut ready = Ready::default();
            node.raft.step(self.now, input, &mut ready);
            for append in ready.appends {
                if let Some(first_void) = append.truncate_from {
                    node.disk.entries.retain(|entry| entry.index < first_void);
                }
                node.disk.entries.extend(append.entries);
                node.disk.hard = append.hard;
                inputs.push_back(Input::Persisted { hard: append.hard_mark, log: append.log_mark });
            }
            self.network.extend(ready.messages.into_iter().map(|(to, message)| (id, to, message)));
            // Votes and acknowledgements may leave only now that the writes above are durable.
            self.network.extend(ready.held.into_iter().map(|held| (id, held.to, held.message)));
            for entry in ready.apply.into_iter().flat_map(|apply| apply.entries) {
                if let Payload::Command(word) = entry.payload {
                    node.words.push(String::from_utf8_lossy(&word).into_owned());
                }
                inputs.push_back(Input::Applied { index: entry.index });
            }
        }
    }

    fn propose(&mut self, leader: NodeId, word: &'static str) {
        let commands = vec![(Ticket(0), word.into())];
        self.step(leader, Input::Propose { time: LogTime::ZERO, expected_term: None, commands });
    }

    /// Simulates two seconds, which is enough for an election.
    fn run(&mut self) {
        for _ in 0..200 {
            self.now = self.now.after(Duration::from_millis(10));
            for id in IDS {
                self.step(id, Input::Tick);
            }
            while let Some((from, to, message)) = self.network.pop_front() {
                self.step(to, Input::Message { from, message });
            }
        }
    }

    fn elect(&mut self) -> NodeId {
        self.run();
        let leader = self.nodes.iter().find(|(_, node)| node.raft.status().leader_ready);
        let (id, node) = leader.expect("a majority runs");
        println!("node {id} wins the election of term {}", node.raft.status().term);
        *id
    }

    fn expect_words(&mut self, words: &[&str]) {
        self.run();
        for node in self.nodes.values() {
            assert_eq!(node.words, words);
        }
        println!("  {} nodes have applied {words:?}", self.nodes.len());
    }
}

fn main() {
    let mut cluster = Cluster::default();
    for id in IDS {
        cluster.start(id, Restored { membership: Membership::of(IDS), ..Restored::default() });
    }
    let first = cluster.elect();
    cluster.propose(first, "one");
    cluster.expect_words(&["one"]);

    println!("node {first} appends \"lost\" to its log, and crashes before it has sent that entry");
    cluster.propose(first, "lost");
    cluster.network.clear();
    let crashed = cluster.nodes.remove(&first).expect("it runs");
    assert!(
        crashed.disk.entries.iter().any(|entry| entry.payload == Payload::Command("lost".into()))
    );

    let second = cluster.elect();
    cluster.propose(second, "two");
    cluster.expect_words(&["one", "two"]);

    println!("node {first} restarts from its disk, and the leader replaces its uncommitted entry");
    cluster.start(first, Restored { restarted: true, ..crashed.disk });
    cluster.expect_words(&["one", "two"]);
}
