//! Three shards with a bank and some settings, a random workload for them, and a model that remembers every version.

use crate::support::bytes;
use bytes::Bytes;
use concur_base::{ApplyContext, ApplyStep, Epoch, GroupId, ReplyNeeds, Rng, StateMachine, Wire};
use concur_kv::cross_txn::{Age, CrossCommand, CrossReply, Decision, Guard, StoreId, TxnId, Vote};
use concur_kv::purge::{ErasureCommand, ErasureReply, ErasureRequest, Selection};
use concur_kv::{
    Account, Answer, AuthRevision, Command, Config, DeleteRange, HistoryError, HistoryPage, HistoryQuery, Kv, LeaseId, Op, Put, Query,
    RangeQuery, Reply, Revision, SetHistory, Txn,
};
use std::collections::{BTreeMap, BTreeSet};

pub(super) const SHARD_COUNT: usize = 3;
pub(super) const ACCOUNT_COUNT: u64 = 6;
pub(super) const INITIAL_BALANCE: i64 = 100;
pub(super) const USERS: [&str; 2] = ["deployer", "teller"];
const SETTING_COUNT: u64 = 9;
const LEASE: LeaseId = LeaseId(7);
const HOUR_MS: u64 = 3_600_000;

/// A version in the model. Every value is unique, so it identifies its version.
#[derive(Debug, Clone)]
pub(super) struct Version {
    pub(super) value: Option<Bytes>,
    pub(super) revision: Revision,
    /// The number of the write. It is 0 for the absence with which a key's known history starts.
    pub(super) transaction: u64,
    pub(super) user: &'static str,
    pub(super) has_lease: bool,
}

/// One shard's writes in a transaction.
#[derive(Debug, Clone)]
pub(super) struct Part {
    pub(super) shard: usize,
    pub(super) txn: Txn,
    pub(super) guard: Guard,
}

/// A part whose transaction is committed at its home.
struct UnresolvedPart {
    part: Part,
    id: TxnId,
    votes: Vec<Vote>,
    user: &'static str,
}

pub(super) struct World {
    pub(super) rng: Rng,
    pub(super) now_ms: u64,
    /// Each key's versions that no erasure has removed, oldest first.
    pub(super) versions: BTreeMap<Bytes, Vec<Version>>,
    /// The keys that each transaction writes, including the erased and the unresolved ones.
    pub(super) written_keys: BTreeMap<u64, Vec<Bytes>>,
    /// The keys of which an erasure has removed some versions.
    pub(super) erased_keys: BTreeSet<Bytes>,
    shards: Vec<Kv>,
    clock_errors_ms: [i64; SHARD_COUNT],
    unresolved: Vec<UnresolvedPart>,
    counter: u64,
}

pub(super) fn shard_of(key: &[u8]) -> usize {
    usize::from(key[key.len() - 1]) % SHARD_COUNT
}

pub(super) fn store_id(shard: usize) -> StoreId {
    StoreId { group: GroupId(shard as u64 + 1), history: Epoch(0) }
}

pub(super) fn written_key(op: &Op) -> &Bytes {
    match op {
        Op::Put(Put { key, .. }) | Op::DeleteRange(DeleteRange { key, .. }) => key,
        op => panic!("{op:?} is no write"),
    }
}

pub(super) fn written_value(op: &Op) -> Option<Bytes> {
    if let Op::Put(put) = op { Some(put.value.clone()) } else { None }
}

fn account_of(user: &str) -> Account {
    Account::User { name: user.into(), revision: AuthRevision(0) }
}

fn absence() -> Version {
    Version { value: None, revision: Revision(0), transaction: 0, user: "", has_lease: false }
}

