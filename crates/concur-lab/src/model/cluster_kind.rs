//! Tells from a scenario's system which kind of cluster it describes: a deployed node list, fixed members, or none yet.

use concur::System;

/// Whether a scenario's system is a node list that names its nodes.
pub(crate) fn is_deployed(stated: &System) -> bool {
    stated.node_list && !stated.members.is_empty()
}

/// Whether a scenario's system comes from a file of members. Without members, the lab assumes a node list.
pub(crate) fn has_fixed_members(stated: &System) -> bool {
    !stated.node_list && !stated.members.is_empty()
}

pub(crate) fn primary_name(system: &System) -> &str {
    if system.etcd_namespace.is_empty() { "default" } else { &system.etcd_namespace }
}
