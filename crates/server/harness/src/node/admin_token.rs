//! The administrator's token of a local cluster: a file in its directory that only the owner reads.

use std::{
    fs,
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

use quorate_net::Token;

/// The file in a cluster's directory.
pub fn file(dir: &Path) -> PathBuf {
    dir.join(quorate_connect::TOKEN_FILE)
}

/// The flag that makes a node create the administrator with this token, and enforce grants.
pub fn flag(dir: &Path) -> [String; 2] {
    ["--admin-token-file".to_owned(), file(dir).display().to_string()]
}

/// Generates the token, unless it exists.
pub fn create(dir: &Path) -> io::Result<()> {
    if file(dir).exists() {
        return Ok(());
    }
    let fresh = file(dir).with_extension("new");
    let mut out =
        fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(&fresh)?;
    writeln!(out, "{}", Token::generate().expose())?;
    // The cluster must not have a token that a crash removes from the file.
    out.sync_all()?;
    fs::rename(fresh, file(dir))
}
