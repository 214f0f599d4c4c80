//! Leases, whose keys are deleted unless the lease is renewed in time.
//!
//! A lease has a time to live (TTL) and a deadline on the *lease clock*. Only group time, the replicated clock, advances the lease clock
//! ([`StateMachine::elapse`]), so no member's wall clock matters. While the group cannot commit, renewal is impossible and the lease clock
//! is paused. Renewal is a command, so it works through any member and survives a leader change.
//!
//! Expiry takes two steps. A node finds the leases that are due ([`Kv::expired`]) and proposes
//! [`Command::LeaseExpire`](crate::Command::LeaseExpire) with the renewal counts that it saw. The command revokes only the leases that are
//! still due when it is applied and have not been renewed since.
//!
//! At feature level 0 there is no group time, and deadlines are in *logged time*: the timestamp that a command carries in the log, taken
//! from its proposer's wall clock. A new leader then proposes [`Command::LeaseGrace`](crate::Command::LeaseGrace) to pause the lease clock
//! for the leaderless interval. When the group switches to group time, every lease gets its full TTL again.
//!
//! A lease that is due cannot be renewed, even before it is revoked, because its holder must already treat it as lost.
//!
//! A key with a TTL has a [private lease](crate::private_lease).
//!
//! Out of scope: which node proposes an expiry and how often, and enforcing the minimum TTL; [`ttl_min_s`] recommends one.

use crate::command::DueLease;
use crate::hash::hash;
use crate::reply::{LeaseAnswer, Reply};
use crate::{Kv, KvError, LeaseId, Revision};
use bytes::Bytes;
#[cfg(doc)]
use concur_base::StateMachine;
use concur_base::{DEADLINE_TOLERANCE_MS, Malformed, Reader, Wire};
use std::collections::{BTreeMap, BTreeSet, btree_set};

/// The size of a lease, as the quota counts it.
pub(crate) const LEASE_BYTES: u64 = 128;

/// The minimum TTL that a cluster can honour, in seconds: 1.5 election timeouts, rounded up.
pub fn ttl_min_s(election_timeout_ms: u64) -> i64 {
    (election_timeout_ms.saturating_mul(3).div_ceil(2)).div_ceil(1000).max(1) as i64
}

/// All leases.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    pub(crate) by_id: BTreeMap<LeaseId, Lease>,
    by_deadline: BTreeSet<(u64, LeaseId)>,
    /// The leases by the time from which their TTLs count.
    by_start: BTreeSet<(u64, LeaseId)>,
    /// The time that has passed at this replica, and that the next tick will skip. It is not replicated.
    pub(crate) pending_skip_ms: u64,
    /// The sum of the hashes of all ids and TTLs.
    pub(crate) digest: u64,
    /// How far the lease clock lags logged time. Used only without group time.
    pub(crate) paused_ms: u64,
    /// The lease clock, if the group uses group time.
    pub(crate) group_time_ms: Option<u64>,
    /// The tolerance added to new deadlines, if it exceeds [`DEADLINE_TOLERANCE_MS`].
    pub(crate) raised_tolerance_ms: Option<u64>,
    /// The leases whose changes are not yet in the stored state.
    pub(crate) dirty_ids: BTreeSet<LeaseId>,
}

#[derive(Debug)]
pub(crate) struct Lease {
    pub(crate) terms: LeaseTerms,
    keys: BTreeSet<Box<[u8]>>,
}

/// The stored fields of a lease. Its keys are derived from their versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LeaseTerms {
    pub(crate) ttl_s: i64,
    /// The deadline on the lease clock.
    pub(crate) deadline_ms: u64,
    pub(crate) renewals: u64,
    /// The id does not decide this, because earlier releases let clients choose any id.
    pub(crate) is_private: bool,
}

/// An ordinary lease keeps the encoding of the feature levels below 7.
impl Wire for LeaseTerms {
    fn put(&self, out: &mut Vec<u8>) {
        (self.ttl_s, self.deadline_ms, self.renewals).put(out);
        if self.is_private {
            true.put(out);
        }
    }

    fn get(reader: &mut Reader) -> Result<Self, Malformed> {
        let (ttl_s, deadline_ms, renewals) = Wire::get(reader)?;
        let is_private = !reader.is_empty() && bool::get(reader)?;
        Ok(Self { ttl_s, deadline_ms, renewals, is_private })
    }
}

