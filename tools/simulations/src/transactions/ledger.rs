//! `Ledger` applies each command to the reference store when the first replica applies it, and compares every result with that store.

use super::reference::{EXPIRING, MARKER, Reads, Reference, reads_of};
use bytes::Bytes;
use concur_base::{Footprint, StateMachine, Wire};
use concur_kv::cross_txn::{CrossCommand, CrossError, CrossReply, Decision, PartResult, PartState, TxnId, TxnOutcome, is_large_part};
use concur_kv::purge::{ErasureCommand, ErasureReply};
use concur_kv::{Account, Command, DeleteRange, DueLease, Kv, KvError, LeaseId, Op, OpReply, Reply, Txn, TxnReply};
use concur_simulator::{ApplyRecord, ChainHistory, Violation};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) chains: Vec<ChainHistory>,
    /// Every state of each store.
    pub(super) states: Vec<Vec<Reference>>,
    /// The keys that each store may have. They share one marker.
    pub(super) keys: Vec<Vec<Bytes>>,
    transactions: Vec<Transaction>,
    commits: BTreeMap<TxnId, Commit>,
    /// Each value is written only once.
    written_values: BTreeSet<Bytes>,
    /// The key and the value of each private lease that a leader has found due.
    due_entries: BTreeMap<(usize, LeaseId), (Bytes, Bytes)>,
    pub(super) coverage: BTreeSet<&'static str>,
}

struct Transaction {
    parts: Vec<Part>,
    /// Each store's position when a snapshot last began to unlock.
    instant: Option<Vec<usize>>,
    /// The attempts whose client has released a part without a vote.
    abandoned: BTreeSet<TxnId>,
    has_written: bool,
    is_reported_failed: bool,
}

#[derive(Clone)]
struct Part {
    group: usize,
    txn: Txn,
    /// The store's position at the start.
    since: usize,
    /// The reads that a function has seen.
    seen: Option<Reads>,
}

struct Commit {
    reads: Vec<Reads>,
    /// For each store that has applied its part, the length of its first chain.
    applied_at: BTreeMap<usize, u64>,
}

impl Ledger {
    pub(super) fn add_store(&mut self, keys: Vec<Bytes>) {
        self.keys.push(keys);
        self.chains.push(ChainHistory::default());
        self.states.push(vec![Reference::default()]);
    }

    /// The index of a store's current state.
    pub(super) fn position(&self, group: usize) -> usize {
        self.states[group].len() - 1
    }

    pub(super) fn latest(&self, group: usize) -> &Reference {
        &self.states[group][self.position(group)]
    }

    /// Registers a transaction, or one run of a function with the reads that it has seen. Returns its first nonce.
    pub(super) fn begin(&mut self, groups: &[usize], parts: &[Txn], seen: &[Reads]) -> u128 {
        let part = |(index, &group): (usize, &usize)| Part {
            group,
            txn: parts[index].clone(),
            since: self.position(group),
            seen: seen.get(index).cloned(),
        };
        let parts = groups.iter().enumerate().map(part).collect();
        let index = self.transactions.len() as u128;
        self.transactions.push(Transaction {
            parts,
            instant: None,
            abandoned: BTreeSet::new(),
            has_written: false,
            is_reported_failed: false,
        });
        index << 64 | index << 32
    }

    /// Records that a snapshot has all its votes, and has not yet unlocked a store.
    pub(super) fn record_instant(&mut self, id: TxnId) {
        self.transactions[index_of(id)].instant = Some((0..self.states.len()).map(|group| self.position(group)).collect());
    }

    /// Learns which writes the private leases belong to, because the store chooses their ids.
    pub(super) fn record_due_leases(&mut self, group: usize, kv: &Kv, leases: &[DueLease]) {
        for due in leases.iter().filter(|due| due.id.is_private()) {
            let entry = kv.lease_keys(due.id).find_map(|key| kv.get(key)).expect("a private lease has a key");
            let is_locked = kv.prepared_parts().any(|(_, part)| part.txn.footprint().interferes(&Footprint::write(entry.key.clone())));
            self.coverage.extend(is_locked.then_some("expiry met a lock"));
            self.due_entries.insert((group, due.id), (entry.key, entry.value));
        }
    }

    /// Returns whether no replica has applied the command before.
    pub(super) fn record_applied(&mut self, group: usize, record: &ApplyRecord) -> Result<bool, Violation> {
        let divergence = |(chain, count)| Violation::new("agreement", format!("command {count} of chain {chain} differs between replicas"));
        if !self.chains[group].record(record).map_err(divergence)? {
            return Ok(false);
        }
        self.check_residency(&record.body, group)?;
        match CrossCommand::decode(&record.body) {
            Some((account, _, command)) => self.apply_cross(group, &account, command, record)?,
            None => self.apply_plain(group, record)?,
        }
        Ok(true)
    }

