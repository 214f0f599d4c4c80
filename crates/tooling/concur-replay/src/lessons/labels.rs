//! `Labels` replaces the simulator's names of operations and values by the user's.

use concur_simulator::{Observation, ObservationKind};
use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct Labels {
    requests_by_operation: BTreeMap<String, String>,
    /// The names that the page shows instead of `c1.0`: each request in words, with a number if it is repeated.
    pub(super) labels_by_operation: BTreeMap<String, String>,
    pub(super) values_by_operation: BTreeMap<String, String>,
}

impl Labels {
    pub(super) fn name_operation(&mut self, operation: String, request: String) {
        let (mut label, mut number) = (request.clone(), 1);
        while self.labels_by_operation.values().any(|other| *other == label) {
            number += 1;
            label = format!("{request} #{number}");
        }
        self.labels_by_operation.insert(operation.clone(), label);
        self.requests_by_operation.insert(operation, request);
    }

    pub(super) fn relabel(&self, observation: &mut Observation) {
        let label = |operation: &str| look_up(&self.labels_by_operation, operation);
        match &mut observation.kind {
            ObservationKind::Request { operation, action, .. } if self.labels_by_operation.contains_key(operation) => {
                *action = look_up(&self.requests_by_operation, operation);
                *operation = label(operation);
            }
            ObservationKind::Reply { operation, result, .. } => {
                *operation = label(operation);
                if let Ok(Some(value)) = result {
                    *value = look_up(&self.values_by_operation, value);
                }
            }
            ObservationKind::Committed { value: Some(batch), .. } | ObservationKind::Applied { value: batch, .. } => {
                self.relabel_batch(batch);
            }
            _ => {}
        }
    }

    /// Renames the operations that a batch's name lists.
    pub(super) fn relabel_batch(&self, batch: &mut String) {
        *batch = Vec::from_iter(batch.split(' ').map(|operation| look_up(&self.labels_by_operation, operation))).join(", ");
    }

    /// Whether a relabelled batch contains one of the user's operations.
    pub(super) fn has_operation(&self, batch: &str) -> bool {
        batch.split(", ").any(|name| self.labels_by_operation.values().any(|label| label == name))
    }
}

fn look_up(names: &BTreeMap<String, String>, name: &str) -> String {
    names.get(name).map_or(name, String::as_str).to_owned()
}
