//! Captions that name the dependencies which send an EPaxos command to the slow path: those that its proposal lacked.

use super::narration::quote;
use crate::details::DetailsChange;
use crate::format::{join_list, message_kind};
use crate::page::Caption;
use concur_base::{Instance, LaneId};
use concur_simulator::{Observation, ObservationKind};
use std::collections::{BTreeMap, BTreeSet};

/// A caption for each answer and each commit with more dependencies than its proposal, with the index of its observation.
pub(super) fn narrate_dependencies(changes: &[DetailsChange], observations: &[Observation]) -> Vec<(usize, Caption)> {
    let entries = changes.iter().flat_map(|change| &change.details.uncommitted_entries);
    let commands: BTreeMap<Instance, &str> = entries.filter_map(|entry| Some((entry.instance, entry.value.as_deref()?))).collect();

    let mut proposed_bounds = BTreeMap::new();
    let mut mentioned = BTreeSet::new();
    let mut captions = Vec::new();
    for (index, observation) in observations.iter().enumerate() {
        let ObservationKind::Sent { from, message, .. } = &observation.kind else { continue };
        let Some((instance, bounds)) = parse_dependencies(message) else { continue };
        let kind = message_kind(message);
        if kind == "PreAccept" {
            proposed_bounds.insert(instance, bounds);
            continue;
        }

        let (Some(command), Some(proposed)) = (commands.get(&instance), proposed_bounds.get(&instance)) else { continue };
        let added_commands = added_instances(proposed, &bounds).filter_map(|added| commands.get(&added));
        let added = join_list(added_commands.map(|added| quote(added)));
        if added.is_empty() || !mentioned.insert((kind, *from, instance)) {
            continue;
        }
        let command = quote(command);
        let text = match kind {
            "PreAcceptOk" => format!("r{from} answers that {command} must also depend on {added}, which it saw first."),
            "Commit" => format!("{command} is committed with a dependency on {added}, which its proposal lacked."),
            _ => continue,
        };
        captions.push((index, Caption { at: observation.at, text }));
    }
    captions
}

/// The newest instance of each lane whose bound has risen. A command depends on the conflicting instances below each bound.
fn added_instances(proposed: &[u64], bounds: &[u64]) -> impl Iterator<Item = Instance> {
    let raised = proposed.iter().zip(bounds).zip(0..).filter(|((proposed, bound), _)| bound > proposed);
    raised.map(|((_, bound), lane)| Instance { lane: LaneId(lane), number: bound - 1 })
}

/// The instance and the bounds of a simplified message, such as `PreAcceptOk (instance 2.0, deps (0, 1, 0))`.
fn parse_dependencies(message: &str) -> Option<(Instance, Vec<u64>)> {
    let (instance, fields) = message.split_once(" (instance ")?.1.split_once(',')?;
    let (lane, number) = instance.split_once('.')?;
    let instance = Instance { lane: LaneId(lane.parse().ok()?), number: number.parse().ok()? };

    let (bounds, _) = fields.split_once(" deps (")?.1.split_once(')')?;
    Some((instance, bounds.split(", ").map(|bound| bound.parse().ok()).collect::<Option<_>>()?))
}
