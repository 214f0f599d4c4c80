//! This process's group. Its id is 0 if it lies outside the PID namespace, as under `nsenter`, and rustix's `getpgrp` does not allow for that.

use rustix::process::{Pid, getpid};

/// Returns `None` for a group outside the PID namespace.
#[allow(unsafe_code)]
pub(crate) fn own_group() -> Option<Pid> {
    // SAFETY: the function takes no arguments, and cannot fail.
    Pid::from_raw(unsafe { libc::getpgrp() })
}

pub(crate) fn is_group_leader() -> bool {
    own_group() == Some(getpid())
}
