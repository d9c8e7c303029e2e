//! Objects as files below a directory, which only their owner may read.
//!
//! A file is written and synced in the folder `tmp`, and then gets its name unless that is taken.
//! A reserve file holds the space for the mark of a deletion, so that a full volume can be freed.

use std::{
    fs::{self, DirBuilder, File},
    io::{self, ErrorKind, Read as _, Write as _},
    iter,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use quorate_types::Rng;
use tempfile::NamedTempFile;

use super::types::{Listed, OBJECT_BYTES_MAX, PAGE_NAMES, StoreError};

/// The folder of files that have no name yet, and how their names end.
const UNFINISHED: &str = "tmp";
const SUFFIX: &str = ".quorate-partial";

/// The reserve file, and its size: a mark's block and its folders' entries, on any file system.
const RESERVE: &str = "tmp/reserve";
const RESERVE_BYTES: usize = 64 << 10;

#[derive(Clone)]
pub(super) struct Directory {
    root: PathBuf,
    may_use_reserve: bool,
}

impl Directory {
    pub(super) const fn new(root: PathBuf) -> Self {
        Self { root, may_use_reserve: false }
    }

    pub(super) fn with_reserve(&self) -> Self {
        Self { may_use_reserve: true, ..self.clone() }
    }

    pub(super) async fn prepare(&self) -> Result<(), StoreError> {
        let made = self.run("create", "", |_, root| make_folders(Path::new("/"), root)).await;
        made.map_err(|error| StoreError { is_denied: true, ..error })
    }

    pub(super) async fn is_absent(&self) -> bool {
        matches!(self.run("find", "", |root, _| root.try_exists()).await, Ok(false))
    }

    /// Returns false if the object exists. That needs no space.
    pub(super) async fn create(&self, name: &str, data: Bytes) -> Result<bool, StoreError> {
        let may_use_reserve = self.may_use_reserve;
        self.run("write", name, move |root, path| {
            let is_new = if path.try_exists()? {
                false
            } else if may_use_reserve {
                write_from_reserve(root, path, &data)?
            } else {
                keep_reserve(root)?;
                write_new(root, path, &data)?
            };
            // Also for an existing file: its writer may have died before this step.
            File::open(path.parent().unwrap_or(root))?.sync_all()?;
            Ok(is_new)
        })
        .await
    }

    pub(super) async fn get(&self, name: &str) -> Result<Option<Bytes>, StoreError> {
        self.run("read", name, |root, path| {
            let Some(file) = present(root, File::open(path))? else { return Ok(None) };
            if file.metadata()?.is_dir() {
                let why = "it is a directory; name the archive's own, not the one above it";
                return Err(io::Error::new(ErrorKind::IsADirectory, why));
            }
            let mut data = Vec::new();
            file.take(OBJECT_BYTES_MAX).read_to_end(&mut data)?;
            Ok(Some(data.into()))
        })
        .await
    }

    pub(super) async fn children(&self, folder: &str) -> Result<Vec<String>, StoreError> {
        let name = folder.to_owned();
        self.run("list", folder, move |root, _| children(root, &name)).await
    }

    pub(super) async fn list(&self, folder: &str, after: &str) -> Result<Vec<Listed>, StoreError> {
        let name = folder.to_owned();
        let after = after.to_owned();
        self.run("list", folder, move |root, _| {
            let mut found = Vec::new();
            let mut unvisited = vec![name];
            while found.len() < PAGE_NAMES
                && let Some(name) = unvisited.pop()
            {
                if name <= after && !after.starts_with(&format!("{name}/")) {
                    continue;
                }
                match present(root, fs::metadata(root.join(&name)))? {
                    Some(file) if file.is_dir() => {
                        unvisited.extend(children(root, &name)?.into_iter().rev());
                    }
                    Some(file) => found.push(Listed { name, bytes: file.len() }),
                    None => {}
                }
            }
            Ok(found)
        })
        .await
    }

    pub(super) async fn delete(&self, names: Vec<String>) -> Result<(), StoreError> {
        self.run("delete in", "", move |root, _| {
            for name in names {
                present(root, fs::remove_file(root.join(&name)))?;
                // Empty folders go too, except those at the top, which listings may be reading.
                let folders = Path::new(&name).ancestors().skip(1);
                for folder in folders.filter(|folder| folder.components().count() > 1) {
                    if fs::remove_dir(root.join(folder)).is_err() {
                        break;
                    }
                }
            }
            // Another program may take the freed space before our next write, which tries this again.
            let _kept = keep_reserve(root);
            Ok(())
        })
        .await
    }

    pub(super) async fn delete_unfinished(&self) -> Result<(), StoreError> {
        let mut names = self.children(UNFINISHED).await?;
        names.retain(|name| name.ends_with(SUFFIX));
        self.delete(names).await
    }

    /// Calls `work` with the root and the name's path, in a thread that may block.
    async fn run<T: Send + 'static>(
        &self,
        doing: &str,
        name: &str,
        work: impl FnOnce(&Path, &Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, StoreError> {
        let root = self.root.clone();
        let path = self.root.join(name);
        let result = tokio::task::spawn_blocking(move || work(&root, &path)).await;
        result.unwrap_or_else(|error| Err(io::Error::other(error))).map_err(|error| StoreError {
            message: format!("cannot {doing} {}: {error}", self.root.join(name).display()),
            is_denied: matches!(
                error.kind(),
                ErrorKind::PermissionDenied
                    | ErrorKind::IsADirectory
                    | ErrorKind::NotADirectory
                    | ErrorKind::ReadOnlyFilesystem
            ),
            is_full: is_full(&error),
        })
    }
}

/// Writes and syncs a file, and gives it its name. Returns false if that is taken.
fn write_new(root: &Path, path: &Path, data: &[u8]) -> io::Result<bool> {
    make_folders(root, &root.join(UNFINISHED))?;
    let mut file = NamedTempFile::with_suffix_in(SUFFIX, root.join(UNFINISHED))?;
    file.write_all(data)?;
    file.as_file().sync_all()?;
    make_folders(root, path.parent().unwrap_or(root))?;
    match file.persist_noclobber(path) {
        Ok(_) => Ok(true),
        Err(failure) if failure.error.kind() == ErrorKind::AlreadyExists => Ok(false),
        Err(failure) => Err(failure.error),
    }
}

/// Like [`write_new`], but gives up the reserve if the volume is full.
fn write_from_reserve(root: &Path, path: &Path, data: &[u8]) -> io::Result<bool> {
    match write_new(root, path, data) {
        Err(error) if is_full(&error) => {
            present(root, fs::remove_file(root.join(RESERVE)))?;
            // A journaling file system reuses the blocks only once their release is durable.
            File::open(root.join(UNFINISHED))?.sync_all()?;
            write_new(root, path, data)
        }
        written => written,
    }
}

/// Writes the reserve if it is absent. Its bytes are random, because a volume may compress files.
fn keep_reserve(root: &Path) -> io::Result<()> {
    let path = root.join(RESERVE);
    if !path.try_exists()? {
        let mut rng = Rng::new(0);
        let words = iter::repeat_with(|| rng.next_u64().to_le_bytes());
        write_new(root, &path, &Vec::from_iter(words.flatten().take(RESERVE_BYTES)))?;
    }
    Ok(())
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

/// `None` for an absent file. An absent root is an outage, not an empty archive.
fn present<T>(root: &Path, result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound && root.is_dir() => Ok(None),
        result => result.map(Some),
    }
}

fn children(root: &Path, folder: &str) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in present(root, fs::read_dir(root.join(folder)))?.into_iter().flatten() {
        names.push(format!("{folder}/{}", entry?.file_name().to_string_lossy()));
    }
    names.sort();
    Ok(names)
}

/// Creates the missing folders between `root` and `folder` durably.
fn make_folders(root: &Path, folder: &Path) -> io::Result<()> {
    let Some(parent) = folder.parent() else { return Ok(()) };
    if folder == root || folder.is_dir() {
        return Ok(());
    }
    make_folders(root, parent)?;
    match DirBuilder::new().mode(0o700).create(folder) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => File::open(parent)?.sync_all(),
    }
}
