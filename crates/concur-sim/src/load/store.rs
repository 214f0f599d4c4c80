//! The state machine of a replica under load: the real store, which counts what it applies.

use bytes::Bytes;
use concur_core::{At, Change, Corrupt, Footprint, StateMachine};
use concur_kv::{Config, Kv, Ordering};

pub(super) struct Store {
    kv: Kv,
    /// Whether anybody will read its durable form, which costs as much as applying.
    kept: bool,
    /// How many commands were applied since somebody looked.
    applied: std::cell::Cell<u64>,
}

impl Store {
    pub(super) fn new(ordering: Ordering, kept: bool) -> Self {
        Self { kv: Kv::new(Config { ordering, ..Config::default() }), kept, applied: std::cell::Cell::new(0) }
    }

    pub(super) fn take_applied(&self) -> u64 {
        self.applied.take()
    }
}

impl StateMachine for Store {
    fn footprint(&self, command: &[u8]) -> Footprint {
        self.kv.footprint(command)
    }

    fn apply(&mut self, command: &Bytes, at: &At) -> Bytes {
        self.applied.set(self.applied.get() + 1);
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
        if self.kept { changes } else { Vec::new() }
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
}
