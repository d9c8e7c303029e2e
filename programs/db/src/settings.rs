//! The databases and the client, from flags and variables, then the file, then what `quorate up` saved.

use std::{
    env, fs,
    path::{Path, PathBuf},
};

use quorate_client::Client;
use quorate_connect::{
    self as connect,
    companion::{Format, read_file},
};
use quorate_transaction::{Database, outbox::Outbox};
use serde::{Deserialize, de::IgnoredAny};
use sqlx::{MySqlPool, PgPool};

use crate::{
    args::{Databases, Globals, duration},
    failure::Failure,
    pool,
};

/// The `--config` file. The same one may configure nodes and the other commands.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct File {
    database: Vec<Entry>,
    client: connect::Settings,
    node: IgnoredAny,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    name: String,
    url: Option<String>,
    url_env: Option<String>,
    url_file: Option<PathBuf>,
    stream: Option<String>,
}

/// A database that a command works on. Nothing is connected yet.
pub(crate) struct Target {
    pub(crate) name: String,
    /// The default stream of its outbox.
    pub(crate) stream: Option<String>,
    pool: Pool,
}

enum Pool {
    Postgres(PgPool),
    MySql(MySqlPool),
}

impl Target {
    fn new(name: &str, url: &str, stream: Option<String>) -> Result<Self, Failure> {
        let pool = match url.split_once("://").map(|(scheme, _)| scheme) {
            Some("postgres" | "postgresql") => pool::postgres(url).map(Pool::Postgres),
            Some("mysql" | "mariadb") => pool::mysql(url).map(Pool::MySql),
            _ => Err("its scheme must be postgres or mysql".to_owned()),
        };
        let wrong = |why| Failure::usage(format!("the URL of database {name:?} is wrong: {why}"));
        Ok(Self { name: name.to_owned(), stream, pool: pool.map_err(wrong)? })
    }

    pub(crate) fn database(&self) -> Database {
        match &self.pool {
            Pool::Postgres(pool) => Database::postgres(&self.name, pool.clone()),
            Pool::MySql(pool) => Database::mysql(&self.name, pool.clone()),
        }
    }

    pub(crate) fn outbox(&self) -> Outbox {
        match &self.pool {
            Pool::Postgres(pool) => pool.clone().into(),
            Pool::MySql(pool) => pool.clone().into(),
        }
    }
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

    /// The chosen databases; at least one.
    pub(crate) fn targets(&self, chosen: &Databases) -> Result<Vec<Target>, Failure> {
        let name = chosen.name.as_deref();
        if name.is_some_and(|name| name.contains("://")) {
            return Err(Failure::usage("a URL is no name; pass it with --database"));
        }
        if let Some(url) = &chosen.database {
            // A forgotten variable must not replace the databases of the file unnoticed.
            let is_variable = env::var("QUORATE_DATABASE").is_ok_and(|value| value == *url);
            if is_variable && !self.file.database.is_empty() {
                return Err(Failure::usage(
                    "both QUORATE_DATABASE and --config name databases; unset the variable, or omit the file",
                ));
            }
            return Ok(vec![Target::new(name.unwrap_or("database"), url, None)?]);
        }
        let mut targets = Vec::new();
        for entry in
            self.file.database.iter().filter(|entry| name.is_none_or(|name| entry.name == name))
        {
            let url = self
                .url(entry)
                .map_err(|why| Failure::usage(format!("database {:?}: {why}", entry.name)))?;
            targets.push(Target::new(&entry.name, url.trim(), entry.stream.clone())?);
        }
        if targets.is_empty() {
            let name = name.map(|name| format!(" {name:?}")).unwrap_or_default();
            return Err(Failure::usage(format!(
                "no database{name}; pass --database URL, or --config FILE with a [[database]] table"
            )));
        }
        Ok(targets)
    }

    fn url(&self, entry: &Entry) -> Result<String, String> {
        match (&entry.url, &entry.url_env, &entry.url_file) {
            (Some(url), None, None) => Ok(url.clone()),
            (None, Some(name), None) => {
                env::var(name).map_err(|_| format!("the variable {name} is not set; set it"))
            }
            (None, None, Some(path)) => fs::read_to_string(self.beside_file(path))
                .map_err(|error| format!("cannot read {}: {error}", path.display())),
            _ => Err("give exactly one of url, url_env and url_file".to_owned()),
        }
    }

    /// A path in the file starts at the file's folder.
    fn beside_file(&self, path: &Path) -> PathBuf {
        self.globals.config.as_deref().and_then(Path::parent).unwrap_or(Path::new("")).join(path)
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
    for (at, Entry { name, .. }) in file.database.iter().enumerate() {
        if file.database[..at].iter().any(|earlier| earlier.name == *name) {
            let why = format!("two databases have the name {name:?}; rename one");
            return Err(Failure::usage(format!("{}: {why}", path.display())));
        }
    }
    file.client.relative_to(path);
    Ok(file)
}
