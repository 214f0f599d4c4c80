//! `Inbox` queues the driver's events until a step handles them.

use crate::api::{Event, Output, Refused};
use crate::context::Context;
use concur_base::Ticket;
use std::collections::VecDeque;

/// The events that no step has handled yet.
#[derive(Debug, Default)]
pub(crate) struct Inbox {
    events: VecDeque<Event>,
    /// The number of messages offered since the last step, including dropped ones.
    message_count: usize,
    /// The events that wait until a partly applied batch completes.
    deferred_events: Vec<Event>,
}

impl Inbox {
    /// Queues an event. Messages beyond the limit are dropped.
    pub(crate) fn push(&mut self, event: Event, cx: &Context) {
        if matches!(event, Event::Message { .. }) {
            self.message_count += 1;
            if self.message_count > cx.settings.inbox_messages_max {
                return;
            }
        }
        self.events.push_back(event);
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        self.events.shrink_to_fit();
        self.deferred_events.shrink_to_fit();
    }

    pub(crate) fn pop(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// The ticket of the only queued event, if that is an [`Event::RecordsDurable`].
    pub(crate) fn sole_durable_ticket(&self) -> Option<Ticket> {
        match self.events.front() {
            Some(Event::RecordsDurable(ticket)) if self.events.len() == 1 => Some(*ticket),
            _ => None,
        }
    }

    /// Resets the message count for the next step, and adds a trace note if messages were dropped.
    pub(crate) fn reset_message_count(&mut self, cx: &Context, out: &mut Output) {
        if std::mem::take(&mut self.message_count) > cx.settings.inbox_messages_max {
            out.trace_notes.push(("inbox full: messages dropped", None));
        }
    }

    /// Defers an event until the state is consistent again.
    pub(crate) fn defer(&mut self, event: Event, cx: &Context, out: &mut Output) {
        match event {
            event if self.deferred_events.len() < cx.settings.pending_reads_max => self.deferred_events.push(event),
            Event::Request { request_id, .. } => out.replies.push((request_id, Err(Refused::Busy))),
            _ => out.trace_notes.push(("inbox full: messages dropped", None)),
        }
    }

    /// Queues the deferred events again, ahead of all others.
    pub(crate) fn requeue_deferred(&mut self) {
        self.deferred_events.drain(..).rev().for_each(|event| self.events.push_front(event));
    }

    /// The group has moved to a feature level that this release does not support. Rejects requests so that clients try another member, and
    /// writes nothing to disk.
    pub(crate) fn reject_all_requests(&mut self, out: &mut Output) {
        out.discard_records_and_sends();
        for event in self.events.drain(..) {
            if let Event::Request { request_id, .. } | Event::Command { request_id, .. } = event {
                out.replies.push((request_id, Err(Refused::Stopping)));
            }
        }
    }
}
