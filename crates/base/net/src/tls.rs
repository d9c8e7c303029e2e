//! The certificates of a listener, and reloading them.
//!
//! The files are checked every second. Changed files are loaded once they did not change between
//! two checks. New files that callers would reject are logged and change nothing; they are tried
//! again every second, because time or another file can make them valid. The certificate and the
//! CAs are replaced independently if only one of them is usable. Open connections are not affected.

use std::{
    fs,
    sync::{Arc, Mutex, OnceLock, Weak},
};

use arc_swap::ArcSwap;
use rustls::{
    ClientConfig, DigitallySignedStruct, DistinguishedName, Error as RustlsError, ServerConfig,
    SignatureScheme,
    client::danger::HandshakeSignatureValid,
    client::verify_server_name,
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{
        NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};
use time::OffsetDateTime;
use tokio::time::{MissedTickBehavior, interval};

use crate::{
    Error, Fault, Meter, TlsFiles,
    bundle::{OwnCertificate, TrustedCas, now, unix},
    client_config::{ALPN_H2, client_config_of},
    expiry::{Expiry, Warning},
    fault::UnsupportedKey,
    files::{Origin, provider},
    x509::Fields,
};
use quorate_runtime::os::MetadataExt as _;
use quorate_types::{Duration, lock};

/// The interval at which the files are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The names of the listeners that speak HTTP/1.1, and of those that also speak HTTP/2. All others
/// speak only HTTP/2.
const WEB: &str = "web";
const ADMIN: &str = "admin";
const BOTH_VERSIONS: [&str; 2] = ["etcd", "http"];

const ALPN_HTTP1: &[u8] = b"http/1.1";

/// The certificates of one listener.
#[derive(Debug)]
pub struct Tls {
    purpose: Purpose,
    current: ArcSwap<Configs>,
    /// Locked while the files are read.
    progress: Mutex<Progress>,
    /// The listener that must not trust the same CAs, if there is one.
    apart: OnceLock<Counterpart>,
}

/// What the files are, and what they must be valid for.
#[derive(Debug)]
struct Purpose {
    listener: &'static str,
    files: TlsFiles,
    /// The hosts that callers connect to, as far as they are known.
    hosts: Vec<String>,
    /// A name that the other side's certificate must be valid for, whatever its address.
    name: Option<ServerName<'static>>,
    /// Whether this is the listener for peers, whose certificate also serves outgoing connections.
    mutual: bool,
    /// Whether callers without a certificate are accepted although there are CAs.
    is_optional: bool,
}

/// What has been read and logged.
#[derive(Debug, Default)]
struct Progress {
    /// The file metadata when they were last read, and at the last check.
    read: Vec<Option<Stamp>>,
    seen: Vec<Option<Stamp>>,
    /// Why the files that were last read are not in use.
    rejection: Option<String>,
    /// The last warnings about the certificate and about the CAs.
    warnings: [Option<Warning>; 2],
}

/// The other of two listeners that must not trust the same CAs.
#[derive(Debug)]
struct Counterpart {
    other: Weak<Tls>,
    /// Locked before `progress`, so that each of the two sees the current certificates of the other.
    turn: Arc<Mutex<()>>,
}

/// The TLS configurations that were created from the files.
#[derive(Debug)]
struct Configs {
    server: Arc<ServerConfig>,
    /// For outgoing connections, if this side opens any.
    client: Option<Arc<ClientConfig>>,
    own: Arc<OwnCertificate>,
    /// The CAs of client certificates, if these are required.
    trusted: Option<Arc<TrustedCas>>,
}

/// Changes when a file does: its device, inode, size, and the time of its last change. Unlike the
/// modification time, that time cannot be preserved by a copy, and includes changes of the mode.
#[derive(Debug, PartialEq)]
struct Stamp {
    device: u64,
    inode: u64,
    size: u64,
    ctime: i64,
    ctime_nsec: i64,
}

impl Tls {
    /// Loads the certificates of a listener for clients, which connect to `hosts` (DNS names or IP
    /// addresses). Logs a warning for each reason for which they may reject the certificate.
    ///
    /// # Errors
    /// If a file cannot be read, has the wrong content, or does not match the others.
    pub fn for_clients(files: TlsFiles, hosts: Vec<String>) -> Result<Arc<Self>, Error> {
        Self::new(Purpose::of_server("client", files, hosts))
    }

    /// Like [`Tls::for_clients`], but also accepts clients without a certificate. One that is sent
    /// must be valid.
    ///
    /// # Errors
    /// As [`Tls::for_clients`].
    pub fn for_any_clients(files: TlsFiles, hosts: Vec<String>) -> Result<Arc<Self>, Error> {
        Self::new(Purpose { is_optional: true, ..Purpose::of_server("client", files, hosts) })
    }

    /// Like [`Tls::for_clients`], for a listener for HTTP/1.1.
    ///
    /// # Errors
    /// As [`Tls::for_clients`].
    pub fn for_browsers(files: TlsFiles, hosts: Vec<String>) -> Result<Arc<Self>, Error> {
        Self::new(Purpose::of_server(WEB, files, hosts))
    }

    /// Like [`Tls::for_clients`], for a node's admin port. Probes have no certificate, so none is
    /// required.
    ///
    /// # Errors
    /// As [`Tls::for_clients`].
    pub fn for_scrapers(files: TlsFiles) -> Result<Arc<Self>, Error> {
        Self::new(Purpose { is_optional: true, ..Purpose::of_server(ADMIN, files, Vec::new()) })
    }

    /// Loads the certificate that peers use in both directions. With `name`, each side requires
    /// that the other's certificate is valid for that name; without it, the side that connects
    /// requires that the certificate is valid for the host in the address, here `hosts`.
    ///
    /// # Errors
    /// As [`Tls::for_clients`]; also if peers would reject the certificate.
    ///
    /// # Panics
    /// If `files` has no CA.
    pub fn for_peers(
        files: TlsFiles,
        hosts: Vec<String>,
        name: Option<ServerName<'static>>,
    ) -> Result<Arc<Self>, Error> {
        assert!(files.ca.is_some(), "peers always demand certificates of each other");
        Self::new(Purpose {
            listener: "peer",
            files,
            hosts,
            name,
            mutual: true,
            is_optional: false,
        })
    }

    fn new(purpose: Purpose) -> Result<Arc<Self>, Error> {
        let Purpose { listener, files, hosts, .. } = &purpose;
        let read = stamps(files);
        let now = now();
        let configs = purpose.load(OwnCertificate::read(files)?, TrustedCas::read(files)?, now)?;
        // A refusal at the start would protect nothing, and the node still serves its peers.
        if !purpose.mutual {
            for problem in
                configs.own.date_problem(now).into_iter().chain(configs.own.problems(hosts))
            {
                let cert = files.cert.display();
                tracing::warn!(listener, %cert, flaw = %problem, "clients may reject the certificate");
            }
        }
        if let Some(Err(error)) = configs.trusted.as_ref().map(|cas| purpose.check_cas(cas, now)) {
            tracing::warn!(listener, %error, "callers may be rejected");
        }
        Ok(Arc::new(Self {
            purpose,
            current: ArcSwap::from_pointee(configs),
            progress: Mutex::new(Progress { read, ..Progress::default() }),
            apart: OnceLock::new(),
        }))
    }

    /// The files.
    #[must_use]
    pub const fn files(&self) -> &TlsFiles {
        &self.purpose.files
    }

    /// Whether the certificate in use has expired, so that callers reject new connections.
    #[must_use]
    pub fn has_expired(&self) -> bool {
        now() > self.current.load().own.expiry()
    }

    /// When the first of the certificate and the CAs in use expires, in seconds since 1970, and its file.
    #[must_use]
    pub fn first_expiry(&self) -> (i64, &std::path::Path) {
        let current = self.current.load();
        let files = self.files();
        let own = (current.own.expiry(), files.cert.as_path());
        let cas = files.ca.as_deref().zip(current.trusted.as_ref());
        let (at, file) = cas.map_or(own, |(file, trusted)| own.min((trusted.expiry(now()), file)));
        (at.unix_timestamp(), file)
    }

    /// The name that every peer's certificate must be valid for, if set.
    pub(crate) const fn name(&self) -> Option<&ServerName<'static>> {
        self.purpose.name.as_ref()
    }

    /// Checks that no client can connect as a peer, now and after every reload: that would be
    /// possible if both listeners trusted the same CA, unless peers have a required name. Call it
    /// once, before either is in use. Only the CA certificates themselves are compared, not their
    /// issuers.
    ///
    /// # Errors
    /// If a client could connect as a peer.
    pub fn keep_apart(peers: &Arc<Self>, clients: &Arc<Self>) -> Result<(), Error> {
        if peers.name().is_some() {
            return Ok(());
        }
        let turn = Arc::new(Mutex::new(()));
        for (tls, other) in [(peers, clients), (clients, peers)] {
            let apart = Counterpart { other: Arc::downgrade(other), turn: Arc::clone(&turn) };
            tls.apart.set(apart).expect("two listeners are paired once");
        }
        check_apart(peers, &peers.current.load(), clients, &clients.current.load())
    }

    /// The configuration for a new incoming connection.
    pub(crate) fn server(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.current.load().server)
    }

    /// The configuration for a connection to this listener, which may use the certificates of
    /// another.
    pub(crate) fn server_at(&self, listener: &str) -> Arc<ServerConfig> {
        let mut server = self.server();
        if BOTH_VERSIONS.contains(&listener) {
            Arc::make_mut(&mut server).alpn_protocols.push(ALPN_HTTP1.to_vec());
        }
        server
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
        let mut progress = lock(&self.progress);
        progress.rejection = None;
        self.read(&mut progress, meter, now());
    }

    /// Checks the files every second, reloads them when they change, and announces their expiry.
    /// Never returns.
    pub async fn follow(self: Arc<Self>, meter: Arc<dyn Meter>) {
        let mut checks = interval(CHECK_INTERVAL);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            checks.tick().await;
            let tls = Arc::clone(&self);
            let meter = Arc::clone(&meter);
            let _done = tokio::task::spawn_blocking(move || tls.check_files(&*meter, now())).await;
        }
    }

    /// One check of [`Tls::follow`].
    pub(crate) fn check_files(&self, meter: &dyn Meter, now: OffsetDateTime) {
        let _turn = self.apart.get().map(|apart| lock(&apart.turn));
        let mut progress = lock(&self.progress);
        let Purpose { listener, ref files, .. } = self.purpose;
        let seen = stamps(files);
        if seen == progress.seen {
            if seen != progress.read {
                progress.rejection = None;
                self.read(&mut progress, meter, now);
            } else if progress.rejection.is_some() {
                self.read(&mut progress, meter, now);
            }
        }
        progress.seen = seen;
        let current = self.current.load();
        let [of_own, of_cas] = &mut progress.warnings;
        Expiry { listener, kind: "certificate", file: &files.cert, at: current.own.expiry() }
            .announce(of_own, meter, now);
        if let Some((file, trusted)) = files.ca.as_deref().zip(current.trusted.as_ref()) {
            Expiry { listener, kind: "ca", file, at: trusted.expiry(now) }
                .announce(of_cas, meter, now);
        }
    }

    /// Reads the files, and uses as many of them as possible.
    fn read(&self, progress: &mut Progress, meter: &dyn Meter, now: OffsetDateTime) {
        let Purpose { listener, ref files, .. } = self.purpose;
        progress.read = stamps(files);
        let own = OwnCertificate::read(files);
        let trusted = TrustedCas::read(files);
        let both = own.clone().and_then(|own| self.replace(own, trusted.clone()?, now));
        let Err(error) = both else {
            progress.rejection = None;
            tracing::info!(listener, cert = %files.cert.display(), "certificates reloaded");
            meter.certificates_reloaded(listener, true);
            return;
        };
        let rejection = Some(error.to_string());
        if progress.rejection != rejection {
            progress.rejection = rejection;
            tracing::error!(listener, %error, "new certificates are invalid, keeping the old ones");
            meter.certificates_reloaded(listener, false);
        }
        // The new files do not work together. Try the certificate alone, and then the CAs alone.
        let old = self.current.load_full();
        if own
            .is_ok_and(|own| own != old.own && self.replace(own, old.trusted.clone(), now).is_ok())
        {
            tracing::info!(listener, "only the certificate and its key were reloaded");
        } else if trusted.is_ok_and(|trusted| {
            trusted != old.trusted && self.replace(Arc::clone(&old.own), trusted, now).is_ok()
        }) {
            tracing::info!(listener, "only the CAs were reloaded");
        }
    }

    /// Uses this certificate and these CAs, unless they are worse than those in use.
    fn replace(
        &self,
        own: Arc<OwnCertificate>,
        trusted: Option<Arc<TrustedCas>>,
        now: OffsetDateTime,
    ) -> Result<(), Error> {
        let purpose = &self.purpose;
        let old = self.current.load_full();
        let new = purpose.load(own, trusted, now)?;
        if !purpose.mutual
            && new.own != old.own
            && let Some(problem) =
                new.own.date_problem(now).or_else(|| new.own.regression(&old.own, &purpose.hosts))
        {
            let reason = format!("clients would reject this certificate: {problem}");
            return Err(Origin::File(&purpose.files.cert).wrong(reason));
        }
        if let Some(trusted) = new.trusted.as_ref()
            && new.trusted != old.trusted
        {
            purpose.check_cas(trusted, now)?;
        }
        match self.apart.get().and_then(|apart| apart.other.upgrade()) {
            Some(other) if purpose.mutual => {
                check_apart(self, &new, &other, &other.current.load())?;
            }
            Some(other) => check_apart(&other, &other.current.load(), self, &new)?,
            None => {}
        }
        self.current.store(Arc::new(new));
        Ok(())
    }
}

