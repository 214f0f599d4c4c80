//! [`Geography`] is the cluster's [`FailureDomains`] as bit sets, and [`Intent`] is what one namespace asks of it.
//!
//! A *distance* is a band of round trips, which is 5 ms or a fifth wide. Differences within a band are not noticeable. The bands are fixed,
//! because a threshold for each move would let many small slowdowns add up.

use super::node_set::{NodeSet, Partition};
use crate::{FailureDomains, Survival};
use std::time::Duration;

/// The end of the first band, which holds the zones of one region.
const LOCAL_ROUND_TRIP_MAX: Duration = Duration::from_millis(2);
const BAND_WIDTH_MIN: Duration = Duration::from_millis(5);
/// The distance to a region that the catalog lacks. It may be anywhere, so it is beyond every band.
const UNKNOWN_DISTANCE: u32 = 64;

/// Where the nodes are.
#[derive(Default)]
pub(super) struct Geography {
    pub(super) domains: FailureDomains,
    /// The nodes by their labels as written. Releases below feature level 8 know only this partition.
    pub(super) labels: Partition,
    /// A node whose label is a whole region may be in any zone of it.
    pub(super) zones: Partition,
    pub(super) regions: Partition,
    pub(super) unlabelled: NodeSet,
    /// The nodes whose regions the catalog lacks.
    pub(super) uncharted: NodeSet,
    /// The distances between the regions.
    distances: Vec<Vec<u32>>,
    /// For each region and each distance that occurs from it, in rising order, the nodes that are no farther.
    surroundings: Vec<Vec<(u32, NodeSet)>>,
}

/// What a planned namespace asks of its voters.
#[derive(Default)]
pub(super) struct Intent {
    pub(super) replicas: u32,
    pub(super) survive: Survival,
    /// The nodes that each entry of `lead` names, most preferred first.
    pub(super) leads: Vec<NodeSet>,
}

impl Geography {
    /// `labels` has the label of each node.
    pub(super) fn new(domains: FailureDomains, labels: &[&str]) -> Self {
        let nodes_where = |condition: &dyn Fn(&str) -> bool| NodeSet::from_iter((0..labels.len()).filter(|&node| condition(labels[node])));
        let regions = Partition::new(labels.iter().map(|label| domains.region_of(label)));
        let region_labels: Vec<&str> = regions.domains.iter().map(|nodes| labels[nodes.lowest()]).collect();

        let distance = |from: &str, to: &str| if from == to { 0 } else { domains.round_trip(from, to).map_or(UNKNOWN_DISTANCE, band_of) };
        let distances: Vec<Vec<u32>> =
            region_labels.iter().map(|from| region_labels.iter().map(|to| distance(from, to)).collect()).collect();

        let unzoned = nodes_where(&|label| !domains.is_zone(label));
        Self {
            labels: Partition::new(labels.iter().copied()),
            zones: Partition::new(labels.iter().map(|label| domains.zone_of(label))).share_within_regions(unzoned, &regions),
            unlabelled: nodes_where(&str::is_empty),
            uncharted: nodes_where(&|label| label.is_empty() || domains.cloud_region(label).is_none()),
            surroundings: distances.iter().map(|row| surroundings_of(row, &regions)).collect(),
            distances,
            regions,
            domains,
        }
    }

    pub(super) fn distance(&self, from: usize, to: usize) -> u32 {
        self.distances[self.regions.indices[from]][self.regions.indices[to]]
    }

    /// The nodes that are no farther from `centre` than `distance_max`.
    pub(super) fn within(&self, centre: usize, distance_max: u32) -> NodeSet {
        let rings = self.surroundings[self.regions.indices[centre]].iter();
        rings.take_while(|(distance, _)| *distance <= distance_max).last().map_or(NodeSet::EMPTY, |(_, nodes)| *nodes)
    }

    /// The distance from `centre` within which `count` of the voters are.
    pub(super) fn radius(&self, centre: usize, voters: NodeSet, count: u32) -> u32 {
        let mut rings = self.surroundings[self.regions.indices[centre]].iter();
        rings.find(|(_, nodes)| nodes.intersection(voters).len() >= count).map_or(UNKNOWN_DISTANCE, |(distance, _)| *distance)
    }

    /// The number of voters in the wrong place: by label, by zone, and by region if the namespace must survive one. Lower is better.
    pub(super) fn excess(&self, survive: Survival, voters: NodeSet) -> [u32; 3] {
        let region_excess = if survive == Survival::Region { self.regions.excess(voters) } else { 0 };
        [self.labels.excess(voters), self.zones.excess(voters), region_excess]
    }

    /// How much voters crowd their zones, and their regions. This must outrank load, because a plan predicts tolerance without it.
    pub(super) fn crowding(&self, voters: NodeSet) -> [(u32, u32); 2] {
        [self.zones.crowding(voters), self.regions.crowding(voters)]
    }

