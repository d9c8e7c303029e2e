//! File arguments. `-` is standard input or standard output.
//!
//! An argument is an [`Input`], an [`Output`] or a plain path. A plain path names a directory, or a
//! file that is read again later; [`refuse_dashes`] makes `-` an error for all of them. So no
//! command treats `-` as the name of a file.

use std::{
    any::TypeId,
    ffi::OsString,
    fmt,
    fs::{self, File, OpenOptions},
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    os::{fd::AsFd as _, unix::fs::OpenOptionsExt as _},
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use clap::builder::{PathBufValueParser, TypedValueParser as _};
use uuid::Uuid;

use crate::cli::Error;
use quorate_storage::backup::Unnamed;

/// Some editors begin a text with this character. It is no part of the content.
pub(crate) const BYTE_ORDER_MARK: &str = "\u{feff}";

/// The most symbolic links that are followed, as in Linux.
const LINKS_MAX: usize = 40;

/// Whether an argument has consumed standard input.
static IS_STDIN_TAKEN: AtomicBool = AtomicBool::new(false);

/// Whether standard output carries a file.
static IS_STDOUT_TAKEN: AtomicBool = AtomicBool::new(false);

/// Makes `-` an invalid value for each argument that is a plain path.
pub(crate) fn refuse_dashes(command: clap::Command) -> clap::Command {
    let named = |path: PathBuf| {
        if path.as_os_str() == "-" {
            Err("a directory, or a file that is read again later, needs a name")
        } else {
            Ok(path)
        }
    };
    let refuse = |arg: clap::Arg| {
        if arg.get_value_parser().type_id() == TypeId::of::<PathBuf>() {
            arg.value_parser(PathBufValueParser::new().try_map(named))
        } else {
            arg
        }
    };
    command.mut_args(refuse).mut_subcommands(refuse_dashes)
}

/// A file to read once, or standard input.
#[derive(Clone, Debug)]
pub(crate) struct Input(PathBuf);

impl<T: Into<OsString>> From<T> for Input {
    fn from(name: T) -> Self {
        Self(name.into().into())
    }
}

impl fmt::Display for Input {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_stdin() { f.write_str("standard input") } else { self.0.display().fmt(f) }
    }
}

impl Input {
    pub(crate) fn is_stdin(&self) -> bool {
        self.0.as_os_str() == "-"
    }

    /// The argument as it was given.
    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    /// Opens it. Fails for a second `-`, which would find standard input empty.
    pub(crate) fn open(&self) -> io::Result<File> {
        if !self.is_stdin() {
            // People often pass the content where a file is expected.
            return File::open(&self.0).map_err(|error| match error.kind() {
                kind @ io::ErrorKind::NotFound => {
                    io::Error::new(kind, format!("{error}; name a file, or - for standard input"))
                }
                _ => error,
            });
        }
        if IS_STDIN_TAKEN.swap(true, Relaxed) {
            return Err(io::Error::other("it can be read only once; pass - for one file only"));
        }
        Ok(io::stdin().as_fd().try_clone_to_owned()?.into())
    }

    /// Opens it as text, behind a byte order mark.
    #[cfg_attr(not(feature = "lab"), expect(dead_code, reason = "reads plans and histories"))]
    pub(crate) fn open_text(&self) -> io::Result<BufReader<File>> {
        let mut text = BufReader::new(self.open()?);
        if text.fill_buf()?.starts_with(BYTE_ORDER_MARK.as_bytes()) {
            text.consume(BYTE_ORDER_MARK.len());
        }
        Ok(text)
    }

    /// Reads all of it. Fails if it has more than `bytes_max` bytes.
    pub(crate) fn bytes(&self, bytes_max: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.open()?.take(bytes_max + 1).read_to_end(&mut bytes)?;
        if bytes.len() as u64 > bytes_max {
            return Err(io::Error::other(format!("it has more than {bytes_max} bytes")));
        }
        Ok(bytes)
    }

    /// Like [`Input::bytes`], for UTF-8 text. Removes a byte order mark.
    pub(crate) fn text(&self, bytes_max: u64) -> io::Result<String> {
        let text = String::from_utf8(self.bytes(bytes_max)?);
        let text = text.map_err(|error| io::Error::other(format!("it is not UTF-8: {error}")))?;
        Ok(text.trim_start_matches(BYTE_ORDER_MARK).to_owned())
    }

