//! Follow: a replica without a vote applies what another member has applied, in that member's order. So does a voter that must get past a
//! reconfiguration entry that the others have already applied.
//!
//! An observer always follows. A voter that hears of a later epoch collects what a member there has applied, until the reconfiguration
//! entry is among it; then it applies all of this and enters the next epoch. A replica that holds nothing, or lacks more than its source
//! keeps, installs a snapshot first ([`crate::transfer`]).
//!
//! A replica asks again, from its exact frontier, for parts that were lost. If its source does not answer, it chooses another.

use crate::api::Output;
use crate::replica::Replica;
use crate::state::following::Following;
use crate::state::life::Life;
use crate::state::peers::Peer;
use crate::state::window::PART_INSTANCES_MAX;
use concur_core::{Epoch, Frontier, Instance, Ordering, ReplicaId, ReplicaSet, StateMachine, Time, Value};
use concur_execution::{Next, Sequencer};
use concur_network::{After, Body, Fed, Feed};
use std::collections::BTreeSet;

/// How many unanswered requests one source gets.
const ASKED_MAX: u32 = 3;
/// A learner that gets so many batches in one part is catching up. It tells its progress at once, since its promotion may wait for that.
const LEAP_BATCHES: usize = 256;
/// How many bytes a voter collects before it reaches the reconfiguration entry. Beyond this it asks for a snapshot.
const GATHERED_BYTES_MAX: usize = 32 << 20;

impl<M: StateMachine> Replica<M> {
    /// Whether this replica follows.
    fn follows(&self) -> bool {
        match self.life {
            Life::Empty | Life::Learner | Life::Removed => true,
            Life::Voter(_) => self.following.source.is_some(),
            Life::ChangingEpoch(_) | Life::Outdated(_) => false,
        }
    }

    pub(crate) fn follow_at(&self) -> Option<Time> {
        self.follows().then_some(self.following.ask_at)
    }

    /// A member is in another epoch. If that epoch is later, asks for what leads to it.
    pub(crate) fn hear_of_epoch(&mut self, from: ReplicaId, epoch: Epoch, out: &mut Output) {
        if epoch > self.epoch() && !self.life.votes() && !self.other_members().contains(from) {
            self.following.guide = Some(from);
        }
        if epoch <= self.epoch() || !self.life.votes() || self.following.source.is_some() {
            return;
        }
        let (chosen, now) = (self.following.chosen, self.now);
        self.following = Following { source: Some(from), chosen, ask_at: now, progressed_at: now, ..Following::default() };
        self.follow_on(out);
    }

    /// Asks for the next part, if it is time.
    pub(crate) fn follow_on(&mut self, out: &mut Output) {
        if !self.follows() || self.following.ask_at > self.now {
            return;
        }
        let again = self.settings.config.heartbeat * 2;
        if self.following.source.is_none() || self.following.asked >= ASKED_MAX || self.is_left_behind() {
            self.following.progressed_at = self.now;
            self.following.source = self.choose_source();
            self.following.guide = None;
            (self.following.asked, self.following.expected) = (0, None);
            self.following.chosen += 1;
        }
        self.following.ask_at = self.now + again;
        self.following.asked += 1;
        let Some(source) = self.following.source else { return };
        let frontier = (!self.life.is_empty()).then(|| self.held());
        self.send_body(ReplicaSet::one(source), false, Body::FollowWanted { frontier, begins: true }, out);
    }

    /// What this replica has applied or collected. Any source can go on from here, whatever was lost on the way.
    fn held(&self) -> Frontier {
        let (mut held, epoch) = (self.sequencer.frontier(), self.epoch());
        for fed in self.following.gathered.iter().filter(|fed| fed.epoch == epoch) {
            held.insert(fed.run.first);
        }
        held
    }

    /// Whether the source has had nothing new for a long time while other members have. It may be cut off or removed. A source in a later
    /// epoch may have lost that epoch in a crash; then a voter chooses again whom to follow, if anyone.
    fn is_left_behind(&self) -> bool {
        let stale = self.now.since(self.following.progressed_at) > self.settings.config.election && !self.transfers.fetching();
        let other = |id: ReplicaId| Some(id) != self.following.source && self.is_ahead(id);
        stale && (self.life.votes() || self.following.guide.is_some() || self.other_members().iter().any(other))
    }

