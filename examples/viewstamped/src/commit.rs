//! Commit: the primary counts acknowledgements, backups learn the commit-number, and each replica compacts its log.

use super::{Message, Role, Viewstamped};
use concur_core::{Context, Frontier, Instance, LaneId, Phase, ReplicaSet, Value};

impl Viewstamped {
    /// Commits the entries that a quorum holds durably. Entries of earlier views count like any other: a replica that acknowledges in this
    /// view holds the view's whole log, and the next view starts from the best log of a quorum, which includes one of the acknowledging
    /// replicas.
    pub(super) fn advance_commit(&mut self, cx: &mut Context<Self>) {
        let Role::Primary(primary) = &self.role else { return };
        let voters_holding = |length: u64| primary.voters_where(|peer| peer.acknowledged_length >= Some(length));
        let lengths = primary.peers.iter().filter_map(|peer| peer.acknowledged_length).filter(|&length| length > self.commit_number);
        let Some(length) = lengths.filter(|&length| cx.config.quorums.is_quorum(Phase::Accept, voters_holding(length))).max() else {
            return;
        };
        let origins = self.commit_to(length, cx);
        // Replicas with waiting clients are notified immediately; the others learn from the next message. A quorum holds the entries
        // durably.
        let commit = Message::Commit { view: self.view, commit_number: self.commit_number };
        cx.send_after(self.view_ticket, origins.intersection(cx.config.others()), commit);
    }

    /// Commits the first `length` entries and delivers them to execution. Returns the replicas that originated them.
    pub(super) fn commit_to(&mut self, length: u64, cx: &mut Context<Self>) -> ReplicaSet {
        let mut origins = ReplicaSet::EMPTY;
        for position in self.commit_number..length {
            let entry = self.log.get(position).expect("the log holds the committed entries");
            cx.decide(Instance::slot(position), Value::clone(&entry.value), entry.view);
            if let Some(id) = entry.value.id() {
                origins.insert(id.origin);
                if let Role::Primary(primary) = &mut self.role {
                    primary.proposed_ids.remove(&id);
                }
            }
        }
        self.commit_number = self.commit_number.max(length);
        self.serve_reads(cx);
        origins
    }

    /// Compacts the log, retaining a bounded suffix of durably applied entries for lagging replicas.
    pub(super) fn compact_log(&mut self, frontier: &Frontier, cx: &mut Context<Self>) {
        let floor = match frontier.epoch.cmp(&cx.config.epoch) {
            std::cmp::Ordering::Less => return,
            std::cmp::Ordering::Equal => frontier.below(LaneId(0)).min(self.commit_number),
            std::cmp::Ordering::Greater => self.commit_number,
        };
        self.log.compact(floor, cx.config.retained_bytes_max);
    }
}
