//! Checks complete histories against the guarantee of each read level.
//!
//! Every operation has a position in the command chains ([`history`](super::history)). The positions determine what each client had
//! observed and written when it sent a request, including through other clients' tokens. That gives the earliest position that a read may
//! have:
//! - `causal`: after everything that the client observed or wrote, and after everything that those values' writers had observed or written,
//!   on any key;
//! - `monotonic`: after the client's earlier reads;
//! - `read-your-writes`: after the client's writes;
//! - `bounded`: after every command that was acknowledged longer ago than the bound.

use super::history::ChainPosition;
use crate::checkers::ledger::Violation;
use crate::kind::{ChainId, ClientHistory, History, HistoryEntry, OpId};
use concur_base::{Level, Time};
use std::collections::BTreeMap;

/// The positions of the operations that got a reply or were applied.
pub(super) type OpPositions = BTreeMap<OpId, Vec<(ChainId, ChainPosition)>>;

/// A lower bound on the position in each chain.
type MinPositions = BTreeMap<ChainId, ChainPosition>;

/// A client's causal past at one moment.
#[derive(Debug, Clone, Default)]
struct CausalPast {
    /// The client's reads, and the positions in tokens that other clients passed to it.
    read_positions: MinPositions,
    /// The positions in `read_positions`, and everything that those values' writers had observed or written.
    observed_positions: MinPositions,
    written_positions: MinPositions,
}

fn merge_max(min_positions: &mut MinPositions, positions: impl IntoIterator<Item = (ChainId, ChainPosition)>) {
    for (chain, position) in positions {
        let current = min_positions.entry(chain).or_default();
        *current = position.max(*current);
    }
}

impl CausalPast {
    /// Everything that the client has observed or written.
    fn all_positions(&self) -> MinPositions {
        let mut all = self.observed_positions.clone();
        merge_max(&mut all, self.written_positions.clone());
        all
    }

    fn min_positions(&self, level: Level) -> MinPositions {
        match level {
            Level::Causal => self.all_positions(),
            Level::Monotonic => self.read_positions.clone(),
            Level::ReadYourWrites => self.written_positions.clone(),
            _ => MinPositions::new(),
        }
    }
}

/// The causal past of a chain's writers, up to each of its commands.
#[derive(Default)]
struct WriterPasts {
    ops_by_chain: BTreeMap<ChainId, Vec<OpId>>,
    pasts: BTreeMap<OpId, MinPositions>,
    cumulative_pasts: BTreeMap<ChainId, Vec<MinPositions>>,
}

impl WriterPasts {
    fn new(history: &History<'_>) -> Self {
        let mut writers = Self::default();
        for command in history.applied_commands() {
            for &(chain, count) in &command.positions {
                let ops = writers.ops_by_chain.entry(chain).or_default();
                assert_eq!(ops.len() as u64 + 1, count, "commands are recorded in chain order");
                ops.push(command.op);
            }
        }
        writers
    }

    /// The causal past of the first `count` commands of a chain. A read that saw them was served after they were sent.
    fn causal_past(&mut self, chain: ChainId, count: u64) -> MinPositions {
        let (Some(ops), joined) = (self.ops_by_chain.get(&chain), self.cumulative_pasts.entry(chain).or_default()) else {
            return MinPositions::new();
        };
        while (joined.len() as u64) < count {
            let mut next = joined.last().cloned().unwrap_or_default();
            merge_max(&mut next, self.pasts.get(&ops[joined.len()]).cloned().unwrap_or_default());
            joined.push(next);
        }
        count.checked_sub(1).map(|last| joined[last as usize].clone()).unwrap_or_default()
    }
}

pub(super) fn check(history: &History<'_>, positions: &OpPositions) -> Result<(), Violation> {
    check_tokens(history, positions)?;
    check_staleness_bounds(&history.clients, positions)
}