/// Checks that the listeners trust no common CA.
fn check_apart(peers: &Tls, ours: &Configs, clients: &Tls, theirs: &Configs) -> Result<(), Error> {
    let (Some(our_roots), Some(their_roots)) = (&ours.trusted, &theirs.trusted) else {
        return Ok(());
    };
    let shared = our_roots.roots.roots.iter().any(|root| {
        let mut others = their_roots.roots.roots.iter();
        others.any(|other| other.subject_public_key_info == root.subject_public_key_info)
    });
    if !shared {
        return Ok(());
    }
    let file =
        |tls: &Tls| tls.files().ca.as_deref().unwrap_or(&tls.files().cert).display().to_string();
    Err(Error::Unfit(format!(
        "{} and {} trust the same CA, so a client could connect as a peer; use separate CAs, \
         or set --peer-tls-name to a name that only peers' certificates have",
        file(clients),
        file(peers)
    )))
}

fn stamps(files: &TlsFiles) -> Vec<Option<Stamp>> {
    let stamp = |path| {
        let data = fs::metadata(path).ok()?;
        Some(Stamp {
            device: data.dev(),
            inode: data.ino(),
            size: data.size(),
            ctime: data.ctime(),
            ctime_nsec: data.ctime_nsec(),
        })
    };
    files.paths().map(stamp).collect()
}

