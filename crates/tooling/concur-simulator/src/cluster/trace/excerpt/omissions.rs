//! Rates the events that explain an omission, and so mention no subject: the messages of a group that makes no progress, and the floors,
//! checkpoints and restarts after which a replica no longer reports a vote.

use super::{Line, Relevance, is_received_by, names};
use crate::cluster::trace::{Scope, StorageEvent};
use concur_base::{ReplicaId, TraceEventKind};
use std::collections::{BTreeMap, BTreeSet};

/// How many of a stuck group's last messages are shown.
const LAST_MESSAGES_MAX: usize = 14;
/// How many of them may be of one kind, so that heartbeats do not displace the others.
const LINKS_PER_KIND_MAX: usize = 4;

/// Raises the last message of each kind on each link since the last fault of the group, and each replica's last floor.
pub(super) fn rate_stuck_group(lines: &mut [Line<'_>]) {
    let start = lines.iter().rposition(|line| line.scope == Scope::Group).unwrap_or(0);
    // For each link and kind: the index of the last message, and the number of messages.
    let mut repetitions: BTreeMap<(ReplicaId, ReplicaId, String), (usize, usize)> = BTreeMap::new();
    let mut link_counts: BTreeMap<String, usize> = BTreeMap::new();
    for (index, line) in lines.iter_mut().enumerate().skip(start).rev() {
        let Some((sender, kind)) = sender_and_kind(line) else { continue };
        let receiver = line.event.replica;
        let (_, message_count) = repetitions.entry((sender, receiver, kind.clone())).or_insert((index, 0));
        *message_count += 1;
        if *message_count > 1 {
            line.relevance = Relevance::Unrelated;
            continue;
        }

        let has_room = link_counts.values().sum::<usize>() < LAST_MESSAGES_MAX;
        let link_count = link_counts.entry(kind).or_default();
        if sender != receiver && has_room && *link_count < LINKS_PER_KIND_MAX {
            *link_count += 1;
            line.relevance = Relevance::LastOnLink;
        }
    }
    for (index, message_count) in repetitions.into_values().filter(|&(_, message_count)| message_count > 1) {
        lines[index].text += &format!(" (last of {message_count})");
    }

    let mut replicas_with_floor = BTreeSet::new();
    for line in lines.iter_mut().rev() {
        if line.scope == Scope::Storage(StorageEvent::Floor) && replicas_with_floor.insert(line.event.replica) {
            line.relevance = line.relevance.max(Relevance::Fault);
        }
    }
}

/// Raises the events at which the voters of the last election, or the replica at fault, may have forgotten a subject.
pub(super) fn rate_forgotten_state(lines: &mut [Line<'_>], subjects: &BTreeSet<String>) {
    let Some(last_event) = lines.last().map(|line| line.event) else { return };
    for (voter, index) in find_last_electors(lines) {
        if rate_storage(&mut lines[..index], voter, subjects) {
            raise_to_cause(&mut lines[index]);
        }
    }
    rate_storage(lines, last_event.replica, subjects);

    // A violation during a recovery needs its restart, with or without a checkpoint.
    for line in lines.iter_mut().rev().take_while(|line| line.event.at == last_event.at) {
        if line.event.replica == last_event.replica && is_restart(line) {
            raise_to_cause(line);
        }
    }
}

/// The senders of the messages that caused the last election, each with the index of its message.
fn find_last_electors(lines: &[Line<'_>]) -> BTreeMap<ReplicaId, usize> {
    let mut electors = BTreeMap::new();
    let is_election = |line: &Line<'_>| line.scope == Scope::Replica && line.text.contains(" becomes the ");
    let Some(election) = lines.iter().rposition(is_election) else { return electors };
    let leader = lines[election].event.replica;

    // The votes in one election are of one kind, and follow the previous election.
    let earlier_lines = lines[..election].iter().enumerate().rev().take_while(|(_, line)| !is_election(line));
    let mut vote_kind = None;
    for (index, line) in earlier_lines.filter(|(_, line)| is_received_by(line.event, leader)) {
        if let Some((sender, kind)) = sender_and_kind(line)
            && *vote_kind.get_or_insert_with(|| kind.clone()) == kind
        {
            electors.entry(sender).or_insert(index);
        }
    }
    electors
}

/// Raises a replica's first floor that includes a subject, and its last restart if that used a checkpoint from after the replica had
/// learned of a subject. Returns whether it found either.
fn rate_storage(lines: &mut [Line<'_>], replica: ReplicaId, subjects: &BTreeSet<String>) -> bool {
    let is_event = |line: &Line<'_>, kind: StorageEvent| line.event.replica == replica && line.scope == Scope::Storage(kind);
    let mut indexes = Vec::new();
    indexes.extend(lines.iter().position(|line| is_event(line, StorageEvent::Floor) && includes_subject(&line.text, subjects)));

    let mentions_subject = |line: &Line<'_>| line.event.replica == replica && names(&line.text).any(|name| subjects.contains(name));
    let first_mention = lines.iter().position(mentions_subject);
    if let Some(restart) = lines.iter().rposition(|line| line.event.replica == replica && is_restart(line))
        && is_event(&lines[restart], StorageEvent::RestartFromCheckpoint)
        && let Some(checkpoint) = lines[..restart].iter().rposition(|line| is_event(line, StorageEvent::Checkpoint))
        && (subjects.is_empty() || first_mention.is_some_and(|mention| mention < checkpoint))
    {
        indexes.extend([checkpoint, restart]);
    }

    for &index in &indexes {
        raise_to_cause(&mut lines[index]);
    }
    !indexes.is_empty()
}

fn raise_to_cause(line: &mut Line<'_>) {
    line.relevance = line.relevance.max(Relevance::CauseOfSubject);
}

fn is_restart(line: &Line<'_>) -> bool {
    matches!(line.scope, Scope::Storage(StorageEvent::Restart | StorageEvent::RestartFromCheckpoint))
}

/// Whether a floor lets its replica truncate one of the instances among the subjects.
fn includes_subject(floor: &str, subjects: &BTreeSet<String>) -> bool {
    let instances: Vec<(u8, u64)> = subjects.iter().filter_map(|name| parse_instance(name)).collect();
    let mut last_instances = names(floor).filter_map(parse_instance);
    last_instances.any(|(floor_lane, last_number)| instances.iter().any(|&(lane, number)| lane == floor_lane && number <= last_number))
}

/// The lane and the number in a name such as `0.3`.
fn parse_instance(name: &str) -> Option<(u8, u64)> {
    let (lane, number) = name.split_once('.')?;
    Some((lane.parse().ok()?, number.parse().ok()?))
}

/// The sender of a received message, and the name of its variant.
fn sender_and_kind(line: &Line<'_>) -> Option<(ReplicaId, String)> {
    let TraceEventKind::Received { from, .. } = line.event.what else { return None };
    let (_link, message) = line.text.split_once(' ')?;
    let kind = message.trim_start_matches("(late) ").split(['{', '(']).next()?;
    Some((from, kind.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::ledger::Violation;
    use crate::cluster::trace::Trace;
    use concur_base::{Instance, Time, TraceEvent};

    #[test]
    fn empty_promise_follows_the_floor_and_the_checkpoint_that_explain_it() {
        let at = Time(0);
        let event = |replica, what| TraceEvent { at, replica: ReplicaId(replica), what };
        let decision = |value: &str| TraceEventKind::Decided { instance: Instance::slot(1), value: value.to_owned() };
        let mut trace = Trace::default();
        trace.push(event(0, decision("b0/1/0")));
        trace.push_storage(at, 0, StorageEvent::Floor, "gets a floor at 0.1".to_owned());
        trace.push(event(1, TraceEventKind::Received { from: ReplicaId(0), message: "Accept(b0/1/0)".to_owned() }));
        trace.push_storage(at, 1, StorageEvent::Floor, "gets a floor at 0.0".to_owned());
        trace.push_storage(at, 1, StorageEvent::Floor, "gets a floor at 0.2".to_owned());
        trace.push_storage(at, 1, StorageEvent::Checkpoint, "writes a checkpoint".to_owned());
        trace.push_storage(at, 1, StorageEvent::RestartFromCheckpoint, "restarts".to_owned());
        trace.push(event(2, TraceEventKind::Received { from: ReplicaId(1), message: "Promise { votes: {} }".to_owned() }));
        trace.push(event(2, TraceEventKind::World { text: "becomes the leader".to_owned() }));
        trace.push(event(2, decision("b2/1/1")));

        let violation = Violation::new("agreement", "r0 decided b0/1/0 in 0.1, but r2 decided b2/1/1");
        let diagram = trace.render_excerpt(3, &violation, 30);
        for cause in ["r1 gets a floor at 0.2", "r1 writes a checkpoint", "r1 restarts", "r1→r2 Promise{votes={}}"] {
            assert!(diagram.contains(cause), "{diagram}");
        }
        assert_eq!(diagram.matches("floor").count(), 1, "the other floors are unrelated: {diagram}");
    }
}
