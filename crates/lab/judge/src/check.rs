//! The test of a user's own program: its workload and its verdict are commands of the user.

use std::{fs::File, io::BufWriter, sync::Arc, time::Duration};

use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::{
    call::Actor,
    cluster::Cluster,
    copies::Program,
    faults,
    plan::{Kind, Step},
    process::{Environment, Launch},
    report::{ToJson, write_history},
    run::{Stop, Violation},
    scenario::Scenario,
};

/// The faults, in the order in which they repeat. Those that find most bugs come first.
pub(crate) const FAULTS: &[Kind] = &[
    Kind::HoldWrite,
    Kind::KillConsumer,
    Kind::DropAnswers,
    Kind::PauseHolder,
    Kind::KillLeader,
    Kind::HoldAnswer,
    Kind::LateWrite,
    Kind::Cut,
    Kind::KillWriter,
    Kind::PauseLeader,
    Kind::DelayWrite,
    Kind::OrphanWrite,
    Kind::IsolateLeader,
];

/// How long the copies run without faults before the first one, and after the last.
const CALM: Duration = Duration::from_secs(3);

/// How long the copies wait for a workload that has written nothing. It may need them first.
const HEAD_START: Duration = Duration::from_secs(5);

/// The time limit of the check.
const CHECK_LIMIT: Duration = Duration::from_secs(120);

/// The commands of a user, as lines for the shell.
#[derive(Clone, Debug)]
pub struct Check {
    /// Gives the verdict: exit code 0 passes, 1 fails, and any other is inconclusive.
    pub check: String,
    /// Runs beside the copies, without faults, until the faults are over.
    pub workload: Option<String>,
}

pub(crate) struct Checked {
    cluster: Cluster,
    check: String,
    to_json: ToJson,
    workload: Arc<Program>,
    /// Ends with the workload.
    task: tokio::sync::Mutex<AbortOnDropHandle<()>>,
}

impl Checked {
    /// Starts the workload, and waits for its first write, which often creates what the copies read.
    pub(crate) async fn start(
        cluster: Cluster,
        commands: &Check,
        to_json: ToJson,
    ) -> Result<Self, Stop> {
        let workload = Arc::<Program>::default();
        let environment = cluster.relay(Actor::Workload, &workload)?;
        let launch = commands.workload.as_ref().map(|line| Launch::shell(line, environment));
        let run = Arc::clone(&cluster.run);
        let program = Arc::clone(&workload);
        let task = tokio::spawn(async move {
            let Some(launch) = launch else { return };
            match program.execute(&run, Actor::Workload, &launch).await {
                Ok(status) if status.success() || program.stopping.is_cancelled() => {}
                Ok(status) => run.stop(Stop::because_of(
                    Actor::Workload,
                    format!("the workload failed ({status})"),
                )),
                Err(reason) => run.stop(reason),
            }
        });
        let task = AbortOnDropHandle::new(task);
        let run = &cluster.run;
        let has_written = || run.history().writer(|_| true).is_some();
        run.until(HEAD_START, || task.is_finished() || has_written()).await;
        Ok(Self { cluster, check: commands.check.clone(), to_json, workload, task: task.into() })
    }

    /// The failure that the check has reported. It may name the harmful call in a line that begins with `call ID`.
    fn violation(&self) -> Violation {
        let history = self.cluster.run.history();
        let mut lines = history.output.iter().filter(|printed| printed.actor == Actor::Check);
        let harm = lines.find_map(|printed| {
            let id = printed
                .line
                .text
                .strip_prefix("call ")?
                .split(|c: char| !c.is_ascii_digit())
                .next()?;
            history.calls.get(id.parse::<usize>().ok()?)
        });
        Violation {
            text: "the check has failed".to_owned(),
            harm: harm.map(|call| call.id),
            evidence: harm
                .and_then(|call| history.write_before(call))
                .map(|call| call.id)
                .into_iter()
                .collect(),
            lines: Vec::new(),
            output_of: Some(Actor::Check),
        }
    }
}

#[tonic::async_trait]
impl Scenario for Checked {
    fn environment(&self, copy: u64) -> Result<Environment, Stop> {
        self.cluster.environment(copy)
    }

    async fn await_start(&self) -> Result<(), Stop> {
        self.cluster.copies.await_connections().await?;
        sleep(CALM).await;
        Ok(())
    }

    async fn work(&self) -> Result<(), Stop> {
        let run = &self.cluster.run;
        run.recovering.cancelled().await;
        self.workload.stopping.cancel();
        drop((&mut *self.task.lock().await).await);
        sleep(CALM).await;
        let has_consumers = faults::applies(Kind::KillConsumer, &run.history());
        if has_consumers {
            run.progress("the consumers finish their events");
            if !self.cluster.drain_groups().await? {
                run.progress("a consumer group still has events");
            }
        }
        Ok(())
    }

    async fn inject(&self, step: Step) -> Result<(), Stop> {
        self.cluster.inject(step).await
    }

    async fn judge(&self) -> Result<(), Stop> {
        let run = &self.cluster.run;
        let file = run.dir.join("history.jsonl");
        write_history(&run.history(), self.to_json, BufWriter::new(File::create(&file)?))?;
        let environment = vec![
            ("QUORATE_ENDPOINTS", self.cluster.endpoints.join(",")),
            ("QUORATE_HISTORY", file.display().to_string()),
        ];
        let launch = Launch::shell(&self.check, environment);
        run.progress("the check runs");
        let inconclusive = |why| Stop::because_of(Actor::Check, why);
        let status = timeout(CHECK_LIMIT, Program::default().execute(run, Actor::Check, &launch))
            .await
            .map_err(|_| inconclusive(format!("the check did not end within {CHECK_LIMIT:?}")))??;
        match status.code() {
            Some(0) => Ok(()),
            Some(1) => Err(self.violation().into()),
            _ => Err(inconclusive(format!(
                "the check gave no verdict ({status}); it must exit with 0 or 1"
            ))),
        }
    }
}
