//! The rules for namespaces. One voter with a quorum outweighs any number of nodes that reach none.

use super::legacy::{to_problem, unreachable_voter};
use super::links::BrokenLinks;
use super::region_loss::{RegionLoss, awaited_pair, pending_failback};
use super::reports::{ReportedFinding, has_cause};
use crate::health::alarms::DIVERGED_ALARM;
use crate::health::finding::{Cause, Finding, Remedy};
use crate::health::surviving_pair::EpochVoters;
use crate::{ClusterView, DIRECTORY_NAME, NamespaceState, NamespaceView, NodeState, NodeView};
use concur_base::MemberState;
use concur_proto::concur::admin::v1::{self as pb, NamespaceHealth, NamespaceStatus, NodeHealth, NodeStatus, ReplicaStatus};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

const QUOTA_WARNING_PERCENT: u64 = 80;
/// A tree raises no alarm and never exceeds its quota, so it counts as full with less free space than this.
const FREE_BYTES_MIN: u64 = 1024;

/// The warning for an open namespace in a protected cluster.
pub fn open_namespace_warning(name: &str) -> Finding {
    Finding::new(Cause::Open, format!("the namespace `{name}` is open to all clients, although the cluster is protected"))
        .with_advice(format!("add its `root` user and run `concur auth enable --namespace {name}`"))
}

/// The warning for a protected namespace in an open cluster.
pub fn open_cluster_warning(name: &str) -> Finding {
    Finding::new(Cause::ClusterOpen, format!("the namespace `{name}` is protected, but the primary namespace is open"))
        .with_advice(format!("add its `root` user, check its other users, and run `concur auth enable` as `root` of `{name}`"))
}

/// Why a node to which a namespace moves cannot receive it.
pub fn stalled_move(nodes: &[NodeStatus], listed: &NamespaceView) -> Option<String> {
    let blocks_copy = |cause: Cause| cause.is_storage_fault() || cause == Cause::OtherError;
    let mut receivers = nodes.iter().filter(|node| listed.target.contains(&node.name) && !listed.voters.contains(&node.name));
    receivers.find_map(|node| {
        let fault = node.findings.iter().find(|finding| finding.known_cause().is_some_and(blocks_copy))?;
        Some(format!("{} cannot store it: {}", node.name, fault.message))
    })
}

#[derive(Default)]
pub(super) struct AssessedNamespaces {
    pub(super) namespaces: Vec<NamespaceStatus>,
    pub(super) findings: Vec<pb::Finding>,
    /// For each node, the namespaces that have a quorum which it does not reach.
    pub(super) cut_off_replicas: BTreeMap<String, Vec<String>>,
    /// The regions without which namespaces continue by a tie-break.
    pub(super) lost_regions: BTreeSet<String>,
}

pub(super) fn assess(
    nodes: &[NodeStatus],
    known: Vec<NamespaceStatus>,
    directory: Option<&ClusterView>,
    is_strict: bool,
) -> AssessedNamespaces {
    let mut reports = BTreeMap::<&str, Vec<_>>::new();
    for node in nodes {
        node.replicas.iter().for_each(|replica| reports.entry(&replica.namespace).or_default().push((node, replica)));
    }

    let mut subjects = match directory {
        Some(directory) => listed_namespaces(directory),
        None => known.into_iter().map(|known| (known, None)).collect(),
    };
    for name in reports.keys().filter(|_| directory.is_none()) {
        if subjects.iter().all(|(known, _)| known.name != *name) {
            subjects.push((NamespaceStatus { name: (*name).into(), ..Default::default() }, None));
        }
    }
    // The primary namespace decides whether the cluster is protected.
    subjects.sort_by(|(a, _), (b, _)| (!a.is_primary, &a.name).cmp(&(!b.is_primary, &b.name)));

    let links = &BrokenLinks::of(nodes);
    let (mut result, mut is_protected) = (AssessedNamespaces::default(), None);
    for (known, listed) in subjects {
        let mut replicas = reports.remove(known.name.as_str()).unwrap_or_default();
        replicas.retain(|(node, replica)| is_current(node, replica, listed));
        replicas.sort_by_key(|(_, replica)| Reverse((is_serving(replica), is_intact(replica), replica.epoch, replica.applied)));
        if known.is_primary {
            is_protected = replicas.first().and_then(|(_, replica)| replica.auth_enabled).or(listed.map(|listed| listed.is_protected));
        }

        let namespace = NamespaceStatus { problems: Vec::new(), ..known };
        let mut assessment =
            Assessment { namespace, findings: Vec::new(), listed, replicas, nodes, links, directory, is_strict, lost_region: None };
        assessment.run(is_protected);
        for node in assessment.cut_off_nodes() {
            result.cut_off_replicas.entry(node.clone()).or_default().push(assessment.namespace.name.clone());
        }
        result.lost_regions.extend(assessment.lost_region);
        result.findings.extend(assessment.findings);
        result.namespaces.push(assessment.namespace);
    }
    result.namespaces.sort_by(|a, b| a.name.cmp(&b.name));
    result
}

