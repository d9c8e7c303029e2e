//! `quorate auth recover`: a new administrator's token for a user who can write a node's disk.
//!
//! It calls no node. The token goes only to standard output.

use std::{io::Write as _, path::Path};

use tokio::time::{Instant, sleep};

use crate::{
    cli::{Error, output::say},
    server::request_recovery,
};
use quorate_net::Token;
use quorate_types::Duration;

/// How often the request is checked, and when a waiting user gets a hint.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);
const HINT_AFTER: Duration = Duration::from_secs(3);

pub(super) async fn recover(data_dir: &Path) -> Result<(), Error> {
    let token = Token::generate();
    let failed = |why| Error::failed(format!("--data-dir {}: {why}", data_dir.display()));
    let request = request_recovery(data_dir, &token.secret()).map_err(failed)?;
    // Printed before the wait, because the request outlives an interrupted command.
    if let Err(why) = writeln!(std::io::stdout(), "{}", token.expose()) {
        let _applied = std::fs::remove_file(request);
        return Err(Error::failed(format!("cannot write to standard output: {why}")));
    }
    let mut hint_at = Some(Instant::now() + HINT_AFTER);
    while request.try_exists().map_err(failed)? {
        if hint_at.take_if(|at| *at <= Instant::now()).is_some() {
            let file = request.display();
            say(&format!("waiting until the node runs and has a quorum; to cancel, delete {file}"));
        }
        sleep(LOOK_INTERVAL).await;
    }
    say("the token is valid for one day: see its user with `quorate auth whoami`, and create a \
         lasting one with `quorate token create USER`");
    Ok(())
}
