//! Read index: the conditions under which a Raft leader may serve a read.

use super::messages::{LogPosition, Message, Timer};
use super::state::{Raft, Role};
use crate::slots::{ForwardedReads, LeaderReads, ReadIndex};
use concur_base::{Context, Frontier, Phase, ReadId, ReplicaId};

impl ReadIndex for Raft {
    type DecidedPrefix = LogPosition;
    const RETRY_TIMER: Timer = Timer::ReadRetry;

    fn leader_reads(&mut self) -> Option<&mut LeaderReads<LogPosition>> {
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
        self.log.length()
    }

    /// The leader must first commit an entry of its own term; only then does it know all earlier committed entries.
    fn read_index(&self) -> Option<LogPosition> {
        let Role::Leader(leader) = &self.role else { return None };
        (self.commit_length > leader.term_start)
            .then(|| self.log.position_at(self.commit_length).expect("the log holds the committed entries"))
    }

    /// Whether a quorum acknowledged this heartbeat round. If so, no leader of a later term was elected before the round began: its
    /// election quorum would intersect this one in a voter that knew the later term.
    fn is_leadership_confirmed(&self, round: u64, cx: &Context<Self>) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let acknowledged_by = leader.voters_where(|peer| peer.id == cx.config.me || peer.heartbeat_round >= round);
        let quorums = &cx.config.quorums;
        quorums.is_quorum(Phase::Prepare, acknowledged_by) || quorums.is_quorum(Phase::Accept, acknowledged_by)
    }

    fn send_round(&mut self, cx: &mut Context<Self>) {
        self.send_heartbeat(cx);
    }

    fn frontier(commit_position: LogPosition, cx: &Context<Self>) -> Frontier {
        Frontier::slots(cx.config.epoch, commit_position.length)
    }

    fn read_request(id: ReadId) -> Message {
        Message::ReadIndexRequest { id }
    }

    fn read_response(&self, id: ReadId, commit_position: LogPosition) -> Message {
        Message::ReadIndexResponse { id, commit_position }
    }

    fn read_rejection(id: ReadId) -> Message {
        Message::ReadIndexRejected { id }
    }
}

impl Raft {
    /// Handles the leader's response to a forwarded read.
    pub(super) fn handle_read_index_response(&mut self, id: ReadId, commit_position: LogPosition, cx: &mut Context<Self>) {
        if self.forwarded_reads.record_response(id, cx.now) {
            self.learn_commit(commit_position, cx);
            cx.read_at(id, Self::frontier(commit_position, cx));
        }
    }
}
