//! The checks behind `/livez`, `/health` and `/readyz`.
//!
//! A group is *live* if its driver responds. It is *healthy* if it also has no alarm or storage error, knows a leader and serves a
//! linearizable read, and *ready* if this node is also one of its voters. `?namespace=NAME` checks one group.
//!
//! The node is live or healthy if all its groups are. Its readiness decides whether it gets the requests of all its tenants, and whether
//! a rollout stops the next node. So it ignores alarms, which all members of a namespace share. While the node serves at least one
//! namespace, it also ignores the failures that are [not its own](Monitor::is_excused).

use super::Monitor;
use crate::groups::group_table::GroupEntry;
use crate::handle::{GroupStatus, MemberState};
use concur_directory::alarms::DIVERGED_ALARM;
use concur_directory::{Availability, DIRECTORY_NAME, Holder, Lifecycle};
use concur_http::probe::{self, CheckResult, HealthQuery, PLAIN_TEXT};
use concur_http::text_response;
use concur_peers::Role;
use futures_util::future::join_all;
use http::{Response, StatusCode};
use std::cell::LazyCell;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::body::Body;

/// Any number of health watches share one check of all groups in this time.
const SERVING_RESULT_AGE_MAX: Duration = Duration::from_millis(400);

/// The conditions that an endpoint checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Probe {
    Liveness,
    Health,
    Readiness,
    NodeReadiness,
    Corruption,
    LinearizableRead,
    NonLearner,
    /// gRPC's health service: the node is a member, and knows a leader.
    Serving,
}

impl Probe {
    /// The probe of a path. The single checks have etcd's names.
    pub(super) fn of(path: &str) -> Option<Self> {
        Some(match path {
            "/livez" | "/livez/serializable_read" | "/readyz/serializable_read" => Self::Liveness,
            "/health" => Self::Health,
            "/readyz" => Self::Readiness,
            "/readyz/node" => Self::NodeReadiness,
            "/readyz/data_corruption" => Self::Corruption,
            "/readyz/linearizable_read" => Self::LinearizableRead,
            "/readyz/non_learner" => Self::NonLearner,
            _ => return None,
        })
    }
}

impl Monitor {
    /// Whether the node knows the leaders of its namespaces, with the exceptions of `/readyz`. It sends no message.
    pub async fn is_serving(&self) -> bool {
        let mut last_result = self.last_serving_result.lock().await;
        if let Some((_, is_serving)) = last_result.filter(|(checked_at, _)| checked_at.elapsed() < SERVING_RESULT_AGE_MAX) {
            return is_serving;
        }
        let checks = self.run_checks(&self.groups.all(), Probe::Serving, &HealthQuery::default()).await;
        last_result.insert((Instant::now(), checks.iter().all(|(_, result)| result.is_ok()))).1
    }

    pub(super) async fn probe_response(&self, probe: Probe, query: &HealthQuery) -> Response<Body> {
        if probe == Probe::NodeReadiness {
            return probe::checks_response(&self.check_node().await, query);
        }
        let mut groups = match query.namespace.as_ref().map(|namespace| self.groups.get(namespace)) {
            None => self.groups.all(),
            Some(Some(group)) => vec![group],
            Some(None) => return text_response(StatusCode::NOT_FOUND, PLAIN_TEXT, "the namespace is not on this node\n"),
        };
        groups.retain(|group| !query.excludes(&group.name));
        let checks = self.run_checks(&groups, probe, query).await;
        if probe != Probe::Health {
            return probe::checks_response(&checks, query);
        }
        let failure = checks.iter().find_map(|(name, result)| Some(format!("{} in namespace {name}", result.as_ref().err()?)));
        probe::health_response(failure.is_none(), &failure.unwrap_or_default())
    }

    async fn run_checks(&self, groups: &[Arc<GroupEntry>], probe: Probe, query: &HealthQuery) -> Vec<CheckResult> {
        let results = join_all(groups.iter().map(|group| self.check_group(group, probe, query))).await;
        let may_excuse = !matches!(probe, Probe::Liveness | Probe::Health) && results.iter().any(Result::is_ok);
        let mut checks = Vec::new();
        for (group, result) in groups.iter().zip(results) {
            // The namespace may have moved away, or been removed, during the check.
            let has_left = query.namespace.is_none() && !self.groups.get(&group.name).is_some_and(|current| Arc::ptr_eq(&current, group));
            let is_ignored = match &result {
                Err((_, Some(status))) if may_excuse && !has_left => self.is_excused(status).await,
                _ => has_left,
            };
            checks.extend((!is_ignored).then(|| (self.label(group.id, &group.name).into(), result.map_err(|(reason, _)| reason))));
        }
        if matches!(probe, Probe::Readiness | Probe::Serving) && query.namespace.is_none() {
            checks.extend(self.check_missing_copies(groups, query));
        }
        if matches!(probe, Probe::Health | Probe::Readiness | Probe::Serving) {
            let refusal = self.directory.as_ref().and_then(|handle| handle.0.node.gate.refusal().or(handle.access_mode().refusal()));
            checks.extend(refusal.map(|reason| ("membership".into(), Err(reason.into()))));
        }
        checks
    }

