//! Members with real engines in memory that apply one committed log, in virtual time. Each applies only
//! as far as the test allows, so their appliers can stop at any indexes.

use std::{collections::BTreeMap, sync::Arc};

use prost::Message as _;

use crate::{
    Support,
    members::{founding, levels::Levels},
    repair::{
        Bases, Context, Hold, HoldJob, Repair, RepairEvent, RepairJobs, RepairLimits, Worker,
        WorkerJob, anchor_request,
    },
};
use quorate_proto::{
    command::v1::{Command, command::Op},
    kv::v1::PutRequest,
};
use quorate_raft::{Entry, LogStart, Membership, Payload};
use quorate_state_machine::{ApplyError, Machine, MachineConfig, SnapshotLoader, SnapshotWriter};
use quorate_store::{
    Damage, Engine, EngineOptions, MemoryStore, Row, Store, StoreError, files::MemoryFiles,
};
use quorate_types::{Duration, Instant, LogIndex, LogTime, NodeId, Term};

/// The length of the log.
pub(super) const LAST: u64 = 200;

/// The beginning of the value that an entry puts.
pub(super) fn value(index: u64) -> String {
    format!("VALUE-{index:08}")
}

/// The 16 bytes of an entry's request id.
pub(super) fn request(index: u64) -> String {
    format!("REQUEST-{index:08}")
}

fn limits() -> RepairLimits {
    // An anchor precedes every thirtieth entry.
    let anchor_period = Duration::from_millis(30);
    let anchor_pause = Duration::from_millis(10);
    RepairLimits { page_bytes: 1_000, anchor_period, anchor_pause, ..RepairLimits::default() }
}

fn put(index: u64) -> Entry {
    let request_id = uuid::Uuid::from_slice(request(index).as_bytes()).unwrap().to_string();
    let (key, value) = (format!("key-{}", index % 70).into(), format!("{:<150}", value(index)));
    let put = PutRequest { key, value: value.into(), request_id, ..PutRequest::default() };
    entry(index, Op::Put(put))
}

fn entry(index: u64, op: Op) -> Entry {
    let command = Command { version: 1, op: Some(op), ..Command::default() };
    let payload = Payload::Command(command.encode_to_vec().into());
    let (term, time) = (Term::new(1), LogTime::from_millis(index));
    Entry { index: LogIndex::new(index), term, time, payload }
}

pub(super) struct Member {
    pub(super) files: MemoryFiles,
    pub(super) machine: Machine,
    pub(super) repair: Repair,
    pub(super) events: Vec<RepairEvent>,
    /// The member applies the log up to here.
    pub(super) commit: u64,
    /// The last entry that its log no longer has.
    pub(super) origin: u64,
    /// The entries that its log cannot read.
    pub(super) unreadable: Vec<u64>,
    pub(super) is_up: bool,
    pub(super) rounds: usize,
    /// Whether it rebuilds blocks. That would hide a replay that fails.
    pub(super) may_rebuild: bool,
    pub(super) completed: Vec<&'static str>,
    pub(super) jobs: RepairJobs,
    hold: Hold,
    worker: Worker,
    damage: Vec<Damage>,
}

fn open(files: &MemoryFiles) -> Arc<dyn Store> {
    Arc::new(Engine::open(files, "rows", EngineOptions::tiny()).unwrap())
}

impl Member {
    fn start(files: MemoryFiles) -> Self {
        let store = open(&files);
        let machine = Machine::open(Arc::clone(&store), MachineConfig::default()).unwrap();
        let bases = Arc::new(Bases::new(store, limits()));
        Self {
            files,
            repair: Repair::new(limits(), machine.head().index),
            events: vec![bases.report()],
            commit: machine.head().index.value(),
            origin: 0,
            unreadable: Vec::new(),
            machine,
            is_up: true,
            rounds: 0,
            may_rebuild: false,
            completed: Vec::new(),
            jobs: RepairJobs::default(),
            worker: Worker::new(Arc::clone(&bases), MachineConfig::default(), limits()),
            hold: Hold::new(bases),
            damage: Vec::new(),
        }
    }

    pub(super) fn applied(&self) -> u64 {
        self.machine.head().index.value()
    }

