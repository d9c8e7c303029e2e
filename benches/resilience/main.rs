//! What resilience does when it matters, drawn: a retry storm with and without a budget, a breaker,
//! and deadlines that are passed on. It runs the real code in virtual time, prints the tables of
//! README.md, and draws its plots.
//!
//! `cargo bench --bench resilience`, or `cargo bench --bench resilience -- --svg docs/figures --only
//! storm`; `--only` is one of storm, breaker, deadlines.

#![allow(missing_docs)]

mod breaker;
mod deadlines;
#[path = "../plot.rs"]
#[expect(dead_code, reason = "other benchmarks use the rest")]
mod plot;
mod storm;
mod world;

use std::{fs, path::PathBuf};

struct Options {
    svg: Option<PathBuf>,
    only: Option<String>,
}

fn options() -> Options {
    let mut options = Options { svg: None, only: None };
    let mut args = std::env::args().skip(1).filter(|arg| arg != "--bench");
    while let Some(arg) = args.next() {
        let mut value = || args.next().unwrap_or_else(|| panic!("{arg} takes a value"));
        match arg.as_str() {
            "--svg" => options.svg = Some(value().into()),
            "--only" => options.only = Some(value()),
            _ => panic!("{arg} is not one of --svg and --only"),
        }
    }
    options
}

/// An experiment: it prints its table and returns its picture.
type Experiment = (&'static str, fn() -> String);

const EXPERIMENTS: [Experiment; 3] =
    [("storm", storm::run), ("breaker", breaker::run), ("deadlines", deadlines::run)];

fn main() {
    let options = options();
    let wanted = |name: &str| options.only.as_deref().is_none_or(|only| only == name);
    for (name, experiment) in EXPERIMENTS {
        if !wanted(name) {
            continue;
        }
        let svg = experiment();
        if let Some(folder) = &options.svg {
            fs::create_dir_all(folder).expect("the folder can be made");
            let file = folder.join(format!("resilience-{name}.svg"));
            fs::write(&file, svg).expect("the folder takes files");
            println!("\ndrawn: {}", file.display());
        }
    }
}
