//! An *extension* is a kind or a strategy that a node may lack, because it runs another program or an earlier release.
//!
//! Nodes announce their extensions in the peer handshake. A name that no node announces is built into all of them.

use crate::{DirectoryError, Namespace};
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

/// For each extension, the nodes that have not announced it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MissingExtensions(BTreeMap<String, BTreeSet<String>>);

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

        let defaults = nodes.filter_map(|(name, announced)| Some((name, default_kind_extension(announced?)?)));
        if let Some((_, expected)) = defaults.clone().find(|(name, _)| primary.is_some_and(|primary| primary.has_vote(name))) {
            let differing = defaults.filter(|(_, default)| *default != expected).map(|(name, _)| name.clone());
            missing.insert(kind_extension(""), differing.collect());
        }
        Self(missing)
    }

    /// The nodes that cannot run a namespace, each with an extension that it lacks.
    pub(crate) fn unfit_nodes(&self, kind: &str, strategy: &str) -> BTreeMap<&String, &String> {
        let needed = [kind_extension(kind), strategy_extension(strategy)].map(|extension| self.0.get_key_value(&extension));
        needed.into_iter().flatten().flat_map(|(extension, nodes)| nodes.iter().map(move |node| (node, extension))).collect()
    }

    /// Checks that nodes which an operator has named can run a namespace.
    pub(crate) fn check<'a>(&self, kind: &str, strategy: &str, mut nodes: impl Iterator<Item = &'a String>) -> Result<(), DirectoryError> {
        let unfit_nodes = self.unfit_nodes(kind, strategy);
        let Some((node, extension)) = nodes.find_map(|node| unfit_nodes.get_key_value(node)) else { return Ok(()) };
        Err(DirectoryError::Impossible(format!(
            "{node} cannot be a member: it has not announced the {extension}; start it with a program that has it"
        )))
    }
}
