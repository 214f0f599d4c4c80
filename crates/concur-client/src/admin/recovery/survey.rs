//! Asks every endpoint, and every node that any of them knows, what it runs. One node's view is not the cluster's.

use super::sightings::{Evidence, Sighting};
use crate::admin::access::tenant::list_at;
use crate::admin::connection::connector::Connector;
use crate::admin::connection::{RequestKind, client};
use crate::admin::error::{Error, ErrorKind, Result};
use crate::admin::handle::Admin;
use crate::connection::address::is_same_address;
use crate::connection::cluster_check::ClusterCheck;
use crate::connection::scope::locate;
use crate::error::{endpoint_name, status_failure};
use crate::retry::failures::failure_of;
use concur_base::{GroupId, Wire};
use concur_directory::alarms::DIVERGED_ALARM;
use concur_directory::finding::Cause;
use concur_directory::health::ReportedFinding;
use concur_directory::recovery::{NodeReport, OPENING_DATA_KEY, RecoverySurvey, ReplicaReport};
use concur_directory::{ClusterIdentity, ClusterView, DIRECTORY_NAME, NODES_MAX, PRIMARY_ALIAS};
use concur_peers::Configuration;
use concur_proto::concur::admin::v1::admin_client::AdminClient;
use concur_proto::concur::admin::v1::{self as pb, NodeHealth};
use concur_proto::concur::v1::StatusReply;
use concur_tls::ConnectCause;
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tonic::transport::Channel;

/// In an outage, a node waits for its peers and for elections before it reports.
const REPORT_TIMEOUT_MIN: Duration = Duration::from_secs(10);
const ADDRESSES_MAX: usize = 4 * NODES_MAX;
const SURVEYS_MAX: usize = 8;

/// A survey, and where it came from.
pub(in crate::admin) struct Observation {
    pub(in crate::admin) survey: RecoverySurvey,
    /// The address of the node whose listing it has.
    pub(in crate::admin) endpoint: String,
    /// What was found at the addresses of each node that has not reported.
    pub(in crate::admin) sightings: BTreeMap<String, String>,
    /// Those of them that are running. The survey counts them as responding, with all their votes.
    running_nodes: Vec<String>,
}

impl Observation {
    /// The reason to refuse any recovery, if nodes are running that have not reported.
    pub(in crate::admin) fn describe_running_nodes(&self) -> Option<String> {
        let lines = Vec::from_iter(self.running_nodes.iter().map(|node| format!("  {node} at {}\n", self.sightings[node])));
        (!lines.is_empty()).then(|| {
            format!(
                "these nodes are running, and may be serving clients:\n{}Repair their certificates or their network, or stop them. Only if \
                 another program has their addresses, run `concur recover --ignore-running {}`",
                lines.concat(),
                self.running_nodes.join(",")
            )
        })
    }
}

/// One node's replies.
struct Reply {
    own_status: StatusReply,
    nodes: Vec<pb::NodeStatus>,
    view: ClusterView,
}

/// The replies so far.
#[derive(Default)]
struct Collector {
    reports: BTreeMap<String, NodeReport>,
    configurations: BTreeMap<(String, u64), Configuration>,
    /// The address, the name and the listing of each node that has replied.
    listings: Vec<(String, String, ClusterView)>,
    /// The errors at the addresses that accept connections.
    failures: BTreeMap<String, Error>,
    /// The errors at the other addresses.
    connect_errors: BTreeMap<String, Error>,
    /// For each node that a peer does not reach, the reason.
    peer_findings: BTreeMap<String, pb::Finding>,
}

impl Admin {
    /// Asks all nodes, and checks that the running voters of these namespaces cannot form quorums. Call it before a recovery: the
    /// directory knows only which voters one node reaches.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Failed`] if they can, and otherwise as for [`plan_recovery`](Self::plan_recovery).
    pub async fn check_quorums_lost(&self, namespaces: &[&str]) -> Result {
        let observation = self.survey_cluster().await?;
        let survey = &observation.survey;
        let mut unordered = namespaces.iter().filter(|name| survey.view.succession(name).is_none());
        let result = unordered.try_for_each(|name| survey.check_quorum_lost(name));
        result.map_err(|reason| Error::failed(observation.describe_running_nodes().unwrap_or(reason)))
    }

