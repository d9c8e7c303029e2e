//! The copies of the program: starts, pauses, kills and restarts them, and records their output.

use std::{
    io::{PipeWriter, Write as _},
    process::ExitStatus,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use rustix::process::Signal;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, BufReader},
    time::{sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    call::Actor,
    history::{Pipe, Printed},
    process::{Group, Launch, Process},
    rpc::Gate,
    run::{Run, Stop},
};
use quorate_types::lock;

/// The pause before a copy starts again.
const RESTART_DELAY: Duration = Duration::from_millis(300);

/// The time between SIGTERM and SIGKILL, and for the last output of a program that has ended.
const GRACE: Duration = Duration::from_secs(2);

/// The most output of all programs in a run. A longer line is split.
const LINES_MAX: usize = 200_000;
const LINE_BYTES_MAX: u64 = 1_000;

/// A running program.
struct Running {
    group: Group,
    input: PipeWriter,
}

/// One program of a run, through all its restarts.
#[derive(Default)]
pub(crate) struct Program {
    running: Mutex<Option<Running>>,
    /// Between it and the cluster.
    pub(crate) gate: Gate,
    has_connected: AtomicBool,
    /// Asks it to end.
    pub(crate) stopping: CancellationToken,
}

impl Program {
    pub(crate) fn set_connected(&self) {
        self.has_connected.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_running(&self) -> bool {
        lock(&self.running).is_some()
    }

    /// Writes a line to its standard input. A program that is down never gets it.
    pub(crate) fn send(&self, line: &str) {
        if let Some(running) = &mut *lock(&self.running) {
            // Exercises wait for answers, so the pipe has space.
            let _ended = running.input.write_all(format!("{line}\n").as_bytes());
        }
    }

    fn signal(&self, signal: Signal) {
        if let Some(running) = &*lock(&self.running) {
            running.group.signal(signal);
        }
    }

    /// Runs it once, until it has ended and its output is recorded.
    pub(crate) async fn execute(
        &self,
        run: &Run,
        actor: Actor,
        launch: &Launch,
    ) -> Result<ExitStatus, Stop> {
        let (process, pipes) = Process::start(launch, &run.quorate, &run.shared_dir())
            .map_err(|error| Stop::inconclusive(format!("{actor} cannot start: {error}")))?;
        *lock(&self.running) = Some(Running { group: process.group, input: pipes.input });
        let has_ended = CancellationToken::new();
        let end = async {
            let status = tokio::select! {
                status = process.wait() => status,
                never = self.terminate() => never,
            };
            *lock(&self.running) = None;
            has_ended.cancel();
            status
        };
        let output = async {
            tokio::select! {
                _ = async { tokio::join!(record(run, actor, Pipe::Output, pipes.output), record(run, actor, Pipe::Errors, pipes.errors)) } => {}
                // A process that has left the group may keep the pipes open.
                () = async { has_ended.cancelled().await; sleep(GRACE).await } => {}
            }
        };
        Ok(tokio::join!(end, output).0?)
    }

    /// Once it is asked to end, sends SIGTERM and later SIGKILL.
    async fn terminate<T>(&self) -> T {
        self.stopping.cancelled().await;
        self.signal(Signal::TERM);
        self.signal(Signal::CONT);
        sleep(GRACE).await;
        self.signal(Signal::KILL);
        std::future::pending().await
    }
}

/// Records the lines of a pipe until it ends, or until there are too many.
async fn record(run: &Run, actor: Actor, pipe: Pipe, reader: impl AsyncRead + Unpin) {
    let mut reader = BufReader::new(reader);
    loop {
        let mut bytes = Vec::new();
        if !matches!(
            (&mut reader).take(LINE_BYTES_MAX).read_until(b'\n', &mut bytes).await,
            Ok(1..)
        ) {
            return;
        }
        let line = run.line(String::from_utf8_lossy(&bytes).trim_end().to_owned());
        let mut history = run.history();
        if history.output.len() >= LINES_MAX {
            let why = format!("{actor} floods its output: the run has more than {LINES_MAX} lines");
            return run.stop(Stop::because_of(actor, why));
        }
        history.output.push(Printed { actor, pipe, line });
    }
}

/// The copies, numbered from 1.
pub(crate) struct Copies {
    run: Arc<Run>,
    programs: Vec<Arc<Program>>,
    tasks: TaskTracker,
    /// How long a copy may take to start.
    pub(crate) start_limit: Duration,
}

impl Copies {
    pub(crate) fn new(run: Arc<Run>, count: u8, start_limit: Duration) -> Self {
        let programs = (0..count).map(|_| Arc::default()).collect();
        Self { run, programs, tasks: TaskTracker::new(), start_limit }
    }

