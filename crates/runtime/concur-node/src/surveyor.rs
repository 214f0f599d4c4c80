//! `Surveyor` reads a node's [measurements](concur_measure), and gathers those of all other nodes at their peer addresses.
//!
//! Only members of the primary namespace can verify an operator, so one of them gathers for the client. The other nodes trust it as a peer.

mod absence;
mod status;

use crate::directory::DirectoryHandle;
use crate::groups::control::{LocalGroup, NodeSnapshot};
use crate::handle::GroupStatus;
use crate::ids::{group_id, member_id};
use crate::metrics::recorders::{ResourceRecorder, ThreadTimes, measurement_time};
use crate::monitor::Monitor;
use crate::monitor::certificate_watch::CertificateWatch;
use crate::monitor::node_report::own_region;
use crate::queries::catalog::MeasurementsQuery;
use concur_base::MemberState;
use concur_measure::{MemberView, NamespaceMeasurements, NodeMeasurements, SURVEY_FORMAT, Survey, UnreachableNode, WINDOW_MAX, Window};
use concur_peers::Role;
use futures_util::future::{join, join_all};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle as RuntimeHandle;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// How long a node waits for another node's measurements, and for the status of its own groups.
const PEER_TIMEOUT: Duration = Duration::from_secs(3);
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// The most surveys that run at once. Further ones wait.
const SURVEYS_MAX: usize = 2;
/// The same for the status, which is cheaper, but waits in an outage.
const STATUS_CALLS_MAX: usize = 16;
const REPORTS_MAX: usize = 4 * STATUS_CALLS_MAX;
const THREAD_SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// How many thread samples pass between two compactions of the groups' recorders.
const COMPACTION_SAMPLES: u64 = 30;
/// Requests that end this soon after a change of the leader or the epoch may have waited for it.
const SETTLING_TIME: Duration = Duration::from_millis(500);

/// Gathers the measurements of a cluster.
#[derive(Debug, Clone)]
pub struct Surveyor {
    directory: DirectoryHandle,
    resources: Arc<ResourceRecorder>,
    certificates: CertificateWatch,
    permits: Arc<Semaphore>,
    status_permits: Arc<Semaphore>,
    /// For the peers' queries. If they shared the permits above, two busy nodes would wait for each other.
    measurement_permits: Arc<Semaphore>,
    report_permits: Arc<Semaphore>,
}

impl Surveyor {
    /// Creates the surveyor of a node.
    pub fn new(directory: DirectoryHandle, monitor: &Monitor) -> Self {
        let [permits, status_permits, measurement_permits, report_permits] =
            [SURVEYS_MAX, STATUS_CALLS_MAX, SURVEYS_MAX, REPORTS_MAX].map(|count| Arc::new(Semaphore::new(count)));
        let (resources, certificates) = (monitor.resources(), monitor.certificates.clone());
        Self { directory, resources, certificates, permits, status_permits, measurement_permits, report_permits }
    }

    /// The lowest feature level of this node's groups, which include the directory; 0 if it is unknown.
    pub async fn feature_level(&self) -> u32 {
        let Ok(snapshot) = self.directory.0.control.snapshot().await else { return 0 };
        snapshot.groups.values().map(|group| group.configuration.level).min().unwrap_or(0)
    }

    /// The round trip to the farthest peer.
    pub fn farthest_round_trip(&self) -> Duration {
        let emulated = self.directory.0.node.config.emulated_rtts.values().max();
        self.resources.farthest_round_trip() + emulated.copied().unwrap_or_default()
    }

