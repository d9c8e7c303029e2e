//! The environment of a command: settings in order of precedence, the client, the output.
//!
//! Flags and `QUORATE_*` variables come first (clap merges those two); `quorate_connect` has the rest.

use std::{
    fmt::Display,
    fs,
    path::{Path, PathBuf},
};

use clap::ValueEnum as _;
use serde::{Deserialize, de::IgnoredAny};

use crate::cli::{
    Error, Globals, OutputFormat,
    common::{parse_duration, parse_limit},
    output::Show,
};
use quorate_client as client;
use quorate_client::Client;
use quorate_connect::{Credentials, ENDPOINTS_FILE, Settings, Target};
use quorate_types::Duration;

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);

/// The environment of a client command.
#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) client: Client,
    pub(crate) show: Show,
    pub(crate) endpoints: Vec<String>,
    /// The CA that is trusted because it was found beside the endpoints file, not because of a
    /// flag.
    pub(crate) found_ca: Option<PathBuf>,
    /// The CA that is trusted, wherever it was named or found.
    pub(crate) ca: Option<PathBuf>,
    /// The directory of `up`, if the endpoints come from there.
    pub(crate) up_dir: Option<PathBuf>,
    credentials: Credentials,
    /// `None` if the user has not set it.
    reconnect_timeout: Option<Duration>,
}

/// The `--config` file as client commands read it; the same file also configures nodes.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Tables {
    client: Settings,
    /// The settings of nodes, ignored here.
    node: IgnoredAny,
    /// The databases of `quorate-db`, ignored here.
    database: IgnoredAny,
}

/// The settings of client commands, from the table `client` of the `--config` file.
#[derive(Debug, Default)]
struct File {
    settings: Settings,
    timeout: Option<Duration>,
    reconnect_timeout: Option<Duration>,
    output: Option<OutputFormat>,
}

impl Context {
    pub(crate) fn new(globals: &Globals) -> Result<Self, Error> {
        Self::from_layers(globals, Path::new(ENDPOINTS_FILE))
    }

    /// For the command that prints the first token, perhaps into the file that a setting names.
    pub(crate) fn without_token(globals: &Globals) -> Result<Self, Error> {
        let globals = Globals { token_file: None, ..globals.clone() };
        Self::with_variable(&globals, Path::new(ENDPOINTS_FILE), Some(""))
    }

    fn from_layers(globals: &Globals, written: &Path) -> Result<Self, Error> {
        Self::with_variable(globals, written, quorate_connect::token_variable().as_deref())
    }

    /// `variable` is the value of `QUORATE_TOKEN`.
    fn with_variable(
        globals: &Globals,
        written: &Path,
        variable: Option<&str>,
    ) -> Result<Self, Error> {
        let file = globals.config.as_deref().map(File::read).transpose()?.unwrap_or_default();
        let Globals { endpoints, tls_ca, tls_client_cert, tls_client_key, token_file, .. } =
            globals.clone();
        let flags = Settings {
            endpoints,
            tls_ca,
            tls_client_cert,
            tls_client_key,
            token_file,
            ..Settings::default()
        };
        let Target { endpoints, ca, found_ca, up_dir, credentials } =
            Target::find(&flags, &file.settings, written, variable).map_err(
                |error| match error {
                    quorate_connect::Error::Usage(why) => Error::Usage(why),
                    quorate_connect::Error::File(why) => Error::failed(why),
                },
            )?;
        let timeout = globals.timeout.or(file.timeout).unwrap_or(TIMEOUT_DEFAULT);
        let reconnect_timeout = globals.reconnect_timeout.or(file.reconnect_timeout);
        let client = dial(&endpoints, timeout, reconnect_timeout, &credentials, up_dir.is_some());
        let mut client = client.map_err(|error| Error::Usage(error.to_string()))?;
        if let Some(id) = &globals.cluster_id {
            client = client.with_cluster_id(id);
        }
        let show = Show::new(globals.output.or(file.output).unwrap_or_default());
        Ok(Self { client, show, endpoints, found_ca, ca, up_dir, credentials, reconnect_timeout })
    }

    pub(crate) const fn has_token(&self) -> bool {
        self.credentials.token.is_some()
    }

    /// The caller's token, for a request to the web page.
    #[cfg(feature = "lab")]
    pub(crate) fn token(&self) -> Result<Option<quorate_client::Token>, Error> {
        use quorate_connect::TokenSource;

        match &self.credentials.token {
            None => Ok(None),
            Some(TokenSource::Fixed(token)) => Ok(Some(token.clone())),
            Some(TokenSource::File(path)) => quorate_client::Token::from_file(path)
                .map(Some)
                .map_err(|error| Error::failed(error.to_string())),
        }
    }

