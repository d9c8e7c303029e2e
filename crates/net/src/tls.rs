//! The certificates of a listener, and reloading them.
//!
//! The files are checked every second. Changed files are loaded once they did not change between
//! two checks, so that a new certificate is never combined with an old key. Invalid files are
//! logged and change nothing. Open connections are not affected.

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak},
};

use arc_swap::ArcSwap;
use rustls::{
    ClientConfig, DigitallySignedStruct, DistinguishedName, Error as RustlsError, RootCertStore,
    ServerConfig, SignatureScheme,
    client::danger::HandshakeSignatureValid,
    client::verify_server_name,
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{
        NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};
use tokio::time::{Instant, interval_at};

use crate::{
    Error, Fault, Meter, TlsFiles,
    client_config::{ALPN_H2, client_config_of},
    files::{Origin, identity, provider, read, roots},
};
use quorate_types::Duration;

/// The interval at which the files are checked.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// The name of the listener that speaks HTTP/1.1; all others speak HTTP/2.
const WEB: &str = "web";

/// The certificates of one listener.
#[derive(Debug)]
pub struct Tls {
    listener: &'static str,
    files: TlsFiles,
    /// A name that the other side's certificate must be valid for, whatever its address.
    name: Option<ServerName<'static>>,
    mutual: bool,
    current: ArcSwap<Configs>,
    /// The file metadata when they were last read. Locked while they are read.
    read_at: Mutex<Vec<Option<Stamp>>>,
    /// The listener that must not trust the same CAs, if there is one.
    apart: OnceLock<Apart>,
}

/// The other of two listeners that must not trust the same CAs.
#[derive(Debug)]
struct Apart {
    other: Weak<Tls>,
    /// Locked before `read_at`, so that each of the two sees the current certificates of the other.
    turn: Arc<Mutex<()>>,
}

/// The TLS configurations that were created from the files.
#[derive(Debug)]
struct Configs {
    server: Arc<ServerConfig>,
    /// For outgoing connections, if this side opens any.
    client: Option<Arc<ClientConfig>>,
    /// The CAs of client certificates, if these are required.
    trusted: Option<Arc<RootCertStore>>,
}

/// Changes when a file does: its device, inode, size, and modification time in nanoseconds.
type Stamp = (u64, u64, u64, i64, i64);

impl Tls {
    /// Loads the certificates of a listener for clients.
    ///
    /// # Errors
    /// If a file cannot be read, has the wrong content, or does not match the others.
    pub fn for_clients(files: TlsFiles) -> Result<Arc<Self>, Error> {
        Self::new("client", files, None, false)
    }

    /// Loads the certificates of a listener for HTTP/1.1.
    ///
    /// # Errors
    /// As [`Tls::for_clients`].
    pub fn for_browsers(files: TlsFiles) -> Result<Arc<Self>, Error> {
        Self::new(WEB, files, None, false)
    }

    /// Loads the certificate that peers use in both directions. With `name`, each side requires
    /// that the other's certificate is valid for that name; without it, the side that connects
    /// requires that the certificate is valid for the host in the address.
    ///
    /// # Errors
    /// As [`Tls::for_clients`]; also if peers would reject the certificate.
    ///
    /// # Panics
    /// If `files` has no CA.
    pub fn for_peers(
        files: TlsFiles,
        name: Option<ServerName<'static>>,
    ) -> Result<Arc<Self>, Error> {
        assert!(files.ca.is_some(), "peers always demand certificates of each other");
        Self::new("peer", files, name, true)
    }

    fn new(
        listener: &'static str,
        files: TlsFiles,
        name: Option<ServerName<'static>>,
        mutual: bool,
    ) -> Result<Arc<Self>, Error> {
        let stamps = stamps(&files);
        let configs = load(listener, &files, name.as_ref(), mutual)?;
        Ok(Arc::new(Self {
            listener,
            files,
            name,
            mutual,
            current: ArcSwap::from_pointee(configs),
            read_at: Mutex::new(stamps),
            apart: OnceLock::new(),
        }))
    }

    /// The files.
    #[must_use]
    pub const fn files(&self) -> &TlsFiles {
        &self.files
    }

    /// The name that every peer's certificate must be valid for, if set.
    pub(crate) const fn name(&self) -> Option<&ServerName<'static>> {
        self.name.as_ref()
    }

    /// Checks that no client can connect as a peer, now and after every reload: that would be
    /// possible if both listeners trusted the same CA, unless peers have a required name. Call it
    /// once, before either is in use. Only the CA certificates themselves are compared, not their
    /// issuers.
    ///
    /// # Errors
    /// If a client could connect as a peer.
    pub fn keep_apart(peers: &Arc<Self>, clients: &Arc<Self>) -> Result<(), Error> {
        if peers.name.is_some() {
            return Ok(());
        }
        let turn = Arc::new(Mutex::new(()));
        for (tls, other) in [(peers, clients), (clients, peers)] {
            let apart = Apart { other: Arc::downgrade(other), turn: Arc::clone(&turn) };
            tls.apart.set(apart).expect("two listeners are paired once");
        }
        check_apart((peers, &peers.current.load()), (clients, &clients.current.load()))
    }

    /// The configuration for a new incoming connection.
    pub(crate) fn server(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.current.load().server)
    }

    /// The configuration for a new outgoing connection.
    pub(crate) fn client(&self) -> Arc<ClientConfig> {
        let configs = self.current.load();
        Arc::clone(configs.client.as_ref().expect("only peers dial with a listener's certificates"))
    }

    /// Reloads the files, even if they did not change. Invalid files are logged, and the previous
    /// certificates stay in use.
    pub fn reload(&self, meter: &dyn Meter) {
        let _turn = self.apart.get().map(|apart| lock(&apart.turn));
        let mut read_at = lock(&self.read_at);
        *read_at = stamps(&self.files);
        let listener = self.listener;
        let loaded = load(listener, &self.files, self.name.as_ref(), self.mutual);
        let loaded = loaded.and_then(|configs| {
            match self.apart.get().and_then(|apart| apart.other.upgrade()) {
                Some(other) if self.mutual => {
                    check_apart((self, &configs), (&other, &other.current.load()))
                }
                Some(other) => check_apart((&other, &other.current.load()), (self, &configs)),
                None => Ok(()),
            }
            .map(|()| configs)
        });
        match loaded {
            Ok(configs) => {
                self.current.store(Arc::new(configs));
                tracing::info!(listener, cert = %self.files.cert.display(), "certificates reloaded");
                meter.certificates_reloaded(listener, true);
            }
            Err(error) => {
                tracing::error!(listener, %error, "new certificates are invalid, keeping the old ones");
                meter.certificates_reloaded(listener, false);
            }
        }
    }

    /// Checks the files every second, and reloads them when they change. Never returns.
    pub async fn follow(self: Arc<Self>, meter: Arc<dyn Meter>) {
        let mut looks = interval_at(Instant::now() + LOOK_INTERVAL, LOOK_INTERVAL);
        let mut before = None;
        loop {
            looks.tick().await;
            let tls = Arc::clone(&self);
            let look = move || {
                let now = stamps(&tls.files);
                let changed = *lock(&tls.read_at) != now;
                (now, changed)
            };
            let Ok((now, changed)) = tokio::task::spawn_blocking(look).await else { return };
            let settled = before.as_ref() == Some(&now);
            before = Some(now);
            if changed && settled {
                let (tls, meter) = (Arc::clone(&self), Arc::clone(&meter));
                let _done = tokio::task::spawn_blocking(move || tls.reload(&*meter)).await;
            }
        }
    }
}

