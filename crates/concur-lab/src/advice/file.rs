//! Writes advice into a configuration file, from which `concur apply` carries it out.
//!
//! Only the advised changes are written. If the file differs from the cluster in other ways, `concur diff` shows that as before.

use super::alternatives::ChangeKind;
use super::result::{Advice, NamespaceAdvice};
use super::steps::{Step, with_first_leader};
use crate::model::cluster_kind::{has_fixed_members, primary_name};
use crate::model::search_space::DEFAULT_NAMESPACE;
use crate::output::file_edit::{EditError, edit_file};
use concur::directory::Survival;
use concur::{DecisionMaking, Namespace, Quorums, System};
use concur_directory::shard_names::keyspace_of_shard;
use std::collections::BTreeSet;

/// As a namespace's `lead`, this overrides the system's preferred leaders with none.
const ANY_LEADER: &str = "any";

/// A configuration file with advice in it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct AdvisedFile {
    /// The new text. It equals the old one if that already had the advice.
    pub text: String,
    /// The namespaces whose advice the text has.
    pub namespaces: Vec<String>,
    /// The advice that no file can hold, and why. Each note begins with its namespace.
    pub notes: Vec<String>,
}

/// The parts of a setup that the advice changes.
struct SetupChange<'a> {
    strategy: Option<DecisionMaking>,
    quorums: Option<Quorums>,
    voters: Option<&'a [String]>,
    leader: Option<&'a str>,
}

impl Advice {
    /// Writes each recommendation into `text`, a configuration file, and keeps its comments, order and layout.
    ///
    /// `cluster` is the running system, as `Admin::export_system` returns it. A namespace that the file lacks gets a table with its
    /// settings from there, because an omitted key would reset them.
    ///
    /// # Errors
    ///
    /// Fails if the file describes another cluster, or if it is invalid before or after the change.
    pub fn write_into(&self, text: &str, cluster: &System) -> Result<AdvisedFile, EditError> {
        let mut system = System::from_toml(text).map_err(EditError::InvalidFile)?;
        let has_common_node = system.members.iter().any(|member| cluster.members.iter().any(|node| node.name == member.name));
        if !has_common_node && !system.members.is_empty() && !cluster.members.is_empty() {
            return Err(EditError::OtherCluster);
        }

        let mut namespaces = Vec::new();
        let mut notes = Vec::new();
        for advice in &self.namespaces {
            let name = &advice.namespace;
            let Some(change) = SetupChange::of(advice) else { continue };
            if let Some(reason) = find_obstacle(advice, &change, &system, cluster) {
                notes.push(format!("{name}: not written: {reason}"));
                continue;
            }

            let survive = stated_survival(&system, cluster, name);
            if change.voters.is_some() && survive != Survival::Node {
                notes.push(format!("{name}: the advised `members` replace its `survive = \"{}\"`", survive.name()));
            }

            if name == DEFAULT_NAMESPACE {
                change.write_default(&mut system);
            } else {
                change.write_namespace(&mut system, name, cluster);
            }
            namespaces.push(name.clone());

            if let Some(leader) = change.leader.filter(|_| advice.is_leader_chosen) {
                let transfer = Step::MoveLeader(leader.into()).command(name);
                notes.push(format!("{name}: an operator chose its leader, which overrides `lead`; also run `{transfer}`"));
            }
        }

        Ok(AdvisedFile { text: edit_file(text, &system)?, namespaces, notes })
    }
}

