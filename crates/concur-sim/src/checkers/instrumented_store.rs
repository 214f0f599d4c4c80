//! `InstrumentedStore` wraps the key-value store and records every command that it applies and every query that it serves.
//!
//! Conflicting commands form *chains*. A total order has one chain of all commands; per-key ordering has one chain for each key, of the
//! commands that write it. A chain is a count and a hash of its commands and their replies, stored durably with the rest of the state.
//!
//! If a replica applies conflicting commands in a different order, or skips one, repeats one or replies differently, its chain diverges at
//! that command. This holds whether it applied the command directly, replayed it from its log or received it in a snapshot. The chains also
//! tell exactly which commands a read saw.

use bytes::Bytes;
use concur_core::{ApplyContext, Change, Corrupt, Footprint, StateMachine, StoredState, Wire};
use concur_kv::{Config, Kv, Ordering, Query, Record, Revision};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Identifies a chain: 0 under a total order, or the key's number under per-key ordering.
pub(crate) type ChainId = u8;

/// A chain's length and hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Chain {
    pub(crate) count: u64,
    pub(crate) hash: u64,
}

/// One command that was applied.
#[derive(Debug, Clone)]
pub(crate) struct ApplyRecord {
    /// The chains that it extended, in their state after the command.
    pub(crate) chains: Vec<(ChainId, Chain)>,
    pub(crate) body: Bytes,
    pub(crate) reply: Bytes,
    pub(crate) time_ms: u64,
    /// A hash of each revision's changes.
    pub(crate) changes: Vec<(Revision, u64)>,
}

/// One query that was answered, and each chain's length at that time.
#[derive(Debug, Clone)]
pub(crate) struct QueryRecord {
    pub(crate) query: Bytes,
    pub(crate) chains: Vec<(ChainId, u64)>,
}

/// The records since the last call of `take_records`.
#[derive(Debug, Default)]
pub(crate) struct StoreRecords {
    pub(crate) applied: Vec<ApplyRecord>,
    pub(crate) queries: Vec<QueryRecord>,
}

/// The key-value store with its chains and records.
#[derive(Debug)]
pub(crate) struct InstrumentedStore {
    kv: Kv,
    keys: u8,
    chains: BTreeMap<ChainId, Chain>,
    dirty: Vec<ChainId>,
    /// Whether to report the full state instead of the changes, like a state machine that keeps the default `changes`.
    reports_full_state: bool,
    records: RefCell<StoreRecords>,
}

/// The name of a key.
pub(crate) fn key(number: u8) -> Bytes {
    const KEYS: [&[u8]; 9] = [b"k0", b"k1", b"k2", b"k3", b"k4", b"k5", b"k6", b"k7", b"k8"];
    Bytes::from_static(KEYS[usize::from(number)])
}

const PREFIX: u8 = b'w';

