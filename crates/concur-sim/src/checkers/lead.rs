//! Once everything is healed and calm, the preferred voter leads: a group that has caught up gets it back within three election timeouts
//! after the longest calm.
//!
//! A leader that an operator chose may lead instead. Groups with an absent voter are not checked.

use crate::checkers::ledger::Violation;
use crate::world::World;
use crate::world::roster::{Roster, name_of};
use concur_core::ReplicaId;
use concur_peers::ASKED_LEVEL;

/// How many times longer the calm is at most, after many short tenures.
const CALMS_MAX: u32 = 32;
/// How long the hand-over may take after that.
const ELECTIONS_MAX: u32 = 3;
/// Within this many heartbeats a new leader has heard that all members have caught up.
const HEARTBEATS_MAX: u32 = 16;

impl World<'_> {
    /// Whether each group has the right leader, once all have caught up. A wrong leader that stays too long is a violation.
    pub(crate) fn are_well_led(&mut self) -> Result<bool, Violation> {
        let Some((group, preferred)) = (0..self.groups.len()).find_map(|group| Some((group, self.should_lead(group)?))) else {
            return Ok(true);
        };
        let (since, tuning) = (*self.calm_since.get_or_insert(self.now), &self.schedule.tuning);
        let farthest = self.schedule.network.one_way.iter().flatten().max().copied().unwrap_or_default();
        let most = tuning.lead_calm * CALMS_MAX + tuning.election * ELECTIONS_MAX + tuning.heartbeat * HEARTBEATS_MAX + farthest * 10;
        if self.now.since(since) <= most {
            return Ok(false);
        }
        let leader = self.leader(group);
        let waits = leader.and_then(|id| self.groups[group].roster.machine(id)).and_then(|machine| self.nodes[machine].running(group));
        let waits = waits.and_then(|running| running.replica.status().lead_waits);
        let message = format!("after {most:?} without a fault {leader:?} leads and not {preferred}, the preferred voter: {waits:?}");
        Err(self.named(group, Violation::new("preference", message)))
    }

    /// The preferred voter of a group, if it has to lead and does not.
    fn should_lead(&self, group: usize) -> Option<ReplicaId> {
        let roster = &self.groups[group].roster;
        let newest = roster.newest();
        let named = self.schedule.tuning.lead.iter().filter_map(|&machine| newest.named(&name_of(machine)));
        let preferred = named.filter(|member| member.role.votes()).map(|member| member.id).next()?;
        let leader = self.leader(group);
        let is_up = |id: ReplicaId| roster.machine(id).is_some_and(|machine| self.nodes[machine].running(group).is_some());
        let asked = roster.strategy(&newest.strategy).traits.has_leader
            && newest.level >= ASKED_LEVEL
            && newest.voters().iter().all(is_up)
            && !leader.is_some_and(|leader| is_chosen(roster, leader));
        (asked && leader != Some(preferred)).then_some(preferred)
    }
}

/// Whether an operator chose this leader, and no epoch began with another since.
fn is_chosen(roster: &Roster, leader: ReplicaId) -> bool {
    let mut led = roster.latest_first().take_while(|configuration| configuration.first == Some(leader));
    led.any(|configuration| configuration.chosen)
}
