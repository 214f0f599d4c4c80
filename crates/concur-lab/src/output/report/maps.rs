//! The maps of the placements: the clients, replicas and quorums of each namespace.

use crate::model::candidate::Candidate;
use crate::model::search_space::SearchSpace;
use crate::output::captioned::Captioned;
use crate::search::candidate_result::CandidateResult;
use crate::search::comparison::Comparison;
use crate::search::result::Recommendation;
use concur::Quorums;
use concur_base::{CommitPath, Phase};
use concur_charts::{Map, NamespaceMap, NamespaceMaps, Site};

impl Comparison<'_> {
    /// The clients, the replicas, the leader and the nearest quorum of each region, in the default namespace.
    pub fn map(&self) -> Map {
        build_map(&self.space, &self.best().ranked.candidate)
    }

    /// The map of each namespace that the scenario declares and then that of the default one, with the latencies of their clients.
    pub fn namespace_maps(&self) -> NamespaceMaps {
        // As in the verdict's table, the nodes of other namespaces observe the default one.
        let observers = self.deployed_observers(&Recommendation::new(&self.space, self.best(), ""));
        let observers = observers.iter().filter_map(|region| self.space.places.find(region)).collect();
        let default_space = SearchSpace { stated_observers: Some((self.best().ranked.candidate.clone(), observers)), ..self.space.clone() };

        let declared = self.assignments.iter().filter(|assignment| !assignment.is_implicit);
        let namespaces = declared.map(|assignment| (&assignment.space, &assignment.result)).chain([(&default_space, self.best())]);
        NamespaceMaps::new(namespaces.map(|(space, result)| build_namespace_map(space, result)).collect())
    }

    /// Those maps, with a footnote if the cluster has nodes that they do not mark.
    pub(super) fn map_figure(&self) -> Captioned {
        let maps = self.namespace_maps();
        let marked_count = |site: &Site| site.replica_count.max(site.has_observer.into());
        let default_count: usize = maps.maps.last().iter().flat_map(|it| &it.map.sites).map(marked_count).sum();
        let node_count = self.cluster_system().members.len();

        let mut figure = self.with_colours(maps);
        if default_count < node_count {
            figure.footnotes.push(format!("A map has one dot for each region of a namespace. The whole cluster has {node_count} nodes."));
        }
        figure
    }
}

fn build_namespace_map(space: &SearchSpace<'_>, result: &CandidateResult) -> NamespaceMap {
    let candidate = &result.ranked.candidate;
    let titled_map = Map { strategy: candidate.strategy.0.traits.title.into(), ..build_map(space, candidate) };
    let mut map = NamespaceMap::new(&space.namespace, titled_map);
    for site in &map.map.sites {
        let median_ms = |is_read: bool| {
            let latencies = result.distribution(|sample| sample.is_read == is_read && space.places.names[sample.place] == site.name);
            (!latencies.is_empty()).then(|| latencies.quantile_ms(0.5))
        };
        map.write_ms.push(median_ms(false));
        map.read_ms.push(median_ms(true));
    }
    map
}

fn build_map(space: &SearchSpace<'_>, candidate: &Candidate) -> Map {
    let (replicas, observers) = (&candidate.replicas, space.observers(candidate));
    let is_by_region = candidate.quorum_rule() == Quorums::ByRegion;
    // The number of regions or replicas in a quorum.
    let quorum_size = match candidate.strategy.0.traits.delay {
        _ if is_by_region => candidate.regions().len() / 2 + 1,
        CommitPath::Fast => candidate.quorum_system().size(Phase::Fast),
        _ => candidate.quorum_system().size(Phase::Accept),
    };
    let is_shown = |region: &usize| {
        let has_clients = space.clients.iter().any(|(client_region, _)| client_region == region);
        let is_listed = space.scenario.candidates.regions.contains(&space.places.names[*region]);
        has_clients || is_listed || replicas.contains(region) || observers.contains(region)
    };
    let shown_regions: Vec<usize> = (0..space.places.names.len()).filter(is_shown).collect();
    let site_index = |region: usize| shown_regions.partition_point(|shown| *shown < region);

    let site = |&region_index: &usize| {
        let client_share = space.clients.iter().find(|(client_region, _)| *client_region == region_index).map_or(0.0, |(_, share)| *share);
        let leader = candidate.leader_region().filter(|_| candidate.strategy.0.traits.delay == CommitPath::Leader);
        let origin = replicas[space.nearest_replica(replicas, &[], region_index).1];
        let coordinator = leader.unwrap_or(origin);
        let counts_own_votes = candidate.strategy.0.has_direct_votes() && !observers.contains(&region_index);
        let vote_counter = if counts_own_votes { origin } else { coordinator };

        let round_trips = &space.places.round_trips;
        let mut quorum = if is_by_region { candidate.regions() } else { replicas.clone() };
        quorum.sort_by_key(|&region| (region != coordinator, round_trips[coordinator][region] + round_trips[region][vote_counter]));
        quorum.truncate(quorum_size);
        quorum.dedup();
        Site {
            name: space.places.names[region_index].clone(),
            position: space.places.position(region_index),
            client_share,
            replica_count: replicas.iter().filter(|region| **region == region_index).count(),
            has_observer: observers.contains(&region_index),
            is_leader: candidate.leader_region() == Some(region_index),
            coordinator: (client_share > 0.0).then_some(site_index(coordinator)),
            quorum: quorum.into_iter().map(site_index).collect(),
        }
    };
    Map { strategy: candidate.name().into(), sites: shown_regions.iter().map(site).collect() }
}
