//! The directory of a cluster, its metadata, and its ports.
//!
//! All checks that can reject an `up` are here, and run before the first node starts.

use std::{
    env, fs, io,
    net::{SocketAddr, TcpListener},
    path::{Path, PathBuf},
};

use rustix::fs::{FlockOperation, flock};
use serde::Deserialize;

use crate::{
    local::up::{Error, UpOptions},
    server::Addresses,
};
use quorate_connect::CA_FILE;
use quorate_harness::node::{
    admin_token,
    certificates::{Certificates, LOOPBACK},
    process::NodeSpec,
};
use quorate_runtime::private;
use quorate_types::Duration;

/// The file with the cluster's metadata.
const CLUSTER_FILE: &str = "cluster.toml";

/// Locked while an `up` runs; contains its process id.
const LOCK_FILE: &str = "up.lock";

/// The client addresses for the command line: one line, separated by commas.
const ENDPOINTS_FILE: &str = "endpoints";

/// The version of the cluster file's format.
const VERSION: u32 = 1;

/// The maximum number of names to try for a temporary directory.
const TEMPORARY_ATTEMPTS: u32 = 100;

/// The number of attempts to get the lock, and the pause between them.
const LOCK_ATTEMPTS: u32 = 20;
const LOCK_PAUSE: Duration = Duration::from_millis(10);

/// What to do about a port that is in use.
pub(super) const OTHER_PORTS: &str =
    "stop the program that uses the port, or choose other ports with --base-port";

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ClusterFile {
    version: u32,
    nodes: u8,
    founded: bool,
}

/// A cluster's directory, locked for this `up`.
#[derive(Debug)]
pub(super) struct Directory {
    dir: PathBuf,
    nodes: u8,
    founded: bool,
    ephemeral: bool,
    /// Unlocks when dropped.
    _lock: fs::File,
}

impl Directory {
    /// Locks the directory, creating it if necessary.
    pub(super) fn take(options: &UpOptions) -> Result<Self, Error> {
        let dir = if options.ephemeral {
            temporary_dir()?
        } else {
            make_dir(&options.data_dir)?;
            options.data_dir.clone()
        };
        // Children get absolute paths, so that the printed commands work in any directory.
        let dir = fs::canonicalize(&dir).map_err(|why| cannot(&dir, "be opened", &why))?;
        let lock = lock(&dir)?;
        let founded = match read_cluster(&dir)? {
            Some(cluster) if cluster.nodes != options.nodes => {
                return Err(Error::new(
                    format!(
                        "{} was created with --nodes {}, not {}",
                        dir.display(),
                        cluster.nodes,
                        options.nodes
                    ),
                    format!("use --nodes {}, another --data-dir or --ephemeral", cluster.nodes),
                ));
            }
            Some(cluster) if cluster.founded && options.restore.is_some() => {
                return Err(Error::new(
                    format!(
                        "{} already contains a cluster; a backup cannot replace it",
                        dir.display()
                    ),
                    "restore into another --data-dir or --ephemeral, or omit --restore",
                ));
            }
            Some(cluster) => cluster.founded,
            None => {
                refuse_foreign(&dir)?;
                false
            }
        };
        let directory =
            Self { dir, nodes: options.nodes, founded, ephemeral: options.ephemeral, _lock: lock };
        directory.write_cluster()?;
        Ok(directory)
    }

    /// The directory, absolute.
    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Whether the cluster ever had a leader: then an empty disk must not create it again.
    pub(super) const fn is_founded(&self) -> bool {
        self.founded
    }

    /// Records that the cluster had a leader.
    pub(super) fn found(&mut self) -> Result<(), Error> {
        if self.founded {
            return Ok(());
        }
        self.founded = true;
        self.write_cluster()
    }

    /// Loads the certificates of the cluster, or creates them.
    pub(super) fn certificates(&self) -> Result<Certificates, Error> {
        let made = Certificates::in_dir(&self.dir, self.nodes, &LOOPBACK);
        made.map_err(|why| cannot(&self.dir.join("tls"), "be filled", &why))
    }

    /// Generates the administrator's token, unless it exists.
    pub(super) fn create_token(&self) -> Result<(), Error> {
        let made = admin_token::create(&self.dir);
        made.map_err(|why| cannot(&admin_token::file(&self.dir), "be written", &why))
    }

    /// Writes the endpoints, and the CA if the nodes use TLS, for the command line.
    pub(super) fn write_endpoints(
        &self,
        specs: &[NodeSpec],
        tls: Option<&Certificates>,
    ) -> Result<(), Error> {
        let ca = self.ca_file();
        match tls {
            Some(tls) => {
                let text = fs::read_to_string(tls.ca());
                replace(&ca, &text.map_err(|why| cannot(&tls.ca(), "be read", &why))?)?;
            }
            // An `up` that was killed may have left the file behind.
            None => remove(&ca)?,
        }
        self.update_endpoints(&endpoints(specs))
    }