impl Leases {
    pub(crate) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(crate) fn contains(&self, id: LeaseId) -> bool {
        self.by_id.contains_key(&id)
    }

    pub(crate) fn is_private(&self, id: LeaseId) -> bool {
        self.by_id.get(&id).is_some_and(|lease| lease.terms.is_private)
    }

    pub(crate) fn is_due(&self, id: LeaseId, time_ms: u64) -> bool {
        self.by_id.get(&id).is_some_and(|lease| lease.terms.is_due(self.clock_ms(time_ms)))
    }

    pub(crate) fn tolerance_ms(&self) -> u64 {
        self.raised_tolerance_ms.unwrap_or(DEADLINE_TOLERANCE_MS)
    }

    pub(crate) fn set_tolerance_ms(&mut self, tolerance_ms: u64) {
        self.raised_tolerance_ms = Some(tolerance_ms).filter(|&ms| ms > DEADLINE_TOLERANCE_MS);
    }

    pub(crate) fn key_count(&self, id: LeaseId) -> usize {
        self.by_id.get(&id).map_or(0, |lease| lease.keys.len())
    }

    /// Whether a lease is due at a logged time, and has not been renewed since it was found due.
    pub(crate) fn is_still_due(&self, DueLease { id, renewals }: DueLease, time_ms: u64) -> bool {
        let clock_ms = self.clock_ms(time_ms);
        self.by_id.get(&id).is_some_and(|lease| lease.terms.renewals == renewals && lease.terms.is_due(clock_ms))
    }

    /// Removes a lease, and returns the keys that the caller must delete.
    pub(crate) fn take_keys(&mut self, id: LeaseId) -> Result<btree_set::IntoIter<Box<[u8]>>, KvError> {
        Ok(self.remove(id).ok_or(KvError::LeaseNotFound)?.keys.into_iter())
    }

    /// Moves a key from one lease to another. Either may be [`LeaseId::NONE`]. A private lease ends when its key leaves.
    pub(crate) fn reattach_key(&mut self, key: &[u8], from: LeaseId, to: LeaseId) {
        if from == to {
            return;
        }
        if let Some(lease) = self.by_id.get_mut(&from) {
            lease.keys.remove(key);
            if lease.terms.is_private {
                self.remove(from);
            }
        }
        if let Some(lease) = self.by_id.get_mut(&to) {
            lease.keys.insert(key.into());
        }
    }

    pub(crate) fn grant(&mut self, id: LeaseId, ttl_s: i64, time_ms: u64, is_private: bool) {
        self.insert(id, LeaseTerms { ttl_s, deadline_ms: self.deadline_ms(time_ms, ttl_s), renewals: 0, is_private });
        self.dirty_ids.insert(id);
    }

    pub(crate) fn insert(&mut self, id: LeaseId, terms: LeaseTerms) {
        self.by_start.insert((terms.start_ms(), id));
        self.by_deadline.insert((terms.deadline_ms, id));
        self.digest = self.digest.wrapping_add(lease_hash(id, terms.ttl_s));
        self.by_id.insert(id, Lease { terms, keys: BTreeSet::new() });
    }

    fn remove(&mut self, id: LeaseId) -> Option<Lease> {
        let lease = self.by_id.remove(&id)?;
        self.digest = self.digest.wrapping_sub(lease_hash(id, lease.terms.ttl_s));
        self.by_deadline.remove(&(lease.terms.deadline_ms, id));
        self.by_start.remove(&(lease.terms.start_ms(), id));
        self.dirty_ids.insert(id);
        Some(lease)
    }

    fn update_terms(&mut self, id: LeaseId, update: impl FnOnce(&mut LeaseTerms)) {
        let Some(Lease { terms, .. }) = self.by_id.get_mut(&id) else { return };
        self.by_deadline.remove(&(terms.deadline_ms, id));
        self.by_start.remove(&(terms.start_ms(), id));

        update(terms);
        self.by_deadline.insert((terms.deadline_ms, id));
        self.by_start.insert((terms.start_ms(), id));
        self.dirty_ids.insert(id);
    }

    /// The earliest start of a lease that was granted or renewed since the last tick.
    fn recent_start_ms(&self) -> u64 {
        self.group_time_ms.map_or(0, |clock_ms| clock_ms.saturating_add(DEADLINE_TOLERANCE_MS))
    }

