//! Checks that the preferred voter leads once all faults are healed. In a group that has caught up, it must regain leadership within three
//! election timeouts after the longest hold-down period.
//!
//! A leader that an operator chose may lead instead. Groups with an absent voter are not checked.

use crate::checkers::ledger::Violation;
use crate::world::World;
use crate::world::membership_history::{MembershipHistory, machine_name};
use concur_base::ReplicaId;
use concur_peers::OPERATOR_CHANGE_LEVEL;

/// The largest factor by which many short tenures extend the hold-down period.
const HOLD_DOWN_FACTOR_MAX: u32 = 32;
/// The election timeouts allowed for the leadership transfer after the hold-down period.
const TRANSFER_ELECTIONS_MAX: u32 = 3;
/// The heartbeats within which a new leader learns that all members have caught up.
const CATCH_UP_HEARTBEATS_MAX: u32 = 16;

impl World<'_> {
    /// Returns whether every group has its preferred leader, once all replicas have caught up. It is a violation if another leader stays
    /// too long.
    pub(crate) fn check_preferred_leaders(&mut self) -> Result<bool, Violation> {
        let Some((group, preferred_leader)) =
            (0..self.run.groups.len()).find_map(|group| Some((group, self.overdue_preferred_leader(group)?)))
        else {
            return Ok(true);
        };
        let (converged_at, tuning) = (*self.run.converged_since.get_or_insert(self.now), &self.schedule.tuning);
        let delay_max = self.schedule.network.one_way.iter().flatten().max().copied().unwrap_or_default();
        let limit = tuning.lead_calm * HOLD_DOWN_FACTOR_MAX
            + tuning.election * TRANSFER_ELECTIONS_MAX
            + tuning.heartbeat * CATCH_UP_HEARTBEATS_MAX
            + delay_max * 10;
        if self.now.since(converged_at) <= limit {
            return Ok(false);
        }
        let leader = self.current_leader(group);
        let wait_reason =
            leader.and_then(|id| self.run.groups[group].membership.machine_of(id)).and_then(|machine| self.nodes[machine].driver(group));
        let wait_reason = wait_reason.and_then(|driver| driver.replica.status().pending_leader_transfer);
        let message =
            format!("after {limit:?} without a fault, {leader:?} leads instead of the preferred voter {preferred_leader}: {wait_reason:?}");
        Err(self.add_group_prefix(group, Violation::new("preference", message)))
    }

    /// The preferred voter of a group, if it should lead but does not.
    fn overdue_preferred_leader(&self, group: usize) -> Option<ReplicaId> {
        let membership = &self.run.groups[group].membership;
        let latest = membership.latest();
        let preferred_members = self.schedule.tuning.lead.iter().filter_map(|&machine| latest.member_by_name(&machine_name(machine)));
        let preferred_leader = preferred_members.filter(|member| member.role.votes()).map(|member| member.id).next()?;
        let leader = self.current_leader(group);
        let is_up = |id: ReplicaId| membership.machine_of(id).is_some_and(|machine| self.nodes[machine].driver(group).is_some());
        let is_required = membership.strategy(&latest.strategy).traits.has_leader
            && latest.level >= OPERATOR_CHANGE_LEVEL
            && latest.voters().iter().all(is_up)
            && !leader.is_some_and(|leader| is_chosen_by_operator(membership, leader));
        (is_required && leader != Some(preferred_leader)).then_some(preferred_leader)
    }
}

/// Whether an operator chose this leader, and no later epoch began with a different one.
fn is_chosen_by_operator(membership: &MembershipHistory, leader: ReplicaId) -> bool {
    let mut tenure = membership.latest_first().take_while(|configuration| configuration.first == Some(leader));
    tenure.any(|configuration| configuration.chosen)
}
