//! The clients of an overload run: the flood, the closed loop, the planned writes, the quiet clients and the lease holder.

use crate::checkers::ledger::Violation;
use crate::cluster::local_group::Requester;
use crate::kind::{HistoryEntry, OpId, ReadQuery};
use crate::schedule::{CLIENTS_MAX, Operation, OperationKind};
use crate::store::{LeaseId, lease_grant, lease_renewal, padded_put};
use crate::world::World;
use crate::world::client::InflightRequest;
use crate::world::events::{Event, OverloadEvent};
use crate::world::overload_state::{OpenLoopRequest, Purpose};
use bytes::Bytes;
use concur_base::{Level, ReplicaId};
use concur_replica::{Consistency, Refused, Reply, Request};
use std::time::Duration;

/// The size of a planned write's value.
pub(super) const PLANNED_VALUE_BYTES: usize = 4_000;
/// The timeout of every request outside the flood.
const TIMEOUT: Duration = Duration::from_secs(7);
/// The longest wait before a flood's write is retried.
const RETRY_DELAY_MAX: Duration = Duration::from_millis(200);
/// The longest interval between renewals.
const RENEWAL_INTERVAL_MAX: Duration = Duration::from_secs(1);

impl World<'_> {
    /// Sends an attempt of a planned write, the flood or the closed loop to the member whose turn it is.
    pub(super) fn send_write(&mut self, purpose: Purpose, number: u32) {
        let (overload, members) = (self.overload(), self.serving_machines());
        let rotates =
            matches!(purpose, Purpose::ClosedLoopWrite { .. }) || overload.schedule.flood.is_some_and(|flood| flood.reaches_all_members);
        let node = if rotates && !members.is_empty() { members[number as usize % members.len()] } else { overload.follower };
        self.send_open_loop_request(purpose, node);
    }

    /// Grants or renews the lease if that is due. Like a real client, the holder does not wait for the previous reply.
    pub(super) fn maintain_lease(&mut self) {
        let now = self.now;
        let overload = self.overload_mut();
        if now >= overload.next_renewal_at {
            overload.next_renewal_at = now + (overload.schedule.lease_ttl / 3).min(RENEWAL_INTERVAL_MAX);
            let mut renews = overload.lease.is_some();
            // This lease needs no renewals, so pauses let ticks skip time, and further leases are granted during the skips.
            if renews && overload.schedule.has_other_faults() {
                overload.next_renewal_at = now + Duration::from_millis(overload.rng.between(100, 5000));
                renews = overload.rng.chance(300_000);
            }
            let (purpose, node) = (if renews { Purpose::LeaseRenewal } else { Purpose::LeaseGrant }, overload.follower);
            self.send_open_loop_request(purpose, node);
        }
    }

    /// The running members of the latest configuration that have their state.
    pub(super) fn serving_machines(&self) -> Vec<usize> {
        let membership = &self.run.groups[0].membership;
        let machines = membership.latest().replica_ids().iter().filter_map(|id| membership.machine_of(id));
        machines.filter(|&node| self.nodes[node].driver(0).is_some() && !self.nodes[node].has_lost_state()).collect()
    }

    pub(super) fn send_open_loop_request(&mut self, purpose: Purpose, node: usize) {
        let (overload, spec) = (self.overload(), &self.run.groups[0].spec);
        let index = overload.requests.len();
        let id = OpId { client: CLIENTS_MAX as u16 - 1, number: index as u32 };
        // The quiet clients have key 0 to themselves, so they read no large values.
        let bulk_key = 1 + (index % usize::from(spec.keys - 1)) as u8;
        let (key, value_bytes, timeout) = match (purpose, overload.schedule.flood) {
            (Purpose::FloodWrite { .. }, Some(flood)) => (bulk_key, flood.value_bytes, flood.timeout),
            (Purpose::ClosedLoopWrite { .. }, _) => {
                (bulk_key, overload.schedule.closed_loop.map_or(0, |clients| clients.value_bytes), TIMEOUT)
            }
            (Purpose::PlannedWrite, _) => (bulk_key, PLANNED_VALUE_BYTES, TIMEOUT),
            _ => (0, 0, TIMEOUT),
        };
        let own_lease = lease_named_after(index);
        let command = match purpose {
            Purpose::QuietRead => None,
            Purpose::LeaseGrant => Some(lease_grant(own_lease, overload.schedule.lease_ttl.as_secs())),
            // The second lease does not exist; it only makes the encoding unique.
            Purpose::LeaseRenewal => Some(lease_renewal(overload.lease.into_iter().chain([own_lease]).collect())),
            Purpose::PlannedWrite | Purpose::FloodWrite { .. } | Purpose::ClosedLoopWrite { .. } | Purpose::QuietWrite => {
                Some(padded_put(id, key, value_bytes))
            }
        };
        let act = if command.is_some() { OperationKind::Put } else { OperationKind::Get };
        let operation = Operation { number: id.number, act, key, think: Duration::ZERO, padding: 0 };
        let (request, query) = match command.clone() {
            Some(body) => {
                self.run.groups[0].ledger.record_request(body.clone(), id);
                (Request::Command { session: None, body, timeout }, Bytes::new())
            }
            None => {
                let ReadQuery { query, footprint } = self.run.kind.workload(spec).query(id, 0, &operation, &mut self.overload_mut().rng);
                (Request::Read { consistency: Consistency::Strong, footprint, query: Some(query.clone()), timeout }, query)
            }
        };
        let entry = HistoryEntry {
            id,
            operation,
            level: Level::Strong,
            token_source: None,
            is_awaited: false,
            invoked_at: self.now,
            returned_at: None,
            replied_by: ReplicaId(node as u8),
            reply: Bytes::new(),
            query,
        };
        let (requester, is_write) = (Requester::OpenLoop(index), command.is_some());
        self.overload_mut().requests.push(OpenLoopRequest { purpose, entry, command, is_rejected: false });
        let inflight = Box::new(InflightRequest { group: 0, requester, attempt: 0, request, is_write, query: None });
        self.schedule_after(self.schedule.network.client, Event::Request { node, inflight });
    }

    pub(crate) fn handle_open_loop_reply(&mut self, index: usize, result: Result<Reply, Refused>) -> Result<(), Violation> {
        if let Purpose::ClosedLoopWrite { client } = self.overload().requests[index].purpose
            && self.overload().is_disturbed
        {
            let delay = if result.is_ok() { Duration::ZERO } else { RETRY_DELAY_MAX };
            self.schedule_after(delay, Event::Overload(OverloadEvent::ClosedLoopWrite { client }));
        }
        let (overload, ledger) =
            (self.run.overload.as_mut().expect("only an overload run has open-loop clients"), &mut self.run.groups[0].ledger);
        let request = &mut overload.requests[index];
        let (id, command) = (request.entry.id, request.command.take());
        match (result, command) {
            (Ok(reply), command) => {
                command.iter().try_for_each(|_| ledger.check_acknowledgement(request.entry.replied_by, id, &reply.body))?;
                (request.entry.returned_at, request.entry.reply) = (Some(self.now), reply.body);
                if request.purpose == Purpose::LeaseGrant {
                    overload.lease.get_or_insert(lease_named_after(index));
                    overload.grants.push((lease_named_after(index), request.entry.invoked_at));
                }
                return Ok(());
            }
            (Err(Refused::Unknown), _) => {}
            (Err(Refused::Busy | Refused::Expired | Refused::Stopping), command) => {
                request.is_rejected = true;
                command.iter().try_for_each(|command| ledger.record_rejection(command, id))?;
            }
            (Err(refusal), _) => return Err(Violation::new("refused", format!("unexpected {refusal:?} for {id}"))),
        }
        if let Purpose::FloodWrite { number, attempt } = request.purpose
            && overload.is_disturbed
            && overload.schedule.flood.is_some_and(|flood| attempt + 1 < flood.attempts_max)
        {
            let delay = Duration::from_nanos(overload.rng.below(RETRY_DELAY_MAX.as_nanos() as u64));
            self.schedule_after(delay, Event::Overload(OverloadEvent::FloodWrite { number, attempt: attempt + 1 }));
        }
        Ok(())
    }
}

/// The lease id that only the request with this index may grant.
fn lease_named_after(index: usize) -> LeaseId {
    LeaseId(index as i64 + 1)
}
