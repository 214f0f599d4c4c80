//! The rules for namespaces that are not placed as their `survive` or their `lead` asks.
//!
//! All are warnings, because the namespace serves. Their messages do not name it, so that a verdict can state each once.

use super::links::BrokenLinks;
use super::reach::describe_absence;
use super::region_loss::region_name;
use super::reports::ReportedFinding;
use crate::health::finding::{Cause, Finding, Remedy};
use crate::placement::failure_domains::Tolerance;
use crate::tie_break::has_plain_majorities;
use crate::{
    Availability, ClusterView, Directory, FailureDomains, Lifecycle, Namespace, NamespaceState, NodeState, Placement, ProtectionGap,
    Survival, UnmetNeeds,
};
use concur_base::helpers::pluralise;
use concur_base::{Epoch, GroupId, Strategy};
use concur_peers::{Configuration, GEOGRAPHY_LEVEL, Member, Role};
use concur_proto::concur::admin::v1::{self as pb, NodeHealth, NodeStatus};
use std::collections::{BTreeMap, BTreeSet};

const WAIT_ADVICE: &str = "do not take a region down until this warning has ended";
const LINK_ADVICE: &str = "check their network, peer certificates and logs";

/// What a node knows of where the namespaces are, and of which nodes run.
#[doc(hidden)]
#[derive(Debug)]
pub struct PlacementSurvey<'a> {
    /// The node's copy of the directory.
    pub directory: &'a Directory,
    /// The configuration of the directory's own group.
    pub directory_members: &'a Configuration,
    /// The nodes that it cannot reach.
    pub availability: &'a Availability,
    /// The nodes' reports. A node that is connected and has sent none is assumed to be up to date.
    pub reports: &'a [NodeStatus],
    /// Looks up a strategy by name.
    pub find_strategy: fn(&str) -> Option<Strategy>,
}

