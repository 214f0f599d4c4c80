//! The names that a scenario's regions have in a cluster, whose directory accepts fewer names than the lab.

use concur::{FailureScenario, Member, Region, Scenario};
use concur_regions::canonical_name;
use std::collections::{BTreeMap, BTreeSet};

/// The new name of each region that needs one. The regions of `members` already exist, and keep any name.
pub(crate) fn cluster_region_names(regions: &BTreeSet<&String>, members: &[Member]) -> BTreeMap<String, String> {
    let new_regions =
        regions.iter().filter(|name| cluster_spelling(name) != ***name && members.iter().all(|member| member.region != ***name));

    let mut renamed_regions = BTreeMap::<String, String>::new();
    for &name in new_regions {
        // Two regions under one name would share their jurisdictions.
        let stem = cluster_spelling(name);
        let mut choices = std::iter::once(stem.clone()).chain((2..=regions.len() + 1).map(|number| format!("{stem:.60}-{number}")));
        let unused = choices.find(|choice| !regions.contains(choice) && renamed_regions.values().all(|taken| taken != choice));
        renamed_regions.extend(unused.map(|choice| (name.clone(), choice)));
    }
    renamed_regions
}

/// Renames regions wherever a scenario or its system names them.
pub(crate) fn rename_regions(scenario: &mut Scenario, new_names: &BTreeMap<String, String>) {
    let system = &mut scenario.system;
    let rename_table = |(name, region): (String, Region)| (new_names.get(&name).cloned().unwrap_or(name), region);
    system.regions = std::mem::take(&mut system.regions).into_iter().map(rename_table).collect();

    let mut names: Vec<&mut String> = Vec::new();
    names.extend(system.members.iter_mut().map(|member| &mut member.region));
    names.extend(system.lead.iter_mut().chain(&mut system.voters));
    for namespace in &mut system.namespaces {
        names.extend(namespace.lead.iter_mut().chain(&mut namespace.regions));
    }
    for route in system.keyspaces.iter_mut().flat_map(|keyspace| &mut keyspace.routes) {
        names.extend(route.lead.iter_mut().chain(&mut route.regions));
    }

    let limited_links = scenario.bandwidths.iter_mut().filter_map(|bandwidth| bandwidth.between.as_mut());
    for (a, b) in system.links.iter_mut().map(|link| &mut link.between).chain(limited_links) {
        names.extend([a, b]);
    }

    let namespace_clients = scenario.namespaces.iter_mut().flat_map(|namespace| &mut namespace.clients);
    names.extend(scenario.clients.iter_mut().chain(namespace_clients).map(|(region, _)| region));
    names.extend(&mut scenario.candidates.regions);
    if let Some(baseline) = &mut scenario.baseline {
        names.extend(baseline.regions.iter_mut().chain(&mut baseline.observers).chain(&mut baseline.leader));
    }
    for failure in &mut scenario.failures {
        match failure {
            FailureScenario::Lose(regions) => names.extend(regions),
            FailureScenario::Slow(region) | FailureScenario::SlowDisk(region) => names.push(region),
            FailureScenario::Cut(a, b) => names.extend([a, b]),
        }
    }

    for name in names {
        if let Some(new_name) = new_names.get(name) {
            name.clone_from(new_name);
        }
    }
}

/// Whether `concur region add` accepts a name.
pub(crate) fn is_valid_name(name: &str) -> bool {
    to_valid_name(name) == name
}

/// A region's name in a cluster. The lab accepts a known city in any letter case, but to a cluster `Frankfurt` is not `frankfurt`.
fn cluster_spelling(name: &str) -> String {
    if !is_valid_name(name) {
        return to_valid_name(canonical_name(name));
    }
    if concur_regions::find(name).is_some() { name.to_ascii_lowercase() } else { name.into() }
}

/// A name that the directory accepts. Characters outside ASCII become their codes.
fn to_valid_name(name: &str) -> String {
    const NAME_BYTES_MAX: usize = 64;
    let convert = |(index, character): (usize, char)| match character {
        '.' if index == 0 => "_".to_owned(),
        _ if character.is_ascii_alphanumeric() || "-_.".contains(character) => character.to_string(),
        _ if character.is_ascii() => "-".to_owned(),
        _ => format!("{:x}", u32::from(character)),
    };
    let mut name: String = name.char_indices().map(convert).collect();
    name.truncate(NAME_BYTES_MAX);
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_cities_lose_their_capitals() {
        assert_eq!(["Frankfurt", "tokyo", "DC-1"].map(cluster_spelling), ["frankfurt", "tokyo", "DC-1"]);
    }
}
