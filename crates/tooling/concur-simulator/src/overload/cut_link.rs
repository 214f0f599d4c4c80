//! Keeps a follower cut off from whichever machine leads.

use crate::overload::schedule::Degradation;
use crate::world::World;

impl World<'_> {
    /// The machine that leads in the latest epoch.
    pub(super) fn leading_machine(&self) -> Option<usize> {
        self.run.groups[0].membership.machine_of(self.current_leader(0)?)
    }

    /// Cuts, moves or restores the link between the follower and the leader.
    pub(super) fn update_cut(&mut self) {
        let overload = self.overload();
        let (follower, previous_leader) = (overload.follower, overload.cut_leader);
        let is_cut = overload.is_disturbed && overload.schedule.degradation == Some(Degradation::CutFromLeader);
        let leader = self.leading_machine().or(previous_leader).unwrap_or(overload.leader);
        let cut_leader = Some(leader).filter(|&leader| is_cut && leader != follower);
        if cut_leader == previous_leader {
            return;
        }
        self.trace_note(follower, || cut_leader.map_or("is reconnected".to_owned(), |leader| format!("is cut off from r{leader}")));
        previous_leader.into_iter().for_each(|leader| self.links.set_link_cut(follower, leader, false));
        cut_leader.into_iter().for_each(|leader| self.links.set_link_cut(follower, leader, true));
        self.overload_mut().cut_leader = cut_leader;
        self.update_leader_reachability();
    }
}