    /// A client for `--wait forever`: it outlasts any outage, unless the user has set a limit.
    pub(crate) fn waiting_client(&self) -> Result<Client, Error> {
        let limit = self.reconnect_timeout.or(Some(Duration::MAX));
        let discover = self.up_dir.is_some();
        Ok(dial(&self.endpoints, self.client.timeout(), limit, &self.credentials, discover)?)
    }

    /// A client with other endpoints, or another order of them, and the same credentials and
    /// timeout.
    pub(crate) fn client_of(&self, endpoints: &[String]) -> Result<Client, Error> {
        Ok(dial(
            endpoints,
            self.client.timeout(),
            self.reconnect_timeout,
            &self.credentials,
            false,
        )?)
    }

    /// Like `client_of`, but the client also finds the other nodes, so it outlives its endpoints.
    pub(crate) fn following(&self, endpoints: &[String]) -> Result<Client, Error> {
        Ok(dial(endpoints, self.client.timeout(), self.reconnect_timeout, &self.credentials, true)?)
    }
}

fn dial(
    endpoints: &[String],
    timeout: Duration,
    reconnect_timeout: Option<Duration>,
    credentials: &Credentials,
    discover: bool,
) -> Result<Client, client::Error> {
    let mut builder =
        credentials.builder().endpoints(endpoints).timeout(timeout).discover(discover);
    if let Some(limit) = reconnect_timeout {
        builder = builder.reconnect_timeout(limit);
    }
    builder.build()
}

impl File {
    fn read(path: &Path) -> Result<Self, Error> {
        let printed = |error: &dyn Display| {
            let first = error.to_string();
            Error::failed(format!("{}: {}", path.display(), first.trim().replace('\n', "; ")))
        };
        let text = fs::read_to_string(path).map_err(|error| printed(&error))?;
        let tables: Tables = toml::from_str(&text).map_err(|error| printed(&error.message()))?;
        Self::parse(tables.client, path).map_err(|error| printed(&error))
    }

    fn parse(mut settings: Settings, path: &Path) -> Result<Self, String> {
        settings.relative_to(path);
        let format = |name| {
            OutputFormat::from_str(name, false)
                .map_err(|_| format!("`{name}` is no output format; `quorate --help` lists them"))
        };
        Ok(Self {
            timeout: settings
                .timeout
                .as_deref()
                .map(parse_duration)
                .transpose()
                .map_err(|error| error.to_string())?,
            reconnect_timeout: settings
                .reconnect_timeout
                .as_deref()
                .map(parse_limit)
                .transpose()?,
            output: settings.output.as_deref().map(format).transpose()?,
            settings,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;
    use crate::server::Sources;
    use quorate_client::Token;
    use quorate_connect::{CA_FILE, ENDPOINTS_DEFAULT, TokenSource};

    fn endpoints(globals: &Globals, written: &Path) -> Vec<String> {
        Context::from_layers(globals, written).expect("valid").endpoints
    }

    fn write(directory: &Path, name: &str, text: &str) -> PathBuf {
        let path = directory.join(name);
        fs::write(&path, text).expect("a temporary directory takes files");
        path
    }

    #[test]
    fn endpoints_come_from_the_flag_then_the_file_then_up_then_the_defaults() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let nowhere = directory.path().join("nowhere");
        let mut globals = Globals::default();
        assert_eq!(endpoints(&globals, &nowhere), ENDPOINTS_DEFAULT);

        let written = write(directory.path(), "endpoints", "127.0.0.1:1,127.0.0.1:2\n");
        assert_eq!(endpoints(&globals, &written), ["127.0.0.1:1", "127.0.0.1:2"]);

        let text = "[client]\nendpoints = [\"c:3\"]\ntimeout = \"9s\"\n";
        let config = write(directory.path(), "c.toml", text);
        globals.config = Some(config);
        assert_eq!(endpoints(&globals, &written), ["c:3"]);
        let context = Context::from_layers(&globals, &written).expect("valid");
        assert_eq!(context.client.timeout(), Duration::from_secs(9));

        globals.endpoints = Some(vec!["d:4".to_owned()]);
        assert_eq!(endpoints(&globals, &written), ["d:4"]);
    }

    #[test]
    fn the_token_of_up_is_sent_only_to_its_endpoints_and_only_if_no_other_is_set() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let written = write(directory.path(), "endpoints", "127.0.0.1:1\n");
        let token = Token::generate();
        let [admin, own] =
            ["admin.token", "own"].map(|name| write(directory.path(), name, token.expose()));
        let source = |globals: &Globals, variable: Option<&str>| {
            Context::with_variable(globals, &written, variable).expect("valid").credentials.token
        };
        let none = Globals::default();
        assert!(matches!(source(&none, None), Some(TokenSource::File(path)) if path == admin));
        assert!(matches!(source(&none, Some(token.expose())), Some(TokenSource::Fixed(_))));
        assert!(source(&none, Some("")).is_none());
        let other = Globals { endpoints: Some(vec!["127.0.0.1:1".into()]), ..Default::default() };
        assert!(source(&other, None).is_none());
        let flag = Globals { token_file: Some(own.clone()), ..Default::default() };
        assert!(matches!(source(&flag, Some("")), Some(TokenSource::File(path)) if path == own));
        let mistaken = Globals { token_file: Some(token.expose().into()), ..Default::default() };
        let error = Context::with_variable(&mistaken, &written, None).expect_err("it is no file");
        assert!(!error.to_string().contains(token.expose()), "{error}");
    }

    #[test]
    fn a_relative_path_in_the_file_starts_at_its_folder() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let text = "[client]\ntls_ca = 'ca.pem'\ntoken_file = '/run/token'\n";
        let file = File::read(&write(directory.path(), "c.toml", text)).expect("valid").settings;
        assert_eq!(file.tls_ca, Some(directory.path().join("ca.pem")));
        assert_eq!(file.token_file, Some(PathBuf::from("/run/token")));
    }

