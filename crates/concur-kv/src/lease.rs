//! Leases: keys that are deleted when nobody renews them.
//!
//! A lease has a time to live, and a deadline by the leases' clock, which only group time advances ([`StateMachine::elapse`]). No member's
//! clock matters. While the group cannot decide, nobody could renew a lease, and the leases' clock stands still. Renewing is a command, so
//! it works through any member and survives a change of leader.
//!
//! Expiry takes two steps. A node finds the leases that are due ([`Kv::expired`]) and proposes
//! [`Command::LeaseExpire`](crate::Command::LeaseExpire) with the number of renewals that it saw. The command revokes only the leases that
//! are still due when it is applied and have not been renewed since.
//!
//! If some member's program does not know group time, deadlines are in *logged* time, by the proposers' wall clocks. Then a new leader
//! proposes [`Command::LeaseGrace`](crate::Command::LeaseGrace) after a time without a leader, which stops the leases' clock for that long.
//! When the group begins to agree on time, every lease gets its whole time to live again.
//!
//! A lease that is due cannot be renewed, even before it is revoked, because its holder must already have given up.
//!
//! Not here: which node proposes an expiry and how often, and the smallest time to live; [`ttl_least_s`] recommends one.

use crate::command::DueLease;
use crate::reply::{LeaseAnswer, Reply};
use crate::{Kv, KvError, LeaseId, Revision};
use bytes::Bytes;
#[cfg(doc)]
use concur_core::StateMachine;
use concur_core::{ELAPSED_MS_AHEAD, wire_struct};
use std::collections::{BTreeMap, BTreeSet, btree_set};

/// What a lease counts towards the quota.
pub(crate) const LEASE_BYTES: u64 = 128;

/// The smallest time to live that a cluster can keep, in seconds: one and a half election timeouts, rounded up.
pub fn ttl_least_s(election_timeout_ms: u64) -> i64 {
    (election_timeout_ms.saturating_mul(3).div_ceil(2)).div_ceil(1000).max(1) as i64
}

/// All leases.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    pub(crate) by_id: BTreeMap<LeaseId, Lease>,
    /// By deadline.
    due: BTreeSet<(u64, LeaseId)>,
    /// How far the leases' clock lags logged time, if the group does not agree on time.
    pub(crate) paused_ms: u64,
    /// The leases' clock, if the group agrees on time.
    pub(crate) agreed_ms: Option<u64>,
    /// What a new deadline gets on top of its time to live, if that is more than [`ELAPSED_MS_AHEAD`].
    pub(crate) raised_allowance_ms: Option<u64>,
    /// The leases that the durable image lacks or has in an old version.
    pub(crate) dirty: BTreeSet<LeaseId>,
}

#[derive(Debug)]
pub(crate) struct Lease {
    pub(crate) terms: Terms,
    keys: BTreeSet<Box<[u8]>>,
}

/// The part of a lease that the durable image holds; its keys follow from their versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Terms {
    pub(crate) ttl_s: i64,
    /// By the leases' clock.
    pub(crate) deadline_ms: u64,
    pub(crate) renewals: u64,
}

wire_struct!(Terms { ttl_s, deadline_ms, renewals });

impl Leases {
    pub(crate) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(crate) fn exists(&self, id: LeaseId) -> bool {
        self.by_id.contains_key(&id)
    }

    pub(crate) fn allowance_ms(&self) -> u64 {
        self.raised_allowance_ms.unwrap_or(ELAPSED_MS_AHEAD)
    }

