//! A typed machine as a kind of group.

use bytes::Bytes;
use concur_node::handle::{Answer, GroupStatus, Handle, MemberState};
use concur_node::{Attachment, GroupContext, GroupOptions, GroupTasks, Kind, LocalReplica, Urgency};
use concur_typed::{Announcement, Machine, Rejection, Typed};
use std::marker::PhantomData;
use std::time::Duration;

/// The tags of an announcement's two requests.
const BARRIER_TAG: u64 = 0;
const ANNOUNCEMENT_TAG: u64 = 1;

pub(crate) struct TypedKind<M>(PhantomData<fn() -> M>);

impl<M> TypedKind<M> {
    pub(crate) fn new() -> Self {
        Self(PhantomData)
    }
}

impl<M: Machine> Kind for TypedKind<M> {
    type Machine = Typed<M>;

    fn create_machine(&self, _: &GroupOptions) -> Typed<M> {
        Typed::default()
    }

    fn attach(&self, context: &GroupContext, _: &Handle<Typed<M>>, _: &mut LocalReplica<Typed<M>>) -> Option<Attachment<Typed<M>>> {
        let announcer = VersionAnnouncer { timeout: context.config.election_timeout * 3, is_in_flight: false };
        Some(Attachment { tasks: Box::new(announcer), service: Box::new(()) })
    }
}

/// Announces this member's version whenever that would change the group's record. A read barrier comes first, because a lagging member's
/// list of members could activate a version that a newer member lacks.
struct VersionAnnouncer {
    timeout: Duration,
    is_in_flight: bool,
}

fn due_announcement<M: Machine>(local: &LocalReplica<Typed<M>>) -> Option<Announcement> {
    let (settings, versions) = (local.replica().settings(), local.replica().machine().versions());
    let is_member = matches!(local.replica().role(), MemberState::Voter | MemberState::Observer) && !local.is_stopping();
    let member = settings.configuration.member(settings.config.me).filter(|_| is_member)?.name.clone();
    let members = settings.configuration.members.iter().map(|member| member.name.clone()).collect();
    Some(Announcement { member, version: M::VERSION, members }).filter(|announcement| versions.after(announcement) != *versions)
}

impl<M: Machine> GroupTasks<Typed<M>> for VersionAnnouncer {
    fn tick(&mut self, local: &mut LocalReplica<Typed<M>>, _: u64) {
        if !self.is_in_flight && local.leader().is_some() && !local.rejects_growth() && due_announcement(local).is_some() {
            self.is_in_flight = true;
            local.probe_quorum_for_tasks(BARRIER_TAG, self.timeout);
        }
    }

    fn handle_responses(&mut self, responses: &mut Vec<(u64, Answer)>, local: &mut LocalReplica<Typed<M>>) {
        let announcement = due_announcement(local).filter(|_| matches!(responses[..], [(BARRIER_TAG, Ok(_))]));
        self.is_in_flight = announcement.is_some();
        if let Some(announcement) = announcement {
            local.submit_for_tasks(ANNOUNCEMENT_TAG, announcement.to_command(), Urgency::Paced, None, self.timeout);
        }
    }

    /// A client's announcement could stop every member.
    fn reject_oversized(&self, command: &Bytes, _: &Typed<M>) -> Option<Bytes> {
        Announcement::matches(command).then(|| Rejection::Malformed.into())
    }

    fn fill_status(&self, machine: &Typed<M>, status: &mut GroupStatus) {
        status.gauges.extend([("machine_version", u64::from(M::VERSION)), ("machine_active_version", machine.active_version().into())]);
    }

    /// A malformed query conflicts with everything.
    fn barrier_query(&self) -> Option<Bytes> {
        Some(Bytes::new())
    }

    fn needs_space(&self, _: &Bytes) -> bool {
        true
    }

    fn poll(&mut self, _: &mut std::task::Context<'_>, _: &mut LocalReplica<Typed<M>>) -> bool {
        false
    }

    fn needs_ticks(&self, _: &LocalReplica<Typed<M>>) -> bool {
        false
    }

    fn has_pending_work(&self) -> bool {
        false
    }

    fn after_step(&mut self, _: &mut LocalReplica<Typed<M>>) {}

    fn set_disk_full(&self, _: bool) {}

    fn close(&mut self) {}
}
