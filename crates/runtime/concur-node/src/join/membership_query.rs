//! Membership queries to the members of a cluster. A query is a single gRPC call, whichever protocol the streams use.

use super::{JoinRecord, JoinedGroup};
use crate::data_dir::lineage::{LineageStore, decode_lineage};
use crate::directory::is_created_by_directory;
use crate::error::{NodeError, io};
use crate::ids::{directory_history_of, group_id, is_directory_id};
use crate::peers::{GrpcChannel, MembershipReport};
use concur_base::{ErrorMessage, GroupId, Remedy, Wire};
use concur_directory::{HistoryRelation, Lineage};
use concur_peers::{Configuration, FEATURE_LEVEL};
use concur_proto::concur::peer::v1::peer_client::PeerClient;
use concur_proto::concur::peer::v1::{ClusterReply, ClusterRequest, Group};
use concur_tls::{Dialer, timeout_after_lookup};
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::panic::resume_unwind;
use std::time::{Duration, Instant};

/// How long a node keeps trying to join, and the timeout of each query.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(300);
/// `concur member add` changes one namespace at a time, and `default` last. A node that only some namespaces list waits for the rest, until
/// the list has been stable for this long (with and without `default` in it).
const STABLE_PERIOD_WITH_DEFAULT: Duration = Duration::from_secs(1);
const STABLE_PERIOD_WITHOUT_DEFAULT: Duration = Duration::from_secs(10);
/// How long a restarting member waits for responses.
const RESTART_RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The joining node, and the members that it queries.
pub(crate) struct MembershipQuery<'a> {
    pub(crate) name: &'a str,
    pub(crate) token: &'a str,
    /// This node's peer address.
    pub(crate) own_address: &'a str,
    /// The members' peer addresses.
    pub(crate) member_addresses: Vec<&'a str>,
    /// Connects to the members.
    pub(crate) dialer: &'a Dialer,
}

/// The groups that the other members run.
pub(crate) struct ReportedGroups {
    pub(crate) with_this_node: Vec<JoinedGroup>,
    pub(crate) without_this_node: Vec<GroupId>,
}

impl JoinRecord {
    /// Queries the members until one accepts this node, so the operator can still run `concur member add` in the meantime. Must be called
    /// outside a runtime.
    pub(crate) fn request_from_members(query: &MembershipQuery<'_>) -> Result<(Self, Option<Lineage>), NodeError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(io("cannot start a runtime"))?;
        runtime.block_on(query.run())
    }

    /// Builds the join record from the members' replies, if they allow this node to join.
    fn from_replies(query: &MembershipQuery<'_>, link_cluster_id: u64, replies: &[ClusterReply]) -> Result<Self, QueryError> {
        let decode_error = || QueryError::Permanent("cannot decode a member's response: upgrade that member or this node".into());
        let mut groups = newest_groups(replies).ok_or_else(decode_error)?;
        let addresses = own_addresses(query.own_address);
        // Match by address first, because a member that is being replaced may still have the name.
        let members = || groups.iter().flat_map(|group| &group.configuration.members);
        let is_own = |peer: &str| addresses.iter().any(|address| address.eq_ignore_ascii_case(peer));
        let own_entry = members().find(|member| is_own(&member.peer)).or_else(|| members().find(|member| member.name == query.name));
        let name = own_entry.ok_or_else(decode_error)?.name.clone();
        let role_in = |group: &JoinedGroup| group.configuration.member_by_name(&name).map(|member| member.role);
        let needs_old_disk = |group: &JoinedGroup| role_in(group).is_some_and(|role| role.votes());
        let has_directory = groups.iter().any(|group| is_directory_id(group.id));
        let can_start_later = |group: &JoinedGroup| {
            let is_primary = !group.configuration.directory_founders.is_empty();
            is_created_by_directory(group.id, &group.namespace) || (has_directory && !is_directory_id(group.id) && !is_primary)
        };
        if !concur_directory::may_join_with_empty_disk(groups.iter().filter_map(|group| Some((role_in(group)?, can_start_later(group))))) {
            return Err(QueryError::Retryable(Remedy::ReplaceMember.with(format!(
                "{name} is a voter in this cluster, but this data directory is empty, so its earlier votes would be lost. Restore its data \
                directory, or run `concur member replace {name}` to rebuild it from its peers"
            ))));
        }
        // The directory tells the node to host its own namespaces.
        groups.retain(|group| !is_created_by_directory(group.id, &group.namespace) && !needs_old_disk(group));
        if groups.is_empty() {
            return Err(QueryError::Retryable(format!("the cluster's directory does not list {name} yet").into()));
        }
        Ok(Self { link_cluster_id, requested_name: query.name.to_owned(), name, groups })
    }

