//! Backups as files: written under a temporary name, verified, and then renamed to their path.

use std::{
    fs::{self, File, OpenOptions},
    io::{BufReader, BufWriter, Read as _, Seek as _, SeekFrom},
    os::fd::AsRawFd as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use uuid::Uuid;

use crate::backup::{
    BackupError, Digest,
    format::{BackupReader, BackupWriter, FormatError, TRAILER_BYTES, read_trailer},
};
use quorate_proto::cluster::v1::{SnapshotHeader, SnapshotSummary};
use quorate_runtime::os::{FileExt as _, OpenOptionsExt as _};
use quorate_state_machine::{
    Head, Machine, MachineConfig, SnapshotError, SnapshotLoader, View, finish_backup,
};
use quorate_store::{Engine, files::sync_directory};
use quorate_store::{Store, StoreError};

/// How many bytes are read and written at once.
const BUFFER_BYTES: usize = 1 << 20;

/// The file's permissions. It contains every key and value, so only its owner may read it.
const MODE: u32 = 0o600;

/// A snapshot of etcd is a file of bbolt, which has this number after the header of its first page.
const BBOLT_MAGIC: u32 = 0xED0C_DAED;
const BBOLT_MAGIC_OFFSET: u64 = 16;

/// The start of a file in the format of age.
const AGE_MAGIC: &[u8; 19] = b"age-encryption.org/";

/// Reads a verified backup from the first file, and writes it encrypted to the second.
pub type Encrypt = Box<dyn FnOnce(File, File) -> std::io::Result<()> + Send>;

/// A backup that is being written. It has a temporary name until [`BackupFile::finish`], and is
/// deleted if that is not reached.
pub struct BackupFile {
    path: PathBuf,
    partial: Partial,
    force: bool,
    writer: BackupWriter<BufWriter<File>>,
    /// `None` for a backup in plaintext.
    encryption: Option<Encryption>,
}

/// The last step of an encrypted backup.
struct Encryption {
    /// The file that the writer fills.
    plain: Unnamed,
    /// The partial file, which gets the ciphertext.
    out: File,
    encrypt: Encrypt,
}

impl std::fmt::Debug for BackupFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BackupFile").field("path", &self.path).finish_non_exhaustive()
    }
}

impl BackupFile {
    /// Checks the path before any data is requested. With `force`, an existing file is replaced at
    /// the end.
    ///
    /// # Errors
    /// If there is a file and no `force`, or something that is not a file.
    pub fn check(path: &Path, force: bool) -> Result<(), BackupError> {
        match fs::metadata(path) {
            Ok(found) if force && found.is_file() => Ok(()),
            Ok(_) => Err(BackupError::Exists { path: path.into() }),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(io("look at", path, error)),
        }
    }

    /// Starts a backup for `path`.
    ///
    /// # Errors
    /// Like [`BackupFile::check`], or if the disk fails.
    pub fn create(path: &Path, header: &SnapshotHeader, force: bool) -> Result<Self, BackupError> {
        Self::create_with(path, header, force, None)
    }

    /// Like [`BackupFile::create`]. With `encrypt`, the plaintext is written and verified in an
    /// [`Unnamed`] file, and only the result of `encrypt` reaches the directory of `path`.
    ///
    /// # Errors
    /// Like [`BackupFile::create`].
    pub fn create_with(
        path: &Path,
        header: &SnapshotHeader,
        force: bool,
        encrypt: Option<Encrypt>,
    ) -> Result<Self, BackupError> {
        Self::check(path, force)?;
        let mut name = path.file_name().unwrap_or_default().to_owned();
        name.push(format!(".partial-{}", Uuid::new_v4()));
        let (file, partial) = Partial::create(path.with_file_name(name))?;
        let (file, encryption) = match encrypt {
            Some(encrypt) => {
                let plain = Unnamed::create()?;
                (plain.open()?, Some(Encryption { plain, out: file, encrypt }))
            }
            None => (file, None),
        };
        let writer = BackupWriter::begin(BufWriter::with_capacity(BUFFER_BYTES, file), header)
            .map_err(|error| io("write", &partial.0, error))?;
        Ok(Self { path: path.into(), partial, force, writer, encryption })
    }

    /// The path of `writer`'s file, for error messages.
    fn written(&self) -> PathBuf {
        if self.encryption.is_some() { std::env::temp_dir() } else { self.partial.0.clone() }
    }

    /// Deletes the unfinished file when it is dropped, for callers that may stop waiting while
    /// [`BackupFile::finish`] still runs in another thread.
    #[must_use]
    pub fn remover(&self) -> Partial {
        Partial(self.partial.0.clone())
    }

