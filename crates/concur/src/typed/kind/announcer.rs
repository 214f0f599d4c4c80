//! `VersionAnnouncer` announces this member's version whenever that would change the group's record.
//!
//! A read barrier comes first, because a lagging member's list of members could activate a version that a newer member lacks.
//!
//! A new group holds its commands until it has a first version. It must also serve if only a quorum has started, so a command does not wait
//! for unresponsive members. They must have the agreed version when they start.

use concur_node::handle::{Answer, MemberState};
use concur_node::{LocalReplica, Urgency};
use concur_typed::{Announcement, Machine, Typed};
use std::time::Duration;

/// The tags of an announcement's two requests.
const BARRIER_TAG: u64 = 0;
const ANNOUNCEMENT_TAG: u64 = 1;

pub(super) struct VersionAnnouncer {
    election_timeout: Duration,
    is_in_flight: bool,
    /// Whether a command has waited for the first version.
    pub(super) has_held_command: bool,
}

impl VersionAnnouncer {
    pub(super) fn new(election_timeout: Duration) -> Self {
        Self { election_timeout, is_in_flight: false, has_held_command: false }
    }

    pub(super) fn tick<M: Machine>(&mut self, local: &mut LocalReplica<Typed<M>>) {
        if !self.is_in_flight && local.leader().is_some() && !local.rejects_growth() && self.due_announcement(local).is_some() {
            self.is_in_flight = true;
            local.probe_quorum_for_tasks(BARRIER_TAG, self.election_timeout * 3);
        }
    }

    pub(super) fn handle_responses<M: Machine>(&mut self, responses: &[(u64, Answer)], local: &mut LocalReplica<Typed<M>>) {
        let announcement = self.due_announcement(local).filter(|_| matches!(responses, [(BARRIER_TAG, Ok(_))]));
        self.is_in_flight = announcement.is_some();
        if let Some(announcement) = announcement {
            local.submit_for_tasks(ANNOUNCEMENT_TAG, announcement.to_command(), Urgency::Paced, None, self.election_timeout * 3);
        }
    }

    fn due_announcement<M: Machine>(&self, local: &LocalReplica<Typed<M>>) -> Option<Announcement> {
        let (settings, versions) = (local.replica().settings(), local.replica().machine().versions());
        let is_member = matches!(local.replica().role(), MemberState::Voter | MemberState::Observer) && !local.is_stopping();
        let member = settings.configuration.member(settings.config.me).filter(|_| is_member)?.name.clone();

        let mut members = Vec::from_iter(&settings.configuration.members);
        if self.has_held_command && versions.announced_by(&member).is_some() && lacks_first_version(local) {
            let unresponsive = local.replica().unresponsive_members();
            members.retain(|member| versions.announced_by(&member.name).is_some() || !unresponsive.contains(member.id));
        }
        let members = members.iter().map(|member| member.name.clone()).collect();
        Some(local.replica().machine().announcement(member, members)).filter(|announcement| versions.after(announcement) != *versions)
    }
}

/// Whether the group is new, and the missing announcements may still raise its version.
pub(super) fn lacks_first_version<M: Machine>(local: &LocalReplica<Typed<M>>) -> bool {
    let (machine, members) = (local.replica().machine(), &local.replica().settings().configuration.members);
    let is_new = M::VERSION > 1 && machine.active_version() == 1 && machine.is_empty();
    is_new && members.iter().all(|member| machine.versions().announced_by(&member.name) != Some(1))
}
