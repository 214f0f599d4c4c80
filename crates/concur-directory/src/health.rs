//! The health of each namespace, derived from the nodes' reports and the directory.
//!
//! A node runs this assessment for `Admin.Status`. A client repeats it if it has reports that the node lacked.

use crate::alarms::{DIVERGED_ALARM, DIVERGENCE_PREFIX};
use crate::{ClusterView, DIRECTORY_NAME, NamespaceState, NamespaceView};
use concur_proto::concur::admin::v1::problem::Kind;
use concur_proto::concur::admin::v1::{NamespaceHealth, NamespaceStatus, NodeHealth, NodeStatus, Problem, ReplicaStatus, StatusResponse};
use std::collections::{BTreeMap, BTreeSet};

const QUOTA_WARNING_PERCENT: u64 = 80;
/// A tree raises no alarm and never exceeds its quota, so it counts as full with less free space than this.
const FREE_BYTES_MIN: u64 = 1024;
const SCRUB_ERROR_PREFIX: &str = "cannot scrub: ";

/// Computes the namespaces of `status` from its nodes. Without a directory, the namespaces that it already has name the primary one, and
/// the voters of those that no node has reported.
pub fn assess_health(status: &mut StatusResponse, directory: Option<&ClusterView>) {
    let mut reports = BTreeMap::<&str, Vec<(&String, &ReplicaStatus)>>::new();
    for node in &status.nodes {
        node.replicas.iter().for_each(|replica| reports.entry(&replica.namespace).or_default().push((&node.name, replica)));
    }
    let mut subjects = match directory {
        Some(directory) => listed_namespaces(directory),
        None => std::mem::take(&mut status.namespaces).into_iter().map(|known| (known, None)).collect(),
    };
    for name in reports.keys().filter(|_| directory.is_none()) {
        if subjects.iter().all(|(known, _)| known.name != *name) {
            subjects.push((NamespaceStatus { name: (*name).into(), ..Default::default() }, None));
        }
    }
    // The primary namespace decides whether the cluster is protected.
    subjects.sort_by_key(|(known, _)| !known.is_primary);
    let (mut namespaces, mut is_protected) = (Vec::new(), None);
    for (known, listed) in subjects {
        let reports = reports.remove(known.name.as_str()).into_iter().flatten();
        let reports = reports.filter(|(node, replica)| listed.is_none_or(|listed| is_current(node, replica, listed)));
        let mut replicas: Vec<_> = reports.map(|(_, replica)| replica).collect();
        let is_intact = |replica: &ReplicaStatus| replica.alarms.iter().all(|alarm| alarm != DIVERGED_ALARM);
        replicas.sort_by_key(|replica| std::cmp::Reverse((is_serving(replica), is_intact(replica), replica.epoch, replica.applied)));
        if known.is_primary {
            is_protected = replicas.first().and_then(|replica| replica.auth_enabled).or(listed.map(|listed| listed.is_protected));
        }
        let namespace = NamespaceStatus { problems: Vec::new(), ..known };
        namespaces.push(Assessment { namespace, listed, replicas, nodes: &status.nodes, directory }.run(is_protected));
    }
    namespaces.sort_by(|a, b| a.name.cmp(&b.name));
    status.namespaces = namespaces;
    for node in &mut status.nodes {
        let scrub_error = directory.and_then(|directory| directory.node(&node.name)?.scrub_error.as_ref());
        let scrub_error = scrub_error.map(|error| format!("{SCRUB_ERROR_PREFIX}{error}")).filter(|error| !node.errors.contains(error));
        node.errors.extend(scrub_error);
        let is_primary = |replica: &ReplicaStatus| status.namespaces.iter().any(|it| it.is_primary && it.name == replica.namespace);
        let is_leaderless = node.replicas.iter().any(|replica| replica.leader.is_empty() && is_primary(replica))
            || (!node.replicas.is_empty() && node.replicas.iter().all(|replica| replica.leader.is_empty()));
        if node.health() == NodeHealth::Healthy && (is_leaderless || !node.errors.is_empty()) {
            node.set_health(NodeHealth::Degraded);
        }
    }
}

