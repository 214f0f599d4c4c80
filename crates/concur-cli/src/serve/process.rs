//! What a node's process is to the operating system: its open files and its memory.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::ffi::{c_int, c_long};
use std::hint::black_box;
use std::time::Duration;

/// How often free pages go back to the kernel.
const PURGE_INTERVAL: Duration = Duration::from_secs(6);

/// `mi_option_purge_delay` of mimalloc.h, and a delay that never runs out between two purges.
const PURGE_DELAY: c_int = 15;
const PURGE_DELAY_MS: c_long = 60_000;

// SAFETY: the declarations are those of mimalloc.h and malloc.h. The functions take no pointers and ignore options that they do not know.
#[allow(unsafe_code)]
unsafe extern "C" {
    safe fn mi_option_set_default(option: c_int, value: c_long);
    safe fn mi_collect(force: bool);
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    safe fn mallopt(option: c_int, value: c_int) -> c_int;
}

/// Allows as many open files as the system does. Shells and service managers start programs with a soft limit of 1,024, for those that use
/// select(2).
pub(super) fn raise_open_files() {
    let limit = getrlimit(Resource::Nofile);
    if limit.current != limit.maximum
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum })
    {
        tracing::warn!(%error, "the limit of open files could not be raised");
    }
}

/// Sets up the allocators; call it before the node starts its threads.
///
/// By itself mimalloc gives free pages back every second while it is busy, so that the kernel has to clear them again, and never while it
/// rests. Here a background thread does it, at one pace for both.
pub(super) fn give_memory_back() {
    share_one_arena();
    mi_option_set_default(PURGE_DELAY, PURGE_DELAY_MS);
    let purge = || {
        // mimalloc collects only on a thread that has allocated.
        drop(black_box(Box::new(0u8)));
        loop {
            std::thread::sleep(PURGE_INTERVAL);
            mi_collect(true);
        }
    };
    if let Err(error) = std::thread::Builder::new().name("memory".into()).stack_size(64 << 10).spawn(purge) {
        tracing::warn!(%error, "free memory stays with this process");
    }
}

/// glibc reserves 64 MiB of address space for each thread, which `ulimit -v` counts, although mimalloc serves nearly every allocation.
fn share_one_arena() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        const M_ARENA_MAX: c_int = -8;
        mallopt(M_ARENA_MAX, 1);
    }
}