/// Whether a node only scrubs its files, as after each erasure. A scrub that fails, or that delays a removal, still needs attention.
/// A scrub that a former copy blocks is a finding of its namespace.
fn is_in_routine_scrub(directory: &ClusterView, node: &NodeView) -> bool {
    let is_serving = node.state == NodeState::Active && node.has_joined && directory.planner_pause.is_none();
    is_serving && node.awaits_scrub && directory.scrub_obstacle(&node.name).is_none()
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

/// A node that was cut off may still run a replaced directory, a namespace that has moved away, or an earlier one of the same name.
pub(super) fn is_current(node: &NodeStatus, replica: &ReplicaStatus, listed: Option<&NamespaceView>) -> bool {
    let Some(listed) = listed else { return replica.namespace != DIRECTORY_NAME || !has_cause(&node.findings, Cause::NodeSuperseded) };
    let is_member = listed.voters.contains(&node.name) || listed.learners.contains(&node.name) || replica.epoch > listed.epoch;
    is_member && [0, listed.id.0].contains(&replica.namespace_id)
}

pub(super) fn is_serving(replica: &ReplicaStatus) -> bool {
    replica.is_voter && replica.has_quorum && !replica.leader.is_empty()
}

pub(super) fn is_intact(replica: &ReplicaStatus) -> bool {
    replica.alarms.iter().all(|alarm| alarm != DIVERGED_ALARM)
}

/// The state of the links between running nodes that a verdict assumes.
#[derive(Clone, Copy)]
enum Links {
    AsReported,
    Repaired,
}

/// The assessment of one namespace.
struct Assessment<'a> {
    namespace: NamespaceStatus,
    findings: Vec<pb::Finding>,
    listed: Option<&'a NamespaceView>,
    /// The most up-to-date replica comes first.
    replicas: Vec<(&'a NodeStatus, &'a ReplicaStatus)>,
    nodes: &'a [NodeStatus],
    links: &'a BrokenLinks<'a>,
    directory: Option<&'a ClusterView>,
    is_strict: bool,
    /// The region without which it continues by a tie-break.
    lost_region: Option<String>,
}

