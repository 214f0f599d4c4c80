//! The recovery or restore of a shard while its route [grows](crate::Growth).
//!
//! A *child's* copy may precede its opening, or none may survive. Its successor then starts empty and closed, and imports from its parent.
//!
//! A *parent's* copy may precede its seal, although its children serve clients. After the switch, its successor therefore starts sealed.
//! Before the switch it starts as an ordinary shard, and the growth is cancelled, because the children's fencing tokens would be lower
//! than the successor's.
//!
//! A recovered directory cannot tell whether it has forgotten the switch, and one disaster often takes a parent with it. Only going forward
//! is safe in both cases, so a parent's succession switches a growth that the directory has inherited. That holds even after an order to
//! cancel it, which only the parents' own reports can confirm.

use crate::DirectoryError::{self, Invalid};
use crate::recovery::succession::GrowthRole;
use crate::{Availability, Directory, Growth, GrowthStage};

impl Directory {
    /// The role of a successor of this namespace, if it has a source.
    pub fn growth_role(&self, name: &str) -> Option<GrowthRole> {
        let growth = self.growth_of(name)?;
        if self.route_of(name)?.0.id == growth.children.id {
            return Some(GrowthRole::Child);
        }
        self.may_have_switched(growth).then(|| GrowthRole::SealedParent(growth.children.clone()))
    }

    /// Cancels or switches the growth of a parent whose succession begins.
    pub(super) fn decide_growth(&mut self, name: &str) {
        let Some(growth) = self.growth_of(name).cloned() else { return };
        match self.growth_role(name) {
            Some(GrowthRole::SealedParent(_)) => self.switch_growth(growth),
            Some(GrowthRole::Child | GrowthRole::LostChild) => {}
            None => self.cancel_growth(growth, format!("{name} was recovered or restored")),
        }
    }

    /// Refuses to restore a working parent whose keys may have gone to its children, because clients would see no effect.
    pub(super) fn check_restored_parent(&self, name: &str, availability: &Availability) -> Result<(), DirectoryError> {
        let is_working = self.namespace(name).is_some_and(|(_, parent)| !self.lacks_quorum(parent, availability));
        if is_working && matches!(self.growth_role(name), Some(GrowthRole::SealedParent(_))) {
            let reason = format!("the keys of `{name}` may have gone to new shards, because its route has grown");
            return Err(Invalid(format!("{reason}; to go back, first remove the route with `concur keyspace remove-route`").into()));
        }
        Ok(())
    }

    /// Whether a child can get its keys from its parent. A closed one has no backup, so it also waits for the restore of a lost parent.
    pub(super) fn can_import_again(&self, name: &str, availability: &Availability) -> bool {
        let Some((growth, (route, index))) = self.growth_of(name).zip(self.route_of(name)) else { return false };
        let parent = growth.parents.shard_name(&growth.keyspace, index % growth.parents.shard_count);
        let Some((id, _)) = self.namespace(&parent).filter(|(_, parent)| parent.is_live()) else { return false };
        route.id == growth.children.id && (!growth.has_opened() || !self.nodes_with_copy(id, availability).is_empty())
    }

    /// The children that may get their keys from a successor of this namespace.
    pub(crate) fn importing_children(&self, name: &str) -> Vec<String> {
        match (self.growth_role(name), self.growth_of(name), self.route_of(name)) {
            (Some(GrowthRole::SealedParent(_)), Some(growth), Some((_, index))) => {
                growth.children_of(index).map(|(_, child)| child).collect()
            }
            _ => Vec::new(),
        }
    }

    pub(crate) fn may_have_switched(&self, growth: &Growth) -> bool {
        // The children may have been recovered since the directory.
        let children = growth.children.shard_names(&growth.keyspace).filter_map(|name| Some(self.namespace(&name)?.0));
        let mut ids = children.flat_map(|id| self.predecessors(id).into_iter().chain([id]));
        match growth.stage {
            GrowthStage::Copying => ids.any(|id| self.recovery.inherited_ids.contains(&id)),
            GrowthStage::Cancelling => growth.is_switch_in_doubt,
            GrowthStage::Switched => true,
        }
    }
}