    /// The measurements of all nodes over the last `window`, for one namespace or for all. `None` if this node is stopping or stalled.
    pub async fn survey(&self, window: Duration, namespace: Option<&str>) -> Option<Survey> {
        let _permit = self.permits.acquire().await.ok()?;
        let selection = MeasurementsQuery { window: window.min(WINDOW_MAX), namespace: namespace.map(group_id) };
        let snapshot = self.directory.0.control.snapshot().await.ok()?;
        let peers = self.peers(&snapshot);
        let fetch = async |address: &str| timeout(PEER_TIMEOUT, self.fetch(address, selection)).await.ok().flatten();
        let (own, replies) = join(self.measure(&snapshot, selection), join_all(peers.values().map(|(address, _)| fetch(address)))).await;
        let mut survey = Survey { nodes: vec![own?], unreachable: Vec::new() };
        for ((name, (_, region)), reply) in peers.into_iter().zip(replies) {
            match reply.filter(|node| node.name == name) {
                Some(node) => survey.nodes.push(node),
                None => survey.unreachable.push(UnreachableNode { name, region }),
            }
        }
        survey.nodes.sort_by(|a, b| a.name.cmp(&b.name));
        Some(survey)
    }

    /// Samples the utilisation of the threads, and frees the measurements of idle groups. Must run on the node's main thread.
    pub(crate) async fn sample_threads(self) {
        let busy_time = |runtime: &RuntimeHandle| runtime.metrics().worker_total_busy_duration(0);
        let (main_runtime, mut sampled_at) = (RuntimeHandle::current(), Instant::now());
        let mut threads = vec![(busy_time(&main_runtime), main_runtime)];
        for sample_count in 1..u64::MAX {
            tokio::time::sleep(THREAD_SAMPLE_INTERVAL).await;
            let now = Instant::now();
            for group in self.directory.0.groups.all() {
                let runtime = group.requests().runtime.as_ref();
                if let Some(runtime) = runtime.filter(|runtime| threads.iter().all(|(_, known)| known.id() != runtime.id())) {
                    threads.push((busy_time(runtime), runtime.clone()));
                }
                if sample_count.is_multiple_of(COMPACTION_SAMPLES) {
                    group.requests().lock().compact(measurement_time(now));
                }
            }
            let take_busy_time = |(total, runtime): &mut (Duration, RuntimeHandle)| {
                let previous_total = std::mem::replace(total, busy_time(runtime));
                total.saturating_sub(previous_total)
            };
            let times = ThreadTimes { observed: now - sampled_at, busy: threads.iter_mut().map(take_busy_time).collect() };
            self.resources.record_threads(measurement_time(now), &times);
            sampled_at = now;
        }
    }

    /// The peer address and the region of every other node, by name.
    fn peers(&self, snapshot: &NodeSnapshot) -> BTreeMap<String, (String, String)> {
        let (node, mut peers) = (&self.directory.0.node, BTreeMap::new());
        let mut add = |name: &String, address: &String, region: &String| peers.insert(name.clone(), (address.clone(), region.clone()));
        if let Some(directory) = self.directory.local_copy() {
            directory.nodes.iter().for_each(|(name, node)| drop(add(name, &node.peer, &node.region)));
        } else {
            let other_groups =
                node.config.groups.iter().filter(|group| snapshot.groups.get(&group.id).is_none_or(|local| local.is_removed));
            let voters = other_groups.flat_map(|group| group.members().iter()).filter_map(|id| node.config.members.get(usize::from(id.0)));
            voters.for_each(|member| drop(add(&member.name, &member.peer, &member.region)));
        }
        for member in snapshot.groups.values().filter(|group| !group.is_removed).flat_map(|group| &group.configuration.members) {
            peers.entry(member.name.clone()).or_insert_with(|| (member.peer.clone(), member.region.clone()));
        }
        peers.remove(&node.local_identity.name);
        peers.iter_mut().for_each(|(name, (address, _))| *address = concur_directory::peer_address(name, address));
        peers
    }

    async fn fetch(&self, address: &str, selection: MeasurementsQuery) -> Option<NodeMeasurements> {
        let (format, node) = self.directory.0.peer_client.query(address, &selection).await?;
        (format == SURVEY_FORMAT).then_some(node)
    }

    pub(crate) async fn handle_measurements_query(self, selection: MeasurementsQuery) -> Option<(u8, NodeMeasurements)> {
        let _permit = self.measurement_permits.acquire().await.ok()?;
        let snapshot = self.directory.0.control.snapshot().await.ok()?;
        Some((SURVEY_FORMAT, self.measure(&snapshot, selection).await?))
    }

