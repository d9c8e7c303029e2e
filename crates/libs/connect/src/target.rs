//! Finds the cluster and the credentials that the settings name.
//!
//! Flags come first, then the table `client` of the settings file, then what `quorate up` has saved,
//! then the defaults. The CA and the token of `up` are used only with its endpoints. The tests are
//! those of `src/cli/context.rs`.

use std::{
    env, fs, io,
    path::{Path, PathBuf},
};

use serde::Deserialize;

use quorate_client::{Client, ClientBuilder, Tls, Token};

/// The file in which `quorate up` saves its endpoints.
pub const ENDPOINTS_FILE: &str = "quorate-data/endpoints";

/// The CA of the nodes, beside the endpoints file; exists only while they use TLS.
pub const CA_FILE: &str = "ca.pem";

/// The administrator's token, beside the endpoints file; exists only with permissions.
pub const TOKEN_FILE: &str = "admin.token";

/// The addresses at which `quorate up` listens by default.
pub const ENDPOINTS_DEFAULT: [&str; 3] = ["127.0.0.1:7401", "127.0.0.1:7402", "127.0.0.1:7403"];

/// Why the settings cannot be used. No message contains a token.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A value, or a combination of them, is wrong.
    #[error("{0}")]
    Usage(String),
    /// A file cannot be read, or has the wrong contents.
    #[error("{0}")]
    File(String),
}

/// The flags, or the table `client` of a settings file. `docs/reference/settings.md` describes each.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    /// Addresses of the nodes.
    pub endpoints: Option<Vec<String>>,
    /// The time limit of a call. The program parses this and the next two.
    pub timeout: Option<String>,
    /// How long a stream tries to reach a node again.
    pub reconnect_timeout: Option<String>,
    /// The output format.
    pub output: Option<String>,
    /// The CAs to trust; without them, connections are plaintext.
    pub tls_ca: Option<PathBuf>,
    /// The client's certificate.
    pub tls_client_cert: Option<PathBuf>,
    /// Its private key.
    pub tls_client_key: Option<PathBuf>,
    /// The file with the token.
    pub token_file: Option<PathBuf>,
}

impl Settings {
    /// Makes relative paths start at the folder of this settings file.
    pub fn relative_to(&mut self, file: &Path) {
        let Self { tls_ca, tls_client_cert, tls_client_key, token_file, .. } = self;
        for path in [tls_ca, tls_client_cert, tls_client_key, token_file].into_iter().flatten() {
            // A token in place of its file stays recognisable, so that no error prints it.
            if !is_token(path) {
                *path = file.parent().unwrap_or(file).join(&*path);
            }
        }
    }
}

/// The value of `QUORATE_TOKEN`.
pub fn token_variable() -> Option<String> {
    env::var_os("QUORATE_TOKEN").map(|text| text.to_string_lossy().into_owned())
}

/// The cluster that the settings name.
#[derive(Debug)]
pub struct Target {
    /// Addresses of its nodes.
    pub endpoints: Vec<String>,
    /// The CA that is trusted.
    pub ca: Option<PathBuf>,
    /// The same, if no setting names it and it was found beside the endpoints file.
    pub found_ca: Option<PathBuf>,
    /// The directory of `up`, if the endpoints come from there. Otherwise a client should not look
    /// for other nodes: their registered addresses may be unreachable from this machine.
    pub up_dir: Option<PathBuf>,
    /// How to connect.
    pub credentials: Credentials,
}

/// How all clients of a program connect.
#[derive(Debug)]
pub struct Credentials {
    tls: Option<Tls>,
    /// The caller's token.
    pub token: Option<TokenSource>,
}

/// Where a token comes from.
#[derive(Debug)]
pub enum TokenSource {
    /// A variable or a pipe.
    Fixed(Token),
    /// A file, which may change while the program runs.
    File(PathBuf),
}

impl Target {
    /// `saved` is [`ENDPOINTS_FILE`], and `variable` is [`token_variable`].
    ///
    /// # Errors
    /// If a file is unreadable or invalid, or the settings of a client certificate are incomplete.
    pub fn find(
        flags: &Settings,
        file: &Settings,
        saved: &Path,
        variable: Option<&str>,
    ) -> Result<Self, Error> {
        let given = flags.endpoints.as_ref().or(file.endpoints.as_ref());
        let endpoints = match given {
            Some(endpoints) => listed(endpoints.iter().map(String::as_str)),
            None => read_endpoints(saved)?,
        };
        let up_dir = if given.is_none() && saved.exists() { saved.parent() } else { None };
        let found = |name| up_dir.map(|dir| dir.join(name)).filter(|path| path.exists());
        let named_ca = flags.tls_ca.as_ref().or(file.tls_ca.as_ref()).cloned();
        let found_ca = if named_ca.is_none() { found(CA_FILE) } else { None };
        let ca = named_ca.or(found_ca.clone());
        let tls = tls(flags, file, ca.as_deref())?;
        let fallback = file.token_file.clone().or(found(TOKEN_FILE));
        let token = token(flags.token_file.clone(), variable, fallback)?;
        let credentials = Credentials { tls, token };
        Ok(Self { endpoints, ca, found_ca, up_dir: up_dir.map(Path::to_owned), credentials })
    }
}

