//! `TurnWaiters` stands in for a server's frontend, which answers `AwaitTurn` from its member's state, without the log.

use concur_base::Time;
use concur_kv::Kv;
use concur_kv::cross_txn::{CrossCommand, CrossReply, Turn};
use concur_replica::{Request, RequestId};
use std::time::Duration;

/// The requests that wait at one member, each with its deadline.
#[derive(Default)]
pub(super) struct TurnWaiters(Vec<(RequestId, Turn, Time)>);

impl TurnWaiters {
    /// Holds a request if it is an `AwaitTurn`, and returns whether it is.
    pub(super) fn hold(&mut self, request_id: RequestId, request: &Request, kv: &Kv, now: Time) -> bool {
        let Request::Command { body, timeout, .. } = request else { return false };
        let Some((account, _, CrossCommand::AwaitTurn { age, part, wait_ms, checks_conditions })) = CrossCommand::decode(body) else {
            return false;
        };

        let turn = Turn::new(kv, &account, age, part, checks_conditions).expect("the part is permitted");
        self.0.push((request_id, turn, now + Duration::from_millis(wait_ms.into()).min(*timeout / 2)));
        true
    }

    /// Ends the waits that are over.
    pub(super) fn take_replies(&mut self, kv: &Kv, now: Time) -> Vec<(RequestId, CrossReply)> {
        let mut replies = Vec::new();
        self.0.retain_mut(|(request_id, turn, deadline)| {
            let reply = turn.poll(kv).or((*deadline <= now).then_some(CrossReply::Conflict));
            replies.extend(reply.clone().map(|reply| (*request_id, reply)));
            reply.is_none()
        });
        replies
    }
}
