//! Certificates for a cluster on this machine. A CA signs one certificate per node, and its key is
//! then discarded, so that no more certificates can be signed with it.
//!
//! They are valid for loopback only. `docs/operations/security.md` explains how to create
//! certificates for a production cluster.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::SystemTime,
};

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, KeyUsagePurpose,
};
use time::OffsetDateTime;
use uuid::Uuid;

use quorate_net as net;
use quorate_runtime::private;
use quorate_types::Duration;

/// The names that the certificates of `quorate up` are valid for.
pub const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// How long certificates are valid.
const VALID: Duration = Duration::from_secs(365 * DAY_SECONDS);

/// The minimum remaining validity; below it, all certificates are created again.
const LEFT_MIN: Duration = Duration::from_secs(30 * DAY_SECONDS);

const DAY_SECONDS: u64 = 86_400;

/// The folder in a cluster's directory.
const FOLDER: &str = "tls";

/// The certificates of a cluster on this machine.
#[derive(Clone, Debug)]
pub struct Certificates {
    dir: PathBuf,
    names: Vec<String>,
    nodes: u8,
}

/// The files of one node.
#[derive(Clone, Debug)]
pub struct NodeFiles {
    /// Its certificate, in PEM.
    pub cert: PathBuf,
    /// Its private key, in PEM.
    pub key: PathBuf,
    /// The CA's certificate, in PEM.
    pub ca: PathBuf,
}

impl NodeFiles {
    /// The files for a node that joins the cluster in `dir`.
    pub fn for_joining(dir: &Path) -> Self {
        Certificates { dir: dir.join(FOLDER), names: Vec::new(), nodes: 1 }.of_node(1)
    }

    /// The flags of `quorate node` that name the files.
    pub fn flags(&self) -> [(&'static str, &Path); 5] {
        let Self { cert, key, ca } = self;
        [
            ("--tls-cert", cert),
            ("--tls-key", key),
            ("--peer-tls-cert", cert),
            ("--peer-tls-key", key),
            ("--peer-tls-ca", ca),
        ]
    }
}

impl Certificates {
    /// Loads them from a cluster's directory, or creates them. Creates all of them if one is
    /// missing, corrupt, about to expire or not valid for all `names`.
    pub fn in_dir(dir: &Path, nodes: u8, names: &[&str]) -> io::Result<Self> {
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        let certificates = Self { dir: dir.join(FOLDER), names, nodes };
        if !(1..=nodes).all(|id| certificates.has_valid_files(id)) {
            certificates.make(nodes)?;
        }
        Ok(certificates)
    }

    /// The CA's certificate, for clients.
    pub fn ca(&self) -> PathBuf {
        self.dir.join("ca.pem")
    }

    /// The files of a node, which uses the same certificate for clients and for peers.
    /// Nodes that join later share that of node 1: all certificates have the same names.
    pub fn of_node(&self, id: u64) -> NodeFiles {
        let id = if id > u64::from(self.nodes) { 1 } else { id };
        let file = |what: &str| self.dir.join(format!("node-{id}{what}.pem"));
        NodeFiles { cert: file(""), key: file("-key"), ca: self.ca() }
    }

    fn has_valid_files(&self, id: u8) -> bool {
        let files = self.of_node(u64::from(id));
        let read = |file: &Path| fs::read(file).ok();
        let Some(((ca, cert), key)) = read(&files.ca).zip(read(&files.cert)).zip(read(&files.key))
        else {
            return false;
        };
        self.names.iter().all(|name| net::is_valid_for(&ca, (&cert, &key), name, now() + LEFT_MIN))
    }

    fn make(&self, nodes: u8) -> io::Result<()> {
        private::create_dir_all(&self.dir)?;
        let ca = authority().map_err(io::Error::other)?;
        for id in 1..=nodes {
            let (cert, key) = signed(&ca, id, &self.names).map_err(io::Error::other)?;
            let files = self.of_node(u64::from(id));
            write(&files.key, &key)?;
            write(&files.cert, &cert)?;
        }
        write(&self.ca(), &ca.pem())
    }
}

/// A CA with a unique name, so that CAs cannot be confused.
fn authority() -> Result<CertifiedIssuer<'static, KeyPair>, rcgen::Error> {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, format!("quorate up {}", Uuid::new_v4()));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    set_validity(&mut params);
    CertifiedIssuer::self_signed(params, KeyPair::generate()?)
}

