//! Refuses a description that changes what a namespace cannot change.

use super::path::placement_key;
use super::spec::{DesiredGroup, DesiredNamespace, Voters, is_live, kind_name};
use super::{PlanError, Subject};
use crate::NamespaceView;

pub(super) fn check_immutable_fields(subject: &Subject, present: &NamespaceView, desired: &DesiredNamespace) -> Result<(), PlanError> {
    let name = &desired.name;
    if !is_live(present) {
        return Err(PlanError::NotReady(format!("the {subject} is being erased; retry when it is gone, or omit it from the file")));
    }
    if let Some(keyspace) = &present.keyspace {
        return Err(PlanError::invalid(subject, Some("name"), format!("it is a shard of {keyspace}; describe its route instead")));
    }

    let remedy = format!("that cannot change. Keep it, or create a namespace under another name and move the data of {name} there");
    let kind = kind_name(&present.kind);
    // A listing calls the machine of a cluster without stores `custom`, whatever its name.
    if kind != kind_name(&desired.kind) && kind != "custom" {
        let key = if kind == "tree" || desired.kind == "tree" { "kind" } else { "machine" };
        let kind = if kind.is_empty() { "store" } else { kind };
        return Err(PlanError::invalid(subject, Some(key), format!("it is a {kind}, and {remedy}")));
    }
    if present.is_per_key != desired.is_per_key {
        let order = if present.is_per_key { "per-key" } else { "total" };
        return Err(PlanError::invalid(subject, Some("order"), format!("its order is {order}, and {remedy}")));
    }
    Ok(())
}

/// Only the namespace that is on every node has preferred voters, and it has no other placement.
pub(super) fn check_kind_of_voters(subject: &Subject, present: &DesiredGroup, goal: &DesiredGroup) -> Result<(), PlanError> {
    let is_preferred = |voters: &Voters| matches!(voters, Voters::Preferred(_));
    let is_on_every_node = present.voters.as_ref().is_some_and(is_preferred);
    match goal.voters.as_ref().map(is_preferred) {
        Some(true) if !is_on_every_node => {
            Err(PlanError::NotReady(format!("the {subject} is not on every node: the cluster is still starting, or is not a node list")))
        }
        Some(false) if is_on_every_node => {
            let reason = "every node holds it, so it takes no placement; name its voters with `voters` in [system]";
            Err(PlanError::invalid(subject, Some(placement_key(goal)), reason))
        }
        _ if is_on_every_node && goal.regions.is_some() && goal.regions != present.regions => {
            let reason = "every node holds it, so it takes no residency rule; keep regulated data in another namespace";
            Err(PlanError::invalid(subject, Some("regions"), reason))
        }
        _ => Ok(()),
    }
}