impl Purpose {
    const fn of_server(listener: &'static str, files: TlsFiles, hosts: Vec<String>) -> Self {
        Self { listener, files, hosts, name: None, mutual: false, is_optional: false }
    }

    fn load(
        &self,
        own: Arc<OwnCertificate>,
        trusted: Option<Arc<TrustedCas>>,
        now: OffsetDateTime,
    ) -> Result<Configs, Error> {
        let files = &self.files;
        let unfit = |error: RustlsError| {
            let cert = files.cert.display();
            let key = files.key.display();
            Error::Unfit(format!("{cert} and {key} do not match: {error}"))
        };
        let builder = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .expect("ring has the default versions");
        let builder = match files.ca.as_ref().zip(trusted.as_ref()) {
            None => builder.with_no_client_auth(),
            Some((ca, trusted)) => {
                let roots = Arc::clone(&trusted.roots);
                let inner = WebPkiClientVerifier::builder_with_provider(roots, provider()).build();
                let inner = inner.map_err(|error| Origin::File(ca).wrong(error.to_string()))?;
                let name = self.name.clone();
                let is_optional = self.is_optional;
                let verifier = CallerVerifier { inner, name, is_optional };
                if let Some(problem) = self.problem_for_peers(&own, trusted, &verifier, now) {
                    let reason = format!("peers would reject this certificate: {problem}");
                    return Err(Origin::File(&files.cert).wrong(reason));
                }
                builder.with_client_cert_verifier(Arc::new(verifier))
            }
        };
        let identity = own.identity();
        let mut server = builder.with_single_cert(identity.chain, identity.key).map_err(unfit)?;
        let protocol = if [WEB, ADMIN].contains(&self.listener) { ALPN_HTTP1 } else { ALPN_H2 };
        server.alpn_protocols = vec![protocol.to_vec()];
        // A resumed session is not verified again, so an expired certificate would stay usable.
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        server.time_provider = Arc::new(crate::validity::TlsClock);
        let client = match &trusted {
            Some(trusted) if self.mutual => {
                let roots = Arc::clone(&trusted.roots);
                Some(client_config_of(roots, Some(own.identity())).map_err(unfit)?)
            }
            _ => None,
        };
        Ok(Configs { server: Arc::new(server), client, own, trusted })
    }

