//! Old and new code run side by side, with crashes, trims and a restore. At the end, each view equals a
//! fold of the events, or its projector has stopped for a reason that the schedule explains.

use std::{collections::BTreeMap, ops::DerefMut};

use quorate_eventsourcing::{
    Aggregate, BoxError, CommandError, Error, Keys, KeysView, MemoryView, Projection,
    ProjectionError, Projector, Recorded, Selection, Views,
};
use quorate_types::Rng;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use super::{Site, event, in_time};
use crate::bank::{Account, AccountEvent, Command};

/// The next version of [`Account`], with another type of event.
#[derive(Default, Serialize, Deserialize)]
struct NewAccount {
    balance: i64,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
enum NewEvent {
    Deposited(i64),
    FeeCharged(i64),
}

impl NewEvent {
    const fn change(&self) -> i64 {
        match *self {
            Self::Deposited(amount) => amount,
            Self::FeeCharged(amount) => -amount,
        }
    }
}

impl Aggregate for NewAccount {
    const NAME: &'static str = Account::NAME;
    type Command = NewEvent;
    type Event = NewEvent;
    type Rejection = String;

    fn decide(&self, event: NewEvent) -> Result<Vec<NewEvent>, String> {
        Ok(vec![event])
    }

    fn evolve(self, event: &NewEvent) -> Self {
        Self { balance: self.balance + event.change() }
    }
}

type Sums = BTreeMap<String, i64>;

/// The same projection in the old and in the new program.
struct Balances {
    is_new: bool,
}

impl Balances {
    fn selection(&self) -> Selection {
        if self.is_new { Selection::of::<NewAccount>() } else { Selection::of::<Account>() }
    }

    fn change(&self, event: &Recorded) -> Result<i64, BoxError> {
        if !self.is_new {
            let [AccountEvent::Deposited(amount)] = event.of::<Account>()?[..] else {
                return Ok(0);
            };
            return Ok(amount.try_into()?);
        }
        Ok(event.of::<NewAccount>()?[0].change())
    }
}

impl Projection<Sums> for Balances {
    const NAME: &'static str = "balances";

    fn events(&self) -> Selection {
        self.selection()
    }

    async fn apply(&self, view: &mut Sums, event: &Recorded) -> Result<(), BoxError> {
        *view.entry(event.record().stream.clone()).or_default() += self.change(event)?;
        Ok(())
    }
}

impl Projection<KeysView> for Balances {
    const NAME: &'static str = "balances";

    fn events(&self) -> Selection {
        self.selection()
    }

