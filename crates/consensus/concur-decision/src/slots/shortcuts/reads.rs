//! Quorum reads under a leader. A distant follower asks the voters for the end of their votes while it asks the leader for a read index.
//! Without writes in flight, the read takes one round trip instead of two, for a request and a response per voter.
//!
//! **Why this is linearizable.** A slot that any replica applied before the read began was durably accepted by an accept quorum. The
//! responders are a *prepare* quorum, so one of them accepted it, and reports a bound above it. It must report its votes, because it may
//! not know the decision. Its bound never falls below that slot again: every later leader has the decided prefix, so a truncation removes
//! only later entries, and compaction and snapshots keep the count. No step depends on who leads, on who decided, or on a clock.
//!
//! A write of a later epoch follows this epoch's reconfiguration entry, which the bound covers in the same way. The replica applies that
//! entry first, and then asks again in the new epoch.
//!
//! **The race.** The bound may include a deposed leader's proposals, which are never decided. So the quorum grants a read only once this
//! replica has decided every slot below the bound. If the read index arrives earlier, it grants the read as usual. With direct
//! votes, the reader decides those slots by itself, and need not wait for the leader's commit notice.

use super::{LeaderLog, Shortcut, votes};
use crate::slots::QuorumReads;
use concur_base::{Config, Context, Frontier, Phase, ReadId, ReplicaId, ReplicaSet, Shortcuts, Ticket};
use std::collections::BTreeSet;

pub(crate) const READ_SERVED_BY_QUORUM: &str = "read served by a quorum's votes";

/// The quorum reads that race a read index. Those that lose stay until the next one begins.
#[derive(Debug, Clone, Hash, Default)]
pub(super) struct RacingReads {
    rounds: QuorumReads,
    /// The reads to which a quorum has responded, by their bounds.
    bounds: BTreeSet<(u64, ReadId)>,
}

impl RacingReads {
    pub(super) fn record_response(&mut self, from: ReplicaId, id: ReadId, vote_end: u64, config: &Config) {
        self.rounds.record_response(from, id, vote_end);
        self.collect_bound(config);
    }

    fn collect_bound(&mut self, config: &Config) {
        self.bounds.extend(self.rounds.pop_granted(config).map(|(id, bound)| (bound, id)));
    }
}

/// Finds the frontier for a read: by read index, and also by a quorum if that may be faster.
pub(crate) fn read<P: LeaderLog>(protocol: &mut P, id: ReadId, cx: &mut Context<P>) {
    protocol.read(id, cx);
    if cx.shortcuts < Shortcuts::QuorumReads || !may_quorum_win(protocol, &cx.config) {
        return;
    }

    let waiting_ids = protocol.waiting_read_ids(cx.config.me);
    let own_vote_end = protocol.vote_end();
    let reads = &mut protocol.shortcut_state().reads;
    reads.rounds.retain(|id| waiting_ids.contains(&id));
    reads.bounds.retain(|(_, id)| waiting_ids.contains(id));

    if waiting_ids.contains(&id) && reads.rounds.begin_round(id, cx.config.me, own_vote_end) {
        // This replica may be a quorum by itself.
        reads.collect_bound(&cx.config);
        // A request makes no promise, so it waits for no record.
        cx.send_after(Ticket(0), cx.config.others(), P::shortcut_message(Shortcut::ReadRequest { id }));
        votes::record_reader(protocol, cx.config.me, cx);
    }
}

fn may_quorum_win<P: LeaderLog>(protocol: &mut P, config: &Config) -> bool {
    if protocol.leader_reads().is_none() {
        return !protocol.forwarded_reads().is_leader_near();
    }
    // Only an accept quorum confirms such a leader.
    !P::PREPARES_MEET && config.quorums.size(Phase::Prepare) < config.quorums.size(Phase::Accept)
}

pub(super) fn handle_request<P: LeaderLog>(protocol: &mut P, from: ReplicaId, id: ReadId, cx: &mut Context<P>) {
    votes::record_reader(protocol, from, cx);

    let response = Shortcut::ReadResponse { id, vote_end: protocol.vote_end() };
    // A restart may lose some of these votes, but a bound that is too high is harmless.
    cx.send_after(Ticket(0), ReplicaSet::one(from), P::shortcut_message(response));
}

/// Grants the reads whose bounds are decided, unless the read index has won.
pub(super) fn grant_decided<P: LeaderLog>(protocol: &mut P, cx: &mut Context<P>) {
    while let Some(&(bound, id)) = protocol.shortcut_state().reads.bounds.first() {
        if bound > protocol.decided_length() {
            return;
        }

        protocol.shortcut_state().reads.bounds.pop_first();
        if protocol.withdraw_read(cx.config.me, id) {
            cx.note(READ_SERVED_BY_QUORUM, None);
            cx.read_at(id, Frontier::slots(cx.config.epoch, bound));
        }
    }
}
