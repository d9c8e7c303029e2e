//! The operators against naive models, restored from checkpoints on the way; and back-pressure in bytes.

use core::{
    cell::Cell,
    pin::{Pin, pin},
    task::{Context, Poll, Waker},
    time::Duration,
};
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use futures_util::{StreamExt, future::join, stream};
use proptest::prelude::*;

use crate::*;

mod checkpoints;
mod time;

type Event = Record<u8, u64>;
type Results = BTreeSet<Windowed<u8, u64>>;

fn ms(millis: i64) -> Duration {
    Duration::from_millis(millis as u64)
}

/// Events out of order. Each has a bit of its own, so a sum shows which were counted.
fn events() -> impl Strategy<Value = Vec<Event>> {
    prop::collection::vec((0..3u8, -40..0i64), 0..60).prop_map(|events| {
        (0..).zip(events).map(|(i, (key, lag))| Record::new(key, i * 3 + lag, 1 << i)).collect()
    })
}

/// The final results and the late events. The operator is replaced by a restored one every few events.
fn run<O>(new: impl Fn() -> O, events: &[Event], delay: i64) -> (Results, u64)
where
    O: Operator<In = Event, Out = Change<Windowed<u8, u64>>> + Stateful,
{
    let mut operator = new();
    let (mut out, mut checkpoints, mut late) = (Vec::new(), Vec::new(), 0);
    for (number, event) in events.iter().enumerate() {
        if let Err(Late(event)) = operator.event(event.clone(), &mut out) {
            late += event.value;
        }
        let watermark = operator.advance(event.time - delay, &mut out);
        assert!(out.iter().all(|change| change.row.window.end - 1 <= watermark));
        if number % 3 == 0 {
            checkpoints.push(operator.checkpoint(number == 30));
        }
        if number % 9 == 0 {
            operator = new();
            checkpoints.iter().for_each(|checkpoint| operator.restore(checkpoint).unwrap());
        }
    }
    operator.advance(END, &mut out);
    assert_eq!(operator.state_bytes(), 0, "closed windows leave no state");
    let mut table = Results::new();
    for Change { kind, row } in out {
        assert!(if kind.adds() { table.insert(row) } else { table.remove(&row) });
    }
    (table, late)
}

proptest! {
    #[test]
    fn an_event_counts_in_exactly_the_windows_that_accept_it(
        events in events(),
        (step, size, offset) in (1..12i64, prop_oneof![1..25i64, 100..200i64], -9..9i64),
        cumulating: bool,
        delay in 0..20i64,
        lateness in prop_oneof![Just(0), 0..30i64],
    ) {
        let size = if cumulating { step * (size % 5 + 1) } else { size };
        let all = (-300..250).map(|n| Window {
            start: offset + if cumulating { (n * step).div_euclid(size) * size } else { n * step },
            end: offset + n * step + if cumulating { step } else { size },
        });
        let windows = if cumulating { Windows::cumulating } else { Windows::hopping };
        let windows = windows(ms(step), ms(size)).aligned_to(offset);
        let (mut sums, mut late, mut watermark) = (BTreeMap::new(), 0, Time::MIN);
        for event in &events {
            let own: Vec<_> = all.clone().filter(|w| (w.start..w.end).contains(&event.time)).collect();
            prop_assert_eq!(&own, &windows.containing(event.time).collect::<Vec<_>>());
            let accepts = |window: &Window| window.end - 1 + lateness > watermark;
            for window in own.iter().copied().filter(accepts) {
                *sums.entry((window, event.key)).or_insert(0) += event.value;
            }
            if own.last().is_some_and(|window| !accepts(window)) {
                late += event.value;
            }
            watermark = watermark.max(event.time - delay);
        }
        let expected = sums.into_iter().map(|((window, key), value)| Windowed { window, key, value });
        let new = || WindowAggregate::new(windows, Sum).allowed_lateness(ms(lateness));
        prop_assert_eq!(run(new, &events, delay), (expected.collect(), late));
    }

    #[test]
    fn sessions_merge_until_they_expire(
        events in events(),
        (gap, delay) in (1..15i64, 0..30i64),
        lateness in prop_oneof![Just(0), 0..30i64],
    ) {
        let (mut sessions, mut late, mut watermark) = (Results::new(), 0, Time::MIN);
        for &Record { key, time, mut value } in &events {
            let accepts = |window: Window| window.end - 1 + lateness > watermark;
            let mut window = Window { start: time, end: time + gap };
            for other in sessions.extract_if(.., |other| {
                let Window { start, end } = other.window;
                other.key == key && accepts(other.window) && start <= time + gap && end >= time
            }) {
                window.start = window.start.min(other.window.start);
                window.end = window.end.max(other.window.end);
                value += other.value;
            }
            if accepts(window) {
                sessions.insert(Windowed { window, key, value });
            } else {
                late += value;
            }
            watermark = watermark.max(time - delay - 1);
        }
        let new = || SessionAggregate::new(ms(gap), Sum).allowed_lateness(ms(lateness));
        prop_assert_eq!(run(new, &events, delay), (sessions, late));
    }

    #[test]
    fn an_event_meets_the_value_of_its_time(left in events(), right in events()) {
        let timed = |events: &[Event]| stream::iter(events.to_vec()).watermarks(ms(40), |e| e.time);
        let joined = timed(&left).align(timed(&right)).pipe(AsOfJoin::default());
        let found = drive(pin!(joined.events().map(|pair| pair.value).collect::<Vec<_>>()));
        let mut left = left.clone();
        left.sort_by_key(|event| event.time);
        let expected = left.iter().map(|event| {
            let earlier = right.iter().filter(|r| r.key == event.key && r.time <= event.time);
            (event.value, earlier.max_by_key(|r| r.time).map(|r| r.value))
        });
        prop_assert_eq!(found, Poll::Ready(expected.collect()));
    }
}

