//! The trace of a run, rendered as a text space-time diagram with a line for each event and a column for each replica.

mod abbreviation;
mod excerpt;

pub(crate) use abbreviation::abbreviate;
pub(crate) use excerpt::LINE_CHARS_MAX;

use concur_base::{ReplicaId, ReplicaSet, Time, TraceEvent, TraceEventKind};
use concur_peers::Configuration;
use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write;

/// How many events are kept; older ones are dropped.
const EVENTS_MAX: usize = 4_000;

/// The last events of a run.
#[derive(Debug, Clone, Default)]
pub struct Trace {
    events: VecDeque<(TraceEvent, Scope)>,
    /// The node whose code is running, to which a panic belongs.
    pub(crate) active_node: Option<usize>,
}

/// How much of a run an event concerns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scope {
    /// One request or one instance.
    Request,
    /// Its replica.
    Replica,
    /// All replicas.
    Group,
    /// The state that its replica keeps.
    Storage(StorageEvent),
}

/// An event at which a replica may forget something.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StorageEvent {
    /// Its text names the last instance of each lane that may be truncated.
    Floor,
    Checkpoint,
    Restart,
    RestartFromCheckpoint,
}

impl Trace {
    pub(crate) fn push(&mut self, event: TraceEvent) {
        self.push_scoped(event, Scope::Replica);
    }

    /// Records a routine event of one request or instance.
    pub(crate) fn push_detail(&mut self, event: TraceEvent) {
        self.push_scoped(event, Scope::Request);
    }

    /// Records a fault of the whole group.
    pub(crate) fn push_global(&mut self, at: Time, text: String) {
        self.push_scoped(TraceEvent { at, replica: ReplicaId(0), what: TraceEventKind::World { text } }, Scope::Group);
    }

    /// Records a floor, a checkpoint or a restart.
    pub(crate) fn push_storage(&mut self, at: Time, node: usize, kind: StorageEvent, text: String) {
        self.push_scoped(TraceEvent { at, replica: ReplicaId(node as u8), what: TraceEventKind::World { text } }, Scope::Storage(kind));
    }

    /// Ends the trace with a panic of the node whose code was running, if there is one.
    pub(crate) fn push_panic(&mut self, at: Time) {
        if let Some(node) = self.active_node.take() {
            self.push(TraceEvent { at, replica: ReplicaId(node as u8), what: TraceEventKind::World { text: "panics".to_owned() } });
        }
    }

    fn push_scoped(&mut self, event: TraceEvent, scope: Scope) {
        if self.events.len() == EVENTS_MAX {
            self.events.pop_front();
        }
        self.events.push_back((event, scope));
    }

    /// The first `count` retained events.
    pub(crate) fn prefix(&self, count: usize) -> Self {
        Self { events: self.events.iter().take(count).cloned().collect(), active_node: None }
    }

    /// The retained events of a period.
    pub(crate) fn during(&self, period: std::ops::RangeInclusive<Time>) -> Self {
        Self { events: self.events.iter().filter(|(event, _)| period.contains(&event.at)).cloned().collect(), active_node: None }
    }

    /// The retained events, oldest first.
    pub fn events(&self) -> impl Iterator<Item = &TraceEvent> {
        self.events.iter().map(|(event, _)| event)
    }

    /// Renders the last events as a diagram. A message that repeats the previous one of its kind on its link, such as an idle heartbeat or
    /// its reply, is omitted.
    pub fn render_diagram(&self, replica_count: usize, lines_max: usize) -> String {
        let mut last_message: BTreeMap<(ReplicaId, ReplicaId, &str), &str> = BTreeMap::new();
        let mut lines: Vec<String> = Vec::new();
        let mut omitted_count = 0;
        for (event, scope) in &self.events {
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
            lines.push(format_line(event, *scope, replica_count));
        }
        let skipped_count = lines.len().saturating_sub(lines_max);
        let mut diagram = String::new();
        for line in &lines[skipped_count..] {
            let _ = writeln!(diagram, "{line}");
        }
        diagram
    }
}

fn format_line(event: &TraceEvent, scope: Scope, replica_count: usize) -> String {
    format!("{:>12.3} ms {} {}", elapsed_ms(event), format_columns(event, scope, replica_count), clip(&describe(event, scope), 180))
}

fn describe(event: &TraceEvent, scope: Scope) -> String {
    let replica = event.replica;
    match &event.what {
        TraceEventKind::World { text } if scope == Scope::Group => text.clone(),
        TraceEventKind::World { text } => format!("{replica} {}", abbreviate(text)),
        TraceEventKind::Received { from, message } => format!("{from}→{replica} {}", abbreviate(message)),
        TraceEventKind::Sent { to, message } => format!("{replica}→{to} {}", abbreviate(message)),
        TraceEventKind::Transition { name, instance: Some(instance) } => format!("{replica}: {name} at {instance}"),
        TraceEventKind::Transition { name, instance: None } => format!("{replica}: {name}"),
        TraceEventKind::Dropped { why } => format!("{replica} drops a message: {why}"),
        TraceEventKind::Decided { instance, value } => format!("{replica} decides {instance} = {value}"),
        TraceEventKind::Executed { instance } => format!("{replica} applies {instance}"),
    }
}

fn elapsed_ms(event: &TraceEvent) -> f64 {
    event.at.0 as f64 / 1e6 - 1_000.0
}

pub(crate) fn clip(text: &str, chars_max: usize) -> String {
    if text.chars().count() > chars_max { text.chars().take(chars_max - 1).chain(['…']).collect() } else { text.to_owned() }
}

/// The replicas' lifelines, with a symbol for the event and another for its peer.
fn format_columns(event: &TraceEvent, scope: Scope, replica_count: usize) -> String {
    if scope == Scope::Group {
        return "──".repeat(replica_count);
    }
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
    columns
}

/// Names replicas in a sentence, such as `r0, r1 and r3`.
pub(crate) fn list_replicas(replicas: ReplicaSet) -> String {
    let names: Vec<String> = replicas.iter().map(|id| id.to_string()).collect();
    match names.split_last() {
        None => "no replica".to_owned(),
        Some((only, [])) => only.clone(),
        Some((last, others)) => format!("{} and {last}", others.join(", ")),
    }
}

pub fn describe_epoch(Configuration { epoch, strategy, members, .. }: &Configuration) -> String {
    let members: Vec<String> = members.iter().map(|member| format!("{} ({}, {})", member.name, member.id, member.role.name())).collect();
    format!("epoch {} with {strategy}: {}", epoch.0, members.join(", "))
}
