//! The signals that stop a node or make it reload.
//!
//! SIGTERM and SIGINT start a drain, a further one ends its delay or aborts it. SIGHUP reloads.
//! With `stop_on_stdin_close`, a closed standard input counts as one SIGTERM.

use std::io::{self, Read as _};

use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::oneshot,
};

/// Why the node should stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    /// Only this node stops; others keep running.
    Signal,
    /// The process that started the node has ended, and the other nodes stop as well.
    StdinClosed,
}

/// A request to the node's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    /// Stop; immediately if it is the second request.
    Stop(Stop),
    /// Reload files that may have changed.
    Reload,
}

/// The signal handlers of this process.
#[derive(Debug)]
pub(crate) struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
    stdin: Option<oneshot::Receiver<()>>,
}

impl Signals {
    /// Installs the signal handlers.
    pub(crate) fn take(watch_stdin: bool) -> io::Result<Self> {
        // Tokio keeps a handler after its stream is dropped. With one for SIGXFSZ, a write beyond
        // `ulimit -f` fails with an error instead of ending the process silently.
        drop(signal(SignalKind::from_raw(rustix::process::Signal::XFSZ.as_raw()))?);
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
            stdin: watch_stdin.then(stdin_closed),
        })
    }

    /// Waits for the next request.
    pub(crate) async fn next(&mut self) -> Request {
        tokio::select! {
            _ = self.terminate.recv() => Request::Stop(Stop::Signal),
            _ = self.interrupt.recv() => Request::Stop(Stop::Signal),
            _ = self.hangup.recv() => Request::Reload,
            () = closed(&mut self.stdin) => {
                self.stdin = None;
                Request::Stop(Stop::StdinClosed)
            }
        }
    }

    /// Waits for the next request to stop.
    pub(crate) async fn stop(&mut self) -> Stop {
        loop {
            if let Request::Stop(stop) = self.next().await {
                return stop;
            }
        }
    }
}

async fn closed(stdin: &mut Option<oneshot::Receiver<()>>) {
    match stdin {
        Some(stdin) => drop(stdin.await),
        None => std::future::pending().await,
    }
}

/// Reads standard input to its end on a separate thread, because such a read cannot be cancelled.
fn stdin_closed() -> oneshot::Receiver<()> {
    // A paused node cannot notice that its supervisor has died. POSIX continues it only if its new
    // parent is in another session, which is often not so in a container.
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::CONT));
    let (notifier, request) = oneshot::channel();
    let watch = move || {
        let mut buffer = [0_u8; 64];
        loop {
            match io::stdin().lock().read(&mut buffer) {
                Ok(0) => break,
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => break,
            }
        }
        drop(notifier);
    };
    // If the thread cannot be started, the node could outlive its parent. Dropping the sender
    // stops it immediately instead.
    drop(std::thread::Builder::new().name("stdin".to_owned()).spawn(watch));
    request
}
