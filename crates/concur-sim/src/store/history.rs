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
use concur_core::{ApplyContext, Freshness, ReplicaId, StateMachine, Wire};
use concur_kv::{Answer, Config, Kv, Ordering, Reply, Revision};
use std::collections::BTreeMap;

/// The search-based checker runs on one seed in this many.
const SEARCH_INTERVAL: u64 = 8;

/// An operation's position in a chain: commands have even positions, and reads the odd ones between them.
pub(super) type ChainPosition = u64;

/// An operation with its position in each chain.
#[derive(Clone)]
struct PositionedOp<'a> {
    entry: &'a HistoryEntry,
    positions: Vec<(ChainId, ChainPosition)>,
}

/// The values of each key along its chain.
type Versions = BTreeMap<u8, Vec<(u64, Option<(Bytes, Revision)>)>>;

pub(super) fn check(spec: &Group, history: &History<'_>) -> Verdict {
    let entries: Vec<&HistoryEntry> = history.entries().collect();
    if let Err(violation) = check_positions(spec, history, &entries).and_then(|positions| read_levels::check(history, &positions)) {
        return Verdict::Violated(violation);
    }
    if history.seed.is_multiple_of(SEARCH_INTERVAL) { linearizability::check(spec, &entries) } else { Verdict::Valid }
}

fn check_positions(spec: &Group, history: &History<'_>, entries: &[&HistoryEntry]) -> Result<read_levels::OpPositions, Violation> {
    let versions = replay(spec, history)?;
    let mut positioned = Vec::with_capacity(entries.len());
    let mut eventual_reads = Vec::new();
    let mut all = read_levels::OpPositions::new();
    for &entry in entries {
        if entry.operation.act.is_read() {
            let Some(positions) = check_read(spec, history, &versions, entry)? else { continue };
            all.insert(entry.id, positions.clone());
            match entry.level {
                Freshness::Strong => positioned.push(PositionedOp { entry, positions }),
                Freshness::Eventual if !history.was_served_without_quorum(&entry.query) => {
                    eventual_reads.push(PositionedOp { entry, positions })
                }
                _ => {}
            }
        } else if let Some(applied) = history.applied_command(entry.id) {
            let positions: Vec<_> = applied.positions.iter().map(|&(chain, count)| (chain, 2 * count)).collect();
            all.insert(entry.id, positions.clone());
            positioned.push(PositionedOp { entry, positions });
        } else if entry.returned.is_some() {
            return Err(Violation::new("lost", format!("{} was acknowledged but never applied", entry.id)));
        }
    }
    positioned.sort_by_key(|positioned| (positioned.entry.invoked, positioned.entry.id));
    for chain in 0..=spec.keys {
        check_real_time("linearizability", &positioned, chain)?;
    }
    check_member_monotonicity(spec, &positioned, eventual_reads)?;
    if spec.ordering == Ordering::PerKey {
        check_acyclic(&positioned)?;
    }
    Ok(all)
}

