//! The background work of a shard: its follower, its engines, its clock, and the duties of its leader.

use super::shard::{Entry, FOLLOWER, LEADER};
use super::world::{Request, Sender, World};
use concur_base::{GroupId, StateMachine, Wire};
use concur_directory::{Command as DirectoryCommand, GroupReport, Lifecycle, StoreFate};
use concur_kv::cross_txn::{CrossCommand, Inquiry, InquiryAnswer, Resolver, ResolverAction, ResolverOptions};
use concur_kv::keyspace::ShardAssignment;
use concur_kv::{Account, Command};
use concur_simulator::{Fault, Violation};
use std::time::Duration;

/// The interval between the ticks of group time, and the most time that one skips.
const TIME_TICK_INTERVAL: Duration = Duration::from_millis(250);
const SKIP_MAX: Duration = Duration::from_millis(1500);
const ELECTION_TIMEOUT: Duration = Duration::from_millis(150);

impl World<'_> {
    pub(super) fn tick_shard(&mut self, id: GroupId) -> Result<(), Violation> {
        self.advance_replicas(id)?;
        if !self.is_reachable(id) {
            // No time passes without a quorum.
            self.shard_mut(id).counted_until = self.now;
            return Ok(());
        }

        self.count_time(id);
        self.expire_leases(id);
        self.resolve_transactions(id);
        if self.rng.chance(500_000) {
            self.obey_directory(id)?;
        }

        self.report_opening(id);
        self.drive_growth(id, LEADER);
        if self.variant.has_deposed_leaders && !self.is_healed {
            self.drive_growth(id, FOLLOWER);
        }
        Ok(())
    }

    /// Kills and restarts a replica, whose driver and resolver forget everything.
    pub(super) fn crash(&mut self, id: GroupId, member: usize) -> Result<(), Violation> {
        self.driver_calls.retain(|_, call| call.parent != id || call.member != member);
        let shard = self.shard_mut(id);
        if member == LEADER {
            shard.resolver = None;
        }
        shard.restart(member)?;

        let machine = shard.machine;
        let phase = shard.replicas[member].kv.growth_phase();
        self.cover(phase.is_closed(), "closed child restarted");
        self.cover(phase.is_sealed(), "sealed parent restarted");
        self.note(machine, || format!("replica {member} restarts in the phase {phase:?}"));
        Ok(())
    }

    /// Reports a new group, stores its assignment, and carries out the order for its scope.
    pub(super) fn obey_directory(&mut self, id: GroupId) -> Result<(), Violation> {
        let Some(directory) = self.current_directory() else { return Ok(()) };
        let Some(namespace) = directory.namespaces.get(&id).filter(|namespace| namespace.is_live()) else { return Ok(()) };
        let name = namespace.name.clone();
        if namespace.lifecycle != Lifecycle::Ready {
            // A provisional epoch ends with the first reconfiguration. Here it gains nothing from a clock, as if that were far behind.
            let mut configuration = namespace.configuration.clone();
            configuration.epoch.0 += u64::from(std::mem::take(&mut configuration.is_provisional));
            let report = GroupReport { id, name, is_per_key: false, configuration };
            return self.execute_in_directory(DirectoryCommand::Report(report));
        }

        let status = self.shards[&id].kv().cross_status();
        if let Some((route, index)) = directory.route_of(&name).filter(|_| status.shard.is_none()) {
            let shard = ShardAssignment { namespace: name.clone(), prefix: route.prefix.clone(), index, count: route.shard_count };
            self.execute_as_node(id, &CrossCommand::SetShard { shard: Some(shard) })?;
        }
        let Some(order) = directory.scope_order(id) else { return Ok(()) };
        if status.scope != order.scope {
            self.execute_as_node(id, &CrossCommand::SetScope { scope: order.scope.clone() })?;
        }

        let is_applied = order.scope.is_some() || self.shards[&id].kv().cross_status().is_drained();
        if is_applied == directory.is_txn_scope_pending(id) {
            self.execute_in_directory(DirectoryCommand::ReportTxnScope { id, version: order.version, is_applied })?;
        }
        Ok(())
    }

    pub(super) fn follow_up(&mut self, id: GroupId, inquiry: Inquiry, answer: InquiryAnswer) {
        if let Some(command) = inquiry.follow_up(answer) {
            self.send_as_node(id, &command, Sender::Nobody);
        }
    }

    fn execute_as_node(&mut self, id: GroupId, command: &CrossCommand) -> Result<(), Violation> {
        let body = self.encode(id, &Account::Node, command);
        self.execute(id, &body, self.now).map(drop)
    }

    fn advance_replicas(&mut self, id: GroupId) -> Result<(), Violation> {
        if self.rng.chance(200_000) {
            let entry_count = if self.is_healed { usize::MAX } else { self.rng.below(30) as usize };
            self.shard_mut(id).catch_up(FOLLOWER, entry_count);
        }

        for member in [LEADER, FOLLOWER] {
            if self.rng.chance(200_000) {
                self.shard_mut(id).replicas[member].flush();
            }
            if self.strikes(Fault::Kill, 10_000) {
                self.crash(id, member)?;
            }
        }
        Ok(())
    }

    /// Commits a tick when it is due. As in a replica, a tick skips time while every deadline is distant.
    fn count_time(&mut self, id: GroupId) {
        let now = self.now;
        let shard = self.shard_mut(id);
        let uncounted = now.since(shard.counted_until);
        let skippable = Duration::from_millis(shard.kv().skippable_time_ms());
        if skippable < shard.skip {
            shard.skip = shard.skip.min(uncounted);
        }
        if !shard.kv().awaits_time() || uncounted < shard.skip + TIME_TICK_INTERVAL {
            return;
        }

        shard.append(Entry::Tick { skipped_ms: shard.skip.as_millis() as u64, elapsed_ms: TIME_TICK_INTERVAL.as_millis() as u64 });
        shard.counted_until = now;
        shard.skip = Duration::from_millis(shard.kv().skippable_time_ms() / 2).min(SKIP_MAX);
    }

    fn expire_leases(&mut self, id: GroupId) {
        let leases = self.shards[&id].kv().expired(self.wall_ms(), usize::MAX);
        if !leases.is_empty() {
            self.send(id, Request::Command(Command::LeaseExpire { leases }.to_bytes(), None), Sender::Nobody);
        }
    }

    fn resolve_transactions(&mut self, id: GroupId) {
        let now = self.now;
        let shard = self.shard_mut(id);
        let resolver = shard.resolver.get_or_insert_with(|| Resolver::new(ResolverOptions::new(ELECTION_TIMEOUT)));
        for action in resolver.poll(&shard.replicas[LEADER].kv, shard.id, now) {
            match action {
                ResolverAction::Propose(command) => self.send_as_node(id, &command, Sender::Nobody),
                ResolverAction::Ask(inquiry) => self.inquire(id, inquiry),
            }
        }
    }

    fn inquire(&mut self, id: GroupId, inquiry: Inquiry) {
        match self.directory().store_fate(inquiry.target()) {
            Some(StoreFate::Live(target)) => self.send_as_node(target, &inquiry.command(), Sender::Resolver { group: id, inquiry }),
            Some(StoreFate::Drained) => self.follow_up(id, inquiry, InquiryAnswer::Removed),
            Some(StoreFate::Lost) => self.follow_up(id, inquiry, InquiryAnswer::RemovedByForce),
            None => {}
        }
    }
}
