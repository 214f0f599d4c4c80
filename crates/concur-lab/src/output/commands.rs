//! The shell commands that apply recommendations to a running cluster.
//!
//! The planner behind `concur apply` chooses the steps and their order. This module describes the goal, and prints each step.

use crate::model::cluster_kind::{has_fixed_members, is_deployed, primary_name};
use crate::model::region_names::{cluster_region_names, is_valid_name};
use crate::model::search_space::DEFAULT_NAMESPACE;
use crate::search::comparison::Comparison;
use crate::search::deployment::assign_roles;
use crate::search::layout::SizedKeyspace;
use crate::search::recommended_survival::{recommended_survival, unnamed_zones_note};
use crate::search::result::Recommendation;
use concur::{Design, Level, Namespace, NamespaceKind, Region, System};
use concur_directory::apply::{Action, DesiredGroup, DesiredNamespace, Step, Voters};
use concur_directory::finding::quote_for_shell;
use concur_directory::{NamespaceSettings, NewNamespace, Placement, QuorumChoice, RegionRule};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The commands that apply recommendations to a running cluster, quoted for a POSIX shell. Its text form is a commented list.
///
/// The cluster needs nodes in the recommended regions. No command sets a namespace's volume or execution, or changes its order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ClusterCommands {
    /// The commands that declare the regions. They come first.
    pub regions: Vec<String>,
    /// The commands of each namespace.
    pub namespaces: Vec<NamespaceCommands>,
    /// The regions whose names `concur region add` refuses, and known cities in capitals, each with its name in the commands.
    pub renamed_regions: BTreeMap<String, String>,
}

/// The two ways to apply the recommendation for one namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct NamespaceCommands {
    /// The namespace.
    pub namespace: String,
    /// The commands that create it. Empty for `default`, which always exists.
    pub create: Vec<String>,
    /// The commands that change it, if it exists with the recommended order. Empty if today's system is kept.
    pub change: Vec<String>,
    /// The parts of the recommendation that the commands do not apply.
    pub limits: Vec<String>,
}

impl Comparison<'_> {
    /// The commands that apply the recommendations to a running cluster.
    pub fn commands(&self) -> ClusterCommands {
        let stated = &self.space.scenario.system;
        let is_unchanged = |name: &str| self.keeps_baseline() && name == DEFAULT_NAMESPACE;
        let mut commands = ClusterCommands::for_cluster(&self.system(), &self.recommendations(), Some(stated), is_unchanged);
        self.note_keyspaces(&mut commands);
        commands
    }

    /// Says that the commands leave out the keyspaces, which need more nodes too.
    fn note_keyspaces(&self, commands: &mut ClusterCommands) {
        for SizedKeyspace { name, namespace, .. } in self.keyspaces() {
            if let Some(own_commands) = commands.namespaces.iter_mut().find(|commands| commands.namespace == namespace) {
                own_commands.limits.push(format!("the keyspace {name} and its nodes come only from cluster.toml, by `concur apply`"));
            }
        }
    }
}

impl ClusterCommands {
    /// The commands for these recommendations. `system` supplies the regions' jurisdictions and the namespaces' read levels.
    /// The cluster is taken for a node list, unless `system` has fixed members.
    ///
    /// A namespace with a residency rule keeps it. Any other is restricted to its recommended regions, unless every node holds it.
    pub fn new(system: &System, recommendations: &[Recommendation]) -> Self {
        Self::for_cluster(system, recommendations, None, |_| false)
    }

    /// Whether there is nothing to run, because today's system is kept.
    pub fn is_empty(&self) -> bool {
        self.namespaces.iter().all(|namespace| namespace.change.is_empty())
    }

