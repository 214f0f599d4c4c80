//! `Candidate` is a possible system: a strategy, its replicas' regions and its leader.

use crate::model::own_formula::formula_of;
use concur::{DecisionMaking, Order, Quorums};
use concur_base::{CommitPath, Phase, QuorumRule, QuorumSystem, ReplicaId, ReplicaSet};
use serde::ser::{SerializeMap, Serializer};

/// A possible system.
#[derive(Debug, Clone, PartialEq, serde::Serialize)]
pub struct Candidate {
    /// The consensus protocol.
    #[serde(serialize_with = "serialize_as_name")]
    pub strategy: DecisionMaking,
    /// The region of each replica, as its index in the [`RegionTable`](crate::RegionTable), in ascending order.
    pub replicas: Vec<usize>,
    /// Which replica leads, if the strategy has leaders.
    pub leader: Option<usize>,
    /// The sizes of quorums (prepare, accept, fast), if they are not the strategy's own, or [`Candidate::BY_REGION`].
    /// [`quorum_rule`](Self::quorum_rule) tells the three cases apart.
    #[serde(flatten, serialize_with = "serialize_candidate_quorums")]
    pub quorums: Option<(usize, usize, usize)>,
    /// Whether writes are ordered totally or per key.
    pub order: Order,
}

fn serialize_as_name<S: Serializer>(strategy: &DecisionMaking, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(strategy.0.traits.name)
}

fn serialize_candidate_quorums<S: Serializer>(quorums: &Option<(usize, usize, usize)>, serializer: S) -> Result<S::Ok, S::Error> {
    serialize_quorums("quorums", *quorums, serializer)
}

/// Serialises quorums as two entries: the sizes under `key`, and whether they are by region.
pub(crate) fn serialize_quorums<S: Serializer>(
    key: &str,
    quorums: Option<(usize, usize, usize)>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let is_by_region = quorums == Candidate::BY_REGION;
    let mut map = serializer.serialize_map(Some(2))?;
    map.serialize_entry(key, &quorums.filter(|_| !is_by_region))?;
    map.serialize_entry(&format!("{key}_by_region"), &is_by_region)?;
    map.end()
}

/// The rule that a value of [`Candidate::quorums`] stands for.
pub(crate) fn decode_quorums(quorums: Option<(usize, usize, usize)>) -> Quorums {
    match quorums {
        None => Quorums::Majority,
        Candidate::BY_REGION => Quorums::ByRegion,
        Some((prepare, accept, fast)) => Quorums::Counts { prepare, accept, fast },
    }
}

impl Candidate {
    /// The value of [`quorums`](Self::quorums) for quorums by region, which have no sizes.
    // Programs build `Candidate` with a literal, so it cannot gain a field. No valid size is zero.
    pub const BY_REGION: Option<(usize, usize, usize)> = Some((0, 0, 0));

    /// Its quorums, as a system states them.
    pub fn quorum_rule(&self) -> Quorums {
        decode_quorums(self.quorums)
    }

    /// This candidate with other quorums.
    #[must_use]
    pub fn with_quorum_rule(self, rule: Quorums) -> Self {
        let quorums = match rule {
            Quorums::Majority => None,
            Quorums::ByRegion => Self::BY_REGION,
            Quorums::Counts { prepare, accept, fast } => Some((prepare, accept, fast)),
        };
        Self { quorums, ..self }
    }

    /// This candidate in other regions, which need not be sorted.
    pub(crate) fn placed(&self, mut replicas: Vec<usize>, leader_region: usize) -> Self {
        replicas.sort_unstable();
        let leader = replicas.iter().position(|&region| region == leader_region).filter(|_| self.strategy.0.traits.has_leader);
        Self { replicas, leader, ..*self }
    }

    /// Whether their protocols wait for the same messages, as Raft and Multi-Paxos do.
    pub(crate) fn is_same_family(&self, other: &Self) -> bool {
        self.strategy == other.strategy || (self.leader.and(other.leader).is_some() && self.has_same_write_path(other))
    }

    /// Whether one closed form gives the write latency of both protocols.
    pub(crate) fn has_same_write_path(&self, other: &Self) -> bool {
        self.strategy == other.strategy || (self.write_path() == other.write_path() && self.has_usual_path() && other.has_usual_path())
    }

    /// Whether its [`write_path`](Self::write_path) and its stated quorums determine its latency.
    pub(crate) fn has_usual_path(&self) -> bool {
        formula_of(self.strategy).is_none() && !self.strategy.0.has_own_quorums(ReplicaSet::first(self.replicas.len()))
    }

    /// Whether they differ at most in protocols of the same family.
    pub(crate) fn is_equivalent(&self, other: &Self) -> bool {
        (&self.replicas, self.leader, self.quorums) == (&other.replicas, other.leader, other.quorums) && self.is_same_family(other)
    }

    /// Its quorums.
    pub fn quorum_system(&self) -> QuorumSystem {
        let voters = ReplicaSet::first(self.replicas.len());
        let replicas_in = |region: usize| voters.minus(self.surviving_replicas(&[region]));
        let rule = match self.quorum_rule() {
            Quorums::Majority => return (self.strategy.0.quorums)(voters),
            Quorums::Counts { prepare, accept, fast } => QuorumRule::Counts { prepare, accept, fast },
            Quorums::ByRegion => QuorumRule::Regions { regions: self.regions().into_iter().map(replicas_in).collect() },
        };
        QuorumSystem { voters, rule }
    }

    /// Its quorum sizes, if they are custom ones.
    pub(crate) fn custom_sizes(&self) -> Option<(usize, usize, usize)> {
        self.quorums.filter(|_| self.quorums != Self::BY_REGION)
    }

    /// The replicas outside these regions.
    pub(crate) fn surviving_replicas(&self, lost_regions: &[usize]) -> ReplicaSet {
        let survivors = self.replicas.iter().enumerate().filter(|(_, region)| !lost_regions.contains(region));
        survivors.map(|(replica, _)| ReplicaId(replica as u8)).collect()
    }

    /// Whether writes still succeed after these regions have failed.
    pub fn survives(&self, lost_regions: &[usize]) -> bool {
        let (quorums, survivors) = (self.quorum_system(), self.surviving_replicas(lost_regions));
        quorums.is_quorum(Phase::Prepare, survivors) && quorums.is_quorum(Phase::Accept, survivors)
    }

    /// The name of its strategy, as used in files and flags.
    pub fn name(&self) -> &'static str {
        self.strategy.0.traits.name
    }

    /// The regions with replicas, each once.
    pub(crate) fn regions(&self) -> Vec<usize> {
        let mut regions = self.replicas.clone();
        regions.dedup();
        regions
    }

    /// The leader's region.
    pub(crate) fn leader_region(&self) -> Option<usize> {
        self.leader.map(|leader| self.replicas[leader])
    }

    /// Its commit path, and whether it has direct votes.
    pub(crate) fn write_path(&self) -> (CommitPath, bool) {
        (self.strategy.0.traits.delay, self.strategy.0.has_direct_votes())
    }

    /// How complex it is to operate: by its protocol, then its size, then its quorums. A leader is simplest. Proposers that compete for
    /// every slot come last, because their latency is the least predictable.
    pub(crate) fn complexity(&self) -> (u8, usize, bool) {
        let protocol = match self.write_path() {
            (_, has_direct_votes) if self.strategy.0.traits.has_leader => u8::from(has_direct_votes),
            (CommitPath::TwoRounds, _) => 3,
            _ => 2,
        };
        (protocol, self.replicas.len(), self.quorums.is_some())
    }
}