impl Assessment<'_> {
    fn run(&mut self, is_cluster_protected: Option<bool>) {
        self.namespace.set_health(NamespaceHealth::Unknown);
        if self.should_serve() {
            let newest = self.replicas.first().map(|(_, replica)| *replica);
            if let Some(newest) = newest.filter(|_| self.listed.is_none()) {
                (self.namespace.id, self.namespace.voters) = (newest.namespace_id, newest.voters.clone());
            }
            self.check_quorum();
            self.check_placement();
            if let Some(newest) = newest {
                self.add_member_findings();
                self.check_missing_replicas();
                self.check_storage(newest);
                self.check_protection(newest, is_cluster_protected);
                self.check_access_leases();
            }
        }
        self.add_waits();

        self.namespace.problems.extend(self.findings.iter().map(to_problem));
        self.namespace.problems.sort_by_key(|problem| (!problem.is_error, problem.kind));
    }

    fn should_serve(&self) -> bool {
        self.listed.is_none_or(|listed| match listed.state {
            NamespaceState::Creating => listed.outage.is_some(),
            state => matches!(state, NamespaceState::Ready | NamespaceState::Moving),
        })
    }

    fn has_serving_voter(&self) -> bool {
        self.replicas.first().is_some_and(|(_, newest)| is_serving(newest)) && !self.counts_emptied_voters()
    }

    /// Under a leaderless strategy, a voter takes every connected one for a part of its quorum, even if that has lost its disk.
    fn counts_emptied_voters(&self) -> bool {
        if self.listed.is_none_or(|listed| listed.outage.is_none()) {
            return false;
        }
        let voters = &self.namespace.voters;
        let faulty: Vec<_> = voters.iter().filter(|name| self.voter_fault(name).is_some()).collect();
        2 * faulty.len() >= voters.len() && faulty.iter().any(|name| !self.is_silent(name))
    }

    fn cut_off_nodes(&self) -> impl Iterator<Item = &String> {
        let lacks_contact = |replica: &ReplicaStatus| match MemberState::from_name(&replica.role) {
            Some(MemberState::Observer) => replica.leader.is_empty(),
            _ => replica.is_voter && !replica.has_quorum,
        };
        let is_available = self.should_serve() && self.has_serving_voter();
        self.replicas.iter().filter(move |(_, replica)| is_available && lacks_contact(replica)).map(|(node, _)| &node.name)
    }

    fn check_quorum(&mut self) {
        let outage = self.listed.and_then(|listed| listed.outage.as_ref());
        if let Some(outage) = outage.filter(|_| self.directory.is_some_and(|view| view.is_superseded_parent(&self.namespace.name))) {
            return self.add(Finding::new(Cause::GrowthStalled, &outage.message));
        }
        if let Some(outage) = outage.filter(|outage| outage.is_data_lost) {
            self.namespace.set_health(NamespaceHealth::Lost);
            let remedy = Remedy::command(&["recover"]).described_as("`concur recover` prints the steps");
            return self.add(Finding::new(Cause::DataLost, &outage.message).with_remedy(remedy));
        }

        let silent_voters: Vec<_> = self.namespace.voters.iter().filter(|name| self.is_silent(name)).cloned().collect();
        if let Some(loss) = self.region_loss() {
            self.add(loss.finding());
            self.lost_region = Some(loss.region);
            if !loss.is_serving {
                return;
            }
        }

        let directory = self.directory.filter(|_| self.namespace.name == DIRECTORY_NAME);
        if self.has_serving_voter() || directory.is_some_and(|directory| !directory.is_stale) {
            self.namespace.set_health(NamespaceHealth::Available);
            return self.namespace.problems.extend(silent_voters.iter().map(|name| unreachable_voter(name)));
        }

        let are_all_silent = !silent_voters.is_empty() && silent_voters.len() == self.namespace.voters.len();
        let has_voter_report = self.replicas.iter().any(|(_, replica)| replica.is_voter);
        let finding = match outage {
            Some(outage) if self.directory.is_some_and(|directory| directory.succession(&self.namespace.name).is_some()) => {
                Finding::new(Cause::BeingReplaced, &outage.message).with_remedy(Remedy::command(&["recover"]).only_if("that does not end"))
            }
            _ if self.may_serve_beyond_reach() => return,
            None if !(are_all_silent || has_voter_report || directory.is_some()) => return,
            _ => self.explain_quorum_loss(),
        };
        self.add(finding);
        self.namespace.set_health(NamespaceHealth::NoQuorum);
    }

    /// Whether the voters that run beyond a partition, and have sent no report, could be a quorum.
    fn may_serve_beyond_reach(&self) -> bool {
        let is_beyond_reach = |name: &String| {
            let report = self.nodes.iter().find(|node| node.name == *name);
            report.is_some_and(|node| node.health() == NodeHealth::Unknown && has_cause(&node.findings, Cause::NodeCutOff))
        };
        let voter_count = self.namespace.voters.len();
        let unseen_count = self.namespace.voters.iter().filter(|name| is_beyond_reach(name)).count();
        let may_break_tie = self.listed.is_some_and(|listed| listed.has_arbiter);
        2 * unseen_count > voter_count || (may_break_tie && unseen_count >= 2)
    }

    /// The loss of one of its two regions, if the other one serves or is about to.
    fn region_loss(&self) -> Option<RegionLoss> {
        let (view, listed) = self.directory.zip(self.listed)?;
        let (_, newest) = self.replicas.first()?;
        let replica_on = |name: &String| self.replicas.iter().find(|(node, _)| node.name == *name).map(|(_, replica)| *replica);

        if self.has_serving_voter() {
            // A demoted voter that is cut off still remembers its leader.
            let reaches_leader = |name: &String| {
                replica_on(name).is_some_and(|replica| !replica.leader.is_empty() && !replica.disconnected.contains(&replica.leader))
            };
            let is_unknown = |name: &String| replica_on(name).is_none() && !self.is_silent(name);
            let mut loss = RegionLoss::find(view, listed, |name| reaches_leader(name) || is_unknown(name))?;

            // For a moment, the survivors of four voters may count a frozen region towards their quorum.
            loss.is_serving = newest.voters.len() < 4 || listed.tie_break.as_ref().is_some_and(|grant| grant.epoch == newest.epoch);
            return (loss.is_serving || self.has_surviving_pair(Links::AsReported)).then_some(loss);
        }

        let loss = RegionLoss::find(view, listed, |name| self.voter_fault(name).is_none())?;
        (self.has_surviving_pair(Links::AsReported) && !self.are_intact_voters_split()).then_some(loss)
    }

    /// Whether two intact voters hold its tie-break, or can obtain it.
    fn has_surviving_pair(&self, links: Links) -> bool {
        let (Some((view, listed)), Some((_, newest))) = (self.directory.zip(self.listed), self.replicas.first()) else { return false };
        let voters = Vec::from_iter(&newest.voters);
        let survivors = voters.iter().copied().filter(|name| self.voter_fault(name).is_none()).collect();

        // The directory may be electing a leader too.
        let directory_voters = view.nodes.iter().filter(|node| node.is_directory_voter).map(|node| node.name.as_str());
        let (lost, left): (Vec<_>, Vec<_>) = directory_voters.partition(|name| self.is_silent(name));
        let has_directory_quorum = match links {
            Links::AsReported => self.links.leave_majority(&left, left.len() + lost.len()),
            Links::Repaired => left.len() > lost.len(),
        };
        view.has_surviving_pair(listed, &EpochVoters { epoch: newest.epoch, voters, survivors }, has_directory_quorum)
    }

    fn are_intact_voters_split(&self) -> bool {
        let is_intact = |name: &String| self.namespace.voters.contains(name) && self.voter_fault(name).is_none();
        let intact_replicas = self.replicas.iter().filter(|(node, _)| is_intact(&node.name));
        intact_replicas.flat_map(|(_, replica)| &replica.disconnected).any(is_intact)
    }

    /// Advises a recovery only if reconnecting the voters that respond would not help.
    fn explain_quorum_loss(&self) -> Finding {
        let voters = &self.namespace.voters;
        let faults: Vec<_> = voters.iter().filter_map(|name| Some(format!("{name} {}", self.voter_fault(name)?))).collect();
        let intact: Vec<_> = voters.iter().filter(|name| self.voter_fault(name).is_none()).cloned().collect();
        let is_split = self.are_intact_voters_split();
        let is_electing = self.replicas.iter().any(|(_, replica)| replica.is_voter && replica.has_quorum) && !self.counts_emptied_voters();
        let has_pair = self.has_surviving_pair(Links::Repaired);

        if faults.is_empty() || is_electing || (is_split && 2 * intact.len() > voters.len()) || has_pair {
            let symptom = if is_split { "do not reach each other" } else { "have no leader" };
            let predicate = format!("has no quorum: its voters {} are running, but {symptom}", intact.join(", "));
            return self.describe(Cause::VotersDisconnected, &predicate).with_advice("check their network, peer certificates and logs");
        }
        let remedy = Remedy::destructive("they are permanently lost, and not only cut off", &["recover"]);
        self.describe(Cause::NoQuorum, &format!("has no quorum: {}", faults.join(", ")))
            .with_remedy(remedy.as_alternative_to("bring the missing voters back"))
    }

    /// Why a voter cannot contribute to a quorum, however well it is connected.
    fn voter_fault(&self, name: &String) -> Option<&'static str> {
        let node = self.nodes.iter().find(|node| node.name == *name);
        let is_voting = self.replicas.iter().any(|(node, replica)| node.name == *name && replica.is_voter);
        let listed = self.directory.and_then(|directory| directory.node(name));
        let is_rebuilding = listed.is_some_and(|listed| !listed.has_joined || listed.rebuilding.contains(&self.namespace.name));
        match node {
            Some(node) if has_cause(&node.findings, Cause::DiskRejected) => Some("has lost its disk"),
            Some(node) if has_cause(&node.findings, Cause::DiskLost) => Some("has lost its data directory"),
            _ if is_voting => None,
            _ if is_rebuilding => Some("has lost its disk"),
            Some(node) if node.health() == NodeHealth::Unknown => None,
            Some(node) if has_cause(&node.findings, Cause::TlsFailed) || has_cause(&node.findings, Cause::NodeStarting) => None,
            Some(node) if has_cause(&node.findings, Cause::NodeEmpty) => Some("has an empty data directory"),
            Some(_) if !self.is_silent(name) => Some("has no current copy"),
            _ => Some("is unreachable"),
        }
    }

    fn is_silent(&self, name: &str) -> bool {
        self.nodes.iter().any(|node| node.name == name && node.health() == NodeHealth::Unreachable)
    }

    fn check_placement(&mut self) {
        let Some(listed) = self.listed else { return };
        if self.lost_region.is_none()
            && self.has_serving_voter()
            && let Some(view) = self.directory
            && let Some(finding) = awaited_pair(view, listed, |name| self.is_silent(name)).or_else(|| pending_failback(view, listed))
        {
            self.add(finding);
        }

        // A lost region only has to return, unless an operator has ordered a member to leave.
        let must_leave =
            |name: &String| self.directory.and_then(|view| view.node(name)).is_some_and(|node| node.state != NodeState::Active);
        let awaits_region = self.has(Cause::RegionLost) && !listed.voters.iter().chain(&listed.joining).any(must_leave);
        let blocked = listed.blocked.as_ref().filter(|_| !awaits_region);
        if let Some(reason) = stalled_move(self.nodes, listed).as_ref().or(blocked) {
            let finding = self.describe(Cause::MoveBlocked, &format!("cannot move: {reason}"));
            self.add(finding.with_advice("add a node, free space, or change its placement"));
        }

        if !listed.former_holders.is_empty() {
            let (noun, name, place) = match &listed.keyspace {
                Some(keyspace) => ("keyspace", keyspace, String::new()),
                None => ("namespace", &listed.name, format!(" on {}", listed.former_holders.join(", "))),
            };
            let remedy = Remedy::destructive("their data is not needed", &[noun, "release", name, "--yes"]);
            let has_vacancy = listed.dropped_voters.as_ref().is_some_and(|voters| !voters.is_empty());
            let caution = if has_vacancy { ", but first replace its lost voters with `concur recover`" } else { "" };
            let remedy = remedy.described_as(format!("`concur {noun} release {name}` erases them{caution}"));
            self.add(Finding::new(Cause::FormerCopies, format!("its former copies are kept{place}")).with_remedy(remedy));

            // A node that keeps a former copy does not begin its scrub.
            let erasures = self.directory.into_iter().flat_map(|directory| &directory.erasures);
            let mut awaited = erasures.filter(|erasure| erasure.namespace == listed.name).flat_map(|erasure| &erasure.awaited);
            if awaited.any(|node| listed.former_holders.contains(node)) {
                let message = format!("an erasure waits for `concur {noun} release {name}`, because the former copies may have the keys");
                self.add(Finding::new(Cause::MoveWaiting, message));
            }
        }

        if !listed.outside.is_empty() {
            let finding = self.describe(Cause::OutsideRule, &format!("has data outside its rule, on {}", listed.outside.join(", ")));
            self.add(finding.with_advice("keep those nodes running until it has moved and they have scrubbed their files"));
        }
    }

    fn add_member_findings(&mut self) {
        let has_outage = matches!(self.namespace.health(), NamespaceHealth::NoQuorum | NamespaceHealth::Lost);
        for (node, replica) in self.replicas.clone() {
            let is_taking_over = self.lost_region.is_some() && self.namespace.health() == NamespaceHealth::Unknown;
            let lacks_quorum = has_outage || is_taking_over || self.cut_off_nodes().any(|name| *name == node.name);
            let is_symptom = |finding: &pb::Finding| lacks_quorum && finding.known_cause() == Some(Cause::WritesStalled);
            replica.findings.iter().filter(|finding| !is_symptom(finding)).for_each(|finding| self.add(finding.clone()));
        }
    }

    /// Without a directory, nothing starts a replica that a node's configuration lacks.
    fn check_missing_replicas(&mut self) {
        let name = self.namespace.name.clone();
        let has_full_report = |node: &&NodeStatus| !node.version.is_empty() && !has_cause(&node.findings, Cause::ThreadStalled);
        if self.directory.is_some() || name == DIRECTORY_NAME {
            return;
        }
        for node in self.nodes.iter().filter(has_full_report) {
            if self.namespace.voters.contains(&node.name) && node.replicas.iter().all(|replica| replica.namespace != name) {
                let finding = Finding::new(Cause::ReplicaMissing, format!("{} votes in namespace {name}, but does not run it", node.name));
                self.add(finding.at_node(&node.name).with_advice("check its configuration and its log"));
            }
        }
    }

    fn check_storage(&mut self, newest: &ReplicaStatus) {
        let has_alarm = |name: &str| newest.alarms.iter().any(|alarm| alarm == name);
        let disarm = Remedy::command(&["alarm", "disarm", "--namespace", &self.namespace.name]);
        if has_alarm("CORRUPT") {
            let finding = self.describe(Cause::Corrupt, "is marked as corrupt and rejects requests");
            self.add(finding.with_remedy(disarm.clone().after("check its data")));
        }

        let (used_bytes, quota_bytes) = (newest.used_bytes, newest.quota_bytes);
        if has_alarm("NOSPACE") {
            let finding = self.describe(Cause::QuotaExceeded, "has exceeded its quota and rejects writes");
            self.add(finding.with_remedy(disarm.after("free space or raise the quota")));
        } else if quota_bytes > 0 && quota_bytes.saturating_sub(used_bytes) < FREE_BYTES_MIN {
            let finding = self.describe(Cause::QuotaExceeded, &format!("has reached its quota of {quota_bytes} bytes"));
            self.add(finding.with_advice("free space or raise the quota"));
        } else if quota_bytes > 0 && used_bytes > quota_bytes / 100 * QUOTA_WARNING_PERCENT && !self.has(Cause::QuotaLow) {
            let usage = format!("it uses over {QUOTA_WARNING_PERCENT}% of its quota of {quota_bytes} bytes");
            self.add(Finding::new(Cause::QuotaLow, usage).with_advice("compact, delete keys or raise the quota"));
        }

        match self.namespace.health() {
            NamespaceHealth::Available if self.has(Cause::Corrupt) => self.namespace.set_health(NamespaceHealth::Corrupt),
            NamespaceHealth::Available if self.has(Cause::QuotaExceeded) => self.namespace.set_health(NamespaceHealth::Full),
            _ => {}
        }
    }

    fn check_protection(&mut self, newest: &ReplicaStatus, is_cluster_protected: Option<bool>) {
        let name = self.namespace.name.clone();
        match newest.auth_enabled.zip(is_cluster_protected) {
            // The members of a closed cluster report whom they admit.
            Some((false, true)) if !self.is_strict => self.add(open_namespace_warning(&name)),
            Some((true, false)) => self.add(open_cluster_warning(&name)),
            _ => {}
        }

        // Without a directory the kind is unknown, but a voter's own report of a store says whether auth is enabled.
        let lacks_users = newest.is_voter && newest.namespace_id != 0 && newest.auth_enabled.is_none() && name != DIRECTORY_NAME;
        if is_cluster_protected == Some(true) && !self.is_strict && self.listed.map_or(lacks_users, |listed| listed.kind == "tree") {
            let message = format!("authentication does not cover `{name}`: a tree is guarded only by its ACLs, which are open by default");
            self.add(
                Finding::new(Cause::Open, message)
                    .with_advice("restrict the ACLs of its nodes, or require logins with `concur auth strict on`"),
            );
        }

        let is_open = |tree: &NamespaceView| self.has(Cause::Open) || tree.spec.settings.or(&tree.configured_settings).open == Some(true);
        if let Some(tree) = self.listed.filter(|listed| self.is_strict && listed.kind == "tree" && !is_open(listed))
            && let Some(primary) = self.directory.and_then(|directory| directory.namespaces.iter().find(|listed| listed.is_primary))
            && let Some(node) = tree.voters.iter().find(|node| !primary.voters.contains(node) && !primary.learners.contains(node))
        {
            let message = format!("its users are refused at {node}, which has no copy of `{}` to verify them", primary.name);
            self.add(Finding::new(Cause::UsersRefused, message).with_advice("add that node to the primary namespace, or move the tree"));
        }

        if newest.has_copied_root_hash {
            let message = "its `root` has a copy of an operator's password, which a change of that password does not reach";
            self.add(Finding::new(Cause::CopiedRootHash, message).with_remedy(Remedy::command(&["operator", "convert", &name])));
        }
    }

    /// In a closed cluster, a namespace also needs the directory's quorum. The nodes' findings have the remedy.
    fn check_access_leases(&mut self) {
        let is_refused = self.replicas.iter().all(|(node, _)| has_cause(&node.findings, Cause::NodeCutOff));
        if is_refused && self.namespace.name != DIRECTORY_NAME && self.namespace.health() != NamespaceHealth::Lost {
            self.namespace.set_health(NamespaceHealth::NoQuorum);
        }
    }

    fn add_waits(&mut self) {
        let is_explained = self.has(Cause::MoveBlocked) || self.has(Cause::RegionLost);
        if let Some(NamespaceView { waiting: Some(reason), withdrawal, .. }) = self.listed.filter(|_| !is_explained) {
            let withdrawal = withdrawal.as_ref().map(|command| format!(" (to withdraw: `{command}`)")).unwrap_or_default();
            self.add(Finding::new(Cause::MoveWaiting, format!("it waits: {reason}{withdrawal}")));
        }
        // These waits advise commands that need the directory's quorum.
        if let Some(directory) = self.directory.filter(|directory| self.namespace.name == DIRECTORY_NAME && !directory.is_stale) {
            let scrubbing_nodes = directory.nodes.iter().filter(|node| is_in_routine_scrub(directory, node));
            let routine_waits = BTreeSet::from_iter(scrubbing_nodes.filter_map(NodeView::wait_line));
            for wait in directory.node_waits().into_iter().filter(|wait| !routine_waits.contains(wait)) {
                self.add(Finding::new(Cause::MoveWaiting, wait));
            }
        }
    }

    fn has(&self, cause: Cause) -> bool {
        has_cause(&self.findings, cause)
    }

    /// A finding whose message begins with this namespace.
    fn describe(&self, cause: Cause, predicate: &str) -> Finding {
        match self.namespace.name.as_str() {
            DIRECTORY_NAME => Finding::new(cause, format!("the directory {predicate}")),
            name => Finding::new(cause, format!("namespace {name} {predicate}")),
        }
    }

    /// Replaces an equal finding, which several members may report.
    fn add(&mut self, finding: impl Into<pb::Finding>) {
        let finding = pb::Finding { namespace: self.namespace.name.clone(), ..finding.into() };
        // A closed child has no users yet, and the keys that fill a sealed parent are served by its children.
        let is_expected = self.directory.is_some_and(|directory| match finding.known_cause() {
            Some(Cause::Open | Cause::UsersRefused) => directory.is_closed_child(&finding.namespace),
            Some(Cause::QuotaExceeded | Cause::QuotaLow) => directory.is_sealed_parent(&finding.namespace),
            _ => false,
        });
        if is_expected {
            return;
        }

        self.findings.retain(|other| other.text() != finding.text() || !(other.node.is_empty() || other.node == finding.node));
        self.findings.push(finding);
    }
}