impl PlacementSurvey<'_> {
    /// The [unmet needs](Cause::is_unmet_need) of all namespaces.
    pub fn findings(&self) -> Vec<Finding> {
        let domains = self.directory.failure_domains();
        let voting_epochs = self.voting_epochs();
        let links = BrokenLinks::of(self.reports);
        let unmet_needs = self.directory.unmet_needs(self.availability);

        let mut findings = Vec::new();
        for (id, namespace) in self.directory.live_namespaces().filter(|(_, namespace)| namespace.lifecycle == Lifecycle::Ready) {
            let needs = unmet_needs.get(&id);
            let unmet_tolerance = needs.and_then(|needs| self.check_tolerance(namespace, needs, &domains));
            let unmet_tolerance = unmet_tolerance.or_else(|| self.check_survivors(namespace, &domains, &links));
            let survival = match namespace.spec.placement {
                Placement::Planned { survive: Survival::EitherRegion, .. } => {
                    self.check_tie_break(id, namespace, &domains, &voting_epochs, &links)
                }
                Placement::Planned { survive: Survival::Region, .. } => self.check_zones(namespace, &domains).or(unmet_tolerance),
                _ => unmet_tolerance,
            };
            let lead = needs.and_then(|needs| self.check_lead(namespace, needs));
            findings.extend(survival.into_iter().chain(lead).map(|finding| finding.in_namespace(&namespace.name)));
        }
        findings.sort_by(|a, b| a.namespace.cmp(&b.namespace));
        findings
    }

    fn check_tolerance(&self, namespace: &Namespace, needs: &UnmetNeeds, domains: &FailureDomains) -> Option<Finding> {
        let survive = needs.survival?.name();
        let tolerance = domains.tolerance_of_labels(self.voter_labels(&namespace.configuration));
        if namespace.spec.placement == Placement::Pinned {
            return Some(self.describe_primary_tolerance(namespace, needs, tolerance));
        }

        let message = format!("it does not meet `survive = \"{survive}\"`: its voters survive {tolerance}");
        let order = self.reorder(namespace, &["--survive", survive]);
        let remedy = choose_remedy(needs, order, &format!("add or start allowed nodes in further {survive}s, or change its `survive`"));
        Some(Finding::new(Cause::ToleranceUnmet, message).with_remedy(remedy))
    }

    /// Warns if the voters that the loss of a region or a zone leaves would form no quorum, because they do not reach each other.
    fn check_survivors(&self, namespace: &Namespace, domains: &FailureDomains, links: &BrokenLinks<'_>) -> Option<Finding> {
        let Placement::Planned { survive: survive @ (Survival::Region | Survival::Zone), .. } = namespace.spec.placement else {
            return None;
        };
        let configuration = &namespace.configuration;
        if !has_plain_majorities(configuration) {
            return None;
        }

        self.voter_labels(configuration).into_iter().find_map(|label| {
            let is_lost = |other: &str| match survive {
                Survival::Zone => domains.zone_of(other) == domains.zone_of(label),
                _ => domains.region_of(other) == domains.region_of(label),
            };
            let [first, second] = self.find_split(configuration, is_lost, links)?;
            let lost = if survive == Survival::Zone { label } else { region_name(domains, label) };
            let message = format!("the loss of {lost} could stop it now, because {first} and {second} do not reach each other");
            Some(Finding::new(Cause::ToleranceUnmet, message).with_advice(LINK_ADVICE))
        })
    }

    /// The namespace that is on every node has no `survive`. Stating its rule, which can only be any region, starts its repair.
    fn describe_primary_tolerance(&self, namespace: &Namespace, needs: &UnmetNeeds, tolerance: Tolerance) -> Finding {
        let message = format!("its nodes are in three or more regions, but its voters survive {tolerance}");
        let order = self.reorder(namespace, &["--any-region"]);
        let remedy = choose_remedy(needs, order, "start or reconnect the missing nodes");
        Finding::new(Cause::ToleranceUnmet, message).with_remedy(remedy)
    }

    fn check_lead(&self, namespace: &Namespace, needs: &UnmetNeeds) -> Option<Finding> {
        let message = format!("its `lead` prefers {}, where it has no voter", needs.lead.as_ref()?);
        let order = self.reorder(namespace, &["--lead", &namespace.spec.settings.lead.as_ref()?.join(",")]);
        let remedy = choose_remedy(needs, order, "add or start a node there that its rule and its `survive` allow, or change its `lead`");
        Some(Finding::new(Cause::LeadUnmet, message).with_remedy(remedy))
    }

    /// Earlier releases took zones for regions, so `survive = "region"` stays valid on the zones of too few regions.
    fn check_zones(&self, namespace: &Namespace, domains: &FailureDomains) -> Option<Finding> {
        let nodes = self
            .directory
            .nodes
            .iter()
            .filter(|(name, node)| node.state != NodeState::Leaving && self.directory.allows_node(&namespace.spec.regions, name));
        let labels = Vec::from_iter(nodes.map(|(_, node)| node.region.as_str()));
        let survives_only_zone = domains.attainable(Survival::Region, labels.iter().copied()) == Survival::Zone
            && domains.meets(self.voter_labels(&namespace.configuration), Survival::Zone);
        if !survives_only_zone {
            return None;
        }

        let regions = pluralise(domains.region_count(labels), "region");
        let message = format!("it survives the loss of a zone, but not of a region, because its allowed nodes are in {regions}");
        let remedy = self.reorder(namespace, &["--survive", Survival::Zone.name()]).only_if("a zone is enough");
        Some(
            Finding::new(Cause::SurvivesZoneOnly, message).with_remedy(remedy.as_alternative_to("add nodes until there are three regions")),
        )
    }

    /// Warns unless the loss of either region would now cost the namespace neither a write nor its availability.
    fn check_tie_break(
        &self,
        id: GroupId,
        namespace: &Namespace,
        domains: &FailureDomains,
        voting_epochs: &BTreeMap<(&str, u64), Epoch>,
        links: &BrokenLinks<'_>,
    ) -> Option<Finding> {
        let configuration = &namespace.configuration;
        let voting_epoch = |node: &str| match self.report(node).map(NodeStatus::health) {
            _ if self.is_down(node) => None,
            None | Some(NodeHealth::Unknown) => Some(configuration.epoch),
            Some(_) => voting_epochs.get(&(node, id.0)).copied(),
        };
        let gap = self.directory.protection_gap(id, self.directory_members, self.find_strategy, voting_epoch);

        let future_voters = configuration.members.iter().filter(|member| member.role != Role::Observer);
        let down_members = Vec::from_iter(future_voters.map(|member| member.name.as_str()).filter(|name| self.is_down(name)));
        let is_catching_up = |member: &&Member| matches!(member.role, Role::Promised { .. });
        let (reason, advice) = match gap {
            None | Some(ProtectionGap::DirectoryNeedsRegion(_) | ProtectionGap::PrimaryNeedsRegion(_)) => {
                let broken_link = || Some((self.check_links(configuration, domains, links)?, Some(LINK_ADVICE)));
                self.check_third_site(configuration, domains).or_else(broken_link)?
            }
            Some(ProtectionGap::BeingReplaced) => return None,
            Some(gap @ ProtectionGap::UnsupportedQuorums) => (gap.to_string(), Some("switch it back to such a strategy and quorums")),
            Some(_) if !down_members.is_empty() => (self.describe_down(&down_members), None),
            Some(gap) => match configuration.members.iter().find(is_catching_up) {
                Some(member) => (format!("{} does not vote yet", member.name), None),
                None => (gap.to_string(), None),
            },
        };

        let finding = Finding::new(Cause::TieBreakUnready, format!("the loss of a region could stop it now, because {reason}"));
        Some(finding.with_advice(advice.unwrap_or(WAIT_ADVICE)))
    }

    /// Why the directory or the primary namespace would stop with one of a namespace's regions, and the advice. Voters that are down
    /// count as lost.
    fn check_third_site(&self, configuration: &Configuration, domains: &FailureDomains) -> Option<(String, Option<&'static str>)> {
        let labels = self.voter_labels(configuration);

        let needs_region = |group: &Configuration, lost_label: &str| {
            let voters = group.members.iter().filter(|member| member.role.votes());
            let labels = voters.map(|voter| if self.is_down(&voter.name) { lost_label } else { self.directory.member_label(voter) });
            !domains.survives_region(labels, lost_label)
        };
        let find_need = |(name, group)| Some((name, group, *labels.iter().find(|label| needs_region(group, label))?));
        let (name, group, label) = self.shared_groups().into_iter().find_map(find_need)?;
        let dependency = format!("{name} would lose its quorum with {}", region_name(domains, label));

        // The cluster moves the votes of a third site that stays down, so its nodes count even if they no longer vote.
        let is_at_third_site = |label: &str| labels.iter().all(|own| domains.region_of(own) != domains.region_of(label));
        let third_site = Vec::from_iter(self.directory.nodes.iter().filter(|(_, node)| is_at_third_site(&node.region)));
        let third_site = Vec::from_iter(third_site.into_iter().map(|(name, _)| name.as_str()));
        let down_voters = group.members.iter().filter(|member| member.role.votes() && self.is_down(&member.name));
        let down_voters = Vec::from_iter(down_voters.map(|voter| voter.name.as_str()));

        Some(if third_site.is_empty() {
            (format!("no node is at a third site, and {dependency}"), Some("add a node outside its two regions"))
        } else if third_site.iter().all(|node| self.is_down(node)) {
            let state = describe_absence(third_site.iter().copied(), self.reports);
            (format!("the third site is {state} ({}), and {dependency}", third_site.join(", ")), None)
        } else if !down_voters.is_empty() {
            (format!("{}, and {dependency}", self.describe_down(&down_voters)), None)
        } else {
            (dependency, Some("if that lasts, give the primary namespace `voters` in both regions and at the third site"))
        })
    }

    /// Why one region could not take over although all its nodes run. Its pair must reach each other and the directory's quorum.
    fn check_links(&self, configuration: &Configuration, domains: &FailureDomains, links: &BrokenLinks<'_>) -> Option<String> {
        self.voter_labels(configuration).into_iter().find_map(|label| {
            let is_lost = |other: &str| domains.region_of(other) == domains.region_of(label);
            let region = region_name(domains, label);

            let pair = self.surviving_voters(configuration, is_lost);
            if let Some([first, second]) = links.find_among(&pair) {
                return Some(format!("{first} and {second} do not reach each other, and could not take over from {region}"));
            }
            for (name, group) in self.shared_groups() {
                if let Some([first, second]) = self.find_split(group, is_lost, links) {
                    return Some(format!("{first} and {second} do not reach each other, and {name} would lose its quorum with {region}"));
                }
            }

            let arbiters = self.surviving_voters(self.directory_members, is_lost);
            let isolated = pair.iter().find(|voter| arbiters.iter().all(|arbiter| links.is_broken(voter, arbiter)))?;
            Some(format!("{isolated} reaches no voter of the directory outside {region}"))
        })
    }

    /// Two surviving voters whose broken link leaves a group without a connected majority.
    fn find_split<'g>(&self, group: &'g Configuration, is_lost: impl Fn(&str) -> bool, links: &BrokenLinks<'_>) -> Option<[&'g str; 2]> {
        let survivors = self.surviving_voters(group, is_lost);
        let voter_count = group.members.iter().filter(|member| member.role.votes()).count();
        links.find_among(&survivors).filter(|_| !links.leave_majority(&survivors, voter_count))
    }

    /// The running voters of a group whose labels are not lost.
    fn surviving_voters<'g>(&self, group: &'g Configuration, is_lost: impl Fn(&str) -> bool) -> Vec<&'g str> {
        let voters = group.members.iter().filter(|member| member.role.votes());
        let survivors = voters.filter(|voter| !is_lost(self.directory.member_label(voter)) && !self.is_down(&voter.name));
        survivors.map(|voter| voter.name.as_str()).collect()
    }

    /// The groups that every namespace needs: the directory, which breaks ties, and the primary namespace, which has the users.
    fn shared_groups(&self) -> Vec<(&str, &Configuration)> {
        let primary = self.directory.primary_namespace().map(|(_, primary)| (primary.name.as_str(), &primary.configuration));
        [("the directory", self.directory_members)].into_iter().chain(primary).collect()
    }

    /// The command that states one key of a namespace's placement, after which the cluster keeps the namespace right by itself.
    fn reorder(&self, namespace: &Namespace, flags: &[&str]) -> Remedy {
        let remedy = match self.directory.keyspace_of(&namespace.name) {
            // Without its route, the command would change the keyspace's other routes too.
            Some(keyspace) => {
                Remedy::default().described_as(format!("run `concur keyspace set {keyspace} --route PREFIX {}`", flags.join(" ")))
            }
            None => Remedy::command(&[&["namespace", "set", &namespace.name], flags].concat()),
        };
        if self.directory_members.level < GEOGRAPHY_LEVEL { remedy.after("upgrade every node") } else { remedy }
    }

    /// The epoch in which each reported replica votes, by its node and its namespace's id.
    fn voting_epochs(&self) -> BTreeMap<(&str, u64), Epoch> {
        let mut epochs = BTreeMap::new();
        for node in self.reports {
            for replica in node.replicas.iter().filter(|replica| replica.is_voter) {
                epochs.insert((node.name.as_str(), replica.namespace_id), Epoch(replica.epoch));
            }
        }
        epochs
    }

    fn voter_labels<'a>(&'a self, configuration: &'a Configuration) -> Vec<&'a str> {
        let voters = configuration.members.iter().filter(|member| member.role.votes());
        voters.map(|voter| self.directory.member_label(voter)).collect()
    }

    fn report(&self, node: &str) -> Option<&NodeStatus> {
        self.reports.iter().find(|report| report.name == node)
    }

    /// A report outweighs this node's own lack of a connection.
    fn is_down(&self, node: &str) -> bool {
        match self.report(node).map(NodeStatus::health) {
            Some(NodeHealth::Healthy | NodeHealth::Degraded) => false,
            Some(NodeHealth::Unreachable) => true,
            Some(NodeHealth::Unknown) | None => self.availability.unreachable.contains(node),
        }
    }

    fn describe_down(&self, nodes: &[&str]) -> String {
        let verb = if nodes.len() == 1 { "is" } else { "are" };
        format!("{} {verb} {}", nodes.join(" and "), describe_absence(nodes.iter().copied(), self.reports))
    }
}

