//! The shell commands that apply recommendations to a running cluster.

use crate::deployment::assign_roles;
use crate::result::Recommendation;
use crate::search_space::DEFAULT_NAMESPACE;
use concur::regions::canonical_name;
use concur::{Design, Member, NamespaceKind, System};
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

impl ClusterCommands {
    /// The commands for these recommendations. `system` supplies the regions' jurisdictions and the namespaces' read levels.
    ///
    /// A namespace with a jurisdiction gets that as its rule. Any other is restricted to its recommended regions.
    pub fn new(system: &System, recommendations: &[Recommendation]) -> Self {
        Self::for_members(system, recommendations, &[], |_| false)
    }

    /// Whether there is nothing to run, because today's system is kept.
    pub fn is_empty(&self) -> bool {
        self.namespaces.iter().all(|namespace| namespace.change.is_empty())
    }

    /// The same, for a cluster that already has these members. Their regions came from a file, and keep any name.
    pub(crate) fn for_members(
        system: &System,
        recommendations: &[Recommendation],
        members: &[Member],
        is_unchanged: impl Fn(&str) -> bool,
    ) -> Self {
        let changed = recommendations.iter().filter(|recommendation| !is_unchanged(&recommendation.namespace));
        let regions: BTreeSet<&String> =
            changed.flat_map(|recommendation| recommendation.regions.iter().chain(&recommendation.observers)).collect();
        let is_refused = |name: &str| to_valid_name(name) != name;
        let new_regions =
            regions.iter().filter(|name| cluster_spelling(name) != ***name && members.iter().all(|member| member.region != ***name));
        let mut renamed_regions = BTreeMap::<String, String>::new();
        for &name in new_regions {
            // Two regions under one name would share their jurisdictions.
            let stem = cluster_spelling(name);
            let mut choices = std::iter::once(stem.clone()).chain((2..=regions.len() + 1).map(|number| format!("{stem:.60}-{number}")));
            let unused = choices.find(|choice| !regions.contains(choice) && renamed_regions.values().all(|taken| taken != choice));
            renamed_regions.extend(unused.map(|choice| (name.clone(), choice)));
        }
        let add_region = |name: &String| {
            let declared = system.regions.get(name).filter(|region| !region.jurisdiction.is_empty());
            let flags = declared.map(|region| flag("jurisdiction", &region.jurisdiction)).unwrap_or_default();
            let name = renamed_regions.get(name).unwrap_or(name);
            (!is_refused(name)).then(|| command("region add", name, &flags))
        };
        Self {
            regions: regions.into_iter().filter_map(add_region).collect(),
            namespaces: recommendations
                .iter()
                .map(|recommendation| match is_unchanged(&recommendation.namespace) {
                    true => NamespaceCommands { namespace: recommendation.namespace.clone(), ..NamespaceCommands::default() },
                    false => NamespaceCommands::new(system, recommendation, &renamed_regions),
                })
                .collect(),
            renamed_regions,
        }
    }
}

/// A region's name in a cluster. The lab accepts a known city in any letter case, but to a cluster `Frankfurt` is not `frankfurt`.
fn cluster_spelling(name: &str) -> String {
    if to_valid_name(name) != name {
        return to_valid_name(canonical_name(name));
    }
    if concur::regions::find(name).is_some() { name.to_ascii_lowercase() } else { name.into() }
}

