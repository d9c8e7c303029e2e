//! A program of the user, in a process group of its own.
//!
//! Signals go to the whole group. A guardian process kills the group when the laboratory dies, even of SIGKILL.

use std::{
    env,
    ffi::OsString,
    io,
    path::Path,
    process::{ExitStatus, Stdio},
};

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::{Child, ChildStderr, ChildStdout, Command};

/// The user's settings for another cluster, which a program must not inherit.
const FOREIGN_VARIABLES: [&str; 7] = [
    "QUORATE_CONFIG",
    "QUORATE_CLUSTER_ID",
    "QUORATE_TLS_CA",
    "QUORATE_TLS_CLIENT_CERT",
    "QUORATE_TLS_CLIENT_KEY",
    "QUORATE_TOKEN",
    "QUORATE_TOKEN_FILE",
];

/// Waits for the end of its input, which comes when the laboratory has ended.
const GUARDIAN: &str = r#"read _; kill -s KILL -- "-$0""#;

/// Variables and their values.
pub(crate) type Environment = Vec<(&'static str, String)>;

/// How to start a program.
#[derive(Clone, Debug)]
pub(crate) struct Launch {
    pub(crate) command: Vec<OsString>,
    pub(crate) environment: Environment,
}

impl Launch {
    /// A command line for the shell.
    pub(crate) fn shell(line: &str, environment: Environment) -> Self {
        Self { command: ["/bin/sh", "-c", line].map(OsString::from).into(), environment }
    }
}

/// A started program. Dropping it kills its group.
pub(crate) struct Process {
    child: Child,
    pub(crate) group: Group,
    _guardian: Child,
}

/// The standard streams of a program.
pub(crate) struct Pipes {
    pub(crate) input: io::PipeWriter,
    pub(crate) output: ChildStdout,
    pub(crate) errors: ChildStderr,
}

/// The processes of a program.
#[derive(Clone, Copy)]
pub(crate) struct Group(Pid);

impl Group {
    pub(crate) fn signal(self, signal: Signal) {
        // The group is empty if its processes have ended.
        let _ended = kill_process_group(self.0, signal);
    }
}

impl Process {
    /// Starts a program, which finds `quorate` in its `PATH`.
    pub(crate) fn start(
        launch: &Launch,
        quorate: &Path,
        shared_dir: &Path,
    ) -> io::Result<(Self, Pipes)> {
        let (program, arguments) = launch.command.split_first().ok_or(io::ErrorKind::NotFound)?;
        let mut command = Command::new(program);
        for variable in FOREIGN_VARIABLES {
            command.env_remove(variable);
        }
        let mut path = env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
        path.extend([":".as_ref(), quorate.parent().unwrap_or(quorate).as_os_str()]);
        let (reader, input) = io::pipe()?;
        let mut child = command
            .args(arguments)
            .env("PATH", path)
            .env("QUORATE_TEST_DIR", shared_dir)
            // Otherwise Python keeps its output until it exits, and a kill loses it.
            .env("PYTHONUNBUFFERED", "1")
            .envs(launch.environment.iter().cloned())
            .process_group(0)
            .stdin(reader)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let id = child.id().expect("a child that was just started has an id");
        let guardian = Command::new("/bin/sh")
            .args(["-c", GUARDIAN, &id.to_string()])
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()?;
        let output = child.stdout.take().expect("it is piped");
        let errors = child.stderr.take().expect("it is piped");
        let group = Group(Pid::from_raw(id.cast_signed()).expect("an id is positive"));
        Ok((Self { child, group, _guardian: guardian }, Pipes { input, output, errors }))
    }

    /// Waits for the end of its first process, and kills the others.
    pub(crate) async fn wait(mut self) -> io::Result<ExitStatus> {
        self.child.wait().await
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.group.signal(Signal::KILL);
    }
}
