//! `concur check --out`: writes the run of one seed as an HTML page.

use crate::terminal::exit::{CliResult, ExitStatus, Failure, MessageKind, print_message};
use concur_backup::files::write_report;
use concur_replay::Replay;
use concur_simulator::Options;
use std::path::Path;

pub(super) fn write_replay(options: &Options, seed: u64, file: &Path) -> CliResult {
    let Replay { html, step_count, shown_steps, .. } = Replay::of_seed(options, seed);
    write_report(file, html).map_err(|error| Failure::new(ExitStatus::Failure, format!("cannot write {}: {error}", file.display())))?;
    let step_range = if shown_steps == (1..step_count + 1) {
        "all".to_owned()
    } else {
        format!("steps {} to {} of", shown_steps.start, shown_steps.end - 1)
    };
    print_message(MessageKind::Note, &format!("wrote {} with {step_range} {step_count} steps; open it in a browser", file.display()));
    Ok(())
}
