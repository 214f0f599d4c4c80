//! Records events, if the run keeps a trace.

use crate::checkers::decisions::describe_value;
use crate::cluster::{Cluster, Mode};
use bytes::Bytes;
use concur_base::{Epoch, ReplicaId, TraceEvent, TraceEventKind};
use concur_replica::Output;

impl<'a, M: Mode<'a>> Cluster<'a, M> {
    /// Records an action of the simulator on a node.
    pub(crate) fn trace_note(&mut self, node: usize, text: impl FnOnce() -> String) {
        self.note(node, |_| text());
    }

    /// Records a routine event of one request.
    pub(crate) fn trace_detail(&mut self, node: usize, text: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            trace.push_detail(TraceEvent { at: self.now, replica: ReplicaId(node as u8), what: TraceEventKind::World { text: text() } });
        }
    }

    /// Like `trace_note`, for a text that depends on the run.
    pub fn note(&mut self, node: usize, text: impl FnOnce(&Self) -> String) {
        if self.trace.is_none() && self.recorder.is_none() {
            return;
        }
        let text = text(self);
        self.record_note(node, &text);
        if let Some(trace) = &mut self.trace {
            trace.push(TraceEvent { at: self.now, replica: ReplicaId(node as u8), what: TraceEventKind::World { text } });
        }
    }

    /// Records a step's transitions, applied instances and replies.
    pub(crate) fn trace_step(&mut self, group: usize, node: usize, out: &Output) {
        let Some(trace) = &mut self.trace else { return };
        let (at, replica) = (self.now, ReplicaId(node as u8));
        let prefix = group_prefix(group);
        for &(name, instance) in &out.trace_notes {
            let kind = if group == 0 {
                TraceEventKind::Transition { name, instance }
            } else {
                TraceEventKind::World { text: format!("{prefix}{name}") }
            };
            trace.push(TraceEvent { at, replica, what: kind });
        }
        for decision in out.decisions.iter().filter(|_| group == 0) {
            let value = format!("{} in epoch {}", describe_value(&decision.value), decision.epoch.0);
            trace.push(TraceEvent { at, replica, what: TraceEventKind::Decided { instance: decision.instances.first, value } });
        }
        for &(epoch, instance, id) in &out.applied_instances {
            let value = id.map_or("no-op".to_owned(), |id| format!("{id:?}"));
            let epoch_suffix = if epoch == Epoch(0) { String::new() } else { format!(" of epoch {}", epoch.0) };
            trace.push_detail(TraceEvent {
                at,
                replica,
                what: TraceEventKind::World { text: format!("{prefix}executed {instance}{epoch_suffix} = {value}") },
            });
        }
        for (token, result) in &out.replies {
            let text = match result {
                Ok(reply) => format!("{prefix}replies to request {}: {:?}", token.0, reply.body),
                Err(rejection) => format!("{prefix}rejects request {}: {rejection:?}", token.0),
            };
            trace.push_detail(TraceEvent { at, replica, what: TraceEventKind::World { text } });
        }
    }

    /// Records the arrival of a message.
    pub(crate) fn trace_arrival(&mut self, group: usize, to: usize, from: ReplicaId, bytes: &Bytes) {
        let Some(mut trace) = self.trace.take() else { return };
        let message = group_prefix(group) + &self.describe_message(group, bytes);
        // Member ids change with configurations, and the diagram has one column for each machine.
        let from = self.run.machine_of(group, to, from).map_or(from, |machine| ReplicaId(machine as u8));
        trace.push(TraceEvent { at: self.now, replica: ReplicaId(to as u8), what: TraceEventKind::Received { from, message } });
        self.trace = Some(trace);
    }
}

/// The prefix of a group's trace lines: its name, except for the first group.
fn group_prefix(group: usize) -> String {
    if group == 0 { String::new() } else { format!("group {group}: ") }
}
