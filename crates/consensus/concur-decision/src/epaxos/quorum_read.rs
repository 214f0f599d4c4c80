//! Quorum reads: the replica applies every conflicting command known to a majority, then reads its local state.
//!
//! **Why this is linearizable** (for one key, or one footprint). Suppose that a write was acknowledged before the read began. Then it was
//! decided: a slow quorum accepted it at some ballot, or a fast quorum pre-accepted it at ballot zero. Either way, at least a slow quorum
//! had it durably in their votes, and so in their conflict indexes, before it was decided. (A decision learned from a `Commit` message or a
//! recovery was either made in one of these ways or goes through an Accept phase.)
//!
//! The read queries a slow quorum, which intersects that one. The common voter responds after the read began, with a bound above the
//! write's instance number: the write is either in its index or below its eviction bound. The read waits until everything below the bounds
//! is applied, including the write. A write returned by another read was also decided, so reads never go back in time.
//!
//! The bounds may include non-conflicting commands, and instances that no replica has seen. The read waits for these too; they are watched,
//! and so are eventually learned or recovered. Neither the request nor the response waits for a record: a restart can lose only pre-accepts
//! that were never durable, and those are not decided. A bound that is too high is harmless.

use super::messages::{Deps, Message};
use super::state::{EPaxos, ReadRound};
use concur_base::{Context, Footprint, Frontier, LaneId, ReadId, Refusal, ReplicaId, ReplicaSet, Ticket};

/// The maximum number of pending read rounds.
const READS_MAX: usize = 256;

impl EPaxos {
    /// Starts a read round to find the frontier for reads with this footprint.
    pub(super) fn read(&mut self, id: ReadId, footprint: Footprint, cx: &mut Context<Self>) {
        if self.lane.is_none() {
            return cx.refuse_read(id, Refusal::Redirect(None));
        }
        // A reconfiguration entry starts the next epoch, whose writes are known only to that epoch's voters.
        if self.read_rounds.len() >= READS_MAX || !self.pending_reconfigs.is_empty() || self.is_leaving {
            return cx.refuse_read(id, Refusal::Busy);
        }
        let merged_deps = self.conflict_index.dependencies_of(&footprint);
        let responders = ReplicaSet::one(self.me);
        cx.send_after(Ticket(0), cx.config.others(), Message::ReadRequest { read_id: id, footprint: footprint.clone() });
        self.read_rounds.insert(id, ReadRound { footprint, responders, merged_deps, elapsed_ticks: 0 });
        self.grant_read(id, cx);
        self.start_ticking(cx);
    }

    /// Responds with the bounds of the instances that conflict with a peer's reads.
    pub(super) fn handle_read_request(&mut self, from: ReplicaId, read_id: ReadId, footprint: &Footprint, cx: &mut Context<Self>) {
        let deps = self.conflict_index.dependencies_of(footprint);
        cx.send_after(Ticket(0), ReplicaSet::one(from), Message::ReadResponse { read_id, deps });
    }

    /// Merges a peer's bounds into the read round.
    pub(super) fn handle_read_response(&mut self, from: ReplicaId, id: ReadId, deps: &Deps, cx: &mut Context<Self>) {
        if let Some(round) = self.read_rounds.get_mut(&id) {
            round.responders.insert(from);
            round.merged_deps.join(&deps.0);
            self.grant_read(id, cx);
        }
    }

    /// Grants the reads once a slow quorum has responded.
    fn grant_read(&mut self, id: ReadId, cx: &mut Context<Self>) {
        if self.read_rounds[&id].responders.len() < self.quorum_sizes.slow_size {
            return;
        }
        let merged_deps = self.read_rounds.remove(&id).expect("the round was found above").merged_deps;
        let mut frontier = Frontier::start(cx.config.epoch);
        for (index, &below) in merged_deps.0.iter().enumerate() {
            let lane = self.lane_mut(LaneId(index as u8));
            lane.known_below = lane.known_below.max(below);
            frontier.lanes.push(concur_base::Lane { below, ..Default::default() });
        }
        cx.note("barrier read", None);
        cx.read_at(id, frontier);
    }

    /// Resends read requests to the voters that have not responded, and fails the reads that have timed out.
    pub(super) fn retry_reads(&mut self, cx: &mut Context<Self>) {
        let timeout_ticks = 4 * self.election_ticks(cx) + 8;
        let voters = cx.config.voters();
        for (&read_id, round) in &mut self.read_rounds {
            round.elapsed_ticks += 1;
            if round.elapsed_ticks > timeout_ticks {
                cx.refuse_read(read_id, Refusal::Lost);
            } else if round.elapsed_ticks.is_power_of_two() {
                let footprint = round.footprint.clone();
                cx.send_after(Ticket(0), voters.minus(round.responders), Message::ReadRequest { read_id, footprint });
            }
        }
        self.read_rounds.retain(|_, round| round.elapsed_ticks <= timeout_ticks);
    }
}
