//! Temporary PostgreSQL and MariaDB servers that can be killed, paused and restarted.
//!
//! A server has a temporary folder and a port on the loopback interface, and asks for no password.
//! It ends with its [`Server`] or with this process, even after `kill -9`. It needs Debian's
//! `postgresql` or `mariadb-server-core`, and `pkill`. `MYSQLD` names another server program than
//! `mariadbd`, such as MySQL's `mysqld`.

use std::{
    env,
    fs::{self, File},
    io::{self, Write as _},
    net::TcpListener,
    os::unix::{
        fs::{MetadataExt as _, chown},
        process::CommandExt as _,
    },
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use sqlx::{AssertSqlSafe, Connection as _, Executor as _, MySqlConnection, PgConnection};
use tempfile::TempDir;
use tokio::time::{Instant, interval, timeout_at};

/// The time limit of a start, including crash recovery.
const START_MAX: Duration = Duration::from_secs(60);
/// How often a start is tried. It fails while processes of the previous run are still exiting.
const ATTEMPTS_MAX: u32 = 100;
/// The user and group of PostgreSQL if this process is root, as which it does not run.
const UNPRIVILEGED: u32 = 65_534;

/// Sends `$signal` to the process `$pid` and its children, which have their own process groups in
/// PostgreSQL. The parent is stopped first, so that it starts no further child.
const SIGNAL: &str = "kill -STOP $pid && { pkill -$signal -P $pid; kill -$signal $pid; }";

/// The kind of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Postgres,
    MySql,
}

/// A database server. Dropping it kills the server and deletes its data.
#[derive(Debug)]
pub struct Server {
    kind: Kind,
    port: u16,
    command: Command,
    process: Option<Child>,
    /// Reads the server's process id, and cleans up when its input ends.
    watchdog: Child,
    folder: TempDir,
}

impl Server {
    /// Starts PostgreSQL with prepared transactions turned on.
    pub async fn postgres() -> io::Result<Self> {
        Self::postgres_with(&[]).await
    }

    /// Starts PostgreSQL with further settings, such as `max_prepared_transactions=0`.
    pub async fn postgres_with(settings: &[&str]) -> io::Result<Self> {
        let folder = tempfile::tempdir()?;
        let is_root = folder.path().metadata()?.uid() == 0;
        if is_root {
            chown(folder.path(), Some(UNPRIVILEGED), Some(UNPRIVILEGED))?;
        }
        let program = |name: &str| {
            let mut command = Command::new(postgres_program(name));
            command.current_dir(&folder).args(["-D", "data"]);
            if is_root {
                command.uid(UNPRIVILEGED).gid(UNPRIVILEGED);
            }
            command
        };
        let (mut create, mut command) = (program("initdb"), program("postgres"));
        create.args("-A trust -U postgres --no-locale -E UTF8 --no-sync".split(' '));
        let defaults = [
            "listen_addresses=127.0.0.1",
            "unix_socket_directories=",
            "max_connections=200",
            "max_prepared_transactions=200",
            // The default leaves files in shared memory after a kill.
            "dynamic_shared_memory_type=mmap",
        ];
        for setting in defaults.iter().chain(settings) {
            command.args(["-c", setting]);
        }
        Self::start(Kind::Postgres, folder, create, command).await
    }

    /// Starts MariaDB, or the program that `MYSQLD` names.
    pub async fn mysql() -> io::Result<Self> {
        Self::mysql_with(&[]).await
    }

    /// Starts it with further options, such as `--ssl-cert=FILE`.
    pub async fn mysql_with(options: &[&str]) -> io::Result<Self> {
        // Only root has this folder in its search path.
        let debian = Some("/usr/sbin/mariadbd").filter(|path| Path::new(path).exists());
        let path = env::var_os("MYSQLD").unwrap_or_else(|| debian.unwrap_or("mariadbd").into());
        let is_mariadb = run(Command::new(&path).arg("--version"))?.contains("MariaDB");
        let folder = tempfile::tempdir()?;
        let is_root = folder.path().metadata()?.uid() == 0;
        let root = folder.path().display().to_string();
        fs::create_dir(folder.path().join("data"))?;
        let program = || {
            let mut command = Command::new(&path);
            command.arg("--no-defaults").args(is_root.then_some("--user=root"));
            command.args([format!("--datadir={root}/data"), format!("--tmpdir={root}")]);
            command.args([format!("--socket={root}/socket"), "--bind-address=127.0.0.1".into()]);
            // `mariadb-server-core` alone cannot create the tables of users and statistics.
            let own = if is_mariadb {
                "--skip-grant-tables --innodb-stats-persistent=0 --innodb-log-file-size=16M"
            } else {
                "--loose-mysqlx=OFF"
            };
            command.args(own.split(' ')).arg("--max-connections=200");
            command
        };
        // This also shuts down cleanly once; a directory that never has may not survive a kill.
        let mut create = program();
        create.arg(if is_mariadb { "--bootstrap" } else { "--initialize-insecure" });
        let mut command = program();
        command.args(options);
        Self::start(Kind::MySql, folder, create, command).await
    }

