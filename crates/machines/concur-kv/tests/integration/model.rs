//! Model-based tests: random commands run against a trivial reference model that keeps a full map of keys for every revision.

use crate::support::*;
use bytes::Bytes;
use concur_base::Wire;
use concur_kv::*;
use std::collections::BTreeMap;

type Keys = BTreeMap<Bytes, KeyValue>;

/// The reference model. `states` is indexed by revision, so its first two entries are revisions 0 and 1.
struct Model {
    states: Vec<Keys>,
    /// The changes of each revision: the key, and whether it was deleted.
    changes: Vec<Vec<(Bytes, bool)>>,
    compacted_revision: i64,
    leases: BTreeMap<LeaseId, ModelLease>,
    paused_ms: u64,
    /// The changes of the open transaction.
    open_changes: Vec<(Bytes, bool)>,
    keys: Keys,
}

#[derive(Clone)]
struct ModelLease {
    ttl_s: i64,
    deadline_ms: u64,
    renewals: u64,
}

fn is_in_range(key: &Bytes, start: &Bytes, end: &Bytes) -> bool {
    match &end[..] {
        b"" => key == start,
        b"\0" => key >= start,
        _ => key >= start && key < end,
    }
}

impl Model {
    fn new() -> Self {
        Self {
            states: vec![Keys::new(), Keys::new()],
            changes: vec![vec![], vec![]],
            compacted_revision: -1,
            leases: BTreeMap::new(),
            paused_ms: 0,
            open_changes: vec![],
            keys: Keys::new(),
        }
    }

    fn current_revision(&self) -> i64 {
        self.states.len() as i64 - 1
    }

    fn visible_revision(&self) -> Revision {
        Revision(self.current_revision() + i64::from(!self.open_changes.is_empty()))
    }

    fn commit(&mut self) {
        if !self.open_changes.is_empty() {
            self.states.push(self.keys.clone());
            self.changes.push(std::mem::take(&mut self.open_changes));
        }
    }

    fn apply_command(&mut self, command: &Command, now_ms: u64) -> Option<Reply> {
        if let Err(error) = check(command, TXN_OPS_MAX) {
            return Some(Reply::Refused(error));
        }
        let clock_ms = now_ms.saturating_sub(self.paused_ms);
        let reply = match command {
            Command::Put(put) => self.try_put(put).map(Reply::Put),
            Command::DeleteRange(delete) => Ok(Reply::DeleteRange(self.delete(delete))),
            Command::Txn(txn) => self.txn(txn).map(Reply::Txn),
            Command::Compact { revision } => self.compact(revision.0),
            Command::LeaseGrant { id, .. } if self.leases.contains_key(id) => Err(KvError::LeaseExists),
            Command::LeaseGrant { id, ttl_s } => {
                let ttl_s = (*ttl_s).max(1);
                self.leases.insert(*id, ModelLease { ttl_s, deadline_ms: clock_ms + ttl_s as u64 * 1000, renewals: 0 });
                Ok(Reply::LeaseGranted { revision: self.visible_revision(), id: *id, ttl_s })
            }
            Command::LeaseRevoke { id } => self.revoke(*id).map(|revision| Reply::Done { revision }),
            Command::LeaseRenew { ids } => {
                let mut ttls_s = vec![];
                for id in ids {
                    let lease = self.leases.get_mut(id).filter(|lease| lease.deadline_ms > clock_ms);
                    ttls_s.push(lease.map_or(0, |lease| {
                        lease.deadline_ms = lease.deadline_ms.max(clock_ms + lease.ttl_s as u64 * 1000);
                        lease.renewals += 1;
                        lease.ttl_s
                    }));
                }
                Ok(Reply::LeasesRenewed { revision: self.visible_revision(), ttls_s })
            }
            Command::LeaseExpire { leases } => {
                let mut ids = vec![];
                for due_lease in leases {
                    let is_due = |lease: &ModelLease| lease.renewals == due_lease.renewals && lease.deadline_ms <= clock_ms;
                    if self.leases.get(&due_lease.id).is_some_and(is_due) {
                        self.revoke(due_lease.id).unwrap();
                        ids.push(due_lease.id);
                    }
                }
                Ok(Reply::LeasesExpired { revision: self.visible_revision(), ids })
            }
            Command::LeaseGrace { by_ms } => {
                self.paused_ms += by_ms;
                Ok(Reply::Done { revision: self.visible_revision() })
            }
            Command::Forget => Err(KvError::OrderedTotally),
            Command::Read(Query::Range(range)) => {
                let answer = match self.check_readable(range.revision.0) {
                    Ok(()) => Answer::Range(self.range(range)),
                    Err(error) => Answer::Refused(error),
                };
                Ok(Reply::Read(answer))
            }
            _ => return None,
        };
        self.commit();
        Some(reply.unwrap_or_else(Reply::Refused))
    }

