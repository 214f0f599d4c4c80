//! A `Shard` is one history of a store: a log, a leader that has applied all of it, and a follower that lags.

use bytes::Bytes;
use concur_base::{ApplyContext, ApplyStep, Change, Corrupt, Epoch, EpochContext, ReplyNeeds, StateMachine, StoredState, Time};
use concur_kv::cross_txn::{Resolver, StoreId};
use concur_kv::keyspace::growth::GrowthDriver;
use concur_kv::keyspace::shard_index;
use concur_kv::{Account, Answer, Config, KeyValue, Kv, Query, RangeQuery};
use concur_peers::FEATURE_LEVEL;
use concur_simulator::{StateEntries, Violation};
use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// The indexes of a shard's replicas.
pub(super) const LEADER: usize = 0;
pub(super) const FOLLOWER: usize = 1;

pub(super) struct Shard {
    pub(super) place: Place,
    pub(super) id: StoreId,
    /// The epoch in its fencing tokens.
    pub(super) epoch: Epoch,
    /// Partitions of this machine cut the shard off.
    pub(super) machine: usize,
    /// False once it is removed, or has lost its quorum.
    pub(super) is_running: bool,
    pub(super) log: Vec<Entry>,
    pub(super) replicas: [Replica; 2],
    /// The replies to its sessions' commands, by their numbers.
    pub(super) session_replies: BTreeMap<u64, Bytes>,
    pub(super) resolver: Option<Resolver>,
    /// The time up to which its ticks have counted, and how much time the next one skips.
    pub(super) counted_until: Time,
    pub(super) skip: Duration,

    /// Its keys, according to its first state and the writes that it has applied.
    pub(super) reference: BTreeMap<Bytes, KeyValue>,
    /// Whether it has answered a read after its last command.
    pub(super) is_serving: bool,
    /// Whether it has ever answered one.
    pub(super) has_served: bool,
}

/// A shard's name, and its share of the keys.
#[derive(Debug, Clone)]
pub(super) struct Place {
    pub(super) name: String,
    pub(super) route: usize,
    pub(super) index: u32,
    pub(super) count: u32,
    /// The shard from which it gets its keys, if it is a child.
    pub(super) parent: Option<String>,
}

pub(super) enum Entry {
    Command { body: Bytes, time_ms: u64 },
    Tick { skipped_ms: u64, elapsed_ms: u64 },
}

pub(super) struct Replica {
    pub(super) kv: Kv,
    /// The driver of a growth, which a follower runs while it believes that it leads.
    pub(super) driver: GrowthDriver,
    pub(super) applied_count: usize,
    engine: Arc<Engine>,
    /// The number of entries whose changes the engine has, and the changes of the later ones.
    stored_count: usize,
    unstored_changes: Vec<Change>,
}

#[derive(Debug)]
struct Engine {
    entries: Mutex<StateEntries>,
    cache_bytes_max: usize,
}

impl Shard {
    /// Starts a group from a state, which is empty unless the group is a successor.
    pub(super) fn start(place: Place, id: StoreId, state: StateEntries, cache_bytes_max: usize) -> Result<Self, Violation> {
        let start_replica = || Replica::start(id, Arc::new(Engine { entries: Mutex::new(state.clone()), cache_bytes_max }), 0);
        let mut shard = Self {
            place,
            id,
            epoch: id.history,
            machine: 0,
            is_running: true,
            log: Vec::new(),
            replicas: [start_replica()?, start_replica()?],
            session_replies: BTreeMap::new(),
            resolver: None,
            counted_until: Time::default(),
            skip: Duration::ZERO,
            reference: BTreeMap::new(),
            is_serving: false,
            has_served: false,
        };

        // The first tick switches the store to group time.
        shard.append(Entry::Tick { skipped_ms: 0, elapsed_ms: 0 });
        shard.reference = shard.read_keys(RangeQuery::range([0], [0]));
        shard.update_service();
        Ok(shard)
    }

    pub(super) fn kv(&self) -> &Kv {
        &self.replicas[LEADER].kv
    }

    /// Commits an entry, and returns the leader's reply; `None` if the command must wait for a lock.
    pub(super) fn append(&mut self, entry: Entry) -> Option<Bytes> {
        let reply = self.replicas[LEADER].apply(&entry);
        self.log.push(entry);
        reply
    }

    /// Lets a replica apply up to this many further entries.
    pub(super) fn catch_up(&mut self, member: usize, entry_count: usize) {
        let replica = &mut self.replicas[member];
        for entry in self.log.iter().skip(replica.applied_count).take(entry_count) {
            replica.apply(entry);
        }
    }

