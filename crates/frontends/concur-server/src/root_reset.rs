//! Requests to reset a lost root password, which reach a running node as files in its data directory.
//!
//! The right to write there is the only proof, so no token, certificate or copy of the disk suffices. A request holds the new hash, and
//! counts only while its sender has it locked. The side that unlinks it first decides: the node carries it out, or the sender withdraws
//! it. The node appends a line with the result, which the sender reads from its open file.

use concur_access::AccessControl;
use concur_kv_grpc::root_reset_status;
use concur_kv_service::PASSWORD_HASH_BYTES;
use concur_kv_service::auth::reproducible_hash;
use concur_node::random::random;
use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::task::spawn_blocking;
use tonic::Code;

const FILE_PREFIX: &str = "root-reset-";
/// How often a node looks for a request, and a sender for the result.
const NODE_POLL_INTERVAL: Duration = Duration::from_secs(1);
const SENDER_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a sender waits for the node to take the request, and for the result.
const PICKUP_TIMEOUT: Duration = Duration::from_secs(10);
const RESULT_TIMEOUT: Duration = Duration::from_secs(120);

/// Why [`reset_root_password`] failed.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum RootResetError {
    /// The password, the directory or the node is unsuitable.
    #[error("the password is unchanged: {0}")]
    Refused(String),
    /// No node has taken the request.
    #[error(
        "the password is unchanged: no node has taken the request; start this directory's node with this release, and repeat the command"
    )]
    NotRunning,
    /// The primary namespace or the cluster's directory has no quorum.
    #[error("the password is unchanged: {0}")]
    NoQuorum(String),
    /// The password may have changed. A repetition is safe.
    #[error("the password may have changed; repeat the command: {0}")]
    Unknown(String),
}

concur_base::debug_as_display!(RootResetError);

/// Gives the cluster's `root` a new password, through the data directory of a running voter of the primary namespace. The audit log
/// records that. This blocks until the node has responded, and returns its warning, if it has one.
///
/// # Errors
///
/// Fails unless the caller is the node's operating system user or the superuser, and the node reaches a quorum.
pub fn reset_root_password(data_dir: &Path, password: &str) -> Result<Option<String>, RootResetError> {
    let hash = reproducible_hash(password, random()).filter(|_| !password.is_empty());
    let hash = hash.ok_or_else(|| RootResetError::Refused("a password must have 1 to 72 bytes".into()))?;

    let path = data_dir.join(format!("{FILE_PREFIX}{:016x}", random()));
    let file = node_user(data_dir).and_then(|user| write_request(&path, user, &hash)).map_err(|error| {
        let _ = fs::remove_file(&path);
        RootResetError::Refused(format!("cannot use {} as a node's data directory: {error}", data_dir.display()))
    })?;

    let line = await_result(file, &path)?;
    let (code, message) = line.split_once(' ').unwrap_or_default();
    let message = message.trim_end().to_owned();
    match Code::from_bytes(code.as_bytes()) {
        Code::Ok => Ok(Some(message).filter(|warning| !warning.is_empty())),
        Code::FailedPrecondition => Err(RootResetError::Refused(message)),
        Code::Unavailable => Err(RootResetError::NoQuorum(message)),
        _ => Err(RootResetError::Unknown(message)),
    }
}

/// Carries out the requests in a data directory. It never returns.
pub(crate) async fn serve_root_resets(data_dir: PathBuf, access: &AccessControl) {
    loop {
        tokio::time::sleep(NODE_POLL_INTERVAL).await;
        let data_dir = data_dir.clone();
        let Ok(Some((mut file, hash))) = spawn_blocking(move || take_request(&data_dir)).await else { continue };

        let line = match access.reset_root_password(hash.into()).await.map_err(root_reset_status) {
            Ok(warning) => format!("{} {}\n", Code::Ok as i32, warning.unwrap_or_default()),
            Err(status) => format!("{} {}\n", status.code() as i32, status.message()),
        };
        // A sender that gets no result reports an unknown outcome.
        let _ = spawn_blocking(move || file.write_all(line.as_bytes())).await;
    }
}

/// The operating system user of the node, which writes its identity anew at every start.
fn node_user(data_dir: &Path) -> io::Result<u32> {
    Ok(fs::metadata(data_dir.join("identity"))?.uid())
}

fn write_request(path: &Path, node_user: u32, hash: &[u8]) -> io::Result<File> {
    let mut file = File::options().read(true).write(true).create_new(true).mode(0o600).open(path)?;
    file.lock()?;
    if file.metadata()?.uid() != node_user {
        fchown(&file, Some(node_user), None)?;
    }
    // The node ignores the file until it has this length.
    file.write_all(hash)?;
    Ok(file)
}

fn await_result(mut file: File, path: &Path) -> Result<String, RootResetError> {
    let (started_at, mut line) = (Instant::now(), String::new());
    while !line.ends_with('\n') {
        if started_at.elapsed() > PICKUP_TIMEOUT && fs::remove_file(path).is_ok() {
            return Err(RootResetError::NotRunning);
        }
        if started_at.elapsed() > RESULT_TIMEOUT {
            return Err(RootResetError::Unknown("the node has not responded".into()));
        }
        std::thread::sleep(SENDER_POLL_INTERVAL);
        file.read_to_string(&mut line).map_err(|error| RootResetError::Unknown(error.to_string()))?;
    }
    Ok(line)
}

/// Unlinks requests until it finds one whose sender still waits, and returns that with its hash.
fn take_request(data_dir: &Path) -> Option<(File, Vec<u8>)> {
    let entries = fs::read_dir(data_dir).ok()?.flatten();
    entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(FILE_PREFIX)).find_map(|entry| {
        let metadata = entry.metadata().ok()?;
        if !metadata.is_file() || metadata.uid() != node_user(data_dir).ok()? || metadata.len() != PASSWORD_HASH_BYTES as u64 {
            return None;
        }

        let (mut file, mut hash) = (File::options().read(true).write(true).open(entry.path()).ok()?, vec![0; PASSWORD_HASH_BYTES]);
        file.read_exact(&mut hash).ok()?;
        fs::remove_file(entry.path()).ok()?;
        matches!(file.try_lock(), Err(TryLockError::WouldBlock)).then_some((file, hash))
    })
}
