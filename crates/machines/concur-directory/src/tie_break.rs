//! The directory breaks the tie of a namespace that has two voters in each of two regions, so that it survives the loss of either.
//!
//! ```text
//!   replica ── TieReport ──▶ agent ── Command::BreakTies ──▶ Directory ── TieBreak ──▶ every member's agent ──▶ replica
//!   (no leader)              (its region's pair)             (once per epoch)          (from its applied copy)   (weights)
//! ```
//!
//! `agent/tie_break.rs` asks, this file grants, and `membership/tie_break.rs` in `concur-replica` makes the granted pair a quorum and ends
//! the epoch. `protection` tells whether a namespace would survive the loss of a region now.
//!
//! **Why this is safe.** The replicas need one thing: that an epoch is never granted to two pairs. The directory stores each namespace's
//! latest grant, and grants only later epochs. A grant is never revoked, and is deleted only with its namespace, whose id is never used
//! again. That leaves the ways in which a directory forgets a command:
//!
//! | event | why no epoch is granted twice |
//! | --- | --- |
//! | The directory is recovered | It gets a new history. Each epoch names one history as its *arbiter*, and no other grants it. |
//! | A backup is restored offline | The new directory starts at history 0 again, but each namespace begins an epoch without an arbiter. |
//! | A new cluster is forced | The same holds on that node, and the other nodes' lineage keeps them from obeying its directory. |
//! | A voter of the directory loses its disk | The new disk votes only once a quorum has promoted it. Without one, it takes a recovery. |
//!
//! For example, `orders` has a1, a2, b1 and b2 in epoch 7, whose arbiter is history 0. The regions lose contact with each other, and both
//! still reach the third site.
//!
//! 1. a1 asks for epoch 7, and the directory stores the pair a1 and a2. A request of b1 for epoch 7 then has no effect.
//! 2. The directory loses its quorum, and is recovered from a copy that lacks the grant. b1 asks again, but the epoch's arbiter is not the
//!    new history, so nothing is granted.
//! 3. The leader of `orders` records the new history. The epochs from then on are protected again.
//!
//! The reported configuration plays no part in a grant. It may be behind the survivors, or ahead of them if the lost region has reported
//! an epoch that they have yet to enter.

pub(crate) mod protection;

use crate::{Directory, Namespace, Placement, QuorumChoice, Survival};
use concur_base::{Epoch, GroupId, ReplicaId, ReplicaSet, wire_struct};
use concur_peers::{Change, Configuration, Member, TIE_BREAK_LEVEL};

/// A request or a grant: in one epoch of a namespace, this pair of voters is a quorum too.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TieBreak {
    /// The epoch.
    pub epoch: Epoch,
    /// The history of the directory that the epoch's configuration names.
    pub arbiter: Epoch,
    /// The two voters of one region. A label would not do, because a node's region can change.
    pub pair: Vec<PairVoter>,
}

/// One voter of a [`TieBreak`], as its epoch's configuration lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PairVoter {
    /// Its replica id.
    pub id: ReplicaId,
    /// The incarnation of the disk with which it votes.
    pub incarnation: u64,
    /// Its node.
    pub name: String,
}

impl TieBreak {
    /// The replica ids of the pair.
    pub fn replica_ids(&self) -> ReplicaSet {
        self.pair.iter().map(|voter| voter.id).collect()
    }
}

impl Directory {
    /// The arbiter that an epoch must name for this directory to break its tie.
    pub fn arbiter(&self) -> Epoch {
        self.recovery.history
    }

    /// A namespace's latest grant. Its epoch may have ended.
    pub fn tie_break(&self, id: GroupId) -> Option<&TieBreak> {
        self.tie_breaks.get(&id)
    }

