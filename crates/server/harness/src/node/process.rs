//! A node as a child process: its command line, its start and its end.
//!
//! A child runs in its own process group, so that Ctrl-C at the terminal reaches only the
//! supervisor. Its standard input is a pipe, and it stops when that closes: so no process is left
//! behind, even if the supervisor is killed.

use std::{
    ffi::OsString,
    fs, io,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    process::{ExitStatus, Stdio},
};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, waitid};
use tokio::process::{Child, ChildStdin, Command};

use crate::node::certificates::NodeFiles;
use quorate_addresses::{Adapter, Addresses};
use quorate_runtime::private;
use quorate_types::Duration;

/// Variables with settings of a single node. They are removed from the child's environment,
/// because flags set these values, and the user may have set the variables for a node of another
/// cluster. So are the addresses of the adapters.
const OF_ONE_NODE: [&str; 23] = [
    "QUORATE_ID",
    "QUORATE_DATA_DIR",
    "QUORATE_LISTEN",
    "QUORATE_PEER_LISTEN",
    "QUORATE_ADMIN_LISTEN",
    "QUORATE_DNS_LISTEN",
    "QUORATE_ADVERTISE",
    "QUORATE_PEER_ADVERTISE",
    "QUORATE_ZONE",
    "QUORATE_WEIGHT",
    "QUORATE_BOOTSTRAP",
    "QUORATE_INITIAL_CLUSTER",
    "QUORATE_JOIN",
    "QUORATE_RESTORE",
    "QUORATE_TLS_CERT",
    "QUORATE_TLS_KEY",
    "QUORATE_TLS_CLIENT_CA",
    "QUORATE_PEER_TLS_CERT",
    "QUORATE_PEER_TLS_KEY",
    "QUORATE_PEER_TLS_CA",
    "QUORATE_PEER_TLS_NAME",
    "QUORATE_ADMIN_TOKEN_FILE",
    "QUORATE_TOKEN",
];

/// The name of the log file in a node's directory.
const LOG_FILE: &str = "node.log";

/// How to start a node.
#[derive(Clone, Debug)]
pub struct NodeSpec {
    /// Its node id.
    pub id: u64,
    /// Its data directory, which also contains its log file.
    pub dir: PathBuf,
    /// The addresses of its listeners.
    pub addresses: Addresses,
    /// If set, its listeners except that for peers take all interfaces, and it advertises this host.
    pub exposed_as: Option<String>,
    /// The peer addresses of all members.
    pub members: Vec<(u64, SocketAddr)>,
    /// The peer addresses through which it joins if its data directory is empty.
    pub join: Vec<String>,
    /// Whether it may create a cluster if its data directory is empty.
    pub bootstrap: bool,
    /// The backup to create the cluster from; only used together with `bootstrap`.
    pub restore: Option<PathBuf>,
    /// Its certificates, for clients and for peers; plaintext if `None`.
    pub tls: Option<NodeFiles>,
    /// More flags, from the user.
    pub flags: Vec<String>,
}

impl NodeSpec {
    /// The addresses that it binds.
    pub fn listen_addresses(&self) -> Addresses {
        match self.exposed_as {
            Some(_) => self.addresses.for_clients_at(Ipv4Addr::UNSPECIFIED.into()),
            None => self.addresses,
        }
    }

    /// The arguments after the program's name.
    fn args(&self) -> Vec<OsString> {
        let members: Vec<String> =
            self.members.iter().map(|(id, address)| format!("{id}={address}")).collect();
        let addresses = self.listen_addresses();
        let mut args: Vec<OsString> = vec![
            "node".into(),
            "--id".into(),
            self.id.to_string().into(),
            "--data-dir".into(),
            self.dir.clone().into(),
            "--listen".into(),
            addresses.client.to_string().into(),
            "--peer-listen".into(),
            addresses.peer.to_string().into(),
            "--admin-listen".into(),
            addresses.admin.to_string().into(),
        ];
        for (flag, list) in [("--initial-cluster", &members), ("--join", &self.join)] {
            if !list.is_empty() {
                args.extend([flag.into(), list.join(",").into()]);
            }
        }
        let adapters = addresses.adapters().map(|(kind, at)| (kind.info().listen_flag, at));
        for (flag, address) in adapters.chain(addresses.dns.map(|at| ("--dns-listen", at))) {
            args.extend([flag.into(), address.to_string().into()]);
        }
        if let Some(host) = &self.exposed_as {
            let advertised = format!("{host}:{}", addresses.client.port());
            args.extend(["--insecure-listen".into(), "--advertise".into(), advertised.into()]);
        }
        if self.bootstrap {
            args.push("--bootstrap".into());
            if let Some(file) = &self.restore {
                args.extend(["--restore".into(), file.clone().into()]);
            }
        }
        for (flag, file) in self.tls.iter().flat_map(NodeFiles::flags) {
            args.extend([flag.into(), file.into()]);
        }
        args.extend(self.flags.iter().map(OsString::from));
        args
    }

