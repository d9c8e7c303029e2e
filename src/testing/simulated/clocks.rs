//! Tests of wrong clocks, and of repairing log time.

use super::*;
use quorate_proto::{
    cluster::v1::{Alarm, RepairTimeRequest},
    lock::v1::{AcquireRequest, DescribeRequest},
};
use quorate_runtime::simulated::set_clocks_ahead;
use quorate_types::LogTime;

const YEAR: Duration = Duration::from_secs(365 * 86_400);

/// How far log time was ahead, as reported by the repair.
async fn repaired(client: &Client) -> Duration {
    let answer = client.cluster().repair_time(RepairTimeRequest::default()).await;
    let lead = answer.expect("the clocks agree").lead.expect("it is reported");
    Duration::try_from(lead).expect("it is not negative")
}

/// How far the time of a new grant deviates.
async fn deviation(client: &Client, name: &str) -> Duration {
    let acquire = AcquireRequest { name: name.to_owned(), ..AcquireRequest::default() };
    client.locks().acquire(acquire).await.expect("it is free");
    let describe = DescribeRequest { name: name.to_owned(), ..Default::default() };
    let lock = client.locks().describe(describe).await.expect("read").lock;
    let time = lock.and_then(|lock| lock.holder).and_then(|holder| holder.acquire_time);
    let time = LogTime::from_timestamp(time.expect("a grant has a time"));
    let now = turmoil::since_epoch().expect("it is simulated");
    let now = LogTime::ZERO.after(now);
    time.since(now).max(now.since(time))
}

#[test]
fn an_operator_repairs_log_time_after_all_clocks_were_wrong() {
    simulate(Setup::new(12, 3), async |world: World| {
        let client = world.client();
        soon("the first put", client.kv().set("k", "1")).await.expect("put");
        set_clocks_ahead(YEAR);
        pause(Duration::from_secs(2)).await;
        let status = world.status(world.leader(&[]).await).await.expect("it answers");
        assert_eq!(Vec::from_iter(status.alarms()), [Alarm::ClockJump]);
        assert!(deviation(&client, "held").await < Duration::from_secs(3));
        let accepted = client.cluster().repair_time(RepairTimeRequest { accept_jump: true }).await;
        assert!(accepted.expect("it is accepted").accepted_jump.is_some());
        client.kv().set("k", "2").await.expect("put");
        set_clocks_ahead(Duration::ZERO);
        // In an idle log, only the next entry shows how far log time is ahead.
        pause(Duration::from_secs(100)).await;
        let leader = world.leader(&[]).await;
        let alarm = Alarm::LogTimeAhead.into();
        assert!(world.status(leader).await.expect("it answers").alarms.contains(&alarm));
        assert!(deviation(&client, "before").await > YEAR / 2);

        let lead = repaired(&client).await;
        assert!(lead > YEAR - Duration::from_secs(100) && lead <= YEAR, "{lead:?}");
        assert!(deviation(&client, "after").await < Duration::from_secs(3));
        assert_eq!(repaired(&client).await, Duration::ZERO, "it is right");
        pause(Duration::from_secs(2)).await;
        assert_eq!(world.status(leader).await.expect("it answers").alarms, [0; 0]);
    });
}
