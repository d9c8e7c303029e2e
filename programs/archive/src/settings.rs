//! The client and the output format, from flags and variables, then the file, then what `quorate up` saved.

use std::{fs, path::Path};

use clap::ValueEnum as _;
use quorate_client::Client;
use quorate_connect as connect;
use serde::{Deserialize, de::IgnoredAny};

use crate::{
    args::{Format, Globals},
    failure::Failure,
    units::duration,
};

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
        let format = match (globals.output, &file.client.output) {
            (None, Some(name)) => Format::from_str(name, false).map_err(|_| {
                Failure::usage(format!("there is no output {name:?} here; use -o table or -o json"))
            })?,
            (format, _) => format.unwrap_or(Format::Table),
        };
        Ok(Self { format, globals, file })
    }

    /// The client, if a setting or `quorate up` names the endpoints.
    pub(crate) fn named_client(&self) -> Result<Client, Failure> {
        let is_set = self.globals.endpoints.is_some() || self.file.client.endpoints.is_some();
        if !is_set && !Path::new(connect::ENDPOINTS_FILE).exists() {
            return Err(Failure::usage("pass --endpoints and an administrator's token"));
        }
        self.client()
    }

    pub(crate) fn client(&self) -> Result<Client, Failure> {
        let (globals, table) = (&self.globals, &self.file.client);
        let flags = connect::Settings {
            endpoints: globals.endpoints.clone(),
            tls_ca: globals.tls_ca.clone(),
            tls_client_cert: globals.tls_client_cert.clone(),
            tls_client_key: globals.tls_client_key.clone(),
            token_file: globals.token_file.clone(),
            ..connect::Settings::default()
        };
        let (saved, variable) = (Path::new(connect::ENDPOINTS_FILE), connect::token_variable());
        let target = connect::Target::find(&flags, table, saved, variable.as_deref())
            .map_err(Failure::usage)?;
        let mut builder = target
            .credentials
            .builder()
            .endpoints(&target.endpoints)
            .discover(target.up_dir.is_some());
        let timeout = table.timeout.as_deref().map(duration).transpose().map_err(Failure::usage)?;
        if let Some(timeout) = globals.timeout.or(timeout) {
            builder = builder.timeout(timeout);
        }
        builder.build().map_err(Failure::usage)
    }
}

fn read(path: &Path) -> Result<File, Failure> {
    let wrong = |why: String| Failure::usage(format!("{}: {why}", path.display()));
    let text = fs::read_to_string(path).map_err(|error| wrong(error.to_string()))?;
    // The whole error would quote the line, with its password.
    let mut file: File = toml::from_str(&text).map_err(|error| {
        let before = text.bytes().take(error.span().map_or(0, |span| span.start));
        let line = before.filter(|byte| *byte == b'\n').count() + 1;
        wrong(format!("line {line}: {}", error.message()))
    })?;
    file.client.relative_to(path);
    Ok(file)
}
