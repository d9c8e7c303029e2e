//! A search for faults of consumer groups in the state machine alone, which takes many more steps
//! than the simulator in the same time. It has the same commands and the same model.

use prost::Message as _;

use crate::{
    Broken,
    invariants::{Given, Groups},
    world::actors::groups::command,
};
use quorate_proto::{
    command::v1::{AdvanceTime, Command, command::Op},
    event::v1::{AppendRequest, Event, TrimStreamRequest, trim_stream_request::Before},
    group::v1::{
        Action, CreateRequest, FetchRequest, Group, ListRequest, Progress, SeekRequest,
        SettleRequest, Settlement,
    },
};
use quorate_raft::{Entry, Payload};
use quorate_state_machine::{Applied, COMMAND_VERSION, Limits, MachineConfig, testing::Harness};
use quorate_types::{LogTime, Rng, Term};

/// The number of cases, and the commands of each.
const CASES: u64 = 12;
const STEPS: u64 = 400;

struct Case {
    h: Harness,
    model: Groups,
}

impl Case {
    fn apply(&mut self, op: Op) -> Result<Applied, Broken> {
        let origin = Some(self.h.next_origin());
        let command =
            Command { version: COMMAND_VERSION, origin, op: Some(op), ..Default::default() };
        let before = self.h.machine.head().clone();
        let entries = [Entry {
            index: before.index.next(),
            term: Term::new(1),
            time: LogTime::from_millis(self.h.now_ms),
            payload: Payload::Command(command.encode_to_vec().into()),
        }];
        let applied = self.h.machine.apply(&entries).expect("the store is in memory");
        self.model.check(&before, &entries, &applied, &self.h.view())?;
        Ok(applied)
    }

    /// Lets all timers fire. The counts must be final then.
    fn rest(&mut self) -> Result<Vec<Progress>, Broken> {
        while let Some(due) = self.h.machine.next_timer() {
            self.h.now_ms = self.h.now_ms.max(due.as_millis());
            let applied = self.apply(Op::AdvanceTime(AdvanceTime {}))?;
            self.model.recount(&applied, &self.h.view())?;
        }
        let groups = self.h.view().groups(&ListRequest::default()).unwrap().groups;
        assert!(groups.iter().all(|progress| !progress.provisional), "{groups:?}");
        Ok(groups)
    }

    /// Consumes until no group has a lag: each event that is counted can be fetched.
    fn drain(&mut self) -> Result<(), Broken> {
        for _ in 0..2_000 {
            let mut groups = self.rest()?;
            groups.retain(|progress| progress.lag > 0);
            if groups.is_empty() {
                return Ok(());
            }
            for group in groups.into_iter().filter_map(|progress| progress.group) {
                let (group, consumer) = (group.name, "last".to_owned());
                let fetch = FetchRequest { group: group.clone(), consumer, max: 100, wait: None };
                self.apply(Op::Fetch(fetch))?;
                let mut given = self.model.deliveries();
                given.retain(|given| given.delivery_id == self.h.index().value());
                let acknowledge = |&Given { position, delivery_id, .. }: &Given| Settlement {
                    position,
                    delivery_id,
                    action: Action::Acknowledge.into(),
                    ..Settlement::default()
                };
                let settlements = given.iter().map(acknowledge).collect();
                self.apply(Op::Settle(SettleRequest { group, settlements, ..Default::default() }))?;
            }
        }
        Err(Broken::new("group-drains", "a lag remains"))
    }
}

fn run(seed: u64) -> Result<(), Broken> {
    let mut rng = Rng::new(seed);
    // Small limits interrupt each kind of work.
    let small = Limits { keys: 16, released: 2, ..Limits::default() };
    let limits = if seed.is_multiple_of(2) { Limits::default() } else { small };
    let h = Harness::with(MachineConfig { limits, ..MachineConfig::default() });
    let mut case = Case { h, model: Groups::default() };
    let pause_max = [3, 40, 200][(seed % 3) as usize];
    for _ in 0..STEPS {
        case.h.now_ms += rng.below(pause_max);
        case.apply(command(&case.model.deliveries(), &mut rng))?;
    }
    case.drain()
}

#[test]
#[ignore = "slow: .ci/slow runs it"]
fn groups_follow_the_model_under_filters_trims_and_deletions() {
    for seed in 0..CASES {
        assert_eq!(run(seed), Ok(()), "case {seed}");
    }
}

/// Removes 100 events of a new group, and seeks to `from` before all are swept. Returns how many the
/// group has missed at the seek, and in the end.
fn missed_around_a_seek(from: u64) -> Result<[u64; 2], Broken> {
    let mut case = Case { h: Harness::new(), model: Groups::default() };
    let group = Some(Group { name: "g".into(), ..Group::default() });
    case.apply(Op::CreateGroup(CreateRequest { group, ..Default::default() }))?;
    for (stream, count) in [("kept", 2), ("s", 100)] {
        let (stream, event) = (stream.into(), Event { r#type: "T".into(), ..Event::default() });
        let events = vec![event; count];
        case.apply(Op::Append(AppendRequest { stream, events, ..Default::default() }))?;
    }
    let (stream, before) = ("s".into(), Some(Before::BeforeVersion(101)));
    case.apply(Op::TrimStream(TrimStreamRequest { stream, before, ..Default::default() }))?;
    case.apply(Op::SeekGroup(SeekRequest { group: "g".into(), from, ..Default::default() }))?;
    let at_seek = case.h.view().groups(&ListRequest::default()).unwrap().groups[0].missed_count;
    Ok([at_seek, case.rest()?[0].missed_count])
}

#[test]
fn only_a_seek_that_moves_a_group_ends_its_count_of_earlier_removals() {
    assert_eq!(missed_around_a_seek(1), Ok([32, 100]));
    assert_eq!(missed_around_a_seek(2), Ok([32, 32]));
}
