//! The tasks that deal with wrong clocks.

use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use quorate_proto::{
    cluster::v1::Alarm,
    command::v1::{AdvanceTime, command::Op},
};
use quorate_replica::Handle;
use quorate_runtime::{Clock, boxed};
use quorate_types::Duration;

/// How often log time is checked, and the time limit of a repair.
const REPAIR_INTERVAL: Duration = Duration::from_millis(500);
const REPAIR_TIMEOUT: Duration = Duration::from_secs(10);

/// How often the checks of certificates get the cluster's time.
const SHARE_INTERVAL: Duration = Duration::from_secs(1);

/// Lets the whole process check certificates by the cluster's time if its own clock is wrong.
pub(crate) fn share_with_tls(node: Handle) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(tokio::spawn(boxed(async move {
        loop {
            quorate_net::set_time_of_day(Duration::from_millis(node.time_of_day().as_millis()));
            sleep(SHARE_INTERVAL).await;
        }
    })))
}

/// Repairs log time in a laboratory, after the clocks of a majority were ahead; never returns.
///
/// Log time cannot go back, so it would otherwise stay wrong long after the faults. The leader does
/// this, because the nodes that had the faults may have been killed. It can trust its real clock:
/// all nodes of a lab are on one machine.
pub(crate) async fn repair_log_time(node: Handle) {
    let clock = Clock::start();
    loop {
        sleep(REPAIR_INTERVAL).await;
        let deadline = Some(Instant::now() + REPAIR_TIMEOUT);
        // The last entry of an idle log is old; the new one has the current log time.
        if node.status().alarms().any(|alarm| alarm == Alarm::LogTimeAhead)
            && node.propose(Op::AdvanceTime(AdvanceTime {}), deadline).await.is_ok()
            && let Ok(head) = node.view().head()
            && let Ok(Some(repair)) = quorate_state_machine::repair(&head, |_| clock.wall())
            && node.propose(Op::SetTimeOffset(repair), deadline).await.is_ok()
        {
            tracing::info!(offset_ms = repair.offset_ms, "log time repaired");
        }
    }
}
