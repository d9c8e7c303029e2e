//! Small deterministic models that drive shipped code, configured by the files of experiments.
//!
//! A model gets parameters and never learns which variant it runs. Its check evaluates what the run
//! observed. `docs/laboratory/models.md` lists the parameters.

mod catch_up;
mod cluster;
mod commit;
mod discovery;
mod locks;
mod parameters;
mod saga;
mod service;
mod subscriber;
#[cfg(test)]
mod tests;
mod traffic;
mod watch;
mod windows;

use serde::de::DeserializeOwned;

use quorate_timeline::Event;

/// A model with valid parameters.
#[derive(Clone, Debug)]
pub(crate) enum Model {
    CatchUp(catch_up::CatchUp),
    Cluster(cluster::Cluster),
    Commit(commit::Commit),
    Discovery(discovery::Discovery),
    Locks(locks::Locks),
    Saga(saga::Saga),
    Subscriber(subscriber::Subscriber),
    Traffic(traffic::Traffic),
    Watch(watch::Watch),
    Windows(windows::Windows),
}

impl Model {
    /// Validates the parameters. An error is one line that names the wrong one.
    pub(crate) fn parse(name: &str, parameters: toml::Table) -> Result<Self, String> {
        match name {
            "catch_up" => read(parameters).map(Self::CatchUp),
            "cluster" => read(parameters).and_then(cluster::Cluster::validated).map(Self::Cluster),
            "commit" => read(parameters).map(Self::Commit),
            "discovery" => read(parameters).map(Self::Discovery),
            "locks" => read(parameters).map(Self::Locks),
            "saga" => read(parameters).map(Self::Saga),
            "subscriber" => read(parameters).map(Self::Subscriber),
            "traffic" => read(parameters).and_then(traffic::Traffic::validated).map(Self::Traffic),
            "watch" => read(parameters).map(Self::Watch),
            "windows" => read(parameters).map(Self::Windows),
            _ => Err(format!("there is no model {name:?}; see docs/laboratory/models.md")),
        }
    }

    /// The scene, without its start. The last event is the verdict.
    pub(crate) fn run(&self) -> Vec<Event> {
        match self {
            Self::CatchUp(model) => model.run(),
            Self::Cluster(model) => model.run(),
            Self::Commit(model) => model.run(),
            Self::Discovery(model) => model.run(),
            Self::Locks(model) => model.run(),
            Self::Saga(model) => model.run(),
            Self::Subscriber(model) => model.run(),
            Self::Traffic(model) => model.run(),
            Self::Watch(model) => model.run(),
            Self::Windows(model) => model.run(),
        }
    }
}

fn read<T: DeserializeOwned>(parameters: toml::Table) -> Result<T, String> {
    parameters.try_into().map_err(|error| error.to_string().trim().replace('\n', " "))
}
