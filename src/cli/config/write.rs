//! `quorate config watch --write`: keeps a file equal to a document, and notifies a command.
//!
//! Only the start can fail. Later, nothing that happens to the cluster, the document or the disk
//! removes the file or stops the command.

use std::{
    cell::RefCell,
    convert::Infallible,
    ffi::OsString,
    fs, io,
    path::{Path, PathBuf},
};

use clap::Args;
use nix::sys::signal::Signal;
use tokio::{
    sync::{Notify, watch},
    time::sleep,
};

use crate::cli::{
    Error,
    child::{Ending, Job, Orders, Setup, Signals, Status, Watchdog},
    common::{Output, blocking, parse_duration},
    context::Context,
    output::say,
};
use quorate_client::{self as client, Configs};
use quorate_config::{Permissions, replace_file};
use quorate_proto::config::v1::{Document, WatchRequest};
use quorate_types::Duration;

/// The pause after a failed watch or write.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The time for a command to install its signal handler, and the pause between two notifications.
const NOTIFY_INTERVAL: Duration = Duration::from_secs(1);

/// The default time between SIGTERM and SIGKILL.
const KILL_AFTER: Duration = Duration::from_secs(10);

/// The flags of `config watch` that write a file.
#[derive(Debug, Args)]
pub struct WriteArgs {
    /// Keep this file equal to the document; it is replaced atomically
    #[arg(long, value_name = "FILE", conflicts_with = "prefix")]
    write: Option<PathBuf>,
    /// Signal for CMD after each change of the file [default: HUP]
    #[arg(long, requires = "command", value_parser = parse_signal)]
    signal: Option<Signal>,
    /// Restart CMD after each change, instead of sending a signal
    #[arg(long, requires = "command", conflicts_with = "signal")]
    restart: bool,
    /// Time between SIGTERM and SIGKILL, for a restart or if quorate is killed [default: 10s]
    #[arg(long, value_name = "DURATION", requires = "command", value_parser = parse_duration)]
    kill_after: Option<Duration>,
    /// Exit with this code if quorate itself fails, to distinguish it from the exit codes of CMD
    #[arg(short = 'E', long, value_name = "CODE", requires = "command")]
    error_exit_code: Option<u8>,
    /// Command to run once the file is written
    #[arg(last = true, value_name = "CMD", requires = "write")]
    command: Vec<OsString>,
}

impl WriteArgs {
    pub(super) const fn is_set(&self) -> bool {
        self.write.is_some() || !self.command.is_empty()
    }

    /// Returns the exit code of the command; without one, it does not end.
    pub(super) async fn run(self, context: &Context, name: String) -> Result<u8, Error> {
        self.keep(context, name).await.map_err(|error| error.exiting_with(self.error_exit_code))
    }

    async fn keep(&self, context: &Context, name: String) -> Result<u8, Error> {
        let path = self.write.clone();
        let path = path.ok_or_else(|| Error::Usage("CMD needs --write FILE".to_owned()))?;
        let seen = RefCell::new(fs::metadata(&path).ok());
        let mirror = Mirror { configs: context.client.configs(), name, path, seen };
        let first = mirror.start().await?;
        let changed = Notify::new();
        let following = mirror.follow(first, &changed);
        if self.command.is_empty() {
            match following.await {}
        }
        let reload = self.reload_signal();
        let watchdog =
            Watchdog::start(Setup { may_restart: self.restart, reload, ..Setup::default() })?;
        let mut signals = Signals::forwarded()?;
        let grace = self.kill_after.unwrap_or(KILL_AFTER);
        let job = Job { command: &self.command, environment: &[], grace, end: None, lock: None };
        let director = async |orders: Orders| {
            let signal = tokio::select! {
                signal = orders.forward_until_stop(&mut signals) => signal,
                never = self.notify(&orders, &changed) => match never {},
            };
            // A restart would revive a command that was asked to end.
            orders.forward(signal).await;
            tokio::select! {
                never = orders.forward_all(&mut signals) => never,
                never = self.notify(&orders, &changed), if !self.restart => never,
            }
        };
        tokio::select! {
            ending = watchdog.direct(job, director) => match ending? {
                Ending::Ended(status) | Ending::NotStarted(status) => {
                    if let Some(signal) = reload && status == Status::Killed(signal as u8) {
                        say(&format!("note: CMD died of {signal}; if it cannot reload, pass --restart"));
                    }
                    Ok(status.propagate())
                }
                Ending::Stopped => unreachable!("it has no deadline, and no order stops it"),
            },
            never = following => match never {},
        }
    }

    /// The signal for CMD after a change; none if it is restarted.
    fn reload_signal(&self) -> Option<Signal> {
        (!self.restart).then(|| self.signal.unwrap_or(Signal::SIGHUP))
    }

    async fn notify(&self, orders: &Orders, changed: &Notify) -> Infallible {
        loop {
            sleep(NOTIFY_INTERVAL).await;
            changed.notified().await;
            match self.reload_signal() {
                Some(signal) => orders.notify(signal).await,
                None => orders.restart().await,
            }
        }
    }
}

