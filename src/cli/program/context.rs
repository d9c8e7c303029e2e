//! The environment of a command: settings in order of precedence, the client, the output.
//!
//! Flags and `QUORATE_*` variables come first (clap merges those two), then the `--config` file,
//! then the endpoints file of `up` with the CA and the token beside it, then the defaults.

use std::{
    env, fs,
    path::{Path, PathBuf},
};

use serde::{
    Deserialize, Deserializer,
    de::{Error as _, IgnoredAny},
};

use crate::{
    cli::{Error, Globals, OutputFormat, output::show::Show, program::globals::parse_limit},
    local::admin_token,
    server::parse_duration,
};
use quorate_client as client;
use quorate_client::{Client, Tls, Token};
use quorate_net as net;
use quorate_types::Duration;

/// The file in which `up` saves its endpoints.
const ENDPOINTS_FILE: &str = "quorate-data/endpoints";

/// The CA of the nodes, beside the endpoints file; exists only while they use TLS.
const CA_FILE: &str = "ca.pem";

/// The addresses at which `up` listens by default.
const ENDPOINTS_DEFAULT: [&str; 3] = ["127.0.0.1:7401", "127.0.0.1:7402", "127.0.0.1:7403"];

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

/// How all clients of a command connect.
#[derive(Debug)]
struct Credentials {
    tls: Option<Tls>,
    token: Option<TokenSource>,
}

#[derive(Debug)]
enum TokenSource {
    Fixed(Token),
    /// It may change while the command runs.
    File(PathBuf),
}

/// The `--config` file as client commands read it; the same file also configures nodes.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Tables {
    client: File,
    /// The settings of nodes, ignored here.
    node: IgnoredAny,
    /// The databases of `quorate-db`, ignored here.
    database: IgnoredAny,
}

/// The settings of client commands, from the table `client` of the `--config` file.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct File {
    endpoints: Option<Vec<String>>,
    #[serde(deserialize_with = "duration")]
    timeout: Option<Duration>,
    #[serde(deserialize_with = "limit")]
    reconnect_timeout: Option<Duration>,
    output: Option<OutputFormat>,
    tls_ca: Option<PathBuf>,
    tls_client_cert: Option<PathBuf>,
    tls_client_key: Option<PathBuf>,
    token_file: Option<PathBuf>,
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
        let variable = env::var_os("QUORATE_TOKEN").map(|text| text.to_string_lossy().into_owned());
        Self::with_variable(globals, written, variable.as_deref())
    }

    /// `variable` is the value of `QUORATE_TOKEN`.
    fn with_variable(
        globals: &Globals,
        written: &Path,
        variable: Option<&str>,
    ) -> Result<Self, Error> {
        let file = globals.config.as_deref().map(File::read).transpose()?.unwrap_or_default();
        let given = globals.endpoints.as_ref().or(file.endpoints.as_ref());
        let (endpoints, beside) = match given {
            Some(endpoints) => (listed(endpoints.iter().map(String::as_str)), None),
            None => (written_down(written)?, ca_beside(written)),
        };
        let named = globals.tls_ca.is_some() || file.tls_ca.is_some();
        let found_ca = beside.filter(|_| !named);
        let ca = globals.tls_ca.clone().or(file.tls_ca.clone()).or(found_ca.clone());
        let tls = tls(globals, &file, ca.as_deref())?;
        let timeout = globals.timeout.or(file.timeout).unwrap_or(TIMEOUT_DEFAULT);
        let up_dir =
            written.parent().filter(|_| given.is_none() && written.exists()).map(Path::to_owned);
        let found = up_dir.as_deref().map(admin_token::file).filter(|file| file.exists());
        let token = token(globals, variable, file.token_file.or(found))?;
        let credentials = Credentials { tls, token };
        // Endpoints that the user gives are the only ones: registered addresses may be unreachable
        // from this machine.
        let reconnect_timeout = globals.reconnect_timeout.or(file.reconnect_timeout);
        let client = dial(&endpoints, timeout, reconnect_timeout, &credentials, up_dir.is_some());
        let client = client.map_err(|error| Error::Usage(error.to_string()))?;
        let show = Show::new(globals.output.or(file.output).unwrap_or_default());
        Ok(Self { client, show, endpoints, found_ca, ca, up_dir, credentials, reconnect_timeout })
    }

    pub(crate) const fn has_token(&self) -> bool {
        self.credentials.token.is_some()
    }

    /// A client for `--wait forever`: it outlasts any outage, unless the user has set a limit.
    pub(crate) fn patient(&self) -> Result<Client, Error> {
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

    /// The same for a client that also finds the other nodes, so that it outlives its endpoints.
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
    let mut builder = Client::builder().endpoints(endpoints).timeout(timeout).discover(discover);
    if let Some(limit) = reconnect_timeout {
        builder = builder.patience(limit);
    }
    if let Some(tls) = &credentials.tls {
        builder = builder.tls(tls.clone());
    }
    match &credentials.token {
        Some(TokenSource::Fixed(token)) => builder.token(token.clone()).build(),
        Some(TokenSource::File(path)) => builder.token_file(path).build(),
        None => builder.build(),
    }
}

