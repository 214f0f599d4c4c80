//! Fresh memory for a thread that loads a large state.
//!
//! The kernel clears each page when it is first written, which is up to half of the time that building an index takes. So another thread keeps
//! writing to a block and freeing it, and the allocator hands those pages out next.

use std::hint::black_box;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;

const BLOCK_BYTES: usize = 30 << 20;
const PAGE_BYTES: usize = 4096;
/// A small state is loaded before the thread begins.
const DELAY: Duration = Duration::from_millis(100);
const INTERVAL: Duration = Duration::from_millis(3);

/// The thread runs while this exists.
pub(crate) struct Prefault {
    _alive: Sender<()>,
}

impl Prefault {
    pub(crate) fn start() -> Self {
        let (_alive, dropped) = channel();
        let run = move || {
            let mut wait = DELAY;
            while dropped.recv_timeout(std::mem::replace(&mut wait, INTERVAL)) == Err(RecvTimeoutError::Timeout) {
                let mut block = Vec::<u8>::new();
                if std::env::var_os("NOPRE").is_some() || block.try_reserve_exact(BLOCK_BYTES).is_err() {
                    return;
                }
                for byte in block.spare_capacity_mut().iter_mut().step_by(PAGE_BYTES) {
                    black_box(byte.write(0));
                }
            }
        };
        // Without it, loading only takes longer.
        drop(std::thread::Builder::new().name("prefault".into()).spawn(run));
        Self { _alive }
    }
}
