//! Checks the clients' complete histories against the commands that the replicas applied.
//!
//! The [`History`] records the order in which conflicting commands were applied, and the prefix of that order that each read
//! saw. The checker therefore need not search for an order. It checks five properties, each in nearly linear time:
//! - Replaying the commands in that order on an empty store gives the replies that the clients received.
//! - Every read, including a weak one, returns exactly the state at its position.
//! - Positions respect real time: a command or strong read that began after another completed is ordered after it.
//! - A member never serves an older state than it served before, even for weak reads and across restarts. The one exception is a member
//!   that has found no quorum within three election timeouts of its start, which may serve its applied state.
//! - With per-key ordering, the per-key orders and real time together have no cycle, so multi-key operations are atomic.
//!
//! A sample of the histories also goes to an independent checker that does not use positions: [`linearizability`](super::linearizability).

use super::workload::{self, key};
use super::{linearizability, read_levels};
use crate::checkers::ledger::Violation;
use crate::kind::{ChainId, History, HistoryEntry};
use crate::outcome::Verdict;
use crate::schedule::Group;
use bytes::Bytes;
use concur_base::{ApplyContext, Level, ReplicaId, StateMachine, Wire};
use concur_kv::{Answer, Config, Kv, Ordering, Reply, Revision};
use std::collections::BTreeMap;

/// The search-based checker runs on one seed in this many.
const SEARCH_SEED_INTERVAL: u64 = 8;

/// An operation's position in a chain: commands have even positions, and reads the odd ones between them.
pub(super) type ChainPosition = u64;

/// An operation with its position in each chain.
#[derive(Clone)]
struct PositionedOp<'a> {
    entry: &'a HistoryEntry,
    positions: Vec<(ChainId, ChainPosition)>,
}

/// The values of each key along its chain.
type KeyVersions = BTreeMap<u8, Vec<(u64, Option<(Bytes, Revision)>)>>;

pub(super) fn check(spec: &Group, history: &History<'_>) -> Verdict {
    let entries: Vec<&HistoryEntry> = history.entries().collect();
    if let Err(violation) = check_positions(spec, history, &entries).and_then(|positions| read_levels::check(history, &positions)) {
        return Verdict::Violated(violation);
    }
    if history.is_searchable && history.seed.is_multiple_of(SEARCH_SEED_INTERVAL) {
        linearizability::check(spec, &entries)
    } else {
        Verdict::Valid
    }
}

fn check_positions(spec: &Group, history: &History<'_>, entries: &[&HistoryEntry]) -> Result<read_levels::OpPositions, Violation> {
    let versions = replay(spec, history)?;
    let mut positioned = Vec::with_capacity(entries.len());
    let mut eventual_reads = Vec::new();
    let mut positions_by_op = read_levels::OpPositions::new();
    for &entry in entries {
        if entry.operation.act.is_read() {
            let Some(positions) = check_read(spec, history, &versions, entry)? else { continue };
            positions_by_op.insert(entry.id, positions.clone());
            match entry.level {
                Level::Strong => positioned.push(PositionedOp { entry, positions }),
                Level::Eventual if !history.was_served_without_quorum(&entry.query) => {
                    eventual_reads.push(PositionedOp { entry, positions })
                }
                _ => {}
            }
        } else if let Some(command) = history.applied_command(entry.id) {
            let positions: Vec<_> = command.positions.iter().map(|&(chain, count)| (chain, 2 * count)).collect();
            positions_by_op.insert(entry.id, positions.clone());
            positioned.push(PositionedOp { entry, positions });
        } else if entry.returned_at.is_some() {
            return Err(Violation::new("lost", format!("{} was acknowledged but never applied", entry.id)));
        }
    }
    positioned.sort_by_key(|positioned| (positioned.entry.invoked_at, positioned.entry.id));
    for chain in 0..=spec.keys {
        check_real_time("linearizability", &positioned, chain)?;
    }
    check_member_monotonicity(spec, &positioned, eventual_reads)?;
    if spec.ordering == Ordering::PerKey {
        check_acyclic(&positioned)?;
    }
    Ok(positions_by_op)
}

