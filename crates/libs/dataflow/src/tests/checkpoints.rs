//! Checkpoints of other settings, and those of release 0.1.

use super::*;

fn windows<A: Aggregate<i64>>(windows: Windows, function: A) -> WindowAggregate<u8, i64, A> {
    WindowAggregate::new(windows, function)
}

fn sessions<A: Aggregate<i64>>(gap: i64, function: A) -> SessionAggregate<u8, i64, A> {
    SessionAggregate::new(ms(gap), function)
}

#[test]
fn each_operator_restores_only_checkpoints_of_its_own_settings() {
    let minute = Windows::tumbling(ms(60));
    let mut operators: Vec<Box<dyn Stateful>> = vec![
        Box::new(windows(minute, Sum)),
        Box::new(windows(minute, Count)),
        Box::new(windows(minute, (Sum, Count))),
        Box::new(windows(minute, (Count, Sum))),
        Box::new(windows(minute, Reduce(i64::max))),
        Box::new(windows(minute, Reduce(i64::min))),
        Box::new(windows(minute, Reduce(|a: i64, b| a | b))),
        Box::new(windows(minute, Sum).allowed_lateness(ms(1))),
        Box::new(windows(minute.aligned_to(1), Sum)),
        Box::new(windows(Windows::tumbling(ms(10)), Sum)),
        Box::new(windows(Windows::hopping(ms(10), ms(60)), Sum)),
        Box::new(windows(Windows::cumulating(ms(10), ms(60)), Sum)),
        Box::new(WindowAggregate::<u8, u64, _>::new(minute, Sum)),
        Box::new(WindowAggregate::<String, i64, _>::new(minute, Sum)),
        Box::new(sessions(60, Sum)),
        Box::new(sessions(10, Sum)),
        Box::new(sessions(60, Count)),
        Box::new(sessions(60, Sum).allowed_lateness(ms(1))),
        Box::new(KeyedAggregate::<u8, i64, _>::new(Sum)),
        Box::new(KeyedAggregate::<u8, i64, _>::new(Count)),
        Box::new(LatestJoin::<u8, i64, i64>::default()),
        Box::new(LatestJoin::<u8, i64, u64>::default()),
        Box::new(AsOfJoin::<u8, i64, i64>::default()),
        Box::new(AsOfJoin::<u8, u64, i64>::default()),
    ];
    for full in [true, false] {
        let checkpoints: Vec<_> =
            operators.iter_mut().map(|operator| operator.checkpoint(full)).collect();
        for (own, operator) in operators.iter_mut().enumerate() {
            for (of, checkpoint) in checkpoints.iter().enumerate() {
                match operator.restore(checkpoint) {
                    Ok(()) => assert_eq!(own, of),
                    Err(CheckpointError::OtherSettings { .. }) => assert_ne!(own, of),
                    Err(error) => panic!("{error}"),
                }
            }
        }
    }
}

/// Stored checkpoints have this text, so it must not change.
#[test]
fn a_refusal_names_both_settings_and_leaves_the_state() {
    let mut short = windows(Windows::tumbling(ms(10)), Sum);
    let mut out = Vec::new();
    short.event(Record::new(7, 1, 5), &mut out).unwrap();
    let refusal = short.restore(&sessions(60, (Count, Reduce(i64::max))).checkpoint(true));
    let saved = "sessions with a gap of 60 ms by u8, lateness 0 ms, count, max of i64".into();
    let own = "windows of 10 ms every 10 ms from 0 by u8, lateness 0 ms, sum of i64".into();
    assert_eq!(refusal, Err(CheckpointError::OtherSettings { saved, own }));
    short.advance(END, &mut out);
    assert_eq!(out[0].row.value, 5);
}

#[test]
fn checkpoints_of_release_0_1_load_unless_their_state_is_impossible() {
    fn results(
        mut operator: impl Stateful + Operator<Out = Change<Windowed<u8, i64>>>,
        checkpoint: &[u8],
    ) -> Result<Vec<(Time, i64)>, CheckpointError> {
        let mut out = Vec::new();
        operator.restore(checkpoint)?;
        operator.advance(END, &mut out);
        Ok(out.iter().map(|change| (change.row.window.end, change.row.value)).collect())
    }
    // The key 7 with the value 5 at time 1, at watermark 1, with a size and a gap of 60 ms.
    let of_windows = [2, 1, 1, 7, 0, 1, 10, 0, 1, 0, 1, 1, 120, 7, 1, 0, 1, 0];
    let of_sessions = [2, 1, 1, 7, 2, 1, 122, 0, 10, 0, 1, 1, 122, 7, 2, 1, 0];
    let tumbling = |size| windows(Windows::tumbling(ms(size)), Sum);
    assert_eq!(results(tumbling(60), &of_windows), Ok(vec![(60, 5)]));
    assert_eq!(results(sessions(60, Sum), &of_sessions), Ok(vec![(61, 5)]));
    assert_eq!(results(tumbling(10), &of_windows), Err(CheckpointError::Damaged));
    assert_eq!(results(tumbling(120), &of_windows), Err(CheckpointError::Damaged));
    assert_eq!(results(sessions(90, Sum), &of_sessions), Err(CheckpointError::Damaged));
}