    pub(in crate::admin) async fn survey_cluster(&self) -> Result<Observation> {
        let confirmed = survey_until_confirmed(|| self.ask_nodes(), |observation| observation.survey.unconfirmed_losses());
        let (same_cluster, observation) = tokio::join!(check_one_cluster(&self.connector), confirmed);
        same_cluster.and(observation)
    }

    async fn ask_nodes(&self) -> Result<Observation> {
        let connector = &self.connector.with_own_connections();
        let visit = |address: String| async move {
            let reply = match connector.open_channel(&address).await {
                Ok(channel) => Ok(ask_node(connector, &address, channel).await),
                Err(error) => Err(error),
            };
            (address, reply)
        };

        let mut addresses = BTreeSet::from_iter(connector.endpoints());
        addresses.extend(connector.hidden_nodes().await);
        let mut visits = FuturesUnordered::from_iter(addresses.iter().cloned().map(visit));
        let mut collector = Collector::default();
        while let Some((address, reply)) = visits.next().await {
            match reply {
                Ok(Ok(reply)) => {
                    for node in reply.view.nodes.iter().filter(|node| !node.client.is_empty()) {
                        if addresses.len() < ADDRESSES_MAX && addresses.insert(node.client.clone()) {
                            visits.push(visit(node.client.clone()));
                        }
                    }
                    collector.add(address, reply);
                }
                Ok(Err(error)) => drop(collector.failures.insert(address, error)),
                Err(error) => drop(collector.connect_errors.insert(address, error)),
            }
        }

        // This explains why no connection was made.
        if collector.listings.is_empty() && collector.failures.is_empty() {
            connector.connect().await?;
        }
        collector.finish(connector).await
    }
}

/// Repeats a survey until the previous one has found all its [unconfirmed losses](RecoverySurvey::unconfirmed_losses) too.
async fn survey_until_confirmed<T, F: Future<Output = Result<T>>>(
    mut survey: impl FnMut() -> F,
    losses_of: fn(&T) -> BTreeSet<(String, u64)>,
) -> Result<T> {
    let mut previous_losses = BTreeSet::new();
    for _ in 0..SURVEYS_MAX {
        let observation = survey().await?;
        let losses = losses_of(&observation);
        if losses.is_subset(&previous_losses) {
            return Ok(observation);
        }
        previous_losses = losses;
    }
    Err(Error::failed("the members keep changing, so the nodes' reports disagree; repeat the command when the moves have ended"))
}

/// Emptied nodes may have founded another cluster. If that responded first, the survivors would look silent.
async fn check_one_cluster(connector: &Connector) -> Result {
    let identities = join_all(connector.endpoints().into_iter().map(|endpoint| identify(connector, endpoint))).await;
    let mut identities = identities.into_iter().flatten();
    let Some((first, cluster)) = identities.next() else { return Ok(()) };
    let Some((other, _)) = identities.find(|(_, identity)| !identity.is_same_cluster(&cluster)) else { return Ok(()) };
    Err(Error::invalid(format!("{first} and {other} belong to different clusters; pass only the nodes of one in --endpoints")))
}

async fn identify(connector: &Connector, endpoint: String) -> Option<(String, ClusterIdentity)> {
    let mut single = connector.with_endpoints(vec![endpoint.clone()]);
    single.check = ClusterCheck::new(&single.options);
    let (_, identity) = single.pinned().await.ok()?;
    Some((endpoint, identity?))
}

