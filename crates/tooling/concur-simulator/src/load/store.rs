//! The state machine of a load simulation: the real store, with a counter of applied commands.

use bytes::Bytes;
use concur_base::{ApplyContext, Change, Corrupt, Footprint, StateMachine};
use concur_kv::{Config, Kv, Ordering};

pub(super) struct CountingStore {
    kv: Kv,
    /// Whether the stored state will ever be read. Maintaining it costs as much as applying.
    is_persistent: bool,
    /// The number of commands applied since the last `take_applied_count`.
    applied_count: std::cell::Cell<u64>,
}

impl CountingStore {
    pub(super) fn new(ordering: Ordering, is_persistent: bool) -> Self {
        Self { kv: Kv::new(Config { ordering, ..Config::default() }), is_persistent, applied_count: std::cell::Cell::new(0) }
    }

    pub(super) fn take_applied_count(&self) -> u64 {
        self.applied_count.take()
    }
}

impl StateMachine for CountingStore {
    fn footprint(&self, command: &[u8]) -> Footprint {
        self.kv.footprint(command)
    }

    fn apply(&mut self, command: &Bytes, at: &ApplyContext) -> Bytes {
        self.applied_count.set(self.applied_count.get() + 1);
        self.kv.apply(command, at)
    }

    fn elapse(&mut self, by_ms: u64) {
        self.kv.elapse(by_ms);
    }

    fn awaits_time(&self) -> bool {
        self.kv.awaits_time()
    }

    fn query(&self, query: &[u8]) -> Bytes {
        self.kv.query(query)
    }

    fn changes(&mut self) -> Vec<Change> {
        let changes = StateMachine::changes(&mut self.kv);
        if self.is_persistent { changes } else { Vec::new() }
    }

    fn image(&self) -> Box<dyn Iterator<Item = (Bytes, Bytes)> + '_> {
        StateMachine::image(&self.kv)
    }

    fn load(&mut self, entries: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<(), Corrupt> {
        self.kv.load(entries)
    }

    fn digest(&self) -> u64 {
        self.kv.digest()
    }

    fn digest_version(&self) -> Option<u32> {
        None
    }
}
