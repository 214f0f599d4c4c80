//! A node's handling of requests from clients and from the operator.

use crate::checkers::ledger::Violation;
use crate::cluster::local_group::{PendingRequest, Requester};
use crate::kind::Ordering;
use crate::store::value_read;
use crate::world::World;
use crate::world::client::InflightRequest;
use crate::world::events::Event;
use crate::world::group::Group;
use concur_base::{Frontier, ReplicaId, Time};
use concur_replica::{CommandOptions, Consistency, Event as ReplicaEvent, Priority, Refused, Reply, Request, RequestId};

impl World<'_> {
    /// Handles a request that arrives at a node.
    pub(crate) fn handle_request(&mut self, node_index: usize, inflight: InflightRequest) -> Result<(), Violation> {
        if !self.links.is_client_cut(node_index) {
            self.record_client_request(node_index, &inflight);
        }
        let InflightRequest { group, requester, attempt, request, is_write, query } = inflight;
        if self.links.is_client_cut(node_index) {
            self.mark_undelivered(group, requester, attempt);
            return Ok(());
        }
        let is_log_full = self.nodes[node_index].process.as_ref().is_some_and(|process| process.log.is_full());
        let Some(driver) = self.nodes[node_index].driver_mut(group) else {
            self.mark_undelivered(group, requester, attempt);
            self.send_reply(group, node_index, requester, attempt, Err(Refused::Stopping), Frontier::default());
            return Ok(());
        };
        if is_write && (is_log_full || driver.replica.is_quorum_out_of_space()) {
            self.coverage.insert("write refused: disk full");
            self.mark_undelivered(group, requester, attempt);
            self.send_reply(group, node_index, requester, attempt, Err(Refused::Busy), Frontier::default());
            return Ok(());
        }
        let request_id = RequestId(driver.next_token);
        driver.next_token += 1;
        let is_local_read = matches!(request, Request::Read { consistency: Consistency::Eventual, .. });
        driver.pending_requests.insert(request_id.0, PendingRequest { requester, attempt, query, is_local_read });
        self.mark_delivered(group, requester, attempt);
        if let Request::Command { body, .. } | Request::CommandAfter { body, .. } = &request {
            // With per-key ordering, a command waits at the member until its required position is applied there.
            let may_be_overtaken =
                matches!(request, Request::CommandAfter { .. }) && self.run.groups[group].spec.ordering == Ordering::PerKey;
            let options = match requester {
                Requester::OpenLoop(index) => Some(self.overload().command_options(index)),
                Requester::LeaseHolder(index) => Some(self.lease_command_options(index)),
                _ => self.schedule.executes_everywhere().then(|| CommandOptions { executes_everywhere: true, ..Default::default() }),
            };
            let is_ordered = !may_be_overtaken && options.is_none_or(|options| options.priority != Priority::High);
            let process_id = (ReplicaId(node_index as u8), self.nodes[node_index].boot_count);
            self.run.groups[group].ledger.record_acceptance(body, process_id, is_ordered.then_some(request_id));
            self.read_during_write(group);
            if let Some(options) = options {
                return self.offer(group, node_index, ReplicaEvent::Command { request_id, request, options });
            }
        }
        self.offer(group, node_index, ReplicaEvent::Request { request_id, request })
    }

    /// Checks a replica's reply and forwards it to the requester.
    pub(crate) fn handle_replica_reply(
        &mut self,
        group: usize,
        node_index: usize,
        token: RequestId,
        result: Result<Reply, Refused>,
    ) -> Result<(), Violation> {
        let driver = self.nodes[node_index].driver_mut(group).expect("only a running replica replies");
        let Some(PendingRequest { requester, attempt, query, is_local_read }) = driver.pending_requests.remove(&token.0) else {
            return Err(Violation::new("reply", format!("r{node_index} replied twice to a request, or to one that was never made")));
        };
        let applied_frontier = driver.replica.mark().frontier;
        let result = match (result, query) {
            (Ok(reply), Some(query)) => {
                let body = concur_base::StateMachine::query(driver.replica.machine(), &query);
                driver.replica.machine().take_records(&mut self.run.machine_records);
                for query_record in self.run.machine_records.queries.drain(..) {
                    self.run.groups[group].ledger.record_served_query(query_record);
                }
                Ok(Reply { body, ..reply })
            }
            (result, _) => result,
        };
        if is_local_read && result.is_ok() {
            self.check_local_read(group, node_index)?;
        }
        match requester {
            Requester::Client(client) => {
                if let Ok(reply) = &result
                    && let Some(op) = self.run.groups[group].clients[client].command_of(attempt)
                {
                    self.run.groups[group].ledger.check_acknowledgement(ReplicaId(node_index as u8), op, &reply.body)?;
                    self.read_after_write(group, node_index, op);
                }
                if matches!(result, Err(Refused::NoSession)) {
                    self.check_session_expiry(group, node_index, client, attempt)?;
                }
            }
            Requester::Operator(_) => self.check_change_reply(group, node_index, requester, attempt, &result)?,
            Requester::OpenLoop(_) => {}
            Requester::Reader(write) if result.is_ok() => return self.check_read_after_write(group, node_index, write),
            Requester::Reader(_) => return Ok(()),
            Requester::LeaseHolder(index) => return result.map_or(Ok(()), |reply| self.check_lease_reply(node_index, index, &reply.body)),
        }
        self.send_reply(group, node_index, requester, attempt, result, applied_frontier);
        Ok(())
    }

    /// Checks a replica's report that a client's session has expired: no command may have been applied in the session for its whole time to
    /// live, regardless of wall clocks. If the group began at a feature level without group time (the replicated clock), the session may
    /// have expired by the log timestamps instead.
    fn check_session_expiry(&self, group: usize, node_index: usize, client: usize, attempt: u32) -> Result<(), Violation> {
        let Group { clients, ledger, .. } = &self.run.groups[group];
        let Some((session, ops)) = clients[client].session_of(attempt) else { return Ok(()) };
        let last_command = ops.filter_map(|op| ledger.applied_command(op)).max_by_key(|command| command.at);
        let (active_ms, active_at) = last_command.map_or((0, Time(0)), |command| (command.time_ms, command.at));
        let (ttl, logged_ms) = (self.schedule.tuning.session_ttl, ledger.decisions.latest_logged_ms());
        let idle_time = self.now.since(active_at);
        let expired_by_log_time = self.schedule.initial_feature_level() == 0 && active_ms + ttl.as_millis() as u64 <= logged_ms;
        // The monotonic clock of the member that proposes time ticks may run 10% fast.
        if expired_by_log_time || idle_time * 11 / 10 > ttl {
            return Ok(());
        }
        let message = format!(
            "r{node_index} expired {session:?} of client c{client}, which was active {idle_time:?} ago with a time to live of {ttl:?}; by the log timestamps it was active at {active_ms} ms, and it is now {logged_ms} ms"
        );
        Err(Violation::new("session", message))
    }

    fn send_reply(
        &mut self,
        group: usize,
        node_index: usize,
        requester: Requester,
        attempt: u32,
        result: Result<Reply, Refused>,
        applied_frontier: Frontier,
    ) {
        if !self.links.is_client_cut(node_index) {
            if let (Requester::Client(client), Some(_)) = (requester, &self.recorder) {
                self.record_reply(node_index, (group, client, attempt.into()), result.as_ref().map(|reply| value_read(&reply.body)));
            }
            self.schedule_after(self.schedule.network.client, Event::Reply { group, to: requester, attempt, result, applied_frontier });
        }
    }
}
