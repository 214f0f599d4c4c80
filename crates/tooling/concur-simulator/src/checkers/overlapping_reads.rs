//! Strong reads that are aimed at the clients' writes, and checked as soon as they are served.
//!
//! A simulated client waits for each read, so its reads seldom overlap at one member, or closely follow another client's write. A node's
//! clients do both all the time. Here one member gets several reads while a write is in flight, and one more as soon as it is acknowledged.
//! That last read must not share the barrier of the earlier ones. Every other member that takes itself for the leader gets it too.

use crate::checkers::ledger::{AcknowledgedWrite, Violation};
use crate::cluster::local_group::Requester;
use crate::kind::{OpId, Ordering};
use crate::world::World;
use crate::world::client::InflightRequest;
use crate::world::events::Event;
use concur_base::{Footprint, Rng};
use concur_replica::{Consistency, Request};
use std::time::Duration;

/// The most reads that accompany a write. From the third on, a replica paces its barriers.
const READS_PER_WRITE_MAX: u64 = 3;

impl World<'_> {
    /// Reads while a write that has just reached a replica is in flight.
    pub(crate) fn read_during_write(&mut self, group: usize) {
        let Some(write) = self.run.groups[group].last_acknowledged_write else { return };
        let mut rng = Rng::new(self.schedule.seed ^ self.now.0);
        let reader = self.reading_member(group);
        let delay_max = self.schedule.network.one_way[reader].iter().max().copied().unwrap_or_default();
        for _ in 0..rng.below(READS_PER_WRITE_MAX + 1) {
            let delay = Duration::from_nanos(rng.below(3 * delay_max.as_nanos() as u64 + 1));
            self.schedule_read(group, reader, write, delay);
        }
    }

    /// Reads after `node` has acknowledged a write.
    pub(crate) fn read_after_write(&mut self, group: usize, node: usize, op: OpId) {
        if !self.schedule.has_overlapping_reads() || self.run.is_measured() {
            return;
        }
        let Some(&(chain, position)) = self.run.groups[group].ledger.applied_command(op).and_then(|command| command.positions.first())
        else {
            return;
        };
        let write = AcknowledgedWrite { op, chain, position };
        self.run.groups[group].last_acknowledged_write = Some(write);
        self.trace_detail(node, || format!("acknowledges {op}"));

        let reader = self.reading_member(group);
        for other in (0..self.nodes.len()).filter(|&other| other != node) {
            if other == reader || self.nodes[other].replica(group).is_some_and(|replica| replica.inspect().is_leader()) {
                self.schedule_read(group, other, write, Duration::ZERO);
            }
        }
    }

    /// Checks that a node, which has just served a read, has applied the write that preceded it.
    pub(crate) fn check_read_after_write(&mut self, group: usize, node: usize, write: AcknowledgedWrite) -> Result<(), Violation> {
        let driver = self.nodes[node].driver(group).expect("only a running replica serves a read");
        let applied_count = driver.replica.machine().chains().get(&write.chain).map_or(0, |chain| chain.count);
        if driver.pending_requests.values().any(|request| matches!(request.requester, Requester::Reader(_))) {
            self.coverage.insert("strong reads overlapped at a member");
        }
        self.trace_detail(node, || format!("serves a strong read that began after {}", write.op));
        if applied_count >= write.position {
            return Ok(());
        }
        let message = format!("a strong read at r{node} misses {}, which was acknowledged before the read began", write.op);
        Err(Violation::new("stale read", message))
    }

    /// The machine that gets the reads. It changes with every election timeout.
    fn reading_member(&self, group: usize) -> usize {
        let membership = &self.run.groups[group].membership;
        let members: Vec<usize> = membership.latest().replica_ids().iter().filter_map(|id| membership.machine_of(id)).collect();
        let period = self.now.0 / self.schedule.tuning.election.as_nanos() as u64;
        members[Rng::new(self.schedule.seed ^ period).below(members.len() as u64) as usize]
    }

    fn schedule_read(&mut self, group: usize, node: usize, write: AcknowledgedWrite, delay: Duration) {
        let footprint = match self.run.groups[group].spec.ordering {
            Ordering::Total => Footprint::Everything,
            Ordering::PerKey => Footprint::read(self.run.kind.key(write.chain)),
        };
        let request =
            Request::Read { consistency: Consistency::Strong, footprint, query: None, timeout: self.schedule.tuning.election * 2 };
        let inflight = InflightRequest { group, requester: Requester::Reader(write), attempt: 0, request, is_write: false, query: None };
        self.schedule_after(delay, Event::Request { node, inflight: Box::new(inflight) });
    }
}
