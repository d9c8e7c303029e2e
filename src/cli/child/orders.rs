//! How a command directs its running CMD: signals, deadlines, a restart, a stop.

use std::convert::Infallible;

use nix::sys::signal::Signal;
use tokio::{
    sync::mpsc::{Receiver, Sender, channel},
    time::Instant,
};

use super::{messages::Order, signals::Signals};
use quorate_types::Duration;

/// The most orders that wait to be sent to the watchdog.
const ORDERS_MAX: usize = 16;

/// Sends orders to the watchdog of one CMD. They have no effect after its end.
#[derive(Debug)]
pub(crate) struct Orders {
    sender: Sender<Order>,
}

impl Orders {
    pub(super) fn new() -> (Self, Receiver<Order>) {
        let (sender, receiver) = channel(ORDERS_MAX);
        (Self { sender }, receiver)
    }

    /// Forwards a signal that this process has received to CMD's process group.
    pub(crate) async fn forward(&self, signal: Signal) {
        self.send(Order::Forward(signal as i32)).await;
    }

    /// Forwards each signal.
    pub(crate) async fn forward_all(&self, signals: &mut Signals) -> Infallible {
        loop {
            self.forward(signals.next().await).await;
        }
    }

    /// Forwards signals until SIGTERM or SIGINT arrives, and returns that one without forwarding it.
    pub(crate) async fn forward_until_stop(&self, signals: &mut Signals) -> Signal {
        loop {
            match signals.next().await {
                signal @ (Signal::SIGTERM | Signal::SIGINT) => return signal,
                signal => self.forward(signal).await,
            }
        }
    }

    /// Sends a signal to CMD, but not to its children, which may not expect it.
    pub(crate) async fn notify(&self, signal: Signal) {
        self.send(Order::Notify(signal as i32)).await;
    }

    /// Moves the time at which CMD must have ended, and sets the time between SIGTERM and SIGKILL.
    pub(crate) async fn end_by(&self, end: Instant, grace: Duration) {
        self.send(Order::end_by(end, grace)).await;
    }

    /// Stops CMD and starts it again. Needs `Setup::may_restart`.
    pub(crate) async fn restart(&self) {
        self.send(Order::Restart).await;
    }

    /// Sends SIGTERM to all of CMD's processes, and SIGKILL after the grace period.
    pub(crate) async fn stop(&self) {
        self.send(Order::Stop).await;
    }

    async fn send(&self, order: Order) {
        let _has_ended = self.sender.send(order).await;
    }
}
