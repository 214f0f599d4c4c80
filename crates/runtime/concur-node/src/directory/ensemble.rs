//! The admission of an ensemble's listed servers that wait with an empty disk.
//!
//! An ensemble has no secret token, so nobody can ask to be admitted: a voter dials the addresses in its own list. It notes a group's epoch,
//! then finds the node empty, and proposes the change only in that epoch. A late proposal thus cannot demote the rebuilt member.

use super::{DirectoryHandle, directory_id};
use crate::config::NodeMember;
use crate::groups::control::{LocalGroup, NodeSnapshot};
use crate::ids::member_id;
use crate::queries::enrolment::query_presence;
use concur_base::Wire;
use concur_directory::Presence;
use concur_peers::{Change, ChangeError, Newcomer, Outcome, Role};
use std::time::Duration;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const PROMOTION_POLL_INTERVAL: Duration = Duration::from_millis(50);

impl DirectoryHandle {
    /// Waits until this node has every vote that the configured namespaces and the directory have promised it. Until then, the loss of
    /// another disk could cost one of them its quorum.
    pub async fn wait_for_promotions(&self) {
        let is_learner = |group: &LocalGroup| {
            group.configuration.member_by_name(self.node_name()).is_some_and(|own| matches!(own.role, Role::Promised { .. }))
        };
        while self.0.control.snapshot().await.is_ok_and(|snapshot| self.ensemble_groups(&snapshot).into_iter().any(is_learner)) {
            sleep(PROMOTION_POLL_INTERVAL).await;
        }
    }

    /// The primary namespace comes last, because a joining node waits for it. The directory rebuilds all other namespaces.
    fn ensemble_groups<'s>(&self, snapshot: &'s NodeSnapshot) -> Vec<&'s LocalGroup> {
        let ids = std::iter::once(directory_id()).chain(self.0.node.config.groups.iter().rev().map(|group| group.id));
        ids.filter_map(|id| snapshot.groups.get(&id)).collect()
    }

    pub(crate) fn is_connected(&self, name: &str, snapshot: &NodeSnapshot) -> bool {
        name == self.node_name() || snapshot.connected_nodes.contains(&member_id(self.0.node.local_identity.link_cluster_id, name))
    }

    pub(crate) async fn admit_when_empty(&self, listed: &NodeMember) {
        let mut logged_error = None;
        loop {
            let error = self.admit(listed).await.err();
            if let Some(reason) = error.as_ref().filter(|_| error != logged_error) {
                tracing::warn!(server = listed.name, "cannot admit the empty server yet: {reason}");
            }
            logged_error = error;
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn admit(&self, listed: &NodeMember) -> Result<(), String> {
        let Ok(snapshot) = self.0.control.snapshot().await else { return Ok(()) };
        if self.is_connected(&listed.name, &snapshot) || !self.is_waiting(&listed.name, &listed.peer).await {
            return Ok(());
        }
        for group in self.ensemble_groups(&snapshot) {
            let Some(change) = self.plan_admission(group, listed).await? else { continue };
            let reply =
                group.entry.any_handle().change_in_epoch(group.configuration.epoch, change.clone(), self.0.node.config.request_timeout);
            match Outcome::from_bytes(&reply.await.map_err(|error| error.to_string())?.body).map_err(|error| error.to_string())? {
                Outcome::Done(_) => {
                    tracing::warn!(server = listed.name, namespace = group.entry.name, "admitting an empty server: {change}")
                }
                // Another voter has been faster.
                Outcome::Refused(ChangeError::Superseded { .. } | ChangeError::NotIn) => break,
                Outcome::Refused(error) => return Err(error.to_string()),
            }
        }
        Ok(())
    }

    async fn plan_admission(&self, group: &LocalGroup, listed: &NodeMember) -> Result<Option<Change>, String> {
        let (configuration, NodeMember { name, region, peer, client }) = (&group.configuration, listed.clone());
        let Some(own) = configuration.member_by_name(self.node_name()).filter(|own| own.role.votes()) else { return Ok(None) };
        let own_address = &self.0.node.local_identity.peer_address;
        match configuration.member_by_name(&name) {
            Some(member) if !member.role.votes() => Ok(None),
            // The members' files may spell one address differently.
            Some(member) if member.peer.eq_ignore_ascii_case(&peer) || self.is_waiting(&name, &member.peer).await => {
                Ok(Some(Change::Rebuild { id: member.id }))
            }
            Some(member) => Err(format!("the ensemble has it at {}, not {peer}; remove it, and add it again", member.peer)),
            None if group.entry.id == directory_id() || group.entry.is_planned() => Ok(None),
            None if configuration.removed_members.iter().any(|(removed, _)| *removed == name) => {
                Err("it was removed; add it with `reconfig` or `concur member add`".into())
            }
            // A standalone server needed no address that others can dial.
            None if configuration.members.len() == 1 && !own.peer.eq_ignore_ascii_case(own_address) => {
                Ok(Some(Change::Move { id: own.id, peer: own_address.clone(), client: own.client.clone() }))
            }
            None => Ok(Some(Change::Add { newcomer: Newcomer { name, peer, client, region }, votes: true })),
        }
    }

    async fn is_waiting(&self, name: &str, address: &str) -> bool {
        query_presence(&self.0.node.config.dialer, address).await == Ok(Presence::empty(name))
    }
}
