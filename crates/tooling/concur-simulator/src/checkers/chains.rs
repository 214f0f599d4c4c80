//! Conflicting commands form *chains*. A total order has one chain of all commands; per-key ordering has one chain for each key, of the
//! commands that write it. A chain is a count and a hash of its commands and their replies, stored durably with the rest of the state.
//!
//! If a replica applies conflicting commands in a different order, or skips one, repeats one or replies differently, its chain diverges at
//! that command. This holds whether it applied the command directly, replayed it from its log or received it in a snapshot. The chains also
//! tell exactly which commands a read saw.

use bytes::Bytes;
use std::collections::BTreeMap;

/// Identifies a chain of conflicting commands: 0 under a total order, or the key's number under per-key ordering.
pub type ChainId = u8;

/// A chain's length and hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Chain {
    pub count: u64,
    pub hash: u64,
}

/// The hash of each chain after each of its commands. The first replica to apply a command records it, and all others must match.
#[derive(Debug, Default)]
pub struct ChainHistory(BTreeMap<ChainId, Vec<u64>>);

impl ChainHistory {
    /// Returns whether no replica has applied this command before, or else the chain and the position at which it diverges.
    pub fn record(&mut self, record: &ApplyRecord) -> Result<bool, (ChainId, u64)> {
        let mut is_first = None;
        for &(id, Chain { count, hash }) in &record.chains {
            let hashes = self.0.entry(id).or_default();
            let extends_chain = hashes.len() as u64 + 1 == count;
            hashes.extend(extends_chain.then_some(hash));
            if *is_first.get_or_insert(extends_chain) != extends_chain || hashes.get(count as usize - 1) != Some(&hash) {
                return Err((id, count));
            }
        }
        Ok(is_first == Some(true))
    }

    /// Whether these chains are the whole history.
    pub fn is_caught_up(&self, chains: &BTreeMap<ChainId, Chain>) -> bool {
        self.0.iter().all(|(id, hashes)| chains.get(id).is_some_and(|chain| chain.count == hashes.len() as u64))
    }

    /// The id and the length of the first of these chains that is not a prefix of the history.
    pub fn find_divergence(&self, chains: &BTreeMap<ChainId, Chain>) -> Option<(ChainId, u64)> {
        let known_hash = |id: ChainId, count: u64| self.0.get(&id)?.get(count as usize - 1).copied();
        let divergent = chains.iter().find(|&(&id, chain)| chain.count > 0 && known_hash(id, chain.count) != Some(chain.hash));
        divergent.map(|(&id, chain)| (id, chain.count))
    }

    /// Forgets all but the first commands of each chain.
    pub fn truncate(&mut self, count: u64) {
        self.0.values_mut().for_each(|hashes| hashes.truncate(count as usize));
    }
}

/// The record of an applied command.
#[derive(Debug, Clone)]
pub struct ApplyRecord {
    /// The chains that the command extended, in their state after it.
    pub chains: Vec<(ChainId, Chain)>,
    pub body: Bytes,
    pub reply: Bytes,
    pub time_ms: u64,
}

/// The record of a served query, with each chain's length at that time.
#[derive(Debug, Clone)]
pub(crate) struct QueryRecord {
    pub(crate) query: Bytes,
    pub(crate) chains: Vec<(ChainId, u64)>,
}

/// The records since the last call of `take_records`.
#[derive(Debug, Default)]
pub struct MachineRecords {
    pub applied_commands: Vec<ApplyRecord>,
    pub(crate) queries: Vec<QueryRecord>,
}
