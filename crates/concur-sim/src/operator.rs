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
use crate::plan::{ChangeKind, ChangeRecipient, PlannedChange, VOTERS_MAX};
use crate::world::World;
use crate::world::events::Event;
use crate::world::local_group::Requester;
use crate::world::operator::PendingChange;
use crate::world::roster::machine_name;
use concur_core::{ReplicaId, Wire};
use concur_peers::{Change, ChangeError, Configuration, Newcomer, Outcome};
use concur_replica::{Refused, Reply, Request};
use std::time::Duration;

/// The most attempts for one planned change.
const TRIES_MAX: u32 = 16;
/// The most members of a group.
const MEMBERS_MAX: usize = 9;

impl World<'_> {
    /// Whether the operator has no request in flight.
    pub(crate) fn is_operator_idle(&self, group: usize) -> bool {
        self.groups[group].operator.tasks.iter().all(|task| !task.busy)
    }

    /// Whether a change with an unknown outcome may be in progress.
    pub(crate) fn has_pending_change(&self, group: usize) -> bool {
        let latest = self.groups[group].roster.latest().epoch;
        let mut running = self.nodes.iter().filter_map(|node| node.running(group));
        self.groups[group]
            .operator
            .pending_changes
            .values()
            .any(|pending_change| pending_change.delivered_in.is_none_or(|epoch| epoch >= latest))
            || running.any(|running| running.replica.status().change.is_some())
    }

    /// Requests a planned change that is due, or postpones it.
    pub(crate) fn try_planned_change(&mut self, group: usize, task: usize) -> Result<(), Violation> {
        let planned = self.groups[group].spec.wishes[task];
        if self.healed || self.groups[group].operator.tasks[task].busy || self.groups[group].operator.tasks[task].finished {
            self.groups[group].operator.tasks[task].finished |= self.healed;
            return Ok(());
        }
        if planned.waits && task > 0 && !self.groups[group].operator.tasks[task - 1].finished {
            self.schedule_after(self.schedule.tuning.election / 4, Event::ChangeDue { group, task });
            return Ok(());
        }
        if self.is_newcomer_member(group, task) {
            self.groups[group].operator.tasks[task].finished = true;
            return Ok(());
        }
        match self.change_for(group, task, &planned) {
            Some((change, subject)) if self.is_change_safe(group, &change) => {
                let node = self.pick_recipient(group, task, &planned, subject);
                self.request_change(group, task, node, change);
            }
            _ => self.retry_change(group, task),
        }
        Ok(())
    }

    /// Whether the machine that a planned change adds is already a member.
    fn is_newcomer_member(&self, group: usize, task: usize) -> bool {
        let newcomer = self.groups[group].operator.tasks[task].newcomer;
        newcomer.is_some_and(|machine| self.groups[group].roster.latest().member_by_name(&machine_name(machine)).is_some())
    }

    /// Whether the change would leave enough undamaged members.
    fn is_change_safe(&self, group: usize, change: &Change) -> bool {
        let next = self.groups[group].roster.latest().next(change, |name| Some(self.groups[group].roster.strategy(name)));
        next.is_ok_and(|next| self.has_healthy_quorum(group, &next, |_| true))
            || !self.nodes.iter().any(|node| node.is_compromised_in(group))
    }

    /// Resolves a planned change against the current configuration.
    fn change_for(&mut self, group: usize, task: usize, planned: &PlannedChange) -> Option<(Change, Option<ReplicaId>)> {
        let latest = self.groups[group].roster.latest().clone();
        let voters: Vec<ReplicaId> = latest.voters().iter().collect();
        let others: Vec<ReplicaId> = latest.member_ids().minus(latest.voters()).iter().collect();
        let choice = planned.pick as usize;
        let pick = |ids: &[ReplicaId]| ids.get(choice % ids.len().max(1)).copied();
        let leader = self.leader(group).filter(|&id| latest.voters().contains(id)).or(pick(&voters));
        let may_leave = voters.len() > 2 || (voters.len() == 2 && planned.pick.is_multiple_of(4));
        let leaders = self.groups[group].roster.strategy(&latest.strategy).traits.has_leader;
        let subject = match planned.kind {
            ChangeKind::AddVoter if voters.len() + others.len() >= VOTERS_MAX => return None,
            ChangeKind::AddVoter | ChangeKind::AddObserver => return self.add_change(group, task, planned.kind == ChangeKind::AddVoter),
            ChangeKind::Remove => pick(&voters).filter(|_| may_leave)?,
            ChangeKind::RemoveLeader => leader.filter(|_| may_leave)?,
            ChangeKind::RemoveObserver | ChangeKind::Promote => pick(&others)?,
            ChangeKind::Replace => pick(&voters)?,
            ChangeKind::Rebuild => pick(&voters).filter(|_| voters.len() > 2)?,
            ChangeKind::Weigh => latest.members.iter().find(|member| member.weight != 1).map(|member| member.id).or(pick(&voters))?,
            ChangeKind::Lead => pick(&voters).filter(|_| leaders)?,
            ChangeKind::Move => pick(&latest.member_ids().iter().collect::<Vec<_>>())?,
            ChangeKind::Switch => return self.switch_change(group, &latest, choice).map(|change| (change, None)),
        };
        let member = latest.member(subject)?;
        let change = match planned.kind {
            ChangeKind::Replace => Change::Replace { id: subject, newcomer: self.pick_newcomer(group, task)? },
            ChangeKind::Promote => {
                let machine = self.groups[group].roster.machine(subject)?;
                Change::Promote { id: subject, incarnation: self.nodes[machine].disk_run.incarnation }
            }
            ChangeKind::Rebuild => Change::Rebuild { id: subject },
            ChangeKind::Weigh if member.weight != 1 => Change::Weigh { id: subject, weight: 1 },
            ChangeKind::Weigh => Change::Weigh { id: subject, weight: 2 + u64::from(planned.pick % 2) },
            ChangeKind::Lead => Change::Lead { id: subject },
            ChangeKind::Move => Change::Move { id: subject, peer: self.unique_address(group, task, &member.name), client: String::new() },
            _ => Change::Remove { id: subject },
        };
        Some((change, Some(subject)))
    }

    fn add_change(&mut self, group: usize, task: usize, votes: bool) -> Option<(Change, Option<ReplicaId>)> {
        Some((Change::Add { newcomer: self.pick_newcomer(group, task)?, votes }, None))
    }

    /// A switch to another strategy. The group's initial strategy must be resolvable by name, so that the group can switch back.
    fn switch_change(&self, group: usize, latest: &Configuration, choice: usize) -> Option<Change> {
        let own = (self.schedule.strategies)(self.groups[group].spec.strategy.traits.name)?.traits.name;
        let unregistered = concur_decision::find(own).is_none().then_some(own);
        let names = concur_decision::registry().iter().map(|strategy| strategy.traits.name).chain(unregistered);
        let others: Vec<&str> = names.filter(|name| *name != latest.strategy).collect();
        let strategy = others.get(choice % others.len().max(1))?;
        Some(Change::Switch { strategy: (*strategy).into() })
    }

    /// Picks a spare machine that no other task has reserved, as a new member.
    fn pick_newcomer(&mut self, group: usize, task: usize) -> Option<Newcomer> {
        let is_spare = |machine: usize| self.nodes[machine].groups[group].id.is_none();
        let tasks = self.groups[group].operator.tasks.iter().enumerate();
        let reserved: Vec<usize> = tasks
            .filter(|(other, state)| *other != task && (!state.finished || state.keeps_reservation))
            .filter_map(|(_, state)| state.newcomer)
            .collect();
        if self.groups[group].roster.latest().members.len() >= MEMBERS_MAX {
            return None;
        }
        let previous = self.groups[group].operator.tasks[task].newcomer.filter(|&machine| is_spare(machine));
        let free = (0..self.nodes.len()).find(|machine| is_spare(*machine) && !reserved.contains(machine));
        let machine = previous.or(free)?;
        self.groups[group].operator.tasks[task].newcomer = Some(machine);
        let name = machine_name(machine);
        Some(Newcomer { peer: self.unique_address(group, task, &name), name, ..Newcomer::default() })
    }

    /// An address that no other change introduces.
    fn unique_address(&self, group: usize, task: usize, name: &str) -> String {
        format!("{name}:{task}.{}", self.groups[group].operator.tasks[task].attempt + 1)
    }

    /// The leader of the latest epoch.
    pub(crate) fn leader(&self, group: usize) -> Option<ReplicaId> {
        let running = self.nodes.iter().filter_map(|node| Some((node.groups[group].id?, node.running(group)?)));
        let latest = self.groups[group].roster.latest().epoch;
        let in_epoch = running.filter(|(_, running)| running.replica.settings().config.epoch == latest);
        let leaders = in_epoch.map(|(id, running)| (id, running.replica.inspect())).filter(|(_, inspection)| inspection.role == "leader");
        leaders.max_by_key(|(_, inspection)| inspection.ballot).map(|(id, _)| id)
    }

    /// Picks the machine that receives the request.
    fn pick_recipient(&mut self, group: usize, task: usize, planned: &PlannedChange, subject: Option<ReplicaId>) -> usize {
        let members: Vec<ReplicaId> = self.groups[group].roster.latest().member_ids().iter().collect();
        let member = |choice: u32| members[choice as usize % members.len()];
        let id = match planned.asked {
            ChangeRecipient::Anybody(choice) => return choice as usize % self.nodes.len(),
            ChangeRecipient::Itself => subject.unwrap_or(member(planned.pick)),
            ChangeRecipient::Leader => self.leader(group).unwrap_or(member(planned.pick)),
            ChangeRecipient::Member(choice) => member(choice),
        };
        // After a few tries, the operator picks a random member.
        let id = if self.groups[group].operator.tasks[task].tries < 3 { id } else { member(self.rng.below(64) as u32) };
        self.groups[group].roster.machine(id).unwrap_or(0)
    }

    fn request_change(&mut self, group: usize, task: usize, node: usize, change: Change) {
        let election = self.schedule.tuning.election.as_nanos() as u64;
        let timeout = Duration::from_nanos(self.rng.between(election, 4 * election));
        let address = match &change {
            Change::Add { newcomer, .. } | Change::Replace { newcomer, .. } => Some(newcomer.peer.clone()),
            Change::Move { peer, .. } => Some(peer.clone()),
            _ => None,
        };
        let state = &mut self.groups[group].operator.tasks[task];
        state.attempt += 1;
        (state.busy, state.tries) = (true, state.tries + 1);
        let attempt = state.attempt;
        self.groups[group].operator.pending_changes.insert((task, attempt), PendingChange { address, delivered_in: None });
        self.trace_note(node, || format!("is asked to {change}"));
        let request = Request::Change { change, timeout };
        let sent = crate::world::client::InflightRequest {
            group,
            requester: Requester::Operator(task),
            attempt,
            request,
            writes: true,
            query: None,
        };
        let delay = self.schedule.network.client;
        self.schedule_after(delay, Event::Request { node, sent: Box::new(sent) });
        self.schedule_after(delay * 2 + timeout + self.schedule.tuning.heartbeat * 2, Event::OperatorTimeout { group, task, attempt });
    }

    /// Records that a request reached no replica.
    pub(crate) fn mark_undelivered(&mut self, group: usize, by: Requester, attempt: u32) {
        if let Requester::Operator(task) = by {
            self.groups[group].operator.pending_changes.remove(&(task, attempt));
        }
    }

    /// Records that a request reached a replica.
    pub(crate) fn mark_delivered(&mut self, group: usize, by: Requester, attempt: u32) {
        let latest = self.groups[group].roster.latest().epoch;
        if let Requester::Operator(task) = by
            && let Some(pending_change) = self.groups[group].operator.pending_changes.get_mut(&(task, attempt))
        {
            pending_change.delivered_in = Some(latest);
        }
    }

    /// Checks a replica's reply to a change request.
    pub(crate) fn check_change_reply(
        &mut self,
        group: usize,
        index: usize,
        by: Requester,
        attempt: u32,
        result: &Result<Reply, Refused>,
    ) -> Result<(), Violation> {
        let Requester::Operator(task) = by else { return Ok(()) };
        let done = match result {
            Err(Refused::Unknown) => return Ok(()),
            Err(Refused::NoSession | Refused::NeedsQuery | Refused::TooLarge) => {
                return Err(Violation::new("refused", format!("unexpected {result:?} for a change request to r{index}")));
            }
            Err(_) => None,
            Ok(reply) => match Outcome::from_bytes(&reply.body) {
                Ok(Outcome::Done(configuration)) => Some(configuration),
                Ok(Outcome::Refused(_)) => None,
                Err(error) => return Err(Violation::new("reply", format!("r{index} sent an undecodable reply to a change: {error}"))),
            },
        };
        let address =
            self.groups[group].operator.pending_changes.remove(&(task, attempt)).and_then(|pending_change| pending_change.address);
        match (done, address) {
            (None, Some(address)) => self.groups[group].roster.record_rejected(&address),
            (None, None) => Ok(()),
            (Some(done), address) => {
                let known = self.groups[group].roster.configuration_of(done.epoch).is_some_and(|known| **known == done);
                let has_address = address.is_none_or(|address| done.members.iter().any(|member| member.peer == address));
                let violation = || Violation::new("acknowledged", format!("r{index} wrongly reports that a change led to {done:?}"));
                if known && has_address { Ok(()) } else { Err(violation()) }
            }
        }
    }

    /// Handles a reply that reaches the operator.
    pub(crate) fn handle_operator_reply(
        &mut self,
        group: usize,
        task: usize,
        attempt: u32,
        result: Result<Reply, Refused>,
    ) -> Result<(), Violation> {
        if self.groups[group].operator.tasks[task].attempt != attempt || !self.groups[group].operator.tasks[task].busy {
            return Ok(());
        }
        self.groups[group].operator.tasks[task].busy = false;
        if self.is_repair_task(group, task) {
            return Ok(());
        }
        match result.ok().and_then(|reply| Outcome::from_bytes(&reply.body).ok()) {
            Some(Outcome::Done(_)) => self.complete_change(group, task),
            Some(Outcome::Refused(error)) if is_permanent(&error) => self.groups[group].operator.tasks[task].finished = true,
            _ => self.retry_change(group, task),
        }
        Ok(())
    }

    fn complete_change(&mut self, group: usize, task: usize) {
        self.groups[group].operator.tasks[task].finished = true;
        match self.groups[group].spec.wishes[task].kind {
            ChangeKind::RemoveLeader => self.covered.insert("leader removed"),
            ChangeKind::Lead => self.covered.insert("another made to lead"),
            _ => true,
        };
    }

    /// Handles the timeout of an operator's request.
    pub(crate) fn handle_operator_timeout(&mut self, group: usize, task: usize, attempt: u32) -> Result<(), Violation> {
        if self.groups[group].operator.tasks[task].attempt == attempt && self.groups[group].operator.tasks[task].busy {
            self.groups[group].operator.tasks[task].busy = false;
            if !self.is_repair_task(group, task) {
                self.retry_change(group, task);
            }
        }
        Ok(())
    }

    /// Whether a task repairs a machine, as opposed to making a planned change.
    fn is_repair_task(&self, group: usize, task: usize) -> bool {
        task >= self.groups[group].spec.wishes.len()
    }

    fn retry_change(&mut self, group: usize, task: usize) {
        let in_doubt = self.groups[group].operator.pending_changes.keys().any(|&(owner, _)| owner == task);
        let state = &mut self.groups[group].operator.tasks[task];
        state.tries += 1;
        if state.tries > TRIES_MAX {
            // The machine that the change adds may still become a member, so it stays reserved.
            (state.finished, state.keeps_reservation) = (true, in_doubt);
            return;
        }
        let election = self.schedule.tuning.election.as_nanos() as u64;
        let later = Duration::from_nanos(self.rng.between(election / 8, election));
        self.schedule_after(later, Event::ChangeDue { group, task });
    }
}

/// Whether retrying cannot help.
fn is_permanent(error: &ChangeError) -> bool {
    use ChangeError::{Behind, NoQuorum, NotIn, NotSeen, Superseded, UnderWay};
    !matches!(error, Behind { .. } | NoQuorum { .. } | NotIn | NotSeen { .. } | Superseded { .. } | UnderWay { .. })
}
