//! The locks in a state machine for which a replica makes requests wait.

use crate::Footprint;
use bytes::Bytes;
use std::time::Duration;

/// How long a request waits for locks before it reserves its keys.
pub const RESERVATION_DELAY: Duration = Duration::from_millis(100);

/// Locks that are part of the replicated state. Commands that take or release them must conflict with everything.
///
/// A request for many keys might never find all of them free. Its replica therefore proposes a *reservation*, which makes the machine refuse
/// new locks on those keys, and repeats it every election timeout. The application must remove the reservation of a replica that has crashed.
pub trait KeyLocks {
    /// Whether a request with this footprint conflicts with a lock.
    fn is_locked(&self, keys: &Footprint) -> bool;

    /// A number that changes whenever a lock is released.
    fn version(&self) -> u64;

    /// The command that replaces a holder's reservation with one for these requests; `None` if they should have none.
    fn reserve_command(&self, holder: u64, waiters: &mut dyn Iterator<Item = &Footprint>) -> Option<Bytes>;

    /// The command that ends a holder's reservation.
    fn release_command(&self, holder: u64) -> Bytes;
}
