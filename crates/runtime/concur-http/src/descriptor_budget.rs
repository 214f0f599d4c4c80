//! The one budget of file descriptors that all client ports of a process share, whatever their protocol or their node.
//!
//! The rest of the open file limit is a reserve for the log, the engine and peers, and for telling clients that they are rejected.

use rustix::process::{Resource, getrlimit};
use std::sync::atomic::{AtomicUsize, Ordering};

/// The size of the reserve, unless that is over half of the limit.
const RESERVED_DESCRIPTORS: u64 = 512;
/// The part of the reserve that no incoming connection may take, however low the limit is.
const STORAGE_DESCRIPTORS: u64 = 64;

static CHARGED_COUNT: AtomicUsize = AtomicUsize::new(0);

/// The number of descriptors that client ports and their connections may use.
pub fn descriptor_budget() -> usize {
    let (limit, reserve) = limit_and_reserve();
    usize::try_from(limit - reserve).unwrap_or(usize::MAX)
}

/// Scales a number of connections that fits into the whole reserve to this process's reserve.
pub(crate) fn share_of_reserve(count: usize) -> usize {
    let (_, reserve) = limit_and_reserve();
    let available = reserve.saturating_sub(STORAGE_DESCRIPTORS).max(reserve / 4);
    count.saturating_mul(available as usize) / (RESERVED_DESCRIPTORS - STORAGE_DESCRIPTORS) as usize
}

fn limit_and_reserve() -> (u64, u64) {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    (limit, RESERVED_DESCRIPTORS.min(limit / 2))
}

/// Counts one socket against the [budget](descriptor_budget) until it is dropped.
#[derive(Debug)]
pub struct DescriptorCharge {
    excess: usize,
}

impl DescriptorCharge {
    /// Counts a socket that is already open.
    pub fn acquire() -> Self {
        let charged_count = CHARGED_COUNT.fetch_add(1, Ordering::Relaxed) + 1;
        Self { excess: charged_count.saturating_sub(descriptor_budget()) }
    }

    /// By how many descriptors the process exceeded its budget with this one.
    pub fn excess(&self) -> usize {
        self.excess
    }
}

impl Drop for DescriptorCharge {
    fn drop(&mut self) {
        CHARGED_COUNT.fetch_sub(1, Ordering::Relaxed);
    }
}
