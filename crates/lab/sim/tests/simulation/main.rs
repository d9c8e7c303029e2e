//! Tests with simulated faults: the simulator and its checkers, the search across features, the
//! exploration of the consensus core, and crashes of a store and of an installation.
//!
//! Most need optimised code or the feature `simulated`: `bash .ci/slow --test simulation` runs those.

mod clocks;
mod damage;
mod explore;
mod install;
mod labels;
mod panics;
mod plans;
mod planted;
mod power_loss;
mod readers;
mod repair;
mod scenes;
mod search;
mod seeds;
mod tenants;
mod workloads;
