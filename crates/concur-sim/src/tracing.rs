//! Records events, if the run keeps a trace.

use crate::nodes::describe;
use crate::world::World;
use bytes::Bytes;
use concur_core::{Epoch, Happening, ReplicaId, TraceEvent};
use concur_replica::Output;

impl World<'_> {
    /// Something happens to a node.
    pub(crate) fn note_world(&mut self, node: usize, text: impl FnOnce() -> String) {
        if self.trace.is_none() && self.recorder.is_none() {
            return;
        }
        let text = text();
        self.record_note(node, &text);
        if let Some(trace) = &mut self.trace {
            trace.push(TraceEvent { at: self.now, replica: ReplicaId(node as u8), what: Happening::World { text } });
        }
    }

    /// What a step shows of itself.
    pub(crate) fn trace_step(&mut self, group: usize, node: usize, out: &Output) {
        let Some(trace) = &mut self.trace else { return };
        let (at, replica) = (self.now, ReplicaId(node as u8));
        let of_group = named(group);
        for &(name, instance) in &out.notes {
            let what =
                if group == 0 { Happening::Transition { name, instance } } else { Happening::World { text: format!("{of_group}{name}") } };
            trace.push(TraceEvent { at, replica, what });
        }
        for &(epoch, instance, id) in &out.executed {
            let value = id.map_or("no-op".to_owned(), |id| format!("{id:?}"));
            let of = if epoch == Epoch(0) { String::new() } else { format!(" of epoch {}", epoch.0) };
            trace.push(TraceEvent { at, replica, what: Happening::World { text: format!("{of_group}executed {instance}{of} = {value}") } });
        }
        for (token, result) in &out.replies {
            let text = match result {
                Ok(reply) => format!("{of_group}answers request {}: {:?}", token.0, reply.body),
                Err(refused) => format!("{of_group}refuses request {}: {refused:?}", token.0),
            };
            trace.push(TraceEvent { at, replica, what: Happening::World { text } });
        }
    }

    /// A message arrives.
    pub(crate) fn trace_arrival(&mut self, group: usize, to: usize, from: ReplicaId, bytes: &Bytes) {
        let Some(trace) = &mut self.trace else { return };
        let message = named(group) + &describe(&self.groups[group].roster, bytes);
        // Numbers change with configurations; a picture has one column for each machine.
        let from = self.groups[group].roster.machine(from).map_or(from, |machine| ReplicaId(machine as u8));
        trace.push(TraceEvent { at: self.now, replica: ReplicaId(to as u8), what: Happening::Received { from, message } });
    }
}

/// The prefix of a group's trace lines: its name, except for the first group.
fn named(group: usize) -> String {
    if group == 0 { String::new() } else { format!("group {group}: ") }
}