/// Replays all commands on an empty store and compares the replies.
fn replay(spec: &Group, history: &History<'_>) -> Result<Versions, Violation> {
    let mut kv = Kv::new(Config { ordering: spec.ordering, ..Config::default() });
    let mut versions = Versions::new();
    for applied in history.applied_commands() {
        let reply = kv.apply(&applied.body, &ApplyContext { time_ms: 0 });
        if reply != applied.reply {
            let (first, now) = (Reply::from_bytes(&applied.reply), Reply::from_bytes(&reply));
            let message = format!("{} returned {first:?}, but replaying it in order returns {now:?}", applied.op);
            return Err(Violation::new("replay", message));
        }
        for number in 0..=spec.keys {
            let chain = chain_of(spec, number);
            let Some(&(_, count)) = applied.positions.iter().find(|(id, _)| *id == chain) else { continue };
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
    versions: &Versions,
    entry: &HistoryEntry,
) -> Result<Option<Vec<(ChainId, ChainPosition)>>, Violation> {
    if entry.returned.is_none() {
        return Ok(None);
    }
    let Ok(Reply::Read(Answer::Range(range))) = Reply::from_bytes(&entry.answer) else {
        return Err(Violation::new("read", format!("{} was answered with {:?}", entry.id, Reply::from_bytes(&entry.answer))));
    };
    let Some(seen) = history.observed_chains(&entry.query) else {
        return Err(Violation::new("read", format!("{} was answered, but no replica served its query", entry.id)));
    };
    let count = |chain: ChainId| seen.iter().find(|(id, _)| *id == chain).map_or(0, |&(_, count)| count);
    let mut positions = Vec::new();
    let mut expected = Vec::new();
    for number in workload::keys(&entry.operation, spec.keys) {
        let chain = chain_of(spec, number);
        if !positions.iter().any(|(id, _)| *id == chain) {
            positions.push((chain, 2 * count(chain) + 1));
        }
        let key_versions = versions.get(&number).map_or(&[][..], |key_versions| &key_versions[..]);
        let index = key_versions.partition_point(|&(at, _)| at <= count(chain));
        if let Some((_, Some((value, revision)))) = index.checked_sub(1).map(|index| &key_versions[index]) {
            expected.push((key(number), value.clone(), *revision));
        }
    }
    let found: Vec<_> = range.kvs.into_iter().map(|kv| (kv.key, kv.value, kv.mod_revision)).collect();
    if found != expected {
        let message = format!("{:?} {} at {positions:?} returned {found:?}, expected {expected:?}", entry.operation.act, entry.id);
        return Err(Violation::new("read", message));
    }
    Ok(Some(positions))
}

/// Checks that a request that reaches a member after it answered another is not ordered before that one, at any read level and for any
/// client.
fn check_member_monotonicity(
    spec: &Group,
    positioned: &[PositionedOp<'_>],
    eventual_reads: Vec<PositionedOp<'_>>,
) -> Result<(), Violation> {
    let mut members: BTreeMap<ReplicaId, Vec<PositionedOp<'_>>> = BTreeMap::new();
    for positioned in eventual_reads {
        members.entry(positioned.entry.answered_by).or_default().push(positioned);
    }
    for (member, mut ops) in members {
        ops.extend(
            positioned.iter().filter(|positioned| positioned.entry.returned.is_some() && positioned.entry.answered_by == member).cloned(),
        );
        ops.sort_by_key(|positioned| (positioned.entry.invoked, positioned.entry.id));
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
    let mut returned: Vec<(&HistoryEntry, ChainPosition)> = ops.iter().copied().filter(|(entry, _)| entry.returned.is_some()).collect();
    returned.sort_by_key(|(entry, _)| entry.returned);
    let mut returned = returned.into_iter().peekable();
    let mut latest: Option<(&HistoryEntry, ChainPosition)> = None;
    for (entry, position) in ops {
        while let Some(before) = returned.next_if(|(before, _)| before.returned < Some(entry.invoked)) {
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
    let mut timeline: Vec<_> = positioned.iter().enumerate().map(|(index, positioned)| (positioned.entry.invoked, false, index)).collect();
    timeline.extend(positioned.iter().enumerate().filter_map(|(index, positioned)| Some((positioned.entry.returned?, true, index))));
    timeline.sort_unstable();
    let mut now = graph.add_node();
    for (_, returns, index) in timeline {
        if returns {
            let next = graph.add_node();
            graph.add_edge(now, next);
            graph.add_edge(index, next);
            now = next;
        } else {
            graph.add_edge(now, index);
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
    incoming: Vec<usize>,
}

impl Graph {
    fn new(nodes: usize) -> Self {
        Self { edges: vec![Vec::new(); nodes], incoming: vec![0; nodes] }
    }

    fn add_node(&mut self) -> usize {
        self.edges.push(Vec::new());
        self.incoming.push(0);
        self.edges.len() - 1
    }

    fn add_edge(&mut self, from: usize, to: usize) {
        self.edges[from].push(to);
        self.incoming[to] += 1;
    }

    /// The nodes that remain after repeatedly removing those without a predecessor.
    fn find_cycle(mut self) -> Option<Vec<usize>> {
        let mut free: Vec<usize> = (0..self.edges.len()).filter(|&node| self.incoming[node] == 0).collect();
        while let Some(node) = free.pop() {
            for to in std::mem::take(&mut self.edges[node]) {
                self.incoming[to] -= 1;
                if self.incoming[to] == 0 {
                    free.push(to);
                }
            }
        }
        let remaining: Vec<usize> = (0..self.incoming.len()).filter(|&node| self.incoming[node] > 0).collect();
        (!remaining.is_empty()).then_some(remaining)
    }
}
