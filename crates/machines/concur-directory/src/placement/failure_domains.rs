//! [`FailureDomains`] knows which nodes fail together, and is the only code that computes a [`Tolerance`].
//!
//! A node has one *label*, its `region`, which names a region or a zone. A zone's region comes from the operator's statement, or else from
//! the catalog. The catalog differs between releases, so code that applies a command must not use this module.
//!
//! Where labels leave doubt, the worse case counts:
//!
//! - Two spellings of a region, such as `frankfurt` and `eu-central-1`, are one region.
//! - A node that is labelled with a region may be in any of its zones, so it is lost with each of them.
//! - The nodes without a label are one region.

use crate::{Directory, Survival};
use concur_base::helpers::pluralise;
use concur_base::{Phase, QuorumRule, QuorumSystem, REPLICAS_MAX, ReplicaId, ReplicaSet, Strategy};
use concur_peers::Configuration;
use concur_regions::{self as catalog, CloudRegion};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

/// The zones and regions of a cluster's labels. The default knows only the catalog.
#[derive(Debug, Clone, Default)]
pub struct FailureDomains {
    /// The labels that were resolved in advance. Any other is looked up in the catalog on each use.
    locations: BTreeMap<String, Location<String>>,
}

/// Where a label is.
#[derive(Debug, Clone, Copy)]
struct Location<Name> {
    region: Name,
    /// `None` if the label names the whole region.
    zone: Option<Name>,
    cloud_region: Option<&'static CloudRegion>,
}

/// The numbers of simultaneous failures after which a namespace still has a quorum, whichever nodes, zones or regions fail.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Tolerance {
    /// The number of nodes.
    pub nodes: usize,
    /// The number of zones. A region whose zones are not labelled counts as one, so this is never less than `regions`.
    pub zones: usize,
    /// The number of regions. The nodes without a region count as one.
    pub regions: usize,
}

impl Directory {
    /// The zones and regions of its nodes.
    pub fn failure_domains(&self) -> FailureDomains {
        let stated_zones = self.zones.iter().map(|(zone, region)| (zone.as_str(), region.as_str()));
        FailureDomains::new(self.regions.keys().map(String::as_str), stated_zones)
    }
}

impl FailureDomains {
    /// Resolves a cluster's labels. Each stated pair is a zone and its region, and overrides the catalog unless the region is empty.
    pub fn new<'a>(labels: impl IntoIterator<Item = &'a str>, stated_zones: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        let stated_zones: BTreeMap<&str, &str> = stated_zones.into_iter().filter(|(_, region)| !region.is_empty()).collect();
        let stated_labels = stated_zones.iter().flat_map(|(zone, region)| [*zone, *region]);
        let labels: BTreeSet<&str> = labels.into_iter().chain(stated_labels).collect();

        // Quorums by region ignore case, so labels that differ only in case share their first spelling.
        let mut spellings = BTreeMap::<String, &str>::new();
        let mut spell = |name: &'a str| (*spellings.entry(name.to_ascii_lowercase()).or_insert(name)).to_owned();

