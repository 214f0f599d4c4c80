//! A [`Lineage`] identifies the history of a node's data, and decides which peers the node may listen to.
//!
//! Names and files cannot identify a history: two clusters from the same flags, or two restores of one backup, have the same ones. Their
//! *founding disks* differ. Each disk that bootstraps or is restored has a random id, and connected nodes share the first id that they have
//! seen under each founder's name. Any two quorums of founders have a name in common, so two histories disagree on that name. This needs no
//! log entry and no feature level, and works for nodes that have no group in common.
//!
//! One history can disagree on a name too, if a founder lost its disk before all had met it. Two histories can agree on one, if both
//! greeted a late founder at once. So nodes that disagree belong together only if they agree on more names, or if both are blank and so have
//! no history yet.
//!
//! A forced recovery keeps the founders, and adds a random id. The lineage without that id is its parent. Recoveries of different
//! namespaces are independent, so one history can include both.

use concur_base::{GroupId, wire_struct};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of founding disks that a node learns from its peers.
const FOUNDERS_MAX: usize = 4 * crate::NODES_MAX;

/// A node's knowledge of its history.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Lineage {
    /// The first known disk of each founder, by node id.
    pub founders: BTreeMap<u64, DiskId>,
    /// The forced recoveries, in the order in which the node learned of them.
    pub recoveries: Vec<ForcedRecovery>,
    /// Whether the node started empty and has been part of no quorum, so that it has nothing to lose.
    pub is_blank: bool,
    /// The disk's incarnation, if it entered the cluster through a release without lineages, and so may not know its recoveries.
    pub legacy_incarnation: Option<u64>,
    /// The groups that the node runs.
    pub groups: BTreeSet<GroupId>,
}

/// The identity of a founding disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(feature = "audit-file", derive(serde::Serialize, serde::Deserialize))]
pub struct DiskId {
    /// Its incarnation, which is the time of its creation in milliseconds.
    pub incarnation: u64,
    /// Its random id. `None` marks the earliest known disk of a node whose founding disk is unknown.
    pub nonce: Option<u64>,
}

/// The point at which a history branched from its parent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForcedRecovery {
    /// A random id.
    pub id: u64,
    /// The namespaces that it rewrote or dropped.
    pub groups: BTreeSet<GroupId>,
    /// The directory's group, which it supersedes even if the survivor knew of no directory.
    pub directory: GroupId,
    /// The incarnation of the recovered disk.
    pub survivor_incarnation: u64,
    /// Its time in milliseconds.
    pub wall_ms: u64,
}

/// How a peer's history relates to a node's own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HistoryRelation {
    /// Both have one history.
    Same,
    /// They differ, but this node is blank, and may adopt the peer's.
    Adoptable,
    /// They differ, but the peer is blank, and may adopt this node's.
    BlankPeer,
    /// This node's history is a forced recovery of the peer's.
    Ancestor,
    /// The peer's history is a forced recovery of this node's.
    Descendant,
    /// They have different founders, or come from conflicting forced recoveries.
    Foreign,
}

impl Lineage {
    /// The lineage of a disk that bootstraps a cluster, or was restored.
    pub fn of_founder(node: u64, disk: DiskId, is_blank: bool) -> Self {
        Self { founders: BTreeMap::from([(node, disk)]), is_blank, ..Self::default() }
    }

    /// Classifies a peer. The peer reaches the mirrored result.
    pub fn relation_to(&self, peer: &Self) -> HistoryRelation {
        let has_conflict = |own: &ForcedRecovery| peer.recoveries_unknown_to(self).any(|other| !own.groups.is_disjoint(&other.groups));
        let is_foreign = self.recoveries_unknown_to(peer).any(has_conflict) || self.has_other_founders(peer);
        let relation = match (is_foreign, self.supersedes(peer), peer.supersedes(self)) {
            (false, false, false) => return HistoryRelation::Same,
            (false, true, false) => HistoryRelation::Ancestor,
            (false, false, true) => HistoryRelation::Descendant,
            _ => HistoryRelation::Foreign,
        };
        match (self.is_blank, peer.is_blank) {
            (true, false) => HistoryRelation::Adoptable,
            (false, true) => HistoryRelation::BlankPeer,
            (true, true) => HistoryRelation::Same,
            (false, false) => relation,
        }
    }