/// The directory's namespaces, and the directory itself.
fn listed_namespaces(directory: &ClusterView) -> Vec<(NamespaceStatus, Option<&NamespaceView>)> {
    let voters = directory.nodes.iter().filter(|node| node.is_directory_voter).map(|node| node.name.clone()).collect();
    let mut namespaces = vec![(NamespaceStatus { name: DIRECTORY_NAME.into(), voters, ..Default::default() }, None)];
    for listed in directory.namespaces.iter().filter(|listed| listed.state != NamespaceState::Abandoned) {
        let (name, id, voters) = (listed.name.clone(), listed.id.0, listed.voters.clone());
        namespaces.push((NamespaceStatus { name, id, is_primary: listed.is_primary, voters, ..Default::default() }, Some(listed)));
    }
    namespaces
}

/// A node that was cut off may still run a namespace that has moved away, or an earlier one of the same name.
fn is_current(node: &String, replica: &ReplicaStatus, listed: &NamespaceView) -> bool {
    let is_member = listed.voters.contains(node) || listed.learners.contains(node) || replica.epoch > listed.epoch;
    is_member && [0, listed.id.0].contains(&replica.namespace_id)
}

fn is_serving(replica: &ReplicaStatus) -> bool {
    replica.is_voter && replica.has_quorum && !replica.leader.is_empty()
}

/// The assessment of one namespace.
struct Assessment<'a> {
    namespace: NamespaceStatus,
    listed: Option<&'a NamespaceView>,
    /// The most up-to-date replica comes first.
    replicas: Vec<&'a ReplicaStatus>,
    nodes: &'a [NodeStatus],
    directory: Option<&'a ClusterView>,
}

