//! `InstrumentedMachine` wraps a state machine, maintains its [chains](super::chains), and records every command that it applies and every
//! query that it serves.

use crate::checkers::chains::{ApplyRecord, Chain, ChainId, MachineRecords, QueryRecord};
use crate::hash::{mix, mix_u64};
use crate::kind::{Kind, Machine, Ordering};
use crate::schedule::Group;
use bytes::Bytes;
use concur_base::{ApplyContext, ApplyStep, Change, Corrupt, Footprint, KeyLocks, ReplyNeeds, StateMachine, StoredState, Wire};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The first byte of a chain's key in the stored state; the second is its id.
const CHAIN_KEY_PREFIX: u8 = b'w';

/// A [`Kind`]'s state machine with its chains and records.
pub struct InstrumentedMachine {
    inner: Box<dyn Machine>,
    /// The key of each chain under per-key ordering; `None` under a total order.
    chain_keys: Option<Vec<Bytes>>,
    chains: BTreeMap<ChainId, Chain>,
    dirty_chains: Vec<ChainId>,
    /// Whether to report the full state instead of the changes, like a state machine that keeps the default `changes`.
    reports_full_state: bool,
    /// Whether commands go to `begin_apply`, and so may be blocked.
    has_locks: bool,
    records: RefCell<MachineRecords>,
}

impl InstrumentedMachine {
    pub(crate) fn new(kind: &dyn Kind, spec: &Group, reports_full_state: bool) -> Self {
        let chain_keys = (spec.ordering == Ordering::PerKey).then(|| (0..=spec.keys).map(|number| kind.key(number)).collect());
        Self { reports_full_state, ..Self::wrap(kind.machine(spec), chain_keys) }
    }

    /// Wraps a machine that has no [`Kind`]. Without `chain_keys` it has a total order.
    pub fn wrap(inner: Box<dyn Machine>, chain_keys: Option<Vec<Bytes>>) -> Self {
        let (chains, dirty_chains, records) = Default::default();
        Self { inner, chain_keys, chains, dirty_chains, reports_full_state: false, has_locks: false, records }
    }

    pub fn with_locks(self) -> Self {
        Self { has_locks: true, ..self }
    }

    /// Moves the records since the last call to `destination`.
    pub fn take_records(&self, destination: &mut MachineRecords) {
        let mut records = self.records.borrow_mut();
        destination.applied_commands.append(&mut records.applied_commands);
        destination.queries.append(&mut records.queries);
    }

    /// The wrapped state machine.
    pub fn inner(&self) -> &dyn Machine {
        self.inner.as_ref()
    }

    /// The current state of each chain.
    pub fn chains(&self) -> &BTreeMap<ChainId, Chain> {
        &self.chains
    }

    fn touched_chains(&self, command: &[u8]) -> Vec<ChainId> {
        let Some(keys) = &self.chain_keys else { return vec![0] };
        let footprint = self.inner.footprint(command);
        let is_written = |key: &Bytes| match &footprint {
            Footprint::Everything => true,
            Footprint::Spans { writes, .. } => writes.iter().any(|span| span.contains(key)),
        };
        let chain_ids: Vec<ChainId> = (0..).zip(keys).filter(|(_, key)| is_written(key)).map(|(id, _)| id).collect();
        assert!(!chain_ids.is_empty(), "a command must write a key that `Kind::key` names, but its footprint is {footprint:?}");
        chain_ids
    }

    fn record_command(&mut self, command: &Bytes, reply: Bytes, context: &ApplyContext) -> Bytes {
        let chain_ids = self.touched_chains(command);
        let chains = chain_ids.into_iter().map(|id| (id, self.extend_chain(id, command, &reply))).collect();
        let record = ApplyRecord { chains, body: command.clone(), reply: reply.clone(), time_ms: context.time_ms };
        self.records.borrow_mut().applied_commands.push(record);
        reply
    }

    fn extend_chain(&mut self, id: ChainId, body: &[u8], reply: &[u8]) -> Chain {
        let chain = self.chains.entry(id).or_default();
        chain.count += 1;
        chain.hash = mix(mix(mix_u64(chain.hash, chain.count), body), reply);
        let chain = *chain;
        if !self.dirty_chains.contains(&id) {
            self.dirty_chains.push(id);
        }
        chain
    }

    fn load_chains(&mut self, entries: Vec<(Bytes, Bytes)>) -> Result<(), Corrupt> {
        self.chains.clear();
        self.dirty_chains.clear();
        for (key, value) in entries {
            let (count, hash) = Wire::from_bytes(&value)?;
            self.chains.insert(key[1], Chain { count, hash });
        }
        Ok(())
    }

    fn chain_entry(&self, id: ChainId) -> (Bytes, Bytes) {
        let chain = self.chains.get(&id).copied().unwrap_or_default();
        (Bytes::copy_from_slice(&[CHAIN_KEY_PREFIX, id]), (chain.count, chain.hash).to_bytes())
    }
}

impl StateMachine for InstrumentedMachine {
    fn footprint(&self, command: &[u8]) -> Footprint {
        self.inner.footprint(command)
    }

    fn apply(&mut self, command: &Bytes, context: &ApplyContext) -> Bytes {
        let reply = self.inner.apply(command, context);
        self.record_command(command, reply, context)
    }