/// The token from `--token-file`, else from `QUORATE_TOKEN`, else from `fallback`. An empty variable
/// means no token: a script whose token is missing must not become the administrator.
fn token(
    globals: &Globals,
    variable: Option<&str>,
    fallback: Option<PathBuf>,
) -> Result<Option<TokenSource>, Error> {
    let path = match (globals.token_file.clone(), variable, fallback) {
        (Some(path), _, _) | (None, None, Some(path)) => path,
        (None, Some(""), _) | (None, None, None) => return Ok(None),
        (None, Some(text), _) => {
            let token =
                text.parse().map_err(|why| Error::Usage(format!("QUORATE_TOKEN: {why}")))?;
            return Ok(Some(TokenSource::Fixed(token)));
        }
    };
    // The error would print a token that was mistaken for its file.
    if path.to_string_lossy().parse::<Token>().is_ok() {
        let what = "--token-file needs a file, not the token; or set QUORATE_TOKEN";
        return Err(Error::Usage(what.to_owned()));
    }
    let token = Token::from_file(&path).map_err(|why| Error::failed(why.to_string()))?;
    // A pipe can be read only once.
    Ok(Some(if path.is_file() { TokenSource::File(path) } else { TokenSource::Fixed(token) }))
}

impl File {
    fn read(path: &Path) -> Result<Self, Error> {
        let printed = |error: &dyn std::fmt::Display| {
            let first = error.to_string();
            Error::failed(format!("{}: {}", path.display(), first.trim().replace('\n', "; ")))
        };
        let text = fs::read_to_string(path).map_err(|error| printed(&error))?;
        let tables: Tables = toml::from_str(&text).map_err(|error| printed(&error.message()))?;
        let mut file = tables.client;
        let Self { tls_ca, tls_client_cert, tls_client_key, token_file, .. } = &mut file;
        for named in [tls_ca, tls_client_cert, tls_client_key, token_file].into_iter().flatten() {
            // A token in place of its file stays recognisable, so that no error prints it.
            if named.to_string_lossy().parse::<Token>().is_err() {
                *named = path.parent().unwrap_or(path).join(&*named);
            }
        }
        Ok(file)
    }
}