impl Credentials {
    /// A client's builder with these credentials.
    pub fn builder(&self) -> ClientBuilder {
        let builder = match &self.tls {
            Some(tls) => Client::builder().tls(tls.clone()),
            None => Client::builder(),
        };
        match &self.token {
            Some(TokenSource::Fixed(token)) => builder.token(token.clone()),
            Some(TokenSource::File(path)) => builder.token_file(path),
            None => builder,
        }
    }
}

fn is_token(path: &Path) -> bool {
    // A name such as `web.jwt.txt` has three parts too, but no JSON in base64.
    let token = path.to_string_lossy().parse::<Token>();
    token.is_ok_and(|token| !token.is_jwt() || token.expose().starts_with("eyJ"))
}

/// An empty variable means no token: a script whose token is missing must not become the administrator.
fn token(
    flag: Option<PathBuf>,
    variable: Option<&str>,
    fallback: Option<PathBuf>,
) -> Result<Option<TokenSource>, Error> {
    let path = match (flag, variable, fallback) {
        (Some(path), _, _) | (None, None, Some(path)) => path,
        (None, Some(""), _) | (None, None, None) => return Ok(None),
        (None, Some(text), _) => {
            let token =
                text.parse().map_err(|why| Error::Usage(format!("QUORATE_TOKEN: {why}")))?;
            return Ok(Some(TokenSource::Fixed(token)));
        }
    };
    // The error would print a token that was mistaken for its file.
    if is_token(&path) {
        let what = "--token-file needs a file, not the token; or set QUORATE_TOKEN";
        return Err(Error::Usage(what.to_owned()));
    }
    let token = Token::from_file(&path).map_err(|why| Error::File(why.to_string()))?;
    // A pipe can be read only once.
    Ok(Some(if path.is_file() { TokenSource::File(path) } else { TokenSource::Fixed(token) }))
}

/// `None` means plaintext.
fn tls(flags: &Settings, file: &Settings, ca: Option<&Path>) -> Result<Option<Tls>, Error> {
    let cert = flags.tls_client_cert.as_deref().or(file.tls_client_cert.as_deref());
    let key = flags.tls_client_key.as_deref().or(file.tls_client_key.as_deref());
    let usage = |what: &str| Err(Error::Usage(what.to_owned()));
    let ca = match (ca, cert, key) {
        (None, None, None) => return Ok(None),
        (None, ..) => return usage("--tls-client-cert also needs --tls-ca"),
        (_, Some(_), None) => return usage("--tls-client-cert also needs --tls-client-key"),
        (_, None, Some(_)) => return usage("--tls-client-key also needs --tls-client-cert"),
        (Some(ca), ..) => ca,
    };
    let read = quorate_net::read_client_files(ca, cert.zip(key));
    let (ca, own) = read.map_err(|error| Error::File(error.to_string()))?;
    Ok(Some(match own {
        Some((cert, key)) => Tls::trusting(ca).identity(cert, key),
        None => Tls::trusting(ca),
    }))
}

/// The endpoints that `up` saved, or the defaults.
fn read_endpoints(path: &Path) -> Result<Vec<String>, Error> {
    match fs::read_to_string(path).map(|text| listed(text.split([',', '\n', ' ']))) {
        Ok(endpoints) if endpoints.is_empty() => Err(Error::File(format!(
            "{} contains no endpoints; delete the file, or pass --endpoints",
            path.display()
        ))),
        Ok(endpoints) => Ok(endpoints),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Ok(ENDPOINTS_DEFAULT.map(str::to_owned).into())
        }
        Err(error) => Err(Error::File(format!("{}: {error}", path.display()))),
    }
}

fn listed<'a>(endpoints: impl Iterator<Item = &'a str>) -> Vec<String> {
    endpoints.map(str::trim).filter(|part| !part.is_empty()).map(str::to_owned).collect()
}
