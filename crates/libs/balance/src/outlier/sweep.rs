//! Finds outliers in the counts of one interval, with the two algorithms of gRFC A50.
//!
//! Pure functions from counts to indexes in the list, worst first. A50 does not define the order;
//! this one uses the limited number of ejections for the worst hosts.

use crate::outlier::{FailurePercentage, SuccessRate, tally::Counts};

impl Counts {
    const fn total(self) -> u64 {
        self.successes.saturating_add(self.failures)
    }

    fn success_share(self) -> f64 {
        self.successes as f64 / self.total() as f64
    }
}

/// A50, "Success rate algorithm", steps 1 to 3.3 without the random decision.
pub(super) fn by_success_rate(rule: &SuccessRate, counts: &[Counts]) -> Vec<usize> {
    let eligible = with_volume(rule.request_volume, rule.minimum_hosts, counts);
    if eligible.is_empty() {
        return eligible;
    }
    let size = eligible.len() as f64;
    let share = |place: &usize| counts[*place].success_share();
    let mean = eligible.iter().map(share).sum::<f64>() / size;
    // The variance of all hosts, not of a sample, as in Envoy.
    let variance = eligible.iter().map(|place| (share(place) - mean).powi(2)).sum::<f64>() / size;
    let least = mean - variance.sqrt() * (f64::from(rule.stdev_factor) / 1_000.0);
    worst_first(eligible, counts, |counts| counts.success_share() < least)
}

/// A50, "Failure percentage algorithm", steps 1 to 2.3 without the random decision. A percentage
/// equal to the threshold does not exceed it: this follows A50's algorithm, which contradicts its
/// table of parameters.
pub(super) fn by_failure_percentage(rule: &FailurePercentage, counts: &[Counts]) -> Vec<usize> {
    let eligible = with_volume(rule.request_volume, rule.minimum_hosts, counts);
    let above = |counts: Counts| {
        u128::from(counts.failures) * 100 > u128::from(rule.threshold) * u128::from(counts.total())
    };
    worst_first(eligible, counts, above)
}

/// The hosts with enough calls; none if there are too few such hosts.
fn with_volume(request_volume: u32, minimum_hosts: u32, counts: &[Counts]) -> Vec<usize> {
    let enough = |place: &usize| counts[*place].total() >= u64::from(request_volume);
    let eligible: Vec<_> = (0..counts.len()).filter(enough).collect();
    if eligible.len() < minimum_hosts as usize { Vec::new() } else { eligible }
}

fn worst_first(
    mut eligible: Vec<usize>,
    counts: &[Counts],
    is_outlier: impl Fn(Counts) -> bool,
) -> Vec<usize> {
    eligible.retain(|place| is_outlier(counts[*place]));
    let share = |place: &usize| counts[*place].success_share();
    eligible.sort_by(|left, right| share(left).total_cmp(&share(right)));
    eligible
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(pairs: &[(u64, u64)]) -> Vec<Counts> {
        pairs.iter().map(|&(successes, failures)| Counts { successes, failures }).collect()
    }

    #[test]
    fn a_host_far_below_the_mean_is_an_outlier_by_success_rate() {
        let rule = SuccessRate::default();
        // The average is 0.9 and the deviation 0.2, so the minimum is 0.52.
        let clear = counts(&[(100, 0), (100, 0), (50, 50), (100, 0), (100, 0)]);
        assert_eq!(by_success_rate(&rule, &clear), [2]);
        // If all hosts are equal, there are no outliers, however bad they are.
        let alike = counts(&[(10, 90); 6]);
        assert_eq!(by_success_rate(&rule, &alike), [0; 0]);
    }

    #[test]
    fn hosts_with_few_calls_are_not_evaluated_and_too_few_hosts_neither() {
        let rule = SuccessRate::default();
        let thin = counts(&[(100, 0), (100, 0), (49, 50), (100, 0), (100, 0)]);
        assert_eq!(by_success_rate(&rule, &thin), [0; 0], "only four have the volume");
        let six = counts(&[(100, 0), (100, 0), (0, 99), (100, 0), (100, 0), (100, 0)]);
        assert_eq!(by_success_rate(&rule, &six), [0; 0], "the bad one has not");

        let rule = FailurePercentage::default();
        let four = counts(&[(0, 50), (50, 0), (50, 0), (50, 0), (49, 0)]);
        assert_eq!(by_failure_percentage(&rule, &four), [0; 0]);
        let five = counts(&[(0, 50), (50, 0), (50, 0), (50, 0), (50, 0)]);
        assert_eq!(by_failure_percentage(&rule, &five), [0]);
    }

    #[test]
    fn a_share_of_failures_must_be_above_the_threshold() {
        let rule = FailurePercentage::default();
        let at = counts(&[(15, 85), (14, 86), (0, 100), (100, 0), (100, 0)]);
        assert_eq!(by_failure_percentage(&rule, &at), [2, 1], "the worst first");
    }
}
