//! `quorate completions`: a shell's completion script.

use clap::{Args, Command};
use clap_complete::Shell;

use crate::cli::{Error, OutputFormat, output::Show};

/// Flags of `completions`.
#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  quorate completions bash > ~/.local/share/bash-completion/completions/quorate"
)]
pub struct CompletionsArgs {
    /// The shell
    shell: Shell,
}

impl CompletionsArgs {
    pub(crate) fn run(&self, mut command: Command) -> Result<(), Error> {
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut command, "quorate", &mut script);
        Show::new(OutputFormat::Table).bytes(&script)
    }
}
