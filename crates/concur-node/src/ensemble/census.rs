//! A [`Census`] lists the configured members that answer with data.

use crate::config::{NodeConfig, NodeMember};
use crate::enrolment::{Presence, query_presence};
use crate::ids::member_id;
use crate::join::{JoinedGroup, query_own_groups};
use concur_core::{Phase, ReplicaSet};
use concur_directory::Lineage;
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::timeout;

/// A machine that is down delays every restart by this long. The running node repeats the search.
const SPLIT_QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// The members with data, by name.
#[derive(Debug)]
pub(super) struct Census(BTreeMap<String, DataHolder>);

#[derive(Debug)]
enum DataHolder {
    /// It is in its waiting room.
    Starting,
    /// Earlier releases have no lineage.
    Running { cluster: u64, groups: Vec<JoinedGroup>, lineage: Option<Lineage> },
}

impl Census {
    pub(super) async fn take(config: &NodeConfig, observers: &[NodeMember]) -> Self {
        let own_name = &config.members[usize::from(config.me.0)].name;
        let others = config.members.iter().chain(observers).filter(|member| member.name != *own_name && !member.peer.is_empty());
        let replies = join_all(others.map(|member| query_member(config, member))).await;
        Self(replies.into_iter().flatten().collect())
    }

    /// A member whose start must be awaited, because no running one has answered.
    pub(super) fn starting_member(&self) -> Option<&String> {
        self.0.keys().next().filter(|_| self.0.values().all(|holder| matches!(holder, DataHolder::Starting)))
    }

    /// Whether every running member still accepts this disk as a founder's. An empty disk has the incarnation 0.
    pub(super) fn allows_founder(&self, config: &NodeConfig, incarnation: u64) -> bool {
        let name = &config.members[usize::from(config.me.0)].name;
        let allows = |holder: &DataHolder| {
            let DataHolder::Running { cluster, groups, lineage } = holder else { return true };
            let founding_disk = lineage.as_ref().and_then(|lineage| lineage.founders.get(&member_id(*cluster, name)));
            let mut entries = groups.iter().filter_map(|group| group.configuration.member_by_name(name));
            *cluster == config.link_cluster_id()
                && founding_disk.is_none_or(|disk| disk.incarnation == incarnation)
                && entries.all(|entry| entry.member_id == 0 && [0, incarnation].contains(&entry.incarnation))
        };
        self.0.values().all(allows) && !self.has_removed(name)
    }

    /// Whether this node and the members without data could bootstrap one of its groups.
    pub(super) fn has_quorum_without_data(&self, config: &NodeConfig) -> bool {
        let ids = ReplicaSet::first(config.members.len());
        let empty: ReplicaSet = ids.iter().filter(|id| !self.0.contains_key(&config.members[usize::from(id.0)].name)).collect();
        let mut own_groups = config.groups.iter().map(|group| &group.quorums).filter(|quorums| quorums.voters.contains(config.me));
        own_groups.any(|quorums| quorums.is_quorum(Phase::Accept, empty.intersection(quorums.voters)))
    }

    /// Whether a group has removed this member, and none lists it.
    pub(super) fn has_removed(&self, name: &str) -> bool {
        let groups = self.0.values().flat_map(|holder| if let DataHolder::Running { groups, .. } = holder { &groups[..] } else { &[] });
        let mut configurations = groups.map(|group| &group.configuration);
        configurations.clone().all(|configuration| configuration.member_by_name(name).is_none())
            && configurations.any(|configuration| configuration.removed_members.iter().any(|(removed, _)| removed == name))
    }
}

async fn query_member(config: &NodeConfig, member: &NodeMember) -> Option<(String, DataHolder)> {
    let groups = query_own_groups(&config.dialer, &member.name, &member.peer, &config.cluster_token);
    let holder = match tokio::join!(groups, query_presence(&config.dialer, &member.peer)) {
        (Some((_, _, Some(Lineage { is_blank: true, .. }))), _) => return None,
        (Some((cluster, groups, lineage)), _) => DataHolder::Running { cluster, groups, lineage },
        (None, Ok(Presence::Member { name, is_blank: false, .. })) if name == member.name => DataHolder::Starting,
        (None, _) => return None,
    };
    Some((member.name.clone(), holder))
}

/// Names the members that have bootstrapped another cluster from this node's list, if they are most of it.
pub(super) async fn find_split(config: &NodeConfig, own_cluster: u64) -> Option<String> {
    let cluster = Some(config.link_cluster_id()).filter(|cluster| *cluster != own_cluster)?;
    let polls = config.members.iter().map(|member| timeout(SPLIT_QUERY_TIMEOUT, query_presence(&config.dialer, &member.peer)));
    let replies = config.members.iter().zip(join_all(polls).await);
    let founders =
        replies.filter(|(member, reply)| *reply == Ok(Ok(Presence::Member { name: member.name.clone(), cluster, is_blank: false })));
    let names = Vec::from_iter(founders.map(|(member, _)| member.name.as_str()));
    (2 * names.len() > config.members.len()).then(|| names.join(", "))
}