impl Assessment<'_> {
    fn run(mut self, is_cluster_protected: Option<bool>) -> NamespaceStatus {
        self.namespace.set_health(NamespaceHealth::Unknown);
        if self.listed.is_none_or(|listed| matches!(listed.state, NamespaceState::Ready | NamespaceState::Moving)) {
            let newest = self.replicas.first().copied();
            if let Some(newest) = newest.filter(|_| self.listed.is_none()) {
                (self.namespace.id, self.namespace.voters) = (newest.namespace_id, newest.voters.clone());
            }
            self.check_quorum();
            self.check_placement();
            if let Some(newest) = newest {
                self.add_member_warnings();
                self.check_storage(newest);
                self.check_divergence();
                self.check_protection(newest, is_cluster_protected);
            }
        }
        self.add_waits();
        self.namespace.problems.sort_by_key(|problem| (!problem.is_error, problem.kind));
        self.namespace
    }

    fn check_quorum(&mut self) {
        let has_health = |name: &String, health| self.nodes.iter().any(|node| node.name == *name && node.health() == health);
        let voters = self.namespace.voters.iter();
        let unreachable: Vec<_> =
            voters.filter(|name| has_health(name, NodeHealth::Unreachable)).map(|name| format!("{name} is unreachable")).collect();
        let directory = self.directory.filter(|_| self.namespace.name == DIRECTORY_NAME);
        let outage = self.listed.and_then(|listed| listed.outage.as_ref());
        if let Some(outage) = outage.filter(|outage| outage.is_data_lost) {
            self.namespace.set_health(NamespaceHealth::Lost);
            return self.add(Kind::DataLost, true, outage.message.clone());
        }
        if self.replicas.iter().any(|replica| is_serving(replica)) || directory.is_some_and(|directory| !directory.is_stale) {
            self.namespace.set_health(NamespaceHealth::Available);
            return unreachable.iter().for_each(|cause| self.add(Kind::VoterUnreachable, false, format!("its voter {cause}")));
        }
        let are_all_down = !unreachable.is_empty() && unreachable.len() == self.namespace.voters.len();
        match outage {
            Some(outage) => self.add(Kind::NoQuorum, true, outage.message.clone()),
            None if are_all_down || directory.is_some() || self.replicas.iter().any(|replica| replica.is_voter) => {
                let cause =
                    if unreachable.is_empty() { "its voters are running, but have no leader".into() } else { unreachable.join(", ") };
                self.add_error(Kind::NoQuorum, &format!("has no quorum: {cause}"));
            }
            None => return,
        }
        self.namespace.set_health(NamespaceHealth::NoQuorum);
    }

    fn check_placement(&mut self) {
        let Some(listed) = self.listed else { return };
        let mut receivers = self.nodes.iter().filter(|node| listed.target.contains(&node.name) && !listed.voters.contains(&node.name));
        let stall = receivers.find_map(|node| {
            let error = node.errors.iter().find(|error| !error.starts_with(SCRUB_ERROR_PREFIX))?;
            Some(format!("{} cannot store it: {error}", node.name))
        });
        if let Some(reason) = stall.as_ref().or(listed.blocked.as_ref()) {
            self.add_error(Kind::MoveBlocked, &format!("cannot move: {reason}"));
        }
        if let Some(keyspace) = listed.keyspace.as_ref().filter(|_| !listed.former_holders.is_empty()) {
            self.add(Kind::Other, false, format!("its former copies are kept; `concur keyspace release {keyspace}` erases them"));
        } else if !listed.former_holders.is_empty() {
            let (nodes, name) = (listed.former_holders.join(", "), &listed.name);
            self.add(Kind::Other, false, format!("its former copies are kept on {nodes}; `concur namespace release {name}` erases them"));
        }
        if !listed.outside.is_empty() {
            self.add_error(Kind::OutsideRule, &format!("has data outside its rule, on {}", listed.outside.join(", ")));
        }
    }

    fn add_member_warnings(&mut self) {
        for warning in self.replicas.iter().flat_map(|replica| replica.warnings.clone()).collect::<BTreeSet<_>>() {
            // A tree warns of its quota itself.
            self.add(if warning.contains("% of its quota") { Kind::QuotaLow } else { Kind::Other }, false, warning);
        }
    }

    fn check_storage(&mut self, newest: &ReplicaStatus) {
        let has_alarm = |name: &str| newest.alarms.iter().any(|alarm| alarm == name);
        let disarm = format!("`concur alarm disarm --namespace {}`", self.namespace.name);
        let (used_bytes, quota_bytes) = (newest.used_bytes, newest.quota_bytes);
        if has_alarm("CORRUPT") {
            self.add_error(Kind::Corrupt, &format!("is marked as corrupt and rejects requests; check its data, and run {disarm}"));
        }
        if has_alarm("NOSPACE") {
            let remedy = format!("free space or raise the quota, and run {disarm}");
            self.add_error(Kind::QuotaExceeded, &format!("has exceeded its quota and rejects writes; {remedy}"));
        } else if quota_bytes > 0 && quota_bytes.saturating_sub(used_bytes) < FREE_BYTES_MIN {
            self.add_error(Kind::QuotaExceeded, &format!("has reached its quota of {quota_bytes} bytes; free space or raise the quota"));
        } else if quota_bytes > 0 && used_bytes > quota_bytes / 100 * QUOTA_WARNING_PERCENT && !self.has(Kind::QuotaLow) {
            let usage = format!("it uses over {QUOTA_WARNING_PERCENT}% of its quota of {quota_bytes} bytes");
            self.add(Kind::QuotaLow, false, format!("{usage}; compact, delete keys or raise the quota"));
        }
        match self.namespace.health() {
            NamespaceHealth::Available if self.has(Kind::Corrupt) => self.namespace.set_health(NamespaceHealth::Corrupt),
            NamespaceHealth::Available if self.has(Kind::QuotaExceeded) => self.namespace.set_health(NamespaceHealth::Full),
            _ => {}
        }
    }

    /// Turns the members' warnings of divergence into errors. The namespace stays available.
    fn check_divergence(&mut self) {
        for problem in self.namespace.problems.iter_mut().filter(|problem| problem.message.starts_with(DIVERGENCE_PREFIX)) {
            (problem.kind, problem.is_error) = (Kind::Corrupt as i32, true);
        }
    }

    fn check_protection(&mut self, newest: &ReplicaStatus, is_cluster_protected: Option<bool>) {
        let name = self.namespace.name.clone();
        match newest.auth_enabled.zip(is_cluster_protected) {
            Some((false, true)) => self.add(Kind::Open, false, open_namespace_warning(&name)),
            Some((true, false)) => self.add(Kind::ClusterOpen, false, open_cluster_warning(&name)),
            _ => {}
        }
        // Without a directory the kind is unknown, but a voter's own report of a store says whether auth is enabled.
        let lacks_users = newest.is_voter && newest.namespace_id != 0 && newest.auth_enabled.is_none() && name != DIRECTORY_NAME;
        if is_cluster_protected == Some(true) && self.listed.map_or(lacks_users, |listed| listed.kind == "tree") {
            self.add(Kind::Open, false, open_tree_warning(&name));
        }
        if newest.has_copied_root_hash {
            let problem = "its `root` has a copy of an operator's password, which a change of that password does not reach";
            self.add(Kind::CopiedRootHash, false, format!("{problem}; run `concur operator convert {name}`"));
        }
    }

    fn add_waits(&mut self) {
        if let Some(NamespaceView { waiting: Some(reason), withdrawal, .. }) = self.listed.filter(|_| !self.has(Kind::MoveBlocked)) {
            let withdrawal = withdrawal.as_ref().map(|command| format!(" (to withdraw: `{command}`)")).unwrap_or_default();
            self.add(Kind::MoveWaiting, false, format!("it waits: {reason}{withdrawal}"));
        }
        if let Some(directory) = self.directory.filter(|_| self.namespace.name == DIRECTORY_NAME) {
            directory.node_waits().into_iter().for_each(|wait| self.add(Kind::MoveWaiting, false, wait));
        }
    }

    fn has(&self, kind: Kind) -> bool {
        self.namespace.problems.iter().any(|problem| problem.kind() == kind)
    }

    fn add_error(&mut self, kind: Kind, predicate: &str) {
        let subject = match self.namespace.name.as_str() {
            DIRECTORY_NAME => "the directory".into(),
            name => format!("namespace {name}"),
        };
        self.add(kind, true, format!("{subject} {predicate}"));
    }

    /// Replaces a member's warning that has the same text.
    fn add(&mut self, kind: Kind, is_error: bool, message: String) {
        self.namespace.problems.retain(|problem| problem.message != message);
        self.namespace.problems.push(Problem { kind: kind as i32, is_error, message });
    }
}

