//! Namespaces that a node was added to after its first start.
//!
//! A running node cannot start a new group, so it queries the other members at startup, and stores their response before acting on it. In
//! such a group the node counts as a joined member even if it founded the cluster: it never votes unless a configuration names its disk.

use super::JoinedGroup;
use crate::error::{NodeError, io};
use bytes::Bytes;
use concur_core::Wire;
use concur_store::dir::read_checksummed;
use std::path::Path;

const FILE: &str = "namespaces";

/// Reads the stored groups from a data directory.
pub fn read(data_dir: &Path) -> Result<Vec<JoinedGroup>, NodeError> {
    let path = data_dir.join(FILE);
    let decode = |bytes| Vec::from_bytes(&Bytes::from(bytes)).map_err(|_| std::io::ErrorKind::InvalidData.into());
    read_checksummed(&path).and_then(|stored| stored.map_or(Ok(Vec::new()), decode)).map_err(io(format!(
        "cannot read {}, which records the namespaces that this node joined. Move the data directory away and let the node rejoin with an \
        empty one",
        path.display()
    )))
}

/// Stores and returns the groups in `listing` that the member `name` can join.
#[cfg(feature = "serve")]
pub(crate) fn add(data_dir: &Path, name: &str, mut listing: Vec<JoinedGroup>) -> Result<Vec<JoinedGroup>, NodeError> {
    listing.retain(|JoinedGroup { namespace, configuration, .. }| {
        let votes = configuration.member_by_name(name).map(|member| member.role.votes());
        match votes {
            Some(false) => tracing::info!(namespace, "joining a namespace that this node was added to"),
            Some(true) => tracing::warn!(
                "this node is a voter in `{namespace}` but has none of its data: run `concur member replace {name} --namespace {namespace}`, \
                then restart it"
            ),
            None => tracing::warn!("`{namespace}` lists this node's address under a name other than {name}, so the node cannot join it"),
        }
        votes == Some(false)
    });
    if !listing.is_empty() {
        let (path, all) = (data_dir.join(FILE), [read(data_dir)?, listing.clone()].concat());
        concur_store::dir::write_checksummed(&path, &all.to_bytes()).map_err(io(format!("cannot write {}", path.display())))?;
    }
    Ok(listing)
}