        let mut locations = BTreeMap::new();
        for label in labels {
            let is_label = |zone: &&&str| zone.eq_ignore_ascii_case(label);
            let stated_region = stated_zones.get(label).or_else(|| stated_zones.get(stated_zones.keys().find(is_label)?));
            let Location { region, zone, cloud_region } = match stated_region {
                Some(region) => Location { zone: Some(label), ..Location::in_catalog(region) },
                None => Location::in_catalog(label),
            };
            let region = if cloud_region.is_some() { region.to_owned() } else { spell(region) };
            locations.insert(label.to_owned(), Location { region, zone: zone.map(&mut spell), cloud_region });
        }
        Self { locations }
    }

    /// The region of a label, in one spelling: its ID if the catalog has it.
    pub fn region_of<'a>(&'a self, label: &'a str) -> &'a str {
        self.locate(label).region
    }

    /// The zone of a label in one spelling, or its region if it is no zone.
    pub fn zone_of<'a>(&'a self, label: &'a str) -> &'a str {
        let location = self.locate(label);
        location.zone.unwrap_or(location.region)
    }

    /// Whether a label names a zone, and not a whole region.
    pub fn is_zone(&self, label: &str) -> bool {
        self.locate(label).zone.is_some()
    }

    /// The catalog's entry for a label's region.
    pub fn cloud_region(&self, label: &str) -> Option<&'static CloudRegion> {
        self.locate(label).cloud_region
    }

    /// Whether an entry of `lead` names a label. A region names its zones. Residency rules do not use this: they list labels.
    pub fn names(&self, entry: &str, label: &str) -> bool {
        let (named, location) = (self.locate(entry), self.locate(label));
        !label.is_empty() && named.region == location.region && (named.zone.is_none() || named.zone == location.zone)
    }

    /// The estimated round trip between two labels, if the catalog has both or they share a region.
    pub fn round_trip(&self, a: &str, b: &str) -> Option<Duration> {
        if a.is_empty() || b.is_empty() {
            return None;
        }
        let (a, b) = (self.locate(a), self.locate(b));
        if a.region == b.region {
            return Some(if a.zone == b.zone { Duration::ZERO } else { catalog::ZONE_ROUND_TRIP });
        }
        Some(catalog::round_trip(a.cloud_region?, b.cloud_region?))
    }

    /// The number of regions that these labels are in.
    pub fn region_count<'a>(&self, labels: impl IntoIterator<Item = &'a str>) -> usize {
        labels.into_iter().map(|label| self.region_of(label)).collect::<BTreeSet<_>>().len()
    }

    /// The tolerance of a configuration's voters, without a tie-break.
    pub fn tolerance(&self, configuration: &Configuration, strategy: &Strategy) -> Tolerance {
        let label_of = |id| configuration.member(id).map_or("", |member| member.region.as_str());
        self.tolerance_of_quorums(&configuration.quorums(strategy), label_of)
    }

    /// The tolerance of majorities of voters with these labels, without a tie-break.
    pub fn tolerance_of_labels<'a>(&self, labels: impl IntoIterator<Item = &'a str>) -> Tolerance {
        let labels: Vec<&str> = labels.into_iter().take(REPLICAS_MAX).collect();
        self.tolerance_of_quorums(&QuorumSystem::majority(ReplicaSet::first(labels.len())), |id| labels[usize::from(id.0)])
    }

    /// The tolerance of any quorum system, without a tie-break.
    pub fn tolerance_of_quorums<'a>(&self, quorums: &QuorumSystem, label_of: impl Fn(ReplicaId) -> &'a str) -> Tolerance {
        let mut voters_by_zone = BTreeMap::<&str, BTreeMap<Option<&str>, ReplicaSet>>::new();
        for id in quorums.voters.iter() {
            let location = self.locate(label_of(id));
            voters_by_zone.entry(location.region).or_default().entry(location.zone).or_default().insert(id);
        }

        let zone_losses: Vec<Vec<ReplicaSet>> = voters_by_zone.values().map(|zones| worst_zone_losses(quorums, zones)).collect();
        let region_losses: Vec<Vec<ReplicaSet>> = zone_losses.iter().map(|losses| Vec::from_iter(losses.last().copied())).collect();
        Tolerance {
            nodes: quorums.tolerated_failures(),
            zones: count_survived_losses(quorums, &zone_losses),
            regions: count_survived_losses(quorums, &region_losses),
        }
    }

    /// The tolerance of four equal voters whose tie the directory may break. `arbiters` has the voters' labels of each group that a
    /// tie-break needs: the directory and the primary namespace. The tie-break counts only if they all survive either region.
    pub fn tolerance_with_tie_break<'a>(&self, voters: impl IntoIterator<Item = &'a str>, arbiters: &[Vec<&str>]) -> Tolerance {
        let voters: Vec<&str> = voters.into_iter().collect();
        let tolerance = self.tolerance_of_labels(voters.iter().copied());

        let is_survived = |region: &str| arbiters.iter().all(|labels| self.survives_region(labels.iter().copied(), region));
        let is_protected = !arbiters.is_empty() && self.two_regions(voters).is_some_and(|regions| regions.into_iter().all(is_survived));
        if is_protected { Tolerance { zones: 1, regions: 1, ..tolerance } } else { tolerance }
    }

    /// Whether voters with these labels are placed as `survive` asks. For [`Survival::EitherRegion`], that is two in each of two regions.
    pub fn meets<'a>(&self, labels: impl IntoIterator<Item = &'a str>, survive: Survival) -> bool {
        match survive {
            Survival::Node => true,
            Survival::Zone => self.tolerance_of_labels(labels).zones > 0,
            Survival::Region => self.tolerance_of_labels(labels).regions > 0,
            Survival::EitherRegion => self.two_regions(labels).is_some(),
        }
    }

    /// What `survive` means on nodes with these labels. Releases that took zones for regions accepted [`Survival::Region`] on the zones
    /// of one or two regions, so there it stands for [`Survival::Zone`].
    pub fn attainable<'a>(&self, survive: Survival, labels: impl IntoIterator<Item = &'a str>) -> Survival {
        let labels: BTreeSet<&str> = labels.into_iter().collect();
        let has_zones = || labels.iter().any(|label| self.is_zone(label));
        if survive == Survival::Region && self.region_count(labels.iter().copied()) < 3 && has_zones() { Survival::Zone } else { survive }
    }

    /// The two regions in sorted order, if the voters with these labels are two in each.
    pub fn two_regions<'s, 'a: 's>(&'s self, labels: impl IntoIterator<Item = &'a str>) -> Option<[&'s str; 2]> {
        let mut regions: Vec<&str> = labels.into_iter().map(|label| self.region_of(label)).collect();
        regions.sort_unstable();
        match regions[..] {
            [a, b, c, d] if a == b && b != c && c == d && !a.is_empty() => Some([a, c]),
            _ => None,
        }
    }

    /// Whether a majority of the voters with these labels is outside the region of `lost_label`.
    pub fn survives_region<'a>(&self, labels: impl IntoIterator<Item = &'a str>, lost_label: &str) -> bool {
        let lost_region = self.region_of(lost_label);
        let (lost, left): (Vec<&str>, Vec<&str>) = labels.into_iter().partition(|label| self.region_of(label) == lost_region);
        left.len() > lost.len()
    }

    fn locate<'a>(&'a self, label: &'a str) -> Location<&'a str> {
        match self.locations.get(label) {
            Some(Location { region, zone, cloud_region }) => Location { region, zone: zone.as_deref(), cloud_region: *cloud_region },
            None => Location::in_catalog(label),
        }
    }
}

