//! One run of a test, from its temporary directory to its report.

use std::{env, ffi::OsString, fs, path::PathBuf, sync::Arc, time::Duration};

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::{
    check::{self, Check, Checked},
    cluster::Cluster,
    copies::Copies,
    evidence,
    exercises::Exercise,
    faults,
    plan::{Kind, Plan, PlanError, Step},
    process::Launch,
    report::{Recording, Report, ToJson},
    run::{Run, Stop},
    scenario::Scenario,
};
use quorate_runtime::{catch_panic_async, private};
use quorate_types::Rng;

/// How long a program may take to work again after the faults. It exceeds the default TTL and ack timeout.
const RECOVERY_LIMIT: Duration = Duration::from_secs(45);
const RECOVERY_INTERVAL: Duration = Duration::from_millis(200);

/// What gives the verdict.
#[derive(Clone, Debug)]
pub enum Subject {
    /// The user's own commands.
    Check(Check),
    /// An exercise.
    Exercise(Exercise),
}

/// The faults of a run.
#[derive(Clone, Debug)]
pub enum Faults {
    /// Each fault of the subject's list, once.
    Once,
    /// Those that suit the program's calls, in turn. No fault begins after this time.
    For(Duration),
    /// The faults of an earlier run.
    Plan(Plan),
    /// None, for this time. Such a run cannot pass.
    None(Duration),
}

/// A test of a program.
#[derive(Clone, Debug)]
pub struct Test {
    /// The program `quorate`, which runs the nodes.
    pub quorate: PathBuf,
    /// The program under test, and its arguments.
    pub command: Vec<OsString>,
    /// The number of its copies; at least 1.
    pub copies: u8,
    /// How long a copy may take to start.
    pub start_limit: Duration,
    /// What gives the verdict.
    pub subject: Subject,
    /// Its faults.
    pub faults: Faults,
    /// Writes the messages in the file of the history.
    pub to_json: ToJson,
    /// Gets a line for each fault and phase.
    pub show_progress: fn(&str),
}

impl Subject {
    fn faults(&self) -> &'static [Kind] {
        match self {
            Self::Check(_) => check::FAULTS,
            Self::Exercise(exercise) => exercise.faults(),
        }
    }

    /// Checks that a plan can be run.
    ///
    /// # Errors
    /// If it has a fault of another kind of test.
    pub fn accept(&self, plan: &Plan) -> Result<(), PlanError> {
        match plan.0.iter().find(|step| !self.faults().contains(&step.fault)) {
            Some(step) => Err(PlanError::Foreign(step.fault.to_string())),
            None => Ok(()),
        }
    }
}

impl Test {
    /// Runs the test once. `interrupted` ends it as inconclusive. No process and no file of it is left afterwards.
    pub async fn run(&self, interrupted: &CancellationToken) -> (Report, Recording) {
        let dir =
            env::temp_dir().join(format!("quorate-lab-{}", quorate_runtime::random().simple()));
        let run = Arc::new(Run::new(self.quorate.clone(), dir, self.show_progress));
        let copies = Arc::new(Copies::new(Arc::clone(&run), self.copies, self.start_limit));
        let mut plan = Plan::default();
        // It outlives the report, which must not show what the end of the cluster does to the copies.
        let mut scenario = None;
        let conducted = async {
            private::create_dir(&run.dir)?;
            private::create_dir(&run.shared_dir())?;
            let scenario = scenario.insert(self.scenario(&run, &copies).await?);
            self.conduct(&run, &copies, &**scenario, &mut plan).await
        };
        // The launcher of clusters is made for tests, and panics if a node does not start.
        let panicked =
            |panic| Err(Stop::inconclusive(format!("the laboratory has failed: {panic}")));
        let ending = tokio::select! {
            biased;
            () = interrupted.cancelled() => Err(Stop::inconclusive("the run was interrupted")),
            reason = run.stopped() => Err(reason),
            ending = Box::pin(catch_panic_async(conducted)) => ending.unwrap_or_else(panicked),
        };
        let report =
            Report::new(run.history().clone(), plan, ending.err(), run.now(), self.to_json);
        drop(scenario);
        for copy in copies.numbers() {
            copies.kill(copy);
        }
        copies.stop().await;
        run.over.cancel();
        if run.dir.exists()
            && let Err(error) = fs::remove_dir_all(&run.dir)
        {
            run.progress(&format!("cannot remove {}: {error}", run.dir.display()));
        }
        report
    }