    fn begin_apply(&mut self, command: &Bytes, context: &ApplyContext, mut needs: ReplyNeeds) -> ApplyStep {
        if !self.has_locks {
            return ApplyStep::done(self.apply(command, context));
        }
        // The chains compare the replies of all replicas.
        needs.is_client_waiting = true;
        let mut step = self.inner.begin_apply(command, context, needs);
        while step == ApplyStep::Pending {
            step = self.inner.continue_apply();
        }
        if let ApplyStep::Done { client_reply, .. } = &step {
            self.record_command(command, client_reply.clone(), context);
        }
        step
    }

    fn locks(&self) -> Option<&dyn KeyLocks> {
        self.inner.locks()
    }

    fn query_footprint(&self, query: &[u8]) -> Footprint {
        self.inner.query_footprint(query)
    }

    fn preload_commands(&self, commands: &mut dyn Iterator<Item = &[u8]>) {
        self.inner.preload_commands(commands);
    }

    fn elapse(&mut self, by_ms: u64) {
        self.inner.elapse(by_ms);
    }

    fn awaits_time(&self) -> bool {
        self.inner.awaits_time()
    }

    fn skippable_time_ms(&self) -> u64 {
        self.inner.skippable_time_ms()
    }

    fn skip_time(&mut self, skipped_ms: u64) {
        self.inner.skip_time(skipped_ms);
    }

    fn set_pending_skip_ms(&mut self, skipped_ms: u64) {
        self.inner.set_pending_skip_ms(skipped_ms);
    }

    fn deadline_tolerance_ms(&self) -> Option<u64> {
        self.inner.deadline_tolerance_ms()
    }

    fn set_deadline_tolerance_ms(&mut self, tolerance_ms: u64) {
        self.inner.set_deadline_tolerance_ms(tolerance_ms);
    }

    fn set_epoch_context(&mut self, context: concur_base::EpochContext) {
        self.inner.set_epoch_context(context);
    }

    fn query(&self, query: &[u8]) -> Bytes {
        let chains = self.chains.iter().map(|(&id, chain)| (id, chain.count)).collect();
        self.records.borrow_mut().queries.push(QueryRecord { query: Bytes::copy_from_slice(query), chains });
        self.inner.query(query)
    }

    fn changes(&mut self) -> Vec<Change> {
        let mut changes = self.inner.changes();
        changes.iter().for_each(|change| assert_not_reserved(&change.key));
        if self.reports_full_state {
            self.dirty_chains.clear();
            return Change::full_state(self.image());
        }
        for id in std::mem::take(&mut self.dirty_chains) {
            let (key, value) = self.chain_entry(id);
            changes.push(Change { key, value: Some(value) });
        }
        changes
    }

    fn image(&self) -> Box<dyn Iterator<Item = (Bytes, Bytes)> + '_> {
        let mut inner = self.inner.image().inspect(|(key, _)| assert_not_reserved(key)).peekable();
        let mut chains = self.chains.keys().map(|&id| self.chain_entry(id)).peekable();
        Box::new(std::iter::from_fn(move || match chains.peek() {
            Some((chain_key, _)) => inner.next_if(|(key, _)| key < chain_key).or_else(|| chains.next()),
            None => inner.next(),
        }))
    }

    fn load(&mut self, entries: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<(), Corrupt> {
        let (chains, inner): (Vec<_>, Vec<_>) = entries.partition(|(key, _)| is_chain_key(key));
        self.load_chains(chains)?;
        self.inner.load(&mut inner.into_iter())
    }

    fn resume(&mut self, state: Arc<dyn StoredState>) -> Result<(), Corrupt> {
        let mut chains = Vec::new();
        state.scan(&[CHAIN_KEY_PREFIX], &mut |key, value| {
            chains.extend(is_chain_key(key).then(|| (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value))));
            true
        })?;
        self.load_chains(chains)?;
        self.inner.resume_from(Arc::new(StateWithoutChains(state)))
    }

    fn index_changes(&mut self) -> Vec<Change> {
        self.inner.index_changes()
    }

    fn stored_in(&mut self, state: Arc<dyn StoredState>) {
        self.inner.stored_in(Arc::new(StateWithoutChains(state)));
    }

    fn digest(&self) -> u64 {
        self.chains.iter().fold(self.inner.digest(), |hash, (&id, chain)| mix_u64(mix_u64(hash, u64::from(id)), chain.hash))
    }

    /// A run compares the digests of every machine at its end, so it may also do so earlier.
    fn digest_version(&self) -> Option<u32> {
        Some(0)
    }
}

pub fn is_chain_key(key: &[u8]) -> bool {
    matches!(key, [CHAIN_KEY_PREFIX, _])
}

fn assert_not_reserved(key: &Bytes) {
    assert!(!is_chain_key(key), "the state machine stores the key {key:?}, which the simulator reserves");
}

/// The stored state of an [`InstrumentedMachine`] without its chain entries.
#[derive(Debug)]
struct StateWithoutChains(Arc<dyn StoredState>);

impl StoredState for StateWithoutChains {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Corrupt> {
        self.0.get(key)
    }

    fn scan(&self, from: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), Corrupt> {
        self.0.scan(from, &mut |key, value| is_chain_key(key) || visit(key, value))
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
