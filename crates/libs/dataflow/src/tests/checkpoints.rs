//! Checkpoints of other settings, or without any.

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
fn a_checkpoint_without_settings_is_refused() {
    let mut operator = sessions(60, Sum);
    let mut state = Vec::new();
    operator.parts(&mut |part| part.save(true, &mut state));
    assert_eq!(operator.restore(&state), Err(CheckpointError::Damaged));
}