/// Polls a future until it is ready, or waits without having been woken.
fn drive<F: Future>(mut future: Pin<&mut F>) -> Poll<F::Output> {
    struct Woken(AtomicBool);
    impl std::task::Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let woken = Arc::new(Woken(AtomicBool::new(false)));
    loop {
        let poll = future.as_mut().poll(&mut Context::from_waker(&Waker::from(woken.clone())));
        if poll.is_ready() || !woken.0.swap(false, Ordering::Relaxed) {
            return poll;
        }
    }
}

#[test]
fn memory_stays_constant_with_a_sink_that_never_reads() {
    let peak = |events: i64, size: usize| {
        let read = Cell::new(0);
        let memory = allocation_counter::measure(|| {
            let (sender, sink) = channel(BUFFER_BYTES);
            let results = stream::iter(0..events)
                .inspect(|_| read.set(read.get() + 1))
                .watermarks(ms(0), |time| *time)
                .pipe(map(|time| Record::new("k".repeat(size), time, ())))
                .pipe(WindowAggregate::new(Windows::tumbling(ms(2)), Count));
            let mut pipeline = pin!(sender.send_all(results));
            (0..1_000).for_each(|_| assert!(drive(pipeline.as_mut()).is_pending()));
            assert!(sink.buffered_bytes() >= BUFFER_BYTES);
            drop(sink);
            assert_eq!(drive(pipeline), Poll::Ready(Err(Closed)));
        });
        (memory.bytes_max, read.get())
    };
    for size in [10, 1_000, 8_000] {
        let (bytes, read) = peak(1_000_000, size);
        assert_eq!((bytes, read), peak(10_000, size));
        assert!(bytes < 3 * BUFFER_BYTES as u64, "{bytes} bytes for events of {size}");
    }
}

#[test]
fn windows_that_close_together_are_emitted_at_the_pace_of_the_sink() {
    let memory = allocation_counter::measure(|| {
        let results = stream::iter([Record::new((), 0, ())])
            .watermarks(ms(0), |event| event.time)
            .pipe(WindowAggregate::new(Windows::hopping(ms(1), ms(50_000)), Count));
        assert_eq!(drive(pin!(results.events().count())), Poll::Ready(50_000));
    });
    assert!(memory.bytes_max < 4_000, "{memory:?}");
}