/// Replays all commands on an empty store and compares the replies.
fn replay(spec: &Group, history: &History<'_>) -> Result<KeyVersions, Violation> {
    let mut kv = Kv::new(Config { ordering: spec.ordering, ..Config::default() });
    let mut versions = KeyVersions::new();
    // The lease holder changes no key, and its replies depend on group time, which the replay lacks.
    for command in history.applied_commands().iter().filter(|command| command.op.client != workload::LEASE_HOLDER_CLIENT) {
        let reply = kv.apply(&command.body, &ApplyContext { time_ms: 0 });
        if reply != command.reply {
            let (original_reply, now) = (Reply::from_bytes(&command.reply), Reply::from_bytes(&reply));
            let message = format!("{} returned {original_reply:?}, but replaying it in order returns {now:?}", command.op);
            return Err(Violation::new("replay", message));
        }
        for number in 0..=spec.keys {
            let chain = chain_of(spec, number);
            let Some(&(_, count)) = command.positions.iter().find(|(id, _)| *id == chain) else { continue };
            let now = kv.get(&key(number)).map(|kv| (kv.value, kv.mod_revision));
            let key_versions = versions.entry(number).or_default();
            if key_versions.last().map(|(_, last)| last) != Some(&now) {
                key_versions.push((count, now));
            }
        }
    }
    Ok(versions)
}

fn chain_of(spec: &Group, number: u8) -> ChainId {
    if spec.ordering == Ordering::Total { 0 } else { number }
}

/// Checks that a read returned the state at its position. Returns that position for each chain.
fn check_read(
    spec: &Group,
    history: &History<'_>,
    versions: &KeyVersions,
    entry: &HistoryEntry,
) -> Result<Option<Vec<(ChainId, ChainPosition)>>, Violation> {
    if entry.returned_at.is_none() {
        return Ok(None);
    }
    let Ok(Reply::Read(Answer::Range(range))) = Reply::from_bytes(&entry.reply) else {
        return Err(Violation::new(
            "read",
            format!("the read {} got the unexpected reply {:?}", entry.id, Reply::from_bytes(&entry.reply)),
        ));
    };
    let Some(observed_chains) = history.observed_chains(&entry.query) else {
        return Err(Violation::new("read", format!("{} got a reply, but no replica served its query", entry.id)));
    };
    let chain_length = |chain: ChainId| observed_chains.iter().find(|(id, _)| *id == chain).map_or(0, |&(_, chain_length)| chain_length);
    let mut positions = Vec::new();
    let mut expected = Vec::new();
    for number in workload::touched_keys(&entry.operation, spec.keys) {
        let chain = chain_of(spec, number);
        if !positions.iter().any(|(id, _)| *id == chain) {
            positions.push((chain, 2 * chain_length(chain) + 1));
        }
        let key_versions = versions.get(&number).map_or(&[][..], |key_versions| &key_versions[..]);
        let index = key_versions.partition_point(|&(at, _)| at <= chain_length(chain));
        if let Some((_, Some((value, revision)))) = index.checked_sub(1).map(|index| &key_versions[index]) {
            expected.push((key(number), value.clone(), *revision));
        }
    }
    let actual: Vec<_> = range.kvs.into_iter().map(|kv| (kv.key, kv.value, kv.mod_revision)).collect();
    if actual != expected {
        let message = format!("{:?} {} at {positions:?} returned {actual:?}, expected {expected:?}", entry.operation.act, entry.id);
        return Err(Violation::new("read", message));
    }
    Ok(Some(positions))
}

/// Checks that a request that reaches a member after it replied to another is not ordered before that one, at any read level and for any
/// client.
fn check_member_monotonicity(
    spec: &Group,
    positioned: &[PositionedOp<'_>],
    eventual_reads: Vec<PositionedOp<'_>>,
) -> Result<(), Violation> {
    let mut members: BTreeMap<ReplicaId, Vec<PositionedOp<'_>>> = BTreeMap::new();
    for positioned in eventual_reads {
        members.entry(positioned.entry.replied_by).or_default().push(positioned);
    }
    for (member, mut ops) in members {
        ops.extend(
            positioned.iter().filter(|positioned| positioned.entry.returned_at.is_some() && positioned.entry.replied_by == member).cloned(),
        );
        ops.sort_by_key(|positioned| (positioned.entry.invoked_at, positioned.entry.id));
        for chain in 0..=spec.keys {
            check_real_time("stale read", &ops, chain)?;
        }
    }
    Ok(())
}

/// Checks that an operation that began after another completed is not ordered before it.
fn check_real_time(invariant: &'static str, positioned: &[PositionedOp<'_>], chain: ChainId) -> Result<(), Violation> {
    let position_of =
        |positioned: &PositionedOp<'_>| positioned.positions.iter().find(|(id, _)| *id == chain).map(|&(_, position)| position);
    let ops: Vec<(&HistoryEntry, ChainPosition)> =
        positioned.iter().filter_map(|positioned| Some((positioned.entry, position_of(positioned)?))).collect();
    let mut completed_ops: Vec<(&HistoryEntry, ChainPosition)> =
        ops.iter().copied().filter(|(entry, _)| entry.returned_at.is_some()).collect();
    completed_ops.sort_by_key(|(entry, _)| entry.returned_at);
    let mut completed_ops = completed_ops.into_iter().peekable();
    let mut latest: Option<(&HistoryEntry, ChainPosition)> = None;
    for (entry, position) in ops {
        while let Some(before) = completed_ops.next_if(|(before, _)| before.returned_at < Some(entry.invoked_at)) {
            if latest.is_none_or(|(_, latest_position)| before.1 > latest_position) {
                latest = Some(before);
            }
        }
        if let Some((before, latest_position)) = latest
            && latest_position > position
        {
            let message = format!(
                "{:?} {} is at position {position} of chain {chain}, before {:?} {} at {latest_position}, which completed before it began",
                entry.operation.act, entry.id, before.operation.act, before.id
            );
            return Err(Violation::new(invariant, message));
        }
    }
    Ok(())
}