/// The warning for an open namespace in a protected cluster.
pub fn open_namespace_warning(name: &str) -> String {
    format!(
        "the namespace `{name}` is open to all clients, although the cluster is protected; add its `root` user and run `concur auth enable \
         --namespace {name}`"
    )
}

/// The warning for a tree in a protected cluster.
fn open_tree_warning(name: &str) -> String {
    format!("authentication does not cover `{name}`: a tree is guarded only by its ACLs, which are open by default")
}

/// The warning for a protected namespace in an open cluster.
pub fn open_cluster_warning(name: &str) -> String {
    format!(
        "the namespace `{name}` is protected, but the primary namespace is open; add its `root` user, check its other users, and run `concur \
         auth enable` as `root` of `{name}`"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Assesses the namespace `app` with the voters `a` and `b`, in a protected cluster. Only `a` has reported.
    fn assess(b: NodeHealth, edit: impl Fn(&mut ReplicaStatus)) -> (NamespaceHealth, Vec<Kind>) {
        let mut primary = ReplicaStatus { namespace: "default".into(), leader: "a".into(), quota_bytes: 100_000, ..Default::default() };
        (primary.is_voter, primary.has_quorum, primary.auth_enabled) = (true, true, Some(true));
        let mut replica = ReplicaStatus { namespace: "app".into(), voters: vec!["a".into(), "b".into()], ..primary.clone() };
        edit(&mut replica);
        let node = |name: &str, health, replicas| NodeStatus { name: name.into(), health, replicas, ..Default::default() };
        let mut status = StatusResponse {
            nodes: vec![node("a", NodeHealth::Healthy as i32, vec![primary, replica]), node("b", b as i32, Vec::new())],
            namespaces: vec![NamespaceStatus { name: "default".into(), is_primary: true, ..Default::default() }],
        };
        assess_health(&mut status, None);
        let first_result = status.clone();
        assess_health(&mut status, None);
        assert_eq!(status, first_result);
        assert!(status.nodes[0].health() == NodeHealth::Healthy && status.namespaces[1].problems.is_empty(), "{status:?}");
        (status.namespaces[0].health(), status.namespaces[0].problems.iter().map(Problem::kind).collect())
    }

    #[test]
    fn each_problem_affects_only_its_namespace() {
        use NamespaceHealth::{Available, Corrupt, Full, NoQuorum};
        let check =
            |edit: fn(&mut ReplicaStatus), health, kinds: &[Kind]| assert_eq!(assess(NodeHealth::Healthy, edit), (health, kinds.into()));
        check(|it| (it.auth_enabled, it.quota_bytes) = (None, 0), Available, &[]);
        check(|it| it.used_bytes = 81_000, Available, &[Kind::QuotaLow]);
        check(|it| it.used_bytes = 99_900, Full, &[Kind::QuotaExceeded]);
        check(|it| it.alarms.push("NOSPACE".into()), Full, &[Kind::QuotaExceeded]);
        check(|it| it.alarms.push("CORRUPT".into()), Corrupt, &[Kind::Corrupt]);
        check(|it| (it.auth_enabled, it.warnings) = (Some(false), vec![open_namespace_warning("app")]), Available, &[Kind::Open]);
        check(|it| it.warnings.push(format!("{DIVERGENCE_PREFIX}app")), Available, &[Kind::Corrupt]);
        check(|it| it.has_copied_root_hash = true, Available, &[Kind::CopiedRootHash]);
        check(|it| it.leader.clear(), NoQuorum, &[Kind::NoQuorum]);
        check(|it| (it.has_quorum, it.used_bytes) = (false, 99_900), NoQuorum, &[Kind::NoQuorum, Kind::QuotaExceeded]);
    }

    #[test]
    fn node_without_any_leader_is_degraded() {
        let node = NodeStatus { health: NodeHealth::Healthy as i32, replicas: vec![ReplicaStatus::default()], ..Default::default() };
        let mut status = StatusResponse { nodes: vec![node], namespaces: Vec::new() };
        assess_health(&mut status, None);
        assert_eq!(status.nodes[0].health(), NodeHealth::Degraded);
    }

    #[test]
    fn only_a_voter_vouches_for_a_quorum() {
        let observe = |it: &mut ReplicaStatus| (it.is_voter, it.voters) = (false, vec!["b".into()]);
        assert_eq!(assess(NodeHealth::Unreachable, observe).0, NamespaceHealth::NoQuorum);
        assert_eq!(assess(NodeHealth::Unknown, observe).0, NamespaceHealth::Unknown);
        assert_eq!(assess(NodeHealth::Unreachable, |_| ()), (NamespaceHealth::Available, vec![Kind::VoterUnreachable]));
    }
}