    fn apply_cross(&mut self, group: usize, account: &Account, command: CrossCommand, record: &ApplyRecord) -> Result<(), Violation> {
        let count = record.chains[0].1.count;
        let command = match command {
            CrossCommand::PrepareGuarded { id, age, part, .. } => CrossCommand::Prepare { id, age, part },
            CrossCommand::CommitGuarded { id, part, votes, .. } => CrossCommand::Commit { id, part, votes },
            command => command,
        };

        let situation = match (command, CrossReply::decode(&record.reply)) {
            (CrossCommand::Commit { id, .. }, CrossReply::Decided { decision: Decision::Committed(_), reads: Some(_), .. }) => {
                return self.commit(id, BTreeMap::from([(group, count)]));
            }
            (
                command @ (CrossCommand::Resolve { .. } | CrossCommand::Abort { .. } | CrossCommand::Unlock { .. }),
                CrossReply::Refused(error),
            ) => {
                return Err(Violation::new("refusal", format!("{command:?} was refused: {error}")));
            }
            (CrossCommand::Resolve { id, votes }, _) => {
                if let Some(commit) = self.commits.get_mut(&id) {
                    commit.applied_at.entry(group).or_insert(count);
                }
                match (account, votes.is_empty()) {
                    (Account::Node, true) => "resolver aborted a part",
                    (Account::Node, false) => "resolver committed a part",
                    (_, true) => {
                        self.transactions[index_of(id)].abandoned.insert(id);
                        return Ok(());
                    }
                    (_, false) => return Ok(()),
                }
            }
            (CrossCommand::Prepare { id, .. }, CrossReply::Prepared { .. }) if self.commits.contains_key(&id) => "prepare after the commit",
            (CrossCommand::Prepare { part, .. }, CrossReply::Prepared { .. }) if is_large_part(&part) => "large part prepared",
            (CrossCommand::Commit { .. }, CrossReply::Forgotten) => "commit below the floor",
            (CrossCommand::Commit { .. }, CrossReply::Decided { decision: Decision::Aborted, .. }) => "commit after an abort",
            (CrossCommand::Commit { .. }, CrossReply::Decided { decision: Decision::Conflict, .. }) => "commit met a lock",
            (CrossCommand::Unlock { vote: Some(_), .. }, CrossReply::Conflict) => "snapshot lock lost",
            (CrossCommand::PauseReader { .. }, _) => "reader paused",
            (CrossCommand::Reserve { .. }, _) => "transaction reserved",
            (CrossCommand::MarkPart { state: PartState::Overdue, .. }, _) => "part overdue",
            (_, CrossReply::Refused(CrossError::LeasedKey)) => "part refused for a lease",
            (_, CrossReply::Refused(CrossError::Store(KvError::NoSpace))) => "part refused by the quota",
            _ => return Ok(()),
        };
        self.coverage.insert(situation);
        Ok(())
    }

    fn commit(&mut self, id: TxnId, applied_at: BTreeMap<usize, u64>) -> Result<(), Violation> {
        let transaction = &mut self.transactions[index_of(id)];
        require(!transaction.has_written, "atomicity", || format!("{id} committed twice"))?;
        transaction.has_written = transaction.parts.iter().any(|part| !part.txn.is_read_only());
        transaction.check_report(id)?;
        // A client that only reads releases its parts without a decision. A late commit then has no effect, and must not be reported.
        if !transaction.has_written && transaction.abandoned.contains(&id) {
            return Ok(());
        }

        let mut reads = Vec::new();
        for part in transaction.parts.clone() {
            let (group, state) = (part.group, self.latest(part.group));
            require(part.holds_in(state), "serializability", || {
                format!("{id} committed with a false condition or a stale read in store {group}")
            })?;
            reads.push(part.reply_in(state));
            self.write(group, &part.txn)?;
        }
        self.commits.insert(id, Commit { reads, applied_at });
        Ok(())
    }

    fn apply_plain(&mut self, group: usize, record: &ApplyRecord) -> Result<(), Violation> {
        if let Some(command) = ErasureCommand::decode(&record.body) {
            return self.apply_erasure(group, command, record);
        }
        let command = Command::from_bytes(&record.body).expect("the workload's commands are valid");
        let success = match (command, Reply::from_bytes(&record.reply).expect("the replies are small")) {
            (_, Reply::Refused(_)) => Vec::new(),
            (Command::Put(put), _) => vec![Op::Put(put)],
            (Command::Erase { key, range_end }, _) => vec![Op::DeleteRange(DeleteRange { key, range_end, prev_kv: false })],
            (Command::Txn(txn), Reply::Txn(reply)) => {
                self.check_read(group, self.position(group), &txn, &reply)?;
                if reply.succeeded { txn.success } else { Vec::new() }
            }
            (Command::LeaseRevoke { id }, _) => self.lease_deletes(group, &[id]),
            (_, Reply::LeasesExpired { ids, .. }) => {
                self.coverage.insert("lease expired");
                [self.lease_deletes(group, &ids), self.ttl_deletes(group, &ids)?].concat()
            }
            _ => Vec::new(),
        };
        self.write(group, &Txn { success, ..Txn::default() })
    }

