//! The program above its commands: it parses the arguments, runs a command, and describes them all.

pub(crate) mod args;
pub(crate) mod completions;
mod help;
mod hints;
pub(crate) mod manual;
pub(crate) mod run;
mod spellings;
#[cfg(test)]
mod tests;