/// Checks that the listeners trust no common CA.
fn check_apart(
    (peers, ours): (&Tls, &Configs),
    (clients, theirs): (&Tls, &Configs),
) -> Result<(), Error> {
    let (Some(our_roots), Some(their_roots)) = (&ours.trusted, &theirs.trusted) else {
        return Ok(());
    };
    let shared = our_roots.roots.iter().any(|root| {
        let mut others = their_roots.roots.iter();
        others.any(|other| other.subject_public_key_info == root.subject_public_key_info)
    });
    if !shared {
        return Ok(());
    }
    let file = |tls: &Tls| tls.files.ca.as_deref().unwrap_or(&tls.files.cert).display().to_string();
    Err(Error::Unfit(format!(
        "{} and {} trust the same CA, so a client could connect as a peer; use separate CAs, \
         or set --peer-tls-name to a name that only peers' certificates have",
        file(clients),
        file(peers)
    )))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn stamps(files: &TlsFiles) -> Vec<Option<Stamp>> {
    let stamp = |path| {
        let data = fs::metadata(path).ok()?;
        Some((data.dev(), data.ino(), data.size(), data.mtime(), data.mtime_nsec()))
    };
    files.paths().map(stamp).collect()
}

fn load(
    listener: &str,
    files: &TlsFiles,
    name: Option<&ServerName<'static>>,
    mutual: bool,
) -> Result<Configs, Error> {
    let unfit = |error: RustlsError| {
        Error::Unfit(format!(
            "{} and {} do not match: {error}",
            files.cert.display(),
            files.key.display()
        ))
    };
    let (cert, key) = (read(&files.cert)?, read(&files.key)?);
    let own = || identity((&cert, Origin::File(&files.cert)), (&key, Origin::File(&files.key)));
    let trusted = match &files.ca {
        None => None,
        Some(ca) => Some((ca, roots(&read(ca)?, Origin::File(ca))?)),
    };
    let builder = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("ring has the default versions");
    let builder = match &trusted {
        None => builder.with_no_client_auth(),
        Some((ca, roots)) => {
            let inner =
                WebPkiClientVerifier::builder_with_provider(Arc::clone(roots), provider()).build();
            let inner = inner
                .map_err(|error| Error::File { path: ca.to_path_buf(), why: error.to_string() })?;
            let verifier = CallerVerifier { inner, name: name.cloned() };
            if mutual {
                check_own(&verifier, &own()?.chain, files)?;
            }
            builder.with_client_cert_verifier(Arc::new(verifier))
        }
    };
    let identity = own()?;
    let mut server = builder.with_single_cert(identity.chain, identity.key).map_err(unfit)?;
    server.alpn_protocols = vec![if listener == WEB { b"http/1.1" } else { ALPN_H2 }.to_vec()];
    // A resumed session is not verified again, so an expired certificate would stay usable.
    server.session_storage = Arc::new(NoServerSessionStorage {});
    server.send_tls13_tickets = 0;
    let callers = trusted.as_ref().map(|(_, roots)| Arc::clone(roots));
    let client = match trusted.filter(|_| mutual) {
        Some((_, roots)) => Some(client_config_of(roots, Some(own()?)).map_err(unfit)?),
        None => None,
    };
    Ok(Configs { server: Arc::new(server), client, trusted: callers })
}

/// Checks this side's own certificate as a peer would, so that the node itself reports the problem.
fn check_own(
    verifier: &CallerVerifier,
    chain: &[CertificateDer<'static>],
    files: &TlsFiles,
) -> Result<(), Error> {
    let (first, rest) = chain.split_first().expect("a chain that was read has one at least");
    let verified = verifier.verify_client_cert(first, rest, UnixTime::now());
    verified.map(drop).map_err(|error| {
        let why = match Fault::behind(&error) {
            Some(Fault::UnknownCa) => "it is not signed by the peer CA".to_owned(),
            Some(Fault::BadCertificate) => {
                format!("{error}; it must be valid for both servers and clients")
            }
            Some(fault @ (Fault::Expired | Fault::NotYetValid | Fault::WrongName)) => {
                fault.told().to_owned()
            }
            _ => error.to_string(),
        };
        let why = format!("peers would reject this certificate: {why}");
        Error::File { path: files.cert.clone(), why }
    })
}

/// Verifies a client's certificate against the CAs, and that it is valid for a name if one is set.
#[derive(Debug)]
struct CallerVerifier {
    inner: Arc<dyn ClientCertVerifier>,
    name: Option<ServerName<'static>>,
}

impl ClientCertVerifier for CallerVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, RustlsError> {
        let verified = self.inner.verify_client_cert(end_entity, intermediates, now)?;
        if let Some(name) = &self.name {
            verify_server_name(&ParsedCertificate::try_from(end_entity)?, name)?;
        }
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, RustlsError> {
        self.inner.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, RustlsError> {
        self.inner.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}