    fn check_put(&self, put: &Put) -> Result<(), KvError> {
        if put.lease != LeaseId::NONE && !self.leases.contains_key(&put.lease) {
            return Err(KvError::LeaseNotFound);
        }
        if (put.ignore_value || put.ignore_lease) && !self.keys.contains_key(&put.key) { Err(KvError::KeyNotFound) } else { Ok(()) }
    }

    fn try_put(&mut self, put: &Put) -> Result<PutReply, KvError> {
        self.check_put(put)?;
        Ok(self.put(put))
    }

    fn put(&mut self, put: &Put) -> PutReply {
        let previous_kv = self.keys.get(&put.key).cloned();
        let revision = Revision(self.current_revision() + 1);
        let previous = previous_kv.clone().unwrap_or_default();
        let kv = KeyValue {
            key: put.key.clone(),
            value: if put.ignore_value { previous.value.clone() } else { put.value.clone() },
            create_revision: if previous_kv.is_some() { previous.create_revision } else { revision },
            mod_revision: revision,
            version: previous.version + 1,
            lease: if put.ignore_lease { previous.lease } else { put.lease },
        };
        self.keys.insert(put.key.clone(), kv);
        self.open_changes.push((put.key.clone(), false));
        PutReply { revision, prev_kv: previous_kv.filter(|_| put.prev_kv) }
    }

    fn delete(&mut self, delete: &DeleteRange) -> DeleteReply {
        let removed_kvs: Vec<KeyValue> =
            self.keys.values().filter(|kv| is_in_range(&kv.key, &delete.key, &delete.range_end)).cloned().collect();
        for kv in &removed_kvs {
            self.keys.remove(&kv.key);
            self.open_changes.push((kv.key.clone(), true));
        }
        let deleted = removed_kvs.len() as u64;
        DeleteReply { revision: self.visible_revision(), deleted, prev_kvs: if delete.prev_kv { removed_kvs } else { vec![] } }
    }

    fn revoke(&mut self, id: LeaseId) -> Result<Revision, KvError> {
        self.leases.remove(&id).ok_or(KvError::LeaseNotFound)?;
        let keys: Vec<Bytes> = self.keys.values().filter(|kv| kv.lease == id).map(|kv| kv.key.clone()).collect();
        for key in keys {
            self.delete(&DeleteRange { key, ..DeleteRange::default() });
        }
        self.commit();
        Ok(self.visible_revision())
    }

    fn compact(&mut self, revision: i64) -> Result<Reply, KvError> {
        if revision <= self.compacted_revision {
            return Err(KvError::Compacted);
        }
        if revision > self.current_revision() {
            return Err(KvError::FutureRevision);
        }
        self.compacted_revision = revision;
        Ok(Reply::Done { revision: self.visible_revision() })
    }

    fn check_readable(&self, revision: i64) -> Result<(), KvError> {
        match revision {
            r if r > self.current_revision() => Err(KvError::FutureRevision),
            r if r > 0 && r < self.compacted_revision => Err(KvError::Compacted),
            _ => Ok(()),
        }
    }