    pub(crate) fn set_allowance_ms(&mut self, allowance_ms: u64) {
        self.raised_allowance_ms = Some(allowance_ms).filter(|&ms| ms > ELAPSED_MS_AHEAD);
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

    /// Moves a key from one lease to another, either of which may be none.
    pub(crate) fn attach(&mut self, key: &[u8], from: LeaseId, to: LeaseId) {
        if from == to {
            return;
        }
        if let Some(lease) = self.by_id.get_mut(&from) {
            lease.keys.remove(key);
        }
        if let Some(lease) = self.by_id.get_mut(&to) {
            lease.keys.insert(key.into());
        }
    }

    pub(crate) fn insert(&mut self, id: LeaseId, terms: Terms) {
        self.due.insert((terms.deadline_ms, id));
        self.by_id.insert(id, Lease { terms, keys: BTreeSet::new() });
    }

    fn remove(&mut self, id: LeaseId) -> Option<Lease> {
        let lease = self.by_id.remove(&id)?;
        self.due.remove(&(lease.terms.deadline_ms, id));
        self.dirty.insert(id);
        Some(lease)
    }

    /// The leases' clock at a logged time.
    fn clock_ms(&self, time_ms: u64) -> u64 {
        self.agreed_ms.unwrap_or_else(|| time_ms.saturating_sub(self.paused_ms))
    }

    /// When a lease is due that is granted or renewed at a logged time.
    fn deadline_ms(&self, time_ms: u64, ttl_s: i64) -> u64 {
        let ahead_ms = if self.agreed_ms.is_some() { self.allowance_ms() } else { 0 };
        deadline_ms(self.clock_ms(time_ms), ttl_s).saturating_add(ahead_ms)
    }

    /// The group begins to agree on time. Nobody knows how much of it has passed for the existing leases, so they start again.
    fn agree_on_time(&mut self) {
        self.agreed_ms = Some(0);
        self.due.clear();
        for (&id, Lease { terms, .. }) in &mut self.by_id {
            terms.deadline_ms = deadline_ms(ELAPSED_MS_AHEAD, terms.ttl_s);
            self.due.insert((terms.deadline_ms, id));
            self.dirty.insert(id);
        }
    }

    fn renew(&mut self, id: LeaseId, time_ms: u64) -> Option<i64> {
        let clock_ms = self.clock_ms(time_ms);
        let deadline_ms = self.deadline_ms(time_ms, self.by_id.get(&id)?.terms.ttl_s);
        let terms = &mut self.by_id.get_mut(&id)?.terms;
        if terms.is_due(clock_ms) {
            return None;
        }
        self.due.remove(&(terms.deadline_ms, id));
        // A proposer whose clock is behind never shortens a lease.
        terms.deadline_ms = terms.deadline_ms.max(deadline_ms);
        // The count is only compared for equality, and an image may hold any.
        terms.renewals = terms.renewals.wrapping_add(1);
        self.due.insert((terms.deadline_ms, id));
        self.dirty.insert(id);
        Some(terms.ttl_s)
    }
}

impl Lease {
    /// The keys attached to it, in order.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.keys.iter().map(|key| &key[..])
    }
}

impl Terms {
    fn is_due(&self, clock_ms: u64) -> bool {
        self.deadline_ms <= clock_ms
    }
}

fn deadline_ms(clock_ms: u64, ttl_s: i64) -> u64 {
    clock_ms.saturating_add(u64::try_from(ttl_s).unwrap_or(0).saturating_mul(1000))
}

impl Kv {
    /// The group agrees that `by_ms` have passed. The first call means that it agrees on time from now on.
    pub fn elapse(&mut self, by_ms: u64) {
        if self.leases.agreed_ms.is_none() {
            self.leases.agree_on_time();
        }
        self.leases.agreed_ms = self.leases.agreed_ms.map(|ms| ms.saturating_add(by_ms));
        self.meta_dirty = true;
    }

    /// Whether leases expire by group time and not by wall clocks.
    pub fn agrees_on_time(&self) -> bool {
        self.leases.agreed_ms.is_some()
    }