    fn recent_ids(&self) -> impl Iterator<Item = LeaseId> {
        self.by_start.range((self.recent_start_ms(), LeaseId(i64::MIN))..).map(|&(_, id)| id)
    }

    /// Whether a tick may still move a lease's deadline.
    pub(crate) fn is_recent(&self, id: LeaseId) -> bool {
        self.by_id.get(&id).is_some_and(|lease| lease.terms.start_ms() >= self.recent_start_ms())
    }

    /// See [`StateMachine::skippable_time_ms`].
    pub(crate) fn skippable_time_ms(&self) -> u64 {
        match (self.by_deadline.first(), self.group_time_ms, self.recent_ids().next()) {
            (Some((deadline_ms, _)), Some(clock_ms), None) => deadline_ms.saturating_sub(clock_ms),
            _ => 0,
        }
    }

    /// Postpones the leases that were granted or renewed since the last tick.
    pub(crate) fn postpone_recent(&mut self, delay_ms: u64) {
        for id in self.recent_ids().collect::<Vec<_>>() {
            self.update_terms(id, |terms| terms.deadline_ms = terms.deadline_ms.saturating_add(delay_ms));
        }
    }

    /// The lease clock at a logged time.
    fn clock_ms(&self, time_ms: u64) -> u64 {
        self.group_time_ms.unwrap_or_else(|| time_ms.saturating_sub(self.paused_ms))
    }

    /// The deadline of a lease that is granted or renewed at a logged time.
    fn deadline_ms(&self, time_ms: u64, ttl_s: i64) -> u64 {
        let tolerance_ms = if self.group_time_ms.is_some() { self.tolerance_ms() } else { 0 };
        deadline_ms(self.clock_ms(time_ms), ttl_s).saturating_add(tolerance_ms)
    }

    /// Switches the lease clock to group time. The age of existing leases in group time is unknown, so their TTLs restart.
    fn switch_to_group_time(&mut self) {
        self.group_time_ms = Some(0);
        for id in self.by_id.keys().copied().collect::<Vec<_>>() {
            self.update_terms(id, |terms| terms.deadline_ms = deadline_ms(DEADLINE_TOLERANCE_MS, terms.ttl_s));
        }
    }

    fn renew(&mut self, id: LeaseId, time_ms: u64) -> Option<i64> {
        let clock_ms = self.clock_ms(time_ms);
        let terms = self.by_id.get(&id)?.terms;
        let deadline_ms = self.deadline_ms(time_ms, terms.ttl_s);
        if terms.is_due(clock_ms) || terms.is_private {
            return None;
        }
        self.update_terms(id, |terms| {
            // A proposer whose clock is behind never shortens a lease.
            terms.deadline_ms = terms.deadline_ms.max(deadline_ms);
            // The count is only compared for equality, and the stored state may hold any value.
            terms.renewals = terms.renewals.wrapping_add(1);
        });
        Some(terms.ttl_s)
    }
}

/// The leases of a closed child, which has only those of its keys.
impl Leases {
    /// The terms replace any earlier ones, because the parent may have granted the id again.
    pub(crate) fn attach_imported_key(&mut self, key: &[u8], id: LeaseId, mut terms: LeaseTerms) {
        // The child's first tick may count time from before the seal.
        terms.deadline_ms = terms.deadline_ms.saturating_add(self.tolerance_ms());

        let mut keys = self.remove(id).map(|lease| lease.keys).unwrap_or_default();
        keys.insert(key.into());

        self.insert(id, terms);
        self.by_id.insert(id, Lease { terms, keys });
        self.dirty_ids.insert(id);
    }

    pub(crate) fn detach_imported_key(&mut self, key: &[u8], id: LeaseId) {
        let Some(lease) = self.by_id.get_mut(&id) else { return };
        lease.keys.remove(key);
        if lease.keys.is_empty() {
            self.remove(id);
        }
    }

