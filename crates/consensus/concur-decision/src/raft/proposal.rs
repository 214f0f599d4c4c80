//! Proposals at the leader.

use super::messages::{Entry, Message, Record};
use super::state::{Leader, Raft, Role};
use concur_base::{BatchId, Context, REPLICAS_MAX, Refusal, ReplicaSet, Value};
use std::sync::Arc;

impl Raft {
    /// Appends a batch or reconfiguration entry, or rejects it with a redirect to the leader. An uncommitted value that is already in the
    /// log is not appended again. If the value was applied before, execution detects the duplicate and skips it.
    pub(super) fn submit(&mut self, value: Value, cx: &mut Context<Self>) {
        let Some(id) = value.id() else { return };
        let (length, commit_length) = (self.log.length(), self.commit_length);
        let rejection = match &mut self.role {
            Role::Leader(leader) if leader.transfer.is_some() => Refusal::Redirect(None),
            Role::Leader(leader) if leader.proposed_ids.contains(&id) => return,
            Role::Leader(leader) if leader.uncommitted_proposal_count(length, commit_length) >= proposals_max(cx) => Refusal::Busy,
            Role::Leader(leader) => {
                leader.proposed_ids.insert(id);
                self.append(value, cx);
                return self.replicate(cx);
            }
            Role::Follower(_) | Role::Candidate(_) => Refusal::Redirect(self.leader()),
        };
        cx.refuse(id, rejection);
    }

    /// Appends to the leader's own log. The leader acknowledges the entry through a message to itself, which is sent once the entry is
    /// durable.
    pub(super) fn append(&mut self, value: Value, cx: &mut Context<Self>) {
        let entry = Entry { term: self.term, value: Arc::new(value) };
        cx.persist(Record::Append { first_position: self.log.length(), entries: vec![entry.clone()] });
        self.log.push(entry);
        self.send_self_ack(cx);
    }

    pub(super) fn send_self_ack(&self, cx: &mut Context<Self>) {
        let ack = Message::AppendResponse { term: self.term, length: self.log.length() };
        cx.send(ReplicaSet::one(cx.config.me), ack);
    }

    /// Rejects truncated values as lost: they are committed only if they are resubmitted.
    pub(super) fn fail_truncated_values(truncated_entries: Vec<Entry>, cx: &mut Context<Self>) {
        let ids: Vec<BatchId> = truncated_entries.iter().filter_map(|entry| entry.value.id()).collect();
        for id in ids {
            cx.refuse(id, Refusal::Lost);
        }
    }
}

impl Leader {
    /// The number of uncommitted entries of this term, excluding its no-op.
    fn uncommitted_proposal_count(&self, length: u64, commit_length: u64) -> u64 {
        length - commit_length.max(self.term_start + 1)
    }
}

/// `window_max` is a per-proposer limit, and every voter may forward its proposals to the leader.
fn proposals_max(cx: &Context<Raft>) -> u64 {
    (cx.config.window_max.max(1) * REPLICAS_MAX) as u64
}
