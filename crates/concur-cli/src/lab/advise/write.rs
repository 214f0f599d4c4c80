//! `concur advise --write` writes the advice into a configuration file, atomically.

use super::write_failure;
use crate::data::undelete::quote;
use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use crate::terminal::text_file;
use concur::System;
use concur_backup::files::{Access, PendingFile};
use concur_client::admin::Admin;
use concur_lab::advice::Advice;
use serde::Serialize;
use std::path::Path;

/// What `--write` did.
#[derive(Debug, Serialize)]
pub(super) struct WriteOutcome {
    file: String,
    changed: bool,
    namespaces: Vec<String>,
    notes: Vec<String>,
}

/// Fails for a file that cannot take advice, before any time goes into computing it.
pub(super) fn check_file(file: &Path) -> CliResult {
    if file == Path::new("-") || file.metadata().is_ok_and(|metadata| !metadata.is_file()) {
        return Err(Failure::new(ExitStatus::UsageError, format!("--write edits a regular file, and {} is none", file.display())));
    }

    let result = System::from_toml(&text_file::read(file)?);
    result.map(drop).map_err(|error| Failure::new(ExitStatus::InvalidInput, format!("{}\n{}", file.display(), error.message())))
}

pub(super) async fn write_advice(admin: &Admin, advice: &Advice, file: &Path) -> CliResult<WriteOutcome> {
    let cluster = admin.export_system().await?;

    // The file is read last, so that an edit during the measurement is kept.
    let text = text_file::read(file)?;
    let advised = advice
        .write_into(&text, &cluster)
        .map_err(|error| Failure::new(ExitStatus::InvalidInput, format!("{} was not changed: {error}", file.display())))?;

    let changed = advised.text != text;
    if changed {
        let result = PendingFile::with_contents(file, Access::Shared, advised.text.as_bytes()).and_then(PendingFile::commit);
        result.map_err(|error| write_failure(file, &error))?;
    }
    Ok(WriteOutcome { file: file.display().to_string(), changed, namespaces: advised.namespaces, notes: advised.notes })
}

impl WriteOutcome {
    pub(super) fn text(&self) -> String {
        let Self { file, changed, namespaces, notes } = self;
        let mut text: String = notes.iter().map(|note| format!("{note}\n")).collect();
        if namespaces.is_empty() {
            return text + &format!("{file} was not changed: there is no advice to write.\n");
        }

        let names = namespaces.join(", ");
        if *changed {
            text += &format!("Wrote the advice for {names} into {file}.");
        } else {
            text += &format!("{file} already has the advice for {names}.");
        }

        let argument = quote(file.as_ref());
        text + &format!(" Review the plan, and apply it:\n  $ concur diff {argument}\n  $ concur apply {argument}\n")
    }
}