    /// Whether a live member has applied something that this replica has not.
    fn is_ahead(&self, id: ReplicaId) -> bool {
        let ahead = |peer: &Peer| peer.executed.as_ref().is_some_and(|executed| !self.sequencer.covers(executed));
        self.peers.get(&id).is_some_and(|peer| self.seems_up(peer) && ahead(peer))
    }

    /// Whether the member was heard lately.
    pub(crate) fn seems_up(&self, peer: &Peer) -> bool {
        !peer.down && self.now.since(peer.heard_at) < self.silence()
    }

    /// Chooses a source. Candidates are tried in turn: first members that are ahead, then whoever speaks from a later epoch, then members
    /// that seem alive. A voter follows only a live replica in a later epoch. If no member of its own epoch is there, it waits until some
    /// replica tells it of one, which may not be a member that it knows.
    fn choose_source(&self) -> Option<ReplicaId> {
        let others: Vec<ReplicaId> = self.other_members().iter().collect();
        let up = |id: &&ReplicaId| self.peers.get(id).is_some_and(|peer| self.seems_up(peer));
        let later = |id: &&ReplicaId| {
            let peer = self.peers.get(id).filter(|peer| self.seems_up(peer));
            peer.and_then(|peer| peer.executed.as_ref()).is_some_and(|executed| executed.epoch > self.epoch())
        };
        let mut candidates: Vec<ReplicaId> = match self.life.votes() {
            true => others.iter().filter(later).copied().collect(),
            false => others.iter().filter(|id| self.is_ahead(**id)).copied().collect(),
        };
        if candidates.is_empty() && !self.life.votes() {
            candidates.extend(self.following.guide);
        }
        if candidates.is_empty() && !self.life.votes() {
            candidates = others.iter().filter(up).copied().collect();
        }
        if candidates.is_empty() && !self.life.votes() {
            candidates = others;
        }
        let turn = usize::from(self.me().0) + self.following.chosen as usize;
        (!candidates.is_empty()).then(|| candidates[turn % candidates.len()])
    }

    /// The source no longer keeps what this replica lacks.
    pub(crate) fn feed_gone(&mut self, from: ReplicaId, out: &mut Output) {
        if self.follows() && self.following.source == Some(from) {
            self.following.asked = 0;
            self.following.ask_at = self.now + self.settings.config.election;
            self.fetch(from, None, out);
        }
    }

    /// A part of what the source applied arrived. Parts that came too early may now follow it.
    pub(crate) fn fed(&mut self, from: ReplicaId, feed: Feed, out: &mut Output) {
        self.take_part(from, feed, out);
        while let Some(next) = self.following.take_early() {
            self.take_part(from, next, out);
        }
    }

    fn take_part(&mut self, from: ReplicaId, feed: Feed, out: &mut Output) {
        if !self.follows() || self.following.source != Some(from) || self.life.is_empty() {
            return;
        }
        self.following.keep_early(&feed);
        let Feed { run, after, through, entries } = feed;
        let count = entries.iter().fold(0, |count: u64, fed| count.saturating_add(fed.run.count));
        if count > PART_INSTANCES_MAX || entries.iter().any(|fed| fed.run.count != 1 && !fed.value.is_noop()) {
            return; // No correct member sends this.
        }
        let entries: Vec<Fed> = entries.into_iter().flat_map(Fed::each).collect();
        match after {
            After::Frontier(frontier) if self.held().covers(&frontier) => {}
            // It answers an earlier run of this process, which had applied more.
            After::Frontier(_) => return,
            After::Number(after) if self.following.expected == Some((run, after)) => {}
            // An earlier part was lost, or is still on its way.
            After::Number(_) => {
                let soon = self.now + self.settings.config.heartbeat / 2;
                self.following.ask_at = self.following.ask_at.min(soon);
                return;
            }
        }
        self.following.expected = Some((run, through));
        self.following.asked = 0;
        self.following.ask_at = self.now + self.settings.config.heartbeat * 2;
        self.send_body(ReplicaSet::one(from), false, Body::FollowWanted { frontier: None, begins: false }, out);
        if !self.life.votes() {
            let is_leap = entries.iter().filter(|fed| !fed.value.is_noop()).count() >= LEAP_BATCHES;
            self.execute_fed(entries, out);
            if is_leap {
                self.tell_everyone(self.other_members(), out);
            }
            return;
        }
        if !entries.is_empty() {
            self.following.progressed_at = self.now;
        }
        self.following.gathered_bytes += entries.iter().map(Fed::size_bytes).sum::<usize>();
        self.following.gathered.extend(entries);
        let epoch = self.epoch();
        if self.following.gathered.iter().any(|fed| fed.epoch == epoch && fed.value.is_seal()) {
            self.cross(from, out);
        } else if self.following.gathered_bytes > GATHERED_BYTES_MAX {
            self.turn_back(from, out);
        }
    }

