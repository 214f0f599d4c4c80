//! `PendingLogins` limits how often a client that must log in can renew its session by the handshake alone.
//!
//! The handshake precedes the login, so a revoked user could otherwise keep its ephemeral nodes for ever. A member that has reached the
//! limit only stops resuming the session. That then expires as usual, so its client never outlasts its locks.

use concur_base::Time;
use concur_tree::{SessionId, Tree};
use std::collections::BTreeMap;
use std::time::Duration;

/// The limit needs this many handshakes in a row without a login, and that they span a session timeout. A client that reconnects
/// quickly while its member cannot verify users therefore keeps its session as long as in any other outage.
const HANDSHAKES_MAX: u32 = 4;
/// When a member forgets a session's handshakes. No client gains that much time from all members together, so a session that still exists
/// has logged in elsewhere.
const RETENTION: Duration = Duration::from_secs(24 * 3600);

#[derive(Default)]
pub(super) struct PendingLogins {
    sessions: BTreeMap<SessionId, Handshakes>,
    /// The size at which ended sessions are next removed.
    cleanup_size: usize,
}

#[derive(Clone, Copy)]
struct Handshakes {
    count: u32,
    first_timeout_at: Time,
    last_at: Time,
}

impl PendingLogins {
    /// Counts a handshake, unless the session has reached the limit.
    pub(super) fn admit_handshake(&mut self, session: SessionId, timeout: Duration, tree: &Tree, now: Time) -> bool {
        if self.sessions.len() >= self.cleanup_size {
            self.sessions.retain(|&session, _| tree.session(session).is_some());
            self.cleanup_size = 2 * self.sessions.len() + 1;
        }

        let first = Handshakes { count: 0, first_timeout_at: now + timeout, last_at: now };
        let handshakes = self.sessions.entry(session).or_insert(first);
        if now >= handshakes.last_at + RETENTION {
            *handshakes = first;
        }
        if handshakes.count >= HANDSHAKES_MAX && handshakes.last_at >= handshakes.first_timeout_at {
            return false;
        }

        (handshakes.count, handshakes.last_at) = (handshakes.count.saturating_add(1), now);
        true
    }

    pub(super) fn record_login(&mut self, session: SessionId) {
        self.sessions.remove(&session);
    }
}
