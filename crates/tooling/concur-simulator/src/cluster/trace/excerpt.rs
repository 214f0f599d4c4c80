//! Selects the few events of a trace that explain a violation, and renders them as a diagram that fits on a screen.
//!
//! A violation names its *subjects*: instances, batches and reads. The excerpt prefers the events that mention them, then the faults and
//! changes of leader in between, and then the messages that led to these events. `omissions` adds the events that explain why something
//! did not happen.

mod omissions;

use super::{Scope, Trace, clip, describe, elapsed_ms, format_columns};
use crate::checkers::ledger::Violation;
use concur_base::{Instance, ReplicaId, TraceEvent, TraceEventKind};
use std::collections::BTreeSet;
use std::fmt::Write;

/// The width of a screen.
pub(crate) const LINE_CHARS_MAX: usize = 100;

/// How many messages before a decision or a change of leader count as its causes.
const CAUSES_MAX: usize = 2;
/// How many faults before the first mention of a subject may have set the scene.
const EARLIER_FAULTS_MAX: usize = 3;

/// The claim of an event to a line of the excerpt, from the weakest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Relevance {
    Superseded,
    Unrelated,
    Transition,
    CauseOfFault,
    CarriesSubject,
    Fault,
    CauseOfSubject,
    Subject,
    /// The last message of its kind on its link, in a group that is stuck.
    LastOnLink,
}

struct Line<'a> {
    event: &'a TraceEvent,
    scope: Scope,
    text: String,
    relevance: Relevance,
}

impl Trace {
    /// Renders at most `lines_max` lines, with the events that matter most to the violation.
    pub(crate) fn render_excerpt(&self, replica_count: usize, violation: &Violation, lines_max: usize) -> String {
        let mut lines: Vec<Line<'_>> = Vec::new();
        for (event, scope) in &self.events {
            lines.push(Line { event, scope: *scope, text: describe(event, *scope), relevance: Relevance::Unrelated });
        }
        let subjects = find_subjects(&violation.message, &lines);
        rate_lines(&mut lines, &subjects);
        rate_causes(&mut lines);
        if matches!(violation.kind, "liveness" | "convergence") {
            omissions::rate_stuck_group(&mut lines);
        } else {
            omissions::rate_forgotten_state(&mut lines, &subjects);
        }

        let mut indexes = select_lines(&lines, lines_max.saturating_sub(1));
        // Of several states of the links with nothing between them, only the last matters.
        while let Some(superseded) = indexes.windows(2).find(|pair| is_superseded(&lines[pair[0]], &lines[pair[1]])).map(|pair| pair[0]) {
            lines[superseded].relevance = Relevance::Superseded;
            indexes = select_lines(&lines, lines_max.saturating_sub(1));
        }

        let numbers: String = (0..replica_count).map(|replica| format!("{} ", replica % 10)).collect();
        let mut diagram = format!("{:>8} {numbers} {} of the last {} events\n", "ms", indexes.len(), lines.len());
        for line in indexes.into_iter().map(|index| &lines[index]) {
            let columns = format_columns(line.event, line.scope, replica_count);
            let mut text = format!("{:>8.1} {columns} {}", elapsed_ms(line.event), line.text);
            if text.chars().count() > LINE_CHARS_MAX {
                text = remove_labels_in_lists(&text);
            }
            let _ = writeln!(diagram, "{}", clip(&text, LINE_CHARS_MAX));
        }
        diagram
    }
}

/// The indexes of the most relevant lines, in order. Among equally relevant ones, the later are preferred.
fn select_lines(lines: &[Line<'_>], count_max: usize) -> Vec<usize> {
    // Unrelated events only help if nothing else is known.
    let has_subject = lines.iter().any(|line| line.relevance == Relevance::Subject);
    let relevance_min = if has_subject { Relevance::Transition } else { Relevance::Unrelated };
    let mut indexes: Vec<usize> = (0..lines.len()).filter(|&index| lines[index].relevance >= relevance_min).collect();
    indexes.sort_by_key(|&index| std::cmp::Reverse((lines[index].relevance, index)));
    indexes.truncate(count_max);
    indexes.sort_unstable();
    indexes
}

/// Whether both lines describe the state of all links.
fn is_superseded(line: &Line<'_>, next: &Line<'_>) -> bool {
    [line, next].iter().all(|line| line.scope == Scope::Group && line.text.starts_with("links:"))
}

/// Removes the names of fields and types inside lists, so that more of their items fit on a line.
fn remove_labels_in_lists(text: &str) -> String {
    let mut result = String::new();
    let mut depth = 0;
    for character in text.chars() {
        depth += i32::from(character == '[') - i32::from(character == ']');
        if depth > 0 && matches!(character, '=' | '{') {
            result.truncate(result.trim_end_matches(|character: char| character.is_alphabetic() || character == '_').len());
        }
        if depth == 0 || character != '=' {
            result.push(character);
        }
    }
    result
}

/// The names of instances (`0.3`), batches (`b1/1/4`), reads (`#7`) and operations (`c0.2`) in a text.
fn names(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|character: char| !character.is_alphanumeric() && !"./#".contains(character));
    words.map(|word| word.trim_end_matches('.')).filter(|word| {
        let numbers = word.trim_start_matches(['b', 'c', '#']);
        let is_numeric = !numbers.is_empty() && numbers.chars().all(|character| character.is_ascii_digit() || "./".contains(character));
        is_numeric && word.contains(['.', '/', '#'])
    })
}

