//! Small text files that are written as a whole and end with a checksum.

use std::{
    fs,
    io::{self, Write as _},
    path::Path,
};

use serde::de::DeserializeOwned;

use crate::Error;
use quorate_runtime::private;
use quorate_store::files::sync_directory;

/// Adds the last line, with the checksum of all others.
pub(crate) fn seal(mut text: String) -> String {
    let checksum = crc32c::crc32c(text.as_bytes());
    text.push_str(&format!("checksum = \"{checksum:08x}\"\n"));
    text
}

/// Decodes the fields of a file, after its checksum and its format; `file` is its name for messages.
///
/// # Errors
/// If the version is unknown or the content is damaged.
pub(crate) fn open<T: DeserializeOwned>(text: &str, file: &str, format: u64) -> Result<T, Error> {
    let corrupt = |what: &str| Error::Corrupt { file: file.into(), offset: 0, what: what.into() };
    let mut fields: toml::Table = toml::from_str(text).map_err(|error| corrupt(error.message()))?;
    let version = fields.remove("format").and_then(|format| format.as_integer()?.try_into().ok());
    let version = version.ok_or_else(|| corrupt("the format's version is missing"))?;
    let summed = text.rfind("checksum").map_or(text, |end| &text[..end]);
    let checksum = format!("{:08x}", crc32c::crc32c(summed.as_bytes()));
    // The checksum comes first, so that a damaged digit does not pass for another version.
    if fields.remove("checksum").is_none_or(|stored| stored.as_str() != Some(&checksum)) {
        return Err(corrupt("the checksum does not match"));
    }
    if version < format {
        return Err(Error::Obsolete { file: file.into(), version });
    }
    if version > format {
        return Err(Error::UnknownVersion { file: file.into(), version });
    }
    T::deserialize(fields).map_err(|error| corrupt(error.message()))
}

/// Reads and decodes a file of a directory; `None` if there is none.
pub(crate) fn read<T>(
    directory: &Path,
    name: &str,
    decode: impl FnOnce(&str, &str) -> Result<T, Error>,
) -> Result<Option<T>, Error> {
    let path = directory.join(name);
    let file = path.display().to_string();
    match fs::read(&path) {
        // Bytes that are not UTF-8 fail the checksum.
        Ok(bytes) => decode(&String::from_utf8_lossy(&bytes), &file).map(Some),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Error::io("read", file, error)),
    }
}

/// Writes a file durably; a crash leaves the old one or the new one.
pub(crate) fn replace(directory: &Path, name: &str, text: &str) -> Result<(), Error> {
    let new = directory.join(format!("{name}.new"));
    let path = directory.join(name);
    let replace = || {
        let mut file = private::create(&new)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&new, &path)?;
        sync_directory(directory)
    };
    replace().map_err(|error| Error::io("write", path.display().to_string(), error))
}
