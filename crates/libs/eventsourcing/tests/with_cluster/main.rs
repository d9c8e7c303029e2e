//! The library with a cluster: the store's guarantees, views in keys, and process managers.

mod bank;
mod operations;

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use bank::{Account, AccountEvent, Command};
use quorate::{
    client::{Append, Client, Token},
    pb::auth::v1::{CreateNamespaceRequest, CreateTokenRequest, CreateUserRequest},
    testing::Cluster,
};
use quorate_eventsourcing::{
    BoxError, Checkpoint, CommandError, Filter, Keys, KeysView, Prefixed, Process, ProcessManager,
    Projection, Projector, Recorded, Repository, Scope, Selection, Steps, Timer, ViewError,
    Views as _, conformance,
};

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_has_the_guarantees_of_a_store() {
    let cluster = Cluster::start(3).await;
    conformance::check(cluster.client()).await;
}

/// The balance of each account; the second version counts the events, too.
struct Balances<const VERSION: u32>;

impl<const VERSION: u32> Projection<KeysView> for Balances<VERSION> {
    const NAME: &'static str = "balances";
    const VERSION: u32 = VERSION;

    fn events(&self) -> Selection {
        Selection::of::<Account>()
    }

    async fn apply(&self, view: &mut KeysView, event: &Recorded) -> Result<(), BoxError> {
        let id = event.id_of::<Account>().ok_or("not an account")?;
        let (mut balance, events) = view.get::<(u64, u64)>(id).await?.unwrap_or_default();
        for event in event.of::<Account>()? {
            balance = bank::after(balance, &event);
        }
        view.set(id, &(balance, if VERSION == 1 { 0 } else { events + 1 }))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_view_in_keys_has_each_event_once_and_is_replaced_by_its_next_version() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let repository = Repository::new(client.clone());
    let deposit = async |amount| {
        let id = format!("{}", amount % 3);
        repository.execute::<Account>(id, Command::Deposit(amount)).await.expect("it is possible")
    };
    for amount in 1..=30 {
        deposit(amount).await;
    }

    // Three processes run the same projection, each with what it remembers.
    let projector = || Projector::new(client.clone(), Keys::new(&client), Balances::<1>);
    let running: Vec<_> =
        (0..3).map(|_| projector()).map(|p| tokio::spawn(async move { p.run().await })).collect();
    for amount in 31..=60 {
        deposit(amount).await;
    }
    projector().catch_up().await.expect("it does not fail");
    let keys = Keys::new(&client);
    let view = async || keys.list::<(u64, u64)>("balances", "").await.expect("it can be read");
    let sums = async || view().await.into_values().collect::<Vec<_>>();
    assert_eq!(sums().await, [(630, 0), (590, 0), (610, 0)]);

    // The next version is built beside it, and used when it has caught up.
    let next = Projector::new(client.clone(), keys.clone(), Balances::<2>);
    next.catch_up().await.expect("it does not fail");
    assert_eq!(sums().await, [(630, 20), (590, 20), (610, 20)]);
    deposit(3).await;
    projector().catch_up().await.expect("the old version still works");
    assert_eq!(sums().await, [(630, 20), (590, 20), (610, 20)], "but is not read any more");
    next.catch_up().await.expect("it does not fail");
    assert_eq!(keys.get("balances", "0").await.expect("it can be read"), Some((633_u64, 21_u64)));
    running.iter().for_each(tokio::task::JoinHandle::abort);
    keys.delete("balances", 1).await.expect("it was replaced");
    assert_eq!(sums().await.len(), 3);
}

/// Answers each withdrawal with a deposit to another account, and reminds of it later.
struct Refund {
    failures: AtomicU32,
}

impl Process for Refund {
    const NAME: &'static str = "refund";

    fn events(&self) -> Selection {
        Selection::of::<Account>()
    }

    async fn on_event(&self, event: &Recorded, steps: &Steps) -> Result<(), BoxError> {
        for event in event.of::<Account>()? {
            let AccountEvent::Withdrawn(amount) = event else { continue };
            // There is too little money the first time, and enough when the event is delivered again.
            let spent = steps.execute::<Account>("other", Command::Withdraw(amount)).await;
            let reason = match spent {
                Ok(_) => return Err("the rejection was forgotten".into()),
                Err(error) => error.rejection()?,
            };
            assert_eq!(reason, "too little money");
            steps.execute::<Account>("other", Command::Deposit(amount)).await?;
            steps.remind(Duration::from_millis(10), &amount).await?;
            if self.failures.fetch_sub(1, Ordering::Relaxed) > 1 {
                return Err("planted".into());
            }
        }
        Ok(())
    }

