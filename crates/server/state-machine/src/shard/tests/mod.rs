//! Shard sets in the state machine. The simulator searches further.

mod commands;
mod handover;
mod limits;
mod loads;

use std::collections::BTreeMap;

use crate::{Applied, testing::Harness};
use quorate_proto::{
    command::v1::{AdvanceTime, Reason, command::Op, outcome::Result as Answer},
    discovery::v1::{
        Health, InstanceState, RegisterRequest, SetInstanceHealthRequest, SetInstanceStateRequest,
    },
    session::v1::{CloseSessionRequest, OpenSessionRequest},
    shard::v1::{
        DefineRequest, DescribeRequest, DescribeResponse, Grant, JoinRequest, PinRequest,
        ReportRequest, Shard, ShardSet, member, shard::State,
    },
    shard_lock,
};

/// The name of the set, and of its service.
const NAME: &str = "shop/carts";

fn seconds(seconds: i64) -> Option<prost_types::Duration> {
    Some(prost_types::Duration { seconds, nanos: 0 })
}

fn settings(shard_count: u32) -> ShardSet {
    ShardSet { name: NAME.into(), service: NAME.into(), shard_count, ..ShardSet::default() }
}

fn define(set: ShardSet) -> Op {
    Op::DefineShards(DefineRequest { set: Some(set), ..DefineRequest::default() })
}

fn instance(id: &str, session_id: u64) -> RegisterRequest {
    let (service, instance_id, address) = (NAME.into(), id.into(), "10.0.0.1:80".into());
    RegisterRequest { service, instance_id, address, session_id, ..RegisterRequest::default() }
}

fn join(name: &str, id: &str, session_id: u64) -> Op {
    let (name, instance_id) = (name.into(), id.into());
    Op::JoinShards(JoinRequest { name, instance_id, session_id, ..JoinRequest::default() })
}

fn pin(shard: u32, id: &str) -> Op {
    let (name, instance_id) = (NAME.into(), id.into());
    Op::PinShard(PinRequest { name, shard, instance_id, ..PinRequest::default() })
}

/// One set and its members.
struct Fleet {
    h: Harness,
    sessions: BTreeMap<String, u64>,
}

impl Fleet {
    /// A set whose members have joined before its first pass.
    fn new(set: ShardSet, ids: &[&str]) -> Self {
        let mut fleet = Self { h: Harness::new(), sessions: BTreeMap::new() };
        fleet.ok(define(set));
        ids.iter().for_each(|id| fleet.start(id));
        fleet.wait(100);
        fleet
    }

    #[track_caller]
    fn ok(&mut self, op: Op) -> Answer {
        let response = self.h.outcome(op).result.expect("it has a result");
        assert!(!matches!(response, Answer::Refusal(_)), "{response:?}");
        response
    }

    #[track_caller]
    fn refused(&mut self, op: Op, reason: Reason) {
        let refusal = self.h.refused(op);
        assert_eq!(refusal.reason(), reason, "{}", refusal.message);
    }

    fn open_session(&mut self) -> u64 {
        self.ok(Op::OpenSession(OpenSessionRequest::default()));
        self.h.index().value()
    }

    fn start(&mut self, id: &str) {
        self.start_as(instance(id, 0));
    }

    fn start_as(&mut self, instance: RegisterRequest) {
        let (id, session_id) = (instance.instance_id.clone(), self.open_session());
        self.ok(Op::Register(RegisterRequest { session_id, ..instance }));
        self.ok(join(NAME, &id, session_id));
        self.sessions.insert(id, session_id);
    }

    fn stop(&mut self, id: &str) {
        let session_id = self.sessions[id];
        self.ok(Op::CloseSession(CloseSessionRequest { session_id, ..Default::default() }));
    }

    fn set_health(&mut self, id: &str, health: Health) {
        let (service, instance_id, health) = (NAME.into(), id.into(), health.into());
        let request =
            SetInstanceHealthRequest { service, instance_id, health, ..Default::default() };
        self.ok(Op::SetInstanceHealth(request));
    }

    fn set_state(&mut self, id: &str, state: InstanceState) {
        let (service, instance_id, state) = (NAME.into(), id.into(), state.into());
        let request = SetInstanceStateRequest { service, instance_id, state, ..Default::default() };
        self.ok(Op::SetInstanceState(request));
    }

    /// Lets time pass, with an entry for each timer. Returns these entries.
    fn wait(&mut self, millis: u64) -> Vec<Applied> {
        let (end, mut entries) = (self.h.now_ms + millis, Vec::new());
        while let Some(due) = self.h.machine.next_timer().filter(|due| due.as_millis() <= end) {
            self.h.now_ms = self.h.now_ms.max(due.as_millis());
            entries.push(self.h.apply(Op::AdvanceTime(AdvanceTime {})));
            assert!(entries.len() < 1_000, "the timers do not stop");
        }
        self.h.now_ms = end;
        entries
    }

    /// The set, after a check that its rows agree with the locks.
    fn describe(&self) -> DescribeResponse {
        let view = self.h.view();
        let request = DescribeRequest { name: NAME.into(), ..DescribeRequest::default() };
        let described = view.describe_shards(&request).expect("it exists");
        for shard in &described.shards {
            let holder = view.lock_session(&shard_lock(NAME, shard.number), shard.fencing_token);
            assert_eq!(holder.expect("it is read").unwrap_or_default().value(), shard.session_id);
        }
        described
    }

    fn shard(&self, number: usize) -> Shard {
        self.describe().shards.remove(number)
    }

    fn members(&self) -> Vec<member::State> {
        self.describe().members.iter().map(|member| member.state()).collect()
    }

    /// The shards: `a` is owned, `a?b` preparing, `a>b` releasing, and `-a` unowned.
    fn picture(&self) -> String {
        let show = |shard: &Shard| {
            let sign = match shard.state() {
                State::Owned => "",
                State::Preparing => "?",
                State::Releasing => ">",
                State::Unowned | State::Unspecified => "-",
            };
            format!("{}{sign}{}", shard.owner, shard.next)
        };
        self.describe().shards.iter().map(show).collect::<Vec<_>>().join(" ")
    }

    /// Reports one step of a session; returns whether it applied.
    fn report(&mut self, session_id: u64, is_release: bool, shard: &Shard) -> bool {
        let mut request = ReportRequest { name: NAME.into(), session_id, ..Default::default() };
        let steps = if is_release { &mut request.released } else { &mut request.ready };
        steps.push(Grant { shard: shard.number, fencing_token: shard.fencing_token });
        matches!(self.ok(Op::ReportShards(request)), Answer::ReportShards(report) if report.ignored.is_empty())
    }

    /// Plays members that report each step, until nothing moves.
    fn settle(&mut self) -> String {
        for _ in 0..100 {
            self.wait(100);
            let mut shards = self.describe().shards;
            shards.retain(|shard| shard.next_session_id != 0);
            if shards.is_empty() {
                return self.picture();
            }
            for shard in shards {
                self.report(shard.next_session_id, false, &shard);
                assert!(self.report(shard.session_id, true, &shard));
            }
        }
        panic!("the moves do not stop: {}", self.picture());
    }
}
