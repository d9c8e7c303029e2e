//! The rows that differed when a majority outvoted this node, as text files in `saved-rows/`.
//!
//! A file has a header without names or data, and then the rows. An erasure cuts it after the header,
//! which needs no disk space. The node never deletes a file: the operator does, to end the alarm.

use std::{
    fs::{self, File},
    io::{self, Read as _, Write as _},
    path::{Path, PathBuf},
};

use quorate_runtime::private;

/// The directory in a data directory.
pub const DIRECTORY: &str = "saved-rows";
/// The most files. A node that is outvoted this often needs an operator.
const FILES_MAX: usize = 8;
/// The end of a header.
const HEADER_END: &[u8] = b"The rows follow, unless an erasure has removed them.\n";
/// The longest header, in bytes.
const HEADER_BYTES_MAX: u64 = 16 << 10;

/// The files in a data directory.
///
/// # Errors
/// If they cannot be listed.
pub fn files(data: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(data.join(DIRECTORY)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut paths = Vec::new();
    for entry in entries {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            paths.push(entry.path());
        }
    }
    Ok(paths)
}

/// Checks that another file may be saved.
///
/// # Errors
/// If there are too many.
pub fn check_count(data: &Path) -> io::Result<()> {
    if files(data)?.len() < FILES_MAX {
        return Ok(());
    }
    Err(io::Error::other(format!("{DIRECTORY}/ has {FILES_MAX} files already: move them away")))
}

/// Writes a file durably, and returns its path. It is named after a log index.
///
/// # Errors
/// If there are too many, or it cannot be written. Nothing of it remains then.
pub fn save(data: &Path, index: u64, header: &str, rows: &str) -> io::Result<PathBuf> {
    check_count(data)?;
    let directory = data.join(DIRECTORY);
    private::create_dir_all(&directory)?;
    let path = directory.join(format!("index-{index}.txt"));
    let mut file = private::options().write(true).create_new(true).open(&path)?;
    let mut write = || {
        [header.as_bytes(), HEADER_END, rows.as_bytes()]
            .into_iter()
            .try_for_each(|part| file.write_all(part))?;
        file.sync_all()?;
        File::open(&directory)?.sync_all()?;
        File::open(data)?.sync_all()
    };
    match write() {
        Ok(()) => Ok(path),
        Err(error) => fs::remove_file(&path).and(Err(error)),
    }
}

/// Durably removes the rows from all files, also from copies that an editor has left there.
///
/// # Errors
/// If a file cannot be changed.
pub fn erase(data: &Path) -> io::Result<()> {
    for path in files(data)? {
        let file = File::options().read(true).write(true).open(path)?;
        let mut start = Vec::new();
        // A file that cannot be read is emptied.
        let _unreadable = (&file).take(HEADER_BYTES_MAX).read_to_end(&mut start);
        let end = start.windows(HEADER_END.len()).position(|part| part == HEADER_END);
        file.set_len(end.map_or(0, |at| at + HEADER_END.len()) as u64)?;
        file.sync_all()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saved_rows_are_private_and_bounded_and_an_erasure_leaves_only_their_headers() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path();
        erase(data).unwrap();
        for index in 0..FILES_MAX as u64 {
            save(data, index, "header\n", "secret\n").unwrap();
        }
        assert!(save(data, 99, "", "").unwrap_err().to_string().contains("move them away"));
        assert_eq!(private::exposed(&data.join(DIRECTORY), 2), []);
        fs::write(data.join(DIRECTORY).join("copy"), "secret").unwrap();
        erase(data).unwrap();
        let mut left =
            Vec::from_iter(files(data).unwrap().iter().map(|path| fs::read(path).unwrap()));
        left.sort();
        assert_eq!((left.len(), left[0].len()), (FILES_MAX + 1, 0));
        assert!(left[1..].iter().all(|text| *text == [b"header\n", HEADER_END].concat()));
    }
}