    /// Adds the next bytes of the snapshot.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn chunk(&mut self, data: &[u8]) -> Result<(), BackupError> {
        self.writer.chunk(data).map_err(|error| io("write", &self.written(), error))
    }

    /// Completes the backup: makes it durable, verifies it like [`verify`], and then renames it to
    /// its path.
    ///
    /// # Errors
    /// If the disk fails or the written file is invalid; then nothing is at the path.
    pub fn finish(self) -> Result<SnapshotSummary, BackupError> {
        let place = self.written();
        let Self { path, partial, force, writer, encryption } = self;
        let written = writer.finish().and_then(|out| {
            let file = out.into_inner().map_err(std::io::IntoInnerError::into_error)?;
            if encryption.is_some() { Ok(()) } else { file.sync_all() }
        });
        written.map_err(|error| io("write", &place, error))?;
        let summary =
            verify(encryption.as_ref().map_or(&partial.0, |Encryption { plain, .. }| &plain.path))?;
        if let Some(Encryption { plain, out, encrypt }) = encryption {
            let plain = plain.open()?;
            let encrypted = out.try_clone().and_then(|copy| encrypt(plain, copy));
            encrypted.and_then(|()| out.sync_all()).map_err(|error| io("encrypt", &path, error))?;
        }
        Self::check(&path, force)?;
        fs::rename(&partial.0, &path)
            .and_then(|()| sync_directory(directory_of(&path)))
            .map_err(|error| io("put in place", &path, error))?;
        Ok(summary)
    }
}

/// A file in the temporary directory that has no name there, so that it disappears even if this
/// process is killed. It holds the plaintext of an encrypted backup. Only Linux can open such a file
/// again; on other systems it keeps its name until it is dropped.
#[derive(Debug)]
pub struct Unnamed {
    _file: File,
    _name: Option<Partial>,
    path: PathBuf,
}

impl Unnamed {
    /// Creates an empty one.
    ///
    /// # Errors
    /// If the temporary directory is not writable, or Linux has no `/proc`.
    pub fn create() -> Result<Self, BackupError> {
        Self::create_with(!quorate_runtime::is_linux())
    }

    pub(super) fn create_with(keeps_name: bool) -> Result<Self, BackupError> {
        let (file, name) =
            Partial::create(std::env::temp_dir().join(format!("quorate-{}", Uuid::new_v4())))?;
        if keeps_name {
            return Ok(Self { path: name.0.clone(), _name: Some(name), _file: file });
        }
        let own = Path::new("/proc/self");
        let own = own.canonicalize().map_err(|error| io("read", own, error))?;
        Ok(Self { path: own.join(format!("fd/{}", file.as_raw_fd())), _name: None, _file: file })
    }

    /// The path by which this user's processes can open it while this value lives.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Opens it at its start, for reading and writing.
    ///
    /// # Errors
    /// If the system refuses.
    pub fn open(&self) -> Result<File, BackupError> {
        let opened = OpenOptions::new().read(true).write(true).open(&self.path);
        opened.map_err(|error| io("open", &self.path, error))
    }
}

/// A file that is deleted when this is dropped.
#[derive(Debug)]
pub struct Partial(pub(super) PathBuf);

impl Partial {
    /// Creates a new file that only this user may read.
    fn create(path: PathBuf) -> Result<(File, Self), BackupError> {
        let file = OpenOptions::new().write(true).create_new(true).mode(MODE).open(&path);
        let file = file.map_err(|error| io("write", &path, error))?;
        Ok((file, Self(path)))
    }

    /// A file for rows: next to `path`, or in the temporary directory if that is not possible.
    pub(super) fn scratch(path: &Path) -> Result<(File, Self), BackupError> {
        let name = format!("quorate-verify-{}.rows", Uuid::new_v4());
        let made = Self::create(directory_of(path).join(&name));
        made.or_else(|_| Self::create(std::env::temp_dir().join(name)))
    }
}

impl Drop for Partial {
    fn drop(&mut self) {
        // The file was renamed, or is no longer needed.
        let _gone = fs::remove_file(&self.0);
    }
}

/// The content of a loaded backup.
#[derive(Clone, Debug)]
pub struct Loaded {
    /// The backup's header.
    pub header: SnapshotHeader,
    /// The backup's digest, which identifies it.
    pub digest: Digest,
    /// The position of the backup's state.
    pub head: Head,
    /// The size of the file, in bytes.
    pub file_bytes: u64,
}

