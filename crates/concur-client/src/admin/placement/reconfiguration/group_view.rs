//! `GroupView` is one member's report of a namespace.

use crate::admin::connection::{Connection, RequestKind, client};
use crate::admin::error::{Error, Result};
use crate::admin::placement::member_list::not_hosted;
use crate::connection::address::is_same_address;
use concur::membership::{ChangeError, Configuration, Member, Newcomer, Role};
use concur_base::{MemberState, Wire};
use concur_proto::concur::v1::concur_client::ConcurClient;
use concur_proto::concur::v1::{GroupStatus, StatusRequest};
use std::time::Duration;

pub(super) struct GroupView {
    pub(super) group: GroupStatus,
    pub(super) configuration: Configuration,
}

/// A new member that will vote once it has caught up.
pub(super) struct PendingVoter {
    pub(super) name: String,
    /// The member that it replaces, which must be removed before the wait ends.
    pub(super) replaced_member: Option<String>,
    pub(super) timeout: Option<Duration>,
    /// A sentence that says how to withdraw the change.
    pub(super) withdrawal: String,
}

impl GroupView {
    pub(super) async fn fetch(connection: &Connection, namespace: &str) -> Result<Self> {
        let reply = connection.call(RequestKind::Read, client!(ConcurClient, connection).status(StatusRequest {})).await?;
        Self::new(reply.groups.into_iter().find(|group| group.namespace == namespace).ok_or_else(|| not_hosted(&reply.name, namespace))?)
    }

    pub(super) fn new(group: GroupStatus) -> Result<Self> {
        let configuration = Configuration::from_bytes(&group.configuration);
        let configuration = configuration.map_err(|_| Error::failed("the member does not report its membership: upgrade it"))?;
        // The configuration that clients get has no feature level, and therefore lacks this flag.
        Ok(Self { configuration: Configuration { quorums_by_region: group.quorums_by_region, ..configuration }, group })
    }

    /// Whether the member votes, so that it knows the current configuration and can propose a change.
    pub(super) fn is_voter(&self) -> bool {
        MemberState::from_name(&self.group.role) == Some(MemberState::Voter) || self.is_changing_epoch()
    }

    /// Whether the member is a voter that serves clients, and so can authorise a change.
    pub(super) fn is_serving_voter(&self) -> bool {
        self.is_voter() && self.group.alarms.iter().all(|alarm| alarm != concur_directory::alarms::DIVERGED_ALARM)
    }

    pub(super) fn is_changing_epoch(&self) -> bool {
        MemberState::from_name(&self.group.role) == Some(MemberState::ChangingEpoch)
    }

    pub(super) fn find_member(&self, name: &str) -> Result<&Member> {
        let by_id = || {
            let status = self.group.members.iter().find(|member| format!("{:x}", member.node) == name)?;
            self.configuration.member_by_name(&status.name)
        };
        let by_address = || self.configuration.members.iter().find(|member| is_same_address(&member.peer, name));
        self.configuration
            .member_by_name(name)
            .or_else(by_id)
            .or_else(by_address)
            .ok_or_else(|| Error::from(ChangeError::NoMember { who: name.into() }))
    }

    /// If regions define the quorums, spells a new member's region as the other members do. A cloud region has several names.
    pub(super) fn with_known_region(&self, mut newcomer: Newcomer) -> Newcomer {
        let is_same = |region: &&String| concur_regions::canonical_name(region) == concur_regions::canonical_name(&newcomer.region);
        let known_region = self.configuration.members.iter().map(|member| &member.region).find(is_same);
        if let Some(region) = known_region.filter(|_| self.group.quorums_by_region) {
            newcomer.region.clone_from(region);
        }
        newcomer
    }

    /// Returns how long this member paused before `epoch`, if it has reached that epoch.
    pub(super) fn pause_before_epoch(&self, epoch: u64) -> Option<Duration> {
        let has_reached = self.group.epoch >= epoch && !self.is_changing_epoch();
        has_reached.then(|| Duration::from_micros(self.group.passage_us))
    }

    /// Whether another change has removed the member or made it a learner.
    pub(super) fn is_promotion_cancelled(&self, name: &str) -> bool {
        self.configuration.member_by_name(name).is_none_or(|member| member.role == Role::Observer)
    }

    pub(super) fn is_promoted(&self, pending_voter: &PendingVoter) -> bool {
        let is_voting = self.configuration.member_by_name(&pending_voter.name).is_some_and(|member| member.role == Role::Voter);
        is_voting
            && pending_voter.replaced_member.as_ref().is_none_or(|replaced_name| self.configuration.member_by_name(replaced_name).is_none())
    }
}
