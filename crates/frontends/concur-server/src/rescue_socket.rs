//! A node without a client address opens a private Unix socket once its data directory is lost, so that a backup can save its data.

use concur_http::Listeners;
use concur_node::DirectoryHandle;
use concur_node::random::random_id;
use std::error::Error;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// Waits for the loss, and logs the address of the socket.
pub(crate) async fn bind_after_disk_loss(directory: &DirectoryHandle) -> Listeners {
    while !directory.is_disk_lost() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    loop {
        // A container with a read-only root still has shared memory.
        match bind_in(&std::env::temp_dir()).or_else(|error| bind_in(Path::new("/dev/shm")).or(Err(error))) {
            Ok(listeners) => return listeners,
            Err(error) => tracing::error!("cannot open a socket for the backup in {}: {error}; retrying", std::env::temp_dir().display()),
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

fn bind_in(parent: &Path) -> Result<Listeners, Box<dyn Error + Send + Sync>> {
    let folder = parent.join(format!("concur-rescue-{:x}", random_id()));
    DirBuilder::new().mode(0o700).create(&folder)?;

    let address = format!("unix:{}", folder.join("socket").display());
    let listeners = Listeners::bind([address.as_str()], None).inspect_err(|_| drop(std::fs::remove_dir(&folder)))?;
    tracing::error!("this node has no client address, so run the backup as its user, with `--endpoints {address}`");
    Ok(listeners)
}
