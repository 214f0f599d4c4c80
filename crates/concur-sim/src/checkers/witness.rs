//! The state machine as a witness: it does what the store does, and notes what was applied and what was read where.
//!
//! Commands that conflict form chains: ordered totally, one chain of all commands; ordered per key, a chain for each key of the commands
//! that write it. A chain is a count and a hash over its commands and their replies, kept in the durable image like the rest of the state.
//! So two replicas that applied conflicting commands in different orders, or one of which skipped, repeated or answered differently, give
//! themselves away at the first command, whether they applied it, replayed it from their logs or got it in a snapshot; and a read knows
//! exactly which commands it saw.

use bytes::Bytes;
use concur_core::{At, Change, Corrupt, Footprint, StateMachine, StoredImage, Wire};
use concur_kv::{Config, Kv, Ordering, Query, Record, Revision};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A chain: 0 if ordered totally; a key's number if ordered per key.
pub(crate) type ChainId = u8;

/// A chain's length and hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Chain {
    pub(crate) count: u64,
    pub(crate) hash: u64,
}

/// One command that was applied.
#[derive(Debug, Clone)]
pub(crate) struct Applied {
    /// The chains that it extended, as they stand after it.
    pub(crate) chains: Vec<(ChainId, Chain)>,
    pub(crate) body: Bytes,
    pub(crate) reply: Bytes,
    pub(crate) time_ms: u64,
    /// What each revision changed, as a hash.
    pub(crate) changes: Vec<(Revision, u64)>,
}

/// One query that was answered, and each chain's length at that time.
#[derive(Debug, Clone)]
pub(crate) struct Looked {
    pub(crate) query: Bytes,
    pub(crate) chains: Vec<(ChainId, u64)>,
}

/// What was noted since it was last taken.
#[derive(Debug, Default)]
pub(crate) struct Notes {
    pub(crate) applied: Vec<Applied>,
    pub(crate) looked: Vec<Looked>,
}

/// The store, watched.
#[derive(Debug)]
pub(crate) struct Witness {
    kv: Kv,
    keys: u8,
    chains: BTreeMap<ChainId, Chain>,
    dirty: Vec<ChainId>,
    /// Reports everything and not what changed, as a machine does that keeps the default `changes`.
    everything: bool,
    notes: RefCell<Notes>,
}

/// The name of a key.
pub(crate) fn key(number: u8) -> Bytes {
    const KEYS: [&[u8]; 9] = [b"k0", b"k1", b"k2", b"k3", b"k4", b"k5", b"k6", b"k7", b"k8"];
    Bytes::from_static(KEYS[usize::from(number)])
}

const PREFIX: u8 = b'w';

/// A quick hash for fingerprints and chains, not for tables.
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

/// The same for one number.
pub(crate) fn mix_u64(hash: u64, number: u64) -> u64 {
    let product = u128::from(hash ^ number) * 0x9fb2_1c65_1e98_df25_u128;
    (product as u64 ^ (product >> 64) as u64).rotate_left(23) ^ number.wrapping_mul(0xd6e8_feb8_6659_fd93)
}

/// A hash over what a revision changed.
pub(crate) fn hash_of(records: &[Record]) -> u64 {
    records.iter().fold(0, |hash, record| mix(hash, record.as_ref()))
}

impl Witness {
    pub(crate) fn new(ordering: Ordering, keys: u8, everything: bool) -> Self {
        let kv = Kv::new(Config { ordering, ..Config::default() });
        Self { kv, keys, chains: BTreeMap::new(), dirty: Vec::new(), everything, notes: RefCell::default() }
    }

    /// Appends the notes since the last call to `into`.
    pub(crate) fn take_notes(&self, into: &mut Notes) {
        let mut notes = self.notes.borrow_mut();
        into.applied.append(&mut notes.applied);
        into.looked.append(&mut notes.looked);
    }

    /// The store.
    pub(crate) fn kv(&self) -> &Kv {
        &self.kv
    }

    /// The current state of each chain.
    pub(crate) fn chains(&self) -> &BTreeMap<ChainId, Chain> {
        &self.chains
    }