async fn ask_node(connector: &Connector, address: &str, anonymous_channel: Channel) -> Result<Reply> {
    let probe = tokio::time::timeout(connector.timeout(), locate(&anonymous_channel, PRIMARY_ALIAS)).await;
    if let Ok(Err(status)) = probe {
        let failure = failure_of(&status);
        if status.metadata().contains_key(OPENING_DATA_KEY) {
            return Err(Error::failed(status_failure(&status)).with_context(endpoint_name(address)));
        } else if failure.cause == ConnectCause::Starting {
            return Err(Error::of_connection(failure));
        }
    }

    let mut connection = connector.connect_to(address).await?;
    let own_status = match connection.native_status().await {
        Ok(status) => status,
        Err(status) => return Err(connection.diagnose_operation(RequestKind::Read, &status).await),
    };

    connection.timeout = connection.timeout.max(REPORT_TIMEOUT_MIN);
    let mut admin = client!(AdminClient, connection);
    let (status, view) = tokio::join!(connection.call(RequestKind::Read, admin.status(pb::StatusRequest {})), list_at(&connection));

    // The node has shown that it runs, so no error may count as silence.
    let failure = |error: Error| error.reclassified(ErrorKind::Failed);
    let (status, mut view) = (status.map_err(failure)?, view.map_err(failure)?);

    // Without a directory, only the status names the primary namespace.
    let primary = status.namespaces.iter().find(|namespace| namespace.is_primary && !view.has_directory);
    for namespace in &mut view.namespaces {
        namespace.is_primary |= primary.is_some_and(|primary| primary.name == namespace.name);
    }
    Ok(Reply { own_status, nodes: status.nodes, view })
}

impl Collector {
    fn add(&mut self, address: String, Reply { own_status, nodes, view }: Reply) {
        self.add_reports(nodes);
        for group in own_status.groups {
            if let Ok(configuration) = Configuration::from_bytes(&group.configuration) {
                self.configurations.insert((group.namespace, group.epoch), configuration);
            }
        }
        self.listings.push((address, own_status.name, view));
    }

    fn add_reports(&mut self, nodes: Vec<pb::NodeStatus>) {
        for node in nodes.iter().filter(|node| node.health() == NodeHealth::Unreachable) {
            // Any other reason says more.
            let is_open = self.peer_findings.get(&node.name).is_none_or(|known| known.known_cause() == Some(Cause::NodeUnreachable));
            if is_open && let Some(reason) = node.findings.iter().find(|finding| finding.known_cause().is_some_and(Cause::is_absence)) {
                self.peer_findings.insert(node.name.clone(), reason.clone());
            }
        }
        for node in nodes.into_iter().filter(|node| node.health() != NodeHealth::Unreachable) {
            let report = self.reports.entry(node.name.clone()).or_default();
            if node.health() != NodeHealth::Unknown {
                let erased = node.findings.iter().filter(|finding| finding.cause == Cause::ReplicaMissing.as_str());
                report.erased_votes = erased.map(|finding| finding.namespace.clone()).collect();
                report.is_complete = node.errors.len() == report.erased_votes.len();
                report.has_lost_disk |= node.findings.iter().any(|finding| finding.cause == Cause::DiskLost.as_str());
                report.replicas = replica_reports(node.replicas);
                report.removed_replicas = replica_reports(node.removed_replicas);
            }
        }
    }

