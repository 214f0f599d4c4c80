//! The lock with which a rollout keeps others off its machines. Two rollouts could each stop a node just after checking the quorums.
//!
//! A process on each machine holds the lock for as long as its ssh session brings heartbeats. So the lock needs no running cluster, ends at
//! once with a rollout that is killed, and ends after a minute with a workstation that has vanished.
//!
//! A heartbeat is a line with the workstation's time, and the holder echoes it. The last echo therefore tells the rollout how long the lock
//! is certain to last, even through an ssh program that never notices a dead connection.
//!
//! The holder writes a random id into the file, and both it and every refused process print that id. A rollout can therefore tell that it
//! has reached one machine under two names.

use crate::Error;
use std::fs::{File, TryLockError};
use std::hash::{BuildHasher, RandomState};
use std::io::{Read, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::mpsc;
use std::time::{Duration, Instant, SystemTime};

/// The file that a rollout locks on each machine. Only root can create or open it.
pub const MACHINE_LOCK_FILE: &str = "/run/concur-rollout.lock";

/// The line that the holder prints once it has the lock.
pub(super) const ACQUIRED_LINE: &str = "the rollout lock is held";
const HOLDER_PREFIX: &str = "rollout lock holder: ";
const HOLDER_ID_BYTES: usize = 16;
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// A rollout relies on a heartbeat for this long, which leaves a step time to reach its machine.
const ECHO_AGE_MAX: Duration = Duration::from_secs(30);
/// The holder for a rollout that has just ended may need a moment to notice that.
const RELEASE_WAIT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The machine's side of a rollout's lock. It locks `path`, says so on `output`, and echoes `heartbeats` until they end or fall silent.
///
/// # Errors
///
/// Fails if another rollout holds the lock, or the file cannot be opened.
pub fn hold_machine_lock(path: &Path, heartbeats: impl Read + Send + 'static, output: impl Write) -> Result<(), Error> {
    hold_until_silent(path, heartbeats, output, SILENCE_MAX)
}

pub(super) fn hold_until_silent(
    path: &Path,
    mut heartbeats: impl Read + Send + 'static,
    mut output: impl Write,
    silence_max: Duration,
) -> Result<(), Error> {
    let file = File::options().create(true).truncate(false).read(true).write(true).mode(0o600).open(path);
    let file = file.map_err(|error| Error::io("open", path, error))?;
    let deadline = Instant::now() + RELEASE_WAIT;
    loop {
        match file.try_lock() {
            Ok(()) => break,
            Err(TryLockError::WouldBlock) if Instant::now() < deadline => std::thread::sleep(POLL_INTERVAL),
            Err(TryLockError::WouldBlock) => {
                let mut holder_id = [0; HOLDER_ID_BYTES];
                if file.read_exact_at(&mut holder_id, 0).is_ok() {
                    let _ = writeln!(output, "{HOLDER_PREFIX}{}", String::from_utf8_lossy(&holder_id));
                }
                return Err(Error::failed(
                    "another rollout is running. Repeat this command once that has ended; if its workstation is lost, wait for a minute",
                ));
            }
            Err(TryLockError::Error(error)) => return Err(Error::io("lock", path, error)),
        }
    }

    // The id only improves a message, so a full file system must not prevent the lock.
    let holder_id = format!("{:0HOLDER_ID_BYTES$x}", RandomState::new().hash_one(path));
    let _ = file.write_all_at(holder_id.as_bytes(), 0);

    let (sender, receiver) = mpsc::sync_channel(1);
    let reader = std::thread::Builder::new().spawn(move || {
        let mut byte = [0];
        while heartbeats.read_exact(&mut byte).is_ok() && sender.send(byte).is_ok() {}
    });
    reader
        .and_then(|_| writeln!(output, "{HOLDER_PREFIX}{holder_id}\n{ACQUIRED_LINE}"))
        .and_then(|()| output.flush())
        .map_err(|error| Error::io("hold", path, error))?;

    while let Ok(byte) = receiver.recv_timeout(silence_max) {
        if output.write_all(&byte).and_then(|()| output.flush()).is_err() {
            break;
        }
    }
    Ok(())
}

/// The id of the lock's holder, in the output of a process that has taken the lock or was refused.
pub(super) fn find_holder_id(output: &str) -> Option<&str> {
    output.rsplit_once(HOLDER_PREFIX)?.1.get(..HOLDER_ID_BYTES)
}

/// That output without the id, which means nothing to a person.
pub(super) fn without_holder_id(output: &str) -> String {
    output.replace(&format!("{HOLDER_PREFIX}{}", find_holder_id(output).unwrap_or_default()), "")
}

/// The heartbeat for this moment. It has the wall clock's time, because only that advances while the workstation is suspended.
pub(super) fn format_heartbeat(now: SystemTime) -> String {
    format!("{}\n", now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs())
}

/// Whether the holder's `output` shows that it still has the lock that it took at `acquired_at`.
pub(super) fn is_confirmed(output: &str, acquired_at: SystemTime, now: SystemTime) -> bool {
    // The last line may be incomplete, and is then a smaller number.
    let echoes = output.rsplit(ACQUIRED_LINE).next().unwrap_or_default().lines();
    let seconds = echoes.filter_map(|line| line.trim().parse().ok());
    let times = seconds.filter_map(|seconds| SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(seconds)));
    times.chain([acquired_at]).any(|time| now.duration_since(time).is_ok_and(|age| age <= ECHO_AGE_MAX))
}
