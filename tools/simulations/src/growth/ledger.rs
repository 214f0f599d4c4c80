//! `Ledger` checks the invariants of a growth against what the stores apply, and what their clients are told.

use super::keys::{self, Value};
use super::shard::Shard;
use bytes::Bytes;
use concur_base::{Epoch, GroupId, Time, Wire};
use concur_kv::{Command, KeyValue, LeaseId, RangeQuery, Record, Reply, Revision};
use concur_simulator::Violation;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

#[derive(Default)]
pub(super) struct Ledger {
    /// The revisions at which each key has changed, in any store.
    changes: BTreeMap<Bytes, Vec<Revision>>,
    /// The epoch of each key's last change. With its revision, that is the fencing token of a lock.
    epochs: BTreeMap<Bytes, Epoch>,
    /// The keys that each mark was written to.
    written_marks: BTreeMap<u64, BTreeSet<Bytes>>,
    /// The marks of the writes whose clients were told that they are not applied.
    refused_marks: BTreeSet<u64>,
    /// Until when the writer of each mark may rely on its lease or TTL.
    deadlines: BTreeMap<u64, Time>,
    expired_marks: BTreeSet<u64>,
    /// Whether a recovery has given up committed entries. Transfers may then be torn, and renewals lost.
    pub(super) has_lost_writes: bool,
}

/// A command that a store has applied.
pub(super) struct AppliedCommand<'a> {
    pub(super) body: &'a Bytes,
    pub(super) reply: &'a Bytes,
    pub(super) records: Vec<Record>,
    pub(super) sent_at: Time,
}

pub(super) fn require(holds: bool, kind: &'static str, message: impl FnOnce() -> String) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation::new(kind, message())) }
}

impl Ledger {
    /// Checks a command's writes, and adds them to the store's reference. `rival` is another store that serves some of its keys.
    pub(super) fn record_command(&mut self, shard: &mut Shard, rival: Option<&str>, applied: &AppliedCommand) -> Result<(), Violation> {
        let command = Command::from_bytes(applied.body).ok();
        self.record_renewal(command.as_ref(), applied)?;

        // A successor that starts sealed may resolve a part again, whose writes a child has had from its predecessor.
        let is_hidden = !shard.has_served;
        for record in &applied.records {
            let entry = record.key_value();
            if !is_hidden {
                require(rival.is_none(), "owner", || format!("{} writes {:?}, while {rival:?} serves", shard.place.name, entry.key))?;
                self.record_change(shard, &entry)?;
            }

            if record.is_delete() {
                shard.reference.remove(&entry.key);
            } else {
                self.record_value(shard, &entry, applied.sent_at)?;
                shard.reference.insert(entry.key.clone(), entry);
            }
        }
        Ok(())
    }

    /// Checks that the keys which an expiry has deleted have outlived their deadlines. The reference must still have them.
    pub(super) fn check_expiry(&mut self, shard: &Shard, records: &[Record], now: Time) -> Result<(), Violation> {
        for expired in records.iter().filter_map(|record| shard.reference.get(record.key())) {
            let mark = Value::decode(&expired.value).mark;
            let remaining = self.deadlines.get(&mark).map_or(Duration::ZERO, |deadline| deadline.since(now));
            require(remaining.is_zero() || self.has_lost_writes, "lease", || {
                format!("{} expires {:?}, {remaining:?} before its holder's deadline", shard.place.name, expired.key)
            })?;
            self.expired_marks.insert(mark);
        }
        Ok(())
    }

    /// Checks what a client is told about its write.
    pub(super) fn check_outcome(&mut self, mark: u64, is_applied: bool) -> Result<(), Violation> {
        if !is_applied {
            self.refused_marks.insert(mark);
        }
        require(self.is_written(mark) == is_applied, "outcome", || {
            format!("the client of write {mark} is told that it is {}applied", if is_applied { "" } else { "not " })
        })
    }

    pub(super) fn is_written(&self, mark: u64) -> bool {
        self.written_marks.contains_key(&mark)
    }

