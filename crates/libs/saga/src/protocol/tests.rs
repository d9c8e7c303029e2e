//! Tests of the definitions, the targets, the machine and the barrier's decision.

use quorate_proto::{
    event::v1::RecordedEvent,
    kv::v1::{KeyValue, compare, request_op},
    transaction::v1::WriteRequest,
};
use quorate_types::{Duration, LogTime};

use super::{
    Cancellation, Decision, Definition, Found, Input, Machine, Mark, Operation, Outcome, Output,
    Queue, Saga, State, Step, Target, decide,
};

/// One saga's key and stream, and the calls that its runners have made.
#[derive(Default)]
struct World {
    stored: Option<KeyValue>,
    revision: u64,
    now: LogTime,
    events: Vec<String>,
    recorded: Vec<RecordedEvent>,
    /// The key after each write, with the number of events until then.
    versions: Vec<(KeyValue, usize)>,
    calls: Vec<String>,
}

impl World {
    fn start(definition: &Definition) -> Self {
        let mut world = Self::default();
        world.write(Queue::default().start("s", definition).expect("it is valid"));
        world
    }

    fn write(&mut self, write: WriteRequest) -> Input {
        let keys = write.keys.expect("each write has keys");
        if let Some(compare::Target::ModRevision(expected)) = keys.compare[0].target
            && self.stored.as_ref().map(|kv| kv.mod_revision) != Some(expected)
        {
            return Input::NotWritten;
        }
        self.revision += 1;
        self.stored = match keys.success[0].request.clone() {
            Some(request_op::Request::Put(put)) => Some(KeyValue {
                value: put.value,
                mod_revision: self.revision,
                ..Default::default()
            }),
            _ => None,
        };
        for event in write.events.into_iter().flat_map(|append| append.events) {
            self.events.push(event.r#type.clone());
            let (r#type, data) = (event.r#type, event.data);
            self.recorded.push(RecordedEvent { r#type, data, ..RecordedEvent::default() });
        }
        self.versions.extend(self.stored.clone().map(|stored| (stored, self.recorded.len())));
        Input::Written(self.revision)
    }

    /// Runs the saga with a new machine after each wait. Calls other than `failing` succeed.
    fn run(&mut self, failing: &[(&str, Outcome)]) -> Option<State> {
        let (mut runner, mut input) = (machine(), Input::Read(self.stored.clone()));
        loop {
            input = match runner.step(self.now, input) {
                Output::Call(request) => {
                    let call = format!("{} {}", request.call.operation, request.call.step);
                    let failure = failing.iter().find(|(name, _)| *name == call);
                    self.calls.push(call);
                    Input::Called(
                        failure.map_or(Outcome::Succeeded, |(_, outcome)| outcome.clone()),
                    )
                }
                Output::Write(write) => self.write(write),
                Output::Wait(until) => {
                    (self.now, runner) = (until, machine());
                    Input::Read(self.stored.clone())
                }
                Output::Done(state) => return state,
                Output::Malformed(invalid) => panic!("{invalid}"),
            };
        }
    }
}

fn target(url: &str) -> Target {
    url.parse().expect("it is valid")
}

fn machine() -> Machine {
    Machine::new(Queue::default(), "s".to_owned(), vec![target("http://p")].into())
}

/// The steps `a`, `b` and `c`; `b` has only an action.
fn three_steps() -> Definition {
    let step = |name| Step::new(name, "http://p/do").timeout(Duration::from_secs(1));
    let full = |name| step(name).compensation("http://p/undo").confirm("http://p/confirm");
    Definition::new([full("a"), step("b"), full("c")]).attempts(2)
}

fn refused() -> Outcome {
    Outcome::Refused("no".to_owned())
}

#[test]
fn confirmations_follow_all_actions_and_the_end_deletes_the_key() {
    let mut world = World::start(&three_steps());
    assert_eq!(world.run(&[]), Some(State::Completed));
    assert_eq!(world.calls, ["action a", "action b", "action c", "confirm a", "confirm c"]);
    assert_eq!(world.events[4..], ["StepConfirmed", "StepConfirmed", "SagaCompleted"]);
    assert_eq!((world.run(&[]), world.calls.len()), (None, 5));
}

#[test]
fn a_refused_or_unknown_step_is_compensated_before_the_earlier_ones() {
    // Attempts at 0, 100, 300 and 700 ms fit into the time limit.
    for (outcome, attempts, millis) in
        [(refused(), 1, 0), (Outcome::Unknown(String::new()), 4, 1_000)]
    {
        let mut world = World::start(&three_steps());
        assert_eq!(world.run(&[("action c", outcome)]), Some(State::Compensated));
        assert_eq!(world.calls[2 + attempts..], ["compensate c", "compensate a"]);
        assert_eq!(world.now.as_millis(), millis);
    }
}

#[test]
fn a_stuck_saga_continues_where_it_was_and_only_after_a_retry() {
    let compensation = [("action b", refused()), ("compensate a", refused())];
    let confirmation = [("confirm c", refused())];
    for (failing, call, end) in [
        (&compensation[..], "compensate a", State::Compensated),
        (&confirmation[..], "confirm c", State::Completed),
    ] {
        let mut world = World::start(&three_steps());
        assert_eq!(world.run(failing), Some(State::Stuck));
        assert_eq!(world.calls.iter().filter(|made| *made == call).count(), 2);
        world.calls.clear();
        assert_eq!(world.run(&[]), None);
        world.write(Queue::default().retry("s", world.stored.as_ref().unwrap()).unwrap());
        assert_eq!(world.run(&[]), Some(end));
        assert_eq!(world.calls, [call]);
    }
}

#[test]
fn a_stale_runner_changes_nothing_and_calls_no_further_step() {
    let mut world = World::start(&three_steps());
    let mut stale = machine();
    assert!(matches!(stale.step(world.now, Input::Read(world.stored.clone())), Output::Call(_)));
    world.run(&[("action a", refused()), ("compensate a", refused())]);
    let Output::Write(write) = stale.step(world.now, Input::Called(Outcome::Succeeded)) else {
        panic!("a success is stored");
    };
    let input = world.write(write);
    assert!(matches!(stale.step(world.now, input), Output::Wait(_)));
}

#[test]
fn a_cancellation_compensates_the_due_step_and_the_earlier_ones_until_the_last_action_is_stored() {
    let mut whole = World::start(&three_steps());
    whole.run(&[]);
    let only_a = ["compensate a"].as_slice();
    let expected =
        [Some(only_a), Some(only_a), Some(&["compensate c", "compensate a"]), None, None];
    assert_eq!(whole.versions.len(), expected.len());
    for ((stored, _), calls) in whole.versions.into_iter().zip(expected) {
        let cancel =
            |stored: &KeyValue| Queue::default().cancel("s", Found::stored(stored).unwrap(), "why");
        let (Cancellation::Write(write), Some(calls)) = (cancel(&stored), calls) else {
            assert!(matches!((cancel(&stored), calls), (Cancellation::TooLate, None)));
            continue;
        };
        let mut world = World { stored: Some(stored), revision: 100, ..World::default() };
        world.write(write);
        assert!(matches!(cancel(world.stored.as_ref().unwrap()), Cancellation::Needless));
        assert_eq!(world.run(&[]), Some(State::Compensated));
        assert_eq!(world.calls, calls);
    }
}

#[test]
fn the_events_of_a_saga_restore_its_progress_at_every_point() {
    let stuck = [("action c", refused()), ("compensate a", refused())];
    for failing in [&[][..], &stuck[..]] {
        let mut world = World::start(&three_steps());
        world.run(failing);
        let progress =
            |Found { saga, .. }| (saga.operation, saga.step, saga.cause, saga.definition);
        for (stored, count) in &world.versions {
            let replayed = Found::replayed(&world.recorded[..*count]).unwrap();
            assert_eq!(progress(replayed), progress(Found::stored(stored).unwrap()));
            assert!(Found::replayed(&world.recorded[1..*count]).is_none());
        }
    }
}

#[test]
fn the_largest_saga_with_the_longest_errors_fits_into_64_kib() {
    let mut definition = three_steps();
    definition.steps[0] = definition.steps[0].clone().payload("x".repeat(60_900).into());
    let long = Outcome::Refused("\"\u{1}".repeat(9_000));
    let mut world = World::start(&definition);
    world.run(&[("action a", long.clone()), ("compensate a", long)]);
    let value = world.stored.unwrap().value;
    assert!(value.len() <= 64 * 1024 && Saga::from_json(&value).unwrap().error.ends_with("..."));
}

#[test]
fn only_urls_below_an_allowed_one_are_covered() {
    let allowed = target("http://Bank/api/");
    for url in ["http://bank:80/api", "http://bank/api/pay", "http://bank/api?x=%2F"] {
        assert!(allowed.covers(&target(url)), "{url}");
    }
    for url in
        ["http://bank/api2", "https://bank:80/api", "http://bank:81/api", "http://bank.x/api"]
    {
        assert!(!allowed.covers(&target(url)), "{url}");
    }
    let paths = ["/..", "/../x", "/%2e%2e/x", "/..;/x", "//x", "/\\..", "/x#y", "/ x"];
    for url in paths.map(|path| format!("http://bank/api{path}")) {
        assert!(url.parse::<Target>().is_err(), "{url}");
    }
    for url in ["bank", "ftp://bank", "http://", "http://bank:", "http://::1", "http://bank:1@x"] {
        assert!(url.parse::<Target>().is_err(), "{url}");
    }
    assert!(target("grpc://[::1]:80").covers(&target("grpc://[0::1]/a.B/C")));
}

#[test]
fn what_is_wrong_in_a_definition_is_named() {
    for (steps, text) in [
        ("", "0 steps"),
        (r#"{"name":"a b","action":"http://p"}"#, "\"a b\""),
        (r#"{"name":"a","action":"http://p","undo":"http://p"}"#, "undo"),
        (r#"{"name":"a","action":"http://p","timeout_ms":0}"#, "timeout_ms"),
        (r#"{"name":"a","action":"http://p","confirm":"grpc://p/M"}"#, "METHOD"),
        (r#"{"name":"a","action":"http://p"},{"name":"a","action":"http://p"}"#, "two steps"),
    ] {
        let error = Definition::from_json(format!("{{\"steps\":[{steps}]}}").as_bytes());
        assert!(error.unwrap_err().to_string().contains(text), "{steps}");
    }
    let large = Step::new("a", "http://p").payload("x".repeat(62_000).into());
    assert!(Queue::default().start("s", &Definition::new([large])).is_err());
    assert!(Queue::default().start("a/b", &three_steps()).is_err());
}

#[test]
fn a_payload_is_not_rounded_and_its_layout_does_not_count() {
    let with = |payload: &str| {
        let json =
            format!(r#"{{"steps":[{{"name":"a","action":"http://p","payload":{payload}}}]}}"#);
        Definition::from_json(json.as_bytes()).unwrap()
    };
    let exact = "12345678901234567890.10";
    let stored = World::start(&with(exact)).stored.unwrap();
    assert_eq!(Saga::from_json(&stored.value).unwrap().due_step().payload_json(), exact);
    assert_eq!(with(r#"{"a":1,"b":2}"#), with(r#"{"b": 2, "a": 1}"#));
    assert_ne!(with("1"), with("2"));
    assert_eq!(with("[1.50, 1e-07]"), with("[1.5,0.0000001]"));
    assert_ne!(with("[100000000000000000001]"), with("[100000000000000000002]"));
    assert_ne!(with(r#"{"a":1.000000000000000001}"#), with(r#"{"a":1.000000000000000002}"#));
}

#[test]
fn in_any_order_of_calls_the_barrier_runs_each_once_and_no_action_after_a_compensation() {
    use Operation::{Action, Compensate, Confirm};
    for order in 0..3_usize.pow(5) {
        let (mut mark, mut ran, mut is_compensated) = (Mark::New, Vec::new(), false);
        for place in 0..5 {
            let operation = [Action, Compensate, Confirm][order / 3_usize.pow(place) % 3];
            let decision;
            (decision, mark) = decide(mark, operation);
            ran.extend((decision == Decision::Run).then_some(operation));
            is_compensated |= operation == Compensate && decision != Decision::Refuse;
            assert!(operation != Action || (decision == Decision::Refuse) == is_compensated);
        }
        assert!(matches!(ran[..], [] | [Action] | [Action, Compensate | Confirm]), "{ran:?}");
        assert_eq!(ran == [Action], mark == Mark::Done);
    }
}

#[test]
fn a_saga_with_an_address_that_can_never_work_does_not_start() {
    let json = String::from_utf8(three_steps().to_json().unwrap()).unwrap();
    for host in ["10.0.0.256", "a..b", "bank:0"] {
        let wrong = json.replacen("://", &format!("://{host}/"), 1);
        let error = Definition::from_json(wrong.as_bytes()).unwrap_err();
        assert!(error.to_string().contains("is not HOST:PORT"), "{error}");
    }
}
