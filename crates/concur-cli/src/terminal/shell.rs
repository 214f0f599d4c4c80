//! `concur completions` and `concur man`: shell completion scripts and manual pages.

use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use crate::terminal::output;
use clap::{Args, Command};
use clap_complete::Shell;
use std::path::PathBuf;

/// Print a shell completion script
#[derive(Debug, Args)]
pub(crate) struct CompletionsArgs {
    /// Target shell
    shell: Shell,
}

impl CompletionsArgs {
    /// Prints the completion script for `root_command`.
    pub(crate) fn run(self, root_command: Command) -> CliResult {
        // The generator would offer hidden commands too.
        let visible = root_command.get_subcommands().filter(|command| !command.is_hide_set()).cloned();
        let mut root_command = Command::new("concur").version(crate::version::VERSION).propagate_version(true).subcommands(visible);
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut root_command, "concur", &mut script);
        output::write_stdout(script)
    }
}

/// Print the manual page, or write one page per command to a directory
#[derive(Debug, Args)]
pub(crate) struct ManArgs {
    /// Output directory [default: print the page for `concur`]
    #[arg(long, env = "CONCUR_OUT", value_name = "DIR")]
    out: Option<PathBuf>,
}

impl ManArgs {
    /// Renders the manual for `root_command`.
    pub(crate) fn run(self, root_command: Command) -> CliResult {
        let io_failure = |error: std::io::Error| Failure::new(ExitStatus::Failure, format!("cannot write the manual: {error}"));
        if let Some(output_dir) = self.out {
            std::fs::create_dir_all(&output_dir).map_err(io_failure)?;
            return clap_mangen::generate_to(root_command, output_dir).map_err(io_failure);
        }
        let mut page = Vec::new();
        clap_mangen::Man::new(root_command).render(&mut page).map_err(io_failure)?;
        output::write_stdout(page)
    }
}
