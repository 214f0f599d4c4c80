//! Namespaces that a node was added to after its first start.
//!
//! A node cannot begin a group while it runs, so it asks the other members when it starts. It stores their answer before it acts on it. In
//! such a group it is a member that joined, even if it founded the cluster: it never votes unless a configuration names its disk.

use super::JoinedGroup;
use crate::node::error::{NodeError, io};
use bytes::Bytes;
use concur_core::Wire;
use concur_store::dir::read_checked;
use std::path::Path;

const FILE: &str = "namespaces";

/// Reads the stored groups from a data directory.
pub(crate) fn read(data_dir: &Path) -> Result<Vec<JoinedGroup>, NodeError> {
    let path = data_dir.join(FILE);
    let decode = |bytes| Vec::from_bytes(&Bytes::from(bytes)).map_err(|_| std::io::ErrorKind::InvalidData.into());
    read_checked(&path).and_then(|stored| stored.map_or(Ok(Vec::new()), decode)).map_err(io(format!(
        "{} cannot be read, and says which namespaces this node joined. Move the data directory away and let the node join again with an \
         empty one",
        path.display()
    )))
}

/// Stores those of the `listing` groups that the member `name` can join, and returns them.
#[cfg(feature = "serve")]
pub(crate) fn add(data_dir: &Path, name: &str, mut listing: Vec<JoinedGroup>) -> Result<Vec<JoinedGroup>, NodeError> {
    listing.retain(|JoinedGroup { namespace, configuration, .. }| {
        let votes = configuration.named(name).map(|member| member.role.votes());
        match votes {
            Some(false) => tracing::info!(namespace, "this node was added to a namespace, and joins it"),
            Some(true) => tracing::warn!(
                "this node votes in `{namespace}` and has none of its data: run `concur member replace {name} --namespace {namespace}`, \
                 then restart it"
            ),
            None => tracing::warn!("`{namespace}` lists this node's address under another name than {name}, so the node cannot join it"),
        }
        votes == Some(false)
    });
    if !listing.is_empty() {
        let (path, all) = (data_dir.join(FILE), [read(data_dir)?, listing.clone()].concat());
        concur_store::dir::write_checked(&path, &all.to_bytes()).map_err(io(format!("cannot write {}", path.display())))?;
    }
    Ok(listing)
}
