//! Requests of clients and of the operator, and what a node answers.

use crate::checkers::ledger::Violation;
use crate::world::World;
use crate::world::client::Sent;
use crate::world::events::Thing;
use crate::world::group::Group;
use crate::world::local::{Asked, Asker};
use concur_core::{Frontier, ReplicaId, Time};
use concur_kv::Ordering;
use concur_replica::{Event, Refused, Reply, Request, Token};

impl World<'_> {
    /// A client's request arrives at a node.
    pub(crate) fn request(&mut self, index: usize, sent: Sent) -> Result<(), Violation> {
        if !self.links.is_client_cut(index) {
            self.record_request(index, &sent);
        }
        let Sent { group, by, attempt, request, writes, query } = sent;
        if self.links.is_client_cut(index) {
            self.never_came(group, by, attempt);
            return Ok(());
        }
        let full = self.nodes[index].process.as_ref().is_some_and(|process| process.log.is_full());
        let Some(running) = self.nodes[index].running_mut(group) else {
            self.never_came(group, by, attempt);
            self.answer(group, index, by, attempt, Err(Refused::Stopping), Frontier::default());
            return Ok(());
        };
        if writes && full {
            self.met.insert("write refused: disk full");
            self.never_came(group, by, attempt);
            self.answer(group, index, by, attempt, Err(Refused::Busy), Frontier::default());
            return Ok(());
        }
        let token = Token(running.token_next);
        running.token_next += 1;
        running.tokens.insert(token.0, Asked { by, attempt, query });
        self.came(group, by, attempt);
        if let Request::Command { body, .. } | Request::CommandAfter { body, .. } = &request {
            // Ordered per key, a command waits at the member until the position that it names is applied there.
            let waits = matches!(request, Request::CommandAfter { .. }) && self.groups[group].drawn.ordering == Ordering::PerKey;
            let run = (ReplicaId(index as u8), self.nodes[index].boot);
            self.groups[group].ledger.taken(body, run, (!waits).then_some(token));
        }
        self.offer(group, index, Event::Request { token, request })
    }

    /// The replica answers a client.
    pub(crate) fn reply(&mut self, group: usize, index: usize, token: Token, result: Result<Reply, Refused>) -> Result<(), Violation> {
        let running = self.nodes[index].running_mut(group).expect("only a running replica replies");
        let Some(Asked { by, attempt, query }) = running.tokens.remove(&token.0) else {
            return Err(Violation::new("reply", format!("r{index} answers a request twice, or one that nobody made")));
        };
        let applied = running.replica.mark().frontier;
        let result = match (result, query) {
            (Ok(reply), Some(query)) => {
                let body = concur_core::StateMachine::query(running.replica.machine(), &query);
                running.replica.machine().take_notes(&mut self.notes);
                for looked in self.notes.looked.drain(..) {
                    self.groups[group].ledger.looked(looked);
                }
                Ok(Reply { body, ..reply })
            }
            (result, _) => result,
        };
        match by {
            Asker::Client(client) => {
                if let Ok(reply) = &result
                    && let Some(op) = self.groups[group].clients[client].command_of(attempt)
                {
                    self.groups[group].ledger.acknowledged(ReplicaId(index as u8), op, &reply.body)?;
                }
                if matches!(result, Err(Refused::NoSession)) {
                    self.check_session_ended(group, index, client, attempt)?;
                }
            }
            Asker::Operator(_) => self.change_answered(group, index, by, attempt, &result)?,
        }
        self.answer(group, index, by, attempt, result, applied);
        Ok(())
    }

    /// A replica does not know a client's session. Checks that nothing was applied in it for its whole time to live, whatever wall clocks
    /// say. If the group began without agreeing on time, the session may have ended by logged time instead.
    fn check_session_ended(&self, group: usize, index: usize, client: usize, attempt: u32) -> Result<(), Violation> {
        let Group { clients, ledger, .. } = &self.groups[group];
        let Some((session, ops)) = clients[client].session_of(attempt) else { return Ok(()) };
        let last = ops.filter_map(|op| ledger.executed(op)).max_by_key(|executed| executed.at);
        let (active_ms, active_at) = last.map_or((0, Time(0)), |executed| (executed.time_ms, executed.at));
        let (ttl, logged_ms) = (self.schedule.tuning.session_ttl, ledger.decisions.logged_ms());
        let idle = self.now.since(active_at);
        let by_the_log = self.schedule.first_level() == 0 && active_ms + ttl.as_millis() as u64 <= logged_ms;
        // The monotonic clock of the member that proposes ticks may run fast by a tenth.
        if by_the_log || idle * 11 / 10 > ttl {
            return Ok(());
        }
        let message = format!(
            "r{index} does not know {session:?} of client c{client}, which was active {idle:?} ago and ends after {ttl:?}; by the log \
             it was active at {active_ms} ms, and it is {logged_ms} ms"
        );
        Err(Violation::new("session", message))
    }

    fn answer(&mut self, group: usize, index: usize, by: Asker, attempt: u32, result: Result<Reply, Refused>, applied: Frontier) {
        if !self.links.is_client_cut(index) {
            self.record_reply(group, index, (by, attempt), &result);
            self.after(self.schedule.network.client, Thing::Reply { group, to: by, attempt, result, applied });
        }
    }
}
