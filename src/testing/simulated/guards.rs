//! Tests of lock guards under faults: the claims of two guards for the same lock must never
//! overlap.
//!
//! Each worker has its own host, which faults disconnect from the nodes, and records every
//! simulated millisecond whether it claims the lock. A test in real time could not compare them
//! exactly.

use tokio_util::sync::CancellationToken;

use super::{sweep::faults, *};
use quorate_client::{FencingToken, LockGuard, LostReason};

/// The minimum TTL, because it is lost most often.
const TTL: Duration = Duration::from_secs(1);

/// The number of workers that compete for the lock.
const WORKERS: u64 = 3;

/// How often a worker is cut off in a run, and the number of other faults before each time.
const ROUNDS: u64 = 4;
const FAULTS: u64 = 2;

/// The default number of seeds.
const SEEDS: u64 = 4;

/// The records of the workers.
#[derive(Debug, Default)]
struct Said {
    /// The workers that claim the lock, with their tokens.
    claims: BTreeMap<u64, FencingToken>,
    /// The tokens of lost or released locks.
    over: BTreeSet<FencingToken>,
    grants: u64,
    lapsed: u64,
}

#[test]
fn no_two_guards_claim_one_lock_at_a_time_whatever_the_faults() {
    let mut lapsed = 0;
    let seeds = seeds::run_each(SEEDS, |seed| {
        let (said, trace) = run(seed);
        lapsed += said.lapsed;
        trace
    });
    assert!(lapsed > 0 || seeds < SEEDS, "no guard ever lapsed: the faults are too mild");
}

#[test]
fn a_seed_gives_the_same_grants_at_the_same_times_and_the_same_state() {
    assert_eq!(run(1).1, run(1).1);
}

fn run(seed: u64) -> (Said, Vec<String>) {
    let said = Rc::new(RefCell::new(Said::default()));
    let stop = CancellationToken::new();
    let workers = |world: &World| {
        let worker = |number| -> Beside {
            let rng = Rng::new(seed).stream(&worker(number));
            let world = world.clone();
            let said = Rc::clone(&said);
            let stop = stop.clone();
            (self::worker(number), Box::pin(work(number, world, said, rng, stop)))
        };
        (0..WORKERS).map(worker).collect()
    };
    let ended = stop.clone();
    let seen = Rc::clone(&said);
    let trace = simulate_beside(Setup::new(seed, 3), workers, async move |world: World| {
        let mut rng = Rng::new(seed).stream("faults");
        for _ in 0..ROUNDS {
            faults(&world, Rng::new(rng.below(u64::MAX)), FAULTS).await;
            cut_off(&world, &mut rng).await;
        }
        assert!(world.0.gone.borrow().is_empty(), "a node has ended by itself");
        world.leader(&[]).await;
        ended.cancel();
        world.converge().await;
        assert!(seen.borrow().grants > 5, "hardly anything was done");
    });
    (said.take(), trace)
}

fn worker(number: u64) -> String {
    format!("worker-{number}")
}

/// Disconnects a worker from all nodes for a while: messages are delayed or lost.
async fn cut_off(world: &World, rng: &mut Rng) {
    let worker = worker(rng.below(WORKERS));
    let held = rng.below(2) == 0;
    world.note(format!("{worker} is cut off, held: {held}"));
    for id in world.ids() {
        if held {
            turmoil::hold(worker.as_str(), name(id));
        } else {
            turmoil::partition(worker.as_str(), name(id));
        }
    }
    pause(rng.between(TTL, 3 * TTL)).await;
    for id in world.ids() {
        if held {
            turmoil::release(worker.as_str(), name(id));
        } else {
            turmoil::repair(worker.as_str(), name(id));
        }
    }
    pause(rng.between(TTL / 2, TTL)).await;
}

/// Acquires the lock repeatedly, and holds it for a while or until it is lost.
async fn work(
    number: u64,
    world: World,
    said: Rc<RefCell<Said>>,
    mut rng: Rng,
    stop: CancellationToken,
) {
    let client = world.client().with_timeout(Duration::from_secs(2));
    while !stop.is_cancelled() {
        let asked = client.locks().lock("jobs").ttl(TTL).wait(4 * TTL).acquire();
        let guard = match asked.await {
            Ok(guard) => guard,
            Err(error) => {
                world.note(format!("{} gets no lock: {:?}", worker(number), error.code()));
                pause(TTL / 10).await;
                continue;
            }
        };
        world.note(format!("{} has token {}", worker(number), guard.fencing_token()));
        said.borrow_mut().grants += 1;
        // Usually long enough for a fault.
        let span = rng.between(TTL, 4 * TTL);
        let work = async {
            tokio::select! {
                biased;
                held = guard.while_held(pause(span)) => held,
                () = say(number, &guard, &said) => unreachable!("it never ends"),
            }
        };
        let done = work.await;
        world.note(format!("{} stops claiming: {done:?}", worker(number)));
        {
            let mut said = said.borrow_mut();
            said.claims.remove(&number);
            said.over.insert(guard.fencing_token());
            said.lapsed += u64::from(matches!(done, Err(LostReason::Lapsed { .. })));
        }
        if rng.below(2) == 0 {
            drop(guard);
        } else {
            // This fails if the lock was lost.
            let _ = guard.release().await;
        }
    }
}

/// Records continuously whether the worker claims the lock, and compares it with the others.
async fn say(number: u64, guard: &LockGuard, said: &RefCell<Said>) {
    loop {
        {
            let mut said = said.borrow_mut();
            if guard.is_held() {
                assert!(!said.over.contains(&guard.fencing_token()), "{guard:?} came back");
                said.claims.insert(number, guard.fencing_token());
            } else {
                said.claims.remove(&number);
                said.over.insert(guard.fencing_token());
            }
            assert!(said.claims.len() <= 1, "at {:?} {:?}", now(), said.claims);
        }
        pause(Duration::from_millis(1)).await;
    }
}