    fn touched(&self, command: &[u8]) -> Vec<ChainId> {
        if self.kv.config().ordering == Ordering::Total {
            return vec![0];
        }
        let Footprint::Spans { writes, .. } = self.kv.footprint(command) else { return (0..=self.keys).collect() };
        (0..=self.keys).filter(|&number| writes.iter().any(|span| span.contains(&key(number)))).collect()
    }

    fn extend(&mut self, id: ChainId, body: &[u8], reply: &[u8]) -> Chain {
        let chain = self.chains.entry(id).or_default();
        chain.count += 1;
        chain.hash = mix(mix(mix_u64(chain.hash, chain.count), body), reply);
        let chain = *chain;
        if !self.dirty.contains(&id) {
            self.dirty.push(id);
        }
        chain
    }

    fn entry(&self, id: ChainId) -> (Bytes, Bytes) {
        let chain = self.chains.get(&id).copied().unwrap_or_default();
        (Bytes::copy_from_slice(&[PREFIX, id]), (chain.count, chain.hash).to_bytes())
    }
}

impl StateMachine for Witness {
    fn footprint(&self, command: &[u8]) -> Footprint {
        self.kv.footprint(command)
    }

    fn apply(&mut self, command: &Bytes, at: &At) -> Bytes {
        let reply = self.kv.apply(command, at);
        let touched = self.touched(command);
        let chains = touched.into_iter().map(|id| (id, self.extend(id, command, &reply))).collect();
        let changes = self.kv.applied().chunk_by(|a, b| a.revision() == b.revision());
        let changes = changes.map(|records| (records[0].revision(), hash_of(records))).collect();
        let applied = Applied { chains, body: command.clone(), reply: reply.clone(), time_ms: at.time_ms, changes };
        self.notes.borrow_mut().applied.push(applied);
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
        self.notes.borrow_mut().looked.push(Looked { query: Bytes::copy_from_slice(query), chains });
        self.kv.query(query)
    }

    fn changes(&mut self) -> Vec<Change> {
        let mut changes = StateMachine::changes(&mut self.kv);
        if self.everything {
            self.dirty.clear();
            return Change::everything(self.image());
        }
        for id in std::mem::take(&mut self.dirty) {
            let (key, value) = self.entry(id);
            changes.push(Change { key, value: Some(value) });
        }
        changes
    }

    fn image(&self) -> Box<dyn Iterator<Item = (Bytes, Bytes)> + '_> {
        Box::new(StateMachine::image(&self.kv).chain(self.chains.keys().map(|&id| self.entry(id))))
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

    /// Loads the whole image too, and compares.
    fn resume(&mut self, image: Arc<dyn StoredImage>) -> Result<(), Corrupt> {
        let mut entries = Vec::new();
        image.scan(&[], &mut |key, value| {
            entries.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            true
        })?;
        self.load(&mut entries.into_iter())?;
        let loaded = (self.kv.digest(), self.kv.answer(&Query::Status));
        self.kv.resume(Arc::new(WithoutChains(image)))?;
        assert_eq!(self.kv.started_from_index().err(), None, "a store accepts the index that it wrote");
        assert_eq!((self.kv.digest(), self.kv.answer(&Query::Status)), loaded, "a store that resumes equals one that is loaded");
        Ok(())
    }

    fn index_changes(&mut self) -> Vec<Change> {
        self.kv.index_changes()
    }

    fn stored_in(&mut self, image: Arc<dyn StoredImage>) {
        self.kv.stored_in(image);
    }

    fn digest(&self) -> u64 {
        self.chains.iter().fold(self.kv.digest(), |hash, (&id, chain)| mix_u64(mix_u64(hash, u64::from(id)), chain.hash))
    }
}

/// The store's own part of a witness's image.
#[derive(Debug)]
struct WithoutChains(Arc<dyn StoredImage>);

impl StoredImage for WithoutChains {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Corrupt> {
        self.0.get(key)
    }

    fn scan(&self, from: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), Corrupt> {
        self.0.scan(from, &mut |key, value| matches!(key, [PREFIX, _]) || visit(key, value))
    }

    fn index(&self) -> Option<Arc<dyn StoredImage>> {
        self.0.index()
    }

    fn index_entries_min(&self) -> u64 {
        self.0.index_entries_min()
    }

    fn cache_bytes_max(&self) -> usize {
        self.0.cache_bytes_max()
    }
}