/// A document and its file.
struct Mirror {
    configs: Configs,
    name: String,
    path: PathBuf,
    /// The file as it was last seen, for the mode and owner of one that was deleted.
    seen: RefCell<Option<fs::Metadata>>,
}

impl Mirror {
    /// Writes the newest version and returns it; `None` if the existing file is used in an outage.
    async fn start(&self) -> Result<Option<Document>, Error> {
        let document = match self.configs.get(self.name.as_str()).await {
            Ok(answer) => answer.document.unwrap_or_default(),
            Err(error) if error.is_outage() && self.path.is_file() => {
                say(&format!(
                    "warning: starting with the existing {}: {error}",
                    self.path.display()
                ));
                return Ok(None);
            }
            Err(error) => return Err(error.into()),
        };
        self.write(&document).await.map_err(Error::Usage)?;
        Ok(Some(document))
    }

    /// Writes each later version. A slow disk skips versions, but never the newest.
    async fn follow(&self, first: Option<Document>, changed: &Notify) -> Infallible {
        let (newest, versions) = watch::channel(first);
        let receiving = async {
            let mut warning = Warning::default();
            loop {
                if let Err(error) = self.receive(&newest, &mut warning).await {
                    let what = format!("cannot watch {:?}, the file stays: {error}", self.name);
                    warning.raise(&what);
                }
                sleep(RETRY_INTERVAL).await;
            }
        };
        tokio::select! {
            never = receiving => never,
            never = self.write_each(versions, changed) => never,
        }
    }

    async fn receive(
        &self,
        newest: &watch::Sender<Option<Document>>,
        warning: &mut Warning,
    ) -> Result<(), client::Error> {
        let mut watch = self.configs.watch(WatchRequest { name: self.name.clone(), prefix: false });
        let mut exists = false;
        while let Some(response) = watch.next().await? {
            let is_conclusive = response.caught_up || !response.events.is_empty();
            for event in response.events {
                exists = !event.deleted;
                if exists {
                    newest.send_replace(event.document);
                }
            }
            if is_conclusive {
                *warning = Warning::default();
                if !exists {
                    say(&format!("warning: {:?} was deleted; the file stays", self.name));
                }
            }
        }
        Ok(())
    }

    async fn write_each(
        &self,
        mut versions: watch::Receiver<Option<Document>>,
        changed: &Notify,
    ) -> Infallible {
        // What the command has read, unless it started from an existing file.
        let mut known = versions.borrow().as_ref().map(|document| document.content.clone());
        loop {
            versions.changed().await.expect("the sender lives as long");
            let mut warning = Warning::default();
            loop {
                let Some(document) = versions.borrow_and_update().clone() else { break };
                match self.write(&document).await {
                    Ok(is_written) => {
                        // A failed write may have replaced the file, and so may another process.
                        if is_written || known.is_some_and(|known| known != document.content) {
                            changed.notify_one();
                        }
                        known = Some(document.content);
                        break;
                    }
                    Err(error) => warning.raise(&format!("{error}; retrying")),
                }
                sleep(RETRY_INTERVAL).await;
            }
        }
    }

    /// Returns whether the file had another content.
    async fn write(&self, document: &Document) -> Result<bool, String> {
        let path = self.path.clone();
        let content = document.content.clone();
        let seen = self.seen.borrow().clone();
        let written = blocking(move || {
            update(&path, content.as_bytes(), seen.as_ref())
                .map(|is_written| (is_written, fs::metadata(&path).ok().or(seen)))
        })
        .await;
        let name = &self.name;
        let path = self.path.display();
        let (is_written, seen) = written
            .map_err(|error| error.to_string())?
            .map_err(|error| format!("cannot write {path}: {error}"))?;
        self.seen.replace(seen);
        if is_written {
            say(&format!("wrote version {} of {name:?} to {path}", document.version));
        }
        Ok(is_written)
    }
}

/// Replaces the file behind all symbolic links, unless it has this content.
fn update(path: &Path, content: &[u8], seen: Option<&fs::Metadata>) -> io::Result<bool> {
    let path = Output::from(path).target();
    let may_be_equal = |old: fs::Metadata| old.is_file() && old.len() == content.len() as u64;
    if fs::metadata(&path).is_ok_and(may_be_equal)
        && fs::read(&path).is_ok_and(|existing| existing == content)
    {
        return Ok(false);
    }
    replace_file(&path, content, Permissions::Kept(seen)).map(|()| true)
}

/// A failure that is printed once, however often it repeats.
#[derive(Default)]
struct Warning {
    is_raised: bool,
}

impl Warning {
    fn raise(&mut self, what: &str) {
        if !std::mem::replace(&mut self.is_raised, true) {
            say(&format!("warning: {what}"));
        }
    }
}

fn parse_signal(text: &str) -> Result<Signal, &'static str> {
    let name = text.to_uppercase();
    let name = format!("SIG{}", name.strip_prefix("SIG").unwrap_or(&name));
    match name.parse::<Signal>() {
        Ok(Signal::SIGKILL | Signal::SIGSTOP) => {
            Err("no program can catch this signal; use one such as HUP or USR1, or pass --restart")
        }
        parsed => parsed.map_err(|_| "use the name of a signal, such as HUP or USR1"),
    }
}