/// Loads a backup into an empty store and verifies all of it. If this fails, the store must be
/// discarded. The store is not persisted. The state of a backup of release 0.2 is converted.
///
/// # Errors
/// If the file cannot be read, any byte is damaged, the format is unknown, or the store fails.
pub fn load(path: &Path, store: &dyn Store) -> Result<Loaded, BackupError> {
    let file = open(path)?;
    let format_error = |error: FormatError| named(path, error);
    let (mut reader, header) =
        BackupReader::open(BufReader::with_capacity(BUFFER_BYTES, file)).map_err(format_error)?;
    let snapshot_error = |error: SnapshotError, offset: u64| match error {
        SnapshotError::Store(error) => BackupError::Store(error),
        SnapshotError::Obsolete => BackupError::Obsolete { path: path.into() },
        error => BackupError::Damaged { path: path.into(), offset, what: error.to_string() },
    };
    let mut loader = SnapshotLoader::new(store);
    while let Some(chunk) = reader.chunk().map_err(format_error)? {
        loader.feed(&chunk).map_err(|error| snapshot_error(error, reader.offset()))?;
    }
    let head =
        finish_backup(loader, store).map_err(|error| snapshot_error(error, reader.offset()))?;
    let reported = (header.applied_index, header.term, header.revision, header.position);
    let held =
        (head.index.value(), head.term.value(), head.kv_revision().value(), head.position.value());
    if reported != held {
        let what = "the header does not match the state".to_owned();
        return Err(BackupError::Damaged { path: path.into(), offset: 0, what });
    }
    let digest = reader.digest().expect("the trailer was read");
    Ok(Loaded { header, digest, head, file_bytes: reader.offset() })
}

/// Verifies that a cluster can be founded from a backup. Reads all of it into a store in a file
/// next to it (or in the temporary directory if that is not possible), and turns that into a new
/// cluster's state. Returns a summary of the content.
///
/// # Errors
/// Like [`load`], or if no cluster can be founded from the state.
pub fn verify(path: &Path) -> Result<SnapshotSummary, BackupError> {
    let (_, rows) = Partial::scratch(path)?;
    let store: Arc<dyn Store> = Arc::new(Engine::open_path(&rows.0)?);
    // The store keeps the file open. Without a name, it disappears even if this process is killed.
    drop(rows);
    let loaded = load(path, store.as_ref())?;
    let census = View::new(store.snapshot()).census()?;
    let restore_error = |error: StoreError| BackupError::Damaged {
        path: path.into(),
        offset: 0,
        what: format!("no cluster can be founded from its state: {error}"),
    };
    quorate_state_machine::restore(store.as_ref(), &loaded.digest.to_string())
        .map_err(restore_error)?;
    let now = quorate_runtime::Clock::start().wall();
    let restore = View::new(store.snapshot()).restore_report(now).map_err(restore_error)?;
    Machine::open(store, MachineConfig::default()).map_err(restore_error)?;
    Ok(SnapshotSummary {
        header: Some(loaded.header),
        digest: loaded.digest.to_string(),
        file_bytes: loaded.file_bytes,
        keys: census.live_keys,
        sessions: census.sessions,
        locks: census.locks,
        instances: census.instances,
        streams: census.streams,
        events: census.events,
        restore,
    })
}

/// The digest at the end of a backup. Reads nothing else, so it does not verify the rest.
///
/// # Errors
/// If the file cannot be read or does not end like a backup.
pub fn digest_of(path: &Path) -> Result<Digest, BackupError> {
    let mut file = open(path)?;
    let mut trailer = [0; TRAILER_BYTES];
    let size = file.seek(SeekFrom::End(0)).map_err(|error| io("read", path, error))?;
    let at = size.checked_sub(TRAILER_BYTES as u64);
    let digest = match at {
        None => None,
        Some(at) => {
            let read = file.seek(SeekFrom::Start(at)).and_then(|_| file.read_exact(&mut trailer));
            read.map_err(|error| io("read", path, error))?;
            read_trailer(&trailer)
        }
    };
    digest.ok_or_else(|| BackupError::Damaged {
        path: path.into(),
        offset: at.unwrap_or_default(),
        what: "it does not end like a backup of quorate".to_owned(),
    })
}

/// Opens a file for reading, unless it is encrypted or a snapshot of etcd.
fn open(path: &Path) -> Result<File, BackupError> {
    let file = File::open(path).map_err(|error| io("read", path, error))?;
    let mut start = [0; AGE_MAGIC.len()];
    if file.read_exact_at(&mut start, 0).is_ok() && start == *AGE_MAGIC {
        return Err(BackupError::Encrypted { path: path.into() });
    }
    let mut magic = [0; 4];
    // The caller reports a file that is too short or unreadable.
    let is_read = file.read_exact_at(&mut magic, BBOLT_MAGIC_OFFSET).is_ok();
    if is_read && u32::from_le_bytes(magic) == BBOLT_MAGIC {
        return Err(BackupError::EtcdSnapshot { path: path.into() });
    }
    Ok(file)
}

fn directory_of(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

fn named(path: &Path, error: FormatError) -> BackupError {
    let path = path.to_owned();
    match error {
        FormatError::Io(source) => BackupError::Io { doing: "read", path, source },
        FormatError::Damaged { offset, what } => BackupError::Damaged { path, offset, what },
        FormatError::Version(version) => BackupError::Version { path, version },
    }
}

fn io(doing: &'static str, path: &Path, source: std::io::Error) -> BackupError {
    BackupError::Io { doing, path: path.into(), source }
}
