//! Turns observations into captions. Repetitions and the periodic messages of an idle cluster are left out.

use super::labels::Labels;
use crate::details::DetailsChange;
use crate::explanations::{background_kinds, ballot_name, explanation};
use crate::format::{format_millis, format_replicas, join_list, message_kind};
use crate::page::Caption;
use concur_base::{Ordering, Strategy};
use concur_simulator::{EntryView, MachineStatus, Observation, ObservationKind, ReplicaDetails};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Message kinds that are sent within this time before a lesson count as periodic.
const IDLE_SAMPLE: Duration = Duration::from_secs(3);
const STEP_DOWN_REASON: &str = "A leader that is no longer sure of its quorum steps down, because the others may have replaced it.";

/// How much a narration says.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Detail {
    /// For a lesson, which is read from its start: each reason is given once.
    #[default]
    Brief,
    /// For a reader who tries one thing after another: reasons return after each new request or fault, and every replica's application
    /// of a write is a step.
    Full,
}

/// Captions for the observations from `start` on, each with the index of its observation.
pub(super) fn narrate(strategy: &'static str, observations: &[Observation], start: Duration, detail: Detail) -> Vec<(usize, Caption)> {
    let mut omitted_kinds = periodic_kinds(observations, start);
    // A hidden message keeps its caption if it has a reason, which explains an effect that the reader sees.
    omitted_kinds.extend(background_kinds(strategy).into_iter().filter(|kind| explanation(strategy, &format!("send {kind}")).is_none()));
    let mut narrator = Narrator { strategy, detail, omitted_kinds, ..Narrator::default() };
    let mut captions = Vec::new();
    for (index, observation) in observations.iter().enumerate() {
        if observation.at >= start {
            if detail == Detail::Full && narrator.is_action(observation) {
                narrator.given_reasons.clear();
                narrator.mentioned_events.clear();
            }
            let text = narrator.describe(observation, &observations[index..]);
            captions.extend(text.map(|text| (index, Caption { at: observation.at, text })));
        }
        if let ObservationKind::State { node, view } = &observation.kind {
            narrator.roles.insert(*node, view.role);
        }
        // A leader that returns from a crash as a follower has not stepped down.
        if let ObservationKind::Machine { node, status: MachineStatus::Down } = &observation.kind {
            narrator.roles.remove(node);
        }
    }
    captions
}

/// Captions for the first log that holds each write, and for every discarded entry, each with the number of observations before it.
pub(super) fn narrate_log_changes(
    strategy: Strategy,
    changes: &[DetailsChange],
    observations: &[Observation],
    labels: &Labels,
) -> Vec<(usize, Caption)> {
    let ballot_name = ballot_name(strategy.traits.name);
    let describe = |entry: &EntryView| {
        let place = if strategy.traits.order == Ordering::Partial { entry.instance.to_string() } else { entry.instance.number.to_string() };
        format!("entry {place} of {ballot_name} {}, {}", entry.ballot, entry.value.as_deref().map_or("a no-op".into(), quote))
    };

    let mut logged_writes = BTreeSet::new();
    let mut captions = Vec::new();
    for DetailsChange { details, discarded_entries } in changes {
        let node = details.node;
        let mut add_caption = |index: usize, text: String| captions.push((index, Caption { at: details.at, text }));
        for entry in discarded_entries {
            add_caption(index_before_applications(details, observations), format!("r{node} no longer has {}.", describe(entry)));
        }
        for entry in &details.uncommitted_entries {
            if entry.value.as_deref().is_some_and(|batch| labels.has_operation(batch) && logged_writes.insert(batch)) {
                add_caption(details.observation_count, format!("r{node} now has the uncommitted {}.", describe(entry)));
            }
        }
    }
    captions
}

/// The index of the replica's first application at the moment of `details`. It discards an entry before it applies the replacement.
fn index_before_applications(details: &ReplicaDetails, observations: &[Observation]) -> usize {
    let first_index = observations.partition_point(|observation| observation.at < details.at);
    let is_application = |index: &usize| matches!(observations[*index].kind, ObservationKind::Applied { node, .. } if node == details.node);
    (first_index..details.observation_count).find(is_application).unwrap_or(details.observation_count)
}

/// The kinds of message that an idle cluster sends before `start`.
pub(super) fn periodic_kinds(observations: &[Observation], start: Duration) -> BTreeSet<&str> {
    let idle_observations = observations.iter().filter(|observation| (start.saturating_sub(IDLE_SAMPLE)..start).contains(&observation.at));
    idle_observations.filter_map(|observation| sent_message(observation).map(|(_, _, kind)| kind)).collect()
}

/// The sender, receiver and kind of a message.
pub(super) fn sent_message(observation: &Observation) -> Option<(usize, usize, &str)> {
    let ObservationKind::Sent { from, to, message, .. } = &observation.kind else { return None };
    Some((*from, *to, message_kind(message)))
}

/// An operation's name, in quotation marks if it has several words.
pub(super) fn quote(operation: &str) -> String {
    if operation.contains(' ') { format!("“{operation}”") } else { operation.into() }
}

