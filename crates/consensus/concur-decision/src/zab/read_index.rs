//! Read index: the conditions under which a ZAB leader may serve a read.

use super::messages::{Message, Timer, Zxid};
use super::state::{Role, Zab};
use crate::slots::{ForwardedReads, LeaderReads, ReadIndex};
use concur_base::{Context, Frontier, Phase, ReadId, ReplicaId};

impl ReadIndex for Zab {
    type DecidedPrefix = Zxid;
    const RETRY_TIMER: Timer = Timer::ReadRetry;

    fn leader_reads(&mut self) -> Option<&mut LeaderReads<Zxid>> {
        if let Role::Leader(leader) = &mut self.role { Some(&mut leader.reads) } else { None }
    }

    fn forwarded_reads(&mut self) -> &mut ForwardedReads {
        &mut self.forwarded_reads
    }

    fn remote_leader(&self) -> Option<ReplicaId> {
        self.leader()
    }

    fn decided_length(&self) -> u64 {
        self.commit_length
    }

    fn vote_end(&self) -> u64 {
        self.history.length()
    }

    /// The leader must first commit its initial history, which holds every entry committed in earlier epochs.
    fn read_index(&self) -> Option<Zxid> {
        matches!(&self.role, Role::Leader(leader) if leader.is_established).then(|| self.committed())
    }

    /// Whether a quorum acknowledged this heartbeat round. If so, no later epoch completed discovery before the round began: its quorum
    /// would intersect this one in a voter that had promised the later epoch.
    fn is_leadership_confirmed(&self, round: u64, cx: &Context<Self>) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let acknowledged_by = leader.voters_where(|peer| peer.id == cx.config.me || peer.heartbeat_round >= round);
        let quorums = &cx.config.quorums;
        quorums.is_quorum(Phase::Prepare, acknowledged_by) || quorums.is_quorum(Phase::Accept, acknowledged_by)
    }

    fn send_round(&mut self, cx: &mut Context<Self>) {
        self.send_heartbeat(cx);
    }

    fn frontier(committed: Zxid, cx: &Context<Self>) -> Frontier {
        Frontier::slots(cx.config.epoch, committed.length)
    }

    fn read_request(id: ReadId) -> Message {
        Message::ReadIndexRequest { id }
    }

    fn read_response(&self, id: ReadId, committed: Zxid) -> Message {
        Message::ReadIndexResponse { id, committed }
    }

    fn read_rejection(id: ReadId) -> Message {
        Message::ReadIndexRejected { id }
    }
}

impl Zab {
    /// Handles the leader's response to a forwarded read.
    pub(super) fn handle_read_index_response(&mut self, id: ReadId, committed: Zxid, cx: &mut Context<Self>) {
        if self.forwarded_reads.record_response(id, cx.now) {
            self.learn_commit(committed, cx);
            cx.read_at(id, Self::frontier(committed, cx));
        }
    }
}
