//! The rule for what restores have not brought back.

use crate::health::finding::{Cause, Finding, Remedy};
use crate::placement::planner::choose_voters;
use crate::{AdminReply, NamespaceSpec, Placement, RestoreGap, RestoreGapKind, keyspace_of_shard};
use std::collections::BTreeSet;

/// One finding for each gap. The first shard with a gap stands for the others of its keyspace.
pub fn restore_findings(reply: &AdminReply) -> Vec<Finding> {
    let mut patterns = BTreeSet::new();
    let mut findings = Vec::new();
    for gap in reply.directory.restore_gaps().iter().filter(|gap| gap.erasures().is_none_or(|erasures| !erasures.is_accepted)) {
        let keyspace = keyspace_of_shard(&gap.namespace);
        let message = gap.description();
        if keyspace.is_none() || patterns.insert((keyspace, message.replace(&gap.namespace, ""))) {
            let remedy = placement_remedy(gap, reply).unwrap_or_else(|| acceptance(gap));
            let has_only_unknown_erasures = gap.erasures().is_some_and(|erasures| erasures.receipts.is_empty());
            let cause = if has_only_unknown_erasures { Cause::ErasuresUnknown } else { Cause::RestoreIncomplete };
            findings.push(Finding::new(cause, &message).in_namespace(&gap.namespace).with_remedy(remedy));
        }
    }
    findings
}

/// The command that brings back a saved placement, once the cluster has the nodes for it.
fn placement_remedy(gap: &RestoreGap, reply: &AdminReply) -> Option<Remedy> {
    let RestoreGapKind::Placement(placement @ Placement::Planned { replicas, survive }) = &gap.kind else { return None };
    let (_, namespace) = reply.directory.namespace(&gap.namespace).filter(|_| keyspace_of_shard(&gap.namespace).is_none())?;
    let spec = NamespaceSpec { placement: placement.clone(), ..namespace.spec.clone() };
    choose_voters(&reply.directory, &spec, &namespace.voters(), &reply.availability).ok()?;

    Some(Remedy::command(&["namespace", "set", &gap.namespace, "--replicas", &replicas.to_string(), "--survive", survive.name()]))
}

fn acceptance(gap: &RestoreGap) -> Remedy {
    let subject = match keyspace_of_shard(&gap.namespace) {
        Some(keyspace) => vec!["--keyspace", keyspace],
        None if gap.namespace.is_empty() => vec!["--all"],
        None => vec![gap.namespace.as_str()],
    };
    let accept = Remedy::command(&[&["restore"][..], &subject[..], &["--accept-gaps"][..]].concat());

    match &gap.kind {
        RestoreGapKind::Missing(_) => accept.only_if("you can do without it").as_alternative_to("restore it from a backup that has it"),
        RestoreGapKind::Pending(_) => {
            accept.only_if("no restore is running, and it should keep its present data").as_alternative_to("finish or repeat the restore")
        }
        RestoreGapKind::Placement(saved) => {
            accept.only_if("its present placement is enough").as_alternative_to(&format!("give it {saved} once there are enough nodes"))
        }
        RestoreGapKind::Erasures(erasures) if erasures.receipts.is_empty() => accept
            .only_if("there were none, or you have repeated them")
            .as_alternative_to("repeat them from your own records with `concur erase --from FILE --unlisted`"),
        RestoreGapKind::Erasures(_) => {
            accept.only_if("their receipts may stay open").as_alternative_to("repeat them with `concur erase --from FILE`")
        }
        RestoreGapKind::Manual => accept.only_if("you have repaired that, or accept it"),
    }
}