fn balance(value: &[u8]) -> i64 {
    str::from_utf8(value).unwrap().split('#').next().unwrap().parse().unwrap()
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        let mut world = Self {
            rng: Rng::new(seed),
            now_ms: 1000 * HOUR_MS,
            versions: BTreeMap::new(),
            written_keys: BTreeMap::new(),
            erased_keys: BTreeSet::new(),
            shards: Vec::from_iter((0..SHARD_COUNT).map(|_| Kv::new(Config::default()))),
            clock_errors_ms: [0; SHARD_COUNT],
            unresolved: Vec::new(),
            counter: 0,
        };
        for shard in 0..SHARD_COUNT {
            world.apply(shard, &SetHistory { period_ms: None }.encode());
            world.send(shard, &Account::Node, &CrossCommand::SetScope { scope: Some("shop".into()) });
            world.apply(shard, &Command::LeaseGrant { id: LEASE, ttl_s: 1_000_000 }.to_bytes());
        }
        for number in 0..ACCOUNT_COUNT {
            let opening = world.put(bytes(&format!("bank/{number}")), INITIAL_BALANCE);
            world.write("teller", vec![opening]);
        }
        world.now_ms += HOUR_MS;
        world
    }

    pub(super) fn run(&mut self, step_count: u64) {
        for _ in 0..step_count {
            self.now_ms += self.rng.below(2000);
            let user = USERS[usize::from(self.rng.chance(250_000))];
            let shard = self.rng.below(SHARD_COUNT as u64) as usize;
            match self.rng.below(32) {
                0..=7 => self.transfer(user),
                8..=21 => self.change_setting(user),
                22..=24 => self.resolve_in(shard, |_| true),
                25 | 26 => self.erase(),
                27 => self.purge(shard),
                28 => self.restart(shard),
                29 => self.clock_errors_ms[shard] = self.rng.below(60_000) as i64 - 30_000,
                _ => self.clock_errors_ms[shard] = self.rng.below(4000) as i64 - 2000,
            }
        }
    }

    /// A `strong` read, which first waits for the prepared parts that write its range.
    pub(super) fn read_history(&mut self, shard: usize, query: &HistoryQuery) -> Result<HistoryPage, HistoryError> {
        if !query.is_lookup() && query.cursor.is_empty() {
            self.resolve_in(shard, |key| (&query.key..&query.range_end).contains(&key));
        }
        let query = Query::As { asker: Account::Node, query: Box::new(Query::History(Box::new(query.clone()))) };
        let answer = StateMachine::query(&self.shards[shard], &query.to_bytes());
        match Reply::from_bytes(&answer).unwrap() {
            Reply::Read(Answer::History(page)) => Ok(*page),
            Reply::Read(Answer::HistoryRefused(error)) => Err(error),
            reply => panic!("{reply:?}"),
        }
    }

    pub(super) fn resolve_all(&mut self) {
        for shard in 0..SHARD_COUNT {
            self.resolve_in(shard, |_| true);
        }
    }

    /// The sum of the balances in the stores.
    pub(super) fn total(&mut self) -> i64 {
        self.resolve_all();
        let accounts = self.shards.iter().flat_map(|kv| kv.range(&RangeQuery::prefix("bank/")).unwrap().kvs);
        accounts.map(|account| balance(&account.value)).sum()
    }

    /// Runs a transaction, of which the first part is the home's. Returns false if a guard fails. The participants resolve later.
    pub(super) fn commit(&mut self, user: &'static str, parts: Vec<Part>) -> bool {
        for part in &parts {
            self.resolve_in(part.shard, |key| part.txn.success.iter().any(|op| written_key(op) == key));
        }
        let (home, participants) = parts.split_first().unwrap();
        self.counter += 1;
        let id = TxnId { ticket: self.shards[home.shard].cross_status().ticket, home: store_id(home.shard), nonce: self.counter.into() };
        let age = Age { started_ms: self.now_ms, nonce: id.nonce };
        let account = account_of(user);

        let mut votes = Vec::new();
        for Part { shard, txn, guard } in participants.iter().cloned() {
            match self.send(shard, &account, &CrossCommand::PrepareGuarded { id, age, part: txn, guard }) {
                CrossReply::Prepared { vote, .. } => votes.push(vote),
                reply => assert_eq!(reply, CrossReply::ConditionFailed),
            }
        }
        let commit = CrossCommand::CommitGuarded { id, age, part: home.txn.clone(), guard: home.guard.clone(), votes: votes.clone() };
        let is_committed = votes.len() == participants.len()
            && matches!(self.send(home.shard, &account, &commit), CrossReply::Decided { decision: Decision::Committed(_), .. });
        if !is_committed {
            for part in participants {
                self.send(part.shard, &Account::Node, &CrossCommand::Resolve { id, votes: Vec::new() });
            }
            return false;
        }

        self.written_keys.insert(self.counter, parts.iter().flat_map(|part| &part.txn.success).map(written_key).cloned().collect());
        self.record(home, self.counter, user);
        self.unresolved.extend(participants.iter().map(|part| UnresolvedPart { part: part.clone(), id, votes: votes.clone(), user }));
        true
    }

    fn transfer(&mut self, user: &'static str) {
        let payer = self.rng.below(ACCOUNT_COUNT);
        let payee = (payer + 1 + self.rng.below(ACCOUNT_COUNT - 1)) % ACCOUNT_COUNT;
        let amount = 1 + self.rng.below(9) as i64;

        let mut writes = Vec::new();
        for (number, change) in [(payer, -amount), (payee, amount)] {
            let key = bytes(&format!("bank/{number}"));
            let old_balance = balance(&self.read(&key).unwrap());
            writes.push(self.put(key, old_balance + change));
        }
        if self.rng.chance(150_000) {
            let key = bytes(&format!("log/{}", self.rng.below(3)));
            writes.push(self.put(key, 0));
        }
        self.write(user, writes);
    }

    fn change_setting(&mut self, user: &'static str) {
        let key = self.setting_key();
        let mut writes = vec![match self.rng.below(12) {
            0..=2 if self.read(&key).is_some() => DeleteRange::key(&key).into(),
            3 => {
                self.counter += 1;
                let leased = Put { lease: LEASE, ..Put::new(&key, format!("0#{}", self.counter)) };
                return self.write(user, vec![leased.into()]);
            }
            _ => self.put(key.clone(), 0),
        }];

        // Only the home may write a leased key.
        let other_key = self.setting_key();
        let is_leased = self.read(&other_key).is_some() && self.versions[&other_key].last().unwrap().has_lease;
        if other_key != key && !is_leased && self.rng.chance(200_000) {
            writes.push(self.put(other_key, 0));
        }
        self.write(user, writes);
    }

    fn erase(&mut self) {
        let is_history_only = self.rng.chance(500_000);
        let is_account = is_history_only && self.rng.chance(200_000);
        let key = if is_account { bytes(&format!("bank/{}", self.rng.below(ACCOUNT_COUNT))) } else { self.setting_key() };
        let shard = shard_of(&key);
        self.resolve_in(shard, |_| true);

        if is_history_only || self.rng.chance(500_000) {
            self.counter += 1;
            let selection = if is_history_only { Selection::HistoryOnly } else { Selection::All };
            let request = ErasureRequest { id: self.counter, key: key.clone(), selection, within_ms: HOUR_MS, ..ErasureRequest::default() };
            let reply = self.apply(shard, &ErasureCommand::Queue(Account::Nobody, request).encode());
            assert!(matches!(ErasureReply::from_bytes(&reply), Ok(ErasureReply::Queued(..))));
        } else {
            self.apply(shard, &Command::Erase { key: key.clone(), range_end: Bytes::new() }.to_bytes());
        }

        let Some(versions) = self.versions.get_mut(&key) else { return };
        let survivor = versions.last().filter(|last| is_history_only && last.value.is_some()).cloned();
        let has_only_survivor = survivor.is_some() && versions.iter().filter(|version| version.transaction > 0).count() == 1;
        if !has_only_survivor {
            *versions = vec![survivor.unwrap_or_else(absence)];
            self.erased_keys.insert(key);
        }
    }

    fn purge(&mut self, shard: usize) {
        self.resolve_in(shard, |_| true);
        self.apply(shard, &ErasureCommand::Purge(u64::MAX).encode());
    }

    pub(super) fn restart(&mut self, shard: usize) {
        let kv = &self.shards[shard];
        let restarted = Kv::from_state_entries(kv.config(), &mut kv.state_entries()).unwrap();
        self.shards[shard] = restarted;
    }

    pub(super) fn compact(&mut self, shard: usize) {
        self.apply(shard, &Command::Compact { revision: self.shards[shard].revision() }.to_bytes());
    }

    fn setting_key(&mut self) -> Bytes {
        bytes(&format!("app/{}", self.rng.below(SETTING_COUNT)))
    }

    pub(super) fn put(&mut self, key: Bytes, number: i64) -> Op {
        self.counter += 1;
        Put::new(key, format!("{number}#{}", self.counter)).into()
    }

    fn read(&mut self, key: &Bytes) -> Option<Bytes> {
        self.resolve_in(shard_of(key), |locked| locked == key);
        self.versions.get(key)?.last()?.value.clone()
    }

    pub(super) fn write(&mut self, user: &'static str, writes: Vec<Op>) {
        let mut parts: Vec<Part> = Vec::new();
        for op in writes {
            let shard = shard_of(written_key(&op));
            match parts.iter_mut().find(|part| part.shard == shard) {
                Some(part) => part.txn.success.push(op),
                None => parts.push(Part { shard, txn: Txn::default().then([op]), guard: Guard::default() }),
            }
        }
        assert!(self.commit(user, parts));
    }

    /// Resolves a shard's parts that write a matching key.
    fn resolve_in(&mut self, shard: usize, matches: impl Fn(&Bytes) -> bool) {
        let is_due = |unresolved: &mut UnresolvedPart| {
            unresolved.part.shard == shard && unresolved.part.txn.success.iter().any(|op| matches(written_key(op)))
        };
        for UnresolvedPart { part, id, votes, user } in Vec::from_iter(self.unresolved.extract_if(.., is_due)) {
            self.send(shard, &Account::Node, &CrossCommand::Resolve { id, votes });
            self.record(&part, id.nonce as u64, user);
        }
    }

    fn record(&mut self, part: &Part, transaction: u64, user: &'static str) {
        let revision = self.shards[part.shard].revision();
        for op in &part.txn.success {
            let has_lease = matches!(op, Op::Put(put) if put.lease == LEASE);
            let versions = self.versions.entry(written_key(op).clone()).or_insert_with(|| vec![absence()]);
            versions.push(Version { value: written_value(op), revision, transaction, user, has_lease });
        }
    }

    fn send(&mut self, shard: usize, account: &Account, command: &CrossCommand) -> CrossReply {
        CrossReply::decode(&self.apply(shard, &command.encode_at_level(account, store_id(shard), concur_kv::HISTORY_LEVEL)))
    }

    fn apply(&mut self, shard: usize, command: &Bytes) -> Bytes {
        let time_ms = self.now_ms.saturating_add_signed(self.clock_errors_ms[shard]);
        let kv = &mut self.shards[shard];
        let mut step = kv.begin_apply(command, &ApplyContext { time_ms }, ReplyNeeds::new(true, None));
        loop {
            match step {
                ApplyStep::Done { client_reply, .. } => return client_reply,
                _ => step = kv.continue_apply(),
            }
        }
    }
}