    async fn start(
        kind: Kind,
        folder: TempDir,
        mut create: Command,
        mut command: Command,
    ) -> io::Result<Self> {
        // A killed PostgreSQL leaves a segment of shared memory, which its lock file names.
        let script = format!(
            "while read -r line; do pid=$line; done; signal=KILL; [ -z \"$pid\" ] || {{ {SIGNAL}; }}
            ipcrm -m $(awk 'NR == 7 {{ print $2 }}' \"$0/data/postmaster.pid\")
            rm -rf \"$0\" || {{ sleep 1; rm -rf \"$0\"; }}"
        );
        let mut watchdog = Command::new("sh");
        watchdog.args(["-c", &script]).arg(folder.path()).process_group(0);
        watchdog.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let log = File::create(folder.path().join("log"))?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).process_group(0);
        let watchdog = watchdog.spawn()?;
        let mut server = Self { kind, port: 0, command, process: None, watchdog, folder };
        tokio::task::spawn_blocking(move || run(&mut create)).await??;
        server.port = new_port()?;
        server.command.arg(format!("--port={}", server.port));
        server.restart().await?;
        Ok(server)
    }

    /// The URL of one of its databases. The port stays the same after a restart.
    pub fn url(&self, database: &str) -> String {
        match self.kind {
            Kind::Postgres => format!("postgres://postgres@127.0.0.1:{}/{database}", self.port),
            Kind::MySql => format!("mysql://root@127.0.0.1:{}/{database}", self.port),
        }
    }

    /// Creates a database, and returns its URL.
    pub async fn create_database(&self, name: &str) -> Result<String, sqlx::Error> {
        self.execute(&format!("CREATE DATABASE {name}")).await?;
        Ok(self.url(name))
    }

    /// Kills all its processes with SIGKILL, if it runs. Its data stays.
    pub fn kill(&mut self) -> io::Result<()> {
        self.signal("KILL")?;
        if let Some(mut process) = self.process.take() {
            process.wait()?;
        }
        self.report_process()
    }

    /// Stops all its processes with SIGSTOP. Its connections stay open and get no response.
    pub fn pause(&self) -> io::Result<()> {
        self.signal("STOP")
    }

    /// Continues all its processes with SIGCONT.
    pub fn resume(&self) -> io::Result<()> {
        self.signal("CONT")
    }

    /// Kills it if it runs, starts it with the same data, and waits until it answers.
    pub async fn restart(&mut self) -> io::Result<()> {
        self.kill()?;
        let deadline = Instant::now() + START_MAX;
        let mut ticks = interval(Duration::from_millis(50));
        let mut attempts = 0;
        while attempts < ATTEMPTS_MAX && Instant::now() < deadline {
            ticks.tick().await;
            let exit = self.process.as_mut().map(Child::try_wait).transpose()?;
            if !matches!(exit, Some(None)) {
                attempts += 1;
                self.process = Some(self.command.spawn()?);
                self.report_process()?;
            }
            if let Ok(Ok(())) = timeout_at(deadline, self.execute("SELECT 1")).await {
                return Ok(());
            }
        }
        let log = fs::read_to_string(self.folder.path().join("log"))?;
        let program = self.command.get_program().display();
        Err(io::Error::other(format!("{program} did not start:\n{log}")))
    }

    async fn execute(&self, statement: &str) -> Result<(), sqlx::Error> {
        if self.kind == Kind::Postgres {
            let mut connection = PgConnection::connect(&self.url("postgres")).await?;
            connection.execute(AssertSqlSafe(statement)).await?;
            connection.close().await
        } else {
            let mut connection = MySqlConnection::connect(&self.url("")).await?;
            connection.execute(AssertSqlSafe(statement)).await?;
            connection.close().await
        }
    }

    fn signal(&self, signal: &str) -> io::Result<()> {
        let Some(process) = &self.process else { return Ok(()) };
        let script = format!("pid={}; signal={signal}; {SIGNAL}", process.id());
        run(Command::new("sh").args(["-c", &script])).map(drop)
    }

    /// Sends the process id to the watchdog, or an empty line if the server is down.
    fn report_process(&mut self) -> io::Result<()> {
        let id = self.process.as_ref().map(|process| process.id().to_string()).unwrap_or_default();
        writeln!(self.watchdog.stdin.as_mut().expect("it is a pipe until the drop"), "{id}")
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _killed = self.kill();
        // Waiting closes the watchdog's input.
        let _cleaned = self.watchdog.wait();
    }
}

/// A free port that no other server of this process has. While one is down, the system may offer its port again.
fn new_port() -> io::Result<u16> {
    static TAKEN: std::sync::Mutex<Vec<u16>> = std::sync::Mutex::new(Vec::new());
    let mut taken = TAKEN.lock().expect("no thread panics with it");
    loop {
        let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
        if !taken.contains(&port) {
            taken.push(port);
            return Ok(port);
        }
    }
}

/// A program of the newest PostgreSQL. Debian has them outside of the search path.
pub fn postgres_program(name: &str) -> PathBuf {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let folders = versions.map(|version| version.path().join("bin"));
    folders.filter(|folder| folder.join("initdb").exists()).max().unwrap_or_default().join(name)
}

/// Runs a program to its end, and returns its output.
fn run(command: &mut Command) -> io::Result<String> {
    let program = command.get_program().display().to_string();
    let output = command.output().map_err(|error| {
        let hint = "install the packages postgresql and mariadb-server-core";
        io::Error::new(error.kind(), format!("cannot run {program}: {error}; {hint}"))
    })?;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        return Err(io::Error::other(format!("{program} failed: {}", errors.trim())));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
