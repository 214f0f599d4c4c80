//! `Shard` is a replica with a tiny cache and a lagging engine. It checks every step against a replica that keeps all in memory.

use crate::support::engine::TestEngine;
use bytes::Bytes;
use concur_base::{ApplyContext, ApplyStep, Change, Corrupt, Epoch, GroupId, ReplyNeeds, StateMachine, Wire};
use concur_kv::cross_txn::{CrossCommand, CrossReply, Guard, StoreId, TxnId};
use concur_kv::keyspace::ShardAssignment;
use concur_kv::keyspace::growth::{GrowthCommand, GrowthPhase, GrowthStatus, Import, ImportPage, ImportPosition};
use concur_kv::{Account, Command, Config, KeyValue, Kv, Reply, SuccessorRole, Txn};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

type EntryVisitor<'a> = dyn FnMut(Bytes, Bytes) -> Result<bool, Corrupt> + 'a;

const CACHE_BYTES_MAX: usize = 2000;

pub(super) struct Shard {
    pub(super) kv: Kv,
    pub(super) id: StoreId,
    pub(super) time_ms: u64,
    in_memory: Kv,
    engine: Arc<TestEngine>,
    /// The changes of the state and of the stored index that the engine has not written yet.
    unwritten: VecDeque<(Vec<Change>, Vec<Change>)>,
    last_nonce: u128,
}

impl Shard {
    pub(super) fn new(group: u64, index: u32, count: u32) -> Self {
        let mut shard = Self::from_entries(StoreId { group: GroupId(group), history: Epoch(0) }, BTreeMap::new());
        let assignment = ShardAssignment { namespace: format!("shard-{group}"), prefix: Bytes::new(), index, count };
        shard.send(CrossCommand::SetShard { shard: Some(assignment) });
        shard.send(CrossCommand::SetScope { scope: Some("game".into()) });
        shard
    }

    /// Installs a snapshot, whose chunks the engine receives after the loader.
    fn from_entries(id: StoreId, entries: BTreeMap<Bytes, Bytes>) -> Self {
        let in_memory = Kv::from_state_entries(Config::default(), &mut entries.clone().into_iter()).unwrap();
        let index = Some(Arc::new(TestEngine::default()));
        let engine = Arc::new(TestEngine { cache_bytes_max: CACHE_BYTES_MAX, index, index_entries_min: 4, ..TestEngine::default() });

        let mut kv = Kv::new(Config::default());
        let mut loader = kv.loader();
        loader.stored_in(engine.clone());
        for chunk in Vec::from_iter(entries).chunks(3) {
            loader.add(chunk.to_vec()).unwrap();
            engine.entries.lock().unwrap().extend(chunk.to_vec());
        }
        loader.finish(&mut kv).unwrap();
        kv.stored_in(engine.clone());
        Self { kv, id, time_ms: 1, in_memory, engine, unwritten: VecDeque::new(), last_nonce: 0 }
    }

    pub(super) fn apply(&mut self, command: &Bytes) -> Bytes {
        let context = ApplyContext { time_ms: self.time_ms };
        let reply = apply_to_completion(&mut self.kv, command, &context);
        assert_eq!(reply, apply_to_completion(&mut self.in_memory, command, &context));
        assert_eq!(self.kv.digest(), self.in_memory.digest());
        assert_eq!(self.kv.status(), self.in_memory.status());
        self.queue_changes();
        reply
    }

    pub(super) fn run(&mut self, command: Command) -> Reply {
        Reply::from_bytes(&self.apply(&command.by_node().to_bytes())).unwrap()
    }

    pub(super) fn send(&mut self, command: CrossCommand) -> CrossReply {
        CrossReply::decode(&self.apply(&command.encode_at_level(&Account::Node, self.id, 9)))
    }

    pub(super) fn grow(&mut self, command: GrowthCommand) -> GrowthStatus {
        match self.send(CrossCommand::Growth(command)) {
            CrossReply::Growth(status) => status,
            reply => panic!("{reply:?}"),
        }
    }

    pub(super) fn import(&mut self, import: &Import) -> GrowthStatus {
        self.grow(GrowthCommand::Import(Box::new(import.clone())))
    }

