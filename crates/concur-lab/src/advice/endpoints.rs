//! Advice on where clients connect: nearer members, and observers for their weak reads.

use super::findings::{Finding, saturation};
use super::profile::{Demand, Profile, REQUESTS_MIN};
use super::topology::Topology;
use crate::model::text::join_list;
use crate::output::commands::{command, flag};
use concur_base::MemberState;
use concur_measure::{ClusterMeasurements, NodeMeasurements};
use std::collections::{BTreeMap, BTreeSet};

/// The smallest mean saving of a region's requests that is reported.
const SAVING_MIN_MS: f64 = 5.0;

/// An instruction such as "connect the clients in virginia to n0", unless all clients use their nearest members.
pub(super) fn describe_nearest_endpoints(topology: &Topology, profile: &Profile) -> Option<String> {
    let moves =
        profile.demands.iter().filter_map(|demand| Some(format!("in {} to {}", demand.region, profile.nearer_member(topology, demand)?.0)));
    let moves: BTreeSet<String> = moves.collect();
    (!moves.is_empty()).then(|| format!("connect the clients {}", join_list(moves, "and")))
}

/// The regions whose clients use distant members, and those whose weak reads an observer would serve sooner.
pub(super) fn access_findings(topology: &Topology, profile: &Profile, measurements: &ClusterMeasurements) -> Vec<Finding> {
    let mut regions = BTreeMap::<&str, Vec<&Demand>>::new();
    profile.demands.iter().filter(|demand| demand.is_located).for_each(|demand| regions.entry(&demand.region).or_default().push(demand));
    let distant = regions.values().filter_map(|demands| distant_endpoints(topology, profile, demands));
    distant.chain(missing_observers(topology, profile, measurements, &regions)).collect()
}

fn distant_endpoints(topology: &Topology, profile: &Profile, demands: &[&Demand]) -> Option<Finding> {
    let (member, site) = demands.iter().find_map(|demand| profile.nearer_member(topology, demand))?;
    // Writes and strong reads must reach the leader anyway.
    let detour_count = |demand: &Demand| {
        demand.weak_read_count as f64 + if profile.setup.leader.as_ref() == Some(&demand.member) { 0.0 } else { demand.count as f64 }
    };
    let count: f64 = demands.iter().map(|demand| demand.count as f64 + demand.weak_read_count as f64).sum();
    let detours_ms = demands.iter().map(|demand| detour_count(demand) * (demand.access_ms[demand.site] - demand.access_ms[site]));
    let detour_ms = detours_ms.sum::<f64>() / count;
    let text = format!(
        "clients in {} use distant members, on average {detour_ms:.0} ms farther than {member}; prefer its endpoint, and keep the others for failover",
        demands[0].region
    );
    (count >= REQUESTS_MIN as f64 && detour_ms >= SAVING_MIN_MS).then_some(Finding { kind: "distant-endpoints", text, command: None })
}

/// One finding for all regions, because its command lists every observer.
fn missing_observers(
    topology: &Topology,
    profile: &Profile,
    measurements: &ClusterMeasurements,
    regions: &BTreeMap<&str, Vec<&Demand>>,
) -> Option<Finding> {
    // With `everywhere`, every write would wait for the observers.
    let rules = measurements.rules.get(&profile.view.name).filter(|_| !profile.view.executes_everywhere)?;
    let is_allowed = |region: &str| rules.allowed_regions.as_ref().is_none_or(|allowed| allowed.iter().any(|other| other == region));
    let is_spare = |node: &&NodeMeasurements| {
        let is_healthy = measurements.active_nodes.contains(&node.name) && node.errors.is_empty() && saturation(node).is_none();
        is_healthy && is_allowed(&node.region) && profile.view.members.iter().all(|member| member.name != node.name)
    };
    let (mut remedies, mut observers) = (Vec::new(), BTreeSet::new());
    for (region, demands) in regions {
        let total = |count: fn(&Demand) -> u64| demands.iter().map(|demand| count(demand)).fold(0, u64::saturating_add);
        if total(|demand| demand.weak_read_count) < total(|demand| demand.count).max(REQUESTS_MIN) {
            continue;
        }
        let access_ms = |node: &str| topology.site_of(node).map_or(f64::INFINITY, |site| demands[0].access_ms[site]);
        let present_ms = profile.view.members.iter().map(|member| access_ms(&member.name)).fold(f64::INFINITY, f64::min);
        let spares = measurements.nodes.iter().filter(is_spare).map(|node| (present_ms - access_ms(&node.name), node.name.as_str()));
        match spares.max_by(|a, b| a.0.total_cmp(&b.0)) {
            Some((saving_ms, node)) if saving_ms >= SAVING_MIN_MS.max(present_ms / 2.0) => {
                remedies.push(format!("{saving_ms:.0} ms in {region} with {node}"));
                observers.insert(node);
            }
            _ if present_ms >= SAVING_MIN_MS && is_allowed(region) => {
                remedies.push(format!("{present_ms:.0} ms in {region} with a new node there"))
            }
            _ => {}
        }
    }
    let present = profile.view.members.iter().filter(|member| member.role == MemberState::Observer).map(|member| member.name.as_str());
    let names = Vec::from_iter(present.chain(observers.iter().copied())).join(",");
    (!remedies.is_empty()).then(|| Finding {
        kind: "observer",
        text: format!("an observer would shorten weak reads by {}, once the clients connect to it", join_list(remedies, "and")),
        command: (!observers.is_empty()).then(|| command("namespace set", &profile.view.name, &flag("observers", &names))),
    })
}
