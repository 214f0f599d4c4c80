//! The checks of each step in an ordinary run.

use crate::checkers::ledger::Violation;
use crate::world::World;
use concur_base::{Epoch, Ordering, Phase, ReplicaId};
use concur_replica::{MemberState, Output, Settings};

impl World<'_> {
    /// Passes a step's output to the checkers.
    pub(super) fn check_step(&mut self, group: usize, node_index: usize, out: &mut Output) -> Result<(), Violation> {
        let me = ReplicaId(node_index as u8);
        let driver = self.nodes[node_index].driver(group).expect("only a running replica steps");
        let is_first_step = driver.last_protocol.is_none();
        if is_first_step {
            self.coverage.extend(self.run.groups[group].checker.recovery_coverage(driver.replica.machine().inner()));
            self.run.groups[group].ledger.record_start(me, self.now);
        } else {
            self.charge_step(node_index, out);
        }
        if !out.replies.is_empty() {
            self.cover_local_reads(group, node_index);
        }
        let is_quorumless = out.trace_notes.iter().any(|(name, _)| *name == "read without a quorum");
        self.run.groups[group].ledger.record_quorumless_step(me, is_quorumless, self.now, self.schedule.tuning.election)?;
        self.check_old_copy(group, node_index)?;
        let protocol_name = self.protocol_of_last_step(group, node_index, out);
        for &(name, _) in &out.trace_notes {
            self.count_transition(protocol_name, name);
            self.maybe_strike_after_transition(group, node_index, name);
            self.maybe_plan_reconfig_crash(group, node_index, name);
            self.maybe_plan_ambush(node_index, name);
        }
        self.trace_step(group, node_index, out);
        let term = if out.trace_notes.is_empty() { None } else { self.check_leadership(group, node_index)? };
        out.decisions.iter().try_for_each(|decision| self.run.groups[group].ledger.decisions.record(me, decision))?;
        if let Some(commits) = &mut self.run.commit_times {
            let own_batches = out.decisions.iter().filter_map(|decision| decision.value.id()).filter(|batch| batch.origin == me);
            commits.extend(own_batches.map(|batch| (self.now, batch)));
        }
        self.check_applied_instances(group, node_index, out)?;
        let driver = self.nodes[node_index].driver(group).expect("only a running replica steps");
        driver.replica.machine().take_records(&mut self.run.machine_records);
        let mut records = std::mem::take(&mut self.run.machine_records);
        let applied = records.applied_commands.drain(..).try_for_each(|applied| {
            self.run.groups[group].ledger.record_applied_command((me, self.now), applied)?;
            self.run.groups[group].checker.check_applied(node_index, driver.replica.machine().inner())
        });
        records.queries.drain(..).for_each(|query_record| self.run.groups[group].ledger.record_served_query(query_record));
        self.run.machine_records = records;
        term.into_iter().for_each(|(epoch, ballot)| self.maybe_strike_leader(group, node_index, epoch, ballot));
        applied?;
        self.serve_watcher(group, node_index)?;
        if let Some(configuration) = out.configuration.take() {
            self.feature_level_min = self.feature_level_min.max(configuration.level);
            self.handle_configuration(group, node_index, &configuration)?;
        }
        if is_first_step || out.installed_snapshot.is_some() { self.check_chains(group, node_index) } else { Ok(()) }
    }

    fn cover_local_reads(&mut self, group: usize, node_index: usize) {
        let replica = &self.nodes[node_index].driver(group).expect("only a running replica steps").replica;
        let (counts, is_observer) = (replica.local_read_counts(), replica.role() == MemberState::Observer);
        self.coverage.extend((counts.immediate > 0).then_some("local read served at once"));
        self.coverage.extend((counts.waited > 0).then_some("local read waited for a write"));
        self.coverage.extend((is_observer && counts.immediate + counts.waited > 0).then_some("local read at an observer"));
    }

    /// The protocol that a replica ran in the step that it has just taken. A protocol instance ends with its epoch. The next begins only in
    /// a later step, once the engine has stored the start of the new epoch.
    fn protocol_of_last_step(&mut self, group: usize, node_index: usize, out: &Output) -> &'static str {
        let driver = self.nodes[node_index].driver_mut(group).expect("only a running replica steps");
        let (current_protocol, epoch) = (driver.replica.settings().strategy.traits.name, driver.replica.settings().config.epoch);
        let has_ended_epoch = out.trace_notes.iter().any(|(name, _)| *name == "reconfiguration applied");
        // The entries that a replica applies at startup may end the epoch in which it crashed.
        let step_epoch = if has_ended_epoch { epoch.0.saturating_sub(1) } else { epoch.0 };
        let initial_protocol = self.run.groups[group].membership.strategy_of(Epoch(step_epoch)).traits.name;
        driver.last_protocol.replace(current_protocol).unwrap_or(initial_protocol)
    }

    /// Counts a transition. A transition of the protocol under test counts only if that protocol made it, since other protocols use the
    /// same names.
    fn count_transition(&mut self, protocol_name: &'static str, name: &'static str) {
        let tested_traits = self.schedule.strategy.traits;
        if protocol_name == tested_traits.name || !tested_traits.transitions.contains(&name) {
            self.coverage.insert(name);
        }
    }

    /// The epoch and ballot at which a replica leads. Checks that no other replica, and no other process of this one, leads at them. A
    /// coordinator gets the same check, but does not otherwise count as a leader.
    pub(crate) fn check_leadership(&mut self, group: usize, node_index: usize) -> Result<Option<(Epoch, u64)>, Violation> {
        let (boot, has_old_disk) = (self.nodes[node_index].boot_count, self.nodes[node_index].has_old_disk);
        let driver = self.nodes[node_index].driver(group).expect("only a running replica leads");
        let Settings { strategy, config, .. } = driver.replica.settings();
        // An old disk copy may lead again at an earlier ballot, but no peer receives its messages.
        if !strategy.traits.one_ballot || has_old_disk {
            return Ok(None);
        }
        let (has_leader, epoch, inspection) = (strategy.traits.has_leader, config.epoch, driver.replica.inspect());
        let leads = if has_leader { inspection.is_leader() } else { inspection.is_coordinator() };
        if !leads {
            return Ok(None);
        }
        let me = ReplicaId(node_index as u8);
        // Several replicas may coordinate a round in turn, and two may be elected in one round if prepare quorums need not intersect. The
        // inspection shows only a ballot's round, so the owner is added.
        let may_share_round = !has_leader || config.quorums.find_disjoint_quorums(Phase::Prepare, Phase::Prepare).is_some();
        let owner = may_share_round.then_some(me);
        self.run.groups[group].ledger.record_leader((me, boot), (epoch, inspection.ballot, owner))?;
        Ok(has_leader.then_some((epoch, inspection.ballot)))
    }

    /// Checks that all replicas apply the same instances, and none of an epoch after its reconfiguration entry.
    fn check_applied_instances(&mut self, group: usize, node_index: usize, out: &Output) -> Result<(), Violation> {
        let me = ReplicaId(node_index as u8);
        let driver = self.nodes[node_index].driver_mut(group).expect("only a running replica applies");
        for &(epoch, instance, id) in &out.applied_instances {
            if epoch < driver.epoch {
                let message = format!("r{node_index} applied {instance} of epoch {} after entering epoch {}", epoch.0, driver.epoch.0);
                return Err(Violation::new("sealed", message));
            }
            driver.epoch = epoch;
            let is_total_order = self.run.groups[group].membership.strategy_of(epoch).traits.order == Ordering::Total;
            let ends_epoch = self.run.groups[group].ledger.record_instance(me, epoch, instance, id, is_total_order)?;
            driver.epoch.0 += u64::from(ends_epoch);
        }
        Ok(())
    }
}
