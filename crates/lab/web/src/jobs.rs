//! Starts a child process for each simulation, and bounds their number, time and output.
//!
//! A plan is untrusted, and a thread could not be stopped. The child is killed when its request ends.

use std::{io, path::PathBuf, process::Stdio, time::Duration};

use axum::http::StatusCode;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    process::Command,
    time::timeout,
};

use crate::{
    answer::{Answer, Failure, JSON, Slots, holding},
    job::COMMAND,
};
use quorate_experiments::job::{Job, REFUSED};

const JOBS_MAX: usize = 4;
const TIME_LIMIT: Duration = Duration::from_secs(90);
const OUTPUT_BYTES_MAX: u64 = 64 << 20;

#[derive(Debug)]
pub(crate) struct Jobs {
    program: PathBuf,
    slots: Slots,
}

impl Jobs {
    pub(crate) fn new(program: PathBuf) -> Self {
        Self { program, slots: Slots::new(JOBS_MAX, "simulations") }
    }

    pub(crate) async fn run(&self, job: Job) -> Answer {
        let slot = self.slots.take()?;
        let output = timeout(TIME_LIMIT, self.output(&job)).await;
        let output = output.map_err(|_| too_much(&format!("took more than {TIME_LIMIT:?}")))??;
        let is_scene = matches!(job, Job::Run(_) | Job::Experiment(..));
        Ok(holding(slot, if is_scene { "application/jsonl" } else { JSON }, output))
    }

    async fn output(&self, job: &Job) -> Result<Vec<u8>, Failure> {
        let failed = |why: io::Error| Failure::internal(format!("cannot run the simulator: {why}"));
        let mut child = Command::new(&self.program)
            .arg(COMMAND)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .map_err(failed)?;
        // The child exits when this pipe closes, so it never outlives this process.
        let mut stdin = child.stdin.take().expect("it is piped");
        let line = serde_json::to_string(job).map_err(Failure::internal)? + "\n";
        stdin.write_all(line.as_bytes()).await.map_err(failed)?;
        let mut stdout = child.stdout.take().expect("it is piped").take(OUTPUT_BYTES_MAX);
        let mut output = Vec::new();
        stdout.read_to_end(&mut output).await.map_err(failed)?;
        if stdout.limit() == 0 {
            return Err(too_much(&format!("recorded more than {} MiB", OUTPUT_BYTES_MAX >> 20)));
        }
        let status = child.wait().await.map_err(failed)?;
        match status.code() {
            Some(0) => Ok(output),
            Some(code) if code == i32::from(REFUSED) => {
                Err(Failure::invalid(String::from_utf8_lossy(&output)))
            }
            _ => Err(too_much(&format!("crashed or ran out of memory ({status})"))),
        }
    }
}

fn too_much(what: &str) -> Failure {
    let why = format!("the simulation {what}; shorten the plan, or run it with `quorate sim`");
    Failure::new(StatusCode::UNPROCESSABLE_ENTITY, why)
}
