//! Process-level setup for a node: its log, the open file limit and the memory allocators.

use super::shutdown;
use crate::start::log_writer::{LogFile, LogWriter};
use crate::start::signals::{Disposition, set_disposition};
use mimalloc::sys::{mi_option_allow_thp, mi_option_purge_delay};
use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};
use std::ffi::{c_int, c_long};
use std::hint::black_box;
use std::time::Duration;

/// The interval at which free pages are returned to the kernel.
const PURGE_INTERVAL: Duration = Duration::from_secs(6);

/// Partly used huge pages waste about 20 MiB, so only a heap of this size gets them.
const HUGE_PAGES_HEAP_KIB_MIN: u64 = 192 << 10;

/// A delay long enough that it never expires between two purges.
const PURGE_DELAY_MS: c_long = 60_000;

/// Allows huge pages, but purges by small ones. With mimalloc's default of 2, a partly used range of 2 MiB would keep all its memory.
const HUGE_PAGES_WITH_SMALL_PURGES: c_long = 1;

// SAFETY: the declarations match mimalloc.h and malloc.h. The functions take no pointers and ignore unknown options.
#[allow(unsafe_code)]
unsafe extern "C" {
    safe fn mi_option_set_default(option: c_int, value: c_long);
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    safe fn mallopt(option: c_int, value: c_int) -> c_int;
}

/// Makes the process independent of hangups and of its log's outputs. Call it before any thread starts.
pub(crate) fn become_service(log_outputs: Vec<LogFile>) -> LogWriter {
    limit_glibc_arenas();
    shutdown::ignore_hangups();
    // A log that exceeds the file size limit would end the process, and a terminal under `stty tostop` would suspend it.
    set_disposition(Signal::XFSZ, Disposition::Ignore);
    set_disposition(Signal::TTOU, Disposition::Ignore);
    LogWriter::start(log_outputs)
}

/// Raises the soft limit on open files to the hard limit. Shells and service managers default to 1,024, for the sake of select(2).
pub(super) fn raise_open_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    if limit.current != limit.maximum
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum })
    {
        tracing::warn!(%error, "cannot raise the open file limit");
    }
}

/// Configures the allocators. Call it before the node starts its threads.
///
/// By default, mimalloc returns free pages every second under load, which makes the kernel zero them again, and never when idle. A
/// background thread purges at a fixed interval instead.
pub(super) fn configure_allocators() {
    mi_option_set_default(mi_option_purge_delay, PURGE_DELAY_MS);
    mi_option_set_default(mi_option_allow_thp, HUGE_PAGES_WITH_SMALL_PURGES);
    let mut defers_huge_pages = std::env::var_os("MIMALLOC_ALLOW_THP").is_none() && allow_huge_pages(false);
    let purge_loop = move || {
        // mimalloc collects only on a thread that has allocated.
        drop(black_box(Box::new(0u8)));
        loop {
            std::thread::sleep(PURGE_INTERVAL);
            mimalloc::collect(true);
            if defers_huge_pages && anonymous_kib().is_some_and(|kib| kib >= HUGE_PAGES_HEAP_KIB_MIN) {
                defers_huge_pages = !allow_huge_pages(true);
            }
        }
    };
    if let Err(error) = std::thread::Builder::new().name("memory".into()).stack_size(64 << 10).spawn(purge_loop) {
        tracing::warn!(%error, "cannot start the purge thread: free memory will not be returned to the system");
    }
}

/// Allows or forbids transparent huge pages for this process. Returns whether the setting has changed.
#[cfg(target_os = "linux")]
fn allow_huge_pages(is_allowed: bool) -> bool {
    use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};
    transparent_huge_pages_are_disabled() == Ok(is_allowed) && disable_transparent_huge_pages(!is_allowed).is_ok()
}

#[cfg(not(target_os = "linux"))]
fn allow_huge_pages(_: bool) -> bool {
    false
}

fn anonymous_kib() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?.split_whitespace().next()?.parse().ok()
}

/// glibc reserves 64 MiB of address space for each thread, which `ulimit -v` counts, although mimalloc serves nearly every allocation.
fn limit_glibc_arenas() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        const M_ARENA_MAX: c_int = -8;
        mallopt(M_ARENA_MAX, 1);
    }
}