    pub(super) fn retained(&self) -> Vec<u64> {
        let retained = self.machine.store().retained().into_iter();
        retained.map(|base| crate::repair::bases::index_of(base).unwrap().value()).collect()
    }

    pub(super) fn restart(&mut self) {
        *self = Self::start(self.files.clone());
    }

    /// Restarts the member with more than one wrong bit in each copy of these bytes, and reads all rows.
    pub(super) fn restart_damaged(&mut self, markers: impl IntoIterator<Item = String>) {
        let file = self.files.read("rows").unwrap();
        for marker in markers {
            let copies = file.windows(marker.len()).zip(0..);
            let copies = copies.filter(|(bytes, _)| *bytes == marker.as_bytes());
            let copies = copies.map(|(_, offset)| self.files.damage("rows", offset, 0xff));
            assert!(copies.count() > 0, "{marker} is not in the file");
        }
        self.restart();
        assert!(self.machine.store().scan(&[], None).any(|row| row.is_err()), "nothing is damaged");
    }

    fn apply(&mut self, log: &[Entry]) {
        while !self.hold.is_on() && self.applied() < self.commit {
            let (run, base) = self.hold.next_run(self.machine.head(), &log[..self.commit as usize]);
            self.events.extend(base);
            match self.machine.apply(run) {
                Err(ApplyError::Store(StoreError::Damaged(_))) => {
                    self.events.push(self.hold.stick(false));
                }
                applied => drop(applied.unwrap()),
            }
        }
    }

    fn install(&mut self, from: &dyn Store) {
        self.files = MemoryFiles::new();
        let store = open(&self.files);
        let mut loader = SnapshotLoader::new(store.as_ref());
        SnapshotWriter::new(from.snapshot())
            .for_each(|chunk| loader.feed(&chunk.unwrap()).unwrap());
        assert!(loader.finish().unwrap().index.value() >= self.applied(), "no state goes back");
        self.hold.before_install();
        self.machine = Machine::open(Arc::clone(&store), MachineConfig::default()).unwrap();
        self.events.extend(self.hold.installed(store));
    }

    /// A turn of the replica, and the jobs of the applier and the worker.
    fn turn(&mut self, context: &Context<'_>, log: &[Entry]) -> RepairJobs {
        let damage = self.machine.store().damage();
        if damage != self.damage {
            self.damage.clone_from(&damage);
            self.events.push(RepairEvent::Damage(damage));
        }
        let mut jobs = core::mem::take(&mut self.jobs);
        for event in core::mem::take(&mut self.events) {
            self.repair.handle(context, event, &mut jobs);
        }
        if self.repair.take_persist(context.applied) {
            self.machine.store().persist().unwrap();
            self.repair.on_persisted(context.applied);
        }
        self.repair.step(context, &mut jobs);
        self.completed.extend(jobs.completed);
        for job in jobs.applier.drain(..) {
            if let HoldJob::Resume(resume) = job {
                self.hold.resume(&self.machine, &resume).unwrap();
                self.apply(log);
                self.events.push(self.hold.resumed());
                self.rounds += 1;
            } else {
                self.events.push(self.hold.pause(&self.machine));
            }
        }
        let read = |range: core::ops::RangeInclusive<LogIndex>, _| {
            assert!(*range.start() > context.origin, "the log no longer has these entries");
            let asked = log.iter().filter(|entry| range.contains(&entry.index)).take(7);
            let is_readable = |entry: &&Entry| !self.unreadable.contains(&entry.index.value());
            Some(asked.take_while(is_readable).cloned().collect())
        };
        jobs.work.retain(|job| self.may_rebuild || !matches!(job, WorkerJob::Rebuild(_)));
        for job in jobs.work.drain(..) {
            self.events.extend(self.worker.execute(job, &read).unwrap());
        }
        self.apply(log);
        jobs
    }
}

pub(super) struct Group {
    pub(super) now: Instant,
    pub(super) members: BTreeMap<u64, Member>,
    log: Vec<Entry>,
    membership: Membership,
}

