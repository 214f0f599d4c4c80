//! The quorum probe finds the groups of a stopped node that can commit without it, or together with other voters once it starts.
//!
//! It asks each known voter for its configurations, and then the voters that those name, because the node may have missed changes. It has
//! neither the cluster's certificates nor its token, so a voter that listens but demands one of them counts as running. So does a
//! voter that listens and does not respond, because it may only be paused.

use super::JoinedGroup;
use super::membership_query::{QueryError, RESPONSE_TIMEOUT, newest_groups, query_peer, run_queries};
use crate::data_dir::lineage::{LineageRecord, decode_lineage};
use crate::error::NodeError;
use crate::ids::is_directory_id;
use concur_base::{GroupId, Phase, ReplicaSet, Strategy};
use concur_directory::{HistoryRelation, Lineage};
use concur_peers::{Configuration, Member};
use concur_store::dir::DataDir;
use concur_tls::{Dialer, timeout_after_lookup};
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::timeout;

/// How often the probe follows newer configurations to further voters.
const ROUNDS_MAX: usize = 4;

/// Returns the groups in which other voters run, and are a quorum with or without this node, with the quorum's names. `groups` has the
/// node's own configurations.
///
/// # Errors
///
/// Fails if the node's lineage cannot be read, or no thread or runtime can be started.
pub fn find_running_quorums(
    dir: &DataDir,
    mut groups: BTreeMap<GroupId, Configuration>,
    find_strategy: fn(&str) -> Option<Strategy>,
) -> Result<BTreeMap<GroupId, Vec<String>>, NodeError> {
    let (node, lineage) = (dir.identity(), LineageRecord::load(dir)?.lineage);
    let (mut probed, mut running_replicas, mut unverified_nodes) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    for _ in 0..ROUNDS_MAX {
        let others = groups.values().flat_map(|group| &group.members).filter(|member| member.name != node.name);
        let members: Vec<Member> = others.filter(|member| probed.insert((member.name.clone(), member.peer.clone()))).cloned().collect();
        let responses = run_queries(|| join_all(members.iter().map(|member| query_member(node.cluster, &lineage, member))))?;
        for (Member { name, .. }, response) in members.into_iter().zip(responses) {
            let Response::Groups(reported_groups) = response else {
                unverified_nodes.insert(name);
                continue;
            };
            for JoinedGroup { id, configuration, .. } in reported_groups {
                let known = groups.get(&id);
                // A replica from before a restore or a recovery cannot vote in this history.
                if is_directory_id(id) || known.is_some_and(|known| known.history > configuration.history) {
                    continue;
                }
                running_replicas.insert((id, name.clone()));
                if known.map_or(configuration.member_by_name(&node.name).is_some(), |known| known.epoch < configuration.epoch) {
                    groups.insert(id, configuration);
                }
            }
        }
    }
    let running_quorum = |(&id, configuration): (&GroupId, &Configuration)| {
        let is_running = |name: &String| unverified_nodes.contains(name) || running_replicas.contains(&(id, name.clone()));
        let voters = configuration.members.iter().filter(|member| member.role.votes() && is_running(&member.name));
        let quorums = configuration.quorums(&find_strategy(&configuration.strategy)?);
        let (ids, mut names): (ReplicaSet, Vec<_>) =
            (voters.clone().map(|member| member.id).collect(), voters.map(|member| member.name.clone()).collect());
        if quorums.is_quorum(Phase::Accept, ids) {
            return Some((id, names));
        }
        let own_entry = configuration.member_by_name(&node.name).filter(|own| configuration.may_vote(own.id, node.incarnation))?;
        names.push(format!("and {} once it starts", node.name));
        let is_quorum = [Phase::Prepare, Phase::Accept].into_iter().all(|phase| quorums.is_quorum(phase, ids.with(own_entry.id)));
        (is_quorum && !ids.is_empty()).then_some((id, names))
    };
    Ok(groups.iter().filter_map(running_quorum).collect())
}

enum Response {
    /// The groups that the member runs; none if it is unreachable.
    Groups(Vec<JoinedGroup>),
    /// The member listens, but does not report its groups.
    Unverified,
}

async fn query_member(link_cluster_id: u64, lineage: &Lineage, Member { name, peer, .. }: &Member) -> Response {
    let dialer = Dialer::default();
    if !matches!(timeout_after_lookup(peer, RESPONSE_TIMEOUT, dialer.dial(concur_tls::host_port(peer))).await, Ok(Ok(_))) {
        return Response::Groups(Vec::new());
    }
    if concur_tls::is_tls(peer) {
        return Response::Unverified;
    }
    let is_unrelated = |peer: Lineage| matches!(lineage.relation_to(&peer), HistoryRelation::Foreign | HistoryRelation::BlankPeer);
    // The reply has the groups that list the given member, so this asks the member about itself.
    match timeout(RESPONSE_TIMEOUT, query_peer(&dialer, peer, name, "", vec![peer.clone()])).await {
        Ok(Ok(reply)) if decode_lineage(&reply.lineage).is_ok_and(|peer| peer.is_some_and(is_unrelated)) => Response::Groups(Vec::new()),
        Ok(Ok(reply)) if reply.cluster == link_cluster_id => newest_groups(&[reply]).map_or(Response::Unverified, Response::Groups),
        Ok(Ok(_) | Err(QueryError::Retryable(_))) => Response::Groups(Vec::new()),
        _ => Response::Unverified,
    }
}