    fn range(&self, query: &RangeQuery) -> RangeAnswer {
        let keys = if query.revision.0 > 0 { &self.states[query.revision.0 as usize] } else { &self.keys };
        let mut kvs: Vec<KeyValue> = keys.values().filter(|kv| is_in_range(&kv.key, &query.key, &query.range_end)).cloned().collect();
        let count = kvs.len() as u64;
        let revision = self.visible_revision();
        if query.count_only {
            return RangeAnswer { revision, count, ..RangeAnswer::default() };
        }
        let is_at_least = |value: Revision, bound: Revision| bound.0 == 0 || value >= bound;
        let is_at_most = |value: Revision, bound: Revision| bound.0 == 0 || value <= bound;
        kvs.retain(|kv| is_at_least(kv.mod_revision, query.min_mod_revision) && is_at_most(kv.mod_revision, query.max_mod_revision));
        kvs.retain(|kv| {
            is_at_least(kv.create_revision, query.min_create_revision) && is_at_most(kv.create_revision, query.max_create_revision)
        });
        if query.is_in_default_order() && !query.is_filtered() && query.limit > 0 {
            kvs.truncate(usize::try_from(query.limit).unwrap().saturating_add(1));
        }
        match query.sort_target {
            SortTarget::Key => {}
            SortTarget::Version => kvs.sort_by_key(|kv| if query.sort_order == SortOrder::Descend { -kv.version } else { kv.version }),
            SortTarget::Create => kvs.sort_by_key(|kv| sort_key(query, kv.create_revision)),
            SortTarget::Mod => kvs.sort_by_key(|kv| sort_key(query, kv.mod_revision)),
            SortTarget::Value if query.sort_order == SortOrder::Descend => kvs.sort_by(|a, b| b.value.cmp(&a.value)),
            SortTarget::Value => kvs.sort_by(|a, b| a.value.cmp(&b.value)),
        }
        if query.sort_target == SortTarget::Key && query.sort_order == SortOrder::Descend {
            kvs.reverse();
        }
        let more = query.limit > 0 && kvs.len() as i64 > query.limit;
        if more {
            kvs.truncate(query.limit as usize);
        }
        if query.keys_only {
            kvs.iter_mut().for_each(|kv| kv.value.clear());
            if query.sort_target != SortTarget::Value {
                kvs.iter_mut().for_each(|kv| kv.lease = LeaseId::NONE);
            }
        }
        RangeAnswer { revision, kvs, more, count }
    }

    fn evaluate_compare(&self, compare: &Compare) -> bool {
        let evaluate = |kv: &KeyValue| {
            let ordering = match &compare.target {
                Target::Version(version) => kv.version.cmp(version),
                Target::Create(revision) => kv.create_revision.cmp(revision),
                Target::Mod(revision) => kv.mod_revision.cmp(revision),
                Target::Lease(lease) => kv.lease.cmp(lease),
                Target::Value(value) => kv.value.cmp(value),
            };
            match compare.relation {
                Relation::Equal => ordering.is_eq(),
                Relation::NotEqual => ordering.is_ne(),
                Relation::Less => ordering.is_lt(),
                Relation::Greater => ordering.is_gt(),
            }
        };
        let matching_kvs: Vec<_> = self.keys.values().filter(|kv| is_in_range(&kv.key, &compare.key, &compare.range_end)).collect();
        match (&matching_kvs[..], &compare.target) {
            ([], Target::Value(_)) => false,
            ([], _) => evaluate(&KeyValue::default()),
            (matching_kvs, _) => matching_kvs.iter().all(|kv| evaluate(kv)),
        }
    }

    /// Resolves the branches first, then executes the remaining plain list of operations.
    fn txn(&mut self, txn: &Txn) -> Result<TxnReply, KvError> {
        let resolved_txn = self.resolve_branches(txn)?;
        let reply = self.execute(&resolved_txn);
        Ok(TxnReply { revision: self.visible_revision(), ..reply })
    }

    fn resolve_branches(&self, txn: &Txn) -> Result<(bool, Vec<ResolvedOp>), KvError> {
        let succeeded = txn.compare.iter().all(|compare| self.evaluate_compare(compare));
        let ops = if succeeded { &txn.success } else { &txn.failure };
        let resolve = |op: &Op| match op {
            Op::Range(range) if range.revision.0 < 0 && range.revision.0 < self.compacted_revision => Err(KvError::Compacted),
            Op::Range(range) => self.check_readable(range.revision.0).map(|()| ResolvedOp::Range(range.clone())),
            Op::Put(put) => self.check_put(put).map(|()| ResolvedOp::Put(put.clone())),
            Op::DeleteRange(delete) => Ok(ResolvedOp::Delete(delete.clone())),
            Op::Txn(inner) => self.resolve_branches(inner).map(|(succeeded, ops)| ResolvedOp::Txn(succeeded, ops)),
        };
        Ok((succeeded, ops.iter().map(resolve).collect::<Result<_, _>>()?))
    }

