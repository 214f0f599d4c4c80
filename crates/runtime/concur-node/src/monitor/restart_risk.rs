//! Lets the program that runs a node report that it would not start again.

use concur_directory::finding::{Cause, Finding};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

static UNUSABLE_FILE: Mutex<Option<PathBuf>> = Mutex::new(None);

/// Reports that the process's configuration file has become unusable, or with `None` that it is usable again.
pub fn set_unusable_file(file: Option<&Path>) {
    *UNUSABLE_FILE.lock().unwrap_or_else(PoisonError::into_inner) = file.map(Into::into);
}

/// It omits the errors, which quote lines that may be secret.
pub(crate) fn finding() -> Option<Finding> {
    let file = UNUSABLE_FILE.lock().unwrap_or_else(PoisonError::into_inner).clone()?;
    let message = format!("it would not start again with its configuration file, {}", file.display());
    Some(Finding::new(Cause::RestartAtRisk, message).with_advice("correct the errors that the node's log lists"))
}
