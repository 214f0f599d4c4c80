//! State that every request may read without asking the node: who leads, and whether requests are served at all.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::watch;

use super::Known;
use crate::Identity;

/// State that every request may read without asking the node. The driver keeps it current.
#[derive(Debug, Default)]
pub struct Pulse {
    leader: AtomicU64,
    term: AtomicU64,
    leader_changes: AtomicU64,
    cluster_id: AtomicU64,
    member_id: AtomicU64,
    stopping: AtomicBool,
    removed: AtomicBool,
    /// Whether clients wait, as the node has just started.
    holds_clients: watch::Sender<bool>,
    /// Whether no leader has been known for so long that streams which need one end.
    orphaned: watch::Sender<bool>,
    /// Whether commands that take space are refused.
    full: AtomicBool,
    auth: Known,
}

impl Pulse {
    /// The state of a node that has just started.
    pub(super) fn new(token_ttl: Duration) -> Self {
        Self { auth: Known::new(token_ttl), ..Self::default() }
    }

    /// Whether the disk has no room for what takes space.
    pub fn is_full(&self) -> bool {
        self.full.load(Ordering::Relaxed)
    }

    /// The driver sets whether the disk is full.
    pub fn set_full(&self, full: bool) {
        self.full.store(full, Ordering::Relaxed);
    }

    /// The member that leads, or 0.
    pub fn leader(&self) -> u64 {
        self.leader.load(Ordering::Relaxed)
    }

    /// Its term.
    pub fn term(&self) -> u64 {
        self.term.load(Ordering::Relaxed)
    }

    /// The ids that clients see, once the driver has set them.
    #[cfg(feature = "serve")]
    pub(crate) fn identity(&self) -> Option<Identity> {
        let identity = Identity { cluster: self.cluster_id.load(Ordering::Relaxed), member: self.member_id.load(Ordering::Relaxed) };
        (identity.member != 0).then_some(identity)
    }

    pub(crate) fn set_identity(&self, identity: Identity) {
        self.cluster_id.store(identity.cluster, Ordering::Relaxed);
        self.member_id.store(identity.member, Ordering::Relaxed);
    }

    /// How often another leader was seen.
    pub fn leader_changes(&self) -> u64 {
        self.leader_changes.load(Ordering::Relaxed)
    }

    /// Whether the node is stopping.
    pub fn stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    /// The driver sets the leader (0: none known) and its term. A term never falls.
    pub fn set_leader(&self, leader: u64, term: u64) {
        let before = self.leader.swap(leader, Ordering::Relaxed);
        if leader != 0 && leader != before {
            self.leader_changes.fetch_add(1, Ordering::Relaxed);
            self.set_orphaned(false);
        }
        self.term.fetch_max(term, Ordering::Relaxed);
    }

    /// Whether the node is in no configuration of this namespace any more.
    pub fn removed(&self) -> bool {
        self.removed.load(Ordering::Relaxed)
    }

    /// The driver sets whether the node was removed.
    pub fn set_removed(&self, removed: bool) {
        self.removed.store(removed, Ordering::Relaxed);
    }

    /// Whether clients wait, as the node has just started and may not have applied all that it acknowledged before.
    pub fn holds_clients(&self) -> bool {
        *self.holds_clients.borrow()
    }

    /// Waits until clients are served.
    pub async fn served(&self) {
        // This cannot fail: `self` owns the sender.
        let _ = self.holds_clients.subscribe().wait_for(|holds| !holds).await;
    }

    /// The driver makes clients wait until [`Pulse::serve_clients`].
    pub fn hold_clients(&self) {
        self.holds_clients.send_replace(true);
    }

    /// The driver releases the waiting clients.
    pub fn serve_clients(&self) {
        self.holds_clients.send_if_modified(std::mem::take);
    }

    /// Whether no leader has been known for so long that streams which need one end.
    pub fn is_orphaned(&self) -> bool {
        *self.orphaned.borrow()
    }

    /// Waits until streams that need a leader must end.
    pub async fn orphaned(&self) {
        let _ = self.orphaned.subscribe().wait_for(|orphaned| *orphaned).await;
    }

    /// The driver sets whether a leader has been missing for too long.
    pub fn set_orphaned(&self, orphaned: bool) {
        self.orphaned.send_if_modified(|known| std::mem::replace(known, orphaned) != orphaned);
    }

    /// What is known of users and tokens.
    pub fn auth(&self) -> &Known {
        &self.auth
    }

    /// The driver announces that the node stops.
    pub fn set_stopping(&self) {
        self.stopping.store(true, Ordering::Relaxed);
        self.serve_clients();
    }
}
