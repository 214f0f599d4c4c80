//! Checks that all the quorums that any members count in one epoch intersect. A tie-break changes them while the epoch runs.
//!
//! This finds a wrong grant even in a run whose timing never turns it into two decisions.

use concur_base::{Epoch, Phase, QuorumSystem, ReplicaId, ReplicaSet};
use concur_replica::{MemberState, Settings};
use concur_simulator::Violation;
use std::collections::{BTreeMap, BTreeSet};

/// The quorums of one group. It suits groups that use the same quorums in both phases.
#[derive(Default)]
pub(super) struct CountedQuorums(BTreeMap<Epoch, EpochQuorums>);

#[derive(Default)]
struct EpochQuorums {
    systems: Vec<QuorumSystem>,
    quorums: BTreeSet<ReplicaSet>,
    /// The incarnation with which each voter has voted.
    disks: BTreeMap<ReplicaId, u64>,
    /// The quorum that is no majority.
    granted_pair: Option<ReplicaSet>,
}

impl CountedQuorums {
    /// Records the system by which a member counts, and the disk with which it votes.
    pub(super) fn record_member(&mut self, settings: &Settings, role: MemberState) -> Result<(), Violation> {
        let Settings { config, incarnation, .. } = settings;
        let known = self.0.entry(config.epoch).or_default();
        // Quorums intersect in a member, which helps only if it remembers its votes.
        if role == MemberState::Voter && *known.disks.entry(config.me).or_insert(*incarnation) != *incarnation {
            return Err(Violation::new("quorums", format!("{} votes with a second disk in epoch {}", config.me, config.epoch.0)));
        }
        self.record_system(config.epoch, &config.quorums)
    }

    fn record_system(&mut self, epoch: Epoch, system: &QuorumSystem) -> Result<(), Violation> {
        let voters = system.voters;
        let known = self.0.entry(epoch).or_default();
        if known.systems.contains(system) {
            return Ok(());
        }
        known.systems.push(system.clone());

        for quorum in subsets(voters).into_iter().filter(|&subset| system.is_quorum(Phase::Accept, subset)) {
            if let Some(other) = known.quorums.iter().find(|other| other.intersection(quorum).is_empty()) {
                return Err(Violation::new("quorums", format!("{other:?} and {quorum:?} both count as quorums of epoch {}", epoch.0)));
            }
            known.quorums.insert(quorum);
            if 2 * quorum.len() <= voters.len() {
                known.granted_pair = Some(quorum);
            }
        }
        Ok(())
    }

    /// Whether any member has counted by a grant in this epoch.
    pub(super) fn has_tie_break(&self, epoch: Epoch) -> bool {
        self.granted_pair(epoch).is_some()
    }

    pub(super) fn granted_pair(&self, epoch: Epoch) -> Option<ReplicaSet> {
        self.0.get(&epoch)?.granted_pair
    }
}

fn subsets(set: ReplicaSet) -> Vec<ReplicaSet> {
    let mut subsets = vec![ReplicaSet::EMPTY];
    for id in set.iter() {
        let larger = Vec::from_iter(subsets.iter().map(|subset| subset.with(id)));
        subsets.extend(larger);
    }
    subsets
}