/// Why the file cannot hold a recommendation.
fn find_obstacle(advice: &NamespaceAdvice, change: &SetupChange<'_>, system: &System, cluster: &System) -> Option<&'static str> {
    let name = advice.namespace.as_str();
    let is_default = name == DEFAULT_NAMESPACE;
    let has_table = |system: &System| system.namespaces.iter().any(|namespace| namespace.name == name);

    if advice.recommendation()?.kind == ChangeKind::Endpoints {
        Some("only the clients can change their endpoints")
    } else if !is_default && !has_table(system) && keyspace_of_shard(name).is_some() {
        Some("a file describes a whole route, and not one of its shards; use the commands or --apply")
    } else if !is_default && !has_table(system) && !has_table(cluster) {
        Some("the cluster no longer lists this namespace")
    } else if is_default && change.voters.is_some() && !is_list_primary(system, name) {
        Some("only the primary namespace of a node list has `voters`; use the commands")
    } else if !keeps_survival(change, stated_survival(system, cluster, name), cluster) {
        Some("it would no longer survive the failure that its `survive` names")
    } else {
        None
    }
}

/// The `survive` of a namespace in the file, or else in the running system.
fn stated_survival(system: &System, cluster: &System, name: &str) -> Survival {
    let mut namespaces = system.namespaces.iter().chain(&cluster.namespaces);
    namespaces.find(|namespace| namespace.name == name).map(|namespace| namespace.survive).unwrap_or_default()
}

/// Whether a namespace still survives a failure after a change. The advisor knows neither stated zones nor tie-breaks.
fn keeps_survival(change: &SetupChange<'_>, survive: Survival, cluster: &System) -> bool {
    if survive == Survival::EitherRegion {
        let has_leader = change.strategy.is_none_or(|strategy| strategy.0.traits.has_leader);
        return has_leader && change.voters.is_none() && change.quorums.is_none_or(|quorums| quorums == Quorums::Majority);
    }
    let Some(voters) = change.voters.filter(|_| survive != Survival::Node) else { return true };

    let domains = concur_directory::FailureDomains::from(cluster);
    let attainable = domains.attainable(survive, cluster.members.iter().map(|node| node.region.as_str()));
    let voting_nodes = cluster.members.iter().filter(|node| voters.contains(&node.name));
    domains.meets(voting_nodes.map(|node| node.region.as_str()), attainable)
}

fn is_list_primary(system: &System, name: &str) -> bool {
    system.node_list && primary_name(system) == name
}

impl<'a> SetupChange<'a> {
    fn of(advice: &'a NamespaceAdvice) -> Option<Self> {
        let present = advice.present.as_ref()?;
        let next = &advice.recommendation()?.setup;
        let changes_strategy = next.strategy != present.strategy;

        Some(Self {
            strategy: concur::find(&next.strategy).filter(|_| changes_strategy).map(DecisionMaking::from),
            // The file's quorums may not suit another strategy.
            quorums: (changes_strategy || next.quorum_rule() != present.quorum_rule()).then(|| next.quorum_rule()),
            voters: (next.voters != present.voters).then_some(&next.voters[..]),
            leader: next.leader.as_deref(),
        })
    }

    /// The default namespace has the keys of `[system]`. The namespaces and routes that inherit those keep their present values.
    fn write_default(&self, system: &mut System) {
        let others: Vec<Namespace> = system.namespaces.iter().map(|namespace| with_inherited_values(system, namespace)).collect();

        if let Some(strategy) = self.strategy.filter(|strategy| *strategy != system.decision_making) {
            for route in system.keyspaces.iter_mut().flat_map(|keyspace| &mut keyspace.routes) {
                route.decision_making.get_or_insert(system.decision_making);
            }
            system.decision_making = strategy;
        }
        if let Some(quorums) = self.quorums {
            system.quorums = quorums;
        }
        if let Some(voters) = self.voters {
            system.voters = voters.to_vec();
        }
        if let Some(leader) = self.leader {
            system.lead = with_first_leader(leader, &system.lead);
        }

        for (index, goal) in others.iter().enumerate() {
            state_differences(system, index, goal);
        }
    }

    fn write_namespace(&self, system: &mut System, name: &str, cluster: &System) {
        let position = system.namespaces.iter().position(|namespace| namespace.name == name);
        let Some(index) = position.or_else(|| add_namespace(system, name, cluster)) else { return };

        let mut goal = with_inherited_values(system, &system.namespaces[index]);
        goal.decision_making = self.strategy.or(goal.decision_making);
        goal.quorums = self.quorums.or(goal.quorums);
        if let Some(leader) = self.leader {
            goal.lead = with_first_leader(leader, &goal.lead);
        }

        match self.voters {
            Some(voters) if is_list_primary(system, name) => system.voters = voters.to_vec(),
            Some(voters) => {
                goal.members = voters.to_vec();
                system.namespaces[index].replicas = None;
                system.namespaces[index].survive = Survival::Node;
            }
            None => {}
        }
        state_differences(system, index, &goal);
    }
}

/// Copies a namespace from the running system, with the values that it inherits there. Returns its index.
fn add_namespace(system: &mut System, name: &str, cluster: &System) -> Option<usize> {
    let running = cluster.namespaces.iter().find(|namespace| namespace.name == name)?;
    let mut namespace = running.clone();
    if namespace.machine.is_empty() && cluster.limits.quota_bytes != system.limits.quota_bytes {
        namespace.quota_bytes.get_or_insert(cluster.limits.quota_bytes);
    }

    for region in running.regions.iter().chain(&running.lead).filter(|region| concur_regions::find(region).is_none()) {
        if let Some(declared) = cluster.regions.get(region) {
            system.regions.entry(region.clone()).or_insert_with(|| declared.clone());
        }
    }

    let index = system.namespaces.len();
    system.namespaces.push(namespace);
    state_differences(system, index, &with_inherited_values(cluster, running));
    Some(index)
}

/// A namespace whose strategy, voters, quorums and leaders do not depend on its system. An empty `lead` then prefers no leader.
fn with_inherited_values(system: &System, namespace: &Namespace) -> Namespace {
    let mut explicit = namespace.clone();
    let strategy = *explicit.decision_making.get_or_insert(system.decision_making);

    let inherits_quorums = !system.node_list && namespace.members.is_empty() && strategy == system.decision_making;
    explicit.quorums.get_or_insert(if inherits_quorums { system.quorums } else { Quorums::Majority });

    if namespace.members.is_empty() && has_fixed_members(system) {
        let names = system.members.iter().map(|member| &member.name);
        explicit.members = names.filter(|name| !system.observers.contains(name)).cloned().collect();
    }
    if namespace.lead.is_empty() {
        explicit.lead.clone_from(&system.lead);
    } else if namespace.lead == [ANY_LEADER] {
        explicit.lead.clear();
    }
    explicit
}

/// Gives a namespace the strategy, voters, quorums and leaders of `goal`. It states only those that it would not inherit.
fn state_differences(system: &mut System, index: usize, goal: &Namespace) {
    let mut namespace = system.namespaces[index].clone();
    let inherited = with_inherited_values(system, &namespace);

    if inherited.decision_making != goal.decision_making {
        namespace.decision_making = goal.decision_making;
    }
    if BTreeSet::from_iter(&inherited.members) != BTreeSet::from_iter(&goal.members) {
        namespace.members.clone_from(&goal.members);
    }
    if inherited.lead != goal.lead {
        namespace.lead = if goal.lead.is_empty() { vec![ANY_LEADER.into()] } else { goal.lead.clone() };
    }
    // Whether it inherits quorums depends on its strategy and its voters.
    if with_inherited_values(system, &namespace).quorums != goal.quorums {
        namespace.quorums = goal.quorums;
    }
    system.namespaces[index] = namespace;
}