/// Checks that the orders of all chains and real time together have no cycle.
fn check_acyclic(positioned: &[PositionedOp<'_>]) -> Result<(), Violation> {
    let mut graph = Graph::new(positioned.len());
    let mut chains: BTreeMap<ChainId, Vec<(ChainPosition, usize)>> = BTreeMap::new();
    for (index, positioned) in positioned.iter().enumerate() {
        for &(chain, position) in &positioned.positions {
            chains.entry(chain).or_default().push((position, index));
        }
    }
    for mut positions in chains.into_values() {
        positions.sort_unstable();
        // A barrier node between the operations of adjacent positions keeps the number of edges small.
        let mut barrier = None;
        for group in positions.chunk_by(|a, b| a.0 == b.0) {
            let next = graph.add_node();
            for &(_, index) in group {
                barrier.into_iter().for_each(|barrier| graph.add_edge(barrier, index));
                graph.add_edge(index, next);
            }
            barrier = Some(next);
        }
    }
    let mut timeline: Vec<_> =
        positioned.iter().enumerate().map(|(index, positioned)| (positioned.entry.invoked_at, false, index)).collect();
    timeline.extend(positioned.iter().enumerate().filter_map(|(index, positioned)| Some((positioned.entry.returned_at?, true, index))));
    timeline.sort_unstable();
    let mut time_node = graph.add_node();
    for (_, is_response, index) in timeline {
        if is_response {
            let next = graph.add_node();
            graph.add_edge(time_node, next);
            graph.add_edge(index, next);
            time_node = next;
        } else {
            graph.add_edge(time_node, index);
        }
    }
    match graph.find_cycle() {
        None => Ok(()),
        Some(nodes) => {
            let names: Vec<String> =
                nodes.into_iter().filter_map(|node| positioned.get(node)).map(|positioned| positioned.entry.id.to_string()).collect();
            Err(Violation::new("serializability", format!("these operations have no serial order: {}", names.join(", "))))
        }
    }
}

#[derive(Default)]
struct Graph {
    edges: Vec<Vec<usize>>,
    in_degrees: Vec<usize>,
}

impl Graph {
    fn new(nodes: usize) -> Self {
        Self { edges: vec![Vec::new(); nodes], in_degrees: vec![0; nodes] }
    }

    fn add_node(&mut self) -> usize {
        self.edges.push(Vec::new());
        self.in_degrees.push(0);
        self.edges.len() - 1
    }

    fn add_edge(&mut self, from: usize, to: usize) {
        self.edges[from].push(to);
        self.in_degrees[to] += 1;
    }

    /// The nodes that remain after repeatedly removing those without a predecessor.
    fn find_cycle(mut self) -> Option<Vec<usize>> {
        let mut source_nodes: Vec<usize> = (0..self.edges.len()).filter(|&node| self.in_degrees[node] == 0).collect();
        while let Some(node) = source_nodes.pop() {
            for to in std::mem::take(&mut self.edges[node]) {
                self.in_degrees[to] -= 1;
                if self.in_degrees[to] == 0 {
                    source_nodes.push(to);
                }
            }
        }
        let remaining: Vec<usize> = (0..self.in_degrees.len()).filter(|&node| self.in_degrees[node] > 0).collect();
        (!remaining.is_empty()).then_some(remaining)
    }
}
