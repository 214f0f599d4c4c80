//! Cities and countries have clients but no machines. This module finds the cloud regions that serve them.

use concur::directory::Survival;
use concur::{FailureDomain, Namespace, RoundTrips, Scenario};
use concur_regions::{CloudRegion, places};

/// The fewest regions that survive the loss of one.
const HOSTS_MIN: usize = 3;
/// The most regions that are added for being nearest to a place. It bounds the number of placements.
const NEAREST_HOSTS_MAX: usize = 8;
/// The prefixes of the regions that an ordinary account cannot use.
pub(crate) const RESTRICTED_PREFIXES: [&str; 3] = ["us-gov-", "cn-", "eusc-"];

/// Whether a name is a city or a country, and not a site of the user's own. A file makes it a site by declaring it, by placing replicas
/// there, or by giving all of its round trips. A file's only name is a site too, unless the file asks for other regions.
pub(crate) fn is_client_only(scenario: &Scenario, name: &str) -> bool {
    let system = &scenario.system;
    let member_regions = system.members.iter().map(|member| &member.region);
    let baseline_regions = scenario.baseline.iter().flat_map(|baseline| baseline.regions.iter().chain(&baseline.observers));
    let mut sites = member_regions.chain(baseline_regions).chain(system.regions.keys()).chain(&scenario.candidates.regions);
    if places::find(name).is_none() || sites.any(|site| site == name) {
        return false;
    }

    let links = RoundTrips::new(&system.links);
    let survives_region = scenario.candidates.survive == Some(FailureDomain::Region) || system.goals.regions_lost > 0;
    let has_placement = |namespace: &Namespace| !namespace.jurisdiction.is_empty() || namespace.survive == Survival::EitherRegion;
    let needs_regions = survives_region || system.namespaces.iter().any(has_placement);
    (needs_regions && system.links.is_empty()) || scenario.region_names().any(|other| other != name && links.between(name, other).is_none())
}

/// The provider of most of the named regions; by default, AWS.
pub(crate) fn provider(scenario: &Scenario) -> &'static str {
    let named_regions = || scenario.region_names().filter_map(|name| cloud_region(name));
    let region_count = |provider: &&str| named_regions().filter(|region| region.provider == *provider).count();
    ["ovh", "hetzner", "azure", "gcp", "aws"].into_iter().max_by_key(region_count).unwrap_or("aws")
}

/// The regions that a scenario implies by naming places or regulations: three in each jurisdiction, the nearest to each place, and at
/// least three in all. There are none if the file says where replicas may be.
pub(crate) fn nearest_hosts(scenario: &Scenario) -> Vec<String> {
    let system = &scenario.system;
    let namespace_clients = scenario.namespaces.iter().flat_map(|namespace| &namespace.clients);
    let mut clients: Vec<_> = scenario.clients.iter().chain(namespace_clients).collect();
    clients.sort_by(|a, b| b.1.total_cmp(&a.1));
    let client_places: Vec<_> = clients.iter().filter(|(name, _)| is_client_only(scenario, name)).collect();

    let has_own_sites = scenario.region_names().any(|name| cloud_region(name).is_none() && !is_client_only(scenario, name));
    let has_topology = !system.links.is_empty() && !system.regions.is_empty();
    let states_hosts = has_own_sites || has_topology || !system.members.is_empty() || !scenario.candidates.regions.is_empty();
    if states_hosts || (client_places.is_empty() && scenario.regulations.is_empty()) {
        return Vec::new();
    }

    let round_trips = RoundTrips::new(&system.links).with_places();
    let distance = |client: &str, region: &CloudRegion| round_trips.between(client, region.id).map(|known| known.time).unwrap_or_default();
    let mut offered: Vec<_> = public_regions(provider(scenario)).filter(|region| !widens_jurisdiction(scenario, region)).collect();
    offered.sort_by_cached_key(|region| {
        clients.iter().map(|(name, weight)| distance(name, region).as_nanos() as f64 * weight).sum::<f64>() as u128
    });

    let mut hosts = Vec::new();
    let named = scenario.region_names().filter_map(|name| cloud_region(name));
    extend_distinct(&mut hosts, named, usize::MAX);
    let named_count = hosts.len();
    let nearest = client_places.iter().filter_map(|(name, _)| offered.iter().copied().min_by_key(|region| distance(name, region)));
    extend_distinct(&mut hosts, nearest, named_count + NEAREST_HOSTS_MAX);
    for namespace in &system.namespaces {
        let is_inside = |region: &&CloudRegion| system.is_in_jurisdiction(region.id, &namespace.jurisdiction);
        let outside_count = hosts.iter().filter(|region| !is_inside(region)).count();
        extend_distinct(&mut hosts, offered.iter().copied().filter(is_inside), outside_count + HOSTS_MIN);
    }
    extend_distinct(&mut hosts, offered.iter().copied(), HOSTS_MIN);
    hosts[named_count..].iter().copied().map(familiar_name).collect()
}

/// The regions of a provider that any account can use.
pub(crate) fn public_regions(provider: &str) -> impl Iterator<Item = &'static CloudRegion> {
    let is_restricted = |id: &str| RESTRICTED_PREFIXES.iter().any(|prefix| id.starts_with(prefix));
    concur_regions::all().iter().filter(move |region| region.provider == provider && !is_restricted(region.id))
}

/// Whether the catalog puts a region into a jurisdiction that the file defines itself, as it puts Canada into a `CA` for California.
pub(crate) fn widens_jurisdiction(scenario: &Scenario, region: &CloudRegion) -> bool {
    let is_named = || scenario.region_names().any(|name| concur_regions::find(name) == Some(region));
    scenario.system.regions.values().any(|declared| region.is_in(&declared.jurisdiction)) && !is_named()
}

/// A region's city, or its ID if the city means another provider's region.
pub(crate) fn familiar_name(region: &CloudRegion) -> String {
    region.aliases.first().copied().filter(|alias| concur_regions::find(alias) == Some(region)).unwrap_or(region.id).into()
}

fn cloud_region(name: &str) -> Option<&'static CloudRegion> {
    concur_regions::find(name).or_else(|| concur_regions::find_by_zone(name))
}

fn extend_distinct<T: PartialEq>(list: &mut Vec<T>, items: impl Iterator<Item = T>, length_max: usize) {
    for item in items {
        if list.len() < length_max && !list.contains(&item) {
            list.push(item);
        }
    }
}