    /// A path that can be read several times while the result lives. A pipe is copied for that.
    pub(crate) async fn stored(&self) -> Result<Stored, Error> {
        if !self.is_stdin() && !is_pipe_or_device(&self.0) {
            return Ok(Stored { path: self.0.clone(), is_temporary: false, _unnamed: None });
        }
        let stored = Stored::temporary();
        // A backup has every key and value, so only its owner may read the copy.
        let copy = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&stored.path);
        let input = self.clone();
        blocking(move || io::copy(&mut input.open()?, &mut copy?)).await?.map_err(|error| {
            let what = format!("cannot copy {self} to {}: {error}", stored.path.display());
            Error::with_hint(what, "set TMPDIR to a directory with enough space")
        })?;
        Ok(stored)
    }
}

/// A file with a path. A temporary one is deleted when this is dropped.
#[derive(Debug)]
pub(crate) struct Stored {
    pub(crate) path: PathBuf,
    is_temporary: bool,
    _unnamed: Option<Unnamed>,
}

impl Stored {
    /// An unused name in the system's temporary directory.
    pub(crate) fn temporary() -> Self {
        let path = std::env::temp_dir().join(format!("quorate-{}", Uuid::new_v4()));
        Self { path, is_temporary: true, _unnamed: None }
    }

    pub(super) fn unnamed(file: Unnamed) -> Self {
        Self { path: file.path().to_owned(), is_temporary: false, _unnamed: Some(file) }
    }
}

impl Drop for Stored {
    fn drop(&mut self) {
        if self.is_temporary {
            let _never_created = fs::remove_file(&self.path);
        }
    }
}

/// A file to write, or standard output.
#[derive(Clone, Debug)]
pub(crate) struct Output(PathBuf);

impl<T: Into<OsString>> From<T> for Output {
    fn from(name: T) -> Self {
        Self(name.into().into())
    }
}

impl fmt::Display for Output {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_stdout() { f.write_str("standard output") } else { self.0.display().fmt(f) }
    }
}

impl Output {
    pub(crate) fn is_stdout(&self) -> bool {
        ["-", "/dev/stdout", "/dev/fd/1"].iter().any(|name| self.0.as_os_str() == *name)
    }

    /// The argument as it was given.
    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    /// Whether it can only be written from start to end, and neither read nor renamed.
    pub(crate) fn is_sequential(&self) -> bool {
        self.is_stdout() || is_pipe_or_device(&self.0)
    }

    /// The path behind all symbolic links, even if no file is there yet.
    pub(crate) fn target(&self) -> PathBuf {
        let mut path = self.0.clone();
        for _ in 0..LINKS_MAX {
            let Ok(link) = fs::read_link(&path) else { break };
            path.pop();
            path.push(link);
        }
        path
    }

    /// Opens it. An existing file is emptied.
    pub(crate) fn create(&self) -> io::Result<File> {
        if self.is_stdout() {
            Ok(io::stdout().as_fd().try_clone_to_owned()?.into())
        } else {
            File::create(&self.0)
        }
    }

    /// Writes the whole file, for a command whose exit code is a verdict: it is no error if the
    /// reader of standard output leaves.
    pub(crate) fn write(&self, content: impl AsRef<[u8]>) -> Result<(), Error> {
        let written = self.create().and_then(|mut file| file.write_all(content.as_ref()));
        written.or_else(|error| self.error(&error).unless_closed())
    }

    /// The error of a failed write.
    pub(crate) fn error(&self, error: &io::Error) -> Error {
        if self.is_stdout() {
            Error::output(error)
        } else {
            Error::failed(format!("cannot write {self}: {error}"))
        }
    }
}

/// If one of a command's files is standard output, sends its report to standard error instead.
/// Fails if two files are the same, because they would be mixed or overwrite each other.
pub(crate) fn reserve<'a>(outputs: impl IntoIterator<Item = &'a Output>) -> Result<(), Error> {
    let mut names = Vec::new();
    for output in outputs {
        let name = output.to_string();
        if names.contains(&name) {
            return Err(Error::Usage(format!("two files cannot both be written to {name}")));
        }
        names.push(name);
        IS_STDOUT_TAKEN.fetch_or(output.is_stdout(), Relaxed);
    }
    Ok(())
}

/// Where a command prints its report: standard output, unless that carries a file.
pub(crate) fn report() -> Box<dyn io::Write> {
    if IS_STDOUT_TAKEN.load(Relaxed) {
        Box::new(io::stderr().lock())
    } else {
        Box::new(io::stdout().lock())
    }
}

/// Reads or writes on a thread that may block.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Error> {
    tokio::task::spawn_blocking(work).await.map_err(|error| Error::failed(error.to_string()))
}

fn is_pipe_or_device(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|found| !found.is_file() && !found.is_dir())
}
