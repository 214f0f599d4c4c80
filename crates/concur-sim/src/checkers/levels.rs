//! Checks whole histories against what each read level promises.
//!
//! Every operation has its places in the chains of commands ([`history`](super::history)). They determine what each client had seen and
//! written when it asked, including through tokens from other clients, and so the earliest place that its read may have:
//! - `causal`: after what the client has seen and written, and after what the writers of that had seen and written, on any key;
//! - `monotonic`: after what it has read;
//! - `read-your-writes`: after what it has written;
//! - `bounded`: after every command that was acknowledged longer ago than the bound.

use crate::checkers::history::Place;
use crate::checkers::ledger::{Ledger, Violation};
use crate::checkers::witness::ChainId;
use crate::requests::OpId;
use crate::world::client::{Client, Event};
use concur_core::{Freshness, Time};
use std::collections::BTreeMap;

/// The places of operations, as far as they were answered or applied.
pub(super) type Places = BTreeMap<OpId, Vec<(ChainId, Place)>>;

/// A place in each chain.
type Floor = BTreeMap<ChainId, Place>;

/// What a client knows at one moment.
#[derive(Debug, Clone, Default)]
struct Past {
    /// What it has read, and what others handed on.
    read: Floor,
    /// What it has seen: that, and whatever the writers of it had seen and written.
    seen: Floor,
    written: Floor,
}

fn raise(floor: &mut Floor, places: impl IntoIterator<Item = (ChainId, Place)>) {
    for (chain, place) in places {
        let known = floor.entry(chain).or_default();
        *known = place.max(*known);
    }
}

impl Past {
    /// All that it has seen or written.
    fn all(&self) -> Floor {
        let mut all = self.seen.clone();
        raise(&mut all, self.written.clone());
        all
    }

    fn floor(&self, level: Freshness) -> Floor {
        match level {
            Freshness::Causal => self.all(),
            Freshness::Monotonic => self.read.clone(),
            Freshness::ReadYourWrites => self.written.clone(),
            _ => Floor::new(),
        }
    }
}

/// What the writers of a chain had seen and written, up to each of its commands.
#[derive(Default)]
struct Writers {
    chains: BTreeMap<ChainId, Vec<OpId>>,
    pasts: BTreeMap<OpId, Floor>,
    joined: BTreeMap<ChainId, Vec<Floor>>,
}

impl Writers {
    fn new(ledger: &Ledger) -> Self {
        let mut writers = Self::default();
        for executed in &ledger.executed {
            for &(chain, count) in &executed.places {
                let ops = writers.chains.entry(chain).or_default();
                assert_eq!(ops.len() as u64 + 1, count, "commands come in the order of their chains");
                ops.push(executed.op);
            }
        }
        writers
    }

    /// The causal past of the first `count` commands of a chain. A read that saw them was answered after they were sent.
    fn up_to(&mut self, chain: ChainId, count: u64) -> Floor {
        let (Some(ops), joined) = (self.chains.get(&chain), self.joined.entry(chain).or_default()) else { return Floor::new() };
        while (joined.len() as u64) < count {
            let mut next = joined.last().cloned().unwrap_or_default();
            raise(&mut next, self.pasts.get(&ops[joined.len()]).cloned().unwrap_or_default());
            joined.push(next);
        }
        count.checked_sub(1).map(|last| joined[last as usize].clone()).unwrap_or_default()
    }
}

pub(super) fn check(ledger: &Ledger, clients: &[Client], places: &Places) -> Result<(), Violation> {
    check_tokens(ledger, clients, places)?;
    check_bounds(clients, places)
}

/// Goes through all operations in the order in which they were asked for and answered.
fn check_tokens(ledger: &Ledger, clients: &[Client], places: &Places) -> Result<(), Violation> {
    let mut moments: Vec<(Time, bool, usize, usize)> = Vec::new();
    for (index, client) in clients.iter().enumerate() {
        for (number, event) in client.history.iter().enumerate() {
            moments.push((event.invoked, true, index, number));
            // A command that the client did not wait for is in no token.
            moments.extend(event.returned.filter(|_| event.awaited).map(|at| (at, false, index, number)));
        }
    }
    moments.sort_unstable();
    let mut writers = Writers::new(ledger);
    // What each client knows after so many of its operations.
    let mut known: Vec<Vec<Past>> = clients.iter().map(|_| vec![Past::default()]).collect();
    for (_, asks, index, number) in moments {
        let event = &clients[index].history[number];
        if asks {
            let mut past = known[index][number].clone();
            if let Some((giver, after)) = event.handed {
                let given = known[giver][after].all();
                raise(&mut past.read, given.clone());
                raise(&mut past.seen, given);
            }
            if clients[index].freshness.uses_token() && event.awaited && !event.operation.act.is_read() {
                writers.pasts.insert(event.id, past.all());
            }
            known[index].truncate(number + 1);
            known[index][number] = past.clone();
            known[index].push(past);
            continue;
        }
        let Some(places) = places.get(&event.id) else { continue };
        if event.operation.act.is_read() {
            hold(event, &known[index][number].floor(event.level), places)?;
        }
        let mut came = Floor::new();
        for &(chain, place) in places.iter().filter(|_| event.operation.act.is_read()) {
            raise(&mut came, writers.up_to(chain, place / 2));
        }
        let past = &mut known[index][number + 1];
        if event.operation.act.is_read() {
            raise(&mut past.read, places.iter().copied());
            raise(&mut past.seen, places.iter().copied().chain(came));
        } else {
            raise(&mut past.written, places.iter().copied());
        }
    }
    Ok(())
}

/// A read must see every command that was acknowledged longer ago than its bound. The clock that measured the bound may run slow by a
/// tenth.
fn check_bounds(clients: &[Client], places: &Places) -> Result<(), Violation> {
    let events = || clients.iter().flat_map(|client| &client.history);
    let written = events().filter(|event| !event.operation.act.is_read());
    let mut acknowledged: Vec<(Time, &Event)> = written.filter_map(|event| Some((event.returned?, event))).collect();
    acknowledged.sort_unstable_by_key(|(at, event)| (*at, event.id));
    let mut reads: Vec<(Time, &Event)> = Vec::new();
    for event in events().filter(|event| event.returned.is_some()) {
        if let Freshness::Bounded(age) = event.level {
            reads.push((Time(event.invoked.0.saturating_sub(age.as_nanos() as u64 * 10 / 9 + 1)), event));
        }
    }
    reads.sort_unstable_by_key(|(since, event)| (*since, event.id));
    let (mut floor, mut acknowledged) = (Floor::new(), acknowledged.into_iter().peekable());
    for (since, event) in reads {
        while let Some((_, before)) = acknowledged.next_if(|(at, _)| *at < since) {
            raise(&mut floor, places.get(&before.id).into_iter().flatten().copied());
        }
        hold(event, &floor, places.get(&event.id).map_or(&[][..], |places| places))?;
    }
    Ok(())
}

fn hold(event: &Event, floor: &Floor, places: &[(ChainId, Place)]) -> Result<(), Violation> {
    for (chain, place) in places {
        let least = floor.get(chain).copied().unwrap_or_default();
        if least > *place {
            let message = format!("a read at level {}, {}, stands at {place} of chain {chain} and misses {least}", event.level, event.id);
            return Err(Violation::new(event.level.name(), message));
        }
    }
    Ok(())
}
