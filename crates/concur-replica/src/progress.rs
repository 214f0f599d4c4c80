//! Progress: what the members tell each other about how far they are.

use crate::state::peers::Peer;
use crate::{Output, Replica};
use concur_core::{AnyInput, Frontier, Health, REPLICAS_MAX, ReplicaId, ReplicaSet, StateMachine};
use concur_network::Body;

/// After how many heartbeats a replica repeats its progress if nothing has changed.
const PROGRESS_AGAIN: u32 = 16;
/// How many heartbeats lie between two messages about changed progress, at least.
const PROGRESS_EVERY: u32 = 2;

impl<M: StateMachine> Replica<M> {
    /// A message came from a member.
    pub(crate) fn heard(&mut self, from: ReplicaId) {
        if self.other_members().contains(from) {
            let peer = self.peers.entry(from).or_default();
            peer.heard_at = self.now;
            peer.down = false;
        }
    }

    /// A member told its progress.
    pub(crate) fn progress(&mut self, from: ReplicaId, executed: Frontier, stored: Frontier, incarnation: u64, out: &mut Output) {
        if stored.lanes.len().max(executed.lanes.len()) > REPLICAS_MAX {
            return;
        }
        let (epoch, theirs) = (self.epoch(), executed.epoch);
        self.transfers.arrived(from, &stored);
        let is_member = |id| self.settings.configuration.member(id).is_some();
        // A removed member stops once it hears that the others have stored this epoch.
        let was_removed = theirs == epoch && !is_member(from) && is_member(self.me());
        if theirs < epoch || was_removed {
            self.tell_how_far(from, out);
        }
        self.hear_of_incarnation(from, incarnation);
        let Some(peer) = self.peers.get_mut(&from) else { return self.hear_of_epoch(from, theirs, out) };
        if incarnation < peer.incarnation {
            return; // An earlier incarnation of its disk.
        }
        peer.vouches_for_nothing = false;
        let entered = theirs == epoch && peer.executed.as_ref().is_some_and(|before| before.epoch < epoch);
        for (known, told) in [(&mut peer.executed, executed), (&mut peer.stored, stored)] {
            match known {
                Some(known) => known.join(&told),
                None => *known = Some(told),
            }
        }
        if entered && self.settings.config.voters().contains(from) {
            // The peer can now take messages that it had to drop before.
            self.inputs.push_back(AnyInput::Peer(from, Health::Up));
        }
        self.hear_of_epoch(from, theirs, out);
        self.raise_floor();
    }

    /// A member has no durable state yet, or has not verified it.
    pub(crate) fn hear_of_no_state(&mut self, from: ReplicaId, incarnation: u64) {
        self.hear_of_incarnation(from, incarnation);
        if let Some(peer) = self.peers.get_mut(&from).filter(|peer| peer.incarnation == incarnation) {
            // From a member that joins, this may come after its first progress.
            peer.vouches_for_nothing = self.settings.config.voters().contains(from);
        }
    }

    /// A member told the incarnation of its disk. What an earlier incarnation held is lost, so it does not count as caught up.
    fn hear_of_incarnation(&mut self, from: ReplicaId, incarnation: u64) {
        if let Some(peer) = self.peers.get_mut(&from).filter(|peer| peer.incarnation < incarnation) {
            (peer.executed, peer.stored, peer.incarnation) = (None, None, incarnation);
        }
    }

    /// A member that is silent for longer is probably down, since members tell their progress more often than this.
    pub(crate) fn silence(&self) -> std::time::Duration {
        self.settings.config.election * 4 + self.settings.config.heartbeat * 2 * PROGRESS_AGAIN
    }

    /// The members that have been silent for an election timeout longer than a live member can be. Their connections may still be open.
    pub fn unresponsive(&self) -> ReplicaSet {
        let config = &self.settings.config;
        let silence_max = config.heartbeat * (PROGRESS_AGAIN + PROGRESS_EVERY) + config.election;
        self.peers.iter().filter(|(_, peer)| self.now.since(peer.heard_at) > silence_max).map(|(&id, _)| id).collect()
    }

    /// How many decisions a member lags behind the most advanced one, as far as this replica knows. `None` if it is in another epoch or has
    /// not told.
    pub(crate) fn lag(&self, peer: &Peer) -> Option<u64> {
        Some(self.farthest().saturating_sub(self.executed_here(peer)?))
    }

    /// How many decisions this replica lags behind the most advanced member.
    pub(crate) fn own_lag(&self) -> u64 {
        self.farthest() - self.sequencer.executed_count()
    }

    /// How many decisions of this epoch a member has applied, if it is in this epoch.
    fn executed_here(&self, peer: &Peer) -> Option<u64> {
        peer.executed.as_ref().filter(|executed| executed.epoch == self.epoch()).map(Frontier::count)
    }

    /// The most decisions of this epoch that any member is known to have applied.
    pub(crate) fn farthest(&self) -> u64 {
        let others = self.peers.values().filter_map(|peer| self.executed_here(peer)).max();
        self.sequencer.executed_count().max(others.unwrap_or(0))
    }

    /// Tells the members this replica's progress after it has changed, and repeats it from time to time.
    pub(crate) fn tell_progress(&mut self, out: &mut Output) {
        let again = self.settings.config.heartbeat * (PROGRESS_AGAIN - PROGRESS_EVERY);
        // Whoever waits until this replica has caught up must hear of it soon.
        let soon = self.stored != self.progress_told || self.progress_lags;
        let due = if soon { self.progress_due - again } else { self.progress_due };
        if self.now < due {
            return;
        }
        self.tell_everyone(self.other_members(), out);
    }

    /// Tells these members this replica's progress.
    pub(crate) fn tell_everyone(&mut self, to: ReplicaSet, out: &mut Output) {
        self.progress_told.clone_from(&self.stored);
        self.progress_lags = self.own_lag() > self.settings.close_instances_max;
        self.progress_due = self.now + self.settings.config.heartbeat * PROGRESS_AGAIN;
        // A replica whose state is not durable yet does not tell its progress, because others would rely on what a crash would take away.
        let incarnation = self.settings.incarnation;
        let vouches = !self.life.holds_nothing() && !self.keeping.verifies;
        self.send_body(to, false, if vouches { self.how_far() } else { Body::HoldsNothing { incarnation } }, out);
    }

    /// Tells its progress to a member in an earlier epoch, but not for each of its messages.
    pub(crate) fn tell_how_far(&mut self, to: ReplicaId, out: &mut Output) {
        let (now, again) = (self.now, self.settings.config.heartbeat / 2);
        let peer = self.peers.entry(to).or_default();
        if peer.tell_at > now || self.life.holds_nothing() {
            return;
        }
        peer.tell_at = now + again;
        self.send_body(ReplicaSet::one(to), false, self.how_far(), out);
    }

    fn how_far(&self) -> Body {
        Body::Progress { executed: self.sequencer.frontier(), stored: self.stored.clone(), incarnation: self.settings.incarnation }
    }
}