    fn execute(&mut self, (succeeded, ops): &(bool, Vec<ResolvedOp>)) -> TxnReply {
        let mut replies = vec![];
        for op in ops {
            replies.push(match op {
                ResolvedOp::Range(range) => OpReply::Range(self.range(range)),
                ResolvedOp::Put(put) => OpReply::Put(self.put(put)),
                ResolvedOp::Delete(delete) => OpReply::DeleteRange(self.delete(delete)),
                ResolvedOp::Txn(succeeded, ops) => OpReply::Txn(self.execute(&(*succeeded, ops.clone()))),
            });
        }
        TxnReply { revision: Revision(0), succeeded: *succeeded, replies }
    }
}

#[derive(Clone)]
enum ResolvedOp {
    Range(RangeQuery),
    Put(Put),
    Delete(DeleteRange),
    Txn(bool, Vec<ResolvedOp>),
}

fn sort_key(query: &RangeQuery, revision: Revision) -> i64 {
    if query.sort_order == SortOrder::Descend { -revision.0 } else { revision.0 }
}

/// Compares every readable state, every watchable change and the previous versions with the model.
fn check_history(kv: &Kv, model: &Model, seed: u64) {
    let first_revision = model.compacted_revision.max(1);
    for revision in first_revision..=model.current_revision() {
        let full_range = RangeQuery { revision: Revision(revision), ..range("\0", "\0") };
        assert_eq!(kv.range(&full_range).unwrap().kvs, model.range(&full_range).kvs, "seed {seed}, revision {revision}");
    }
    let mut revision = first_revision.max(2);
    for changes in kv.history(Revision(first_revision), kv.revision()).unwrap() {
        assert_eq!(changes.revision.0, revision, "seed {seed}: revisions are dense");
        let actual: Vec<_> = changes.records.iter().map(|r| (Bytes::copy_from_slice(r.key()), r.is_delete())).collect();
        assert_eq!(actual, model.changes[revision as usize], "seed {seed}, changes of {revision}");
        for record in changes.records.iter().filter(|record| !record.is_create()) {
            let previous_kv = model.states[revision as usize - 1].get(record.key()).filter(|_| revision > model.compacted_revision);
            assert_eq!(kv.previous(record).as_ref(), previous_kv, "seed {seed}, before {revision}");
        }
        revision += 1;
    }
    assert_eq!(revision, model.current_revision().max(first_revision.max(2) - 1) + 1, "seed {seed}: history reaches the current revision");
}

#[test]
fn random_commands_match_the_model() {
    for seed in 0..150 {
        let mut generator = CommandGenerator::new(seed);
        let mut kv = Kv::new(Config::default());
        let mut model = Model::new();
        let mut now_ms = 0;
        for step in 0..250 {
            now_ms += generator.rng.below(2000);
            let command = generator.command(&kv, now_ms);
            if matches!(command, Command::SetQuota { .. }) {
                continue;
            }
            let decoded = Command::from_bytes(&command.to_bytes()).unwrap();
            assert_eq!(decoded, command, "seed {seed}, step {step}");
            let reply = kv.execute(&command, now_ms);
            assert_eq!(Reply::from_bytes(&reply.to_bytes()).as_ref(), Ok(&reply), "seed {seed}, step {step}");
            if let Some(expected) = model.apply_command(&command, now_ms) {
                assert_eq!(reply, expected, "seed {seed}, step {step}: {command:?}");
            }
            assert_eq!(kv.revision(), model.visible_revision(), "seed {seed}, step {step}");
            assert_eq!(kv.status().keys, model.keys.len() as u64, "seed {seed}, step {step}");
            let attached_key_count: usize = kv.lease_ids().iter().map(|&id| kv.lease_time_to_live(id, true, 0).keys.len()).sum();
            assert_eq!(attached_key_count, model.keys.values().filter(|kv| kv.lease != LeaseId::NONE).count(), "seed {seed}, step {step}");
        }
        check_history(&kv, &model, seed);
    }
}