/// A fast hash for fingerprints and chains. It is not suitable for hash tables.
pub(crate) fn mix(hash: u64, bytes: &[u8]) -> u64 {
    let mut hash = hash ^ (bytes.len() as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mut chunks = bytes.chunks_exact(8);
    for chunk in &mut chunks {
        hash = mix_u64(hash, u64::from_le_bytes(chunk.try_into().expect("eight bytes")));
    }
    let mut last = [0; 8];
    last[..chunks.remainder().len()].copy_from_slice(chunks.remainder());
    mix_u64(hash, u64::from_le_bytes(last))
}

/// Like [`mix`], for one number.
pub(crate) fn mix_u64(hash: u64, number: u64) -> u64 {
    let product = u128::from(hash ^ number) * 0x9fb2_1c65_1e98_df25_u128;
    (product as u64 ^ (product >> 64) as u64).rotate_left(23) ^ number.wrapping_mul(0xd6e8_feb8_6659_fd93)
}

/// A hash of a revision's changes.
pub(crate) fn hash_of(records: &[Record]) -> u64 {
    records.iter().fold(0, |hash, record| mix(hash, record.as_ref()))
}

impl InstrumentedStore {
    pub(crate) fn new(ordering: Ordering, keys: u8, reports_full_state: bool) -> Self {
        let kv = Kv::new(Config { ordering, ..Config::default() });
        Self { kv, keys, chains: BTreeMap::new(), dirty: Vec::new(), reports_full_state, records: RefCell::default() }
    }

    /// Moves the records since the last call to `into`.
    pub(crate) fn take_records(&self, into: &mut StoreRecords) {
        let mut records = self.records.borrow_mut();
        into.applied.append(&mut records.applied);
        into.queries.append(&mut records.queries);
    }

    /// The store.
    pub(crate) fn kv(&self) -> &Kv {
        &self.kv
    }

    /// The current state of each chain.
    pub(crate) fn chains(&self) -> &BTreeMap<ChainId, Chain> {
        &self.chains
    }

    fn touched_chains(&self, command: &[u8]) -> Vec<ChainId> {
        if self.kv.config().ordering == Ordering::Total {
            return vec![0];
        }
        let Footprint::Spans { writes, .. } = self.kv.footprint(command) else { return (0..=self.keys).collect() };
        (0..=self.keys).filter(|&number| writes.iter().any(|span| span.contains(&key(number)))).collect()
    }

    fn extend_chain(&mut self, id: ChainId, body: &[u8], reply: &[u8]) -> Chain {
        let chain = self.chains.entry(id).or_default();
        chain.count += 1;
        chain.hash = mix(mix(mix_u64(chain.hash, chain.count), body), reply);
        let chain = *chain;
        if !self.dirty.contains(&id) {
            self.dirty.push(id);
        }
        chain
    }

    fn chain_entry(&self, id: ChainId) -> (Bytes, Bytes) {
        let chain = self.chains.get(&id).copied().unwrap_or_default();
        (Bytes::copy_from_slice(&[PREFIX, id]), (chain.count, chain.hash).to_bytes())
    }
}

impl StateMachine for InstrumentedStore {
    fn footprint(&self, command: &[u8]) -> Footprint {
        self.kv.footprint(command)
    }

    fn apply(&mut self, command: &Bytes, at: &ApplyContext) -> Bytes {
        let reply = self.kv.apply(command, at);
        let touched = self.touched_chains(command);
        let chains = touched.into_iter().map(|id| (id, self.extend_chain(id, command, &reply))).collect();
        let changes = self.kv.applied().chunk_by(|a, b| a.revision() == b.revision());
        let changes = changes.map(|records| (records[0].revision(), hash_of(records))).collect();
        let applied = ApplyRecord { chains, body: command.clone(), reply: reply.clone(), time_ms: at.time_ms, changes };
        self.records.borrow_mut().applied.push(applied);
        reply
    }

    fn preload_commands(&self, commands: &mut dyn Iterator<Item = &[u8]>) {
        self.kv.preload_commands(commands);
    }

    fn elapse(&mut self, by_ms: u64) {
        self.kv.elapse(by_ms);
    }

    fn awaits_time(&self) -> bool {
        self.kv.awaits_time()
    }

    fn deadline_allowance_ms(&self) -> Option<u64> {
        self.kv.deadline_allowance_ms()
    }

    fn set_deadline_allowance_ms(&mut self, allowance_ms: u64) {
        self.kv.set_deadline_allowance_ms(allowance_ms);
    }

    fn query(&self, query: &[u8]) -> Bytes {
        let chains = self.chains.iter().map(|(&id, chain)| (id, chain.count)).collect();
        self.records.borrow_mut().queries.push(QueryRecord { query: Bytes::copy_from_slice(query), chains });
        self.kv.query(query)
    }

    fn changes(&mut self) -> Vec<Change> {
        let mut changes = StateMachine::changes(&mut self.kv);
        if self.reports_full_state {
            self.dirty.clear();
            return Change::full_state(self.image());
        }
        for id in std::mem::take(&mut self.dirty) {
            let (key, value) = self.chain_entry(id);
            changes.push(Change { key, value: Some(value) });
        }
        changes
    }

    fn image(&self) -> Box<dyn Iterator<Item = (Bytes, Bytes)> + '_> {
        Box::new(StateMachine::image(&self.kv).chain(self.chains.keys().map(|&id| self.chain_entry(id))))
    }

    fn load(&mut self, entries: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<(), Corrupt> {
        self.chains.clear();
        self.dirty.clear();
        let mut inner = Vec::new();
        for (key, value) in entries {
            match key[..] {
                [PREFIX, id] => {
                    let (count, hash) = Wire::from_bytes(&value)?;
                    self.chains.insert(id, Chain { count, hash });
                }
                _ => inner.push((key, value)),
            }
        }
        self.kv.load(&mut inner.into_iter())
    }

    /// Also loads the whole stored state, and checks that both ways give the same store.
    fn resume(&mut self, state: Arc<dyn StoredState>) -> Result<(), Corrupt> {
        let mut entries = Vec::new();
        state.scan(&[], &mut |key, value| {
            entries.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            true
        })?;
        self.load(&mut entries.into_iter())?;
        let loaded = (self.kv.digest(), self.kv.answer(&Query::Status));
        self.kv.resume(Arc::new(StateWithoutChains(state)))?;
        assert_eq!(self.kv.started_from_index().err(), None, "a store accepts the index that it wrote");
        assert_eq!((self.kv.digest(), self.kv.answer(&Query::Status)), loaded, "a resumed store equals a fully loaded one");
        Ok(())
    }

    fn index_changes(&mut self) -> Vec<Change> {
        self.kv.index_changes()
    }

    fn stored_in(&mut self, state: Arc<dyn StoredState>) {
        self.kv.stored_in(state);
    }

    fn digest(&self) -> u64 {
        self.chains.iter().fold(self.kv.digest(), |hash, (&id, chain)| mix_u64(mix_u64(hash, u64::from(id)), chain.hash))
    }
}

/// The stored state of an [`InstrumentedStore`] without its chain entries.
#[derive(Debug)]
struct StateWithoutChains(Arc<dyn StoredState>);

impl StoredState for StateWithoutChains {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Corrupt> {
        self.0.get(key)
    }

    fn scan(&self, from: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), Corrupt> {
        self.0.scan(from, &mut |key, value| matches!(key, [PREFIX, _]) || visit(key, value))
    }

    fn index(&self) -> Option<Arc<dyn StoredState>> {
        self.0.index()
    }

    fn index_entries_min(&self) -> u64 {
        self.0.index_entries_min()
    }

    fn cache_bytes_max(&self) -> usize {
        self.0.cache_bytes_max()
    }
}