    /// The shell command that starts this node, for the user to copy.
    pub fn shell_command(&self, program: &str) -> String {
        let args = self.args();
        let words = args.iter().map(|arg| shell_word(&arg.to_string_lossy()));
        std::iter::once(shell_word(program)).chain(words).collect::<Vec<_>>().join(" ")
    }

    /// Starts the node; it stops when this process ends.
    pub fn spawn(&self, program: &Path) -> io::Result<NodeProcess> {
        private::create_dir_all(&self.dir)?;
        let log = private::options().create(true).append(true).open(self.log())?;
        let mut command = Command::new(program);
        for variable in OF_ONE_NODE {
            command.env_remove(variable);
        }
        for adapter in Adapter::ALL {
            let prefix = format!("QUORATE_{}", adapter.info().name.to_uppercase());
            command.env_remove(format!("{prefix}_LISTEN")).env_remove(prefix + "_ADVERTISE");
        }
        let mut child = command
            .args(self.args())
            .arg("--stop-on-stdin-close")
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(log.try_clone()?)
            .stderr(log)
            .kill_on_drop(true)
            .spawn()?;
        let stdin = child.stdin.take();
        let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        let pid = pid.expect("a child that was just started has an id");
        Ok(NodeProcess { child, stdin, pid })
    }

    /// The path of its log file.
    pub fn log(&self) -> PathBuf {
        self.dir.join(LOG_FILE)
    }

    /// The last non-empty line of its log, other than the hint that follows an error.
    pub fn last_words(&self) -> Option<String> {
        let log = fs::read_to_string(self.log()).ok()?;
        let mut lines = log.lines().rev().map(str::trim);
        lines.find(|line| !line.is_empty() && !line.starts_with("hint: ")).map(str::to_owned)
    }
}

/// A started node. Dropping it kills it.
#[derive(Debug)]
pub struct NodeProcess {
    child: Child,
    stdin: Option<ChildStdin>,
    pid: Pid,
}

impl NodeProcess {
    /// Its process id.
    pub fn id(&self) -> u32 {
        self.pid.as_raw_nonzero().get().cast_unsigned()
    }

    /// Waits until it has exited. Cancel safe.
    pub async fn wait(&mut self) -> io::Result<ExitStatus> {
        self.child.wait().await
    }

    /// Closes its standard input, which stops the node as part of a cluster shutdown.
    pub fn close(&mut self) {
        self.stdin = None;
    }

    /// Sends a signal to its process group, unless it has exited.
    pub fn signal(&mut self, signal: Signal) {
        if matches!(self.child.try_wait(), Ok(None)) {
            // The process may exit between the check and the signal; the signal then has no receiver.
            let _gone = rustix::process::kill_process_group(self.pid, signal);
        }
    }

    /// Suspends the process and waits until none of its threads runs: SIGSTOP takes effect with a
    /// delay. Returns immediately if it has exited.
    pub fn freeze(&mut self) {
        self.signal(Signal::STOP);
        let look = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG;
        let pid = self.pid;
        poll_until(|| !matches!(waitid(WaitId::Pid(pid), look), Ok(None)));
    }

    /// Kills it and waits, without a runtime, until it has exited and released all files.
    pub fn kill_and_reap(&mut self) {
        self.signal(Signal::KILL);
        poll_until(|| !matches!(self.child.try_wait(), Ok(None)));
    }
}

/// How long a process may take to react to SIGSTOP or SIGKILL.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The polling interval in the meantime.
const SIGNAL_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Polls until the process has reacted, or until the time limit.
fn poll_until(mut has_reacted: impl FnMut() -> bool) {
    let mut left = SIGNAL_TIMEOUT;
    while !has_reacted() && !left.is_zero() {
        std::thread::sleep(SIGNAL_POLL_INTERVAL);
        left = left.saturating_sub(SIGNAL_POLL_INTERVAL);
    }
}

