//! Small deterministic models that drive the shipped code.

use quorate_scene::Event;

/// A model with its parameters.
#[derive(Debug)]
pub(crate) enum Model {}

impl Model {
    pub(crate) fn parse(name: &str, _: toml::Table) -> Result<Self, String> {
        Err(format!("unknown model {name:?}"))
    }

    pub(crate) fn run(&self) -> Vec<Event> {
        match *self {}
    }
}
