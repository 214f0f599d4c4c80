//! Checks that the preferred voter leads once all faults are healed. In a group that has caught up, it must regain leadership within three
//! election timeouts after the longest hold-down period.
//!
//! A leader that an operator chose may lead instead. Groups with an absent voter are not checked.

use crate::checkers::ledger::Violation;
use crate::world::World;
use crate::world::roster::{Roster, machine_name};
use concur_core::ReplicaId;
use concur_peers::OPERATOR_CHANGE_LEVEL;

/// The largest factor by which many short tenures extend the hold-down period.
const HOLD_DOWN_FACTOR_MAX: u32 = 32;
/// The election timeouts allowed for the leadership transfer after the hold-down period.
const ELECTIONS_MAX: u32 = 3;
/// The heartbeats within which a new leader learns that all members have caught up.
const HEARTBEATS_MAX: u32 = 16;

impl World<'_> {
    /// Returns whether every group has the right leader, once all have caught up. A wrong leader that stays too long is a violation.
    pub(crate) fn check_preferred_leaders(&mut self) -> Result<bool, Violation> {
        let Some((group, preferred)) = (0..self.groups.len()).find_map(|group| Some((group, self.overdue_preferred_leader(group)?))) else {
            return Ok(true);
        };
        let (since, tuning) = (*self.converged_since.get_or_insert(self.now), &self.schedule.tuning);
        let delay_max = self.schedule.network.one_way.iter().flatten().max().copied().unwrap_or_default();
        let limit =
            tuning.lead_calm * HOLD_DOWN_FACTOR_MAX + tuning.election * ELECTIONS_MAX + tuning.heartbeat * HEARTBEATS_MAX + delay_max * 10;
        if self.now.since(since) <= limit {
            return Ok(false);
        }
        let leader = self.leader(group);
        let wait_reason =
            leader.and_then(|id| self.groups[group].roster.machine(id)).and_then(|machine| self.nodes[machine].running(group));
        let wait_reason = wait_reason.and_then(|running| running.replica.status().pending_leader_transfer);
        let message =
            format!("after {limit:?} without a fault, {leader:?} leads instead of the preferred voter {preferred}: {wait_reason:?}");
        Err(self.tag_group(group, Violation::new("preference", message)))
    }

    /// The preferred voter of a group, if it should lead but does not.
    fn overdue_preferred_leader(&self, group: usize) -> Option<ReplicaId> {
        let roster = &self.groups[group].roster;
        let latest = roster.latest();
        let listed = self.schedule.tuning.lead.iter().filter_map(|&machine| latest.member_by_name(&machine_name(machine)));
        let preferred = listed.filter(|member| member.role.votes()).map(|member| member.id).next()?;
        let leader = self.leader(group);
        let is_up = |id: ReplicaId| roster.machine(id).is_some_and(|machine| self.nodes[machine].running(group).is_some());
        let is_required = roster.strategy(&latest.strategy).traits.has_leader
            && latest.level >= OPERATOR_CHANGE_LEVEL
            && latest.voters().iter().all(is_up)
            && !leader.is_some_and(|leader| is_chosen_by_operator(roster, leader));
        (is_required && leader != Some(preferred)).then_some(preferred)
    }
}

/// Whether an operator chose this leader, and no later epoch began with a different one.
fn is_chosen_by_operator(roster: &Roster, leader: ReplicaId) -> bool {
    let mut tenure = roster.latest_first().take_while(|configuration| configuration.first == Some(leader));
    tenure.any(|configuration| configuration.chosen)
}
