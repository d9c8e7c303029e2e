//! Tests of the shares of connections and of tenants in a budget.

use core::{
    pin::pin,
    task::{Context, Waker},
};

use super::*;

fn fill(budget: &Arc<Budget>, caller: &Caller) -> Vec<Permit> {
    let share = budget.of(Some(caller));
    std::iter::from_fn(|| share.take(1).ok()).collect()
}

#[test]
fn no_number_of_greedy_connections_takes_everything() {
    let budget = Budget::new(Resource::Open, 16_384);
    let greedy: Vec<_> = (0..8).map(|_| fill(&budget, &Caller::default())).collect();
    let took: Vec<_> = greedy.iter().map(Vec::len).collect();
    assert_eq!(took, [4_096, 4_096, 4_096, 2_048, 1_024, 512, 256, 128]);
    assert!(budget.of(Some(&Caller::default())).take(1).is_ok(), "the next one gets some");
    drop(greedy);
    assert_eq!(budget.taken(), 0);
}

#[test]
fn a_few_are_no_share_and_what_has_no_connection_is_only_counted() {
    let budget = Budget::new(Resource::Open, 20);
    let caller = Caller::default();
    let held = fill(&budget, &caller);
    assert_eq!(held.len(), CONNECTION_SHARE_MIN);
    assert_eq!(
        budget.of(Some(&caller)).take(1).err(),
        Some(Full::Connection { limit: CONNECTION_SHARE_MIN })
    );
    let own: Vec<_> = (0..4).map(|_| budget.of(None).take(1).expect("there are four")).collect();
    assert_eq!(budget.of(None).take(1).err(), Some(Full::Node { limit: 20 }));
    drop((held, own));
    assert_eq!(budget.taken(), 0);
    assert_eq!(
        fill(&budget, &caller).len(),
        CONNECTION_SHARE_MIN,
        "the connection's own count is down again"
    );
}

#[test]
fn one_thing_may_be_larger_than_a_share_and_parts_are_given_back_apart() {
    let budget = Budget::new(Resource::Bytes, 1_000);
    let caller = Caller::default();
    let share = budget.of(Some(&caller));
    let mut large = share.take(700).expect("it is the only one");
    assert!(share.take(100).is_err());
    let part = large.split(600);
    drop(large);
    assert_eq!(budget.taken(), 600);
    drop(part);
    let mut grown = share.take(100).expect("all is free");
    grown.grow(150).expect("a quarter in all");
    assert!(grown.grow(1).is_err());
    assert_eq!((grown.amount(), budget.taken()), (250, 250));
}

#[test]
fn first_parts_end_at_a_ceiling() {
    for (resource, ceiling) in [(Resource::Bytes, 900), (Resource::Queued, 1_500)] {
        let budget = Budget::new(resource, 1_000);
        let connection = || budget.of(Some(&Caller::default()));
        let _held = Vec::from_iter(std::iter::from_fn(|| connection().take_or_first(100)));
        assert_eq!(budget.taken(), ceiling);
        assert!(connection().is_full());
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_waits_for_a_bounded_time_and_longer_while_its_connection_reads() {
    for (read_bytes, limit) in [(1, WAIT_TIMEOUT), (PROGRESS_BYTES_MIN, BUSY_WAIT_TIMEOUT)] {
        let share = Budget::new(Resource::Bytes, 4 << 20).of(Some(&Caller::default()));
        let (_held, stream, start) = (share.count(1 << 20), share.for_stream(), Instant::now());
        let waits = async {
            // As a stream with other events, it begins its wait again and again.
            while timeout(CHECK_INTERVAL / 2, stream.wait(1)).await.is_err() {
                drop(stream.count(read_bytes));
            }
        };
        tokio::select! {
            biased;
            () = stream.starved() => assert_eq!(start.elapsed().as_secs(), limit.as_secs()),
            _ = timeout(2 * limit, waits) => panic!("it has not ended"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn who_waits_for_bytes_gets_them_when_some_are_given_back() {
    let budget = Budget::new(Resource::Bytes, 1_000);
    let (caller, other) = (Caller::default(), Caller::default());
    let share = budget.of(Some(&caller));
    let first = share.take(250).expect("a quarter");
    let mut next = pin!(share.wait(100));
    assert!(next.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    drop(first);
    let next = next.await;
    assert_eq!((next.amount(), budget.taken()), (100, 100));
    // It is also notified of bytes that another connection releases.
    let all = budget.of(Some(&other)).take(900).expect("it is the only one");
    let mut more = pin!(share.wait(100));
    assert!(more.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    drop(all);
    assert_eq!(more.await.amount(), 100);
    let whole = budget.of(Some(&Caller::default())).wait(5_000).await;
    assert_eq!(whole.amount(), 250, "a request above the budget does not wait forever");
}

fn connection_of(tenant: Tenant) -> Caller {
    let caller = Caller::default();
    caller.set_tenant(tenant);
    caller
}

#[test]
fn of_each_resource_a_tenant_gets_its_share_whatever_the_connections_of_another_take() {
    let [shop, bank] = [1, 2].map(|number| Tenant::namespace(number, 2));
    for resource in Resource::ALL {
        let budget = Budget::new(resource, 1_024);
        let mut greedy = Vec::new();
        for tenant in [shop, Tenant::without_namespace(2)] {
            let share = || budget.of(Some(&connection_of(tenant)));
            greedy.extend(core::iter::from_fn(|| share().take_or_first(1)));
            assert!(
                matches!(share().take(1), Err(Full::Tenant { max: 1_024, .. })),
                "{resource:?}"
            );
            assert!(share().is_full());
            let early = budget.of(None).take(1).expect("its tenant is not known yet");
            assert!(early.assign(tenant).is_err());
        }
        let (one, share) = (connection_of(bank), bank.share(budget.divided()));
        assert!(!budget.of(Some(&one)).is_full());
        let held = fill(&budget, &one);
        assert!(share >= 224 && held.len() >= share, "{resource:?}: {}", held.len());
        assert!(fill(&budget, &Caller::default()).len() >= 16, "administrators have a reserve");
        drop((greedy, held));
        assert_eq!((budget.taken(), budget.shares.held(shop), budget.shares.held(bank)), (0, 0, 0));
    }
}
