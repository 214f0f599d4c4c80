//! `Window` keeps the latest observations of a run, and the few earlier ones that describe the state in which the window begins.

use concur_simulator::{Observation, ObservationKind};
use std::collections::{BTreeMap, VecDeque};

/// How many earlier commits, applications and status changes are kept for each replica. The page shows fewer.
const HISTORY_MAX: usize = 32;

#[derive(Debug, Default)]
pub(crate) struct Window {
    /// How many observations came before the window.
    skipped_count: u64,
    /// The *context*: earlier observations that describe the window's initial state, by group and topic.
    context: BTreeMap<(Option<usize>, Topic), History>,
    events: VecDeque<Observation>,
}

/// Observations with their step numbers, oldest first.
type History = VecDeque<(u64, Observation)>;

/// The subject of an earlier observation. Later observations of the same topic replace it.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Topic {
    Message(u64),
    State(usize),
    Committed(usize),
    Applied(usize),
    Machine(usize),
    Partition,
    Faults,
}

impl Window {
    pub(crate) fn push(&mut self, observation: Observation) {
        self.events.push_back(observation);
    }

    /// Drops the oldest observations until at most `steps_max` remain.
    pub(crate) fn keep_last(&mut self, steps_max: usize) {
        while self.events.len() > steps_max
            && let Some(observation) = self.events.pop_front()
        {
            self.skipped_count += 1;
            let (topic, retained_max) = match observation.kind {
                ObservationKind::Sent { id, delay: Some(_), .. } => (Topic::Message(id), 1),
                ObservationKind::Arrived { id, .. } => {
                    self.context.remove(&(observation.group, Topic::Message(id)));
                    continue;
                }
                ObservationKind::State { node, .. } => (Topic::State(node), 1),
                ObservationKind::Committed { node, .. } => (Topic::Committed(node), HISTORY_MAX),
                ObservationKind::Applied { node, .. } => (Topic::Applied(node), HISTORY_MAX),
                ObservationKind::Machine { node, .. } => (Topic::Machine(node), HISTORY_MAX),
                ObservationKind::Partition { .. } => (Topic::Partition, 1),
                ObservationKind::Faults { .. } => (Topic::Faults, 1),
                _ => continue,
            };
            let history = self.context.entry((observation.group, topic)).or_default();
            if history.len() == retained_max {
                history.pop_front();
            }
            history.push_back((self.skipped_count, observation));
        }
    }

    /// How many observations came before the window.
    pub(crate) fn skipped_count(&self) -> u64 {
        self.skipped_count
    }

    /// The earlier observations that describe the window's first moment, in order.
    pub(crate) fn context(&self) -> Vec<&Observation> {
        let mut context: Vec<_> = self.context.values().flatten().collect();
        context.sort_by_key(|(step, _)| *step);
        context.into_iter().map(|(_, observation)| observation).collect()
    }

    pub(crate) fn events(&self) -> &VecDeque<Observation> {
        &self.events
    }
}
