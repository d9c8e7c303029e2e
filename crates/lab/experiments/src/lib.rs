//! The experiments of the laboratory. Each is one file in `files/`: a question, a scenario, a
//! variant with a bug and one without, and an explanation (`docs/laboratory/experiments.md`).
//!
//! A run is deterministic and yields a scene that ends in a verdict. Both variants have the same
//! check, which sees only what was observed.

mod cluster;
mod experiment;
pub mod job;
mod models;
mod raft;
mod recorder;
#[cfg(test)]
mod tests;

use std::sync::LazyLock;

pub use experiment::{Experiment, ParseError, Reference, Variant};

/// The stem and the text of each file, in the order of the course.
const FILES: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/files.rs"));

/// The parts of the course, each with the number of its first file.
const PARTS: [(&str, &str); 9] = [
    ("01", "The rules of the paper"),
    ("04", "Reads"),
    ("07", "Bad networks and changing members"),
    ("10", "The client"),
    ("12", "The disk"),
    ("16", "Locks and registrations"),
    ("19", "Following changes"),
    ("22", "Load"),
    ("26", "Transactions"),
];

/// The built-in experiments, in the order of the course.
#[must_use]
pub fn catalogue() -> &'static [Experiment] {
    static ALL: LazyLock<Vec<Experiment>> = LazyLock::new(|| {
        let parse = |&(stem, text): &(&str, &str)| {
            let mut experiment =
                Experiment::parse(stem, text).unwrap_or_else(|error| panic!("{stem}: {error}"));
            experiment.part = PARTS.iter().rfind(|(first, _)| *first <= stem).map(|part| part.1);
            experiment
        };
        FILES.iter().map(parse).collect()
    });
    &ALL
}

/// The built-in experiment of this name, such as `figure-8`.
#[must_use]
pub fn find(name: &str) -> Option<&'static Experiment> {
    catalogue().iter().find(|experiment| experiment.name == name)
}