    /// A node with an empty disk runs no group at first, and so would pass every other check.
    fn check_missing_copies(&self, checked: &[Arc<GroupEntry>], query: &HealthQuery) -> Vec<CheckResult> {
        let Some(handle) = &self.directory else { return Vec::new() };
        let (node, name, directory) = (&handle.0.node, handle.node_name(), handle.local_copy().unwrap_or_default());
        let is_registered = directory.nodes.get(name).is_some_and(|listed| listed.incarnation == node.local_identity.disk.incarnation);
        if !is_registered && self.groups.all().is_empty() {
            return vec![("membership".into(), Err("this node has not joined the cluster yet".into()))];
        }
        // A namespace that has lost too many disks is not rebuilt, and must not take the node from the other tenants.
        let lost = LazyCell::new(|| directory.outages(&Availability::default(), node.config.find_strategy));
        let missing = directory.namespaces.iter().filter(|(id, namespace)| {
            let awaits_copy = namespace.configuration.member_by_name(name).is_some_and(|member| match member.role {
                Role::Voter => directory.has_lost_disk(member),
                Role::Promised { .. } => !namespace.target.as_ref().is_some_and(|target| target.contains(name)),
                Role::Observer => false,
            });
            let is_holder =
                namespace.lifecycle == Lifecycle::Ready && matches!(namespace.holders.get(name), Some(Holder::Founder | Holder::Member));
            let is_unchecked = || checked.iter().all(|group| group.id != **id) && !query.excludes(&namespace.name);
            awaits_copy && is_holder && is_unchecked() && !lost.contains_key(*id)
        });
        missing.map(|(id, namespace)| (self.label(*id, &namespace.name).into(), Err("this node has no copy yet".into()))).collect()
    }

    /// Fails with the reason, and with the group's status if its driver has responded.
    pub(super) async fn check_group(
        &self,
        group: &GroupEntry,
        probe: Probe,
        query: &HealthQuery,
    ) -> Result<(), (String, Option<Box<GroupStatus>>)> {
        let status = self.group_status(group).await.map_err(|reason| (reason, None))?;
        self.check_status(group, &status, probe, query).await.map_err(|reason| (reason, Some(Box::new(status))))
    }

    async fn check_status(&self, group: &GroupEntry, status: &GroupStatus, probe: Probe, query: &HealthQuery) -> Result<(), String> {
        let is_complete = matches!(probe, Probe::Health | Probe::Readiness);
        if status.state == MemberState::Removed && (is_complete || probe == Probe::Serving) {
            return Err("this node was removed".into());
        }
        if status.is_diverged && (is_complete || matches!(probe, Probe::Serving | Probe::Corruption)) {
            return Err(format!("ALARM {DIVERGED_ALARM}"));
        }
        let is_checked = |alarm: &str| (is_complete || (probe == Probe::Corruption && alarm == "CORRUPT")) && !query.excludes(alarm);
        if let Some(alarm) = status.alarms.iter().find(|alarm| is_checked(alarm))
            && (probe == Probe::Health || query.namespace.is_some())
        {
            return Err(format!("ALARM {alarm}"));
        }
        if let Some(error) = status.errors.first().filter(|_| is_checked("NOSPACE")) {
            return Err(error.clone());
        }
        if matches!(probe, Probe::Readiness | Probe::NonLearner) && !query.excludes("non_learner") && !status.voters.contains(&status.node)
        {
            return Err("this node is not a voter".into());
        }
        let reads = probe == Probe::LinearizableRead || (is_complete && !query.serializable && !query.excludes("linearizable_read"));
        if status.leader == 0 && (reads || probe == Probe::Serving) {
            return Err("no leader is known".into());
        }
        if !reads {
            return Ok(());
        }
        if let Some(fault) = status.service_fault() {
            return Err(fault);
        }
        // Reads would keep every namespace awake. A sleeping one is up to date, and the nodes' pulses show its quorum.
        if status.is_asleep && status.has_quorum && query.namespace.is_none() {
            return Ok(());
        }
        group.any_handle().probe_quorum(self.check_timeout).await.map_err(|error| format!("a linearizable read failed: {error}"))
    }

    /// Whether a namespace does not count on this node's vote, or lacks a quorum because of other nodes, whose own probes then fail. A
    /// node that is cut off, or is rebuilding a lost copy, is not excused.
    async fn is_excused(&self, status: &GroupStatus) -> bool {
        let Some(directory) = self.directory.as_ref().filter(|directory| directory.primary_group() != status.group) else { return false };
        if status.is_voter() {
            let Some(group) = self.groups.get_including_hidden(DIRECTORY_NAME).filter(|_| !status.has_quorum) else { return false };
            return self.group_status(&group).await.is_ok_and(|directory| directory.has_quorum);
        }
        let name = &directory.0.node.local_identity.name;
        let is_moving_here = || Some(directory.local_copy()?.namespaces.get(&status.group)?.target.as_ref()?.contains(name));
        let is_observer = status.configuration.member_by_name(name).is_some_and(|member| member.role == Role::Observer);
        status.state == MemberState::Removed || is_observer || is_moving_here() == Some(true)
    }
}
