//! The change of a listed node's peer address.
//!
//! The disk may be a copy, so the node does not vote until a member has committed the change, which fences the former process. If the
//! members cannot commit without the node, as when all move at once, every listed node must answer instead, and the node commits later.

use super::census::POLL_INTERVAL_MAX;
use crate::config::NodeConfig;
use crate::directory::DirectoryHandle;
use crate::queries::enrolment::{MoveQuery, query_member};
use concur_directory::Boot;
use concur_store::dir::Identity;
use tokio::time::sleep;

/// Asks `members`, by name and address, to commit this node's address. Returns why the node may not start yet.
pub(super) async fn request(config: &NodeConfig, disk: &Identity, members: &[&(String, String)], is_unanimous: bool) -> Result<(), String> {
    let (mut has_consent, mut refusal) = (false, None);
    for (name, address) in members {
        match request_move(config, address, disk).await {
            Ok(true) => return Ok(()),
            Ok(false) => has_consent = true,
            Err(reason) => refusal = Some(format!("{name} has not accepted this node's new address: {reason}")),
        }
    }

    match refusal {
        Some(reason) if !has_consent => Err(reason),
        _ if is_unanimous => Ok(()),
        _ => Err("this node's address has changed, which needs a quorum of the others, or an answer from every listed node. If some \
                  are lost, start empty replacements"
            .into()),
    }
}

/// Runs until the directory has this node's listed address.
pub(crate) async fn commit_own_address(handle: DirectoryHandle) {
    if handle.0.node.config.listing.is_none() {
        return;
    }
    let identity = &handle.0.node.local_identity;
    let boot = Boot { incarnation: identity.disk.incarnation, count: identity.disk.boot_count };

    let mut logged_error = None;
    loop {
        sleep(POLL_INTERVAL_MAX / 4).await;
        let Ok((directory, members)) = handle.read_with_members().await else { continue };
        let result = match directory.prepare_move(&identity.name, &identity.peer_address, boot, &members) {
            Ok(None) => return,
            Ok(Some(command)) => handle.0.execute(command, Some(directory.fingerprint())).await,
            Err(_) if !directory.nodes.contains_key(&identity.name) => continue,
            Err(error) => Err(error.into()),
        };
        if let Some(error) = result.err().filter(|error| logged_error.as_ref() != Some(error)) {
            tracing::warn!("cannot commit this node's address yet: {error}");
            logged_error = Some(error);
        }
    }
}

async fn request_move(config: &NodeConfig, member_address: &str, disk: &Identity) -> Result<bool, String> {
    let boot = Boot { incarnation: disk.incarnation, count: disk.boot_count + 1 };
    let address = config.members[usize::from(config.me.0)].peer.clone();
    query_member(config, member_address, disk.cluster, MoveQuery { name: disk.name.clone(), address, boot }).await
}
