//! The places whose loss a candidate survives, and the candidates of a namespace that survives either region.
//!
//! The lab never proposes `survive = "either-region"` as a candidate. A namespace that has the setting keeps it: the lab gives it two
//! voters in each of two regions, and predicts its healthy latency. The tie-break after the loss of a region is not simulated.

use crate::model::candidate::Candidate;
use crate::model::client_places::{provider, public_regions};
use crate::model::search_space::SearchSpace;
use concur::{Quorums, System};

/// The voters of a namespace that survives either region.
pub(crate) const EITHER_REGION_VOTERS: usize = 4;
/// The shortest and the longest pause of a tie-break, in election timeouts. The directory grants it after three, or after five if the
/// preferred region is lost. An election then begins within two more.
pub(crate) const TIE_BREAK_ELECTIONS: [f64; 2] = [3.0, 7.0];

impl SearchSpace<'_> {
    /// Allows only the candidates that a cluster accepts for `survive = "either-region"`. Call it before `set_regions`.
    pub(crate) fn require_either_region(&mut self) {
        self.survives_either_region = true;
        self.counts = vec![EITHER_REGION_VOTERS];
        self.stated_quorums = Some(Quorums::Majority);
        self.goals.regions_lost = 0;

        self.strategies.retain(|strategy| strategy.0.traits.has_leader);
        if self.strategies.is_empty() {
            self.strategies.push(System::default().decision_making);
        }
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
