//! Removes the temporary files of an archive if the command is interrupted, because they hold every tenant's data.

use concur::offline::SavedBackup;
use tokio::signal::unix::{SignalKind, signal};

/// Starts a thread that waits for SIGINT or SIGTERM, and then ends the process. The main thread may be blocked on a pipe.
pub(super) fn remove_temporary_files_on_signal() {
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else { return };
    let signals = runtime.block_on(async { (signal(SignalKind::interrupt()), signal(SignalKind::terminate())) });
    let (Ok(mut interrupt), Ok(mut terminate)) = signals else { return };
    std::thread::spawn(move || {
        let number = runtime.block_on(async {
            tokio::select! {
                _ = interrupt.recv() => libc::SIGINT,
                _ = terminate.recv() => libc::SIGTERM,
            }
        });
        for entry in std::fs::read_dir(std::env::temp_dir()).into_iter().flatten().flatten() {
            if entry.file_name().to_string_lossy().starts_with(&SavedBackup::temporary_prefix()) {
                // The main thread may add a file during the first attempt.
                let _ = std::fs::remove_dir_all(entry.path()).or_else(|_| std::fs::remove_dir_all(entry.path()));
            }
        }
        std::process::exit(128 + number);
    });
}
