//! The term that a replica reports to clients and shares with its peers.

use concur_core::Time;

#[derive(Debug, Default)]
pub(crate) struct TermState {
    /// The highest term that this replica or a peer has reported.
    pub(crate) highest: u64,
    /// The last term sent, and when to resend it.
    pub(crate) sent: u64,
    pub(crate) resend_at: Time,
}