    pub(crate) fn numbers(&self) -> std::ops::RangeInclusive<u64> {
        1..=self.count()
    }

    pub(crate) fn count(&self) -> u64 {
        self.programs.len() as u64
    }

    pub(crate) fn get(&self, copy: u64) -> &Arc<Program> {
        &self.programs[copy as usize - 1]
    }

    /// Starts a copy, and starts it again whenever it ends after the first fault.
    pub(crate) fn start(&self, copy: u64, launch: Launch) {
        let run = Arc::clone(&self.run);
        let program = Arc::clone(self.get(copy));
        self.tasks.spawn(async move {
            if let Err(reason) = supervise(&run, copy, &program, &launch).await {
                run.stop(reason);
            }
        });
    }

    /// Waits until each copy has called its relay.
    pub(crate) async fn await_connections(&self) -> Result<(), Stop> {
        let has_connected = |copy| self.get(copy).has_connected.load(Ordering::Relaxed);
        self.await_each("call the cluster at QUORATE_ENDPOINTS", has_connected).await
    }

    /// Waits until each copy has started. `expected` completes the sentence about one that has not.
    pub(crate) async fn await_each(
        &self,
        expected: &str,
        has_started: impl Fn(u64) -> bool,
    ) -> Result<(), Stop> {
        let missing = || self.numbers().find(|copy| !has_started(*copy));
        self.run.until(self.start_limit, || missing().is_none()).await;
        let Some(copy) = missing() else { return Ok(()) };
        let why = format!(
            "copy {copy} did not {expected} within {:?} (--start-timeout)",
            self.start_limit
        );
        Err(Stop::because_of(Actor::Copy(copy), why))
    }

    pub(crate) fn pause(&self, copy: u64) {
        self.get(copy).signal(Signal::STOP);
        self.run.history().set_state(self.run.now(), copy, "paused");
    }

    pub(crate) fn resume(&self, copy: u64) {
        self.get(copy).signal(Signal::CONT);
        self.run.history().set_state(self.run.now(), copy, "running");
    }

    /// Sends SIGKILL. The copy starts again by itself.
    pub(crate) fn kill(&self, copy: u64) {
        self.get(copy).signal(Signal::KILL);
    }

    /// Ends all copies, and waits for them.
    pub(crate) async fn stop(&self) {
        for program in &self.programs {
            program.stopping.cancel();
        }
        self.tasks.close();
        self.tasks.wait().await;
    }
}

async fn supervise(run: &Run, copy: u64, program: &Program, launch: &Launch) -> Result<(), Stop> {
    let actor = Actor::Copy(copy);
    loop {
        run.history().set_state(run.now(), copy, "running");
        let status = program.execute(run, actor, launch).await?;
        if program.stopping.is_cancelled() {
            return Ok(());
        }
        run.history().set_state(run.now(), copy, "down");
        run.history().forget_locks(actor);
        if run.history().faults.is_empty() {
            let why = format!(
                "{actor} ended before any fault ({status}); it must run until it is stopped"
            );
            return Err(Stop::because_of(actor, why));
        }
        run.progress(&format!("{actor} has ended ({status}), and starts again"));
        if timeout(RESTART_DELAY, program.stopping.cancelled()).await.is_ok() {
            return Ok(());
        }
    }
}
