//! The credentials that a runner presents to the URLs below one allowed URL.
//!
//! They are read from files for each call, so that they can rotate. No error quotes such a file, and
//! a saga stores only the status of the response to a call with a token or headers.

use std::{
    fs::File,
    io::Read as _,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderName, HeaderValue, header::AUTHORIZATION};
use quorate_net::{ProbeTrust, probe_config};
use tokio_rustls::rustls::{
    ClientConfig,
    client::Resumption,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    sign::{CertifiedKey, SingleCertAndKey},
};

use crate::{
    protocol::{Outcome, Request, Scheme},
    transport::{Participant, Remote},
};

/// The largest file of a token or of headers, and the largest of certificates, in bytes.
const HEADERS_BYTES_MAX: u64 = 64 << 10;
const PEM_BYTES_MAX: u64 = 4 << 20;
/// The beginnings of the headers that the runner or the protocol sets.
const RESERVED: [&str; 3] = ["quorate-saga-", "grpc-", "content-"];
const RESERVED_NAMES: [&str; 5] = ["host", "te", "connection", "transfer-encoding", "upgrade"];
/// The statuses that are about the credentials.
const DENIALS: [&str; 4] =
    ["HTTP 401", "HTTP 403", "gRPC Unauthenticated", "gRPC PermissionDenied"];

/// The files with what a runner presents to a participant; see
/// [`Runner::allow_with`](crate::Runner::allow_with). Each call uses their current contents. While one
/// is missing or malformed, no call is sent, and the attempt fails.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct Credentials {
    token: Option<PathBuf>,
    headers: Option<PathBuf>,
    ca: Option<PathBuf>,
    certificate: Option<(PathBuf, PathBuf)>,
}

/// The contents of the files for TLS.
#[derive(PartialEq)]
struct Pem {
    ca: Option<Vec<u8>>,
    /// The client certificate and its key.
    own: Option<(Vec<u8>, Vec<u8>)>,
}

impl Credentials {
    /// Sends `Authorization: Bearer` with the token in this file.
    pub fn token_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.token = Some(path.into());
        self
    }

    /// Sends the headers in this file, which has a line `Name: value` for each. For gRPC they are
    /// metadata. All values count as secrets.
    pub fn headers_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.headers = Some(path.into());
        self
    }

    /// Trusts only the CAs in this PEM file, instead of those of [`Runner::tls`](crate::Runner::tls).
    pub fn tls_ca(mut self, path: impl Into<PathBuf>) -> Self {
        self.ca = Some(path.into());
        self
    }

    /// Presents the client certificate and the key in these PEM files.
    pub fn tls_certificate(mut self, cert: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.certificate = Some((cert.into(), key.into()));
        self
    }

    fn read_headers(&self) -> Result<HeaderMap, String> {
        let mut headers = HeaderMap::new();
        if let Some(path) = &self.headers {
            let text = read(path, HEADERS_BYTES_MAX)?;
            for (number, line) in (1..).zip(text.split(|&byte| byte == b'\n')) {
                if line.trim_ascii().is_empty() {
                    continue;
                }
                let wrong = |why| format!("line {number} of {} {why}", path.display());
                let (name, value) = header(line).ok_or_else(|| wrong("is not `Name: value`"))?;
                if RESERVED.iter().any(|start| name.as_str().starts_with(start))
                    || RESERVED_NAMES.contains(&name.as_str())
                {
                    return Err(wrong("has a header that the runner sets"));
                }
                headers
                    .try_append(name, value)
                    .map_err(|_| wrong("exceeds the limit of headers"))?;
            }
        }
        if let Some(path) = &self.token {
            let token = read(path, HEADERS_BYTES_MAX)?;
            let value = sensitive(&[b"Bearer ", token.trim_ascii()].concat());
            let value = value.ok_or_else(|| format!("{} is not one line", path.display()))?;
            headers.insert(AUTHORIZATION, value);
        }
        Ok(headers)
    }

    fn read_pem(&self) -> Result<Pem, String> {
        let pem = |path: &PathBuf| read(path, PEM_BYTES_MAX);
        let own = self.certificate.as_ref().map(|(cert, key)| Ok((pem(cert)?, pem(key)?)));
        let own: Result<_, String> = own.transpose();
        Ok(Pem { ca: self.ca.as_ref().map(pem).transpose()?, own: own? })
    }

    /// The messages of the parsers are omitted, because they may quote a key.
    fn tls(&self, files: &Pem, usual: Option<&ClientConfig>) -> Result<ClientConfig, String> {
        let Pem { ca, own } = files;
        let mut config = match (ca.as_ref().zip(self.ca.as_ref()), usual) {
            (Some((pem, path)), _) => probe_config(ProbeTrust::Cas(&String::from_utf8_lossy(pem)))
                .map(Arc::unwrap_or_clone)
                .map_err(|_| format!("{} has no valid CA in PEM", path.display()))?,
            (None, Some(usual)) => usual.clone(),
            (None, None) => probe_config(ProbeTrust::System)
                .map(Arc::unwrap_or_clone)
                .map_err(|error| error.to_string())?,
        };
        if let Some(((cert, key), (cert_path, key_path))) =
            own.as_ref().zip(self.certificate.as_ref())
        {
            let cert_path = cert_path.display();
            let key_path = key_path.display();
            let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(cert).collect();
            let chain =
                chain.map_err(|_| format!("{cert_path} has no valid certificate in PEM"))?;
            let key = PrivateKeyDer::from_pem_slice(key)
                .map_err(|_| format!("{key_path} has no valid key in PEM"))?;
            let own = CertifiedKey::from_der(chain, key, config.crypto_provider())
                .map_err(|error| format!("{cert_path} and {key_path} cannot be used: {error}"))?;
            config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(own));
            // A session that another target resumed would have this identity.
            config.resumption = Resumption::disabled();
        }
        Ok(config)
    }
}

