//! [`Topology`] groups a cluster's nodes into sites, and has the measured round trips between them.
//!
//! A *site* is a region. Nodes without a region form a site with those that are close to them.

use concur::{Link, RoundTrips, Scenario};
use concur_measure::{ClusterMeasurements, NodeMeasurements};
use concur_regions::canonical_name;
use std::collections::BTreeMap;
use std::time::Duration;

/// Nodes without a region share a site if their round trip is shorter.
const SAME_SITE_MS: f64 = 2.0;
/// The round trip within a site that has one node.
const LOCAL_MS: f64 = 0.5;
/// Stands for a round trip that was not measured. It is so long that no advice relies on it.
const UNMEASURED_MS: f64 = 2_000.0;

#[derive(Debug, Clone, Default)]
pub(super) struct Topology {
    pub(super) sites: Vec<String>,
    /// The nodes that must not become leaders, because they are being drained or removed.
    pub(super) draining_nodes: Vec<String>,
    node_sites: BTreeMap<String, usize>,
    round_trips_ms: Vec<Vec<Option<f64>>>,
}

impl Topology {
    pub(super) fn of(measurements: &ClusterMeasurements) -> Self {
        let one_way = |from: &NodeMeasurements, to: &NodeMeasurements| Some(from.round_trips.get(&to.name)?.min_us as f64 / 1e3);
        let between = |a: &NodeMeasurements, b: &NodeMeasurements| match (one_way(a, b), one_way(b, a)) {
            (Some(outbound), Some(inbound)) => Some((outbound + inbound) / 2.0),
            (outbound, inbound) => outbound.or(inbound),
        };
        let mut sites: Vec<Vec<&NodeMeasurements>> = Vec::new();
        for node in &measurements.nodes {
            let is_same_site = |first: &NodeMeasurements| {
                canonical_name(&first.region) == canonical_name(&node.region)
                    && (!node.region.is_empty() || between(first, node).is_some_and(|ms| ms < SAME_SITE_MS))
            };
            match sites.iter_mut().find(|site| is_same_site(site[0])) {
                Some(site) => site.push(node),
                None => sites.push(vec![node]),
            }
        }
        let median = |a: &[&NodeMeasurements], b: &[&NodeMeasurements]| {
            let mut times_ms: Vec<f64> = a.iter().flat_map(|a| b.iter().filter_map(move |b| between(a, b))).collect();
            times_ms.sort_by(f64::total_cmp);
            times_ms.get(times_ms.len() / 2).copied()
        };
        Self {
            sites: sites.iter().map(|site| if site[0].region.is_empty() { &site[0].name } else { &site[0].region }.clone()).collect(),
            draining_nodes: measurements.draining_nodes.clone(),
            node_sites: sites
                .iter()
                .enumerate()
                .flat_map(|(index, site)| site.iter().map(move |node| (node.name.clone(), index)))
                .collect(),
            round_trips_ms: sites.iter().map(|a| sites.iter().map(|b| median(a, b)).collect()).collect(),
        }
    }

    pub(super) fn site_of(&self, node: &str) -> Option<usize> {
        self.node_sites.get(node).copied()
    }

    pub(super) fn is_measured(&self, a: usize, b: usize) -> bool {
        a == b || self.round_trips_ms[a][b].is_some()
    }

    pub(super) fn round_trip_ms(&self, a: usize, b: usize) -> f64 {
        self.round_trips_ms[a][b].unwrap_or(if a == b { LOCAL_MS } else { UNMEASURED_MS }).clamp(0.01, UNMEASURED_MS)
    }

    /// The round trip from a client's region to each site: measured if the region has a node, or else from the catalog of cloud regions.
    pub(super) fn access_ms(&self, region: &str) -> Option<Vec<f64>> {
        if let Some(own) = self.sites.iter().position(|site| canonical_name(site) == canonical_name(region)) {
            return Some((0..self.sites.len()).map(|site| if site == own { 0.0 } else { self.round_trip_ms(own, site) }).collect());
        }
        let catalog = RoundTrips::new(&[]);
        self.sites.iter().map(|site| Some(catalog.between(region, site)?.time.as_secs_f64() * 1e3)).collect()
    }

    /// A scenario with these sites and their round trips.
    pub(super) fn scenario(&self) -> Scenario {
        let mut scenario = Scenario::default();
        for (a, from) in self.sites.iter().enumerate() {
            scenario.system.regions.entry(from.clone()).or_default();
            for (b, to) in self.sites.iter().enumerate().skip(a) {
                let round_trip = Duration::from_secs_f64(self.round_trip_ms(a, b) / 1e3);
                scenario.system.links.push(Link { between: (from.clone(), to.clone()), round_trip });
            }
        }
        scenario
    }
}
