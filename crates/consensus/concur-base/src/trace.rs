//! Trace events: the common format of scenarios, the simulator, server logs and diagrams.
//!
//! A *trace note* is a short fixed text with which a protocol or a replica reports a transition or a dropped message.

use crate::{Instance, ReplicaId, Time};
use std::fmt;

/// An event at one replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TraceEvent {
    /// The time of the event.
    pub at: Time,
    /// The replica.
    pub replica: ReplicaId,
    /// The event.
    pub what: TraceEventKind,
}

/// The kinds of event that a trace records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TraceEventKind {
    /// The protocol made one of the transitions that its traits list.
    Transition {
        /// The transition.
        name: &'static str,
        /// The instance at which it happened, if there is one.
        instance: Option<Instance>,
    },
    /// The replica sent a message.
    Sent {
        /// The receiver.
        to: ReplicaId,
        /// The message, formatted for display.
        message: String,
    },
    /// The replica received a message.
    Received {
        /// The sender.
        from: ReplicaId,
        /// The message, formatted for display.
        message: String,
    },
    /// The replica dropped a message or record.
    Dropped {
        /// The reason.
        why: &'static str,
    },
    /// The replica learned that an instance is decided.
    Decided {
        /// The instance.
        instance: Instance,
        /// The value, formatted for display.
        value: String,
    },
    /// The replica applied an instance.
    Executed {
        /// The instance.
        instance: Instance,
    },
    /// An external event, such as a crash, a restart or a partition.
    World {
        /// A human-readable description.
        text: String,
    },
}

impl fmt::Display for TraceEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = self.at.0 / 1_000_000;
        let us = self.at.0 / 1_000 % 1_000;
        write!(f, "{ms:>7}.{us:03} ms  {:<4}", self.replica.to_string())?;
        match &self.what {
            TraceEventKind::Transition { name, instance: Some(i) } => write!(f, "· {name} at {i}"),
            TraceEventKind::Transition { name, instance: None } => write!(f, "· {name}"),
            TraceEventKind::Sent { to, message } => write!(f, "→ {to}  {message}"),
            TraceEventKind::Received { from, message } => write!(f, "← {from}  {message}"),
            TraceEventKind::Dropped { why } => write!(f, "✗ dropped: {why}"),
            TraceEventKind::Decided { instance, value } => write!(f, "✓ decided {instance} = {value}"),
            TraceEventKind::Executed { instance } => write!(f, "= executed {instance}"),
            TraceEventKind::World { text } => write!(f, "! {text}"),
        }
    }
}
