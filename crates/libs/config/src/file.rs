//! A file as a layer.
//!
//! The file is read by its path at intervals and compared by content. Unlike notifications of the
//! file system, that also notices renames, replaced symbolic links and changes on network volumes.

use std::{
    fs,
    io::{ErrorKind, Read as _},
    path::PathBuf,
};

use serde_json::Value;

use crate::{
    error::{Fault, Source, catch_panic},
    format::Format,
    layer::Layer,
};

/// The largest file, in bytes.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// The text of a file; `None` if an optional file does not exist.
type Content = Result<Option<String>, Fault>;

/// A file and what was last read from it.
#[derive(Debug)]
pub(crate) struct File {
    path: PathBuf,
    format: Option<Format>,
    optional: bool,
    last: Content,
    /// Whether `last` was not returned as a layer yet.
    pending: bool,
}

impl File {
    pub(crate) fn new(path: PathBuf, format: Option<Format>, optional: bool) -> Self {
        let format = format.or_else(|| Format::of_path(&path));
        Self { path, format, optional, last: Ok(None), pending: false }
    }

    /// Reads the file. Blocks.
    pub(crate) fn load(&mut self) -> Layer {
        self.last = self.read();
        self.layer()
    }

    /// Returns a changed content once two calls in a row have read it: a file that is being written
    /// is often valid, although it is empty or incomplete. Blocks.
    pub(crate) fn poll(&mut self) -> Option<Layer> {
        let content = self.read();
        if content != self.last {
            self.last = content;
            self.pending = true;
            return None;
        }
        self.pending.then(|| self.layer())
    }

    fn read(&self) -> Content {
        // A pipe has its content only once.
        if matches!(self.last, Ok(Some(_)))
            && fs::metadata(&self.path).is_ok_and(|file| !file.is_file() && !file.is_dir())
        {
            return self.last.clone();
        }
        let mut text = String::new();
        let read = fs::File::open(&self.path)
            .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_string(&mut text));
        match read {
            Ok(bytes) if bytes as u64 > FILE_BYTES_MAX => {
                Err(Fault::new(format!("it has more than {FILE_BYTES_MAX} bytes")))
            }
            Ok(_) => Ok(Some(text)),
            Err(error) if self.optional && error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Fault::new(error)),
        }
    }

    fn layer(&mut self) -> Layer {
        self.pending = false;
        let value = match (&self.last, self.format) {
            (_, None) => Err(Fault::new("the name must end with .toml, .yaml, .json or .txt")),
            (Ok(Some(text)), Some(format)) => {
                catch_panic("the parser", || format.parse(text)).flatten()
            }
            (Ok(None), _) => Ok(Value::Null),
            (Err(fault), _) => Err(fault.clone()),
        };
        Layer::new(Source::File(self.path.clone()), value)
    }
}

#[cfg(all(test, unix))]
mod tests {
    use std::{io::Write as _, os::fd::AsRawFd as _};

    use super::*;

    #[test]
    fn a_pipe_keeps_its_content_after_it_was_read() {
        let (reader, mut writer) = std::io::pipe().unwrap();
        writer.write_all(b"a = 1").unwrap();
        drop(writer);
        let mut file =
            File::new(format!("/dev/fd/{}", reader.as_raw_fd()).into(), Some(Format::Toml), false);
        file.load();
        assert_eq!(file.read(), Ok(Some("a = 1".to_owned())));
    }
}