    async fn finish(self, connector: &Connector) -> Result<Observation> {
        let Self { mut reports, configurations, listings, failures: errors, connect_errors, peer_findings } = self;

        // The voters of an earlier directory may still have their quorum.
        let directories = reports.values().filter_map(|report| report.replicas.get(DIRECTORY_NAME));
        let newest_id = directories.max_by_key(|replica| replica.epoch).map(|replica| replica.id);
        let newest = listings.into_iter().max_by_key(|(address, node, view)| {
            let replica = reports.get(node).and_then(|report| report.replicas.get(DIRECTORY_NAME));
            let position = replica.filter(|it| Some(it.id) == newest_id).map(|it| (!view.is_stale, it.epoch, it.applied));
            // An endpoint may be a load balancer.
            let is_own_address = view.node(node).is_some_and(|node| is_same_address(&node.client, address));
            (position, view.nodes.iter().filter(|node| node.is_reachable).count(), view.namespaces.len(), is_own_address)
        });
        let Some((endpoint, _, view)) = newest else {
            let tls_errors = connect_errors.into_values().filter(Error::has_found_tls_fault);
            let clearest = tls_errors.chain(errors.into_values()).min_by_key(|error| error.is(ErrorKind::Unreachable));
            return Err(clearest.unwrap_or_else(|| Error::failed("the nodes have just started; repeat the command")));
        };

        // A node that is starting, or rejects the operator, may have all its data.
        for node in view.nodes.iter().filter(|node| errors.get(&node.client).is_some_and(|error| !error.is_transient())) {
            reports.entry(node.name.clone()).or_default();
        }

        let unreported = Vec::from_iter(view.nodes.iter().filter(|node| !reports.contains_key(&node.name)));
        let mut probes = Vec::new();
        for node in &unreported {
            let client_error = errors.get(&node.client).or(connect_errors.get(&node.client));
            let shares_address = view.nodes.iter().filter(|other| is_same_address(&other.client, &node.client)).count() > 1;
            let evidence = Evidence { node, client_error, shares_address, peer_finding: peer_findings.get(&node.name) };
            probes.push(Sighting::of(evidence, connector.status_timeout()));
        }
        let results = join_all(probes).await;

        let mut sightings = BTreeMap::new();
        let mut running_nodes = Vec::new();
        let mut listening_nodes = BTreeSet::new();
        for (node, sighting) in unreported.into_iter().zip(results) {
            if sighting.is_running && !connector.ignored_nodes.iter().any(|name| name.eq_ignore_ascii_case(&node.name)) {
                reports.insert(node.name.clone(), NodeReport::default());
                running_nodes.push(node.name.clone());
            } else if errors.contains_key(&node.client) {
                listening_nodes.insert(node.name.clone());
            }
            sightings.insert(node.name.clone(), sighting.description);
        }
        let survey =
            RecoverySurvey { view, is_directory_paused: false, reports, listening_nodes, configurations, find_strategy: concur::find };
        Ok(Observation { survey, endpoint, sightings, running_nodes })
    }
}

fn replica_reports(replicas: Vec<pb::ReplicaStatus>) -> BTreeMap<String, ReplicaReport> {
    replicas.into_iter().map(|replica| (replica.namespace.clone(), replica_report(replica))).collect()
}

fn replica_report(replica: pb::ReplicaStatus) -> ReplicaReport {
    ReplicaReport {
        id: GroupId(replica.namespace_id),
        epoch: replica.epoch,
        is_voter: replica.is_voter,
        is_serving: replica.is_voter && replica.has_quorum && !replica.leader.is_empty(),
        is_diverged: replica.alarms.iter().any(|alarm| alarm == DIVERGED_ALARM),
        revision: replica.revision,
        applied: replica.applied,
        voters: replica.voters,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(removed_replicas: Vec<pb::ReplicaStatus>) -> pb::NodeStatus {
        pb::NodeStatus { name: "n1".into(), health: NodeHealth::Healthy.into(), removed_replicas, ..Default::default() }
    }

    /// The index of the accepted survey, given the epoch in which each one finds a loss.
    async fn accepted_survey(epochs: impl IntoIterator<Item = Option<u64>>) -> Option<usize> {
        let mut surveys = epochs.into_iter().enumerate();
        let survey = || std::future::ready(Ok(surveys.next().unwrap()));
        let accepted = survey_until_confirmed(survey, |(_, epoch)| epoch.iter().map(|&epoch| ("orders".into(), epoch)).collect());
        accepted.await.ok().map(|(index, _)| index)
    }

    #[tokio::test]
    async fn loss_counts_only_if_two_surveys_find_it_in_the_same_epoch() {
        assert_eq!(accepted_survey([None]).await, Some(0));
        assert_eq!(accepted_survey([Some(3), None]).await, Some(1));
        assert_eq!(accepted_survey([Some(3), Some(4), Some(4)]).await, Some(2));
        assert_eq!(accepted_survey((0..).map(Some)).await, None);
    }

    #[test]
    fn removed_replica_is_collected() {
        let mut collector = Collector::default();
        collector.add_reports(vec![report(vec![pb::ReplicaStatus { namespace: "orders".into(), epoch: 4, ..Default::default() }])]);
        assert_eq!(collector.reports["n1"].removed_replicas["orders"].epoch, 4);
    }
}
