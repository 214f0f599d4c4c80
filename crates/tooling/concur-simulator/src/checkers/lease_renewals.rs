//! A client that renews a lease of the first group under every fault, and checks that the lease never ends early.
//!
//! Renewals have a high priority, so they travel in batches of their own and overtake the other clients' writes. Their replies depend on
//! group time, so the comparison of the replicas' replies also shows a lease clock that a restart, a snapshot or an epoch has changed.
//! Like a real client, the holder does not wait for the previous reply. It sometimes pauses until its lease ends, and then asks for another.

use crate::checkers::ledger::Violation;
use crate::cluster::START_TIME;
use crate::cluster::local_group::Requester;
use crate::kind::{Kind, OpId, StoreKind};
use crate::store::{LEASE_HOLDER_CLIENT, LeaseId, is_lease_alive, lease_grant, lease_renewal};
use crate::world::World;
use crate::world::client::InflightRequest;
use crate::world::events::Event;
use crate::world::lease_holder::{LeaseHolder, LeaseRequest};
use bytes::Bytes;
use concur_base::{ReplicaId, Time};
use concur_replica::{CommandOptions, Priority, Request};
use std::time::Duration;

/// The share of the requests after which the holder pauses for up to one and a half times its TTL.
const PAUSES_PER_MILLION: u32 = 50_000;

impl World<'_> {
    /// Starts the lease holder, if the run has one.
    pub(crate) fn start_lease_holder(&mut self) {
        if self.run.kind.name() != StoreKind.name() || self.run.is_measured() {
            return;
        }
        if let Some(rng) = self.schedule.lease_holder_rng() {
            self.run.lease_holder = Some(LeaseHolder::new(rng));
            self.schedule_after(self.schedule.tuning.election, Event::AdvanceLeaseHolder);
        }
    }

    /// Whether the run has a lease holder that has not renewed its lease since all faults were healed.
    pub(crate) fn awaits_renewal(&self) -> bool {
        self.run.lease_holder.as_ref().is_some_and(|holder| !holder.is_done)
    }

    /// Sends a renewal to a random member, or a grant if the holder has no lease.
    pub(crate) fn advance_lease_holder(&mut self) -> Result<(), Violation> {
        if !self.awaits_renewal() {
            return Ok(());
        }
        // The wait begins with the first request after the faults are healed, because a pause may outlast them.
        let first_sent_at = self.lease_holder().requests.iter().map(|request| request.sent_at).find(|&at| at >= self.healed_at());
        if let Some(waited) = first_sent_at.map(|at| self.now.since(at)).filter(|&waited| waited > self.liveness_timeout()) {
            let message = format!("no lease was renewed for {waited:?};{}", self.describe_replicas(0));
            return Err(Violation::new("liveness", message));
        }

        let (now, tuning) = (self.now, &self.schedule.tuning);
        let holder = self.run.lease_holder.as_mut().expect("the run has a lease holder");
        let index = holder.requests.len();
        let new_lease = LeaseId(index as i64 + 1);
        let (lease, body) = match holder.held {
            // The second lease does not exist; it only makes the encoding unique.
            Some(held) => (held.lease, lease_renewal(vec![held.lease, new_lease])),
            None => (new_lease, lease_grant(new_lease, holder.ttl.as_secs())),
        };
        holder.requests.push(LeaseRequest { lease, is_renewal: holder.held.is_some(), sent_at: now });

        let membership = &self.run.groups[0].membership;
        let members: Vec<usize> = membership.latest().replica_ids().iter().filter_map(|id| membership.machine_of(id)).collect();
        let node = members[holder.rng.below(members.len() as u64) as usize];
        let pauses = !self.is_healed && holder.rng.chance(PAUSES_PER_MILLION);
        let interval_max = if pauses { holder.ttl * 3 / 2 } else { tuning.heartbeat * 2 };
        let interval = Duration::from_nanos(holder.rng.below(interval_max.as_nanos() as u64));

        self.run.groups[0].ledger.record_request(body.clone(), operation_id(index));
        let request = Request::Command { session: None, body, timeout: tuning.election * 4 };
        let inflight =
            InflightRequest { group: 0, requester: Requester::LeaseHolder(index), attempt: 0, request, is_write: true, query: None };
        self.schedule_after(self.schedule.network.client, Event::Request { node, inflight: Box::new(inflight) });
        self.schedule_after(interval, Event::AdvanceLeaseHolder);
        Ok(())
    }

    /// The options with which a node offers a request of the holder.
    pub(crate) fn lease_command_options(&self, index: usize) -> CommandOptions {
        let priority = if self.lease_holder().requests[index].is_renewal { Priority::High } else { Priority::Normal };
        CommandOptions { priority, ..CommandOptions::default() }
    }

    /// Checks a node's reply to the holder: a lease lasts for its TTL from the sending of any acknowledged request.
    pub(crate) fn check_lease_reply(&mut self, node: usize, index: usize, reply: &Bytes) -> Result<(), Violation> {
        let op = operation_id(index);
        self.run.groups[0].ledger.check_acknowledgement(ReplicaId(node as u8), op, reply)?;
        self.trace_detail(node, || format!("acknowledges {op}"));

        let healed_at = self.healed_at();
        let holder = self.run.lease_holder.as_mut().expect("the run has a lease holder");
        let request = holder.requests[index];
        if !request.is_renewal {
            holder.held.get_or_insert(request);
            return Ok(());
        }
        let Some(held) = holder.held.as_mut().filter(|held| held.lease == request.lease) else { return Ok(()) };
        if is_lease_alive(reply) {
            held.sent_at = held.sent_at.max(request.sent_at);
            holder.is_done |= request.sent_at >= healed_at;
            self.coverage.insert("lease renewed");
            return Ok(());
        }

        // The monotonic clock of the member that proposes time ticks may run 10% fast.
        let (age, ttl) = (self.now.since(held.sent_at), holder.ttl);
        if age * 11 / 10 < ttl {
            let message = format!("r{node} tells {op} that a lease of {ttl:?} has ended, {age:?} after an acknowledged request for it");
            return Err(Violation::new("lease", message));
        }
        holder.held = None;
        self.coverage.insert("lease ended without a renewal");
        Ok(())
    }

    fn lease_holder(&self) -> &LeaseHolder {
        self.run.lease_holder.as_ref().expect("the run has a lease holder")
    }

    fn healed_at(&self) -> Time {
        START_TIME + self.schedule.healed
    }
}

fn operation_id(index: usize) -> OpId {
    OpId { client: LEASE_HOLDER_CLIENT, number: index as u32 }
}