#[test]
fn every_late_event_reaches_its_output_through_a_full_channel() {
    let (sender, late) = channel(1);
    let results = stream::iter([50, 1, 2, 51, 3].map(|time| Record::new((), time, ())))
        .watermarks(ms(5), |event| event.time)
        .pipe(WindowAggregate::new(Windows::tumbling(ms(10)), Count))
        .late_to(sender);
    let count = results.late_count();
    let results = results.events().map(|change| change.row.value).collect::<Vec<_>>();
    let both = join(results, late.map(|event| event.time).collect::<Vec<_>>());
    assert_eq!(drive(pin!(both)), Poll::Ready((vec![2], vec![1, 2, 3])));
    assert_eq!(count.get(), 3);
}

#[test]
fn a_channel_holds_one_item_with_no_capacity_and_all_with_the_largest() {
    for (capacity, held) in [(0, 1), (usize::MAX, 100)] {
        let (mut sender, receiver) = channel(capacity);
        let sent = (0..100).filter(|item| drive(pin!(sender.send(*item))).is_ready()).count();
        drop(sender);
        assert_eq!((sent, drive(pin!(receiver.count()))), (held, Poll::Ready(held)));
    }
}

#[test]
fn a_panic_before_a_channel_does_not_close_the_windows_after_it() {
    let (sender, receiver) = channel(BUFFER_BYTES);
    let first_half = stream::iter([1, 2, 0]).map(|n| Record::new((), 10 / n, ()));
    let sending = AssertUnwindSafe(|| drive(pin!(sender.send_all(first_half))));
    assert!(catch_unwind(sending).is_err());
    let mut results = receiver
        .watermarks(ms(0), |event| event.time)
        .pipe(WindowAggregate::new(Windows::tumbling(ms(60)), Count))
        .events();
    let panic = catch_unwind(AssertUnwindSafe(|| drive(pin!(results.next())))).unwrap_err();
    assert_eq!(panic.downcast_ref(), Some(&"the task that sends to this channel panicked"));
}

#[test]
fn a_checkpoint_has_only_what_changed_and_a_cut_one_is_refused() {
    let mut counts = KeyedAggregate::new(Count);
    (0..10_000u32).for_each(|key| assert_eq!(counts.add(key, &()).count(), 1));
    let first = counts.checkpoint(false);
    (0..100).for_each(|_| assert_eq!(counts.add(7, &()).count(), 2));
    assert!(counts.retract(&8, &()).eq([Change { kind: ChangeKind::Delete, row: 1 }]));
    let second = counts.checkpoint(false);
    assert!(second.len() < 40, "{second:?}");
    let mut restored = KeyedAggregate::<u32, (), _>::new(Count);
    restored.restore(&first).unwrap();
    restored.restore(&second).unwrap();
    assert_eq!([7, 8, 9].map(|key| restored.get(&key)), [Some(101), None, Some(1)]);
    assert_eq!(restored.restore(&first[..first.len() - 1]), Err(CheckpointError::Damaged));
}

#[test]
fn extreme_times_and_durations_do_not_overflow() {
    let events = [Time::MIN, 0, Time::MAX, Time::MIN].map(|time| Record::new(0, time, 1));
    for size in [ms(1), Duration::MAX] {
        for origin in [Time::MIN, Time::MAX] {
            let windows = Windows::tumbling(size).aligned_to(origin);
            let new = || WindowAggregate::new(windows, Sum).allowed_lateness(size);
            assert_eq!(run(new, &events, 0).0.len(), 3);
        }
        let new = || SessionAggregate::new(size, Sum).allowed_lateness(size);
        assert_eq!(run(new, &events, 0).0.len(), 3);
    }
}

#[test]
fn a_day_that_slides_by_the_minute_takes_few_merges_for_each_window() {
    let merges = Cell::new(0);
    let sum = Reduce(|a: u64, b| {
        merges.update(|count| count + 1);
        a + b
    });
    let mut days = WindowAggregate::new(Windows::hopping(ms(1), ms(1_440)), sum);
    let mut out = Vec::new();
    (0..1_440).for_each(|time| days.event(Record::new((), time, 1), &mut out).unwrap());
    days.advance(END, &mut out);
    assert!(out.iter().map(|change| change.row.value).eq((1..1_440).chain((1..=1_440).rev())));
    assert!(merges.get() < 20 * out.len(), "{merges:?}");
}