    /// Drops what was collected and asks for a snapshot. Without the missing part, later ones would leave a gap.
    fn turn_back(&mut self, from: ReplicaId, out: &mut Output) {
        (self.following.gathered, self.following.gathered_bytes, self.following.expected) = (Vec::new(), 0, None);
        self.fetch(from, None, out);
    }

    /// A voter applies what its source applied, up to the reconfiguration entry, and enters the next epoch.
    fn cross(&mut self, from: ReplicaId, out: &mut Output) {
        if !self.leads_through() {
            out.notes.push(("feed that leads nowhere dropped", None));
            return self.turn_back(from, out);
        }
        out.notes.push(("seal executed from the feed", None));
        let gathered = std::mem::take(&mut self.following.gathered);
        self.keep_noops();
        // The rest of this epoch comes in the source's order, since this replica decides nothing here any more.
        self.sequencer = Sequencer::followed(self.sequencer.mark());
        self.execute_fed(gathered, out);
        assert!(self.life.changes_epoch(), "the collected entries must include the reconfiguration entry");
    }

    /// Whether the collected entries lead from what is applied here to a reconfiguration entry that this replica can apply.
    fn leads_through(&self) -> bool {
        let (epoch, total) = (self.epoch(), self.settings.strategy.traits.order == Ordering::Total);
        let (mut next, mut seen) = (self.sequencer.executed_count(), BTreeSet::new());
        for fed in &self.following.gathered {
            let instance = fed.run.first;
            if fed.epoch < epoch || (fed.epoch == epoch && (self.sequencer.contains(instance) || !seen.insert(instance))) {
                continue;
            }
            if fed.epoch > epoch || (total && instance != Instance::slot(next)) {
                return false;
            }
            next += 1;
            if let Value::Seal(seal) = &fed.value {
                return self.leads_on(seal);
            }
        }
        false
    }

    /// Applies the new entries in the source's order, up to where this replica's own vote takes over.
    fn execute_fed(&mut self, entries: Vec<Fed>, out: &mut Output) {
        let total = self.settings.strategy.traits.order == Ordering::Total;
        let mut any = false;
        for Fed { epoch, run, value, order } in entries {
            let instance = run.first;
            if epoch < self.epoch() || (epoch == self.epoch() && self.sequencer.contains(instance)) {
                continue;
            }
            // Either this replica votes in the later epoch, or the source sent its entries in a wrong order.
            let gap = total && epoch == self.epoch() && instance.number != self.sequencer.executed_count();
            let nowhere = matches!(&value, Value::Seal(seal) if !self.leads_on(seal));
            if epoch > self.epoch() || self.life.changes_epoch() || self.is_applying() || gap || nowhere {
                self.following.expected = None;
                break;
            }
            any = true;
            self.sequencer.follow(instance, order.clone());
            self.run(Next { instance, value, order }, out);
            // A voter has given up its own sequencer, so it must reach the reconfiguration entry in this step.
            while self.life.votes() && self.is_applying() {
                self.resume_batch(out);
            }
        }
        if any {
            self.following.progressed_at = self.now;
            out.notes.push(("fed", None));
        }
    }
}
