//! `CheckedStore` wraps the key-value store. It hashes each command's changes for the watch checker, and checks every restart from the
//! stored state against a full load.

use crate::hash::mix;
use crate::kind::Machine;
use bytes::Bytes;
use concur_base::{ApplyContext, Change, Corrupt, Footprint, StateMachine, StoredState};
use concur_kv::{Config, Kv, Ordering, Query, Record, Revision};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::Arc;

/// A hash of the changes of each revision that one command created.
type RevisionHashes = Vec<(Revision, u64)>;

pub(super) struct CheckedStore {
    kv: Kv,
    /// The changes of each applied command that the checker has not seen yet.
    unchecked_changes: RefCell<VecDeque<RevisionHashes>>,
}

/// A hash of a revision's changes.
pub(super) fn hash_records(records: &[Record]) -> u64 {
    records.iter().fold(0, |hash, record| mix(hash, record.as_ref()))
}

impl CheckedStore {
    pub(super) fn new(ordering: Ordering) -> Self {
        Self { kv: Kv::new(Config { ordering, ..Config::default() }), unchecked_changes: RefCell::default() }
    }

    pub(super) fn downcast(machine: &dyn Machine) -> &Self {
        machine.downcast_ref().expect("the store's checker gets the store's machine")
    }

    pub(super) fn kv(&self) -> &Kv {
        &self.kv
    }

    /// Removes and returns the changes of the oldest unchecked command.
    pub(super) fn take_oldest_changes(&self) -> RevisionHashes {
        self.unchecked_changes.borrow_mut().pop_front().expect("each applied command is checked once")
    }
}

impl StateMachine for CheckedStore {
    fn footprint(&self, command: &[u8]) -> Footprint {
        self.kv.footprint(command)
    }

    fn apply(&mut self, command: &Bytes, at: &ApplyContext) -> Bytes {
        let reply = self.kv.apply(command, at);
        let changes = self.kv.applied().chunk_by(|a, b| a.revision() == b.revision());
        self.unchecked_changes.get_mut().push_back(changes.map(|records| (records[0].revision(), hash_records(records))).collect());
        reply
    }

    fn elapse(&mut self, by_ms: u64) {
        self.kv.elapse(by_ms);
    }

    fn awaits_time(&self) -> bool {
        self.kv.awaits_time()
    }

    fn skippable_time_ms(&self) -> u64 {
        self.kv.skippable_time_ms()
    }

    fn skip_time(&mut self, skipped_ms: u64) {
        self.kv.skip_time(skipped_ms);
    }

    fn set_pending_skip_ms(&mut self, skipped_ms: u64) {
        self.kv.set_pending_skip_ms(skipped_ms);
    }

    fn deadline_tolerance_ms(&self) -> Option<u64> {
        self.kv.deadline_tolerance_ms()
    }

    fn set_deadline_tolerance_ms(&mut self, tolerance_ms: u64) {
        self.kv.set_deadline_tolerance_ms(tolerance_ms);
    }

    fn query(&self, query: &[u8]) -> Bytes {
        self.kv.query(query)
    }

    fn changes(&mut self) -> Vec<Change> {
        StateMachine::changes(&mut self.kv)
    }

    fn image(&self) -> Box<dyn Iterator<Item = (Bytes, Bytes)> + '_> {
        StateMachine::image(&self.kv)
    }

    fn load(&mut self, entries: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<(), Corrupt> {
        self.kv.load(entries)
    }

    /// Also loads the whole stored state, and checks that resuming and loading give the same store.
    fn resume(&mut self, state: Arc<dyn StoredState>) -> Result<(), Corrupt> {
        let mut entries = Vec::new();
        state.scan(&[], &mut |key, value| {
            entries.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            true
        })?;
        self.kv.load(&mut entries.into_iter())?;
        let fully_loaded = (self.digest(), self.kv.answer(&Query::Status));
        self.kv.resume(state)?;
        assert_eq!(self.kv.started_from_index().err(), None, "a store accepts the index that it wrote");
        assert_eq!((self.digest(), self.kv.answer(&Query::Status)), fully_loaded, "a resumed store equals a fully loaded one");
        Ok(())
    }

    fn index_changes(&mut self) -> Vec<Change> {
        self.kv.index_changes()
    }

    fn stored_in(&mut self, state: Arc<dyn StoredState>) {
        self.kv.stored_in(state);
    }

    /// Covers the whole state, and also the digest that a node compares.
    fn digest(&self) -> u64 {
        self.kv.digest().rotate_left(1) ^ StateMachine::digest(&self.kv)
    }

    fn digest_version(&self) -> Option<u32> {
        None
    }
}