    /// Replaces the endpoints: client addresses, separated by commas.
    pub(super) fn update_endpoints(&self, endpoints: &str) -> Result<(), Error> {
        replace(&self.dir.join(ENDPOINTS_FILE), &format!("{endpoints}\n"))
    }

    /// The path of the CA for clients while the nodes use TLS.
    pub(super) fn ca_file(&self) -> PathBuf {
        self.dir.join(CA_FILE)
    }

    /// Cleans up: removes the endpoints, or the whole directory if it is ephemeral.
    pub(super) fn leave(self) {
        if self.ephemeral {
            if let Err(error) = fs::remove_dir_all(&self.dir) {
                tracing::warn!(%error, dir = %self.dir.display(), "not removed");
            }
        } else {
            // This `up` wrote the file, and the next `up` writes it again.
            let _gone = fs::remove_file(self.dir.join(ENDPOINTS_FILE));
            let _gone = fs::remove_file(self.ca_file());
        }
    }

    fn write_cluster(&self) -> Result<(), Error> {
        let text = format!(
            "# Written by `quorate up`.\nversion = {VERSION}\nnodes = {}\nfounded = {}\n",
            self.nodes, self.founded
        );
        replace(&self.dir.join(CLUSTER_FILE), &text)
    }
}

/// The number of nodes with which the cluster in a directory was founded; `None` if there is none.
pub(crate) fn founders(dir: &Path) -> Option<u8> {
    read_cluster(dir).ok()?.filter(|cluster| cluster.founded).map(|cluster| cluster.nodes)
}

/// The client addresses, separated by commas.
pub(super) fn endpoints(specs: &[NodeSpec]) -> String {
    specs.iter().map(|spec| spec.addresses.client.to_string()).collect::<Vec<_>>().join(",")
}

/// Returns an error if a port is in use. If another program takes a port between this check and
/// the start, the node reports it.
pub(super) fn check_ports(specs: &[NodeSpec]) -> Result<(), Error> {
    for spec in specs {
        let addresses = spec.listen_addresses();
        let Addresses { client, peer, admin, dns, .. } = addresses;
        let always = [(client, "clients"), (peer, "peers"), (admin, "admin HTTP")];
        let adapters = addresses.adapters().map(|(kind, at)| (at, kind.info().listen_flag));
        let optional = adapters.chain(dns.zip(Some("DNS")));
        for (address, use_of) in always.into_iter().chain(optional) {
            check_port(address).map_err(|why| {
                Error::new(
                    format!("{address}, for node {}'s {use_of}: {why}", spec.id),
                    OTHER_PORTS,
                )
            })?;
        }
    }
    Ok(())
}

fn check_port(address: SocketAddr) -> Result<(), String> {
    match TcpListener::bind(address) {
        Ok(_) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            Err("the port is already in use".into())
        }
        Err(error) => Err(error.to_string()),
    }
}

fn make_dir(dir: &Path) -> Result<(), Error> {
    private::create_dir_all(dir).map_err(|why| cannot(dir, "be created", &why))
}

/// Creates a new directory in the system's temporary directory.
fn temporary_dir() -> Result<PathBuf, Error> {
    let parent = env::temp_dir();
    for attempt in 0..TEMPORARY_ATTEMPTS {
        let dir = parent.join(format!("quorate-up-{}-{attempt}", std::process::id()));
        match private::create_dir(&dir) {
            Ok(()) => return Ok(dir),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(cannot(&dir, "be created", &error)),
        }
    }
    Err(Error::new(
        format!(
            "cannot create a temporary directory in {}: all names are in use",
            parent.display()
        ),
        "remove old quorate-up-* directories there",
    ))
}

fn lock(dir: &Path) -> Result<fs::File, Error> {
    let file = dir.join(LOCK_FILE);
    let lock = private::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&file)
        .map_err(|why| cannot(&file, "be written", &why))?;
    if !try_lock(&lock) {
        let holder = fs::read_to_string(&file).unwrap_or_default();
        let holder = holder.trim();
        let by = if holder.is_empty() { String::new() } else { format!(" (process {holder})") };
        return Err(Error::new(
            format!("{} is in use by another `quorate up`{by}", dir.display()),
            "stop that one, or use another --data-dir or --ephemeral",
        ));
    }
    fs::write(&file, format!("{}\n", std::process::id()))
        .map_err(|why| cannot(&file, "be written", &why))?;
    Ok(lock)
}

/// Retries for a moment, because a forked child that has not called exec yet holds copies of its
/// parent's locks.
fn try_lock(file: &fs::File) -> bool {
    for _ in 0..LOCK_ATTEMPTS {
        if flock(file, FlockOperation::NonBlockingLockExclusive).is_ok() {
            return true;
        }
        std::thread::sleep(LOCK_PAUSE);
    }
    false
}