/// Checks the token-based levels by visiting all invocations and responses in time order.
fn check_tokens(history: &History<'_>, positions: &OpPositions) -> Result<(), Violation> {
    let clients = &history.clients;
    let mut timeline: Vec<(Time, bool, usize, usize)> = Vec::new();
    for (client_index, client) in clients.iter().enumerate() {
        for (number, entry) in client.entries.iter().enumerate() {
            timeline.push((entry.invoked_at, true, client_index, number));
            // A command that the client did not wait for is in no token.
            timeline.extend(entry.returned_at.filter(|_| entry.is_awaited).map(|at| (at, false, client_index, number)));
        }
    }
    timeline.sort_unstable();
    let mut writers = WriterPasts::new(history);
    // Each client's causal past after each of its operations.
    let mut client_pasts: Vec<Vec<CausalPast>> = clients.iter().map(|_| vec![CausalPast::default()]).collect();
    for (_, is_invocation, client_index, number) in timeline {
        let entry = &clients[client_index].entries[number];
        if is_invocation {
            let mut past = client_pasts[client_index][number].clone();
            if let Some((source_client, finished_count)) = entry.token_source {
                let inherited_positions = client_pasts[source_client][finished_count].all_positions();
                merge_max(&mut past.read_positions, inherited_positions.clone());
                merge_max(&mut past.observed_positions, inherited_positions);
            }
            if clients[client_index].weak_read_level.uses_token() && entry.is_awaited && !entry.operation.act.is_read() {
                writers.pasts.insert(entry.id, past.all_positions());
            }
            client_pasts[client_index].truncate(number + 1);
            client_pasts[client_index][number] = past.clone();
            client_pasts[client_index].push(past);
            continue;
        }
        let Some(positions) = positions.get(&entry.id) else { continue };
        if entry.operation.act.is_read() {
            check_min_positions(entry, &client_pasts[client_index][number].min_positions(entry.level), positions)?;
        }
        let mut dependencies = MinPositions::new();
        for &(chain, position) in positions.iter().filter(|_| entry.operation.act.is_read()) {
            merge_max(&mut dependencies, writers.causal_past(chain, position / 2));
        }
        let past = &mut client_pasts[client_index][number + 1];
        if entry.operation.act.is_read() {
            merge_max(&mut past.read_positions, positions.iter().copied());
            merge_max(&mut past.observed_positions, positions.iter().copied().chain(dependencies));
        } else {
            merge_max(&mut past.written_positions, positions.iter().copied());
        }
    }
    Ok(())
}

/// Checks that a bounded read sees every command that was acknowledged longer ago than its bound. The clock that measured the bound may run
/// 10% slow.
fn check_staleness_bounds(clients: &[ClientHistory<'_>], positions: &OpPositions) -> Result<(), Violation> {
    let entries = || clients.iter().flat_map(|client| client.entries);
    let writes = entries().filter(|entry| !entry.operation.act.is_read());
    let mut acknowledged_writes: Vec<(Time, &HistoryEntry)> = writes.filter_map(|entry| Some((entry.returned_at?, entry))).collect();
    acknowledged_writes.sort_unstable_by_key(|(at, entry)| (*at, entry.id));
    let mut reads: Vec<(Time, &HistoryEntry)> = Vec::new();
    for entry in entries().filter(|entry| entry.returned_at.is_some()) {
        if let Level::Bounded(bound) = entry.level {
            reads.push((Time(entry.invoked_at.0.saturating_sub(bound.as_nanos() as u64 * 10 / 9 + 1)), entry));
        }
    }
    reads.sort_unstable_by_key(|(cutoff, entry)| (*cutoff, entry.id));
    let (mut min_positions, mut acknowledged_writes) = (MinPositions::new(), acknowledged_writes.into_iter().peekable());
    for (cutoff, entry) in reads {
        while let Some((_, write)) = acknowledged_writes.next_if(|(at, _)| *at < cutoff) {
            merge_max(&mut min_positions, positions.get(&write.id).into_iter().flatten().copied());
        }
        check_min_positions(entry, &min_positions, positions.get(&entry.id).map_or(&[][..], |positions| positions))?;
    }
    Ok(())
}

fn check_min_positions(
    entry: &HistoryEntry,
    min_positions: &MinPositions,
    positions: &[(ChainId, ChainPosition)],
) -> Result<(), Violation> {
    for (chain, position) in positions {
        let minimum = min_positions.get(chain).copied().unwrap_or_default();
        if minimum > *position {
            let message = format!(
                "the {} read {} is at position {position} of chain {chain}, but must see position {minimum}",
                entry.level, entry.id
            );
            return Err(Violation::new(entry.level.name(), message));
        }
    }
    Ok(())
}