    /// Continues the parent's lease clock. A renewal writes no version, so each ordinary lease gets its full TTL again.
    pub(crate) fn resume_imported(&mut self, clock_ms: Option<u64>, time_ms: u64) {
        self.group_time_ms = clock_ms;
        let ordinary_leases = self.by_id.iter().filter(|(_, lease)| !lease.terms.is_private);
        let deadlines: Vec<_> = ordinary_leases.map(|(&id, lease)| (id, self.deadline_ms(time_ms, lease.terms.ttl_s))).collect();
        for (id, deadline_ms) in deadlines {
            self.update_terms(id, |terms| terms.deadline_ms = deadline_ms);
        }
    }
}

impl Lease {
    /// The attached keys, in order.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.keys.iter().map(|key| &key[..])
    }
}

impl LeaseTerms {
    fn start_ms(&self) -> u64 {
        self.deadline_ms.saturating_sub(deadline_ms(0, self.ttl_s))
    }

    fn is_due(&self, clock_ms: u64) -> bool {
        self.deadline_ms <= clock_ms
    }
}

fn lease_hash(id: LeaseId, ttl_s: i64) -> u64 {
    hash([id.0.to_le_bytes(), ttl_s.to_le_bytes()].as_flattened())
}

fn deadline_ms(clock_ms: u64, ttl_s: i64) -> u64 {
    clock_ms.saturating_add(u64::try_from(ttl_s).unwrap_or(0).saturating_mul(1000))
}

impl Kv {
    /// Advances group time by `elapsed_ms`. The first call switches the lease clock to group time.
    ///
    /// The clock stands still from a parent's seal until its child opens.
    pub fn elapse(&mut self, elapsed_ms: u64) {
        if !self.growth_phase().is_serving() {
            return;
        }
        if self.leases.group_time_ms.is_none() {
            self.leases.switch_to_group_time();
        }
        self.leases.group_time_ms = self.leases.group_time_ms.map(|ms| ms.saturating_add(elapsed_ms));
        self.leases.pending_skip_ms = 0;
        self.is_summary_dirty = true;
    }

    /// Whether leases expire by group time rather than by wall clocks.
    pub fn uses_group_time(&self) -> bool {
        self.leases.group_time_ms.is_some()
    }

    /// The leases that are due by wall clock or group time, earliest deadline first. The caller proposes their expiry.
    pub fn expired(&self, now_ms: u64, leases_max: usize) -> Vec<DueLease> {
        if !self.growth_phase().is_serving() {
            return Vec::new();
        }
        let clock_ms = self.leases.clock_ms(now_ms);
        let due_leases = self.leases.by_deadline.iter().take_while(|(deadline_ms, _)| *deadline_ms <= clock_ms);
        let due_leases = due_leases.filter(|&&(_, id)| !self.is_expiry_stalled(id));
        due_leases.take(leases_max).map(|&(_, id)| DueLease { id, renewals: self.leases.by_id[&id].terms.renewals }).collect()
    }

    /// The next lease deadline in logged time; `None` if there is no lease or the group uses group time.
    pub fn next_expiry_ms(&self) -> Option<u64> {
        if self.uses_group_time() || !self.growth_phase().is_serving() {
            return None;
        }
        self.leases.by_deadline.first().map(|(deadline_ms, _)| deadline_ms.saturating_add(self.leases.paused_ms))
    }

    /// Whether a lease exists.
    pub fn lease_exists(&self, id: LeaseId) -> bool {
        self.leases.contains(id)
    }

    /// The keys of a lease, even if it is due.
    pub fn lease_keys(&self, id: LeaseId) -> impl Iterator<Item = &[u8]> {
        self.leases.by_id.get(&id).into_iter().flat_map(|lease| lease.keys.iter().map(|key| &key[..]))
    }

    /// The ids of all leases but the private ones, earliest deadline first.
    pub fn lease_ids(&self) -> Vec<LeaseId> {
        self.leases.by_deadline.iter().map(|&(_, id)| id).filter(|&id| !self.leases.is_private(id)).collect()
    }

