//! The trace of a run, rendered as a text space-time diagram with a line for each event and a column for each replica.

use concur_core::{ReplicaId, TraceEvent, TraceEventKind};
use concur_peers::Configuration;
use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write;

/// How many events are kept; older ones are dropped.
const EVENTS_MAX: usize = 4_000;

/// The last events of a run.
#[derive(Debug, Clone, Default)]
pub struct Trace {
    events: VecDeque<TraceEvent>,
}

impl Trace {
    pub(crate) fn push(&mut self, event: TraceEvent) {
        if self.events.len() == EVENTS_MAX {
            self.events.pop_front();
        }
        self.events.push_back(event);
    }

    /// The retained events, oldest first.
    pub fn events(&self) -> impl Iterator<Item = &TraceEvent> {
        self.events.iter()
    }

    /// Renders the last events as a diagram. A message that repeats the previous one of its kind on its link, such as an idle heartbeat or
    /// its reply, is omitted.
    pub fn render_diagram(&self, replica_count: usize, lines_max: usize) -> String {
        let mut last_message: BTreeMap<(ReplicaId, ReplicaId, &str), &str> = BTreeMap::new();
        let mut lines: Vec<String> = Vec::new();
        let mut omitted_count = 0;
        for event in &self.events {
            if let TraceEventKind::Received { from, message } = &event.what {
                let name = message.split(|c: char| !c.is_alphanumeric()).next().unwrap_or_default();
                if last_message.insert((*from, event.replica, name), message) == Some(message) {
                    omitted_count += 1;
                    continue;
                }
            }
            if omitted_count > 0 {
                lines.push(format!("{:>15} {}⋮ {omitted_count} repeated messages", "", "  ".repeat(replica_count)));
                omitted_count = 0;
            }
            lines.push(format_line(event, replica_count));
        }
        let skipped_count = lines.len().saturating_sub(lines_max);
        let mut diagram = String::new();
        for line in &lines[skipped_count..] {
            let _ = writeln!(diagram, "{line}");
        }
        diagram
    }
}

fn format_line(event: &TraceEvent, replica_count: usize) -> String {
    let time_ms = event.at.0 as f64 / 1e6 - 1_000.0;
    let mut columns = String::new();
    let peer = match &event.what {
        TraceEventKind::Received { from, .. } => Some(*from),
        TraceEventKind::Sent { to, .. } => Some(*to),
        _ => None,
    };
    for index in 0..replica_count {
        let id = ReplicaId(index as u8);
        columns.push(if id == event.replica {
            match event.what {
                TraceEventKind::World { .. } => '!',
                TraceEventKind::Transition { .. } => '◆',
                TraceEventKind::Executed { .. } => '=',
                _ => '●',
            }
        } else if Some(id) == peer {
            '○'
        } else {
            '│'
        });
        columns.push(' ');
    }
    let text = event.to_string();
    let text = text.split_once(" ms  ").map_or(&text[..], |(_, rest)| rest);
    let text: String = if text.chars().count() > 180 { text.chars().take(179).chain(['…']).collect() } else { text.to_owned() };
    format!("{time_ms:>12.3} ms {columns} {text}")
}

pub(crate) fn describe_epoch(Configuration { epoch, strategy, members, .. }: &Configuration) -> String {
    let members: Vec<String> = members.iter().map(|member| format!("{} ({}, {})", member.name, member.id, member.role.name())).collect();
    format!("epoch {} with {strategy}: {}", epoch.0, members.join(", "))
}