impl NamespaceCommands {
    fn new(system: &System, recommendation: &Recommendation, renamed_regions: &BTreeMap<String, String>) -> Self {
        let Recommendation { namespace: name, strategy, order, .. } = recommendation;
        let (specification, selector) =
            (specification_flags(system, recommendation, renamed_regions), flag("namespace", name) + " --if-different");
        let set_quorums = quorum_flags(recommendation).map(|flags| format!("concur quorums set{flags}{selector}"));
        // A node that still votes would satisfy the list of observers and then leave, so the list follows the voters.
        let set_observers = command("namespace set", name, &flag("observers", &node_names(system, recommendation).1.join(",")));
        let (mut create, mut limits) = (Vec::new(), limits(recommendation));
        if name == DEFAULT_NAMESPACE {
            let stand_in = Recommendation { namespace: crate::namespaces::unused_name(system, "app"), ..recommendation.clone() };
            let commands = Self::new(system, &stand_in, renamed_regions).create.join(" && ");
            limits.push(format!("under --nodes, {name} refuses a placement, so keep its data in another namespace instead: `{commands}`"));
        } else {
            let tree = system.namespaces.iter().find(|namespace| namespace.name == *name && namespace.kind == NamespaceKind::Tree);
            let mut kind = tree.map(|_| flag("kind", "tree")).unwrap_or_default();
            kind.extend(tree.and_then(|tree| tree.zookeeper_port).map(|port| flag("zookeeper-port", &port.to_string())));
            create.push(command("namespace create", name, &(kind + &flag("strategy", strategy) + &flag("order", order) + &specification)));
            create.extend((!recommendation.observers.is_empty()).then(|| set_observers.clone()));
            create.extend(set_quorums.clone());
        }
        // Custom quorums may suit neither the new strategy nor the new voters.
        let mut change = vec![
            format!("concur quorums set --by majority{selector}"),
            command("strategy switch", strategy, &selector),
            command("namespace set", name, &specification),
        ];
        change.push(set_observers);
        change.extend(set_quorums);
        Self { namespace: name.clone(), create, change, limits }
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

/// The flags that `namespace create` and `namespace set` share.
fn specification_flags(system: &System, recommendation: &Recommendation, renamed_regions: &BTreeMap<String, String>) -> String {
    let rename = |region: &String| renamed_regions.get(region).unwrap_or(region).clone();
    let Recommendation { namespace, regions, observers, jurisdiction, leader, critical_regions, .. } = recommendation;
    let counts = replica_counts(recommendation);
    // The planner judges survival by the strategy's own quorums.
    let survives_region = critical_regions.is_empty() && counts.iter().all(|(_, count)| count * 2 < regions.len());
    let rule = match jurisdiction {
        Some(jurisdiction) => flag("jurisdiction", jurisdiction),
        None => flag("regions", &Vec::from_iter(BTreeSet::from_iter(regions.iter().chain(observers).map(rename))).join(",")),
    };
    let configured = system.namespaces.iter().find(|configured| configured.name == *namespace);
    // A file without a level must not reset that of a running namespace.
    let level = configured.map(|configured| configured.read_level()).filter(|level| *level != concur::Freshness::Strong);
    let reads = level.map(|level| flag("reads", &level.to_string()));
    let placement = if observers.is_empty() {
        flag("replicas", &regions.len().to_string()) + &flag("survive", if survives_region { "region" } else { "node" })
    } else {
        // The planner would also place voters in the observers' regions.
        flag("members", &node_names(system, recommendation).0.join(","))
    };

    let preferred = configured.map(|configured| &configured.lead).filter(|lead| !lead.is_empty()).unwrap_or(&system.lead);
    let successor = leader.as_ref().and_then(|leader| preferred.iter().find(|region| *region != leader && regions.contains(region)));
    let lead: Vec<String> = leader.iter().chain(successor).map(rename).collect();
    [placement, rule, flag("lead", &lead.join(",")), reads.unwrap_or_default()].concat()
}

/// The names of the recommended voters and observers.
fn node_names(system: &System, recommendation: &Recommendation) -> (Vec<String>, Vec<String>) {
    let (regions, observers) = (recommendation.regions.clone(), recommendation.observers.clone());
    assign_roles(&system.members, &Design { regions, observers, ..Design::default() })
}

/// A name that the directory accepts. Characters outside ASCII become their codes.
fn to_valid_name(name: &str) -> String {
    const NAME_BYTES_MAX: usize = 64;
    let convert = |(index, character): (usize, char)| match character {
        '.' if index == 0 => "_".to_owned(),
        _ if character.is_ascii_alphanumeric() || "-_.".contains(character) => character.to_string(),
        _ if character.is_ascii() => "-".to_owned(),
        _ => format!("{:x}", u32::from(character)),
    };
    let mut name: String = name.char_indices().map(convert).collect();
    name.truncate(NAME_BYTES_MAX);
    name
}

/// The flags of `quorums set`, unless the quorums are the strategy's own.
fn quorum_flags(recommendation: &Recommendation) -> Option<String> {
    if recommendation.quorums_by_region {
        return Some(flag("by", "region"));
    }
    let (prepare, accept, fast) = recommendation.quorums?;
    Some([("prepare", prepare), ("accept", accept), ("fast", fast)].map(|(name, size)| flag(name, &size.to_string())).concat())
}

fn limits(recommendation: &Recommendation) -> Vec<String> {
    let Recommendation { namespace, regions, jurisdiction, order, volume, execution, .. } = recommendation;
    let counts: BTreeSet<usize> = replica_counts(recommendation).into_iter().map(|(_, count)| count).collect();
    let mut limits = Vec::new();
    if !recommendation.observers.is_empty() {
        limits.push(format!("the nodes of {namespace} have their names from system.toml; substitute yours in the same regions"));
        limits.push(format!("observers forward writes to the voter with the lowest id, which the latencies assume in {}", regions[0]));
    } else if jurisdiction.is_some() || counts.len() > 1 {
        limits.push(format!("the planner chooses the nodes of {namespace}; to get exactly {}, pass --members", regions.join(", ")));
    }
    if counts.iter().any(|count| *count > 1) {
        limits.push(format!("the planner does not know zones; keep the voters of {namespace} that share a region in separate ones"));
    }
    if *order != "total" {
        limits.push(format!("{namespace} is ordered {order}, and an existing namespace cannot change its order"));
    }
    if (*volume, *execution) != ("broadcast", "on-commit") {
        limits
            .push(format!("the volume ({volume}) and the execution ({execution}) of {namespace} come from the nodes' configuration file"));
    }
    limits
}

/// The recommended regions, each with its number of replicas.
fn replica_counts(recommendation: &Recommendation) -> Vec<(&str, usize)> {
    let regions: BTreeSet<&str> = recommendation.regions.iter().map(String::as_str).collect();
    regions.into_iter().map(|region| (region, recommendation.regions.iter().filter(|other| *other == region).count())).collect()
}

/// A `concur` command. An argument that begins with a dash goes last, so that it is not read as a flag.
pub(crate) fn command(subcommand: &str, argument: &str, flags: &str) -> String {
    match argument.starts_with('-') {
        true => format!("concur {subcommand}{flags} -- {}", quote(argument)),
        false => format!("concur {subcommand} {}{flags}", quote(argument)),
    }
}

/// A flag and its value, with a space in front.
pub(crate) fn flag(name: &str, value: &str) -> String {
    format!(" --{name}{}{}", if value.starts_with('-') { '=' } else { ' ' }, quote(value))
}

fn quote(word: &str) -> String {
    let is_plain = !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || "-_.,/".contains(c));
    if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_cities_lose_their_capitals() {
        assert_eq!(["Frankfurt", "tokyo", "DC-1"].map(cluster_spelling), ["frankfurt", "tokyo", "DC-1"]);
    }

    #[test]
    fn words_are_quoted_for_a_shell_and_never_read_as_flags() {
        assert_eq!(command("region add", "eu-west-1", &flag("lead", "")), "concur region add eu-west-1 --lead ''");
        assert_eq!(command("region add", "it's $HOME; *", ""), r"concur region add 'it'\''s $HOME; *'");
        assert_eq!(command("region add", "-x", &flag("jurisdiction", "-y")), "concur region add --jurisdiction=-y -- -x");
    }
}