    /// This node's measurements; `None` if one of its threads does not respond.
    async fn measure(&self, snapshot: &NodeSnapshot, selection: MeasurementsQuery) -> Option<NodeMeasurements> {
        let (context, entries) = (&self.directory.0.node, self.directory.0.groups.all());
        let selected = entries.iter().filter(|entry| selection.namespace.is_none_or(|hash| hash == group_id(&entry.name)));
        let groups: Vec<&LocalGroup> = selected.filter_map(|entry| snapshot.groups.get(&entry.id)).collect();
        let statuses = join(join_all(groups.iter().map(|group| group.entry.any_handle().status())), self.directory.storage_errors());
        let (statuses, directory_errors) = timeout(STATUS_TIMEOUT, statuses).await.ok()?;
        let (now, identity) = (measurement_time(Instant::now()), &context.local_identity);
        let window = Window::ending_at(now, selection.window);
        let round_trip = |name: String| {
            let emulated = context.config.emulated_rtts.get(&name).copied().unwrap_or_default();
            let round_trip = self.resources.round_trip(member_id(identity.link_cluster_id, &name), now, selection.window, emulated)?;
            Some((name, round_trip))
        };
        let mut node = NodeMeasurements {
            name: identity.name.clone(),
            region: own_region(snapshot, &identity.name).unwrap_or(context.config.region()).into(),
            version: env!("CARGO_PKG_VERSION").into(),
            window_ms: window.length().as_millis() as u64,
            heartbeat_ms: context.config.heartbeat_interval.as_millis() as u64,
            election_timeout_ms: context.config.election_timeout.as_millis() as u64,
            round_trips: self.peers(snapshot).into_keys().filter_map(round_trip).collect(),
            syncs: self.resources.syncs(window),
            thread_busy_percent: self.resources.thread_busy_percent(window),
            errors: statuses.iter().flatten().next().map_or(directory_errors, |status| status.errors.clone()),
            ..NodeMeasurements::default()
        };
        for traffic in entries.iter().map(|entry| entry.requests().lock().total(window)) {
            (node.requests, node.refused) = (node.requests + traffic.request_count(), node.refused + traffic.refused);
            node.failed += traffic.failed;
        }
        let measure_group =
            |(group, status): (&LocalGroup, Result<GroupStatus, _>)| Some(measure_group(group, &status.ok()?, now, selection));
        node.namespaces = groups.into_iter().zip(statuses).filter_map(measure_group).collect();
        Some(node)
    }
}

fn measure_group(group: &LocalGroup, status: &GroupStatus, now: Duration, selection: MeasurementsQuery) -> NamespaceMeasurements {
    let window = Window::ending_at(now, selection.window.min(status.unchanged_for.saturating_sub(SETTLING_TIME)));
    let members = status.members.iter().map(|status| MemberView {
        name: status.member.name.clone(),
        id: status.member.id.0,
        role: match status.member.role {
            Role::Voter => MemberState::Voter,
            Role::Observer => MemberState::Observer,
            Role::Promised { .. } => MemberState::Joining,
        },
        weight: status.member.weight,
        is_connected: status.heard,
    });
    let leader = status.members.iter().find(|member| member.node == status.leader);
    NamespaceMeasurements {
        name: status.namespace.clone(),
        role: status.state,
        leader: leader.map(|leader| leader.member.name.clone()).unwrap_or_default(),
        epoch: status.epoch,
        strategy: status.strategy.into(),
        is_per_key: group.is_per_key,
        executes_everywhere: status.executes_everywhere,
        is_thrifty: status.is_thrifty,
        // The configuration records the choice for one epoch. Afterwards only the leader knows of it.
        is_leader_chosen: status.is_chosen_leader
            || (status.configuration.chosen && leader.is_some_and(|leader| Some(leader.member.id) == status.configuration.first)),
        quorum_sizes: status.configuration.counts,
        quorums_by_region: status.configuration.quorums_by_region,
        members: members.collect(),
        window_ms: window.length().as_millis() as u64,
        traffic: group.entry.requests().lock().total(window),
        alarms: status.alarms.iter().map(|&alarm| alarm.into()).collect(),
    }
}