    /// The same, for the cluster that a scenario's system describes. The regions of its members exist, and keep any name.
    pub(crate) fn for_cluster(
        system: &System,
        recommendations: &[Recommendation],
        stated: Option<&System>,
        is_unchanged: impl Fn(&str) -> bool,
    ) -> Self {
        let changed = recommendations.iter().filter(|recommendation| !is_unchanged(&recommendation.namespace));
        let regions: BTreeSet<&String> =
            changed.flat_map(|recommendation| recommendation.regions.iter().chain(&recommendation.observers)).collect();
        let members = stated.map_or(&[][..], |stated| &stated.members);
        let renamed_regions = cluster_region_names(&regions, members);
        let cluster = TargetCluster { system, stated: stated.unwrap_or(system), renamed_regions: &renamed_regions };

        let add_region = |name: &String| {
            let jurisdictions: Vec<&str> = system.regions.get(name).into_iter().flat_map(Region::all_jurisdictions).collect();
            let flags = if jurisdictions.is_empty() { String::new() } else { flag("jurisdiction", &jurisdictions.join(",")) };
            let stated_region = system.regions.get(name).map(|zone| &zone.zone_of).filter(|region| !region.is_empty());
            let zone_flag = stated_region.map(|region| flag("zone-of", region)).unwrap_or_default();
            let name = cluster.region_name(name);
            is_valid_name(&name).then(|| command("region add", &name, &(flags + &zone_flag)))
        };
        let namespace_commands = |recommendation: &Recommendation| match is_unchanged(&recommendation.namespace) {
            true => NamespaceCommands { namespace: recommendation.namespace.clone(), ..NamespaceCommands::default() },
            false => cluster.namespace_commands(recommendation),
        };

        let regions = regions.into_iter().filter_map(add_region).collect();
        let namespaces = recommendations.iter().map(namespace_commands).collect();
        Self { regions, namespaces, renamed_regions }
    }
}

impl fmt::Display for ClusterCommands {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_empty() {
            return writeln!(f, "# The running cluster needs no change.");
        }
        let mut write_block = |comment: String, lines: &[String]| {
            writeln!(f, "# {}", comment.replace(char::is_control, " "))?;
            lines.iter().try_for_each(|line| writeln!(f, "{line}"))
        };
        write_block(
            "On a running cluster, declare the regions, and add nodes in them, with the same spelling and case:".into(),
            &self.regions,
        )?;
        self.renamed_regions.iter().try_for_each(|(old, new)| write_block(format!("Note: {new} stands for {old}."), &[]))?;
        for NamespaceCommands { namespace, create, change, limits } in self.namespaces.iter().filter(|it| !it.change.is_empty()) {
            if !create.is_empty() {
                write_block(format!("Create {namespace}:"), create)?;
            }
            write_block(
                if create.is_empty() { format!("Change {namespace}:") } else { format!("Or change {namespace}, if it exists:") },
                change,
            )?;
            limits.iter().try_for_each(|limit| write_block(format!("Note: {limit}."), &[]))?;
        }
        Ok(())
    }
}

/// What the lab knows about the cluster on which the commands will run.
struct TargetCluster<'a> {
    /// The recommended system.
    system: &'a System,
    /// The system as the user described it.
    stated: &'a System,
    renamed_regions: &'a BTreeMap<String, String>,
}

