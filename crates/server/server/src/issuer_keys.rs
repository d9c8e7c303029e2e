//! Fetches the keys of issuers over HTTP, with OpenID Connect's discovery or from a given address.
//!
//! A fetch is bounded in time and bytes, follows no redirect and uses no proxy. The node's settings
//! alone decide which file is sent as a credential, and to which origin: no call can name a file.

use std::{path::PathBuf, sync::Arc};

use bytes::Bytes;
use http::{HeaderValue, Request, StatusCode, header};
use http_body_util::{BodyExt as _, Limited};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite},
    net::TcpStream,
    time::timeout,
};
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;
use tonic::codegen::StdError;

use quorate_api::{KeyFetchError, KeySource, Pending};
use quorate_jwt::{Address, DOCUMENT_BYTES_MAX, KeySet, TOKEN_BYTES_MAX, quoted, read_keys};
use quorate_net::{ProbeTrust, probe_config};
use quorate_proto::auth::v1::{Issuer, PublicKey};
use quorate_types::Duration;

/// How long discovery and the request for the keys may take together.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

/// Fetches keys with the credentials of `--issuer-credentials`.
#[derive(Clone, Debug)]
pub(crate) struct KeyFetcher {
    /// Each origin with the file whose content it gets as a bearer token.
    credentials: Vec<(Address, PathBuf)>,
}

fn parse_address(url: &str) -> Result<Address, String> {
    Address::parse(url).map_err(|error| error.to_string())
}

impl KeyFetcher {
    /// Parses `ORIGIN=FILE,...`.
    pub(crate) fn new(setting: &str) -> Result<Self, String> {
        let parse = |item: &str| -> Result<_, String> {
            let parts = item.trim().split_once('=').filter(|(_, file)| !file.is_empty());
            let (origin, file) = parts.ok_or_else(|| format!("{item:?} is not ORIGIN=FILE"))?;
            let address = parse_address(origin)?;
            if address.path != "/" {
                return Err(format!("{origin:?} has a path: give only scheme, host and port"));
            }
            Ok((address, PathBuf::from(file)))
        };
        let items = setting.split(',').filter(|item| !item.trim().is_empty());
        Ok(Self { credentials: items.map(parse).collect::<Result<_, _>>()? })
    }

    async fn keys(&self, issuer: &Issuer) -> Result<Vec<PublicKey>, String> {
        let url = match &*issuer.jwks_url {
            "" => self.discover(issuer).await?,
            url => url.to_owned(),
        };
        let document = self.get(&url, &issuer.ca).await?;
        let KeySet { keys, skipped } = read_keys(&document).map_err(|error| error.to_string())?;
        if !skipped.is_empty() {
            tracing::info!(issuer = issuer.name, skipped, "skipped keys of an issuer");
        }
        Ok(keys)
    }

    /// The address of an issuer's keys (OpenID Connect Discovery 1.0, §4).
    async fn discover(&self, issuer: &Issuer) -> Result<String, String> {
        let url = format!("{}/.well-known/openid-configuration", issuer.url.trim_end_matches('/'));
        let document = self.get(&url, &issuer.ca).await?;
        let document: Value = serde_json::from_slice(&document).unwrap_or_default();
        let (Some(name), Some(keys)) = (document["issuer"].as_str(), document["jwks_uri"].as_str())
        else {
            return Err(format!("{url} is not JSON with `issuer` and `jwks_uri`"));
        };
        if name != issuer.url {
            return Err(format!("discovery names the issuer {}: register that URL", quoted(name)));
        }
        // Otherwise a remote issuer could send the node to a plain port of its own machine.
        if parse_address(&url)?.has_tls && !parse_address(keys)?.has_tls {
            return Err(format!("discovery names keys without TLS, at {}", quoted(keys)));
        }
        Ok(keys.to_owned())
    }

    async fn get(&self, url: &str, ca: &str) -> Result<Bytes, String> {
        let address = parse_address(url)?;
        self.request(&address, ca).await.map_err(|error| format!("{}: {error}", quoted(url)))
    }

    async fn request(&self, address: &Address, ca: &str) -> Result<Bytes, StdError> {
        let mut request = Request::get(&address.path)
            .header(header::HOST, &address.authority)
            .header(header::USER_AGENT, concat!("quorate/", env!("CARGO_PKG_VERSION")))
            .body(String::new())?;
        if let Some(credential) = self.credential(address).await? {
            request.headers_mut().insert(header::AUTHORIZATION, credential);
        }
        let tcp = TcpStream::connect((&*address.host, address.port)).await?;
        if !address.has_tls {
            return exchange(tcp, request).await;
        }
        let config =
            probe_config(if ca.is_empty() { ProbeTrust::System } else { ProbeTrust::Cas(ca) })?;
        let mut config = Arc::unwrap_or_clone(config);
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        let connector = TlsConnector::from(Arc::new(config));
        let tls = connector.connect(address.host.clone().try_into()?, tcp).await;
        exchange(tls.map_err(|error| format!("TLS: {error}; check the issuer's CA"))?, request)
            .await
    }

    /// The file is read each time, because Kubernetes replaces it.
    async fn credential(&self, address: &Address) -> Result<Option<HeaderValue>, StdError> {
        let found = self.credentials.iter().find(|(origin, _)| origin.has_origin_of(address));
        let Some((_, path)) = found else { return Ok(None) };
        let unreadable = |error| format!("cannot read the credential {}: {error}", path.display());
        let file = tokio::fs::File::open(path).await.map_err(unreadable)?;
        let mut token = String::new();
        file.take(TOKEN_BYTES_MAX as u64).read_to_string(&mut token).await.map_err(unreadable)?;
        let mut value = HeaderValue::try_from(format!("Bearer {}", token.trim()))?;
        value.set_sensitive(true);
        Ok(Some(value))
    }
}

impl KeySource for KeyFetcher {
    fn fetch<'a>(
        &'a self,
        issuer: &'a Issuer,
    ) -> Pending<'a, Result<Vec<PublicKey>, KeyFetchError>> {
        Box::pin(async {
            match timeout(FETCH_TIMEOUT, self.keys(issuer)).await {
                Ok(fetched) => fetched.map_err(KeyFetchError::Failed),
                Err(_) => Err(KeyFetchError::TimedOut(FETCH_TIMEOUT)),
            }
        })
    }
}

async fn exchange(
    io: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: Request<String>,
) -> Result<Bytes, StdError> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(io)).await?;
    let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
    let response = sender.send_request(request).await?;
    match response.status() {
        StatusCode::OK => {
            let body = Limited::new(response.into_body(), DOCUMENT_BYTES_MAX).collect().await;
            let cut = |error| format!("{error}; a response has at most {DOCUMENT_BYTES_MAX} bytes");
            Ok(body.map_err(cut)?.to_bytes())
        }
        status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => {
            Err(format!("HTTP {status}: give each node --issuer-credentials for this origin")
                .into())
        }
        status => Err(format!("HTTP {status}").into()),
    }
}

#[cfg(test)]
mod tests;
