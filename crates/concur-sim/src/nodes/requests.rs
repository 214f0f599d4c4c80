//! A node's handling of requests from clients and from the operator.

use crate::checkers::ledger::Violation;
use crate::kind::Ordering;
use crate::world::World;
use crate::world::client::InflightRequest;
use crate::world::events::Event;
use crate::world::group::Group;
use crate::world::local_group::{PendingRequest, Requester};
use concur_core::{Frontier, ReplicaId, Time};
use concur_replica::{Event as ReplicaEvent, Refused, Reply, Request, Token};

impl World<'_> {
    /// Handles a request that arrives at a node.
    pub(crate) fn handle_request(&mut self, index: usize, sent: InflightRequest) -> Result<(), Violation> {
        if !self.links.is_client_cut(index) {
            self.record_request(index, &sent);
        }
        let InflightRequest { group, requester, attempt, request, writes, query } = sent;
        if self.links.is_client_cut(index) {
            self.mark_undelivered(group, requester, attempt);
            return Ok(());
        }
        let full = self.nodes[index].process.as_ref().is_some_and(|process| process.log.is_full());
        let Some(running) = self.nodes[index].running_mut(group) else {
            self.mark_undelivered(group, requester, attempt);
            self.send_reply(group, index, requester, attempt, Err(Refused::Stopping), Frontier::default());
            return Ok(());
        };
        if writes && full {
            self.covered.insert("write refused: disk full");
            self.mark_undelivered(group, requester, attempt);
            self.send_reply(group, index, requester, attempt, Err(Refused::Busy), Frontier::default());
            return Ok(());
        }
        let token = Token(running.next_token);
        running.next_token += 1;
        running.pending_requests.insert(token.0, PendingRequest { requester, attempt, query });
        self.mark_delivered(group, requester, attempt);
        if let Request::Command { body, .. } | Request::CommandAfter { body, .. } = &request {
            // With per-key ordering, a command waits at the member until its required position is applied there.
            let may_be_overtaken = matches!(request, Request::CommandAfter { .. }) && self.groups[group].spec.ordering == Ordering::PerKey;
            let run = (ReplicaId(index as u8), self.nodes[index].boot);
            self.groups[group].ledger.record_accepted(body, run, (!may_be_overtaken).then_some(token));
        }
        self.offer(group, index, ReplicaEvent::Request { token, request })
    }

    /// Checks a replica's reply and forwards it to the requester.
    pub(crate) fn handle_replica_reply(
        &mut self,
        group: usize,
        index: usize,
        token: Token,
        result: Result<Reply, Refused>,
    ) -> Result<(), Violation> {
        let running = self.nodes[index].running_mut(group).expect("only a running replica replies");
        let Some(PendingRequest { requester, attempt, query }) = running.pending_requests.remove(&token.0) else {
            return Err(Violation::new("reply", format!("r{index} replied twice to a request, or to one that was never made")));
        };
        let applied = running.replica.mark().frontier;
        let result = match (result, query) {
            (Ok(reply), Some(query)) => {
                let body = concur_core::StateMachine::query(running.replica.machine(), &query);
                running.replica.machine().take_records(&mut self.machine_records);
                for query_record in self.machine_records.queries.drain(..) {
                    self.groups[group].ledger.record_served(query_record);
                }
                Ok(Reply { body, ..reply })
            }
            (result, _) => result,
        };
        match requester {
            Requester::Client(client) => {
                if let Ok(reply) = &result
                    && let Some(op) = self.groups[group].clients[client].command_of(attempt)
                {
                    self.groups[group].ledger.check_acknowledgement(ReplicaId(index as u8), op, &reply.body)?;
                }
                if matches!(result, Err(Refused::NoSession)) {
                    self.check_session_ended(group, index, client, attempt)?;
                }
            }
            Requester::Operator(_) => self.check_change_reply(group, index, requester, attempt, &result)?,
        }
        self.send_reply(group, index, requester, attempt, result, applied);
        Ok(())
    }

    /// Checks a replica's report that a client's session has expired: nothing may have been applied in the session for its whole time to
    /// live, regardless of wall clocks. If the group began at a feature level without agreed time, the session may have expired by logged
    /// time instead.
    fn check_session_ended(&self, group: usize, index: usize, client: usize, attempt: u32) -> Result<(), Violation> {
        let Group { clients, ledger, .. } = &self.groups[group];
        let Some((session, ops)) = clients[client].session_of(attempt) else { return Ok(()) };
        let last = ops.filter_map(|op| ledger.applied_command(op)).max_by_key(|command| command.at);
        let (active_ms, active_at) = last.map_or((0, Time(0)), |command| (command.time_ms, command.at));
        let (ttl, logged_ms) = (self.schedule.tuning.session_ttl, ledger.decisions.logged_ms());
        let idle = self.now.since(active_at);
        let expired_by_log_time = self.schedule.first_level() == 0 && active_ms + ttl.as_millis() as u64 <= logged_ms;
        // The monotonic clock of the member that proposes ticks may run 10% fast.
        if expired_by_log_time || idle * 11 / 10 > ttl {
            return Ok(());
        }
        let message = format!(
            "r{index} expired {session:?} of client c{client}, which was active {idle:?} ago with a time to live of {ttl:?}; in logged time it was active at {active_ms} ms, and it is now {logged_ms} ms"
        );
        Err(Violation::new("session", message))
    }

    fn send_reply(&mut self, group: usize, index: usize, by: Requester, attempt: u32, result: Result<Reply, Refused>, applied: Frontier) {
        if !self.links.is_client_cut(index) {
            self.record_reply(group, index, (by, attempt), &result);
            self.schedule_after(self.schedule.network.client, Event::Reply { group, to: by, attempt, result, applied });
        }
    }
}
