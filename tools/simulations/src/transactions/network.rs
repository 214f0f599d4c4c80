//! The requests of clients and resolvers. Each goes to a random member, and may be lost, repeated or late.

use super::world::{Event, Operation, REQUEST_TIMEOUT, Sender, World, store_id, store_of};
use bytes::Bytes;
use concur_base::Wire;
use concur_kv::cross_txn::{CrossCommand, CrossReply, InquiryAnswer};
use concur_kv::{Account, AuthRevision};
use concur_replica::{Event as ReplicaEvent, Request, RequestId};
use concur_simulator::{Fault, Violation, node_name};
use easy_ext::ext;
use std::time::Duration;

pub(super) fn cross_request(group: usize, account: &Account, command: &CrossCommand, level: u32) -> Request {
    Request::Command { session: None, body: command.encode_at_level(account, store_id(group), level), timeout: REQUEST_TIMEOUT }
}

/// A user whose login is never outdated.
pub(super) fn user(name: &str) -> Account {
    Account::User { name: name.into(), revision: AuthRevision(u64::MAX) }
}

#[ext(NetworkExt)]
pub(super) impl World<'_> {
    fn send(&mut self, group: usize, request: Request, sender: Sender) {
        if self.strikes(0, Fault::Duplicate, 100_000) {
            let delay = self.random_millis(0, 600);
            self.schedule_after(delay, Event::Request { group, request: Box::new(request.clone()), sender: Sender::Nobody });
        }
        let delay = if self.strikes(0, Fault::Stale, 80_000) { self.random_millis(50, 700) } else { self.random_millis(0, 10) };
        if !self.strikes(0, Fault::Loss, 10_000) {
            self.schedule_after(delay, Event::Request { group, request: Box::new(request), sender });
        }
    }

    fn send_as_node(&mut self, group: usize, command: &CrossCommand, sender: Sender) {
        self.send(group, cross_request(group, &Account::Node, command, 0), sender);
    }

    fn choose_member(&mut self, group: usize) -> Option<usize> {
        self.choose_node(|world, node| {
            world.nodes[node].replica(group).is_some_and(|replica| replica.has_state())
                && world.run.groups[group].configuration.member_by_name(&node_name(node)).is_some()
        })
    }

    fn submit(&mut self, group: usize, request: Request, sender: Sender) {
        let Some(node) = self.choose_member(group) else { return };
        let request_id = RequestId(self.next_id());
        self.run.requests.insert(request_id, (node, sender));

        let kv = store_of(self.nodes[node].replica(group).expect("the member runs"));
        if self.run.turn_waiters.entry((group, node)).or_default().hold(request_id, &request, kv, self.now) {
            self.schedule_after(Duration::ZERO, Event::AnswerTurns { group, node });
        } else {
            self.queue_input(group, node, ReplicaEvent::Request { request_id, request });
        }
    }

    fn answer_turns(&mut self, group: usize, node: usize) -> Result<(), Violation> {
        let (Some(waiters), Some(replica)) = (self.run.turn_waiters.get_mut(&(group, node)), self.nodes[node].replica(group)) else {
            return Ok(());
        };
        for (request_id, reply) in waiters.take_replies(store_of(replica), self.now) {
            self.coverage.extend((reply == CrossReply::ConditionFailed).then_some("doomed while waiting"));
            self.handle_reply(group, request_id, Some(reply.to_bytes()))?;
        }
        Ok(())
    }

    /// Passes a replica's reply to its sender; `None` stands for a rejection.
    fn handle_reply(&mut self, group: usize, request_id: RequestId, mut reply: Option<Bytes>) -> Result<(), Violation> {
        let (node, sender) =
            self.run.requests.remove(&request_id).ok_or_else(|| Violation::new("reply", "a request was answered twice"))?;
        if self.strikes(0, Fault::Loss, 30_000) {
            return Ok(());
        }
        match (sender, &mut reply) {
            (Sender::Resolver { group, inquiry }, Some(reply)) => {
                self.run.ledger.check_residency(reply, group)?;
                if let Some(command) = inquiry.follow_up(InquiryAnswer::Reply(CrossReply::decode(reply))) {
                    self.send_as_node(group, &command, Sender::Nobody);
                }
            }
            (Sender::Client { client, round, slot, pins_view }, reply) if self.run.clients[client].round == round => {
                let (state, replica) = (&mut self.run.clients[client], self.nodes[node].replica(group).expect("the replica has replied"));
                if let (true, Some(reply), Some(Operation::Cut { views, .. })) = (pins_view, &mut *reply, &mut state.operation) {
                    views[group] = replica.machine().chains()[&0].count;
                    *reply = CrossReply::Status(store_of(replica).cross_status()).to_bytes();
                }
                self.accept_reply(client, slot, reply.take());
            }
            _ => {}
        }
        Ok(())
    }

    fn accept_reply(&mut self, client: usize, slot: usize, reply: Option<Bytes>) {
        let state = &mut self.run.clients[client];
        (state.replies[slot], state.awaited_count) = (reply, state.awaited_count - 1);
        if state.awaited_count == 0 {
            let round = state.round;
            self.schedule_after(Duration::from_millis(1), Event::WakeClient { client, round });
        }
    }
}
