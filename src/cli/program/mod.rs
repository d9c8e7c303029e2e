//! The program above its commands: it parses the arguments, runs a command, and describes them all.

pub(crate) mod args;
pub(crate) mod completions;
pub(crate) mod manual;
pub(crate) mod run;