    /// How long to wait for further namespaces to list this node.
    fn required_stable_period(&self, replies: &[ClusterReply]) -> Duration {
        let has_group = |id: &u64| self.groups.iter().any(|group| group.id.0 == *id);
        match (has_group(&group_id("default").0), replies.iter().flat_map(|reply| &reply.other_groups).all(has_group)) {
            _ if self.groups.iter().any(|group| is_directory_id(group.id)) => Duration::ZERO,
            (true, true) => Duration::ZERO,
            (true, false) => STABLE_PERIOD_WITH_DEFAULT,
            (false, _) => STABLE_PERIOD_WITHOUT_DEFAULT,
        }
    }
}

impl MembershipQuery<'_> {
    async fn run(&self) -> Result<(JoinRecord, Option<Lineage>), NodeError> {
        let deadline = Instant::now() + JOIN_TIMEOUT;
        let mut reason = ErrorMessage::from("no other members are configured: list them with --initial-cluster");
        let mut logged_reasons = BTreeSet::new();
        let (mut namespaces, mut stable_since) = (Vec::new(), Instant::now());
        loop {
            let (mut replies, mut errors) = self.query_all(RESPONSE_TIMEOUT).await;
            if let Some(cluster) = replies.first().map(|reply| reply.cluster) {
                match self.evaluate(cluster, &mut replies) {
                    Ok((join_record, lineage)) => {
                        let listed_namespaces: Vec<String> = join_record.groups.iter().map(|group| group.namespace.clone()).collect();
                        if listed_namespaces != namespaces {
                            tracing::info!(namespaces = listed_namespaces.join(", "), "the cluster lists this node");
                            (namespaces, stable_since) = (listed_namespaces, Instant::now());
                        }
                        if stable_since.elapsed() >= join_record.required_stable_period(&replies) {
                            return Ok((join_record, lineage));
                        }
                        tokio::time::sleep(RETRY_INTERVAL).await;
                        continue;
                    }
                    Err(error) => errors.push(error),
                }
            }
            for error in errors {
                reason = match error {
                    QueryError::Permanent(reason) => return Err(NodeError::Join { why: reason }),
                    QueryError::Retryable(reason) => reason,
                };
                if logged_reasons.insert(reason.text.clone()) {
                    tracing::warn!("not joined yet: {reason}");
                }
            }
            if Instant::now() >= deadline {
                return Err(NodeError::Join { why: reason });
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Queries the members once. Returns why they do not accept this node yet.
    pub(crate) async fn try_join(&self) -> Result<(JoinRecord, Option<Lineage>), String> {
        let (mut replies, mut errors) = self.query_all(RESPONSE_TIMEOUT).await;
        let result = match replies.first().map(|reply| reply.cluster) {
            Some(cluster) => self.evaluate(cluster, &mut replies),
            None => Err(errors.pop().ok_or("no other members are listed")?),
        };
        result.map_err(|(QueryError::Permanent(reason) | QueryError::Retryable(reason))| reason.text)
    }

    /// Keeps the replies of one cluster and history, and builds the join record from them.
    fn evaluate(&self, cluster: u64, replies: &mut Vec<ClusterReply>) -> Result<(JoinRecord, Option<Lineage>), QueryError> {
        replies.retain(|reply| reply.cluster == cluster);
        let lineage = select_history(replies)?;
        Ok((JoinRecord::from_replies(self, cluster, replies)?, lineage))
    }

    /// Queries all members concurrently, because a namespace may exist on only some of them.
    async fn query_all(&self, timeout: Duration) -> (Vec<ClusterReply>, Vec<QueryError>) {
        let other_addresses =
            self.member_addresses.iter().filter(|address| !address.eq_ignore_ascii_case(self.own_address) && !address.is_empty());
        let responses = other_addresses.map(|address| async move {
            let response = timeout_after_lookup(
                address,
                timeout,
                query_peer(self.dialer, address, self.name, self.token, own_addresses(self.own_address)),
            )
            .await;
            response.unwrap_or_else(|_| Err(QueryError::Retryable(format!("{address} did not respond").into())))
        });
        let (mut replies, mut errors) = (Vec::new(), Vec::new());
        for response in join_all(responses).await {
            match response {
                Ok(reply) => replies.push(reply),
                Err(error) => errors.push(error),
            }
        }
        (replies, errors)
    }

    /// Queries once for the groups of `cluster`. `is_own_cluster` excludes the groups of another cluster with the
    /// same names.
    pub(crate) fn query_groups(
        &self,
        cluster: u64,
        lineage: &LineageStore,
        is_own_cluster: impl Fn(&JoinedGroup) -> bool,
    ) -> Result<ReportedGroups, NodeError> {
        let (mut replies, _) = run_queries(|| self.query_all(RESTART_RESPONSE_TIMEOUT))?;
        replies.retain(|reply| {
            reply.cluster == cluster
                && newest_groups(std::slice::from_ref(reply)).is_some_and(|groups| groups.iter().all(&is_own_cluster))
                && lineage.accept_reply(&reply.lineage)
        });
        let without_this_node = replies.iter().flat_map(|reply| &reply.other_groups).map(|&id| GroupId(id)).collect();
        Ok(ReportedGroups { with_this_node: newest_groups(&replies).unwrap_or_default(), without_this_node })
    }
}

/// Keeps the replies of the history that a new disk should join, and returns its lineage unless no member has sent one.
fn select_history(replies: &mut Vec<ClusterReply>) -> Result<Option<Lineage>, QueryError> {
    let lineages: Result<Vec<_>, _> = replies.iter().map(|reply| decode_lineage(&reply.lineage)).collect();
    let lineages = lineages.map_err(|reason| QueryError::Permanent(reason.into()))?;
    let rank = |lineage: &&Lineage| (!lineage.is_blank, lineage.recoveries.len(), lineage.founders.len());
    let Some(mut newest) = lineages.iter().flatten().max_by_key(rank).cloned() else { return Ok(None) };
    for other in lineages.iter().flatten().filter(|other| !other.is_blank) {
        match newest.relation_to(other) {
            HistoryRelation::Same => newest.merge(other),
            HistoryRelation::Ancestor => {}
            _ => {
                let reason = "the listed members belong to different histories: list only those of the cluster to join";
                return Err(QueryError::Retryable(reason.into()));
            }
        }
    }
    // A blank node knows less than the members of an earlier release.
    let newest = Some(&newest).filter(|newest| !newest.is_blank);
    let mut selections = lineages.iter().map(|lineage| match (newest, lineage) {
        (Some(newest), Some(lineage)) => newest.relation_to(lineage) == HistoryRelation::Same,
        (newest, _) => newest.is_none_or(Lineage::trusts_legacy_peers),
    });
    replies.retain(|_| selections.next() == Some(true));
    Ok(newest.map(|newest| Lineage { legacy_incarnation: None, ..newest.clone() }))
}

/// Runs queries on a thread of their own, because the caller's may have a runtime already.
pub(super) fn run_queries<F: Future<Output: Send>>(queries: impl FnOnce() -> F + Send) -> Result<F::Output, NodeError> {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let output = runtime.block_on(queries());
        // A read of the TLS files may still be blocked.
        runtime.shutdown_background();
        Ok(output)
    };
    std::thread::scope(|scope| std::thread::Builder::new().spawn_scoped(scope, run)?.join().unwrap_or_else(|panic| resume_unwind(panic)))
        .map_err(io("cannot query the other members"))
}

/// Returns every group in the replies with its latest configuration, or `None` if one cannot be decoded.
pub(super) fn newest_groups(replies: &[ClusterReply]) -> Option<Vec<JoinedGroup>> {
    let mut groups: Vec<JoinedGroup> = Vec::new();
    for group in replies.iter().flat_map(|reply| &reply.groups) {
        let (id, configuration) = (GroupId(group.id), Configuration::from_bytes(&group.configuration).ok()?);
        match groups.iter_mut().find(|known_group| known_group.id == id) {
            Some(known_group) if known_group.configuration.epoch < configuration.epoch => known_group.configuration = configuration,
            Some(_) => {}
            None => groups.push(JoinedGroup { id, namespace: group.namespace.clone(), is_per_key: group.per_key, configuration }),
        }
    }
    let newest_directory = groups.iter().filter_map(|group| directory_history_of(group.id)).max();
    groups.retain(|group| !is_directory_id(group.id) || directory_history_of(group.id) == newest_directory);
    Some(groups)
}

/// Queries another node of this cluster for its configurations.
pub(crate) async fn query_configurations(
    dialer: &Dialer,
    address: &str,
    name: &str,
    token: &str,
    own_address: &str,
    lineage: &LineageStore,
    link_cluster_id: u64,
) -> Result<MembershipReport, String> {
    match timeout_after_lookup(address, RESPONSE_TIMEOUT, query_peer(dialer, address, name, token, own_addresses(own_address))).await {
        // Another cluster may now use the same address and the same names.
        Ok(Ok(reply)) if reply.cluster != link_cluster_id || !lineage.accept_reply(&reply.lineage) => {
            Err("it has not shown that it belongs to this node's history".into())
        }
        Ok(Ok(reply)) => {
            let decode_configuration = |group: &Group| Some((GroupId(group.id), Configuration::from_bytes(&group.configuration).ok()?));
            Ok(MembershipReport {
                link_cluster_id: reply.cluster,
                configurations: reply.groups.iter().filter_map(decode_configuration).collect(),
            })
        }
        Ok(Err(QueryError::Permanent(reason) | QueryError::Retryable(reason))) => Err(reason.text),
        Err(_) => Err("no response".into()),
    }
}

/// Asks a member about itself. Returns its cluster's id on peer links, its groups and its lineage.
pub(crate) async fn query_own_groups(
    dialer: &Dialer,
    name: &str,
    address: &str,
    token: &str,
) -> Option<(u64, Vec<JoinedGroup>, Option<Lineage>)> {
    let reply = timeout_after_lookup(address, RESPONSE_TIMEOUT, query_peer(dialer, address, name, token, own_addresses(address)))
        .await
        .ok()?
        .ok()?;
    Some((reply.cluster, newest_groups(std::slice::from_ref(&reply))?, decode_lineage(&reply.lineage).ok()?))
}

pub(super) async fn query_peer(
    dialer: &Dialer,
    address: &str,
    name: &str,
    token: &str,
    peer_addresses: Vec<String>,
) -> Result<ClusterReply, QueryError> {
    let channel =
        GrpcChannel::connect(dialer, address).await.map_err(|error| QueryError::Retryable(format!("{address}: {error}").into()))?;
    let request = ClusterRequest { name: name.into(), token: token.into(), peers: peer_addresses, level: FEATURE_LEVEL };
    match PeerClient::new(channel).cluster(request).await {
        Ok(reply) => Ok(reply.into_inner()),
        Err(status) if status.code() == tonic::Code::FailedPrecondition => Err(QueryError::Permanent(status.message().into())),
        Err(status) => Err(QueryError::Retryable(status.message().into())),
    }
}

/// The forms in which the member list may have this node's peer address: `localhost` is equivalent to 127.0.0.1.
fn own_addresses(own_address: &str) -> Vec<String> {
    let (localhost, loopback) = ("localhost:", "127.0.0.1:");
    let alternative =
        if own_address.contains(localhost) { own_address.replace(localhost, loopback) } else { own_address.replace(loopback, localhost) };
    let mut addresses = vec![own_address.to_owned(), alternative];
    addresses.dedup();
    addresses
}

pub(super) enum QueryError {
    Permanent(ErrorMessage),
    Retryable(ErrorMessage),
}

#[cfg(test)]
mod tests {
    #[test]
    fn localhost_and_loopback_addresses_are_equivalent() {
        assert_eq!(super::own_addresses("127.0.0.1:1"), ["127.0.0.1:1", "localhost:1"]);
        assert_eq!(super::own_addresses("https://localhost:1"), ["https://localhost:1", "https://127.0.0.1:1"]);
        assert_eq!(super::own_addresses("10.0.0.1:1"), ["10.0.0.1:1"]);
    }
}
