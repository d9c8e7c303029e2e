//! Starts processes with `posix_spawn`, because `std::process` cannot set a signal mask.

use std::{
    env,
    ffi::{CString, OsStr, OsString},
    fs::File,
    io::{self, Read as _},
    os::{fd::RawFd, unix::ffi::OsStrExt as _},
    path::{Path, PathBuf},
};

use nix::{
    errno::Errno,
    spawn::{PosixSpawnAttr, PosixSpawnFileActions, PosixSpawnFlags, posix_spawnp},
    sys::signal::{SigSet, Signal},
    unistd::Pid,
};
use rustix::fs::{Access, access};

use crate::cli::Error;

/// The exit code of a command that was not found.
pub(crate) const NOT_FOUND: u8 = 127;

/// The exit code of a command that could not be run.
pub(crate) const NOT_RUN: u8 = 126;

/// How much of a script Linux reads to find its interpreter.
const SHEBANG_BYTES_MAX: u64 = 256;

/// A process to start. It inherits this process's output, environment and ignored signals.
#[derive(Debug)]
pub(super) struct Spawn<'a> {
    /// A path, or a name to look up in `PATH`.
    pub(super) program: &'a OsStr,
    /// All arguments, with the program's name.
    pub(super) arguments: &'a [OsString],
    /// Variables to add or replace.
    pub(super) environment: &'a [(String, String)],
    /// Becomes standard input.
    pub(super) input: RawFd,
    /// Becomes standard error.
    pub(super) errors: Option<RawFd>,
    pub(super) blocked: SigSet,
    /// A signal that it must not inherit as ignored.
    pub(super) restored: Option<Signal>,
    /// The process group to join; 0 creates one, and `None` keeps that of this process.
    pub(super) group: Option<Pid>,
}

impl Spawn<'_> {
    pub(super) fn start(&self) -> Result<Pid, Errno> {
        match self.attempt() {
            // As with `execvp`, a file without `#!` is a shell script.
            Err(Errno::ENOEXEC) => {
                let shell = ["sh", "-c", r#"exec "$0" "$@""#].map(OsString::from);
                let arguments = [&shell, self.arguments].concat();
                Spawn { program: "/bin/sh".as_ref(), arguments: &arguments, ..*self }.attempt()
            }
            started => started,
        }
    }

    fn attempt(&self) -> Result<Pid, Errno> {
        let mut files = PosixSpawnFileActions::init()?;
        files.add_dup2(self.input, 0)?;
        files.add_close(self.input)?;
        if let Some(errors) = self.errors {
            files.add_dup2(errors, 2)?;
        }
        let mut attributes = PosixSpawnAttr::init()?;
        let mut flags =
            PosixSpawnFlags::POSIX_SPAWN_SETSIGMASK | PosixSpawnFlags::POSIX_SPAWN_SETSIGDEF;
        attributes.set_sigmask(&self.blocked)?;
        // Rust ignores SIGPIPE in every program. With SIGCHLD ignored, exit codes are lost.
        let restored = [Signal::SIGPIPE, Signal::SIGCHLD].into_iter().chain(self.restored);
        attributes.set_sigdefault(&restored.collect::<SigSet>())?;
        if let Some(group) = self.group {
            flags |= PosixSpawnFlags::POSIX_SPAWN_SETPGROUP;
            attributes.set_pgroup(group)?;
        }
        attributes.set_flags(flags)?;
        let added = self.environment.iter().map(|(name, value)| (name.into(), value.into()));
        let variables = env::vars_os()
            .filter(|(name, _)| self.environment.iter().all(|(added, _)| name != added.as_str()))
            .chain(added)
            .map(|(name, value)| c_string(&[name, value].join(OsStr::new("="))))
            .collect::<Result<Vec<_>, _>>()?;
        let arguments: Vec<_> =
            self.arguments.iter().map(|argument| c_string(argument)).collect::<Result<_, _>>()?;
        posix_spawnp(&c_string(self.program)?, &files, &attributes, &arguments, &variables)
    }
}

/// Fails with the exit code of a shell if `program` is no executable file, or lacks its interpreter.
/// Call it before taking work that another host could do.
pub(crate) fn check_program(program: &OsStr) -> Result<(), Error> {
    let mut files = if program.as_bytes().contains(&b'/') {
        vec![PathBuf::from(program)]
    } else {
        let folders = env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
        env::split_paths(&folders).map(|folder| folder.join(program)).collect()
    };
    files.retain(|file| file.exists());
    let (mut why, mut code) = if files.is_empty() {
        ("it was not found".to_owned(), NOT_FOUND)
    } else {
        ("it is not executable".to_owned(), NOT_RUN)
    };
    files.retain(|file| file.is_file() && access(file, Access::EXEC_OK).is_ok());
    for file in &files {
        let Some(missing) = interpreter(file).filter(|path| !Path::new(path).exists()) else {
            return Ok(());
        };
        why = format!("its interpreter {missing:?} was not found");
        code = NOT_FOUND;
    }
    Err(Error::failed(format!("cannot run {}: {why}", program.display())).exiting_with(Some(code)))
}

/// The program after `#!`. As for the kernel, a carriage return is part of its name.
fn interpreter(script: &Path) -> Option<String> {
    let mut head = Vec::new();
    File::open(script).ok()?.take(SHEBANG_BYTES_MAX).read_to_end(&mut head).ok()?;
    let end = head.iter().position(|&byte| byte == b'\n')?;
    let line = str::from_utf8(&head[..end]).ok()?.strip_prefix("#!")?;
    line.split([' ', '\t']).find(|word| !word.is_empty()).map(str::to_owned)
}

fn c_string(text: &OsStr) -> Result<CString, Errno> {
    CString::new(text.as_bytes()).map_err(|_| Errno::EINVAL)
}

/// The running program; on Linux, even if its file was replaced by another version.
pub(super) fn own_program() -> io::Result<PathBuf> {
    if cfg!(target_os = "linux") { Ok("/proc/self/exe".into()) } else { env::current_exe() }
}
