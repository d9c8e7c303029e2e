//! The databases and the client, from flags and variables, then the file, then what `quorate up` saved.
//!
//! The client's settings follow the same rules as in `src/cli/program/context.rs`.

use std::{
    env, fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::ValueEnum as _;
use quorate_client::{Client, ClientBuilder, Tls, Token};
use quorate_transaction::{Database, outbox::Outbox};
use serde::{Deserialize, de::IgnoredAny};
use sqlx::{MySqlPool, PgPool, pool::PoolOptions};

use crate::{
    args::{Databases, Format, Globals, duration},
    failure::Failure,
};

/// The folder in which `quorate up` saves its endpoints, its CA and its administrator's token.
const UP_FOLDER: &str = "quorate-data";

const ENDPOINTS_DEFAULT: &str = "127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403";

/// The time limit of connecting to a database.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The `--config` file. The same one may configure nodes and the other commands.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct File {
    database: Vec<Entry>,
    client: ClientTable,
    node: IgnoredAny,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct ClientTable {
    endpoints: Option<Vec<String>>,
    timeout: Option<String>,
    reconnect_timeout: IgnoredAny,
    output: Option<String>,
    tls_ca: Option<PathBuf>,
    tls_client_cert: Option<PathBuf>,
    tls_client_key: Option<PathBuf>,
    token_file: Option<PathBuf>,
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
            Some("postgres" | "postgresql") => lazy(url).map(Pool::Postgres),
            Some("mysql" | "mariadb") => lazy(url).map(Pool::MySql),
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

fn lazy<DB: sqlx::Database>(url: &str) -> Result<sqlx::Pool<DB>, String> {
    let options = PoolOptions::<DB>::new().acquire_timeout(CONNECT_TIMEOUT);
    options.connect_lazy(url).map_err(|error| error.to_string())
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
        for entry in self.file.database.iter().filter(|it| name.is_none_or(|name| it.name == name))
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
        let (globals, table) = (&self.globals, &self.file.client);
        let given =
            globals.endpoints.as_ref().or(table.endpoints.as_ref()).map(|all| all.join(","));
        let saved = if given.is_some() { None } else { saved_endpoints()? };
        let is_up = saved.is_some();
        let found =
            |name: &str| Some(Path::new(UP_FOLDER).join(name)).filter(|it| is_up && it.exists());
        let in_file = |path: &Option<PathBuf>| path.as_deref().map(|path| self.beside_file(path));

        let endpoints = given.or(saved).unwrap_or_else(|| ENDPOINTS_DEFAULT.to_owned());
        let endpoints = endpoints.split([',', '\n', ' ']).filter(|endpoint| !endpoint.is_empty());
        // Given endpoints are the only ones: registered addresses may be unreachable from here.
        let mut builder = Client::builder().endpoints(endpoints).discover(is_up);
        let timeout = table.timeout.as_deref().map(duration).transpose().map_err(Failure::usage)?;
        if let Some(timeout) = globals.timeout.or(timeout) {
            builder = builder.timeout(timeout);
        }
        let ca = globals.tls_ca.clone().or(in_file(&table.tls_ca)).or(found("ca.pem"));
        let cert = globals.tls_client_cert.clone().or(in_file(&table.tls_client_cert));
        let key = globals.tls_client_key.clone().or(in_file(&table.tls_client_key));
        let own = cert.as_deref().zip(key.as_deref());
        if (cert.is_some() || key.is_some()) && (own.is_none() || ca.is_none()) {
            let why = "a client certificate needs --tls-ca, --tls-client-cert and --tls-client-key";
            return Err(Failure::usage(why));
        }
        if let Some(ca) = ca {
            let (ca, own) = quorate_net::read_client_files(&ca, own).map_err(Failure::usage)?;
            builder = builder.tls(match own {
                Some((cert, key)) => Tls::trusting(ca).identity(cert, key),
                None => Tls::trusting(ca),
            });
        }
        let fallback = in_file(&table.token_file).or(found("admin.token"));
        with_token(builder, globals.token_file.clone(), fallback)?.build().map_err(Failure::usage)
    }
}

fn read(path: &Path) -> Result<File, Failure> {
    let wrong = |why: String| Failure::usage(format!("{}: {why}", path.display()));
    let text = fs::read_to_string(path).map_err(|error| wrong(error.to_string()))?;
    // The whole error would quote the line, with its password.
    let file: File = toml::from_str(&text).map_err(|error| {
        let before = text.bytes().take(error.span().map_or(0, |span| span.start));
        let line = before.filter(|byte| *byte == b'\n').count() + 1;
        wrong(format!("line {line}: {}", error.message()))
    })?;
    for (at, Entry { name, .. }) in file.database.iter().enumerate() {
        if file.database[..at].iter().any(|earlier| earlier.name == *name) {
            return Err(wrong(format!("two databases have the name {name:?}; rename one")));
        }
    }
    Ok(file)
}

fn saved_endpoints() -> Result<Option<String>, Failure> {
    match fs::read_to_string(Path::new(UP_FOLDER).join("endpoints")) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Failure::failed(format!("{UP_FOLDER}/endpoints: {error}"))),
    }
}

/// An empty `QUORATE_TOKEN` means no token: a script that lacks its own must not become administrator.
fn with_token(
    builder: ClientBuilder,
    flag: Option<PathBuf>,
    fallback: Option<PathBuf>,
) -> Result<ClientBuilder, Failure> {
    let variable = env::var_os("QUORATE_TOKEN").map(|text| text.to_string_lossy().into_owned());
    let path = match (flag, variable.as_deref(), fallback) {
        (Some(path), _, _) | (None, None, Some(path)) => path,
        (None, Some(""), _) | (None, None, None) => return Ok(builder),
        (None, Some(text), _) => {
            let token = text.parse::<Token>();
            let token = token.map_err(|why| Failure::usage(format!("QUORATE_TOKEN: {why}")))?;
            return Ok(builder.token(token));
        }
    };
    // The error would print a token that was mistaken for its file.
    if path.file_name().is_some_and(|name| name.to_string_lossy().parse::<Token>().is_ok()) {
        return Err(Failure::usage(
            "--token-file needs a file, not the token; or set QUORATE_TOKEN",
        ));
    }
    let token = Token::from_file(&path).map_err(Failure::usage)?;
    // A file may change while the command runs; a pipe can be read only once.
    Ok(if path.is_file() { builder.token_file(path) } else { builder.token(token) })
}