    fn apply_erasure(&mut self, group: usize, command: ErasureCommand, record: &ApplyRecord) -> Result<(), Violation> {
        match (command, ErasureReply::from_bytes(&record.reply)) {
            (ErasureCommand::Queue(_, request), Ok(ErasureReply::Queued(erasure, _))) => {
                let key_count = u64::from(self.latest(group).value(&request.key).is_some());
                require(erasure.key_count == key_count, "serializability", || format!("{erasure:?} should delete {key_count} keys"))?;
                let delete = Op::DeleteRange(DeleteRange { key: request.key, ..DeleteRange::default() });
                self.write(group, &Txn { success: vec![delete], ..Txn::default() })
            }
            (ErasureCommand::Purge(_) | ErasureCommand::Release(_), Ok(ErasureReply::Done)) => {
                self.coverage.insert("erasure purged");
                Ok(())
            }
            (command, reply) => Err(Violation::new("refusal", format!("{command:?} got {reply:?}"))),
        }
    }

    fn lease_deletes(&self, group: usize, ids: &[LeaseId]) -> Vec<Op> {
        let leased = self.latest(group).0.iter().filter(|(_, (_, lease))| ids.contains(lease));
        leased.map(|(key, _)| Op::DeleteRange(DeleteRange { key: key.clone(), ..DeleteRange::default() })).collect()
    }

    /// An expiry that deletes a value which a committed transaction has replaced has passed that transaction's lock.
    fn ttl_deletes(&mut self, group: usize, ids: &[LeaseId]) -> Result<Vec<Op>, Violation> {
        let mut deletes = Vec::new();
        for (key, value) in ids.iter().filter_map(|&id| self.due_entries.get(&(group, id))) {
            let is_current = self.latest(group).0.get(key) == Some(&(value.clone(), EXPIRING));
            require(is_current, "lease", || format!("{key:?} expired with the value {value:?}, which it no longer has"))?;
            deletes.push(Op::DeleteRange(DeleteRange { key: key.clone(), ..DeleteRange::default() }));
        }
        self.coverage.extend((!deletes.is_empty()).then_some("key with a TTL expired"));
        Ok(deletes)
    }

    fn write(&mut self, group: usize, txn: &Txn) -> Result<(), Violation> {
        let is_new = txn.success.iter().all(|op| !matches!(op, Op::Put(put) if !self.written_values.insert(put.value.clone())));
        let mut state = self.latest(group).clone();
        state.apply(txn);
        require(state.0.keys().all(|key| self.keys[group].contains(key)), "routing", || format!("{txn:?} has a foreign key"))?;
        self.states[group].push(state);
        require(is_new, "atomicity", || format!("{txn:?} was applied twice"))
    }

    /// Checks that a plain request saw one of the states from position `since` on.
    pub(super) fn check_read(&self, group: usize, since: usize, txn: &Txn, reply: &TxnReply) -> Result<(), Violation> {
        let reads = reads_of(reply.replies.iter().filter_map(|op| if let OpReply::Range(answer) = op { Some(answer) } else { None }));
        let explains = |state: &Reference| state.satisfies(txn) == reply.succeeded && (!reply.succeeded || state.read(txn) == reads);
        let states = &self.states[group][since..];
        require(states.iter().any(explains), "serializability", || format!("{txn:?} returned {reply:?}, but the states were {states:?}"))
    }

    /// Checks a store that has applied every command: only a key under an exclusive lock may differ from the reference.
    pub(super) fn check_state(&self, group: usize, kv: &Kv) -> Result<(), Violation> {
        self.keys[group].iter().cloned().try_for_each(|key| {
            let (actual, expected) = (kv.get(&key).map(|kv| kv.value), self.latest(group).value(&key));
            let is_locked = |keys: Footprint| kv.locks().is_some_and(|locks| locks.is_locked(&keys));
            let lease = self.latest(group).lease(&key);
            let is_leased = lease != LeaseId::NONE && lease != EXPIRING;
            let is_prepared = || kv.prepared_parts().any(|(_, part)| part.txn.footprint().interferes(&Footprint::write(key.clone())));
            require(!(is_leased && is_prepared()), "lease", || format!("{key:?} may expire under a lock"))?;
            require(actual == expected || is_locked(Footprint::read(key.clone())), "atomicity", || {
                format!("{key:?} is {actual:?} instead of {expected:?}")
            })?;

            let expires = kv.get(&key).is_some_and(|entry| entry.lease.is_private());
            require(expires == (lease == EXPIRING) || is_locked(Footprint::read(key.clone())), "lease", || {
                format!("{key:?} {}", if expires { "has a TTL that no put gave it" } else { "has lost its TTL" })
            })
        })
    }

