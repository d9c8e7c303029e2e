//! Tests of the checkers: labelled histories, the parsers of histories with arbitrary bytes,
//! `quorate check`, and the experiments.

mod command;
mod experiments;
mod labels;
mod readers;
