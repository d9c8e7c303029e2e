//! The client and the output format, from flags and variables, then the file, then what `quorate up` saved.

use std::path::Path;

use quorate_client::Client;
use quorate_connect::{
    self as connect,
    companion::{Format, read_file},
};
use serde::{Deserialize, de::IgnoredAny};

use crate::{args::Globals, failure::Failure, units::duration};

/// The `--config` file. The same one may configure nodes and the other commands.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct File {
    client: connect::Settings,
    database: IgnoredAny,
    node: IgnoredAny,
}

pub(crate) struct Settings {
    pub(crate) format: Format,
    globals: Globals,
    file: File,
}

impl Settings {
    pub(crate) fn load(globals: Globals) -> Result<Self, Failure> {
        let file = globals.config.as_deref().map(read).transpose()?.unwrap_or_default();
        let format = Format::choose(globals.output, &file.client).map_err(Failure::usage)?;
        Ok(Self { format, globals, file })
    }

    /// The client, if a setting or `quorate up` names the endpoints.
    pub(crate) fn named_client(&self) -> Result<Client, Failure> {
        let is_set =
            self.globals.cluster.endpoints.is_some() || self.file.client.endpoints.is_some();
        if !is_set && !Path::new(connect::ENDPOINTS_FILE).exists() {
            return Err(Failure::usage("pass --endpoints and an administrator's token"));
        }
        self.client()
    }

    pub(crate) fn client(&self) -> Result<Client, Failure> {
        let globals = &self.globals;
        let table = &self.file.client;
        let mut builder = globals.cluster.builder(table).map_err(Failure::usage)?;
        let timeout = table.timeout.as_deref().map(duration).transpose().map_err(Failure::usage)?;
        if let Some(timeout) = globals.timeout.or(timeout) {
            builder = builder.timeout(timeout);
        }
        builder.build().map_err(Failure::usage)
    }
}

fn read(path: &Path) -> Result<File, Failure> {
    let mut file: File = read_file(path).map_err(Failure::usage)?;
    file.client.relative_to(path);
    Ok(file)
}
