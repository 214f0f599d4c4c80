//! The places whose loss a candidate survives, and the candidates of a namespace that survives either region.
//!
//! Such a namespace has two voters in each of two regions. The lab predicts its healthy latency, and does not simulate the tie-break.

use crate::model::candidate::Candidate;
use crate::model::client_places::{provider, public_regions};
use crate::model::search_space::SearchSpace;
use concur::{DecisionMaking, Quorums, System};
use concur_base::ReplicaSet;
use concur_directory::Survival;

/// The voters of a namespace that survives either region.
pub(crate) const EITHER_REGION_VOTERS: usize = 4;

/// Whether a cluster accepts a strategy for `survive = "either-region"`.
pub(crate) fn supports_tie_break(strategy: &DecisionMaking) -> bool {
    strategy.0.traits.has_leader && !strategy.0.has_own_quorums(ReplicaSet::first(EITHER_REGION_VOTERS))
}

impl SearchSpace<'_> {
    /// Allows only the candidates that a cluster accepts for `survive = "either-region"`. Call it before `set_regions`.
    pub(crate) fn require_either_region(&mut self) {
        self.survives_either_region = true;
        self.counts = vec![EITHER_REGION_VOTERS];
        self.stated_quorums = Some(Quorums::Majority);
        self.goals.regions_lost = 0;

        self.strategies.retain(supports_tie_break);
        if self.strategies.is_empty() {
            self.strategies.push(System::default().decision_making);
        }
    }

    /// Whether some namespace needs the directory and the primary namespace to survive the loss of a region.
    pub(crate) fn needs_third_site(&self) -> bool {
        let is_stated = self.scenario.system.namespaces.iter().any(|namespace| namespace.survive == Survival::EitherRegion);
        is_stated || !self.two_region_namespaces.is_empty()
    }

    /// The two regions of these voters, if each has two.
    pub(crate) fn two_regions(&self, replicas: &[usize]) -> Option<[&str; 2]> {
        self.domains.two_regions(self.labels(replicas))
    }

    /// Whether only two regions may hold replicas, or a jurisdiction may leave no more.
    pub(crate) fn may_need_either_region(&self) -> bool {
        let region_count = self.region_groups.len();
        region_count == 2 || (region_count == 1 && !self.jurisdiction.is_empty())
    }

    /// The country of all clients, if the provider has exactly two regions there, as AWS has in Japan.
    pub(crate) fn country_with_two_regions(&self) -> Option<&'static str> {
        let country = self.country(self.clients.first()?.0)?;
        let has_all_clients = self.clients.iter().all(|&(place, _)| self.country(place) == Some(country));
        let region_count = public_regions(provider(self.scenario)).filter(|region| region.country == country).count();
        (has_all_clients && region_count == 2).then_some(country)
    }

    /// The country of a cloud region, a zone or a city.
    pub(crate) fn country(&self, place: usize) -> Option<&'static str> {
        let of_city = || concur_regions::places::find(&self.places.names[place]).map(|city| city.country);
        self.places.cloud_region(place).map(|region| region.country).or_else(of_city)
    }

    /// The places whose loss alone stops a candidate.
    pub(crate) fn critical_places(&self, candidate: &Candidate) -> Vec<usize> {
        if self.survives_either_region { Vec::new() } else { self.places_needed_for_quorum(candidate) }
    }

    /// The places of voters whose loss leaves no quorum, whether or not a tie-break follows.
    pub(crate) fn places_needed_for_quorum(&self, candidate: &Candidate) -> Vec<usize> {
        candidate.regions().into_iter().filter(|&place| !candidate.survives(&self.places_lost_with(place))).collect()
    }

    /// The names of these places, as the labels of nodes.
    pub(crate) fn labels(&self, places: &[usize]) -> Vec<&str> {
        places.iter().map(|&place| self.places.names[place].as_str()).collect()
    }
}
