//! The sources of a node's settings, as layers of `quorate-config`.

use std::{collections::BTreeSet, path::PathBuf};

use serde::{Deserialize, Serialize, de::IgnoredAny};
use serde_json::{Map, Value, json};

use super::{budgets::SIZED, cgroup, flag::variable};
use crate::{Config, ConfigError, Settings};
use quorate_config::{Builder, Format, Source};
use quorate_types::Duration;

/// Where the settings of a node come from.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    /// A TOML file whose table `node` overrides the defaults.
    pub file: Option<PathBuf>,
    /// The flags and variables, which override the file.
    pub overrides: Settings,
    /// The names of those overrides that come from variables, such as `log_level`.
    pub from_variables: BTreeSet<String>,
}

/// The `--config` file as a node reads it; the same file also configures client commands.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct File {
    pub(crate) node: Settings,
    /// The settings of client commands, ignored here.
    client: IgnoredAny,
}

impl Sources {
    /// Reads the file once and merges the layers, without [`Config::validate`].
    ///
    /// # Errors
    /// If the file cannot be read, or has an unknown name or a value of the wrong type.
    pub fn load(&self) -> Result<Config, ConfigError> {
        Ok(self.config(&self.layers()?.load()?.value))
    }

    pub(crate) fn config(&self, merged: &File) -> Config {
        // Hidden flags are in no layer.
        self.overrides.clone().over(merged.node.clone()).over_defaults()
    }

    pub(crate) fn layers(&self) -> Result<Builder<File>, ConfigError> {
        let memory_limit = cgroup::memory_limit().unwrap_or_default();
        let mut defaults = table(&Config { memory_limit, ..Config::default() })?;
        // Their defaults depend on the limit, which any layer may set.
        defaults.retain(|name, _| SIZED.iter().all(|(sized, _)| sized != name));
        let defaults = json!({ "node": defaults });
        let mut layers = quorate_config::Config::builder().defaults(defaults);
        if let Some(file) = &self.file {
            layers = layers.file_as(file, Format::Toml);
        }
        for (name, value) in table(&self.overrides)? {
            let source = if self.from_variables.contains(&name) {
                Source::Variable(variable(&name))
            } else {
                Source::Flag
            };
            layers = layers.values(source, json!({ "node": { name: value } }));
        }
        Ok(layers)
    }
}

/// Settings as they are written in a file, with one spelling for each value.
pub(crate) fn table(settings: &impl Serialize) -> Result<Map<String, Value>, ConfigError> {
    let mut table: Map<String, Value> = serde_json::to_value(settings)
        .and_then(serde_json::from_value)
        .map_err(|error| ConfigError::Syntax(error.to_string()))?;
    // A file cannot set this hidden flag.
    table.remove("stop_on_stdin_close");
    for value in table.values_mut() {
        if let Ok(duration) = Duration::deserialize(&*value) {
            *value = format!("{duration:?}").replace('µ', "u").into();
        }
    }
    Ok(table)
}
