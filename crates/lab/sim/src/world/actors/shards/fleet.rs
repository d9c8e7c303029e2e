//! The processes of the members, and their operator: it starts, stops, freezes and replaces them, and
//! defines, changes, pins, breaks and deletes the set.

use std::collections::BTreeMap;

use super::{
    environment::{Defects, Environment, LATE_MS_MAX, Purpose},
    member::{Member, Order},
};
use crate::invariants::{SHARD_SERVICE, SHARD_SET};
use quorate_proto::{
    command::v1::command::Op,
    discovery::v1::{DeregisterRequest, Health},
    lock::v1::BreakRequest,
    shard::v1::{DefineRequest, DeleteRequest, PinRequest, ShardSet},
};
use quorate_shard::lock_name;
use quorate_types::{Duration, Instant, Rng};

/// The instance ids and their zones.
const INSTANCES: [(&str, &str); 5] =
    [("m0", "a"), ("m1", "b"), ("m2", "a"), ("m3", "b"), ("m4", "a")];
/// The longest pause of the operator, in milliseconds. Many are long enough for all moves.
const PAUSE_MS_MAX: u64 = 1_300;

#[derive(Debug)]
pub(in crate::world) struct Fleet {
    pub(in crate::world) environment: Environment,
    pub(in crate::world) members: Vec<Member>,
    /// The callers by node, start of the node, and number of the call.
    pub(in crate::world) pending: BTreeMap<(usize, u64, u64), (u64, Purpose)>,
    /// How long the cluster has had a leader since the faults stopped, and how long the set has been
    /// settled.
    pub(in crate::world) healed_for: Duration,
    pub(in crate::world) settled_for: Duration,
    /// The value of `healed_for` at which the first back-off of each shard and session ends.
    pub(in crate::world) backoff_ends: BTreeMap<(u32, u64), Duration>,
    shard_count: u32,
    processes: u64,
    /// When the ids without a process get one.
    starts: BTreeMap<&'static str, Instant>,
    acts_at: Instant,
    /// Until then, no process starts and the operator tries to delete the set.
    deletes_until: Instant,
}

impl Fleet {
    pub(in crate::world) fn new(mut rng: Rng, fastest_ppm: u64, has_failing_loads: bool) -> Self {
        let now = Instant::ZERO;
        let shard_count = 7 + rng.below(11) as u32;
        let defects = match has_failing_loads.then(|| rng.below(3)) {
            None => Defects::Unreported,
            Some(0) => Defects::Mended,
            Some(1) => Defects::Lasting,
            Some(_) => Defects::Poisoned(rng.below(shard_count.into()) as u32),
        };
        Self {
            environment: Environment {
                defects,
                now,
                has_faults: true,
                rng,
                fastest_ppm,
                sent: Vec::new(),
            },
            members: Vec::new(),
            pending: BTreeMap::new(),
            healed_for: Duration::ZERO,
            settled_for: Duration::ZERO,
            backoff_ends: BTreeMap::new(),
            shard_count,
            processes: 0,
            starts: BTreeMap::new(),
            acts_at: now,
            deletes_until: now,
        }
    }

    /// Lets the operator act if its pause has ended.
    pub(in crate::world) fn operate(&mut self, set_exists: bool) {
        let now = self.environment.now;
        self.members.retain(|member| member.order != Order::Ended);
        let is_deleting = set_exists && now < self.deletes_until;
        if !is_deleting {
            self.deletes_until = Instant::ZERO;
            self.restart();
        }
        if now < self.acts_at {
            return;
        }
        self.acts_at = self.environment.within(if is_deleting { 300 } else { PAUSE_MS_MAX });
        let op = if is_deleting {
            Some(delete())
        } else if !set_exists {
            Some(self.define(true))
        } else if self.environment.has_faults {
            self.disturb()
        } else {
            None
        };
        if let Some(op) = op {
            self.environment.command(op, None);
        }
    }

    /// Starts a process for each id that has none, within its grace or after it.
    fn restart(&mut self) {
        for (id, zone) in INSTANCES {
            if self.members.iter().any(|member| member.id == id && !member.is_replaced) {
                continue;
            }
            let environment = &mut self.environment;
            let start = *self.starts.entry(id).or_insert_with(|| {
                let millis = if environment.fails(3) { 4_000 } else { 600 };
                environment.within(millis)
            });
            if start <= environment.now {
                self.starts.remove(id);
                self.processes += 1;
                let weight = environment.one_of(&[1, 1, 2, 3]);
                let mut member = Member::new(self.processes, id, weight, zone);
                member.reports_loads = match environment.defects {
                    Defects::Unreported => false,
                    Defects::Mended | Defects::Lasting => !environment.one_in(4),
                    Defects::Poisoned(_) => true,
                };
                // The first id can load each shard that any can.
                if member.reports_loads && id != INSTANCES[0].0 {
                    member.unloadable = environment.one_of(&[0, 0, 0x1_0421, u32::MAX]);
                }
                self.members.push(member);
            }
        }
    }