    /// The remaining TTL of a lease at `now_ms`.
    pub fn lease_time_to_live(&self, id: LeaseId, keys: bool, now_ms: u64) -> LeaseAnswer {
        let revision = self.revision();
        let clock_ms = self.leases.clock_ms(now_ms);
        let Some(lease) = self.leases.by_id.get(&id).filter(|lease| !lease.terms.is_due(clock_ms)) else {
            return LeaseAnswer { revision, id, ttl_s: -1, ..LeaseAnswer::default() };
        };
        let skipped_ms = if lease.terms.start_ms() < self.leases.recent_start_ms() { self.leases.pending_skip_ms } else { 0 };
        let remaining_ms = (lease.terms.deadline_ms - clock_ms).saturating_sub(skipped_ms);
        // The deadline tolerance on top of the TTL is not reported.
        let ttl_s = i64::try_from(remaining_ms / 1000).unwrap_or(i64::MAX).min(lease.terms.ttl_s);
        let keys = lease.keys.iter().filter(|_| keys).map(|key| Bytes::copy_from_slice(key)).collect();
        LeaseAnswer { revision, id, ttl_s, granted_ttl_s: lease.terms.ttl_s, keys }
    }

    pub(crate) fn grant_lease(&mut self, id: LeaseId, ttl_s: i64, time_ms: u64) -> Result<Reply, KvError> {
        if self.leases.contains(id) {
            return Err(KvError::LeaseExists);
        }
        let ttl_s = ttl_s.max(1);
        self.leases.grant(id, ttl_s, time_ms, false);
        Ok(Reply::LeaseGranted { revision: self.revision(), id, ttl_s })
    }

    /// Revokes a lease and deletes its keys, in key order and in one revision.
    pub(crate) fn revoke_lease(&mut self, id: LeaseId) -> Result<Revision, KvError> {
        for key in self.leases.take_keys(id)? {
            self.store.write(&key, None);
        }
        Ok(self.store.commit_revision())
    }

    pub(crate) fn renew_leases(&mut self, ids: &[LeaseId], time_ms: u64) -> Reply {
        let ttls_s = ids.iter().map(|&id| self.leases.renew(id, time_ms).unwrap_or(0)).collect();
        Reply::LeasesRenewed { revision: self.revision(), ttls_s }
    }

    pub(crate) fn expire_leases(&mut self, leases: &[DueLease], time_ms: u64) -> Reply {
        let mut ids = Vec::new();
        for &due in leases {
            if self.admit_expiry(due, time_ms) && self.revoke_lease(due.id).is_ok() {
                ids.push(due.id);
            }
        }
        Reply::LeasesExpired { revision: self.revision(), ids }
    }

    /// Has no effect under group time, where the command can only have been proposed before the switch.
    pub(crate) fn pause_lease_clock(&mut self, pause_ms: u64) -> Reply {
        self.leases.paused_ms = self.leases.paused_ms.saturating_add(pause_ms);
        self.is_summary_dirty = true;
        Reply::Done { revision: self.revision() }
    }
}

#[cfg(test)]
mod tests {
    use crate::{Command, Config, Kv, LeaseId, Query};
    use concur_base::{ApplyContext, StateMachine, Wire};

    #[test]
    fn skipped_time_counts_only_for_leases_from_before_the_last_tick() {
        let apply = |kv: &mut Kv, command: Command| kv.apply(&command.to_bytes(), &ApplyContext { time_ms: 0 });
        let ttls_s = |kv: &Kv| [1, 2, 3].map(|id| kv.lease_time_to_live(LeaseId(id), false, 0).ttl_s);
        let [mut kv, mut copy] = [(); 2].map(|()| Kv::new(Config::default()));
        kv.elapse(0);
        apply(&mut kv, Command::LeaseGrant { id: LeaseId(1), ttl_s: 100 });
        apply(&mut kv, Command::LeaseGrant { id: LeaseId(2), ttl_s: 200 });
        kv.elapse(250);
        assert_eq!(kv.skippable_time_ms(), 100_250);

        apply(&mut kv, Command::LeaseRenew { ids: vec![LeaseId(2)] });
        apply(&mut kv, Command::LeaseGrant { id: LeaseId(3), ttl_s: 5 });
        kv.set_pending_skip_ms(10_000);
        StateMachine::load(&mut copy, &mut StateMachine::image(&kv)).unwrap();
        let read = Command::Read(Query::LeaseTimeToLive { id: LeaseId(1), keys: false, now_ms: 0 });
        assert_eq!(apply(&mut kv, read.clone()), apply(&mut copy, read));
        assert_eq!((kv.skippable_time_ms(), ttls_s(&kv)), (0, [90, 200, 5]));

        for mut kv in [kv, copy] {
            kv.skip_time(10_000);
            assert_eq!(ttls_s(&kv), [90, 200, 5]);
        }
    }
}