impl Group {
    /// Members that have all applied and persisted 100 entries.
    pub(super) fn of(size: u64) -> Self {
        let membership = Membership::of((1..=size).map(NodeId::new));
        let first = founding::entry(LogStart::default(), &membership);
        let log = [first].into_iter().chain((2..=LAST).map(put)).collect();
        let members = (1..=size).map(|id| (id, Member::start(MemoryFiles::new()))).collect();
        let mut group = Self { now: Instant::from_nanos(1), members, log, membership };
        group.persist_at(&vec![100; size as usize]);
        group
    }

    pub(super) fn member(&mut self, id: u64) -> &mut Member {
        self.members.get_mut(&id).unwrap()
    }

    /// Replaces an entry that no member has applied with the request for an anchor.
    pub(super) fn request_anchor(&mut self, index: u64) {
        self.replace(index, anchor_request(NodeId::new(1)));
    }

    /// Replaces an entry that no member has applied.
    pub(super) fn replace(&mut self, index: u64, op: Op) {
        self.log[index as usize - 1] = entry(index, op);
    }

    /// Delays the entries after one that is not older than any member's state.
    pub(super) fn pause_after(&mut self, index: usize) {
        let delay = |entry: &mut Entry| entry.time = LogTime::from_millis(entry.index.value() + 10);
        self.log[index..].iter_mut().for_each(delay);
    }

    /// Lets each member apply the log up to an index, and persist.
    pub(super) fn persist_at(&mut self, indexes: &[u64]) {
        for (member, &index) in self.members.values_mut().zip(indexes) {
            member.commit = index;
            member.apply(&self.log);
            member.machine.store().persist().unwrap();
            member.repair.on_persisted(member.machine.head().index);
        }
        self.pass_for(Duration::from_secs(1));
    }

    pub(super) fn pass_for(&mut self, span: Duration) {
        let end = self.now.after(span);
        self.until("the time has passed", |group| group.now >= end);
    }

    pub(super) fn until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) {
        let end = self.now.after(Duration::from_secs(100));
        while !holds(self) {
            let statuses = Vec::from_iter(self.members.values().map(|one| one.repair.status()));
            assert!(self.now < end, "waited in vain until {what}: {statuses:#?}");
            self.now = self.now.after(Duration::from_millis(20));
            (1..=self.members.len() as u64).for_each(|id| self.turn(id));
        }
    }

    fn turn(&mut self, id: u64) {
        let own_id = NodeId::new(id);
        let mut levels = Levels::new(own_id, Support::capped_at(0), 1);
        let up = self.members.iter().filter(|(_, member)| member.is_up);
        levels.connected.extend(up.map(|(id, _)| NodeId::new(*id)));
        let Some(member) = self.members.get_mut(&id).filter(|member| member.is_up) else { return };
        let (applied, origin) = (member.machine.head().index, LogIndex::new(member.origin));
        let (now, term, membership) = (self.now, Term::new(1), &self.membership);
        let context = Context { now, own_id, term, applied, origin, membership, levels: &levels };
        let (jobs, store) = (member.turn(&context, &self.log), Arc::clone(member.machine.store()));
        for (to, message) in jobs.messages {
            let to = self.member(to.value());
            to.events.extend(to.is_up.then_some(RepairEvent::Message { from: own_id, message }));
        }
        for send in jobs.snapshots {
            assert!(self.member(send.to.value()).repair.status().wants_snapshot);
            self.member(send.to.value()).install(store.as_ref());
        }
    }

    /// Commits the whole log, waits for all repairs, and compares each state with one without damage.
    pub(super) fn heals(&mut self) {
        self.members.values_mut().for_each(|member| member.commit = LAST);
        self.pass_for(Duration::from_millis(100));
        let is_done =
            |member: &Member| member.applied() == LAST && !member.repair.status().is_active;
        self.until("all are repaired", |group| group.members.values().all(is_done));
        let mut sound =
            Machine::open(Arc::new(MemoryStore::new()), MachineConfig::default()).unwrap();
        while sound.apply(&self.log).unwrap().head.index.value() < LAST {}
        let rows = |machine: &Machine| -> Vec<Row> {
            machine.store().scan(&[], None).map(Result::unwrap).collect()
        };
        for (id, member) in &self.members {
            assert!(rows(&member.machine) == rows(&sound), "member {id} has other rows");
        }
    }
}
