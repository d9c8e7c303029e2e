//! The arguments and the runtime that all measurements share.

use std::{fs, path::PathBuf};

pub(crate) struct Options {
    pub(crate) rounds: usize,
    svg: Option<PathBuf>,
    only: Option<String>,
}

impl Options {
    pub(crate) fn read() -> Self {
        let mut options = Self { rounds: 3, svg: None, only: None };
        let mut args = std::env::args().skip(1).filter(|arg| arg != "--bench");
        while let Some(arg) = args.next() {
            let mut value = || args.next().unwrap_or_else(|| panic!("{arg} takes a value"));
            match arg.as_str() {
                "--rounds" => options.rounds = value().parse().expect("a number of rounds"),
                "--svg" => options.svg = Some(value().into()),
                "--only" => options.only = Some(value()),
                _ => panic!("{arg} is not one of --rounds, --svg and --only"),
            }
        }
        assert!(options.rounds > 0, "--rounds is at least 1");
        options
    }

    pub(crate) fn wants(&self, name: &str) -> bool {
        self.only.as_deref().is_none_or(|only| only == name)
    }

    /// Writes a plot, where plots are wanted.
    pub(crate) fn plot(&self, name: &str, svg: impl FnOnce() -> String) {
        let Some(folder) = &self.svg else { return };
        fs::create_dir_all(folder).expect("the folder can be made");
        let file = folder.join(format!("tuning-{name}.svg"));
        fs::write(&file, svg()).expect("the folder takes files");
        println!("\ndrawn: {}", file.display());
    }
}

/// The number of worker threads.
pub(crate) fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// A runtime as `#[tokio::main]` makes it, for one run.
pub(crate) fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("it starts")
}