    /// The leases that are due, by a wall clock or by group time, the longest due first; propose to expire them.
    pub fn expired(&self, now_ms: u64, leases_max: usize) -> Vec<DueLease> {
        let clock_ms = self.leases.clock_ms(now_ms);
        let due = self.leases.due.iter().take_while(|(deadline_ms, _)| *deadline_ms <= clock_ms);
        due.take(leases_max).map(|&(_, id)| DueLease { id, renewals: self.leases.by_id[&id].terms.renewals }).collect()
    }

    /// When the next lease is due, in logged time; `None` if the group agrees on time.
    pub fn next_expiry_ms(&self) -> Option<u64> {
        if self.agrees_on_time() {
            return None;
        }
        self.leases.due.first().map(|(deadline_ms, _)| deadline_ms.saturating_add(self.leases.paused_ms))
    }

    /// Whether a lease exists.
    pub fn lease_exists(&self, id: LeaseId) -> bool {
        self.leases.exists(id)
    }

    /// All leases, those due first in front.
    pub fn lease_ids(&self) -> Vec<LeaseId> {
        self.leases.due.iter().map(|&(_, id)| id).collect()
    }

    /// How long a lease has to live at a time.
    pub fn lease_time_to_live(&self, id: LeaseId, keys: bool, now_ms: u64) -> LeaseAnswer {
        let revision = self.revision();
        let clock_ms = self.leases.clock_ms(now_ms);
        let Some(lease) = self.leases.by_id.get(&id).filter(|lease| !lease.terms.is_due(clock_ms)) else {
            return LeaseAnswer { revision, id, ttl_s: -1, ..LeaseAnswer::default() };
        };
        // The allowance on top of the time to live is not reported.
        let ttl_s = i64::try_from((lease.terms.deadline_ms - clock_ms) / 1000).unwrap_or(i64::MAX).min(lease.terms.ttl_s);
        let keys = lease.keys.iter().filter(|_| keys).map(|key| Bytes::copy_from_slice(key)).collect();
        LeaseAnswer { revision, id, ttl_s, granted_ttl_s: lease.terms.ttl_s, keys }
    }

    pub(crate) fn lease_grant(&mut self, id: LeaseId, ttl_s: i64, time_ms: u64) -> Result<Reply, KvError> {
        if self.leases.exists(id) {
            return Err(KvError::LeaseExists);
        }
        let ttl_s = ttl_s.max(1);
        let terms = Terms { ttl_s, deadline_ms: self.leases.deadline_ms(time_ms, ttl_s), renewals: 0 };
        self.leases.insert(id, terms);
        self.leases.dirty.insert(id);
        Ok(Reply::LeaseGranted { revision: self.revision(), id, ttl_s })
    }

    /// Ends a lease and deletes its keys, in order, in one revision.
    pub(crate) fn lease_revoke(&mut self, id: LeaseId) -> Result<Revision, KvError> {
        for key in self.leases.take_keys(id)? {
            self.store.write(&key, None);
        }
        Ok(self.store.commit())
    }

    pub(crate) fn lease_renew(&mut self, ids: &[LeaseId], time_ms: u64) -> Reply {
        let ttls_s = ids.iter().map(|&id| self.leases.renew(id, time_ms).unwrap_or(0)).collect();
        Reply::LeasesRenewed { revision: self.revision(), ttls_s }
    }

    pub(crate) fn lease_expire(&mut self, leases: &[DueLease], time_ms: u64) -> Reply {
        let mut ids = Vec::new();
        for &due in leases {
            if self.leases.is_still_due(due, time_ms) && self.lease_revoke(due.id).is_ok() {
                ids.push(due.id);
            }
        }
        Reply::LeasesExpired { revision: self.revision(), ids }
    }

    /// Has no effect if the group agrees on time: then it was proposed before that began.
    pub(crate) fn lease_grace(&mut self, by_ms: u64) -> Reply {
        self.leases.paused_ms = self.leases.paused_ms.saturating_add(by_ms);
        self.meta_dirty = true;
        Reply::Done { revision: self.revision() }
    }
}