    fn define(&mut self, if_not_exists: bool) -> Op {
        let environment = &mut self.environment;
        let second = Duration::from_secs(1).try_into().ok();
        let of_loads = if environment.defects == Defects::Unreported { None } else { second };
        let mut span = |millis: &[u64]| Duration::from_millis(environment.one_of(millis));
        let set = ShardSet {
            name: SHARD_SET.to_owned(),
            service: SHARD_SERVICE.to_owned(),
            shard_count: self.shard_count,
            hand_over_timeout: span(&[1_000, 1_200]).try_into().ok(),
            restart_grace: span(&[0, 800, 1_500, 1_500]).try_into().ok(),
            critical_grace: span(&[0, 700, 700, 1_200]).try_into().ok(),
            lock_delay: span(&[0, 0, 300]).try_into().ok(),
            moves_max: environment.one_of(&[1, 2, 3]),
            zones: Vec::from_iter(environment.one_in(5).then(|| "a".to_owned())),
            load_timeout: of_loads,
            load_backoff: of_loads,
        };
        Op::DefineShards(DefineRequest { set: Some(set), if_not_exists, request_id: String::new() })
    }

    fn disturb(&mut self) -> Option<Op> {
        let environment = &mut self.environment;
        let shard = environment.rng.below(self.shard_count.into()) as u32;
        let (id, _) = environment.one_of(&INSTANCES);
        let name = SHARD_SET.to_owned();
        let instance_id = id.to_owned();
        match environment.rng.below(48) {
            0..3 => return Some(self.define(false)),
            3..7 => {
                let instance_id = if environment.one_in(4) { String::new() } else { instance_id };
                // Few shards are ever pinned, so that most count for the balance.
                let shard = shard % 3;
                let request_id = String::new();
                return Some(Op::PinShard(PinRequest { name, shard, instance_id, request_id }));
            }
            7..10 => {
                return Some(Op::BreakLock(BreakRequest {
                    name: lock_name(SHARD_SET, shard),
                    reason: "simulated".to_owned(),
                    skip_delay: environment.one_in(3),
                    ..BreakRequest::default()
                }));
            }
            10..12 => {
                let service = SHARD_SERVICE.to_owned();
                let request = DeregisterRequest { service, instance_id, ..Default::default() };
                return Some(Op::Deregister(request));
            }
            12 => {
                self.deletes_until = environment.now.after(Duration::from_millis(LATE_MS_MAX));
                self.members.iter_mut().for_each(|member| member.order = Order::Suspend);
                return Some(delete());
            }
            13..15 => self.fail_one_by_one(),
            _ => self.trouble(id),
        }
        None
    }

    /// Makes all members critical, often except one, for longer than their grace.
    fn fail_one_by_one(&mut self) {
        let environment = &mut self.environment;
        let spared = usize::from(!environment.one_in(4));
        for member in self.members.iter_mut().skip(spared) {
            let from = environment.within(600);
            member.trouble = Some((Health::Critical, from..from.after(Duration::from_secs(2))));
        }
    }

    fn trouble(&mut self, id: &str) {
        let is_chosen = |member: &&mut Member| {
            member.id == id && !member.is_replaced && member.order == Order::Stay
        };
        let Some(member) = self.members.iter_mut().find(is_chosen) else { return };
        let environment = &mut self.environment;
        let now = environment.now;
        let until = environment.within(LATE_MS_MAX);
        match environment.rng.below(16) {
            0..2 => member.order = Order::Ended,
            2..5 => member.order = Order::Suspend,
            5..9 => member.order = Order::Leave,
            9..12 => member.frozen_until = until.after(Duration::from_millis(500)),
            12..14 => member.trouble = Some((Health::Critical, now..until)),
            14 => member.trouble = Some((Health::Maintenance, now..until)),
            _ => member.is_replaced = true,
        }
    }
}

fn delete() -> Op {
    Op::DeleteShards(DeleteRequest { name: SHARD_SET.to_owned(), request_id: String::new() })
}
