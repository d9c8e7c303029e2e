//! The state file of releases up to feature level 6: a redb file with one table of rows.
//!
//! No node runs on it. It is only read to migrate a data directory, and written for the way back.

use std::path::Path;

use bytes::Bytes;
use redb::{Builder, Database, ReadableDatabase as _, ReadableTable as _, TableDefinition};

use quorate_machine::store::{Reader, Rows, StoreError};

const ROWS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("rows");
const META: TableDefinition<'_, &str, u64> = TableDefinition::new("quorate");
const FORMAT: &str = "format";
/// The layout of the rows in the file: each value follows the CRC32C of key and value.
const FORMAT_VERSION: u64 = 1;

/// The size of the page cache, in bytes.
const CACHE_BYTES: usize = 16 << 20;
/// A transaction ends after so many bytes, because redb keeps a list of its pages in memory.
const TRANSACTION_BYTES: usize = 64 << 20;

/// An open file.
pub(crate) struct RedbFile {
    path: String,
    database: Database,
}

impl RedbFile {
    /// Opens a file and verifies all its pages; a missing or empty file has no rows.
    pub(crate) fn open(path: &Path) -> Result<Self, StoreError> {
        let exists = std::fs::metadata(path).is_ok_and(|file| file.len() > 0);
        let mut builder = Builder::new();
        builder.set_cache_size(CACHE_BYTES).set_check_integrity_on_open(exists);
        let open = || {
            let database = builder.create(path)?;
            check_format(&database).map(|()| database)
        };
        let path = path.display().to_string();
        let database = open().map_err(|error| failed(&path, error))?;
        Ok(Self { path, database })
    }

    /// All rows, ascending.
    pub(crate) fn rows(&self) -> Result<Rows<'_>, StoreError> {
        let open = || -> Result<_, redb::Error> {
            Ok(self.database.begin_read()?.open_table(ROWS)?.range::<&[u8]>(..)?)
        };
        let rows = open().map_err(|error| failed(&self.path, error))?;
        Ok(Box::new(rows.map(|row| {
            let (key, sealed) = row.map_err(|error| failed(&self.path, error))?;
            let key = key.value();
            match sealed.value().split_first_chunk() {
                Some((sum, value)) if *sum == checksum(key, value) => {
                    Ok((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)))
                }
                _ => Err(failed(&self.path, "corrupt: a row fails its checksum")),
            }
        })))
    }

    /// Adds all rows of a reader, durably.
    pub(crate) fn fill(&self, from: &dyn Reader) -> Result<(), StoreError> {
        let mut rows = from.scan(&[], None).peekable();
        while rows.peek().is_some() {
            let write = self.database.begin_write().map_err(|error| failed(&self.path, error))?;
            let mut table = write.open_table(ROWS).map_err(|error| failed(&self.path, error))?;
            let mut bytes = 0;
            while bytes < TRANSACTION_BYTES
                && let Some((key, value)) = rows.next().transpose()?
            {
                let sealed = [&checksum(&key, &value), &*value].concat();
                table.insert(&*key, &*sealed).map_err(|error| failed(&self.path, error))?;
                bytes += key.len() + sealed.len();
            }
            drop(table);
            write.commit().map_err(|error| failed(&self.path, error))?;
        }
        Ok(())
    }
}

fn failed(path: &str, error: impl core::fmt::Display) -> StoreError {
    StoreError(format!("{path}: {error}"))
}

fn checksum(key: &[u8], value: &[u8]) -> [u8; 4] {
    crc32c::crc32c_append(crc32c::crc32c(key), value).to_le_bytes()
}

/// Creates the tables in an empty file, and rejects an unknown layout of rows.
fn check_format(database: &Database) -> Result<(), redb::Error> {
    let mut write = database.begin_write()?;
    write.set_two_phase_commit(true);
    {
        let mut meta = write.open_table(META)?;
        let found = meta.get(FORMAT)?.map(|version| version.value());
        match found {
            Some(FORMAT_VERSION) => return Ok(()),
            Some(version) => {
                let text = format!("the rows are of the unknown format version {version}");
                return Err(redb::Error::Corrupted(text));
            }
            None => {
                meta.insert(FORMAT, FORMAT_VERSION)?;
                write.open_table(ROWS)?;
            }
        }
    }
    Ok(write.commit()?)
}
