//! Namespaces that a node was added to after its first start.
//!
//! A node does not discover such namespaces while it runs. It queries the other members at startup, and stores their response before acting
//! on it. In such a group the node counts as a joined member even if it is an initial member of the cluster: it never votes unless a
//! configuration names its disk.

use super::JoinedGroup;
use crate::error::NodeError;
use crate::records::files::NAMESPACES;
use std::path::Path;

/// Reads the stored groups from a data directory.
pub fn read(data_dir: &Path) -> Result<Vec<JoinedGroup>, NodeError> {
    Ok(NAMESPACES.read(data_dir)?.unwrap_or_default())
}

/// Stores and returns those of `groups` that the member `name` can join.
#[cfg(feature = "serve")]
pub(crate) fn store_joinable(data_dir: &Path, name: &str, mut groups: Vec<JoinedGroup>) -> Result<Vec<JoinedGroup>, NodeError> {
    groups.retain(|JoinedGroup { namespace, configuration, .. }| {
        let is_voter = configuration.member_by_name(name).map(|member| member.role.votes());
        match is_voter {
            Some(false) => tracing::info!(namespace, "joining a namespace that this node was added to"),
            Some(true) => tracing::warn!(
                "this node is a voter in `{namespace}` but has none of its data: run `concur member replace {name} --namespace {namespace}`, \
                then restart it"
            ),
            None => tracing::warn!("`{namespace}` lists this node's address under a name other than {name}, so the node cannot join it"),
        }
        is_voter == Some(false)
    });
    if !groups.is_empty() {
        let all_groups = [read(data_dir)?, groups.clone()].concat();
        NAMESPACES.write(data_dir, &all_groups)?;
    }
    Ok(groups)
}