/// The names in the violation, and the values that were decided in its instances.
fn find_subjects(violation: &str, lines: &[Line<'_>]) -> BTreeSet<String> {
    let mut subjects: BTreeSet<String> = names(violation).map(str::to_owned).collect();
    if subjects.iter().any(|name| name.starts_with('b')) {
        return subjects;
    }
    for line in lines {
        if let TraceEventKind::Decided { instance, value } = &line.event.what
            && subjects.contains(&instance.to_string())
        {
            subjects.extend(names(value).map(str::to_owned));
        }
    }
    subjects
}

fn rate_lines(lines: &mut [Line<'_>], subjects: &BTreeSet<String>) {
    let has_instance = subjects.iter().any(|name| name.starts_with(|first: char| first.is_ascii_digit()) && name.contains('.'));
    let mut earlier_texts: BTreeSet<String> = BTreeSet::new();
    let mut earlier_messages: BTreeSet<&String> = BTreeSet::new();
    let mut earlier_decisions: BTreeSet<(Instance, &str)> = BTreeSet::new();
    for line in lines.iter_mut() {
        let mentions_subject = match &line.event.what {
            // A retry may also put the value into another instance.
            TraceEventKind::Decided { instance, .. } if has_instance => subjects.contains(&instance.to_string()),
            _ => names(&line.text).any(|name| subjects.contains(name)),
        };
        let is_repeated = !earlier_texts.insert(line.text.clone());
        line.relevance = match &line.event.what {
            _ if matches!(line.scope, Scope::Storage(_)) => Relevance::Unrelated,
            TraceEventKind::World { .. } if line.scope != Scope::Request && !mentions_subject => Relevance::Fault,
            // A retry or a retransmission says nothing new.
            _ if is_repeated => Relevance::Unrelated,
            TraceEventKind::Transition { .. } if mentions_subject => Relevance::CauseOfFault,
            TraceEventKind::Transition { .. } | TraceEventKind::Dropped { .. } => Relevance::Transition,
            _ if !mentions_subject => Relevance::Unrelated,
            // The copies of a broadcast add little to the first.
            TraceEventKind::Received { message, .. } if earlier_messages.insert(message) => Relevance::CarriesSubject,
            TraceEventKind::Received { .. } => Relevance::CauseOfFault,
            // Only the first replica to decide a value has counted the votes for it.
            TraceEventKind::Decided { instance, value } if !earlier_decisions.insert((*instance, value)) => Relevance::Transition,
            _ => Relevance::Subject,
        };
    }
    // The last event has caused the violation.
    if let Some(last) = lines.last_mut() {
        last.relevance = last.relevance.max(Relevance::CauseOfSubject);
    }

    let first_mention = lines.iter().position(|line| matches!(line.relevance, Relevance::Subject | Relevance::CarriesSubject));
    let mut fault_count = 0;
    for line in lines[..first_mention.unwrap_or(0)].iter_mut().rev() {
        fault_count += usize::from(line.relevance == Relevance::Fault);
        if fault_count > EARLIER_FAULTS_MAX || line.relevance != Relevance::Fault {
            line.relevance = Relevance::Unrelated;
        }
    }
}

/// Raises the messages that a replica received just before an important event.
fn rate_causes(lines: &mut [Line<'_>]) {
    for index in 0..lines.len() {
        let Line { event, scope, relevance, .. } = lines[index];
        let cause_relevance = match (&event.what, relevance) {
            (TraceEventKind::Decided { .. }, Relevance::Subject) => Relevance::CauseOfSubject,
            _ if index + 1 == lines.len() => Relevance::CauseOfSubject,
            (_, Relevance::Fault) if scope == Scope::Replica => Relevance::CauseOfFault,
            _ => continue,
        };
        let is_received = |line: &&mut Line<'_>| is_received_by(line.event, event.replica);
        let mut earlier_messages = lines[..index].iter_mut().rev().filter(is_received).take(CAUSES_MAX).peekable();
        // An event that no message has caused, such as a crash, comes at an instant of its own.
        if earlier_messages.peek().is_some_and(|message| message.event.at == event.at) {
            for message in earlier_messages {
                // A cause that also carries a subject, such as a promise that reports a vote, is usually the crux.
                let is_crux = message.relevance == Relevance::CarriesSubject;
                message.relevance = if is_crux { Relevance::CauseOfSubject } else { message.relevance.max(cause_relevance) };
            }
        }
    }
}

fn is_received_by(event: &TraceEvent, replica: ReplicaId) -> bool {
    event.replica == replica && matches!(event.what, TraceEventKind::Received { .. })
}