    async fn conduct(
        &self,
        run: &Run,
        copies: &Copies,
        scenario: &dyn Scenario,
        plan: &mut Plan,
    ) -> Result<(), Stop> {
        for copy in copies.numbers() {
            let mut environment = scenario.environment(copy)?;
            environment.push(("QUORATE_COPY", copy.to_string()));
            copies.start(copy, Launch { command: self.command.clone(), environment });
        }
        scenario.await_start().await?;
        run.progress("the program runs");
        let faults = async {
            self.inject_all(run, scenario, plan).await?;
            run.progress("the program recovers");
            let give_up = run.now() + RECOVERY_LIMIT;
            while !evidence::has_recovered(&run.history()) && run.now() < give_up {
                sleep(RECOVERY_INTERVAL).await;
            }
            run.recovering.cancel();
            Ok(())
        };
        tokio::try_join!(scenario.work(), faults)?;

        // This comes before the copies stop, because their last calls, such as the release of a lock, are no work.
        evidence::require_work(&run.history())?;
        // An exercise is about its faults, so a program must not evade one.
        let needs_each = matches!(self.subject, Subject::Exercise(_));
        let proof = evidence::require_faults(&run.history(), plan, needs_each);
        copies.stop().await;
        scenario.judge().await?;
        proof
    }

    async fn scenario(
        &self,
        run: &Arc<Run>,
        copies: &Arc<Copies>,
    ) -> Result<Box<dyn Scenario>, Stop> {
        let run = Arc::clone(run);
        let copies = Arc::clone(copies);
        match &self.subject {
            Subject::Exercise(exercise) => exercise.start(run, copies).await,
            Subject::Check(commands) => {
                let cluster = Cluster::start(run, copies).await;
                Ok(Box::new(Checked::start(cluster, commands, self.to_json).await?))
            }
        }
    }

    /// Carries out the faults, and adds each to `plan`.
    async fn inject_all(
        &self,
        run: &Run,
        scenario: &dyn Scenario,
        plan: &mut Plan,
    ) -> Result<(), Stop> {
        if let Faults::None(duration) = self.faults {
            sleep(duration).await;
        }
        let start = run.now();
        while let Some(step) = self.next_step(run, plan, start) {
            plan.0.push(step);
            sleep(Duration::from_millis(step.after_ms)).await;
            scenario.inject(step).await?;
            scenario.check().await?;
        }
        Ok(())
    }

    /// The step after those of `plan`, which began at `start`.
    fn next_step(&self, run: &Run, plan: &Plan, start: Duration) -> Option<Step> {
        let kinds = self.subject.faults();
        let kind = match &self.faults {
            Faults::None(_) => return None,
            Faults::Plan(saved) => return saved.0.get(plan.0.len()).copied(),
            Faults::Once => *kinds.get(plan.0.len())?,
            Faults::For(duration) if run.now() - start >= *duration => return None,
            Faults::For(_) => {
                let last = plan
                    .0
                    .last()
                    .and_then(|step| kinds.iter().position(|kind| *kind == step.fault));
                let mut following = kinds.iter().cycle().skip(last.map_or(0, |last| last + 1));
                *following.find(|kind| faults::applies(**kind, &run.history()))?
            }
        };
        let earlier = plan.0.iter().filter(|step| step.fault == kind).count();
        Some(Step::draw(kind, earlier, &mut Rng::new(quorate_runtime::seed())))
    }
}