    async fn apply(&self, view: &mut KeysView, event: &Recorded) -> Result<(), BoxError> {
        let name = &event.record().stream;
        let sum = view.get::<i64>(name).await?.unwrap_or_default() + self.change(event)?;
        view.set(name, &sum)
    }
}

/// A view with its processes, and the reasons for which they may stop.
struct Deployment<V> {
    views: V,
    processes: JoinSet<ProjectionError>,
    may_have_gap: bool,
    may_be_obsolete: bool,
}

impl<V, T> Deployment<V>
where
    V: Views<Transaction: DerefMut<Target = T>> + Clone,
    Balances: Projection<T>,
{
    fn new(views: V) -> Self {
        Self { views, processes: JoinSet::new(), may_have_gap: false, may_be_obsolete: false }
    }

    fn projector(&self, site: &Site, is_new: bool) -> Projector<V, Balances> {
        Projector::new(site.client.clone(), self.views.clone(), Balances { is_new })
    }

    /// Starts an old or a new process, crashes all, or does nothing.
    fn step(&mut self, site: &Site, rng: &mut Rng) {
        match rng.below(6) {
            0 => self.processes.abort_all(),
            choice @ 1..=3 => {
                let projector = self.projector(site, choice > 1);
                self.processes.spawn(async move { projector.run().await });
            }
            _ => {}
        }
    }

    /// Call it before the events up to a position are trimmed.
    async fn expect_trim(&mut self, position: u64) {
        let (_, progress) = self.views.begin("balances", 1).await.expect("it can be read");
        // After a restore, the view may still have to go back.
        self.may_have_gap |= progress.position < Some(position) || self.may_be_obsolete;
    }

    /// Whether the view has caught up; otherwise it has stopped with a true reason.
    async fn finish(&mut self, site: &Site) -> bool {
        self.processes.abort_all();
        while let Some(ended) = self.processes.join_next().await {
            match ended {
                Ok(ProjectionError::UnknownType(unknown)) => assert_eq!(unknown.kind, "FeeCharged"),
                Ok(error) => self.explain(&error),
                Err(error) => assert!(error.is_cancelled(), "{error}"),
            }
        }
        in_time(self.projector(site, true).catch_up())
            .await
            .inspect_err(|error| self.explain(error))
            .is_ok()
    }

    fn explain(&self, error: &ProjectionError) {
        match error {
            ProjectionError::Gap(_) if self.may_have_gap => {}
            ProjectionError::Restored(_) if self.may_be_obsolete => {}
            error => panic!("no reason for: {error}"),
        }
    }
}

/// An acknowledged event.
#[derive(Clone)]
struct Fact {
    stream: String,
    position: u64,
    change: i64,
}

/// Executes a command in the old program, or in the new one if the old one cannot.
async fn write(site: &Site, rng: &mut Rng) -> Fact {
    let (id, amount) = (rng.below(3).to_string(), 1 + rng.below(100));
    let (stream, change) = (format!("account-{id}"), amount.cast_signed());
    if rng.below(3) == 0 {
        site.append("other", event("Clicked", 0)).await;
    }
    let event = if rng.below(4) == 0 {
        NewEvent::FeeCharged(change)
    } else {
        match site.repository.execute::<Account>(&id, Command::Deposit(amount)).await {
            Ok(done) => return Fact { stream, position: done.position, change },
            Err(CommandError::Failed(Error::UnknownType(error))) if error.kind == "FeeCharged" => {}
            // Its state cannot hold the negative balance of a snapshot.
            Err(CommandError::Failed(Error::Gap(_))) => {}
            Err(error) => panic!("{error}"),
        }
        NewEvent::Deposited(change)
    };
    let done = site.repository.execute::<NewAccount>(&id, event.clone()).await;
    Fact { stream, position: done.expect("it is possible").position, change: event.change() }
}

const STEPS: u64 = 60;

async fn run(seed: u64) {
    let (mut site, mut rng) = (Site::start().await, Rng::new(seed));
    let mut keys = Deployment::new(Keys::new(&site.client));
    let mut memory = [(); 3].map(|()| Deployment::new(MemoryView::<Sums>::default()));
    // The first view gets each event before a trim, and none that the restore loses. It must not stop.
    let [careful, others @ ..] = &mut memory;
    let (backup_at, restore_at) = (20 + rng.below(10), 30 + rng.below(15));
    let (mut facts, mut saved) = (Vec::new(), Vec::new());
    for step in 0..STEPS {
        let is_lost = step > backup_at && step <= restore_at;
        facts.push(write(&site, &mut rng).await);
        keys.step(&site, &mut rng);
        others.iter_mut().for_each(|view| view.step(&site, &mut rng));
        if !is_lost {
            careful.step(&site, &mut rng);
        }
        if step == backup_at {
            assert!(careful.finish(&site).await);
            site.backup().await;
            saved.clone_from(&facts);
        } else if step == restore_at {
            keys.may_be_obsolete = true;
            others.iter_mut().for_each(|view| view.may_be_obsolete = true);
            site.restore().await;
            facts.clone_from(&saved);
            // Other events have the lost positions.
            for _ in backup_at..restore_at {
                facts.push(write(&site, &mut rng).await);
            }
        } else if rng.below(8) == 0 {
            let last: &Fact = &facts[facts.len() - 1 - usize::from(rng.below(2) == 0 && step > 0)];
            if !is_lost {
                careful.projector(&site, true).catch_up().await.expect("it has each event");
            }
            keys.expect_trim(last.position).await;
            for view in others.iter_mut() {
                view.expect_trim(last.position).await;
            }
            let earlier =
                |fact: &&Fact| fact.stream == last.stream && fact.position <= last.position;
            let id = last.stream.trim_start_matches("account-");
            site.repository.save_snapshot::<NewAccount>(id).await.expect("it is saved");
            site.trim(&last.stream, facts.iter().filter(earlier).count() as u64 + 1).await;
        }
    }

    let mut expected = Sums::new();
    for Fact { stream, change, .. } in facts {
        *expected.entry(stream).or_default() += change;
    }
    for (stream, sum) in &expected {
        let loaded =
            site.repository.load::<NewAccount>(stream.trim_start_matches("account-")).await;
        assert_eq!(loaded.expect("it has a snapshot").state.balance, *sum, "seed {seed}");
    }
    for view in &mut memory {
        if view.finish(&site).await {
            assert_eq!(*view.views.read(), expected, "seed {seed}");
        }
    }
    if keys.finish(&site).await {
        let sums: Sums = keys.views.list("balances", "").await.expect("it can be read");
        assert_eq!(sums, expected, "seed {seed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/slow runs it"]
async fn each_view_equals_a_fold_of_the_events_or_has_stopped_with_the_reason() {
    for seed in 0..6 {
        println!("seed {seed}");
        run(seed).await;
    }
}