    async fn on_timer(&self, timer: &Timer, steps: &Steps) -> Result<(), BoxError> {
        let amount: u64 = timer.about()?;
        steps.execute::<Account>("reminded", Command::Deposit(amount)).await?;
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_process_repeats_an_event_with_the_same_outcomes() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client();
    let repository = Repository::new(client.clone());
    repository.execute::<Account>("a", Command::Deposit(7)).await.expect("it is possible");
    repository.execute::<Account>("a", Command::Withdraw(7)).await.expect("there is enough");

    let process = Refund { failures: AtomicU32::new(3) };
    let manager = Arc::new(ProcessManager::new(&client, process));
    let run = {
        let manager = Arc::clone(&manager);
        tokio::spawn(async move { manager.run().await })
    };
    reaches(&client, "reminded", 7).await;
    reaches(&client, "other", 7).await;
    run.abort();
    let history = repository.history::<Account>("other").await.expect("it can be read");
    assert_eq!(history.len(), 1, "each command took effect once");
    assert_eq!(history[0].actor(), Some("refund"));

    let rejected = repository.execute::<Account>("a", Command::Withdraw(1)).await;
    assert!(matches!(rejected, Err(CommandError::Rejected(_))));
}

#[tokio::test(flavor = "multi_thread")]
async fn with_a_prefix_every_part_works_with_the_role_of_a_writer_and_without_it_ends() {
    let cluster = Cluster::builder(1).auth().start().await;
    let (auth, token) = (cluster.client().auth(), Token::generate());
    let request = CreateNamespaceRequest { name: "shop".into(), ..Default::default() };
    auth.create_namespace(request).await.expect("it is new");
    let roles = vec!["shop/writer".into()];
    let request = CreateUserRequest { name: "web".into(), roles, ..Default::default() };
    auth.create_user(request).await.expect("it is new");
    let secret = Some(token.secret());
    let request = CreateTokenRequest { user: "web".into(), secret, ..Default::default() };
    auth.create_token(request).await.expect("it is new");
    let client = cluster.client_as(Some(token));
    let refund = || Refund { failures: AtomicU32::new(1) };

    let denied = async {
        let projector = Projector::new(client.clone(), Keys::new(&client), Balances::<1>);
        (projector.run().await, ProcessManager::new(&client, refund()).run().await)
    };
    let (projector, process) = tokio::time::timeout(WAIT_TIMEOUT, denied).await.expect("both end");
    assert!(
        projector.to_string().contains("lacks the grant")
            && process.to_string().contains("lacks the grant")
    );

    let shop = Prefixed::new(&client, "shop/");
    conformance::check(shop.clone()).await;
    let repository = Repository::new(shop.clone()).snapshot_every(1);
    repository.execute_once::<Account>("1", "a", Command::Deposit(7)).await.expect("it may");
    repository.execute::<Account>("a", Command::Withdraw(7)).await.expect("there is enough");
    let query = Scope::query("a", Filter::default().tag("command:1"));
    assert_eq!(repository.load::<Account>(query).await.expect("it may").state.balance, 7);
    let keys = Keys::new(&shop);
    let projector = Projector::new(shop.clone(), keys.clone(), Balances::<1>);
    let manager = ProcessManager::new(&shop, refund());
    let reminded = async {
        let mut looks = tokio::time::interval(Duration::from_millis(20));
        while keys.get::<(u64, u64)>("balances", "reminded").await.expect("it may") != Some((7, 0))
        {
            looks.tick().await;
        }
    };
    tokio::select! {
        error = projector.run() => panic!("{error}"),
        error = manager.run() => panic!("{error}"),
        waited = tokio::time::timeout(WAIT_TIMEOUT, reminded) => waited.expect("the timer has run"),
    }
}

/// Waits until an account has this balance.
async fn reaches(client: &Client, id: &str, balance: u64) {
    let repository = Repository::new(client.clone());
    let mut looks = tokio::time::interval(Duration::from_millis(20));
    let wait = async {
        while repository.load::<Account>(id).await.expect("it can be read").state.balance != balance
        {
            looks.tick().await;
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, wait).await.expect("it has the balance in time");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_projection_builds_a_deleted_view_again_and_reaches_every_position() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let (repository, keys) = (Repository::new(client.clone()), Keys::new(&client));
    let deposit = async |amount| {
        let done = repository.execute::<Account>("a", Command::Deposit(amount)).await;
        done.expect("it is possible").position
    };
    let projector = Projector::new(client.clone(), keys.clone(), Balances::<1>);
    let run = tokio::spawn(async move { projector.run().await });
    let reaches = async |position| {
        let wait = keys.wait_for("balances", position);
        tokio::time::timeout(WAIT_TIMEOUT, wait).await.expect("in time").expect("it can be read");
        keys.get::<(u64, u64)>("balances", "a").await.expect("it can be read")
    };
    assert_eq!(reaches(deposit(5).await).await, Some((5, 0)));

    keys.delete("balances", 1).await.expect("it exists");
    assert_eq!(reaches(deposit(2).await).await, Some((7, 0)), "the first event is included");

    // No event of the projection has this position.
    let other = client.events().append(Append::to("other").event("Made", "{}")).await;
    let position = other.expect("it is possible").last_position;
    assert_eq!(reaches(position).await, Some((7, 0)));
    run.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_processes_that_change_a_view_at_the_same_time_one_is_superseded() {
    let cluster = Cluster::start(1).await;
    let keys = [Keys::new(&cluster.client()), Keys::new(&cluster.client())];
    // Before the view exists, and afterwards.
    for position in 1..=2 {
        let begin = async |keys: &Keys| {
            let (mut view, _) = keys.begin("view", 1).await.expect("it can be read");
            view.set("value", &position).expect("it is a number");
            view
        };
        let checkpoint = Checkpoint { position, ..Checkpoint::default() };
        let (first, second) = (begin(&keys[0]).await, begin(&keys[1]).await);
        keys[0].commit("view", 1, first, checkpoint.clone()).await.expect("it is the first");
        let second = keys[1].commit("view", 1, second, checkpoint).await;
        assert!(matches!(second, Err(ViewError::Superseded)), "{second:?}");
    }
}
