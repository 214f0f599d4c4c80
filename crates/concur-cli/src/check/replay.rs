//! `concur check --replay`: writes the run of one seed as an HTML page.

use crate::exit::{Exit, Failure, MessageKind, Outcome, print_message};
use concur_replay::Replay;
use concur_sim::{Options, Schedule};
use std::path::Path;

pub(super) fn write(options: &Options, seed: u64, file: &Path) -> Outcome {
    let Replay { html, steps, shown, .. } = Replay::record(&Schedule::draw(options, seed));
    std::fs::write(file, html).map_err(|error| Failure::new(Exit::Failure, format!("cannot write {}: {error}", file.display())))?;
    let part = if shown == (1..steps + 1) { "all".to_owned() } else { format!("steps {} to {} of", shown.start, shown.end - 1) };
    print_message(MessageKind::Note, &format!("wrote {} with {part} {steps} steps; open it in a browser", file.display()));
    Ok(())
}
