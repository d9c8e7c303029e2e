//! The signals that this process handles.

use std::{future::poll_fn, task::Poll};

use nix::sys::signal::{
    SigSet,
    Signal::{self, SIGALRM, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2},
};
use tokio::signal::unix::{self, SignalKind};

use crate::cli::Error;

/// The signals that are forwarded to CMD.
pub(super) const FORWARDED: [Signal; 7] =
    [SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGALRM];

/// Signal handlers. They stay installed until the process ends.
#[derive(Debug)]
pub(crate) struct Signals(Vec<(Signal, unix::Signal)>);

impl Signals {
    /// Handles SIGHUP, SIGINT and SIGTERM.
    #[cfg(feature = "lab")]
    pub(crate) fn listen() -> Result<Self, Error> {
        Self::of(&[SIGHUP, SIGINT, SIGTERM])
    }

    /// Handles the signals that are forwarded to CMD.
    pub(crate) fn forwarded() -> Result<Self, Error> {
        Self::of(&FORWARDED)
    }

    /// Handles these signals, even if they were ignored or blocked.
    pub(crate) fn of(signals: &[Signal]) -> Result<Self, Error> {
        let install = || {
            let handlers = signals
                .iter()
                .map(|&signal| Ok((signal, unix::signal(SignalKind::from_raw(signal as i32))?)))
                .collect::<std::io::Result<_>>()?;
            signals.iter().copied().collect::<SigSet>().thread_unblock()?;
            std::io::Result::Ok(Self(handlers))
        };
        install().map_err(|error| Error::failed(format!("cannot listen for signals: {error}")))
    }

    /// Waits for the next signal. Cancel-safe.
    pub(crate) async fn next(&mut self) -> Signal {
        poll_fn(|context| {
            for (signal, handler) in &mut self.0 {
                if handler.poll_recv(context).is_ready() {
                    return Poll::Ready(*signal);
                }
            }
            Poll::Pending
        })
        .await
    }
}