fn read(path: &Path, bytes_max: u64) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(bytes_max + 1).read_to_end(&mut bytes));
    match read {
        Err(error) => Err(format!("cannot read {}: {error}", path.display())),
        Ok(count) if count as u64 > bytes_max => {
            Err(format!("{} has more than {bytes_max} bytes", path.display()))
        }
        Ok(_) if bytes.trim_ascii().is_empty() => Err(format!("{} is empty", path.display())),
        Ok(_) => Ok(bytes),
    }
}

fn header(line: &[u8]) -> Option<(HeaderName, HeaderValue)> {
    let (name, value) = line.split_at(line.iter().position(|&byte| byte == b':')?);
    Some((HeaderName::from_bytes(name.trim_ascii()).ok()?, sensitive(value[1..].trim_ascii())?))
}

/// A value that is neither printed nor compressed with others.
fn sensitive(bytes: &[u8]) -> Option<HeaderValue> {
    let mut value = HeaderValue::from_bytes(bytes).ok()?;
    value.set_sensitive(true);
    Some(value)
}

/// What a saga stores of a response, which is its status and perhaps `: ` and a text.
///
/// The text may repeat both a secret and the payload. Removing only the secret would tell the author
/// of a payload whether it has guessed a part of it, so the result never depends on a secret's value.
fn stored(response: String, secrets: &HeaderMap) -> String {
    let status = response.split(':').next().unwrap_or_default();
    if secrets.is_empty() {
        response
    } else if DENIALS.iter().any(|denial| status.starts_with(denial)) {
        format!("{status}: the runner's credentials were not accepted")
    } else if status == response {
        response
    } else {
        format!(
            "{status}: the text is withheld because the call had credentials; see the participant's log"
        )
    }
}

/// A participant in the network, with connections that no other allowed URL uses.
pub(crate) struct Authenticated(Arc<Connections>);

struct Connections {
    scheme: Scheme,
    credentials: Credentials,
    usual_tls: Option<Arc<ClientConfig>>,
    /// The connections, and the files' contents with which they are made.
    current: Mutex<Option<(Pem, Remote)>>,
}

impl Authenticated {
    /// Fails if the files cannot be used now.
    pub(crate) fn new(
        scheme: Scheme,
        credentials: Credentials,
        usual_tls: Option<Arc<ClientConfig>>,
    ) -> Result<Self, String> {
        if !scheme.has_tls() && (credentials.ca.is_some() || credentials.certificate.is_some()) {
            return Err("a CA or a certificate needs https or grpcs".to_owned());
        }
        let connections = Connections { scheme, credentials, usual_tls, current: Mutex::default() };
        // Loads once, so that a wrong file is reported at the start and not at the first call.
        connections.load()?;
        Ok(Self(Arc::new(connections)))
    }

    async fn exchange(&self, request: Request) -> Result<Outcome, String> {
        // Without credentials, `load` reads no file and so cannot block.
        let (remote, headers) = if self.0.credentials == Credentials::default() {
            self.0.load()?
        } else {
            let connections = Arc::clone(&self.0);
            let loaded = tokio::task::spawn_blocking(move || connections.load()).await;
            loaded.map_err(|error| error.to_string())??
        };
        Ok(match remote.exchange(request, headers.clone()).await? {
            Outcome::Succeeded => Outcome::Succeeded,
            Outcome::Refused(why) => Outcome::Refused(stored(why, &headers)),
            Outcome::Unknown(why) => Outcome::Unknown(stored(why, &headers)),
        })
    }
}

impl Participant for Authenticated {
    fn call(&self, request: Request) -> BoxFuture<'_, Outcome> {
        Box::pin(async move { self.exchange(request).await.unwrap_or_else(Outcome::Unknown) })
    }
}

impl Connections {
    /// Reads the files. If those for TLS have changed, later calls get new connections.
    fn load(&self) -> Result<(Remote, HeaderMap), String> {
        let headers = self.credentials.read_headers()?;
        let pem = self.credentials.read_pem()?;
        let mut current = self.current.lock().expect("no thread panics with it");
        if let Some((_, remote)) = current.as_ref().filter(|(used, _)| *used == pem) {
            return Ok((remote.clone(), headers));
        }
        let tls =
            self.scheme.has_tls().then(|| self.credentials.tls(&pem, self.usual_tls.as_deref()));
        let remote = Remote::new(self.scheme, tls.transpose()?.as_ref());
        *current = Some((pem, remote.clone()));
        Ok((remote, headers))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_stored_of_a_response_reveals_nothing_about_a_secret() {
        let secrets = HeaderMap::from_iter(header(b"Authorization: Bearer sk_live_abcdef"));
        let of = |text: &str| stored(text.to_owned(), &secrets);
        for guess in ["sk_live_a", "sk_live_abcdef", "c2tfbGl2ZV9hYmNkZWY"] {
            assert_eq!(of(&format!("HTTP 422: no item {guess}")), of("HTTP 422: sold out"));
        }
        assert!(of("gRPC Aborted: x").starts_with("gRPC Aborted: the text is withheld"));
        assert_eq!(of("HTTP 503"), "HTTP 503");
        assert_eq!(of("HTTP 401: x"), "HTTP 401: the runner's credentials were not accepted");
        assert_eq!(stored("HTTP 409: gone".to_owned(), &HeaderMap::new()), "HTTP 409: gone");
    }
}
