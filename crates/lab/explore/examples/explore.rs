//! Explores configurations of the consensus core: `explore [--bug BUG] NAME...` or `explore --list`.
//!
//! It prints a row of the documentation's table for each. A failure is printed as a scenario, and
//! written to `NAME.jsonl` for the laboratory's page.

use std::{env, fs, process::ExitCode};

use quorate_explore::{BUGS, LARGE, LOST_END_UNREACHABLE, SMALL, explore, find};

const USAGE: &str = "usage: explore [--bug BUG] NAME... | --list | --help";

fn main() -> ExitCode {
    let arguments = Vec::from_iter(env::args().skip(1));
    match run(&Vec::from_iter(arguments.iter().map(String::as_str))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: &[&str]) -> Result<(), String> {
    let (bug, names) = match arguments {
        ["--help" | "-h"] => {
            println!("{USAGE}");
            return Ok(());
        }
        ["--list"] => {
            SMALL.iter().chain(LARGE).for_each(|bounds| println!("{}", bounds.name));
            println!("{} (expected to fail)", LOST_END_UNREACHABLE.name);
            return Ok(());
        }
        [] | ["--bug"] | ["--bug", _] => return Err(USAGE.to_owned()),
        ["--bug", name, names @ ..] => {
            let bugs = Vec::from_iter(BUGS.iter().map(|&(bug, _)| bug));
            let bug = bugs.iter().find(|bug| format!("{bug:?}") == *name);
            (Some(*bug.ok_or(format!("unknown bug {name:?}; use one of {bugs:?}"))?), names)
        }
        names => (None, names),
    };
    for name in names {
        let bounds = find(name).ok_or(format!("unknown configuration {name:?}; see --list"))?;
        let report = explore(bounds, bug).map_err(|failure| {
            let file = format!("{name}.jsonl");
            match fs::write(&file, failure.recording()) {
                Ok(()) => format!("{failure}\nOpen {file} in the Simulator tab of `quorate lab`."),
                Err(error) => format!("{failure}\ncannot write {file}: {error}"),
            }
        })?;
        println!("{}", bounds.row(report.states));
        if !report.missed.is_empty() {
            return Err(format!("no order in {name} reaches {:?}", report.missed));
        }
        eprintln!("{name}: no violation in {} states, and every goal was reached", report.states);
    }
    Ok(())
}
