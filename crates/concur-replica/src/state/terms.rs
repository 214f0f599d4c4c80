//! The term that a replica shows, and what it has told its peers.

use concur_core::Time;

#[derive(Debug, Default)]
pub(crate) struct Terms {
    /// The highest term that this replica or a peer has shown.
    pub(crate) highest: u64,
    /// The term that was sent last, and when to repeat it.
    pub(crate) sent: u64,
    pub(crate) resend_at: Time,
}