    #[test]
    fn a_wait_forever_outlasts_any_outage_unless_the_user_sets_a_limit() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let limits = |globals: &Globals| {
            let context = Context::from_layers(globals, &directory.path().join("nowhere"));
            let context = context.expect("valid");
            (
                context.client.reconnect_timeout().as_secs(),
                context.waiting_client().expect("valid").reconnect_timeout(),
            )
        };
        let (of_streams, of_waits) = limits(&Globals::default());
        assert!(of_streams == 30 && of_waits.as_secs() > 300 * 86_400, "{of_waits:?}");
        let config = Some(write(directory.path(), "c.toml", "client.reconnect_timeout = '7s'"));
        assert_eq!(limits(&Globals { config, ..Default::default() }), (7, Duration::from_secs(7)));
    }

    #[test]
    fn one_file_serves_nodes_and_the_commands_that_talk_to_them() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let text = "[client]\nendpoints = [\"c:3\"]\n\n[node]\nid = 7\nlisten = \"127.0.0.1:3\"\n";
        let path = write(directory.path(), "c.toml", text);
        let load = |path: &Path| Sources { file: Some(path.into()), ..Sources::default() }.load();
        let node = load(&path).expect("valid");
        assert_eq!((node.id, node.listen.as_str()), (7, "127.0.0.1:3"));
        let globals = Globals { config: Some(path), ..Default::default() };
        assert_eq!(endpoints(&globals, &directory.path().join("nowhere")), ["c:3"]);
        for text in ["id = 7\n", "[nodes]\nid = 7\n"] {
            let path = write(directory.path(), "wrong.toml", text);
            let error = load(&path).expect_err(text).to_string();
            assert!(error.contains("`node`"), "it names the tables that there are: {error}");
        }
    }

    #[test]
    fn what_is_wrong_in_a_file_or_flag_is_named() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let nowhere = directory.path().join("nowhere");
        let config = Some(write(directory.path(), "c.toml", "[client]\nendpoint = 1\n"));
        let globals = Globals { config, ..Default::default() };
        let error = Context::from_layers(&globals, &nowhere).expect_err("a misspelt name");
        assert!(error.to_string().contains("endpoint"), "{error}");
        assert!(!error.to_string().contains('\n'), "{error}");

        let globals = Globals { endpoints: Some(vec!["x".into()]), ..Default::default() };
        let error = Context::from_layers(&globals, &nowhere).expect_err("no port");
        assert_eq!(error.exit_code(), 2);
    }

    #[test]
    fn a_torn_certificate_is_named_whether_it_was_asked_for_or_found() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let written = write(directory.path(), "endpoints", "127.0.0.1:1\n");
        let ca = write(directory.path(), CA_FILE, "-----BEGIN CERTIFICATE-----\nMIIB");
        let printed = |globals: &Globals| {
            let error = Context::from_layers(globals, &written).expect_err("it is torn");
            assert_eq!(error.exit_code(), 1, "{error}");
            error.to_string()
        };
        let found = printed(&Globals::default());
        assert!(found.starts_with(&ca.display().to_string()), "{found}");
        let other = write(directory.path(), "other.pem", "nothing");
        let named = printed(&Globals { tls_ca: Some(other.clone()), ..Default::default() });
        assert!(named.starts_with(&other.display().to_string()), "{named}");
    }
}