    /// Checks the outcome that a client reports after its last attempt.
    pub(super) fn check_outcome(&mut self, id: TxnId, outcome: &TxnOutcome) -> Result<(), Violation> {
        let transaction = &mut self.transactions[index_of(id)];
        transaction.is_reported_failed = !matches!(outcome, TxnOutcome::Committed { .. } | TxnOutcome::Unknown { .. });
        transaction.check_report(id)?;
        let (situation, is_valid) = match outcome {
            TxnOutcome::Committed { parts, pending } => {
                let explains = |commit: &Commit| {
                    parts.iter().enumerate().all(|(index, result)| {
                        let is_applied = commit.applied_at.contains_key(&transaction.parts[index].group);
                        (is_applied || pending.contains(&index))
                            && result.reads.as_ref().is_none_or(|reads| reads_of(reads) == commit.reads[index])
                    })
                };
                (
                    if pending.is_empty() { "committed" } else { "committed with a pending part" },
                    self.commits.get(&id).is_some_and(explains),
                )
            }
            TxnOutcome::ConditionFailed { part } => {
                // A function's conditions also notice a change that its own writes or a limit have hidden.
                let Part { group, txn, since, seen } = &transaction.parts[*part];
                ("condition failed", seen.is_some() || self.states[*group][*since..].iter().any(|state| !state.satisfies(txn)))
            }
            TxnOutcome::Unknown { .. } => ("outcome unknown", true),
            _ => ("transaction failed", true),
        };
        self.coverage.insert(situation);
        require(is_valid, "serializability", || format!("the reference store does not explain {outcome:?} for {id}"))
    }

    /// Checks that a snapshot shows the instant between its two rounds. With one part, it may show any instant since its start.
    pub(super) fn check_snapshot(&mut self, id: TxnId, results: &[PartResult]) -> Result<(), Violation> {
        let Transaction { parts, instant, .. } = &self.transactions[index_of(id)];
        for (part, result) in parts.iter().zip(results) {
            let explains = |state: &Reference| part.holds_in(state) && result.reads.as_ref().map(reads_of) == Some(part.reply_in(state));
            let is_valid = match instant {
                Some(positions) => explains(&self.states[part.group][positions[part.group]]),
                None => parts.len() == 1 && self.states[part.group][part.since..].iter().any(explains),
            };
            require(is_valid, "snapshot", || format!("store {} did not have {result:?} at the instant of {id}", part.group))?;

            let mut entries = result.reads.iter().flatten().flat_map(|answer| &answer.kvs);
            self.coverage.extend(entries.any(|entry| entry.lease != LeaseId::NONE).then_some("snapshot of a leased key"));
        }
        Ok(())
    }

    /// Checks that bytes which reach a store's members have no key or value with another marker.
    pub(super) fn check_residency(&self, bytes: &Bytes, group: usize) -> Result<(), Violation> {
        let is_foreign = |window: &[u8]| window.starts_with(MARKER.as_bytes()) && !self.keys[group][0].starts_with(window);
        require(!bytes.windows(MARKER.len() + 1).any(is_foreign), "residency", || format!("store {group} received {bytes:?}"))
    }

    /// Checks the views of a cut, each given as the length of its store's first chain.
    pub(super) fn check_cut(&mut self, views: &[u64]) -> Result<(), Violation> {
        self.coverage.insert("cut made");
        self.commits.iter().try_for_each(|(id, commit)| {
            let count = commit.applied_at.iter().filter(|&(&group, &at)| at <= views[group]).count();
            require(count == 0 || count == commit.reads.len(), "cut", || format!("a cut has only {count} parts of {id}"))
        })
    }
}

impl Transaction {
    fn check_report(&self, id: TxnId) -> Result<(), Violation> {
        require(!(self.has_written && self.is_reported_failed), "atomicity", || format!("{id} committed, and was reported as failed"))
    }
}

impl Part {
    fn holds_in(&self, state: &Reference) -> bool {
        state.satisfies(&self.txn) && self.seen.as_ref().is_none_or(|seen| *seen == state.read(&self.txn))
    }

    /// The reads in the store's reply. A function has made its reads earlier.
    fn reply_in(&self, state: &Reference) -> Reads {
        if self.seen.is_some() { Vec::new() } else { state.read(&self.txn) }
    }
}

fn index_of(id: TxnId) -> usize {
    (id.nonce >> 64) as usize
}

pub(super) fn require(holds: bool, kind: &'static str, message: impl FnOnce() -> String) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation::new(kind, message())) }
}
