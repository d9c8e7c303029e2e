//! Command lines as a user types them: bash in an empty folder, with the program on its path.

use std::{env, fs, path::Path, process::Stdio};

use rustix::process::{Pid, Signal, kill_process_group};
use tempfile::{NamedTempFile, TempDir};
use tokio::{
    process::{Child, Command},
    time::timeout,
};

use crate::{LIMIT, PROGRAM};

/// A folder and a cluster for scripts.
pub(crate) struct Shell {
    pub(crate) dir: TempDir,
    endpoints: String,
}

/// A running script. Its processes are killed when it is dropped.
pub(crate) struct Job {
    child: Child,
    group: Pid,
    output: NamedTempFile,
}

impl Shell {
    /// Without endpoints, commands find the cluster that `up` has started in the folder.
    pub(crate) fn new(endpoints: &[String]) -> Self {
        Self { dir: tempfile::tempdir().expect("a folder"), endpoints: endpoints.join(",") }
    }

    /// Starts a script that ends at the first command that fails, even within a pipeline.
    pub(crate) fn start(&self, script: &str) -> Job {
        let output = NamedTempFile::new().expect("a file");
        let file = || output.as_file().try_clone().expect("a descriptor");
        let bin = Path::new(PROGRAM).parent().expect("it is in a folder").display();
        let [path, home] = ["PATH", "HOME"].map(|name| env::var(name).unwrap_or_default());
        let child = Command::new("bash")
            .args(["-e", "-o", "pipefail", "-c", script])
            .env_clear()
            .env("PATH", format!("{bin}:{path}:{home}/go/bin"))
            .env("QUORATE_TIMEOUT", "30s")
            .env("TMPDIR", self.dir.path())
            .envs((!self.endpoints.is_empty()).then_some(("QUORATE_ENDPOINTS", &self.endpoints)))
            .current_dir(&self.dir)
            .stdin(Stdio::null())
            .stdout(file())
            .stderr(file())
            .process_group(0)
            .spawn()
            .expect("bash starts");
        let group = Pid::from_raw(child.id().expect("it runs").cast_signed()).expect("an id");
        Job { child, group, output }
    }

    /// Runs a script; returns its exit code, and standard output and error together.
    pub(crate) async fn run(&self, script: &str) -> (i32, String) {
        let mut job = self.start(script);
        let ended = timeout(2 * LIMIT, job.child.wait()).await;
        let status = ended.unwrap_or_else(|_| panic!("{script}\nhas not ended: {}", job.output()));
        (status.expect("its end is seen").code().unwrap_or(-1), job.output())
    }

    /// Runs a script that must exit with this code and print this text; returns all its output.
    pub(crate) async fn expect(&self, script: &str, code: i32, text: &str) -> String {
        let (found, output) = self.run(script).await;
        assert!(found == code && output.contains(text), "{script}\nexit code {found}:\n{output}");
        output
    }

    pub(crate) async fn ok(&self, script: &str) -> String {
        self.expect(script, 0, "").await
    }
}

impl Job {
    pub(crate) fn output(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.output).expect("it exists")).into_owned()
    }

    /// Asks the script to stop until it has ended. In a background job it would ignore SIGINT.
    #[cfg(target_os = "linux")]
    pub(crate) async fn stop(&mut self) {
        crate::eventually("the end after SIGTERM", async || {
            let _all_ended = kill_process_group(self.group, Signal::TERM);
            (!self.is_running()).then_some(())
        })
        .await;
    }

    pub(crate) fn is_running(&mut self) -> bool {
        self.child.try_wait().expect("its state is known").is_none()
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        let _all_ended = kill_process_group(self.group, Signal::KILL);
    }
}
