//! A pinned namespace's successor starts without its lost voters. The directory remembers them until an operator chooses the voters, so
//! that an interrupted recovery plan can still fill their places. An empty record means that no place is vacant; without one, that is
//! unknown.

use super::{Succession, SuccessionStep};
use crate::{Command, Directory, Environment, Namespace, Placement};
use concur_base::GroupId;
use std::collections::BTreeSet;

/// The directory's feature level from which it records dropped voters.
const DROPPED_VOTERS_LEVEL: u32 = 6;

impl Directory {
    pub(super) fn begin_command(&self, id: GroupId, succession: Succession, environment: &Environment) -> Command {
        let step = match self.voters_dropped_by(&succession).filter(|_| environment.feature_level >= DROPPED_VOTERS_LEVEL) {
            Some(dropped_voters) => SuccessionStep::BeginWithDroppedVoters { succession: Box::new(succession), dropped_voters },
            None => SuccessionStep::Begin(Box::new(succession)),
        };
        Command::Succession(id, step)
    }

    /// The record, as clients see it. A primary namespace under a list of nodes regains its voters by itself.
    pub(crate) fn listed_dropped_voters(&self, id: GroupId) -> Option<Vec<String>> {
        Some(self.dropped_voters.get(&id)?.iter().filter(|_| !self.is_on_every_node(id)).cloned().collect())
    }

    /// Follows a change of placement. If its new voters are all dropped ones, the others' places stay vacant.
    pub(crate) fn update_dropped_voters(&mut self, id: GroupId, before: &Namespace) {
        let Some((dropped, after)) = self.dropped_voters.get_mut(&id).zip(self.namespaces.get(&id)) else { return };
        if after.spec.placement != Placement::Pinned {
            dropped.clear();
        } else if let Some(target) = after.target.as_ref().filter(|_| after.target != before.target) {
            let added = target - &before.pinned_voters().unwrap_or_default();
            let only_takes_back = !added.is_empty() && added.is_subset(dropped);
            dropped.retain(|name| only_takes_back && !target.contains(name));
        }
    }

    pub(crate) fn clear_dropped_voters(&mut self, id: GroupId) {
        self.dropped_voters.entry(id).and_modify(BTreeSet::clear);
    }

    /// Forgets the nodes that have left the cluster, and the groups that were withdrawn, replaced or removed.
    pub(crate) fn prune_dropped_voters(&mut self) {
        self.dropped_voters.retain(|id, voters| {
            voters.retain(|name| self.nodes.contains_key(name));
            self.successions.pending.contains_key(id) || self.namespaces.get(id).is_some_and(Namespace::is_live)
        });
    }

    fn voters_dropped_by(&self, succession: &Succession) -> Option<BTreeSet<String>> {
        let id = succession.predecessor.filter(|_| succession.spec.placement == Placement::Pinned)?;
        let predecessor = &self.namespaces[&id];
        let mut wanted = predecessor.target.clone().unwrap_or_else(|| &predecessor.voters() - &predecessor.replaced_voters());
        wanted.extend(self.dropped_voters.get(&id).into_iter().flatten().cloned());

        // The order may already have given some places to other nodes.
        let vacancy_count = wanted.len().saturating_sub(succession.voters.len());
        Some(wanted.difference(&succession.voters).take(vacancy_count).cloned().collect())
    }
}
