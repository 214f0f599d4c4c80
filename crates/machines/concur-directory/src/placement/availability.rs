//! [`Availability`] is one node's view of which nodes can take namespaces. It is not replicated.

use crate::placement::extensions::NamespaceNeeds;
use crate::{DirectoryError, MissingExtensions};
use concur_base::{ErrorMessage, GroupId, Malformed, Reader, Wire};
use std::collections::BTreeSet;

/// The nodes that the planner cannot use, and the moves that it does not wait for. The encoding has only the first two fields.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Availability {
    /// The nodes that are unreachable now. The planner moves no namespace to them.
    pub unreachable: BTreeSet<String>,
    /// Those that have been unreachable for so long that they are replaced.
    pub absent: BTreeSet<String>,
    /// Those that have been unreachable for longer than a restart takes. Moves to them get another destination.
    pub down: BTreeSet<String>,
    /// Those that have been unreachable for so long that they are removed if they have retired.
    pub stopped: BTreeSet<String>,
    /// The namespaces whose moves have had no transfer for as long, for example because their leaders pause or their changes are refused.
    pub idle_moves: BTreeSet<GroupId>,
    /// The nodes whose disks are full or have failed. No move to them starts, and those in progress get another destination.
    pub out_of_space: BTreeSet<String>,
    /// Those, and the nodes whose disks were full recently. Other nodes are preferred, because a move would probably fill them again.
    pub short_of_space: BTreeSet<String>,
    /// The nodes that lack a kind or a strategy. They get no namespace that needs it.
    pub missing_extensions: MissingExtensions,
    /// The unreachable nodes of which a new namespace of three or more replicas may take one, if it lacks just one.
    pub standby: BTreeSet<String>,
}

impl Availability {
    /// Lets `choose` place a namespace on the nodes that can run it. Its error also names the others.
    pub(crate) fn among_fit_nodes<T>(
        &self,
        needs: &NamespaceNeeds<'_>,
        choose: impl FnOnce(&Self) -> Result<T, DirectoryError>,
    ) -> Result<T, DirectoryError> {
        let (mut narrowed, mut notes) = (self.clone(), String::new());
        for (node, extension) in self.missing_extensions.unfit_nodes(needs) {
            narrowed.standby.remove(node);
            if narrowed.unreachable.insert(node.clone()) {
                notes += &format!("; {node} lacks the {extension}");
            }
        }

        choose(&narrowed).map_err(|error| match error {
            DirectoryError::Impossible(reason) => DirectoryError::Impossible(ErrorMessage { text: reason.text + &notes, ..reason }),
            error => error,
        })
    }
}

impl Wire for Availability {
    fn put(&self, out: &mut Vec<u8>) {
        self.unreachable.put(out);
        self.absent.put(out);
    }

    fn get(r: &mut Reader) -> Result<Self, Malformed> {
        let (unreachable, absent) = Wire::get(r)?;
        Ok(Self { unreachable, absent, ..Self::default() })
    }
}
