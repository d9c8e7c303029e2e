//! Shard sets from outside. The tests act as the members, so they control each step of a move.

mod commands;
mod library;
mod moves;
mod refusals;
mod set;
