//! A process of DuckDB, which runs statements and returns their rows.

use std::env;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};

use crate::run::{Checked, Table};
use crate::skip;

pub(crate) struct DuckDb(Child);

impl DuckDb {
    pub(crate) fn start() -> Option<Self> {
        let program = env::var("QUORATE_DUCKDB_PYTHON").unwrap_or_else(|_| "python3".to_owned());
        let python = || Command::new(&program);
        let import = || python().args(["-c", "import duckdb"]).output();
        let has_duckdb = || import().is_ok_and(|output| output.status.success());
        if !skip::installed(&program) || !skip::unless_missing("DuckDB", has_duckdb()) {
            return None;
        }
        let script = ["-c", include_str!("duck.py")];
        let child = python().args(script).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        Some(Self(child.expect("Python has just run")))
    }

    pub(crate) fn run(&mut self, sql: &str) -> Checked<Table> {
        writeln!(self.0.stdin.as_mut().expect("it is piped"), "{}", serde_json::to_string(sql)?)?;
        let mut line = String::new();
        BufReader::new(self.0.stdout.as_mut().expect("it is piped")).read_line(&mut line)?;
        Ok(serde_json::from_str::<Result<Table, String>>(&line)??)
    }
}

impl Drop for DuckDb {
    fn drop(&mut self) {
        // This closes the input, which ends the script.
        let _ = self.0.wait();
    }
}
