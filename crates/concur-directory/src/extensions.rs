//! An *extension* is a kind or a strategy that a node may lack, because it runs another program or an earlier release.
//!
//! Nodes announce their extensions in the peer handshake. A name that no node announces is built into all of them.

use crate::DirectoryError;
use std::collections::{BTreeMap, BTreeSet};

/// The announcement of a kind. Nodes of different releases compare it, so its form must not change.
pub fn kind_extension(name: &str) -> String {
    format!("kind {name}")
}

/// The announcement of a strategy; see [`kind_extension`].
pub fn strategy_extension(name: &str) -> String {
    format!("strategy {name}")
}

/// For each extension, the nodes that have not announced it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MissingExtensions(BTreeMap<String, BTreeSet<String>>);

impl MissingExtensions {
    /// Compares the nodes' announcements. A node that has not connected has announced nothing.
    pub fn among<'a>(nodes: impl Iterator<Item = (&'a String, Option<&'a BTreeSet<String>>)> + Clone) -> Self {
        let extensions: BTreeSet<&String> = nodes.clone().filter_map(|(_, announced)| announced).flatten().collect();
        let nodes_without = |extension: &String| {
            let lacking = nodes.clone().filter(|(_, announced)| !announced.is_some_and(|announced| announced.contains(extension)));
            (extension.clone(), lacking.map(|(name, _)| name.clone()).collect())
        };
        Self(extensions.into_iter().map(nodes_without).collect())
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
