//! How long the disk takes for the smallest durable write. No store acknowledges anything while its disk stands still.

use std::fs::File;
use std::io::{self, Seek, Write};
use std::path::Path;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

const BLOCK: [u8; 4096] = [1; 4096];
const INTERVAL: Duration = Duration::from_millis(20);

/// Overwrites and syncs one block in `dir` at intervals, until the sender of `end` is dropped. Returns the longest that this took.
pub(crate) fn longest_sync(dir: &Path, end: &Receiver<()>) -> io::Result<Duration> {
    let mut file = File::options().write(true).create(true).truncate(false).open(dir.join("probe"))?;
    let mut write = || {
        let began = Instant::now();
        file.rewind()?;
        file.write_all(&BLOCK)?;
        file.sync_data().map(|()| began.elapsed())
    };
    // The first one allocates the block.
    write()?;
    let mut longest = Duration::ZERO;
    while end.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
        longest = longest.max(write()?);
    }
    Ok(longest)
}