/// A node's certificate and key in PEM.
fn signed(
    ca: &CertifiedIssuer<'static, KeyPair>,
    id: u8,
    names: &[String],
) -> Result<(String, String), rcgen::Error> {
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name.push(DnType::CommonName, format!("quorate node {id}"));
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.use_authority_key_identifier_extension = true;
    set_validity(&mut params);
    let key = KeyPair::generate()?;
    Ok((params.signed_by(&key, ca)?.pem(), key.serialize_pem()))
}

fn set_validity(params: &mut CertificateParams) {
    let at = |since: Duration| {
        let seconds = i64::try_from(since.as_secs()).expect("not that far away");
        OffsetDateTime::from_unix_timestamp(seconds).expect("not that far away")
    };
    // A clock that is slightly behind must accept them too.
    params.not_before = at(now().saturating_sub(Duration::from_secs(DAY_SECONDS)));
    params.not_after = at(now() + VALID);
}

/// The time since the Unix epoch.
fn now() -> Duration {
    #[expect(clippy::disallowed_methods, reason = "certificates are valid by the wall clock")]
    let now = SystemTime::now();
    now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}

/// Replaces a file atomically.
fn write(file: &Path, text: &str) -> io::Result<()> {
    let fresh = file.with_extension("new");
    match fs::remove_file(&fresh) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    private::write(&fresh, text)?;
    fs::rename(fresh, file)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn they_are_made_once_and_again_when_one_is_spoilt() {
        let dir = tempfile::tempdir().expect("a directory");
        let made = Certificates::in_dir(dir.path(), 2, &LOOPBACK).expect("made");
        let ca = fs::read(made.ca()).expect("there");
        Certificates::in_dir(dir.path(), 2, &LOOPBACK).expect("found");
        assert_eq!(fs::read(made.ca()).expect("there"), ca, "they were good");
        fs::write(made.of_node(2).cert, "spoilt").expect("written");
        Certificates::in_dir(dir.path(), 2, &LOOPBACK).expect("made");
        assert_ne!(fs::read(made.ca()).expect("there"), ca, "all are made anew");
        assert!(made.has_valid_files(1) && made.has_valid_files(2));
    }

    #[test]
    fn a_key_is_its_owners_alone_and_the_ca_has_none() {
        let dir = tempfile::tempdir().expect("a directory");
        let made = Certificates::in_dir(dir.path(), 1, &LOOPBACK).expect("made");
        let mode = |file: &Path| fs::metadata(file).expect("there").permissions().mode() & 0o777;
        assert_eq!(mode(&made.of_node(1).key), 0o600);
        assert_eq!(mode(&made.dir), 0o700);
        let mut files: Vec<_> = fs::read_dir(&made.dir)
            .expect("a directory")
            .map(|entry| entry.expect("an entry").file_name().into_string().expect("text"))
            .collect();
        files.sort();
        assert_eq!(files, ["ca.pem", "node-1-key.pem", "node-1.pem"]);
    }

    #[test]
    fn one_that_is_about_to_expire_is_not_good() {
        let dir = tempfile::tempdir().expect("a directory");
        let made = Certificates::in_dir(dir.path(), 1, &LOOPBACK).expect("made");
        let files = made.of_node(1);
        let read = |file: &Path| fs::read(file).expect("there");
        let (ca, cert, key) = (read(&files.ca), read(&files.cert), read(&files.key));
        let good = |name: &str, at: Duration| net::is_valid_for(&ca, (&cert, &key), name, at);
        assert!(good("localhost", now() + VALID / 2));
        assert!(!good("localhost", now() + VALID + LEFT_MIN));
        assert!(!good("example.org", now()));
    }
}
