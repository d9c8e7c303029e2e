//! One run of a test, from its temporary directory to its report.
//!
//! A run passes only if its scenario finds nothing, a fault has hit the program, and the program has worked after that.

use std::{env, ffi::OsString, fs, path::PathBuf, sync::Arc, time::Duration};

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::{
    call::{Actor, Call, Outcome},
    check::{self, Check, Checked},
    cluster::Cluster,
    copies::Copies,
    exercises::Exercise,
    faults,
    history::History,
    plan::{Kind, Plan, PlanError, Step},
    process::Launch,
    report::{Recording, Report, ToJson},
    run::{Run, Stop},
    scenario::Scenario,
};
use quorate_runtime::{catch_panic_async, private};
use quorate_types::Rng;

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
        // The launcher of clusters is made for tests, and panics if a node does not start.
        let conducted = Box::pin(catch_panic_async(self.conduct(&run, &copies, &mut plan)));
        let ending = tokio::select! {
            biased;
            () = interrupted.cancelled() => Err(Stop::Inconclusive("the run was interrupted".to_owned(), None)),
            reason = run.stopped() => Err(reason),
            ending = conducted => ending.unwrap_or_else(|panic| Err(Stop::Inconclusive(format!("the laboratory has failed: {panic}"), None))),
        };
        let report =
            Report::new(run.history().clone(), plan, ending.err(), run.now(), self.to_json);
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
        run: &Arc<Run>,
        copies: &Arc<Copies>,
        plan: &mut Plan,
    ) -> Result<(), Stop> {
        private::create_dir(&run.dir)?;
        let scenario = self.scenario(run, copies).await?;
        for copy in copies.numbers() {
            let mut environment = scenario.environment(copy)?;
            environment.push(("QUORATE_COPY", copy.to_string()));
            copies.start(copy, Launch { command: self.command.clone(), environment });
        }
        scenario.await_start().await?;
        run.progress("the program runs");
        let faults = async {
            self.inject_all(run, &*scenario, plan).await?;
            run.progress("the program recovers");
            run.recovering.cancel();
            Ok(())
        };
        tokio::try_join!(scenario.work(), faults)?;
        // The last calls of a copy, such as the release of its lock, are no work.
        let doubt = self.doubt(&run.history(), plan);
        copies.stop().await;
        match (scenario.judge().await, doubt) {
            (_, Some(Doubt::NoWork(why))) | (Ok(()), Some(Doubt::Unproven(why))) => {
                Err(Stop::Inconclusive(why, Some(Actor::Copy(1))))
            }
            (verdict, _) => verdict,
        }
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
            Subject::Check(commands) => Ok(Box::new(Checked::start(
                Cluster::start(run, copies).await,
                commands,
                self.to_json,
            )?)),
        }
    }

    /// Carries out the faults, and adds each to `plan`.
    async fn inject_all(
        &self,
        run: &Run,
        scenario: &dyn Scenario,
        plan: &mut Plan,
    ) -> Result<(), Stop> {
        let start = run.now();
        let mut rng = Rng::new(quorate_runtime::seed());
        let mut kinds = self.subject.faults().iter().copied();
        let mut endless = kinds.clone().cycle();
        loop {
            let mut draw = |kind| {
                let earlier = plan.0.iter().filter(|step| step.fault == kind).count();
                Step::draw(kind, earlier, &mut rng)
            };
            let step = match &self.faults {
                Faults::Once => kinds.next().map(draw),
                Faults::For(duration) if run.now() >= start + *duration => None,
                Faults::For(_) => {
                    endless.find(|kind| faults::applies(*kind, &run.history())).map(&mut draw)
                }
                Faults::Plan(saved) => saved.0.get(plan.0.len()).copied(),
                Faults::None(duration) => {
                    sleep(*duration).await;
                    None
                }
            };
            let Some(step) = step else { return Ok(()) };
            plan.0.push(step);
            sleep(Duration::from_millis(step.after_ms)).await;
            scenario.inject(step).await?;
            scenario.check().await?;
        }
    }

    fn doubt(&self, history: &History, plan: &Plan) -> Option<Doubt> {
        let successes =
            history.calls.iter().filter(|call| call.actor != Actor::Workload && call.is_work());
        let successes = successes.filter(|call| call.outcome == Outcome::Ok).map(Call::time);
        let Some(last_work) = successes.chain(history.messages.last().map(|(time, _)| *time)).max()
        else {
            return Some(Doubt::NoWork(
                "the program did no work: none of its calls has succeeded".to_owned(),
            ));
        };
        if plan.0.is_empty() {
            return Some(Doubt::Unproven(
                "nothing went wrong, but the run had no faults".to_owned(),
            ));
        }
        let hits: Vec<_> = history.faults.iter().filter(|fault| fault.has_hit).collect();
        if hits.first().is_some_and(|first| last_work < first.start.time) {
            let why = "the program hangs or has no work: none of its calls has succeeded since the first fault hit it";
            return Some(Doubt::Unproven(why.to_owned()));
        }
        if hits.is_empty() {
            return Some(Doubt::Unproven(
                "no fault has hit the program: it hangs, or makes too few calls".to_owned(),
            ));
        }
        // An exercise is about its faults, so a program must not evade one.
        let begun = |kind| {
            history
                .faults
                .iter()
                .any(|fault| fault.kind == kind && (fault.has_hit || fault.copies.is_empty()))
        };
        let missed = plan.0.iter().find(|step| !begun(step.fault));
        match (&self.subject, missed) {
            (Subject::Exercise(_), Some(step)) => Some(Doubt::Unproven(format!(
                "the fault {} has not hit the program; does it follow the task?",
                step.fault
            ))),
            _ => None,
        }
    }
}

/// Why a run cannot pass.
enum Doubt {
    /// It cannot fail either.
    NoWork(String),
    Unproven(String),
}