    /// Checks this side's certificate as peers would, when they accept and when they connect.
    fn problem_for_peers(
        &self,
        own: &OwnCertificate,
        trusted: &TrustedCas,
        verifier: &CallerVerifier,
        now: OffsetDateTime,
    ) -> Option<String> {
        if !self.mutual {
            return None;
        }
        let (first, rest) = own.chain();
        let as_client = verifier.verify_client_cert(first, rest, unix(now));
        let Err(error) = as_client.and_then(|_| own.verify(&trusted.roots, now)) else {
            let host = self.hosts.iter().find(|host| self.name.is_none() && !own.is_for(host))?;
            return Some(format!("it is not valid for {host}, to which they connect"));
        };
        Some(match Fault::behind(&error) {
            Some(Fault::UnknownCa) => "it is not signed by the peer CA".to_owned(),
            Some(Fault::BadCertificate) => {
                format!("{error}; it must be valid for both servers and clients")
            }
            Some(fault @ (Fault::Expired | Fault::NotYetValid)) => {
                own.date_problem(now).unwrap_or_else(|| fault.description().to_owned())
            }
            _ => error.to_string(),
        })
    }

    fn check_cas(&self, trusted: &TrustedCas, now: OffsetDateTime) -> Result<(), Error> {
        match self.files.ca.as_ref().zip(trusted.problem(now)) {
            Some((file, problem)) => Err(Origin::File(file).wrong(problem)),
            None => Ok(()),
        }
    }
}

/// Verifies a client's certificate against the CAs, and that it is valid for a name if one is set.
#[derive(Debug)]
struct CallerVerifier {
    inner: Arc<dyn ClientCertVerifier>,
    name: Option<ServerName<'static>>,
    is_optional: bool,
}

impl ClientCertVerifier for CallerVerifier {
    fn client_auth_mandatory(&self) -> bool {
        !self.is_optional
    }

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
        // The handshake would fail at its next step, with an error that hides the cause.
        if Fields::parse(end_entity).is_ok_and(|fields| fields.has_unsupported_key) {
            return Err(UnsupportedKey.into());
        }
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