    /// The request of each of a configuration's two regions, in the order of their names. `None` unless it has an arbiter, plain
    /// majorities, and two voters in each.
    pub fn tie_break_requests(&self, configuration: &Configuration) -> Option<[TieBreak; 2]> {
        let arbiter = configuration.arbiter.filter(|_| has_plain_majorities(configuration))?;
        let domains = self.failure_domains();
        let regions = domains.two_regions(self.voter_labels(configuration))?;
        Some(regions.map(|region| {
            let pair = voters(configuration).filter(|voter| domains.region_of(self.member_label(voter)) == region);
            let pair = pair.map(|voter| PairVoter { id: voter.id, incarnation: voter.incarnation, name: voter.name.clone() });
            TieBreak { epoch: configuration.epoch, arbiter, pair: pair.collect() }
        }))
    }

    /// Whether the directory would grant this request now.
    pub fn may_grant(&self, id: GroupId, request: &TieBreak) -> bool {
        let Some(namespace) = self.namespaces.get(&id).filter(|namespace| namespace.is_live()) else { return false };
        let is_arbiter = request.arbiter == self.arbiter();
        let is_unused_epoch = self.tie_breaks.get(&id).is_none_or(|grant| request.epoch > grant.epoch);
        // The pair would acknowledge writes that the successor lacks.
        let is_being_replaced = self.succession(&namespace.name).is_some();
        // An incomplete pair would waste the epoch's only grant.
        let has_lost_disk =
            |voter: &PairVoter| voter.incarnation != 0 && self.nodes.get(&voter.name).is_some_and(|node| node.has_lost(voter.incarnation));
        let is_complete = request.pair.len() == 2 && !request.pair.iter().any(has_lost_disk);
        is_arbiter && is_unused_epoch && !is_being_replaced && is_complete
    }

    /// Whether a namespace's leader has yet to record or clear its arbiter.
    pub fn is_arbiter_pending(&self, namespace: &Namespace) -> bool {
        namespace.is_live() && !self.is_paused() && self.arbiter_change(namespace).is_some()
    }

    /// Grants each request that it may. The others have no effect, and their nodes see that in their copies.
    pub(crate) fn break_ties(&mut self, requests: Vec<(GroupId, TieBreak)>) {
        for (id, request) in requests {
            if self.may_grant(id, &request) {
                self.tie_breaks.insert(id, request);
            }
        }
    }

    /// Forgets the grants of removed and replaced namespaces. Any other must stay, even if the namespace no longer asks for a tie-break,
    /// because voters that lag may still be in its epoch.
    pub(crate) fn drop_removed_tie_breaks(&mut self) {
        self.tie_breaks.retain(|id, _| self.namespaces.get(id).is_some_and(Namespace::is_live));
    }

    /// The change that gives a namespace the arbiter that its specification needs.
    pub(crate) fn arbiter_change(&self, namespace: &Namespace) -> Option<Change> {
        let history = wants_tie_break(namespace).then(|| self.arbiter());
        let configuration = &namespace.configuration;
        (configuration.arbiter != history && configuration.level >= TIE_BREAK_LEVEL).then_some(Change::Arbiter { history })
    }

    /// The region or zone of a member's node.
    pub(crate) fn member_label<'a>(&'a self, member: &'a Member) -> &'a str {
        self.nodes.get(&member.name).map_or(&member.region, |node| &node.region)
    }

    fn voter_labels<'a>(&'a self, configuration: &'a Configuration) -> Vec<&'a str> {
        voters(configuration).map(|voter| self.member_label(voter)).collect()
    }
}

pub(crate) fn wants_tie_break(namespace: &Namespace) -> bool {
    matches!(namespace.spec.placement, Placement::Planned { survive: Survival::EitherRegion, .. })
}

pub(crate) fn has_plain_majorities(configuration: &Configuration) -> bool {
    QuorumChoice::of(configuration) == QuorumChoice::Majority && !configuration.is_weighted()
}

fn voters(configuration: &Configuration) -> impl Iterator<Item = &Member> {
    configuration.members.iter().filter(|member| member.role.votes())
}

wire_struct!(TieBreak { epoch, arbiter, pair });
wire_struct!(PairVoter { id, incarnation, name });
