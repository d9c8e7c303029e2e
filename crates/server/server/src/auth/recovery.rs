//! Recovers access after a lost token, through a file in a node's data directory.
//!
//! Write access to that directory already gives control of the cluster, so it is the credential. A
//! request contains only what the cluster stores of a token, never the token. Each request has a file
//! of its own, and the node deletes it only after the cluster has applied it.

use std::{
    collections::BTreeSet,
    fs,
    io::{self, Write as _},
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown},
    path::{Path, PathBuf},
};

use prost::Message as _;
use tokio::time::{Instant, sleep};

use crate::Addresses;
use quorate_proto::{
    auth::v1::Secret,
    command::v1::{RecoverAdmin, command::Op, outcome},
};
use quorate_replica::Handle;
use quorate_runtime::{blocking, private};
use quorate_storage::Identity;
use quorate_types::Duration;

/// The beginning of a request's file name.
const PREFIX: &str = "recover-admin.";

/// How often the directory is checked, and the time limit of a proposal.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(4);

/// Asks the node of a data directory, which may be stopped, to give an administrator a token for one
/// day. Returns a file that exists until the token is valid.
///
/// # Errors
/// If the directory is not that of a node, or cannot be written.
pub fn request_recovery(data_dir: &Path, secret: &Secret) -> io::Result<PathBuf> {
    if Identity::read(data_dir).map_err(io::Error::other)?.is_none() {
        return Err(io::Error::other(
            "it is not the data directory of a node; those of `quorate up` are named node-1, ...",
        ));
    }
    let name = format!("{PREFIX}{:016x}", quorate_runtime::seed());
    let path = data_dir.join(&name);
    let fresh = data_dir.join(format!("new-{name}"));
    let written =
        private::options().write(true).create_new(true).open(&fresh).and_then(|mut file| {
            // The node must be able to read what root has written, also on a volume that root owns.
            let node = fs::metadata(Addresses::file(data_dir)).map(|written| written.uid());
            if node.and_then(|node| fchown(&file, Some(node), None)).is_err() {
                file.set_permissions(fs::Permissions::from_mode(0o644))?;
            }
            file.write_all(&secret.encode_to_vec())?;
            file.sync_all()?;
            fs::rename(&fresh, &path)
        });
    written.map(|()| path).inspect_err(|_| drop(fs::remove_file(fresh)))
}

/// Executes the requests in a data directory; never returns.
pub(crate) async fn serve_recoveries(node: Handle, data_dir: PathBuf) {
    // Repeating a request that cannot be deleted would undo the revocation of its token.
    let mut failed = BTreeSet::new();
    loop {
        let directory = data_dir.clone();
        for file in blocking(move || requests(&directory)).await.unwrap_or_default() {
            if !failed.contains(&file)
                && let Err(error) = recover(&node, &file).await
            {
                tracing::error!(file = %file.display(), %error, "recovery failed; delete its file");
                failed.insert(file);
            }
        }
        sleep(CHECK_INTERVAL).await;
    }
}

fn requests(data_dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(data_dir).into_iter().flatten().flatten();
    let requests = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX));
    // Reading anything else, such as a FIFO, might never end.
    requests.map(|entry| entry.path()).filter(|path| path.is_file()).collect()
}

/// Makes one attempt. Without a quorum the file stays for the next one.
async fn recover(node: &Handle, file: &Path) -> io::Result<()> {
    let path = file.to_owned();
    let bytes = blocking(move || fs::read(path)).await??;
    let secret = Some(Secret::decode(bytes.as_slice()).map_err(io::Error::other)?);
    let deadline = Some(Instant::now() + ATTEMPT_TIMEOUT);
    match node
        .propose(Op::RecoverAdmin(RecoverAdmin { secret }), deadline)
        .await
        .map(|outcome| outcome.result)
    {
        Ok(Some(outcome::Result::Refusal(refused))) => Err(io::Error::other(refused.message)),
        Ok(_) => {
            tracing::warn!(file = %file.display(), "an administrator got a new token from a file");
            let path = file.to_owned();
            blocking(move || fs::remove_file(path)).await?
        }
        Err(refused) => {
            tracing::warn!(error = refused.message, "recovery is not possible yet");
            Ok(())
        }
    }
}