    /// A new transaction's `Commit`, whose first put has this TTL.
    pub(super) fn commit_command(&mut self, part: Txn, ttl_s: Option<i64>) -> CrossCommand {
        self.last_nonce += 1;
        let id = TxnId { ticket: self.kv.cross_status().ticket, home: self.id, nonce: self.last_nonce };
        let mut guard = Guard::default();
        guard.ttls.extend(ttl_s.map(|ttl_s| (0, ttl_s)));
        CrossCommand::CommitGuarded { id, age: super::AGE, part, guard, votes: Vec::new() }
    }

    pub(super) fn tick(&mut self, skipped_ms: u64, elapsed_ms: u64) {
        for kv in [&mut self.kv, &mut self.in_memory] {
            kv.skip_time(skipped_ms);
            kv.elapse(elapsed_ms);
        }
        self.queue_changes();
    }

    pub(super) fn position(&self) -> Option<ImportPosition> {
        if let GrowthPhase::Closed { position } = self.kv.growth_phase() { position } else { None }
    }

    pub(super) fn is_open(&self) -> bool {
        self.kv.growth_status().opened_at.is_some()
    }

    pub(super) fn read_page(&self, position: Option<ImportPosition>) -> Option<ImportPage> {
        self.kv.read_imports(self.id.history, position)
    }

    /// Imports all that the parent has for the child with this index. Returns the number of imports.
    pub(super) fn catch_up(&mut self, parent: &Self, index: u32) -> usize {
        let mut import_count = 0;
        while let Some(page) = parent.read_page(self.position()).filter(|_| !self.is_open()) {
            self.import(&page.imports[&index]);
            import_count += 1;
            assert!(import_count < 100, "the child makes no progress");
        }
        import_count
    }

    pub(super) fn live_keys(&self) -> Vec<KeyValue> {
        self.kv.range(&crate::support::range("\0", "\0")).unwrap().kvs
    }

    fn queue_changes(&mut self) {
        let changes = self.kv.changes();
        self.unwritten.push_back((changes, self.kv.index_changes()));
    }

    /// Lets the engine write the changes of up to this many steps.
    pub(super) fn flush(&mut self, steps_max: usize) {
        for (changes, index_changes) in self.unwritten.drain(..steps_max.min(self.unwritten.len())) {
            self.engine.write(changes);
            self.engine.index.as_ref().unwrap().write(index_changes);
        }
    }

    pub(super) fn restart(&mut self) {
        self.flush(usize::MAX);
        assert!(self.engine.entries.lock().unwrap().clone().into_iter().eq(self.in_memory.state_entries()));

        self.kv.resume(self.engine.clone()).unwrap();
        self.kv.stored_in(self.engine.clone());
        assert_eq!(self.kv.started_from_index().err(), None);
        assert_eq!(StateMachine::digest(&self.kv), StateMachine::digest(&self.in_memory));
    }

    /// Another member, which has joined by a snapshot.
    pub(super) fn copy(&self) -> Self {
        let copy = Self::from_entries(self.id, self.kv.state_entries().collect());
        Self { time_ms: self.time_ms, last_nonce: self.last_nonce, ..copy }
    }

    /// The successor that a recovery seeds from this member. `history` also raises its revision.
    pub(super) fn successor(&self, role: SuccessorRole, history: u64) -> Self {
        let scan = |visit: &mut EntryVisitor<'_>| {
            for (key, value) in self.kv.state_entries() {
                if !visit(key, value)? {
                    break;
                }
            }
            Ok(())
        };
        let mut entries = BTreeMap::new();
        let mut emit = |key, value| {
            entries.insert(key, value);
            Ok(true)
        };
        role.write_state(scan, |revision| revision.max(history) + 1, 0, false, &mut emit).unwrap();
        Self::from_entries(StoreId { history: Epoch(history), ..self.id }, entries)
    }
}

/// A command that would wait for a lock is refused instead.
fn apply_to_completion(kv: &mut Kv, command: &Bytes, context: &ApplyContext) -> Bytes {
    let mut step = kv.begin_apply(command, context, ReplyNeeds::new(true, None));
    loop {
        match step {
            ApplyStep::Done { client_reply, .. } => return client_reply,
            ApplyStep::Blocked(_) => return kv.apply(command, context),
            _ => step = kv.continue_apply(),
        }
    }
}
