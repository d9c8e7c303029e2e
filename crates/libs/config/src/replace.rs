//! Replaces a file atomically and durably: a reader, even after a crash, sees one whole content.

#[cfg(unix)]
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown};
use std::{
    fs::{self, File, Metadata, OpenOptions},
    hash::{BuildHasher as _, RandomState},
    io::{self, Write as _},
    path::Path,
};

/// Who may use the new file.
#[derive(Clone, Copy, Debug)]
pub enum Permissions<'a> {
    /// Only the user of this process.
    Private,
    /// It has the mode, owner and group of the old file, or else these; without either, the umask applies.
    Kept(Option<&'a Metadata>),
}

/// Writes a temporary file beside `path`, syncs it, and renames it. Does not follow a symbolic link.
///
/// # Errors
/// If `path` is no regular file, its owner cannot be kept, or a write fails.
pub fn replace_file(path: &Path, content: &[u8], permissions: Permissions<'_>) -> io::Result<()> {
    let old = match fs::metadata(path) {
        Ok(old) if old.is_file() => Some(old),
        Ok(_) => return Err(io::Error::other("it is no regular file")),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(error),
    };
    let folder =
        path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    // A pattern such as `conf.d/*` does not match this name.
    let fresh = folder.join(format!(".quorate-{:016x}.tmp", RandomState::new().hash_one(path)));
    let like = match permissions {
        Permissions::Private => None,
        Permissions::Kept(former) => old.or_else(|| former.cloned()),
    };
    let mut options = OpenOptions::new();
    #[cfg(unix)]
    options.mode(if matches!((permissions, &like), (Permissions::Kept(_), None)) {
        0o666
    } else {
        0o600
    });
    let file = options.write(true).create_new(true).open(&fresh)?;
    if let Err(error) = fill(file, content, like).and_then(|()| fs::rename(&fresh, path)) {
        let _ = fs::remove_file(&fresh);
        return Err(error);
    }
    #[cfg(unix)]
    File::open(folder)?.sync_all()?;
    Ok(())
}

fn fill(mut file: File, content: &[u8], like: Option<Metadata>) -> io::Result<()> {
    file.write_all(content)?;
    if let Some(old) = like {
        #[cfg(unix)]
        if file.metadata().map(|new| (new.uid(), new.gid()))? != (old.uid(), old.gid()) {
            fchown(&file, Some(old.uid()), Some(old.gid()))
                .map_err(|error| io::Error::other(format!("cannot keep its owner: {error}")))?;
        }
        file.set_permissions(old.permissions())?;
    }
    file.sync_all()
}
