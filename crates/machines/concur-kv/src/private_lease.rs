//! A *private lease* makes one key expire. The store grants it for a transaction's put with a TTL, and removes it when the key leaves it.
//!
//! No client can renew it, revoke it or attach another key to it, so only its expiry can change a key without naming that key. The expiry
//! skips a key that a prepared part has locked. Unlike other leased keys, such a key may therefore be in a participant's part.

use crate::command::DueLease;
use crate::hash::hash;
use crate::{Kv, LeaseId};
use bytes::Bytes;
use concur_base::{Footprint, Wire};

/// The ids of private leases differ only in this many low bits.
const ID_BITS: u32 = 40;
const ID_MASK: i64 = (1 << ID_BITS) - 1;
const FIRST_ID: i64 = -(1 << 62);

impl LeaseId {
    /// Whether the id is one of those that stores reserve for the private leases of keys with a TTL.
    pub fn is_private(self) -> bool {
        self.0 & !ID_MASK == FIRST_ID
    }
}

impl Kv {
    /// Grants a private lease, to which the caller must attach one key. `seed` should differ between commands.
    pub(crate) fn grant_private_lease(&mut self, ttl_s: i64, time_ms: u64, seed: u64) -> LeaseId {
        // The id must not depend on the key, because it may outlive the key's erasure.
        let mut number = hash(&(seed, time_ms, self.leases.len() as u64).to_bytes()).cast_signed();
        let id_of = |number: i64| LeaseId(FIRST_ID | (number & ID_MASK));
        while self.leases.contains(id_of(number)) {
            number = number.wrapping_add(1);
        }

        self.leases.grant(id_of(number), ttl_s, time_ms, true);
        id_of(number)
    }

    /// Whether a lease that was found due ends now. Only a prepared part delays a private lease, so its snapshot locks end here.
    pub(crate) fn admit_expiry(&mut self, due: DueLease, time_ms: u64) -> bool {
        if !self.leases.is_still_due(due, time_ms) {
            return false;
        }
        let Some(deletion) = self.private_deletion(due.id) else { return true };
        !self.cross.is_prepared_after_breaking_snapshots(&deletion)
    }

    /// Whether an overdue part delays a lease's expiry. Such leases must not fill every proposal.
    pub(crate) fn is_expiry_stalled(&self, id: LeaseId) -> bool {
        self.private_deletion(id).is_some_and(|deletion| self.cross.is_overdue(&deletion))
    }

    /// The footprint of a private lease's expiry; `None` for an ordinary lease.
    fn private_deletion(&self, id: LeaseId) -> Option<Footprint> {
        let key = self.lease_keys(id).next().filter(|_| self.leases.is_private(id))?;
        Some(Footprint::write(Bytes::copy_from_slice(key)))
    }
}
