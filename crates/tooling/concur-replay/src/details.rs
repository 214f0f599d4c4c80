//! The replicas' uncommitted entries and election timers, which the page of a scripted run draws.

use concur_base::Instance;
use concur_simulator::{EntryView, Observation, ObservationKind, ReplicaDetails};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// A replica's details after a step, and what the step removed from its log.
#[derive(Debug)]
pub(crate) struct DetailsChange {
    pub(crate) details: ReplicaDetails,
    /// The entries that have left the log without being committed in their place.
    pub(crate) discarded_entries: Vec<EntryView>,
}

impl DetailsChange {
    /// The row `[microseconds, node, election deadline or null, uncommitted entries, discarded entries]`, for `assets/player.js`.
    pub(crate) fn encode(&self) -> Value {
        let micros = |time: Duration| time.as_micros() as u64;
        let encode_entries = |entries: &[EntryView]| -> Vec<Value> {
            entries.iter().map(|entry| json!([entry.instance.lane.0, entry.instance.number, entry.ballot, entry.value])).collect()
        };
        let ReplicaDetails { at, node, election_deadline, uncommitted_entries, .. } = &self.details;
        json!([
            micros(*at),
            node,
            election_deadline.map(micros),
            encode_entries(uncommitted_entries),
            encode_entries(&self.discarded_entries)
        ])
    }
}

/// The changes from `start` on, after the last earlier one of each replica.
pub(crate) fn list_changes(all_details: &[ReplicaDetails], observations: &[Observation], start: Duration) -> Vec<DetailsChange> {
    let (earlier_details, later_details) = all_details.split_at(all_details.partition_point(|details| details.at < start));
    let mut latest_by_node: BTreeMap<usize, &ReplicaDetails> = earlier_details.iter().map(|details| (details.node, details)).collect();
    let mut changes: Vec<DetailsChange> =
        latest_by_node.values().map(|&details| DetailsChange { details: details.clone(), discarded_entries: Vec::new() }).collect();
    changes.sort_by_key(|change| change.details.at);

    for details in later_details {
        let previous = latest_by_node.insert(details.node, details);
        let previous_entries = previous.map_or(&[][..], |previous| &previous.uncommitted_entries);
        let past = &observations[..details.observation_count];
        let discarded_entries = previous_entries.iter().filter(|entry| is_discarded(entry, details, past)).cloned().collect();
        changes.push(DetailsChange { details: details.clone(), discarded_entries });
    }
    changes
}

/// Whether the step that led to `details` has discarded an entry that the replica had before it.
fn is_discarded(entry: &EntryView, details: &ReplicaDetails, past: &[Observation]) -> bool {
    // A Paxos acceptor may accept the same value again at a higher ballot.
    let is_kept = details.uncommitted_entries.iter().any(|kept| kept.instance == entry.instance && kept.value == entry.value);
    if is_kept {
        return false;
    }

    // An entry that is missing after a restart had not reached the disk.
    let mut simultaneous_observations = past.iter().rev().take_while(|observation| observation.at == details.at);
    let has_restarted = simultaneous_observations
        .any(|observation| matches!(observation.kind, ObservationKind::Machine { node, .. } if node == details.node));
    // Any replica's commit counts, because this one may have received it in a snapshot.
    !has_restarted && !past.iter().rev().any(|observation| commits(observation, entry))
}

fn commits(observation: &Observation, entry: &EntryView) -> bool {
    let ObservationKind::Committed { instances, value, .. } = &observation.kind else { return false };
    let Instance { lane, number } = instances.first;
    let covers_entry = lane == entry.instance.lane && (number..number + instances.count).contains(&entry.instance.number);
    covers_entry && *value == entry.value
}