/// Quotes a word for the shell.
pub fn shell_word(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_./:=,@%+".contains(c);
    if !word.is_empty() && word.chars().all(plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(dir: &Path) -> NodeSpec {
        let local = |port| SocketAddr::from(([127, 0, 0, 1], port));
        NodeSpec {
            id: 2,
            dir: dir.to_owned(),
            addresses: Addresses::new(local(7402), local(7412), local(7422)),
            members: vec![(1, local(7411)), (2, local(7412))],
            exposed_as: None,
            join: Vec::new(),
            bootstrap: false,
            restore: Some("backup".into()),
            tls: None,
            flags: vec!["--log-level".to_owned(), "info,quorate=debug".to_owned()],
        }
    }

    #[test]
    fn the_command_to_copy_is_the_whole_command_and_does_not_hang_on_a_terminal() {
        let command = spec(Path::new("my data/node-2")).shell_command("./quorate");
        assert_eq!(
            command,
            "./quorate node --id 2 --data-dir 'my data/node-2' --listen 127.0.0.1:7402 \
             --peer-listen 127.0.0.1:7412 --admin-listen 127.0.0.1:7422 \
             --initial-cluster 1=127.0.0.1:7411,2=127.0.0.1:7412 --log-level info,quorate=debug"
        );
    }

    #[test]
    fn a_backup_is_named_where_the_node_founds_the_cluster() {
        let spec = NodeSpec { bootstrap: true, ..spec(Path::new("d")) };
        let command = spec.shell_command("quorate");
        assert!(command.contains(" --bootstrap --restore backup "), "{command}");
    }

    #[test]
    fn words_survive_the_shell() {
        for word in ["plain", "", "two words", "it's", "$HOME", "a\"b", "*"] {
            let output = std::process::Command::new("sh")
                .args(["-c", &format!("printf %s {}", shell_word(word))])
                .output()
                .expect("a shell");
            assert_eq!(String::from_utf8_lossy(&output.stdout), word);
        }
    }

    /// Starts a script that was just written. Retries, because a forked child of another test that
    /// has not called exec yet may still have the file open for writing.
    fn started(spec: &NodeSpec, program: &Path) -> NodeProcess {
        loop {
            match spec.spawn(program) {
                Err(error) if error.kind() == io::ErrorKind::ExecutableFileBusy => {
                    std::thread::yield_now();
                }
                started => return started.expect("started"),
            }
        }
    }

    #[tokio::test]
    async fn a_child_sees_its_input_close_and_its_last_words_are_kept() {
        let dir = tempfile::tempdir().expect("a directory");
        let program = dir.path().join("fake");
        let script = "#!/bin/sh\necho started >&2\ncat >/dev/null\necho closed >&2\n\
                      echo 'hint: open it' >&2\nexit 3\n";
        fs::write(&program, script).expect("written");
        let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
        fs::set_permissions(&program, mode).expect("executable");
        let spec = spec(&dir.path().join("node"));
        let mut node = started(&spec, &program);
        let early = tokio::time::timeout(std::time::Duration::from_millis(50), node.wait()).await;
        assert!(early.is_err(), "waiting alone closes nothing");
        node.close();
        assert_eq!(node.wait().await.expect("it ended").code(), Some(3));
        assert_eq!(spec.last_words().as_deref(), Some("closed"));
        node.signal(Signal::KILL);
    }

    #[tokio::test]
    async fn a_frozen_child_does_nothing_until_it_is_continued() {
        let dir = tempfile::tempdir().expect("a directory");
        let program = dir.path().join("fake");
        let script = "#!/bin/sh\nwhile :; do echo busy >&2; done\n";
        fs::write(&program, script).expect("written");
        let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
        fs::set_permissions(&program, mode).expect("executable");
        let spec = spec(&dir.path().join("node"));
        let mut node = started(&spec, &program);
        let said = || fs::metadata(spec.log()).map_or(0, |log| log.len());
        node.freeze();
        let before = said();
        let early = tokio::time::timeout(std::time::Duration::from_millis(20), node.wait()).await;
        assert!(early.is_err(), "it has not ended");
        assert_eq!(said(), before, "it continued");
        node.signal(Signal::CONT);
        poll_until(|| said() > before);
        assert!(said() > before, "it does not continue");
        node.kill_and_reap();
        node.freeze();
    }
}