impl TargetCluster<'_> {
    fn namespace_commands(&self, recommendation: &Recommendation) -> NamespaceCommands {
        let name = &recommendation.namespace;
        let desired = self.desired_namespace(recommendation);
        let render = |steps: Vec<Step>| steps.iter().filter_map(|step| step_command(name, &step.action)).collect();

        let always_exists = name == DEFAULT_NAMESPACE || self.is_on_every_node(name);
        NamespaceCommands {
            namespace: name.clone(),
            create: if always_exists { Vec::new() } else { render(desired.creation_steps()) },
            change: render(desired.steps_from_any_state()),
            limits: self.limits(recommendation),
        }
    }

    fn desired_namespace(&self, recommendation: &Recommendation) -> DesiredNamespace {
        let name = &recommendation.namespace;
        let configured = self.system.namespaces.iter().find(|configured| configured.name == *name);
        let tree = configured.filter(|configured| configured.kind == NamespaceKind::Tree);

        let mut group = DesiredGroup::new(recommendation.strategy);
        group.quorums = Some(match recommendation.quorums {
            _ if recommendation.quorums_by_region => QuorumChoice::ByRegion,
            Some((prepare, accept, fast)) => QuorumChoice::Sizes { prepare: prepare as u64, accept: accept as u64, fast: fast as u64 },
            None => QuorumChoice::Majority,
        });
        self.place(&mut group, recommendation);

        // A file without a level must not reset that of a running namespace.
        let level = configured.map_or(self.system.reads, |configured| Some(configured.reads));
        group.settings.reads = level.filter(|level| *level != Level::Strong).map(|level| level.to_string());
        group.settings.lead = Some(self.lead(recommendation, configured));
        group.settings.zookeeper_port = tree.and_then(|tree| tree.zookeeper_port);

        let kind = if tree.is_some() { "tree" } else { "" };
        DesiredNamespace { name: name.clone(), kind: kind.into(), is_per_key: recommendation.order != "total", txn_scope: None, group }
    }

    /// Sets the voters, the observers and the rule.
    fn place(&self, group: &mut DesiredGroup, recommendation: &Recommendation) {
        let Recommendation { namespace, regions, jurisdiction, .. } = recommendation;
        if self.is_on_every_node(namespace) {
            group.voters = Some(Voters::Preferred(regions.iter().map(|region| self.region_name(region)).collect()));
            return;
        }

        let observers = if self.knows_node_names() { recommendation.observers.clone() } else { Vec::new() };
        let allowed_regions: BTreeSet<String> = regions.iter().chain(&observers).map(|region| self.region_name(region)).collect();
        let stated_rule = self.stated.namespaces.iter().find(|stated| stated.name == *namespace && !stated.regions.is_empty());
        group.regions = Some(match (jurisdiction, stated_rule) {
            (Some(jurisdiction), _) => RegionRule::Jurisdiction(jurisdiction.clone()),
            (None, Some(stated)) => RegionRule::Regions(stated.regions.clone()),
            (None, None) => RegionRule::Regions(allowed_regions.into_iter().collect()),
        });

        let design = Design { regions: regions.clone(), observers, ..Design::default() };
        let (voter_names, observer_names) = assign_roles(&self.system.members, &design);
        group.observers = Some(observer_names.into_iter().collect());
        group.voters = Some(if design.observers.is_empty() {
            let survive = recommended_survival(self.stated, recommendation);
            Voters::Planned { replicas: regions.len() as u32, survive }
        } else {
            // The cluster would also place voters in the observers' regions.
            Voters::Pinned(voter_names.into_iter().collect())
        });
    }

    /// The leader's region and that of its successor.
    fn lead(&self, recommendation: &Recommendation, configured: Option<&Namespace>) -> Vec<String> {
        let Some(leader) = &recommendation.leader else { return Vec::new() };
        let preferred = configured.map(|configured| &configured.lead).filter(|lead| !lead.is_empty()).unwrap_or(&self.system.lead);
        let successor = preferred.iter().find(|region| *region != leader && recommendation.regions.contains(region));
        std::iter::once(leader).chain(successor).map(|region| self.region_name(region)).collect()
    }

    fn limits(&self, recommendation: &Recommendation) -> Vec<String> {
        let Recommendation { namespace, order, volume, execution, .. } = recommendation;
        let mut limits = self.placement_limits(recommendation);

        limits.extend(unnamed_zones_note(self.stated, recommendation));
        if self.system.namespaces.iter().any(|configured| configured.name == *namespace && configured.local_reads.is_some()) {
            limits.push(format!("no flag sets `local_reads`, so {namespace} gets it only from the file, by `concur apply`"));
        }
        if *order != "total" {
            limits.push(format!("{namespace} is ordered {order}, and an existing namespace cannot change its order"));
        }
        if (*volume, *execution) != ("broadcast", "on-commit") {
            limits.push(format!(
                "the volume ({volume}) and the execution ({execution}) of {namespace} come from the nodes' configuration file"
            ));
        }
        limits
    }

    fn placement_limits(&self, recommendation: &Recommendation) -> Vec<String> {
        let Recommendation { namespace, regions, observers, jurisdiction, .. } = recommendation;
        let mut limits = Vec::new();

        if self.is_on_every_node(namespace) {
            if !observers.is_empty() {
                limits.push(format!("every other node observes {namespace}, so add nodes in {}", observers.join(", ")));
            }
            return limits;
        }

        if !observers.is_empty() && self.knows_node_names() {
            limits.push(format!("the nodes of {namespace} have their names from system.toml; substitute yours in the same regions"));
            return limits;
        }

        if !observers.is_empty() {
            limits.push(format!("observers need the names of nodes, so only the file gives {namespace} those in {}", observers.join(", ")));
        }
        let voter_counts: BTreeSet<usize> = regions.iter().map(|region| regions.iter().filter(|other| *other == region).count()).collect();
        let has_stated_regions = self.stated.namespaces.iter().any(|stated| stated.name == *namespace && !stated.regions.is_empty());
        if jurisdiction.is_some() || has_stated_regions || voter_counts.len() > 1 {
            limits.push(format!("the planner chooses the nodes of {namespace}; to get exactly {}, pass --members", regions.join(", ")));
        }
        limits
    }

    /// Whether a namespace is the primary one of a node list.
    fn is_on_every_node(&self, namespace: &str) -> bool {
        let primary = if is_deployed(self.stated) { primary_name(self.stated) } else { DEFAULT_NAMESPACE };
        namespace == primary && !has_fixed_members(self.stated)
    }

    fn knows_node_names(&self) -> bool {
        !self.stated.members.is_empty()
    }

    fn region_name(&self, region: &str) -> String {
        self.renamed_regions.get(region).map_or(region, String::as_str).to_owned()
    }
}

