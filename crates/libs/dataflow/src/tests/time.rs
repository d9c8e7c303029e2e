//! Watermarks: events in order, quiet sources, and the bounds of their settings.

use super::*;

/// The results of an operator for events without delay. It fails if one is late.
fn in_order<O: Operator>(
    operator: O,
    events: Vec<O::In>,
    time: impl FnMut(&O::In) -> Time,
) -> Vec<O::Out> {
    let piped = stream::iter(events).watermarks(Duration::ZERO, time).pipe(operator);
    let late = piped.late_count();
    let Poll::Ready(results) = drive(pin!(piped.events().collect())) else { panic!("it waits") };
    assert_eq!(late.get(), 0);
    results
}

/// Whether the watermarks change nothing, compared to those of a batch: one at the end.
fn equals_batch<O>(new: impl Fn() -> O, events: &[Event]) -> bool
where
    O: Operator<In = Event, Out = Change<Windowed<u8, u64>>>,
{
    let (mut batch, mut out) = (new(), Vec::new());
    events.iter().for_each(|event| batch.event(event.clone(), &mut out).unwrap());
    batch.advance(END, &mut out);
    let rows = |all: Vec<O::Out>| all.into_iter().map(|change| change.row).collect::<Results>();
    rows(out) == rows(in_order(new(), events.to_vec(), |event| event.time))
}

proptest! {
    #[test]
    fn events_in_order_are_never_late(
        steps in prop::collection::vec((0..3u8, prop_oneof![Just(0), 0..4i64]), 0..60),
        (step, parts) in (1..5i64, 1..4i64),
        first in prop_oneof![Just(0), Just(Time::MIN), Just(Time::MAX - 100)],
    ) {
        let mut time = first;
        let events: Vec<Event> = (0..).zip(steps).map(|(i, (key, step))| {
            time = time.saturating_add(step);
            Record::new(key, time, 1 << i)
        }).collect();
        for windows in [Windows::hopping, Windows::cumulating] {
            let windows = windows(ms(step), ms(step * parts));
            prop_assert!(equals_batch(|| WindowAggregate::new(windows, Sum), &events));
        }
        prop_assert!(equals_batch(|| SessionAggregate::new(ms(step), Sum), &events));

        let (right, left): (Vec<_>, Vec<_>) = events.iter().partition(|event| event.key == 0);
        let expected: Vec<_> = left.iter().map(|event| {
            (event.value, right.iter().rfind(|record| record.time <= event.time).map(|record| record.value))
        }).collect();
        let sides = events.iter().map(|event| {
            let record = Record::new((), event.time, event.value);
            if event.key == 0 { Side::Right(record) } else { Side::Left(record) }
        });
        let joined = in_order(AsOfJoin::default(), sides.collect(), |side| match side {
            Side::Left(record) | Side::Right(record) => record.time,
        });
        prop_assert_eq!(joined.into_iter().map(|record| record.value).collect::<Vec<_>>(), expected);
    }
}

#[test]
fn the_largest_delay_leaves_all_windows_to_the_end() {
    let results = stream::iter([1 << 50, 0].map(|time| Record::new((), time, ())))
        .watermarks(Duration::MAX, |event| event.time)
        .pipe(WindowAggregate::new(Windows::tumbling(ms(1)), Count));
    assert_eq!(drive(pin!(results.events().count())), Poll::Ready(2));
}

#[test]
fn windows_and_gaps_below_a_millisecond_are_refused() {
    for short in [Duration::ZERO, Duration::from_micros(999)] {
        assert!(catch_unwind(|| Windows::tumbling(short)).is_err());
        assert!(catch_unwind(|| Windows::hopping(short, ms(1))).is_err());
        assert!(catch_unwind(|| Windows::cumulating(ms(1), short)).is_err());
        assert!(catch_unwind(|| SessionAggregate::<(), (), _>::new(short, Count)).is_err());
    }
}

#[derive(Clone, Copy)]
enum Step {
    /// An event with this time.
    Event(Time),
    /// A tick at this reading of the clock.
    Tick(Option<Time>),
}

/// For each step, the counts of the windows of 100 ms that it closes. The clock starts at 0.
fn live(timeout: Duration, steps: &[Step]) -> Vec<Vec<u64>> {
    let clock = Cell::new(Some(0));
    let (mut events, input) = channel(BUFFER_BYTES);
    let (mut timer, ticks) = channel(BUFFER_BYTES);
    let mut counts = input
        .watermarks(Duration::ZERO, |event: &Record<(), ()>| event.time)
        .idle_timeout(timeout, ticks, || clock.get())
        .pipe(WindowAggregate::new(Windows::tumbling(ms(100)), Count))
        .events();
    let step = |step: &Step| {
        let sent = match *step {
            Step::Event(time) => drive(pin!(events.send(Record::new((), time, ())))),
            Step::Tick(now) => {
                clock.set(now);
                drive(pin!(timer.send(())))
            }
        };
        assert_eq!(sent, Poll::Ready(Ok(())));
        let mut closed = Vec::new();
        while let Poll::Ready(Some(change)) = drive(pin!(counts.next())) {
            closed.push(change.row.value);
        }
        closed
    };
    steps.iter().map(step).collect()
}

fn tick(now: Time) -> Step {
    Step::Tick(Some(now))
}

#[test]
fn a_quiet_source_closes_its_window_once_the_clock_has_passed_it_by_the_timeout() {
    let steps = [Step::Event(0), tick(99), tick(100), tick(129), tick(130), tick(131)];
    let closing = |timeout| live(timeout, &steps).iter().position(|closed| closed == &[1]);
    assert_eq!([Duration::ZERO, ms(30), Duration::MAX].map(closing), [Some(3), Some(5), None]);
}

#[test]
fn the_clock_closes_nothing_while_old_events_arrive_or_right_after_a_pause() {
    let event = Step::Event(5);
    let busy = [tick(900), event, tick(920), tick(925), event, tick(940), tick(945)];
    let behind = [Step::Tick(None), event, Step::Tick(None), Step::Tick(None), event];
    let paused = [tick(1_000), tick(9_000), event];
    let steps = [&busy[..], &behind, &paused, &[Step::Event(100)]].concat();
    let mut closed = live(ms(30), &steps);
    assert_eq!(closed.pop(), Some(vec![5]));
    assert!(closed.iter().all(Vec::is_empty));
}

#[test]
fn a_table_without_events_does_not_stop_a_join_if_it_has_an_idle_timeout() {
    let mut clock = 0..;
    let table = stream::pending::<Record<(), u8>>()
        .watermarks(Duration::ZERO, |change| change.time)
        .idle_timeout(ms(3), stream::repeat(()), || clock.next());
    let events =
        stream::iter([Record::new((), 7, 1)]).watermarks(Duration::ZERO, |record| record.time);
    let mut joined = events.align(table).pipe(AsOfJoin::default()).events();
    assert_eq!(drive(pin!(joined.next())), Poll::Ready(Some(Record::new((), 7, (1, None)))));
}