/// Warns of each namespace that must survive either region, if the absence of a warning does not prove that it is protected.
///
/// A copy of the directory that no quorum has confirmed may lack a grant. An earlier assessment of the same status, whose findings are
/// `earlier_findings`, may have [dropped](drop_consequences) the warning for a cause that further reports have since disproved.
pub(super) fn add_unknown_protections(unmet_needs: &mut Vec<pb::Finding>, earlier_findings: &[pb::Finding], view: &ClusterView) {
    let interrupted = namespaces_with(earlier_findings, is_interruption);
    for name in two_region_namespaces(view) {
        let is_warning = |need: &pb::Finding| need.namespace == *name && need.known_cause() == Some(Cause::TieBreakUnready);
        if unmet_needs.iter().any(is_warning) {
            continue;
        }

        let reason = if view.is_stale {
            "the directory's quorum did not answer"
        } else if interrupted.contains(name) {
            "the node that was asked did not reach all its voters"
        } else {
            continue;
        };
        unmet_needs.push(unknown_protection(name, reason).into());
    }
}

/// The warnings that take the place of a [`PlacementSurvey`] in a status that no node has assessed.
#[doc(hidden)]
pub fn unchecked_protections(view: &ClusterView) -> Vec<Finding> {
    two_region_namespaces(view).map(|name| unknown_protection(name, "no node gave this user its assessment")).collect()
}