    /// Checks that a cut or a snapshot has each account once, and every transfer whole.
    pub(super) fn check_accounts<'a>(&self, source: &str, entries: impl Iterator<Item = &'a KeyValue>) -> Result<(), Violation> {
        let mut found = Vec::new();
        let mut total = 0;
        for entry in entries {
            found.push(entry.key.clone());
            total += Value::decode(&entry.value).balance;
        }

        found.sort();
        require(found == keys::accounts(), "cut", || format!("{source} has the accounts {found:?}"))?;
        require(total == keys::total_balance() || self.has_lost_writes, "cut", || format!("{source} has a total of {total}"))
    }

    /// The first revision after this one at which a key has changed.
    pub(super) fn next_change(&self, key: &[u8], after: Revision) -> Option<Revision> {
        self.changes.get(key)?.iter().copied().find(|revision| *revision > after)
    }

    /// Every key that has ever been written.
    pub(super) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.changes.keys()
    }

    fn record_renewal(&mut self, command: Option<&Command>, applied: &AppliedCommand) -> Result<(), Violation> {
        let (LeaseId(id), ttl_s) = match (command, Reply::from_bytes(applied.reply)) {
            (Some(Command::LeaseGrant { .. }), Ok(Reply::LeaseGranted { id, ttl_s, .. })) => (id, ttl_s),
            (Some(Command::LeaseRenew { ids }), Ok(Reply::LeasesRenewed { ttls_s, .. })) if ttls_s[0] > 0 => (ids[0], ttls_s[0]),
            _ => return Ok(()),
        };

        let mark = id as u64;
        self.extend_deadline(mark, applied.sent_at, ttl_s);
        require(!self.expired_marks.contains(&mark) || self.has_lost_writes, "lease", || format!("lease {id} is renewed after its end"))
    }

    fn extend_deadline(&mut self, mark: u64, sent_at: Time, ttl_s: i64) {
        let deadline = self.deadlines.entry(mark).or_default();
        *deadline = (*deadline).max(sent_at + Duration::from_secs(ttl_s as u64));
    }

    fn record_change(&mut self, shard: &Shard, entry: &KeyValue) -> Result<(), Violation> {
        let revisions = self.changes.entry(entry.key.clone()).or_default();
        let previous_revision = revisions.last().copied().unwrap_or_default();
        let previous_epoch = self.epochs.insert(entry.key.clone(), shard.epoch).unwrap_or_default();
        revisions.push(entry.mod_revision);

        require(entry.mod_revision > previous_revision && shard.epoch >= previous_epoch, "fencing", || {
            let previous = format!("{}.{}", previous_epoch.0, previous_revision.0);
            format!("{} writes {:?} at {}.{}, after {previous}", shard.place.name, entry.key, shard.epoch.0, entry.mod_revision.0)
        })
    }

    fn record_value(&mut self, shard: &Shard, entry: &KeyValue, sent_at: Time) -> Result<(), Violation> {
        let mark = Value::decode(&entry.value).mark;
        if entry.lease.is_private() {
            self.extend_deadline(mark, sent_at, shard.kv().lease_time_to_live(entry.lease, false, 0).granted_ttl_s);
        }

        let is_first = self.written_marks.entry(mark).or_default().insert(entry.key.clone());
        require(is_first || self.has_lost_writes, "outcome", || format!("write {mark} is applied twice to {:?}", entry.key))?;
        require(!self.refused_marks.contains(&mark), "outcome", || format!("write {mark} is applied after its refusal"))
    }
}

/// Checks that a child which has just begun to serve has its share of its parent's keys, with their revisions and leases.
///
/// The last import may have left before the parent's recovery, so any history of the parent counts.
pub(super) fn check_opening(child: &Shard, shards: &BTreeMap<GroupId, Shard>) -> Result<BTreeMap<Bytes, KeyValue>, Violation> {
    let keys = child.read_keys(RangeQuery::range([0], [0]));
    let mut difference = None;
    for parent in shards.values().filter(|shard| child.place.parent.as_ref() == Some(&shard.place.name)) {
        let share = parent.reference.keys().filter(|key| child.place.has_key(key));
        difference =
            share.chain(keys.keys()).find(|key| keys.get(*key) != parent.reference.get(*key) || !child.place.has_key(key)).cloned();
        if difference.is_none() {
            return Ok(keys);
        }
    }
    Err(Violation::new("opening", format!("{} opens, and differs from its parent in {difference:?}", child.place.name)))
}
