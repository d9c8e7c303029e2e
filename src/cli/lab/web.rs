//! `quorate web`: the page of a running cluster.

use std::{net::SocketAddr, path::PathBuf};

use clap::Args;

use crate::cli::{Error, child::Signals, common::Input, context::Context};
use quorate_net::TlsFiles;
use quorate_web::{Access, BindError, Listener, Login, Site};

/// The largest file of `--login-file`, in bytes.
const LOGIN_BYTES_MAX: u64 = 64 << 10;

/// Flags of `web`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  quorate web --endpoints 10.0.0.1:7401 --tls-ca ca.pem\n  quorate web --listen 0.0.0.0:7400 --name ops.example.com --cert page.pem --key page-key.pem --login-file login\n\nOff loopback the page requires --cert and --key, and --login-file or --client-ca. The --tls-* options are for the connections to the nodes. Viewers enter their own tokens; the page lends them no rights."
)]
pub struct WebArgs {
    /// Address of the page
    #[arg(long, env = "QUORATE_WEB_LISTEN", value_name = "IP:PORT")]
    #[arg(default_value = "127.0.0.1:7400", value_parser = crate::server::parse_ip_port)]
    listen: SocketAddr,
    /// DNS name by which browsers reach the page; may be repeated
    #[arg(long = "name", env = "QUORATE_WEB_NAME", value_name = "NAME", value_delimiter = ',')]
    #[arg(value_parser = dns_name)]
    names: Vec<String>,
    /// Serve HTTPS with this certificate (PEM, with intermediates)
    #[arg(long, env = "QUORATE_WEB_CERT", value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    /// Private key of --cert (PEM)
    #[arg(long, env = "QUORATE_WEB_KEY", value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// Require a client certificate from one of these CAs (PEM)
    #[arg(long, env = "QUORATE_WEB_CLIENT_CA", value_name = "FILE", requires = "cert")]
    client_ca: Option<PathBuf>,
    /// Require the login in this file: one line USER:PASSWORD, the password of 16 or more
    /// characters; - reads standard input
    #[arg(long, env = "QUORATE_WEB_LOGIN_FILE", value_name = "FILE")]
    login_file: Option<Input>,
    /// Let viewers publish documents, set maintenance and replay parked events even if the cluster
    /// does not enforce permissions; without users, nothing is audited
    #[arg(long, env = "QUORATE_WEB_ALLOW_CHANGES")]
    allow_changes: bool,
}

impl WebArgs {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Error> {
        let tls =
            self.cert.zip(self.key).map(|(cert, key)| TlsFiles { cert, key, ca: self.client_ca });
        let login = self.login_file.map(read_login).transpose()?;
        let access = Access { tls, login, names: self.names, token: None };
        let bound = Listener::bind(self.listen, access).await;
        let listener = bound.map_err(|error| match error {
            BindError::Unprotected => Error::Usage(format!(
                "{error}; pass --cert and --key, and --login-file or --client-ca"
            )),
            BindError::Tls(_) => Error::Usage(error.to_string()),
            BindError::Io(_) => Error::with_hint(
                format!("cannot listen on {}: {error}", self.listen),
                "choose another address with --listen",
            ),
        })?;
        let client = context.following(&context.endpoints)?;
        let mut signals = Signals::listen()?;
        context.show.line(&format!("Web page: {}", listener.url()))?;
        let site = Site { client, lab: None, allow_changes: self.allow_changes, simulator: None };
        let server = listener.serve(site);
        signals.next().await;
        server.stop().await;
        Ok(())
    }
}

fn read_login(file: Input) -> Result<Login, Error> {
    let text = file.text(LOGIN_BYTES_MAX).map_err(|error| error.to_string());
    let login = text.and_then(|text| text.parse::<Login>().map_err(|error| error.to_string()));
    login.map_err(|why| Error::Usage(format!("{file}: {why}")))
}

fn dns_name(text: &str) -> Result<String, &'static str> {
    if text.is_empty() || text.contains(|c: char| !c.is_ascii_alphanumeric() && !"-._".contains(c))
    {
        return Err("expected a DNS name without scheme and port");
    }
    Ok(text.to_owned())
}
