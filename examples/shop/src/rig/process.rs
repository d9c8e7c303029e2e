//! Child processes that can be killed and frozen, and waiting with a deadline.

use std::{fs::File, path::Path, process::Stdio, time::Duration};

use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines},
    process::{Child, ChildStdin, ChildStdout, Command},
    time::{Instant, timeout, timeout_at},
};

use crate::Result;

/// The limit of each wait. It is long, because a busy machine must not fail a check.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// The time between two attempts of [`eventually`].
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A process with pipes to its standard input and output. Dropping it kills the process.
pub(crate) struct Process {
    child: Child,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
}

impl Process {
    /// Starts a process whose standard error is appended to `log`.
    pub(crate) fn start(command: &mut Command, log: &Path) -> Result<Self> {
        let log = File::options().create(true).append(true).open(log)?;
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log).kill_on_drop(true);
        let mut child = command.spawn().map_err(|error| cannot_start(command, &error))?;
        let input = child.stdin.take().expect("it is piped");
        let output = BufReader::new(child.stdout.take().expect("it is piped")).lines();
        Ok(Self { child, input, output })
    }

    /// Sends SIGKILL, and waits for the end. It fails if the process had ended by itself.
    pub(crate) async fn kill(&mut self) -> Result<()> {
        self.check_running()?;
        Ok(self.child.kill().await?)
    }

    /// Fails if the process has ended.
    pub(crate) fn check_running(&mut self) -> Result<()> {
        match self.child.try_wait()? {
            Some(status) => Err(format!("a process has ended with {status}").into()),
            None => Ok(()),
        }
    }

    /// Sends SIGSTOP. The process's connections stay open.
    pub(crate) fn freeze(&self) -> Result<()> {
        self.signal(Signal::STOP)
    }

    /// Sends SIGCONT.
    pub(crate) fn thaw(&self) -> Result<()> {
        self.signal(Signal::CONT)
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        let pid = self.child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        Ok(kill_process(pid.ok_or("the process has ended")?, signal)?)
    }

    /// Writes a line to the process.
    pub(crate) async fn send(&mut self, line: &str) -> Result<()> {
        Ok(self.input.write_all(format!("{line}\n").as_bytes()).await?)
    }

    /// The next line that the process prints.
    pub(crate) async fn receive(&mut self) -> Result<String> {
        match timeout(WAIT_TIMEOUT, self.output.next_line()).await {
            Ok(line) => Ok(line?.ok_or("the process has ended without an answer")?),
            Err(_) => Err(format!("the process printed nothing for {WAIT_TIMEOUT:?}").into()),
        }
    }

    /// Fails unless the next line that the process prints is `expected`.
    pub(crate) async fn expect_line(&mut self, expected: &str) -> Result<()> {
        match self.receive().await? {
            line if line == expected => Ok(()),
            line => Err(format!("the process printed {line:?} instead of {expected:?}").into()),
        }
    }
}

/// Runs a command to its end, and returns its standard output. It fails if the command does.
pub(crate) async fn output(command: &mut Command) -> Result<String> {
    let Ok(ended) = timeout(WAIT_TIMEOUT, command.kill_on_drop(true).output()).await else {
        return Err(format!("{} did not end within {WAIT_TIMEOUT:?}", describe(command)).into());
    };
    let ended = ended.map_err(|error| cannot_start(command, &error))?;
    if !ended.status.success() {
        let message = String::from_utf8_lossy(&ended.stderr);
        return Err(format!("{} failed: {}", describe(command), message.trim()).into());
    }
    Ok(String::from_utf8(ended.stdout)?)
}

fn cannot_start(command: &Command, error: &std::io::Error) -> String {
    format!("cannot start {}: {error}; examples/shop/run builds it", describe(command))
}

/// The program and its subcommands. Later arguments may be URLs of databases.
fn describe(command: &Command) -> String {
    let command = command.as_std();
    let words = [command.get_program()].into_iter().chain(command.get_args().take(2));
    words.map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ")
}

/// Repeats `attempt` until it succeeds. After [`WAIT_TIMEOUT`], it returns the last error.
pub(crate) async fn eventually<T>(mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let mut last = String::from("no answer");
    while Instant::now() < deadline {
        match timeout_at(deadline, attempt()).await {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(error)) => last = error.to_string(),
            Err(_) => break,
        }
        pause(POLL_INTERVAL).await;
    }
    Err(format!("after {WAIT_TIMEOUT:?}: {last}").into())
}

/// Lets time pass.
pub(crate) async fn pause(duration: Duration) {
    tokio::time::sleep(duration).await;
}