    /// Whether voters have the spread without which the directory stores no placement. For [`Survival::Region`] that is a spread over
    /// labels, which may be the zones of one region; an operator's request must also pass `Directory::check_region_survival`.
    pub(super) fn is_acceptable(&self, survive: Survival, voters: NodeSet) -> bool {
        match survive {
            Survival::Node => true,
            Survival::Zone => self.zones.survives_loss(voters),
            Survival::Region => self.labels.survives_loss(voters),
            Survival::EitherRegion => self.is_two_and_two(voters),
        }
    }

    pub(super) fn is_two_and_two(&self, voters: NodeSet) -> bool {
        let has_one_neighbour = |node| self.regions.count_with(node, voters) == 2;
        voters.len() == 4 && !voters.intersects(self.unlabelled) && voters.iter().all(has_one_neighbour)
    }
}

impl Intent {
    /// The index of the first entry of `lead` that has a voter, or else the number of entries. Lower is better.
    pub(super) fn lead_rank(&self, voters: NodeSet) -> usize {
        self.leads.iter().position(|nodes| nodes.intersects(voters)).unwrap_or(self.leads.len())
    }

    /// A node at the place from which distances count: where the leader is, or else where it is wanted.
    pub(super) fn lead_site(&self, voters: NodeSet) -> Option<usize> {
        let nodes = self.leads.get(self.lead_rank(voters)).or_else(|| self.leads.iter().find(|nodes| !nodes.is_empty()))?;
        nodes.iter().next()
    }

    /// Whether a voter is the only one of some entry of `lead`.
    pub(super) fn is_last_lead(&self, node: usize, voters: NodeSet) -> bool {
        voters.contains(node) && self.leads.iter().any(|nodes| nodes.intersection(voters) == NodeSet::one(node))
    }

    /// Whether proximity outranks a wider spread than the namespace needs.
    pub(super) fn seeks_proximity(&self) -> bool {
        self.survive == Survival::Zone || self.leads.iter().any(|nodes| !nodes.is_empty())
    }

    /// The number of voters that should be near: a majority, or all of a namespace that only has to survive a zone.
    pub(super) fn near_count(&self) -> u32 {
        if self.survive == Survival::Zone { self.replicas } else { self.replicas / 2 + 1 }
    }
}

fn band_of(round_trip: Duration) -> u32 {
    let mut band = 0;
    let mut band_end = LOCAL_ROUND_TRIP_MAX;
    while round_trip > band_end {
        band_end += BAND_WIDTH_MIN.max(band_end / 5);
        band += 1;
    }
    band
}

/// `distances` has the distance to each region.
fn surroundings_of(distances: &[u32], regions: &Partition) -> Vec<(u32, NodeSet)> {
    let mut rings: Vec<(u32, NodeSet)> = distances.iter().copied().zip(regions.domains.iter().copied()).collect();
    rings.sort_unstable();

    let mut enclosed = NodeSet::EMPTY;
    for (_, nodes) in &mut rings {
        enclosed = enclosed.union(*nodes);
        *nodes = enclosed;
    }
    rings
}

#[cfg(test)]
mod tests {
    use super::*;
    use concur_base::Rng;

    /// Zones, their regions under two names, stated zones, a label that the catalog lacks, and no label.
    const LABELS: [&str; 12] =
        ["eu-west-1", "ireland", "eu-west-1a", "eu-west-1b", "eu-west-1c", "paris", "eu-west-3a", "north", "rack-1", "rack-2", "r1", ""];

    #[test]
    fn bit_sets_agree_with_the_failure_domains() {
        let domains = FailureDomains::new(LABELS, [("rack-1", "north"), ("rack-2", "north")]);
        for seed in 0..40 {
            let mut rng = Rng::new(seed);
            let labels: Vec<&str> = (0..7).map(|_| LABELS[rng.below(LABELS.len() as u64) as usize]).collect();
            let geography = Geography::new(domains.clone(), &labels);

            for bits in 1..1_u32 << labels.len() {
                let voters: NodeSet = (0..labels.len()).filter(|&node| bits & (1 << node) != 0).collect();
                let voter_labels: Vec<&str> = voters.iter().map(|node| labels[node]).collect();
                let context = format!("seed {seed}: {voter_labels:?} of {labels:?}");
                let tolerance = domains.tolerance_of_labels(voter_labels.iter().copied());
                for (partition, expected) in [(&geography.zones, tolerance.zones), (&geography.regions, tolerance.regions)] {
                    assert_eq!(partition.survived_losses(voters) as usize, expected, "{context}");
                    assert_eq!(partition.survives_loss(voters), expected > 0, "{context}");
                }
                for survive in [Survival::Zone, Survival::EitherRegion] {
                    assert_eq!(geography.is_acceptable(survive, voters), domains.meets(voter_labels.iter().copied(), survive), "{context}");
                }
            }
        }
    }
}
