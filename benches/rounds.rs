//! Figures of several rounds: their median, and a row that compares two things measured in turn, so that
//! what the machine does meanwhile falls on both.

pub(crate) use quorate_harness::rounds::median;

/// Prints the medians of both in calls a second, and of what each round says that the second costs.
pub(crate) async fn compare<F, G>(
    what: &str,
    callers: u64,
    rounds: usize,
    (theirs, ours): (impl Fn() -> F, impl Fn() -> G),
) where
    F: Future<Output = f64>,
    G: Future<Output = f64>,
{
    let mut pairs = Vec::new();
    // The first warms up both.
    for round in 0..=rounds {
        let pair = if round % 2 == 0 {
            let theirs = theirs().await;
            (theirs, ours().await)
        } else {
            let ours = ours().await;
            (theirs().await, ours)
        };
        if round > 0 {
            pairs.push(pair);
        }
    }
    let theirs = median(pairs.iter().map(|(theirs, _)| *theirs));
    let ours = median(pairs.iter().map(|(_, ours)| *ours));
    let added = median(pairs.iter().map(|(theirs, ours)| (theirs / ours - 1.0) * 100.0));
    println!("| {what} | {callers} | {theirs:.0} | {ours:.0} | {added:+.1} % |");
}
