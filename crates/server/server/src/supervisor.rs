//! What a node that owns its process reports to a supervisor: checks of the process, and
//! notifications for systemd (sd_notify(3)), which are sent only if `NOTIFY_SOCKET` is set.

use sd_notify::NotifyState;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::task::AbortOnDropHandle;

use quorate_health::{
    Health, Options, Probe,
    checks::{EventLoopLag, Limits, Memory},
};
use quorate_runtime::boxed;
use quorate_types::Duration;

const LAG: Limits<Duration> =
    Limits { degraded: Duration::from_secs(1), failing: Duration::from_secs(5) };

const MEMORY_PERCENT: Limits<u8> = Limits { degraded: 90, failing: 98 };

/// Adds the checks of the process, and reports that the node has started. That does not wait for
/// a leader, because the first node of a cluster could then never start. The returned task resets
/// the watchdog while the node is live.
pub(crate) fn started(health: &Health) -> Option<AbortOnDropHandle<()>> {
    let options = Options::default();
    health.add_liveness("event_loop", EventLoopLag::new(LAG), options).expect("it is new");
    if cfg!(target_os = "linux") {
        health.add("memory", Memory::new(MEMORY_PERCENT), options.optional()).expect("it is new");
    }
    notify(NotifyState::Ready);
    reset_watchdog_while_live(health.clone())
}

/// Starts a task that resets the watchdog while `health` is live; `None` without a watchdog.
pub(crate) fn reset_watchdog_while_live(health: Health) -> Option<AbortOnDropHandle<()>> {
    let watchdog_timeout = sd_notify::watchdog_enabled().filter(|limit| !limit.is_zero())?;
    let mut ticks = interval(watchdog_timeout / 2);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    Some(AbortOnDropHandle::new(tokio::spawn(boxed(async move {
        loop {
            ticks.tick().await;
            if health.report(Probe::Liveness).ok {
                notify(NotifyState::Watchdog);
            }
        }
    }))))
}

/// Reports that the node begins to drain.
pub(crate) fn stopping() {
    notify(NotifyState::Stopping);
}

fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "cannot notify systemd");
    }
}
