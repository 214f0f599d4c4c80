//! The simulated operators, one for each group. They request the changes that the schedule plans, and maintain the [`members`].
//!
//! An operator knows the latest configuration that any replica has reached, and sends each request to the member that the plan names. It
//! retries requests that time out or are rejected temporarily. It requests no change that would leave too few undamaged members, and
//! retires a machine only when a quorum has stored the epoch without it.
//!
//! It also checks the replies: an acknowledged change must lead to the configuration in the reply, and a rejected change must never take
//! effect.

mod members;

use crate::checkers::ledger::Violation;
use crate::cluster::local_group::Requester;
use crate::plan::{ChangeKind, ChangeRecipient, PlannedChange, VOTERS_MAX};
use crate::world::World;
use crate::world::events::Event;
use crate::world::membership_history::machine_name;
use crate::world::operator::PendingChange;
use concur_base::{ReplicaId, Wire};
use concur_peers::{Change, ChangeError, Configuration, Newcomer, Outcome};
use concur_replica::{Refused, Reply, Request};
use std::time::Duration;

/// The most attempts for one planned change.
const CHANGE_TRIES_MAX: u32 = 16;
/// The most members of a group.
const MEMBERS_MAX: usize = 9;

impl World<'_> {
    /// Whether the operator has no request in flight.
    pub(crate) fn is_operator_idle(&self, group: usize) -> bool {
        self.run.groups[group].operator.tasks.iter().all(|task_index| !task_index.is_awaiting_reply)
    }

    /// Whether a change with an unknown outcome may be in progress.
    pub(crate) fn has_pending_change(&self, group: usize) -> bool {
        let latest = self.run.groups[group].membership.latest().epoch;
        let mut running = self.nodes.iter().filter_map(|node| node.driver(group));
        self.run.groups[group]
            .operator
            .pending_changes
            .values()
            .any(|pending_change| pending_change.delivery_epoch.is_none_or(|epoch| epoch >= latest))
            || running.any(|running| running.replica.status().pending_change.is_some())
    }

    /// Requests a planned change that is due, or postpones it.
    pub(crate) fn try_planned_change(&mut self, group: usize, task_index: usize) -> Result<(), Violation> {
        let planned_change = self.run.groups[group].spec.wishes[task_index];
        if self.is_healed
            || self.run.groups[group].operator.tasks[task_index].is_awaiting_reply
            || self.run.groups[group].operator.tasks[task_index].is_finished
        {
            self.run.groups[group].operator.tasks[task_index].is_finished |= self.is_healed;
            return Ok(());
        }
        if planned_change.waits && task_index > 0 && !self.run.groups[group].operator.tasks[task_index - 1].is_finished {
            self.schedule_after(self.schedule.tuning.election / 4, Event::ChangeDue { group, task: task_index });
            return Ok(());
        }
        if self.is_new_machine_a_member(group, task_index) {
            self.run.groups[group].operator.tasks[task_index].is_finished = true;
            return Ok(());
        }
        match self.resolve_change(group, task_index, &planned_change) {
            Some((change, target_member)) if self.is_change_safe(group, &change) => {
                let node = self.pick_recipient(group, task_index, &planned_change, target_member);
                self.request_change(group, task_index, node, change);
            }
            _ => self.retry_change(group, task_index),
        }
        Ok(())
    }

    /// Whether the machine that a planned change adds is already a member.
    fn is_new_machine_a_member(&self, group: usize, task_index: usize) -> bool {
        let newcomer = self.run.groups[group].operator.tasks[task_index].new_machine;
        newcomer.is_some_and(|machine| self.run.groups[group].membership.latest().member_by_name(&machine_name(machine)).is_some())
    }

    /// Whether the change would leave enough undamaged members.
    fn is_change_safe(&self, group: usize, change: &Change) -> bool {
        let next = self.run.groups[group].membership.latest().next(change, |name| Some(self.run.groups[group].membership.strategy(name)));
        next.is_ok_and(|next| self.has_healthy_quorum(group, &next, |_| true))
            || !self.nodes.iter().any(|node| node.has_lost_state_in(group))
    }

    /// Resolves a planned change against the current configuration.
    fn resolve_change(&mut self, group: usize, task_index: usize, planned_change: &PlannedChange) -> Option<(Change, Option<ReplicaId>)> {
        let latest = self.run.groups[group].membership.latest().clone();
        let voters: Vec<ReplicaId> = latest.voters().iter().collect();
        let non_voters: Vec<ReplicaId> = latest.replica_ids().minus(latest.voters()).iter().collect();
        let choice = planned_change.pick as usize;
        let pick = |ids: &[ReplicaId]| ids.get(choice % ids.len().max(1)).copied();
        let leader = self.current_leader(group).filter(|&id| latest.voters().contains(id)).or(pick(&voters));
        let can_remove_voter = voters.len() > 2 || (voters.len() == 2 && planned_change.pick.is_multiple_of(4));
        let has_leader = self.run.groups[group].membership.strategy(&latest.strategy).traits.has_leader;
        let target_member = match planned_change.kind {
            ChangeKind::AddVoter if voters.len() + non_voters.len() >= VOTERS_MAX => return None,
            ChangeKind::AddVoter | ChangeKind::AddObserver => {
                return self.add_change(group, task_index, planned_change.kind == ChangeKind::AddVoter);
            }
            ChangeKind::Remove => pick(&voters).filter(|_| can_remove_voter)?,
            ChangeKind::RemoveLeader => leader.filter(|_| can_remove_voter)?,
            ChangeKind::RemoveObserver | ChangeKind::Promote => pick(&non_voters)?,
            ChangeKind::Replace => pick(&voters)?,
            ChangeKind::Rebuild => pick(&voters).filter(|_| voters.len() > 2)?,
            ChangeKind::Weigh => latest.members.iter().find(|member| member.weight != 1).map(|member| member.id).or(pick(&voters))?,
            ChangeKind::Lead => pick(&voters).filter(|_| has_leader)?,
            ChangeKind::Move if self.schedule.changes_lease(planned_change) => {
                let lease_ms = self.schedule.other_lease_ms(latest.local_reads_ms, choice);
                return Some((Change::LocalReads { lease_ms }, None));
            }
            ChangeKind::Move => pick(&latest.replica_ids().iter().collect::<Vec<_>>())?,
            ChangeKind::Switch => return self.switch_change(group, &latest, choice).map(|change| (change, None)),
        };
        let member = latest.member(target_member)?;
        let change = match planned_change.kind {
            ChangeKind::Replace => Change::Replace { id: target_member, newcomer: self.pick_new_member(group, task_index)? },
            ChangeKind::Promote => {
                let machine = self.run.groups[group].membership.machine_of(target_member)?;
                Change::Promote { id: target_member, incarnation: self.nodes[machine].disk_boot.incarnation }
            }
            ChangeKind::Rebuild => Change::Rebuild { id: target_member },
            ChangeKind::Weigh if self.schedule.region_count().is_some() => {
                return Some((quorum_change(&latest, planned_change.pick.into()), None));
            }
            ChangeKind::Weigh if member.weight != 1 => Change::Weigh { id: target_member, weight: 1 },
            ChangeKind::Weigh => Change::Weigh { id: target_member, weight: 2 + u64::from(planned_change.pick % 2) },
            ChangeKind::Lead => Change::Lead { id: target_member },
            ChangeKind::Move => {
                Change::Move { id: target_member, peer: self.unique_address(group, task_index, &member.name), client: String::new() }
            }
            _ => Change::Remove { id: target_member },
        };
        Some((change, Some(target_member)))
    }

    fn add_change(&mut self, group: usize, task_index: usize, is_voter: bool) -> Option<(Change, Option<ReplicaId>)> {
        Some((Change::Add { newcomer: self.pick_new_member(group, task_index)?, votes: is_voter }, None))
    }

    /// A switch to another strategy. The group's initial strategy must be resolvable by name, so that the group can switch back.
    fn switch_change(&self, group: usize, latest: &Configuration, choice: usize) -> Option<Change> {
        let initial_name = (self.schedule.strategies)(self.run.groups[group].spec.strategy.traits.name)?.traits.name;
        let unregistered = concur_decision::find(initial_name).is_none().then_some(initial_name);
        let names = concur_decision::all_strategies().iter().map(|strategy| strategy.traits.name).chain(unregistered);
        let other_names: Vec<&str> = names.filter(|name| *name != latest.strategy).collect();
        let strategy = other_names.get(choice % other_names.len().max(1))?;
        Some(Change::Switch { strategy: (*strategy).into() })
    }

    /// Picks a spare machine that no other task has reserved, as a new member.
    fn pick_new_member(&mut self, group: usize, task_index: usize) -> Option<Newcomer> {
        let is_spare = |machine: usize| self.nodes[machine].groups[group].id.is_none();
        let tasks = self.run.groups[group].operator.tasks.iter().enumerate();
        let reserved_machines: Vec<usize> = tasks
            .filter(|(other, state)| *other != task_index && (!state.is_finished || state.keeps_reservation))
            .filter_map(|(_, state)| state.new_machine)
            .collect();
        if self.run.groups[group].membership.latest().members.len() >= MEMBERS_MAX {
            return None;
        }
        let previous_machine = self.run.groups[group].operator.tasks[task_index].new_machine.filter(|&machine| is_spare(machine));
        let free_machine = (0..self.nodes.len()).find(|machine| is_spare(*machine) && !reserved_machines.contains(machine));
        let machine = previous_machine.or(free_machine)?;
        self.run.groups[group].operator.tasks[task_index].new_machine = Some(machine);
        let name = machine_name(machine);
        Some(Newcomer {
            peer: self.unique_address(group, task_index, &name),
            name,
            region: self.schedule.region_of(machine),
            ..Newcomer::default()
        })
    }

    /// An address that no other change introduces.
    fn unique_address(&self, group: usize, task_index: usize, name: &str) -> String {
        format!("{name}:{task_index}.{}", self.run.groups[group].operator.tasks[task_index].attempt + 1)
    }

    /// The leader of the latest epoch.
    pub(crate) fn current_leader(&self, group: usize) -> Option<ReplicaId> {
        let running = self.nodes.iter().filter_map(|node| Some((node.groups[group].id?, node.driver(group)?)));
        let latest = self.run.groups[group].membership.latest().epoch;
        let in_epoch = running.filter(|(_, running)| running.replica.settings().config.epoch == latest);
        let leader_inspections =
            in_epoch.map(|(id, running)| (id, running.replica.inspect())).filter(|(_, inspection)| inspection.is_leader());
        leader_inspections.max_by_key(|(_, inspection)| inspection.ballot).map(|(id, _)| id)
    }

    /// Picks the machine that receives the request.
    fn pick_recipient(
        &mut self,
        group: usize,
        task_index: usize,
        planned_change: &PlannedChange,
        target_member: Option<ReplicaId>,
    ) -> usize {
        let members: Vec<ReplicaId> = self.run.groups[group].membership.latest().replica_ids().iter().collect();
        let member = |choice: u32| members[choice as usize % members.len()];
        let id = match planned_change.asked {
            ChangeRecipient::Anybody(choice) => return choice as usize % self.nodes.len(),
            ChangeRecipient::Itself => target_member.unwrap_or(member(planned_change.pick)),
            ChangeRecipient::Leader => self.current_leader(group).unwrap_or(member(planned_change.pick)),
            ChangeRecipient::Member(choice) => member(choice),
        };
        // After a few tries, the operator picks a random member.
        let id = if self.run.groups[group].operator.tasks[task_index].try_count < 3 { id } else { member(self.rng.below(64) as u32) };
        self.run.groups[group].membership.machine_of(id).unwrap_or(0)
    }

    fn request_change(&mut self, group: usize, task_index: usize, node: usize, change: Change) {
        let election_ns = self.schedule.tuning.election.as_nanos() as u64;
        let timeout = Duration::from_nanos(self.rng.between(election_ns, 4 * election_ns));
        let address = match &change {
            Change::Add { newcomer, .. } | Change::Replace { newcomer, .. } => Some(newcomer.peer.clone()),
            Change::Move { peer, .. } => Some(peer.clone()),
            _ => None,
        };
        let state = &mut self.run.groups[group].operator.tasks[task_index];
        state.attempt += 1;
        (state.is_awaiting_reply, state.try_count) = (true, state.try_count + 1);
        let attempt = state.attempt;
        self.run.groups[group].operator.pending_changes.insert((task_index, attempt), PendingChange { address, delivery_epoch: None });
        self.trace_note(node, || format!("is asked to {change}"));
        let request = Request::Change { change, timeout };
        let inflight = crate::world::client::InflightRequest {
            group,
            requester: Requester::Operator(task_index),
            attempt,
            request,
            is_write: true,
            query: None,
        };
        let delay = self.schedule.network.client;
        self.schedule_after(delay, Event::Request { node, inflight: Box::new(inflight) });
        self.schedule_after(
            delay * 2 + timeout + self.schedule.tuning.heartbeat * 2,
            Event::OperatorTimeout { group, task: task_index, attempt },
        );
    }

    /// Records that a request reached no replica.
    pub(crate) fn mark_undelivered(&mut self, group: usize, requester: Requester, attempt: u32) {
        if let Requester::Operator(task_index) = requester {
            self.run.groups[group].operator.pending_changes.remove(&(task_index, attempt));
        }
    }

    /// Records that a request reached a replica.
    pub(crate) fn mark_delivered(&mut self, group: usize, requester: Requester, attempt: u32) {
        let latest = self.run.groups[group].membership.latest().epoch;
        if let Requester::Operator(task_index) = requester
            && let Some(pending_change) = self.run.groups[group].operator.pending_changes.get_mut(&(task_index, attempt))
        {
            pending_change.delivery_epoch = Some(latest);
        }
    }

    /// Checks a replica's reply to a change request.
    pub(crate) fn check_change_reply(
        &mut self,
        group: usize,
        node_index: usize,
        requester: Requester,
        attempt: u32,
        result: &Result<Reply, Refused>,
    ) -> Result<(), Violation> {
        let Requester::Operator(task_index) = requester else { return Ok(()) };
        let new_configuration = match result {
            Err(Refused::Unknown) => return Ok(()),
            Err(Refused::NoSession | Refused::NeedsQuery | Refused::TooLarge) => {
                return Err(Violation::new("refused", format!("unexpected {result:?} for a change request to r{node_index}")));
            }
            Err(_) => None,
            Ok(reply) => match Outcome::from_bytes(&reply.body) {
                Ok(Outcome::Done(configuration)) => Some(configuration),
                Ok(Outcome::Refused(_)) => None,
                Err(error) => return Err(Violation::new("reply", format!("r{node_index} sent an undecodable reply to a change: {error}"))),
            },
        };
        let address = self.run.groups[group]
            .operator
            .pending_changes
            .remove(&(task_index, attempt))
            .and_then(|pending_change| pending_change.address);
        match (new_configuration, address) {
            (None, Some(address)) => self.run.groups[group].membership.record_rejected(&address),
            (None, None) => Ok(()),
            (Some(new_configuration), address) => {
                let known = self.run.groups[group]
                    .membership
                    .configuration_of(new_configuration.epoch)
                    .is_some_and(|known| **known == new_configuration);
                let has_address = address.is_none_or(|address| new_configuration.members.iter().any(|member| member.peer == address));
                let violation =
                    || Violation::new("acknowledged", format!("r{node_index} wrongly reports that a change led to {new_configuration:?}"));
                if known && has_address { Ok(()) } else { Err(violation()) }
            }
        }
    }

    /// Handles a reply that reaches the operator.
    pub(crate) fn handle_operator_reply(
        &mut self,
        group: usize,
        task_index: usize,
        attempt: u32,
        result: Result<Reply, Refused>,
    ) -> Result<(), Violation> {
        if self.run.groups[group].operator.tasks[task_index].attempt != attempt
            || !self.run.groups[group].operator.tasks[task_index].is_awaiting_reply
        {
            return Ok(());
        }
        self.run.groups[group].operator.tasks[task_index].is_awaiting_reply = false;
        if self.is_repair_task(group, task_index) {
            return Ok(());
        }
        match result.ok().and_then(|reply| Outcome::from_bytes(&reply.body).ok()) {
            Some(Outcome::Done(_)) => self.complete_change(group, task_index),
            Some(Outcome::Refused(error)) if is_permanent(&error) => self.run.groups[group].operator.tasks[task_index].is_finished = true,
            _ => self.retry_change(group, task_index),
        }
        Ok(())
    }

    fn complete_change(&mut self, group: usize, task_index: usize) {
        self.run.groups[group].operator.tasks[task_index].is_finished = true;
        match self.run.groups[group].spec.wishes[task_index].kind {
            ChangeKind::RemoveLeader => self.coverage.insert("leader removed"),
            ChangeKind::Lead => self.coverage.insert("another made to lead"),
            _ => true,
        };
    }

    /// Handles the timeout of an operator's request.
    pub(crate) fn handle_operator_timeout(&mut self, group: usize, task_index: usize, attempt: u32) -> Result<(), Violation> {
        if self.run.groups[group].operator.tasks[task_index].attempt == attempt
            && self.run.groups[group].operator.tasks[task_index].is_awaiting_reply
        {
            self.run.groups[group].operator.tasks[task_index].is_awaiting_reply = false;
            if !self.is_repair_task(group, task_index) {
                self.retry_change(group, task_index);
            }
        }
        Ok(())
    }

    /// Whether a task repairs a machine, as opposed to making a planned change.
    fn is_repair_task(&self, group: usize, task_index: usize) -> bool {
        task_index >= self.run.groups[group].spec.wishes.len()
    }

    fn retry_change(&mut self, group: usize, task_index: usize) {
        let is_in_doubt = self.run.groups[group].operator.pending_changes.keys().any(|&(owner, _)| owner == task_index);
        let state = &mut self.run.groups[group].operator.tasks[task_index];
        state.try_count += 1;
        if state.try_count > CHANGE_TRIES_MAX {
            // The machine that the change adds may still become a member, so it stays reserved.
            (state.is_finished, state.keeps_reservation) = (true, is_in_doubt);
            return;
        }
        let election_ns = self.schedule.tuning.election.as_nanos() as u64;
        let delay = Duration::from_nanos(self.rng.between(election_ns / 8, election_ns));
        self.schedule_after(delay, Event::ChangeDue { group, task: task_index });
    }
}

/// Whether retrying cannot help.
fn is_permanent(error: &ChangeError) -> bool {
    use ChangeError::{Behind, NoQuorum, NotIn, NotSeen, Superseded, UnderWay};
    !matches!(error, Behind { .. } | NoQuorum { .. } | NotIn | NotSeen { .. } | Superseded { .. } | UnderWay { .. })
}

/// A change to quorums that differ from the current ones: majorities, regions, or sizes that favour elections over writes.
fn quorum_change(latest: &Configuration, choice: u64) -> Change {
    let voter_count = latest.voters().len() as u64;
    let prepare = voter_count.div_ceil(2);
    match (latest.quorums_by_region || latest.counts.is_some(), choice % 2) {
        (true, _) => Change::Quorums { counts: None, by_region: false },
        (false, 0) => Change::Quorums { counts: None, by_region: true },
        (false, _) => Change::Quorums { counts: Some((prepare, voter_count + 1 - prepare, voter_count)), by_region: false },
    }
}