fn read_cluster(dir: &Path) -> Result<Option<ClusterFile>, Error> {
    let file = dir.join(CLUSTER_FILE);
    let text = match fs::read_to_string(&file) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(cannot(&file, "be read", &error)),
    };
    let unknown = || {
        Error::new(
            format!("{} has a format that this version does not know", file.display()),
            "use another --data-dir or --ephemeral",
        )
    };
    let cluster: ClusterFile = toml::from_str(&text).map_err(|_| unknown())?;
    if cluster.version == VERSION { Ok(Some(cluster)) } else { Err(unknown()) }
}

/// Rejects a directory that contains unrelated files.
fn refuse_foreign(dir: &Path) -> Result<(), Error> {
    let entries = fs::read_dir(dir).map_err(|why| cannot(dir, "be read", &why))?;
    let names = entries.filter_map(Result::ok).map(|entry| entry.file_name());
    match names.into_iter().find(|name| name != LOCK_FILE) {
        None => Ok(()),
        Some(name) => Err(Error::new(
            format!("{} contains other files: {}", dir.display(), name.to_string_lossy()),
            "use an empty or a new --data-dir, or --ephemeral",
        )),
    }
}

/// Replaces a file atomically.
pub(super) fn replace(file: &Path, text: &str) -> Result<(), Error> {
    let fresh = file.with_extension("new");
    private::write(&fresh, text)
        .and_then(|()| fs::rename(&fresh, file))
        .map_err(|why| cannot(file, "be written", &why))
}

fn remove(file: &Path) -> Result<(), Error> {
    match fs::remove_file(file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(cannot(file, "be removed", &error))
        }
        _ => Ok(()),
    }
}

fn cannot(path: &Path, what: &str, why: &io::Error) -> Error {
    Error::new(
        format!("{} cannot {what}: {why}", path.display()),
        "use another --data-dir or --ephemeral",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(dir: &Path, nodes: u8) -> UpOptions {
        UpOptions {
            nodes,
            base_port: 7400,
            expose: None,
            data_dir: dir.to_owned(),
            ephemeral: false,
            restore: None,
            tls: false,
            auth: false,
            dns: false,
            adapters: Vec::new(),
            lab: None,
            node_flags: Vec::new(),
            program: "quorate".into(),
            typed_as: "quorate".to_owned(),
        }
    }

    #[test]
    fn a_place_is_taken_once_at_a_time_and_remembers_what_it_is() {
        let parent = tempfile::tempdir().expect("a directory");
        let dir = parent.path().join("data");
        let mut directory = Directory::take(&options(&dir, 3)).expect("free");
        assert!(!directory.is_founded());
        let taken = Directory::take(&options(&dir, 3)).expect_err("taken");
        assert!(taken.to_string().contains("in use by another"), "{taken}");
        directory.found().expect("written");
        directory.leave();

        let other = Directory::take(&options(&dir, 5)).expect_err("another size");
        assert!(other.to_string().contains("was created with --nodes 3, not 5"), "{other}");
        assert!(other.to_string().contains("use --nodes 3"), "{other}");
        let backup = UpOptions { restore: Some("b".into()), ..options(&dir, 3) };
        let used = Directory::take(&backup).expect_err("a backup does not replace it");
        assert!(used.to_string().contains("already contains a cluster"), "{used}");
        let again = Directory::take(&options(&dir, 3)).expect("free again");
        assert!(again.is_founded());
    }

    #[test]
    fn an_unrelated_directory_is_left_alone() {
        let dir = tempfile::tempdir().expect("a directory");
        fs::write(dir.path().join("thesis.tex"), "dear").expect("written");
        let refused = Directory::take(&options(dir.path(), 3)).expect_err("foreign");
        assert!(refused.to_string().contains("contains other files: thesis.tex"), "{refused}");
    }

    #[test]
    fn an_ephemeral_place_is_gone_afterwards() {
        let options = UpOptions { ephemeral: true, ..options("quorate-data".as_ref(), 1) };
        let directory = Directory::take(&options).expect("made");
        let dir = directory.dir().to_owned();
        assert!(dir.is_dir() && !dir.ends_with("quorate-data"));
        directory.leave();
        assert!(!dir.exists());
    }

    #[test]
    fn a_taken_port_is_named() {
        let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = taken.local_addr().expect("bound");
        let mut specs = options("d".as_ref(), 1).specs("d".as_ref(), false, None);
        specs[0].addresses.client = address;
        let refused = check_ports(&specs[..1]).expect_err("taken");
        assert!(refused.to_string().contains(&address.to_string()), "{refused}");
        assert!(refused.to_string().contains("--base-port"), "{refused}");
    }
}