/// The certificates to connect with; `None` means plaintext.
fn tls(globals: &Globals, file: &File, ca: Option<&Path>) -> Result<Option<Tls>, Error> {
    let first = |flag: &Option<PathBuf>, file: &Option<PathBuf>| flag.clone().or(file.clone());
    let cert = first(&globals.tls_client_cert, &file.tls_client_cert);
    let key = first(&globals.tls_client_key, &file.tls_client_key);
    let usage = |what: &str| Err(Error::Usage(what.to_owned()));
    let Some(ca) = ca else {
        if cert.is_some() || key.is_some() {
            return usage("--tls-client-cert also needs --tls-ca");
        }
        return Ok(None);
    };
    let own = match (&cert, &key) {
        (Some(cert), Some(key)) => Some((cert.as_path(), key.as_path())),
        (None, None) => None,
        (Some(_), None) => return usage("--tls-client-cert also needs --tls-client-key"),
        (None, Some(_)) => {
            return usage("--tls-client-key also needs --tls-client-cert");
        }
    };
    let read = net::read_client_files(ca, own);
    let (ca, own) = read.map_err(|error| Error::failed(error.to_string()))?;
    let trusting = Tls::trusting(ca);
    Ok(Some(match own {
        Some((cert, key)) => trusting.identity(cert, key),
        None => trusting,
    }))
}

/// The CA that `up` saved beside the endpoints file.
fn ca_beside(endpoints: &Path) -> Option<PathBuf> {
    let ca = endpoints.with_file_name(CA_FILE);
    (endpoints.exists() && ca.exists()).then_some(ca)
}

/// The endpoints that `up` saved, or the defaults.
fn written_down(path: &Path) -> Result<Vec<String>, Error> {
    match fs::read_to_string(path) {
        Ok(text) => {
            let endpoints = listed(text.split([',', '\n', ' ']));
            if endpoints.is_empty() {
                let what = format!("{} contains no endpoints", path.display());
                return Err(Error::with_hint(what, "delete the file, or pass --endpoints"));
            }
            Ok(endpoints)
        }
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            Ok(ENDPOINTS_DEFAULT.map(str::to_owned).into())
        }
        Err(error) => Err(Error::failed(format!("{}: {error}", path.display()))),
    }
}

fn listed<'a>(endpoints: impl Iterator<Item = &'a str>) -> Vec<String> {
    endpoints.map(str::trim).filter(|part| !part.is_empty()).map(str::to_owned).collect()
}

fn duration<'de, D: Deserializer<'de>>(input: D) -> Result<Option<Duration>, D::Error> {
    parse_duration(&String::deserialize(input)?).map(Some).map_err(D::Error::custom)
}

fn limit<'de, D: Deserializer<'de>>(input: D) -> Result<Option<Duration>, D::Error> {
    parse_limit(&String::deserialize(input)?).map(Some).map_err(D::Error::custom)
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;
    use crate::server::Sources;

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
        assert!(matches!(source(&none, None), Some(TokenSource::File(it)) if it == admin));
        assert!(matches!(source(&none, Some(token.expose())), Some(TokenSource::Fixed(_))));
        assert!(source(&none, Some("")).is_none());
        let other = Globals { endpoints: Some(vec!["127.0.0.1:1".into()]), ..Default::default() };
        assert!(source(&other, None).is_none());
        let flag = Globals { token_file: Some(own.clone()), ..Default::default() };
        assert!(matches!(source(&flag, Some("")), Some(TokenSource::File(it)) if it == own));
        let mistaken = Globals { token_file: Some(token.expose().into()), ..Default::default() };
        let error = Context::with_variable(&mistaken, &written, None).expect_err("it is no file");
        assert!(!error.to_string().contains(token.expose()), "{error}");
    }

    #[test]
    fn a_relative_path_in_the_file_starts_at_its_folder() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let text = "[client]\ntls_ca = 'ca.pem'\ntoken_file = '/run/token'\n";
        let file = File::read(&write(directory.path(), "c.toml", text)).expect("valid");
        assert_eq!(file.tls_ca, Some(directory.path().join("ca.pem")));
        assert_eq!(file.token_file, Some(PathBuf::from("/run/token")));
    }

    #[test]
    fn a_wait_forever_outlasts_any_outage_unless_the_user_sets_a_limit() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let limits = |globals: &Globals| {
            let context = Context::from_layers(globals, &directory.path().join("nowhere"));
            let context = context.expect("valid");
            (context.client.patience().as_secs(), context.patient().expect("valid").patience())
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