#[derive(Default)]
struct Narrator<'a> {
    strategy: &'static str,
    detail: Detail,
    given_reasons: BTreeSet<&'static str>,
    /// The kinds of message that get no caption.
    omitted_kinds: BTreeSet<&'a str>,
    roles: BTreeMap<usize, &'static str>,
    /// Each replica's message kinds and transitions that were mentioned since the last request, restart or partition.
    mentioned_events: BTreeSet<(usize, &'a str)>,
    committed_values: BTreeSet<&'a str>,
    applied_values: BTreeSet<(usize, &'a str)>,
    /// When each operation was last requested.
    request_times: BTreeMap<&'a str, Duration>,
}

impl<'a> Narrator<'a> {
    /// Whether an observation is a fault, a repair, or a request other than a retry.
    fn is_action(&self, observation: &Observation) -> bool {
        match &observation.kind {
            ObservationKind::Request { operation, .. } => !self.request_times.contains_key(operation.as_str()),
            ObservationKind::Machine { .. } | ObservationKind::Partition { .. } => true,
            _ => false,
        }
    }

    /// A sentence about an observation, unless it repeats an earlier one. `remaining` begins with that observation.
    fn describe(&mut self, observation: &'a Observation, remaining: &'a [Observation]) -> Option<String> {
        let at = observation.at;
        match &observation.kind {
            ObservationKind::Request { node, operation, action } => {
                self.mentioned_events.clear();
                Some(match self.request_times.insert(operation, at) {
                    None if operation.starts_with(action) => format!("A client sends r{node} the request “{operation}”."),
                    None => format!("A client sends r{node} the request “{action}”; this is operation {operation}."),
                    Some(_) => format!("The client retries {} at r{node}.", quote(operation)),
                })
            }
            ObservationKind::Sent { from, message, .. } => {
                let kind = message_kind(message);
                let reason = explanation(self.strategy, &format!("send {kind}"));
                if reason == Some("") || self.omitted_kinds.contains(kind) || !self.mentioned_events.insert((*from, kind)) {
                    return None;
                }
                let simultaneous_sends = remaining.iter().take_while(|next| next.at == at).filter_map(sent_message);
                let receivers: BTreeSet<usize> =
                    simultaneous_sends.filter(|copy| (copy.0, copy.2) == (*from, kind)).map(|copy| copy.1).collect();
                Some(self.with_reason(format!("r{from} sends {kind} to {}.", format_replicas(receivers)), reason))
            }
            ObservationKind::Transition { node, name } if self.mentioned_events.insert((*node, name)) => {
                let Some(text) = explanation(self.strategy, &format!("note {name}")) else {
                    return Some(format!("r{node} reports “{name}”."));
                };
                let (action, reason) = text.split_once('.')?;
                Some(self.with_reason(format!("r{node} {action}."), reason.strip_prefix(' ')))
            }
            ObservationKind::State { node, view } if self.roles.get(node) != Some(&view.role) => {
                let reason = (self.roles.get(node) == Some(&"leader")).then_some(STEP_DOWN_REASON);
                let ballot = format!("{} {}", ballot_name(self.strategy), view.ballot);
                let sentence = match view.role {
                    "pre-candidate" => format!("r{node} starts a pre-vote, still in {ballot}."),
                    role => format!("r{node} becomes {role} in {ballot}."),
                };
                Some(self.with_reason(sentence, reason))
            }
            ObservationKind::Committed { node, value: Some(value), .. } if self.committed_values.insert(value) => {
                let elapsed = format_millis(at - *self.request_times.get(value.as_str())?);
                let sentence = format!("r{node} is the first to know that {} is committed, {elapsed} after the request.", quote(value));
                Some(self.with_reason(sentence, explanation(self.strategy, "commit")))
            }
            ObservationKind::Applied { node, value, .. } if self.detail == Detail::Full => {
                // A value lists the writes of a batch. A write that is committed twice takes effect the first time.
                let writes = value.split(", ").filter(|write| self.request_times.contains_key(write));
                let new_writes = join_list(writes.filter(|write| self.applied_values.insert((*node, *write))).map(quote));
                (!new_writes.is_empty()).then(|| format!("r{node} applies {new_writes}."))
            }
            ObservationKind::Reply { node, operation, result, .. } => {
                let elapsed = format_millis(at - *self.request_times.get(operation.as_str())?);
                let operation = quote(operation);
                Some(match result {
                    Ok(None) => format!("r{node} replies to {operation} after {elapsed}."),
                    Ok(Some(value)) => format!("r{node} replies to {operation} with the value {value} after {elapsed}."),
                    Err(error) => {
                        let reason = explanation(self.strategy, &format!("error {error}"));
                        self.with_reason(format!("r{node} fails {operation} after {elapsed}: {error}."), reason)
                    }
                })
            }
            ObservationKind::Machine { status: MachineStatus::Up, .. } | ObservationKind::Partition { .. } => {
                self.mentioned_events.clear();
                None
            }
            _ => None,
        }
    }

    fn with_reason(&mut self, sentence: String, reason: Option<&'static str>) -> String {
        match reason {
            Some(reason) if self.given_reasons.insert(reason) => format!("{sentence} {reason}"),
            _ => sentence,
        }
    }
}