    /// Takes over what a peer knows, if its history is the [same](HistoryRelation::Same) or [adoptable](HistoryRelation::Adoptable).
    /// Returns whether it is, and so whether the node `own_node` may obey the peer.
    pub fn follow(&mut self, own_node: u64, peer: &Self) -> bool {
        match self.relation_to(peer) {
            HistoryRelation::Same => {}
            HistoryRelation::Adoptable => self.founders.retain(|node, _| *node == own_node && !peer.founders.contains_key(node)),
            _ => return false,
        }
        self.merge(peer);
        true
    }

    /// Adds what a peer of the same history knows.
    pub fn merge(&mut self, peer: &Self) {
        for (&node, &disk) in &peer.founders {
            if self.founders.len() < FOUNDERS_MAX {
                self.founders.entry(node).or_insert(disk);
            }
        }
        let new_recoveries: Vec<_> = peer.recoveries_unknown_to(self).cloned().collect();
        self.recoveries.extend(new_recoveries);
        self.is_blank &= peer.is_blank;
    }

    /// Whether the node believes what a release without lineages says about its membership. Such a release founded no history that has
    /// random ids, and cannot tell a forced recovery from its parent.
    pub fn trusts_legacy_peers(&self) -> bool {
        let has_legacy_founders = self.founders.values().all(|disk| disk.nonce.is_none());
        self.is_blank || (self.recoveries.is_empty() && (has_legacy_founders || self.legacy_incarnation.is_some()))
    }

    fn has_other_founders(&self, peer: &Self) -> bool {
        let (mut agreements, mut conflicts) = (0, 0);
        for (own, other) in self.founders.iter().filter_map(|(node, own)| Some((own, peer.founders.get(node)?))) {
            if own.incarnation == other.incarnation && own.nonce.zip(other.nonce).is_none_or(|(own, other)| own == other) {
                agreements += 1;
            } else if own.nonce.or(other.nonce).is_some() {
                conflicts += 1;
            }
        }
        conflicts > 0 && conflicts >= agreements
    }

    fn recoveries_unknown_to(&self, peer: &Self) -> impl Iterator<Item = &ForcedRecovery> {
        let known_ids: BTreeSet<u64> = peer.recoveries.iter().map(|recovery| recovery.id).collect();
        self.recoveries.iter().filter(move |recovery| !known_ids.contains(&recovery.id))
    }

    /// Whether the peer runs a group from before a recovery that only this node knows.
    fn supersedes(&self, peer: &Self) -> bool {
        // The survivor of an unrelated recovery has bootstrapped a new directory, which a node without its own may join.
        let is_other_survivor = !peer.recoveries.is_empty() && peer.recoveries_unknown_to(self).count() == peer.recoveries.len();
        self.recoveries_unknown_to(peer).any(|recovery| {
            let may_join_directory = is_other_survivor && !self.groups.contains(&recovery.directory);
            let is_inside = |incarnation| incarnation == recovery.survivor_incarnation || incarnation > recovery.wall_ms;
            let is_affected =
                (peer.groups.contains(&recovery.directory) && !may_join_directory) || !recovery.groups.is_disjoint(&peer.groups);
            is_affected && !peer.legacy_incarnation.is_some_and(is_inside)
        })
    }
}

wire_struct!(Lineage { founders, recoveries, is_blank, legacy_incarnation, groups });
wire_struct!(DiskId { incarnation, nonce });
wire_struct!(ForcedRecovery { id, groups, directory, survivor_incarnation, wall_ms });
