//! Summarises the figures of several rounds, in which the compared systems have taken turns.
//!
//! The speed of a shared machine drifts, so ratios are computed within a round, and their median counts.

use std::borrow::Borrow;

/// The middle figure, or the mean of the two in the middle.
///
/// # Panics
/// If there is no figure.
pub fn median(figures: impl IntoIterator<Item = impl Borrow<f64>>) -> f64 {
    let mut sorted = Vec::from_iter(figures.into_iter().map(|figure| *figure.borrow()));
    sorted.sort_by(f64::total_cmp);
    f64::midpoint(sorted[(sorted.len() - 1) / 2], sorted[sorted.len() / 2])
}

/// The least and the greatest of figures that are not negative.
pub fn ends(figures: &[f64]) -> (f64, f64) {
    let least = figures.iter().copied().fold(f64::INFINITY, f64::min);
    let greatest = figures.iter().copied().fold(0.0, f64::max);
    (least, greatest)
}

/// Our figure divided by theirs, for each round.
pub fn ratios(ours: &[f64], theirs: &[f64]) -> Vec<f64> {
    ours.iter().zip(theirs).map(|(ours, theirs)| ours / theirs).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_of_an_even_number_of_figures_lies_between_two() {
        assert_eq!((median([9.0, 1.0, 2.0]), median([9.0, 1.0, 2.0, 4.0])), (2.0, 3.0));
    }
}
