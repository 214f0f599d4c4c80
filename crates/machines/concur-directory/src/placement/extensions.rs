//! An *extension* is a kind or a strategy that a node may lack, because it runs another program or an earlier release.
//!
//! Nodes announce their extensions in the peer handshake. A name that no node announces is built into all of them.

use crate::{DirectoryError, Namespace};
use concur_peers::{Configuration, Member};
use std::collections::{BTreeMap, BTreeSet};

/// Begins the announcement of the kind that a node runs for a namespace that names none.
pub const DEFAULT_KIND_PREFIX: &str = "default kind ";

/// Finds the announcement of a node's default kind. Earlier releases have none.
pub fn default_kind_extension(announced: &BTreeSet<String>) -> Option<&String> {
    announced.iter().find(|extension| extension.starts_with(DEFAULT_KIND_PREFIX))
}

/// The announcement of a kind. Nodes of different releases compare it, so its form must not change.
pub fn kind_extension(name: &str) -> String {
    if name.is_empty() { "cluster's default kind".into() } else { format!("kind {name}") }
}

/// The announcement of a strategy; see [`kind_extension`].
pub fn strategy_extension(name: &str) -> String {
    format!("strategy {name}")
}

/// The announcement of the version of a kind's typed machine; see [`kind_extension`].
pub fn version_extension(kind: &str, version: u32) -> String {
    format!("version {version} of the {}", kind_extension(kind))
}

/// For each extension, the nodes that have not announced it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MissingExtensions {
    lacking_nodes: BTreeMap<String, BTreeSet<String>>,
    /// For the announcement of each kind, the version that each node has announced. Earlier releases announce none.
    versions: BTreeMap<String, BTreeMap<String, u32>>,
}

impl MissingExtensions {
    /// Compares the nodes' announcements. A node that has not connected has announced nothing. The voters of the `primary`
    /// namespace determine the cluster's default kind.
    pub fn among<'a>(nodes: impl Iterator<Item = (&'a String, Option<&'a BTreeSet<String>>)> + Clone, primary: Option<&Namespace>) -> Self {
        let extensions: BTreeSet<&String> = nodes.clone().filter_map(|(_, announced)| announced).flatten().collect();
        let nodes_without = |extension: &String| {
            let lacking = nodes.clone().filter(|(_, announced)| !announced.is_some_and(|announced| announced.contains(extension)));
            (extension.clone(), lacking.map(|(name, _)| name.clone()).collect())
        };
        let mut missing: BTreeMap<_, _> = extensions.into_iter().map(nodes_without).collect();

        let mut versions: BTreeMap<String, BTreeMap<String, u32>> = BTreeMap::new();
        for (name, announced) in nodes.clone() {
            for (kind, version) in announced.into_iter().flatten().filter_map(|extension| parse_version_extension(extension)) {
                versions.entry(kind.to_owned()).or_default().insert(name.clone(), version);
            }
        }

        let defaults = nodes.filter_map(|(name, announced)| Some((name, default_kind_extension(announced?)?)));
        if let Some((_, expected)) = defaults.clone().find(|(name, _)| primary.is_some_and(|primary| primary.has_vote(name))) {
            let differing = defaults.filter(|(_, default)| *default != expected).map(|(name, _)| name.clone());
            missing.insert(kind_extension(""), differing.collect());
        }
        Self { lacking_nodes: missing, versions }
    }

    /// The nodes that cannot run a namespace, each with an extension that it lacks.
    pub(crate) fn unfit_nodes(&self, needs: &NamespaceNeeds<'_>) -> BTreeMap<&String, &String> {
        let needed = [kind_extension(needs.kind), strategy_extension(needs.strategy)];
        let lacking = needed.iter().filter_map(|extension| self.lacking_nodes.get_key_value(extension));

        let mut unfit_nodes = self.outdated_nodes(needs);
        unfit_nodes.extend(lacking.flat_map(|(extension, nodes)| nodes.iter().map(move |node| (node, extension))));
        unfit_nodes
    }

    /// The nodes whose machine is older than that of every member. The members' version may be active, and would stop such a node.
    fn outdated_nodes(&self, needs: &NamespaceNeeds<'_>) -> BTreeMap<&String, &String> {
        let Some(versions) = self.versions.get(&kind_extension(needs.kind)) else { return BTreeMap::new() };
        let Some(&oldest) = needs.members.iter().filter_map(|member| versions.get(&member.name)).min() else { return BTreeMap::new() };
        let Some((extension, _)) = self.lacking_nodes.get_key_value(&version_extension(needs.kind, oldest)) else { return BTreeMap::new() };

        versions.iter().filter(|(_, version)| **version < oldest).map(|(node, _)| (node, extension)).collect()
    }

    /// Checks that nodes which an operator has named can run a namespace.
    pub(crate) fn check<'a>(&self, needs: &NamespaceNeeds<'_>, mut nodes: impl Iterator<Item = &'a String>) -> Result<(), DirectoryError> {
        let unfit_nodes = self.unfit_nodes(needs);
        let Some((node, extension)) = nodes.find_map(|node| unfit_nodes.get_key_value(node)) else { return Ok(()) };
        Err(DirectoryError::Impossible(
            format!("{node} cannot be a member: it has not announced the {extension}; start it with a program that has it").into(),
        ))
    }
}

/// What a node's program must have to run a namespace.
pub(crate) struct NamespaceNeeds<'a> {
    kind: &'a str,
    strategy: &'a str,
    /// The present members, whose versions of the machine bound the active one.
    members: &'a [Member],
}

impl<'a> NamespaceNeeds<'a> {
    /// The needs of a namespace that does not exist yet.
    pub(crate) fn new(kind: &'a str, strategy: &'a str) -> Self {
        Self { kind, strategy, members: &[] }
    }

    pub(crate) fn of(configuration: &'a Configuration) -> Self {
        Self { kind: &configuration.kind, strategy: &configuration.strategy, members: &configuration.members }
    }
}

/// The kind's announcement and the version in a [`version_extension`].
fn parse_version_extension(extension: &str) -> Option<(&str, u32)> {
    let (version, kind) = extension.strip_prefix("version ")?.split_once(" of the ")?;
    Some((kind, version.parse().ok()?))
}