/// The names of the namespaces that serve and must survive the loss of either region.
fn two_region_namespaces(view: &ClusterView) -> impl Iterator<Item = &String> {
    let serving = view.namespaces.iter().filter(|namespace| matches!(namespace.state, NamespaceState::Ready | NamespaceState::Moving));
    serving.filter(|namespace| namespace.spec.placement.survives_either_region()).map(|namespace| &namespace.name)
}

fn unknown_protection(namespace: &str, reason: &str) -> Finding {
    let message = format!("it is not known to survive the loss of a region now, because {reason}");
    Finding::new(Cause::TieBreakUnready, message).with_advice(WAIT_ADVICE).in_namespace(namespace)
}

/// Drops the unmet needs of the namespaces that have a finding with the same cause and a better remedy.
pub(super) fn drop_consequences(unmet_needs: &mut Vec<pb::Finding>, findings: &[pb::Finding]) {
    let interrupted = namespaces_with(findings, is_interruption);
    let blocked = namespaces_with(findings, |cause| cause == Cause::MoveBlocked);
    unmet_needs.retain(|need| {
        // A blocked move does not tell whether a region may fail now.
        let awaits_move = blocked.contains(&need.namespace) && need.known_cause() != Some(Cause::TieBreakUnready);
        !awaits_move && !interrupted.contains(&need.namespace)
    });
}

fn is_interruption(cause: Cause) -> bool {
    cause.is_outage() || cause == Cause::RegionLost
}

fn namespaces_with(findings: &[pb::Finding], is_selected: fn(Cause) -> bool) -> BTreeSet<&String> {
    findings.iter().filter(|finding| finding.known_cause().is_some_and(is_selected)).map(|finding| &finding.namespace).collect()
}

/// `order` starts a repair that waits for an operator, and `advice` applies if no move can help.
fn choose_remedy(needs: &UnmetNeeds, order: Remedy, advice: &str) -> Remedy {
    if needs.awaits_order {
        let description = format!("{}; `concur apply` repairs every namespace of its file", order.description);
        return order.described_as(description);
    }
    Remedy::default().described_as(if needs.is_repairable { "the cluster will move it by itself" } else { advice })
}