impl<'a> Location<&'a str> {
    fn in_catalog(label: &'a str) -> Self {
        match catalog::locate(label) {
            Some(site) => Self { region: site.region.id, zone: site.is_zone.then_some(label), cloud_region: Some(site.region) },
            None => Self { region: label, zone: None, cloud_region: None },
        }
    }
}

/// The voters that a region loses with its worst zone, its two worst zones, and so on. The last entry is the whole region.
fn worst_zone_losses(quorums: &QuorumSystem, voters_by_zone: &BTreeMap<Option<&str>, ReplicaSet>) -> Vec<ReplicaSet> {
    let mut zones: Vec<ReplicaSet> = voters_by_zone.iter().filter(|(zone, _)| zone.is_some()).map(|(_, voters)| *voters).collect();
    zones.sort_by_key(|zone| std::cmp::Reverse(votes_of(quorums, *zone)));

    let mut lost = voters_by_zone.get(&None).copied().unwrap_or_default();
    if zones.is_empty() {
        return vec![lost];
    }
    let mut losses = Vec::new();
    for zone in zones {
        lost = lost.union(zone);
        losses.push(lost);
    }
    losses
}

/// How many failures always leave a quorum. `losses_by_region[r][n]` is the worst that `n + 1` failures can take from region `r`.
fn count_survived_losses(quorums: &QuorumSystem, losses_by_region: &[Vec<ReplicaSet>]) -> usize {
    // `worst[n]` is the worst that `n` failures can take from the regions so far. Votes add up across regions, so this is a knapsack.
    let mut worst = vec![ReplicaSet::default()];
    for losses in losses_by_region {
        let before = worst.clone();
        worst.resize(before.len() + losses.len(), ReplicaSet::default());
        for (count, lost_before) in before.iter().enumerate() {
            for (index, lost_here) in losses.iter().enumerate() {
                let lost = lost_before.union(*lost_here);
                let rival = &mut worst[count + index + 1];
                if votes_of(quorums, lost) >= votes_of(quorums, *rival) {
                    *rival = lost;
                }
            }
        }
    }

    let leaves_quorum = |lost: &&ReplicaSet| {
        let survivors = quorums.voters.minus(**lost);
        quorums.is_quorum(Phase::Prepare, survivors) && quorums.is_quorum(Phase::Accept, survivors)
    };
    worst[1..].iter().take_while(leaves_quorum).count()
}

/// The votes that are lost with these voters, in the unit that the quorum rule counts.
fn votes_of(quorums: &QuorumSystem, lost: ReplicaSet) -> u128 {
    match &quorums.rule {
        QuorumRule::Majority | QuorumRule::Counts { .. } => lost.len() as u128,
        QuorumRule::Weighted { weights } => lost.iter().filter_map(|id| weights.get(usize::from(id.0))).copied().map(u128::from).sum(),
        QuorumRule::Regions { regions } => regions.iter().filter(|group| 2 * group.intersection(lost).len() >= group.len()).count() as u128,
    }
}

impl Tolerance {
    /// The tolerance of a configuration's voters, with the zones that the catalog knows. It ignores a cluster's stated zones, and the
    /// tie-break.
    pub fn of(configuration: &Configuration, strategy: &Strategy) -> Self {
        FailureDomains::default().tolerance(configuration, strategy)
    }

    /// Whether it survives at least as many nodes, zones and regions as `other`.
    pub fn covers(self, other: Self) -> bool {
        self.nodes >= other.nodes && self.zones >= other.zones && self.regions >= other.regions
    }

    /// The failures that both survive.
    #[must_use]
    pub fn weakest(self, other: Self) -> Self {
        Self { nodes: self.nodes.min(other.nodes), zones: self.zones.min(other.zones), regions: self.regions.min(other.regions) }
    }
}

/// Zones are mentioned only if more of them may fail than regions.
impl fmt::Display for Tolerance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [nodes, zones, regions] = [pluralise(self.nodes, "node"), pluralise(self.zones, "zone"), pluralise(self.regions, "region")];
        match (self.zones > self.regions, self.regions > 0) {
            (false, false) if self.nodes == 0 => f.write_str("no failure"),
            (false, false) => write!(f, "{nodes}, but no region"),
            (false, true) => write!(f, "{nodes} or {regions}"),
            (true, false) => write!(f, "{nodes} or {zones}, but no region"),
            (true, true) => write!(f, "{nodes}, {zones} or {regions}"),
        }
    }
}
