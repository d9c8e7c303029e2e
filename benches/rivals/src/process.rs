//! Child processes that never outlive this one: killed and waited for on drop, and told by the
//! system to die where this process is killed itself.

use std::{
    fs,
    path::Path,
    process::{Child, Command, Stdio},
    sync::OnceLock,
    time::Duration,
};

use nix::{time::ClockId, unistd::Pid};

use crate::error::Error;

/// A child. Dropping it kills it with SIGKILL and waits until it is gone.
#[derive(Debug)]
pub(crate) struct Process {
    child: Child,
}

impl Process {
    /// Starts a program whose output goes to a file.
    pub(crate) fn start(program: &Path, args: &[String], log: &Path) -> Result<Self, Error> {
        let out = fs::File::options().create(true).append(true).open(log)?;
        let mut command = if dies_with_parent() {
            let mut command = Command::new("setpriv");
            command.args(["--pdeathsig", "KILL", "--"]).arg(program);
            command
        } else {
            Command::new(program)
        };
        for (name, _) in std::env::vars_os() {
            if name.as_encoded_bytes().starts_with(b"ETCD_") {
                command.env_remove(name);
            }
        }
        let child = command
            .args(args)
            .stdin(Stdio::null())
            .stdout(out.try_clone()?)
            .stderr(out)
            .spawn()
            .map_err(|error| format!("{}: {error}", program.display()))?;
        Ok(Self { child })
    }

    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    /// Whether it ended by itself.
    pub(crate) fn has_ended(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _gone = self.child.kill();
        let _status = self.child.wait();
    }
}

/// A line of `/proc/PID/status` in kilobytes, such as `VmRSS`.
pub(crate) fn kilobytes(pid: u32, name: &str) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    line.trim().strip_suffix("kB")?.trim().parse().ok()
}

/// The processor time of a process so far, in the kernel and outside. `/proc` counts it in steps of
/// 10 ms, which are too coarse for short turns.
pub(crate) fn processor_seconds(pid: u32) -> Result<f64, Error> {
    let used = ClockId::pid_cpu_clock_id(Pid::from_raw(pid.cast_signed())).and_then(ClockId::now);
    let used = used.map_err(|error| format!("the processor time of process {pid}: {error}"))?;
    Ok(Duration::from(used).as_secs_f64())
}

/// Whether `setpriv` is there, which replaces itself with the program.
fn dies_with_parent() -> bool {
    static THERE: OnceLock<bool> = OnceLock::new();
    *THERE.get_or_init(|| {
        let tried = Command::new("setpriv")
            .args(["--pdeathsig", "KILL", "--", "true"])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status();
        tried.is_ok_and(|status| status.success())
    })
}