/// The command for one of the planner's steps. It can be repeated. `None` for a step that no recommendation leads to.
fn step_command(namespace: &str, action: &Action) -> Option<String> {
    let selector = flag("namespace", namespace) + " --if-different";
    let set = |flags: String| command("namespace set", namespace, &flags);

    Some(match action {
        Action::Create(new) => command("namespace create", namespace, &creation_flags(new)),
        Action::Place(update) => {
            let members = update.members.as_deref().unwrap_or_default();
            set(placement_flags(update.placement.as_ref(), members) + &update.regions.as_ref().map(rule_flag).unwrap_or_default())
        }
        Action::PreferVoters(voters) => set(flag("voters", &voters.join(","))),
        Action::SetObservers(observers) => set(flag("observers", &observers.join(","))),
        Action::Switch { strategy, .. } => command("strategy switch", strategy, &selector),
        Action::SetQuorums { quorums, .. } => quorums_command(*quorums, &selector),
        Action::Configure(settings) => set(settings_flags(settings)),
        _ => return None,
    })
}

fn creation_flags(new: &NewNamespace) -> String {
    let mut flags = String::new();
    if !new.kind.is_empty() {
        flags += &flag("kind", &new.kind);
    }
    if let Some(port) = new.settings.zookeeper_port {
        flags += &flag("zookeeper-port", &port.to_string());
    }

    flags += &flag("strategy", &new.strategy);
    flags += &flag("order", if new.is_per_key { "per-key" } else { "total" });
    flags += &placement_flags(Some(&new.placement), &new.members);
    flags += &rule_flag(&new.regions);
    if !new.observers.is_empty() {
        flags += &flag("observers", &new.observers.join(","));
    }
    flags + &settings_flags(&new.settings)
}

fn placement_flags(placement: Option<&Placement>, members: &[String]) -> String {
    match placement {
        _ if !members.is_empty() => flag("members", &members.join(",")),
        Some(Placement::Planned { replicas, survive }) => flag("replicas", &replicas.to_string()) + &flag("survive", survive.name()),
        _ => String::new(),
    }
}

fn rule_flag(rule: &RegionRule) -> String {
    match rule {
        RegionRule::Jurisdiction(jurisdiction) => flag("jurisdiction", jurisdiction),
        RegionRule::Regions(regions) => flag("regions", &regions.join(",")),
        _ => String::new(),
    }
}

/// The settings that the lab recommends. A tree that exists keeps its port.
fn settings_flags(settings: &NamespaceSettings) -> String {
    let lead = settings.lead.as_ref().map(|lead| flag("lead", &lead.join(",")));
    let reads = settings.reads.as_ref().map(|level| flag("reads", level));
    lead.into_iter().chain(reads).collect()
}

/// `concur quorums set`, followed by `flags`.
pub(crate) fn quorums_command(quorums: QuorumChoice, flags: &str) -> String {
    match quorums {
        QuorumChoice::Sizes { prepare, accept, fast } => {
            format!("concur quorums set --prepare {prepare} --accept {accept} --fast {fast}{flags}")
        }
        QuorumChoice::ByRegion => format!("concur quorums set --by region{flags}"),
        _ => format!("concur quorums set --by majority{flags}"),
    }
}

/// A `concur` command. An argument that begins with a dash goes last, so that it is not read as a flag.
pub(crate) fn command(subcommand: &str, argument: &str, flags: &str) -> String {
    match argument.starts_with('-') {
        true => format!("concur {subcommand}{flags} -- {}", quote_for_shell(argument)),
        false => format!("concur {subcommand} {}{flags}", quote_for_shell(argument)),
    }
}

/// A flag and its value, with a space in front.
pub(crate) fn flag(name: &str, value: &str) -> String {
    format!(" --{name}{}{}", if value.starts_with('-') { '=' } else { ' ' }, quote_for_shell(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_quoted_for_a_shell_and_never_read_as_flags() {
        assert_eq!(command("region add", "eu-west-1", &flag("lead", "")), "concur region add eu-west-1 --lead ''");
        assert_eq!(command("region add", "it's $HOME; *", ""), r#"concur region add "it's "'$HOME; *'"#);
        assert_eq!(command("region add", "-x", &flag("jurisdiction", "-y")), "concur region add --jurisdiction=-y -- -x");
    }
}