    /// Restarts a replica from its engine, and replays the rest of what it had applied.
    pub(super) fn restart(&mut self, member: usize) -> Result<(), Violation> {
        let crashed = &self.replicas[member];
        let before = (crashed.kv.digest(), crashed.kv.growth_status());
        let replayed_count = crashed.applied_count - crashed.stored_count;
        self.replicas[member] = Replica::start(self.id, crashed.engine.clone(), crashed.stored_count)?;
        self.catch_up(member, replayed_count);

        let kv = &self.replicas[member].kv;
        if (kv.digest(), kv.growth_status()) != before {
            return Err(Violation::new("state", format!("{} has another state after a restart", self.place.name)));
        }
        Ok(())
    }

    /// The leader's keys in a range, whether or not a client could read them.
    pub(super) fn read_keys(&self, query: RangeQuery) -> BTreeMap<Bytes, KeyValue> {
        let answer = self.kv().range(&query).expect("the range is valid");
        answer.kvs.into_iter().map(|entry| (entry.key.clone(), entry)).collect()
    }

    /// Finds out whether a client would get an answer to a strong read.
    pub(super) fn update_service(&mut self) {
        let answer = self.kv().answer_as(&Account::Nobody, &Query::Range(RangeQuery::key("any")));
        self.is_serving = matches!(answer, Answer::Range(_)) && !self.is_blank_child(LEADER);
        self.has_served |= self.is_serving;
    }

    /// Whether a replica is a child that has had no import. Its store does not know that, so its node refuses the clients.
    pub(super) fn is_blank_child(&self, member: usize) -> bool {
        let status = self.replicas[member].kv.growth_status();
        self.place.parent.is_some() && status.opened_at.is_none() && !status.phase.is_closed()
    }

    pub(super) fn is_successor(&self) -> bool {
        self.id.history > Epoch(0)
    }
}

impl Place {
    pub(super) fn has_key(&self, key: &[u8]) -> bool {
        super::keys::route_of(key) == self.route && shard_index(key, self.count) == self.index
    }

    /// Whether two shards of any generations have keys in common.
    pub(super) fn overlaps(&self, other: &Self) -> bool {
        let count = self.count.min(other.count);
        self.route == other.route && self.index % count == other.index % count
    }
}

impl Replica {
    fn start(id: StoreId, engine: Arc<Engine>, stored_count: usize) -> Result<Self, Violation> {
        let mut kv = Kv::new(Config::default());
        let has_state = !engine.entries().is_empty();
        if has_state {
            kv.resume(engine.clone()).map_err(|error| Violation::new("state", format!("a store cannot load its own state: {error}")))?;
        } else {
            kv.stored_in(engine.clone());
        }

        kv.set_epoch_context(EpochContext::new(id.group, id.history, FEATURE_LEVEL));
        Ok(Self { kv, driver: GrowthDriver::default(), applied_count: stored_count, engine, stored_count, unstored_changes: Vec::new() })
    }

    /// Writes the applied changes to the engine.
    pub(super) fn flush(&mut self) {
        for Change { key, value } in self.unstored_changes.drain(..) {
            match value {
                Some(value) => self.engine.entries().insert(key, value),
                None => self.engine.entries().remove(&key),
            };
        }
        self.stored_count = self.applied_count;
        self.kv.trim_cache();
    }

    pub(super) fn stored_state(&self) -> StateEntries {
        self.engine.entries().clone()
    }

    fn apply(&mut self, entry: &Entry) -> Option<Bytes> {
        let reply = match *entry {
            Entry::Command { ref body, time_ms } => self.apply_command(body, time_ms),
            Entry::Tick { skipped_ms, elapsed_ms } => {
                if skipped_ms > 0 {
                    self.kv.skip_time(skipped_ms);
                }
                self.kv.elapse(elapsed_ms);
                None
            }
        };
        self.applied_count += 1;
        self.unstored_changes.extend(self.kv.changes());
        reply
    }

    fn apply_command(&mut self, body: &Bytes, time_ms: u64) -> Option<Bytes> {
        let mut step = self.kv.begin_apply(body, &ApplyContext { time_ms }, ReplyNeeds::new(true, None));
        while step == ApplyStep::Pending {
            step = self.kv.continue_apply();
        }
        if let ApplyStep::Done { client_reply, .. } = step { Some(client_reply) } else { None }
    }
}

impl Engine {
    fn entries(&self) -> MutexGuard<'_, StateEntries> {
        self.entries.lock().expect("the lock is not poisoned, because a run ends with its first panic")
    }
}

impl StoredState for Engine {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Corrupt> {
        Ok(self.entries().get(key).cloned())
    }

    fn scan(&self, from: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), Corrupt> {
        let entries = self.entries();
        for (key, value) in entries.range::<[u8], _>((Included(from), Unbounded)) {
            if !visit(key, value) {
                break;
            }
        }
        Ok(())
    }

    fn cache_bytes_max(&self) -> usize {
        self.cache_bytes_max
    }
}
