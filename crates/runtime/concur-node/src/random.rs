//! Unpredictable random numbers.

use std::time::SystemTime;

/// Returns an unpredictable number.
pub fn random() -> u64 {
    use std::hash::{BuildHasher, Hasher};
    let mut hasher = std::hash::RandomState::new().build_hasher();
    hasher.write_u128(SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since_epoch| since_epoch.as_nanos()));
    hasher.finish()
}

/// Returns a random id of 63 bits, which is positive as an `i64` too.
pub fn random_id() -> u64 {
    (random() >> 1).max(1)
}
