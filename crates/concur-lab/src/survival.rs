//! The failure that a namespace asks its cluster to survive, in the lab's files and commands.
//!
//! The lab never proposes `survive = "either-region"` as a candidate. A namespace that has the setting keeps it: the lab gives it two
//! voters in each of two regions, and predicts its healthy latency. The tie-break after the loss of a region is not simulated.

use crate::candidate::Candidate;
use crate::client_places::{provider, public_regions};
use crate::placements::EITHER_REGION_ADVICE;
use crate::result::Recommendation;
use crate::search_space::SearchSpace;
use crate::verdict::subjects::SUBJECT;
use concur::{Namespace, Quorums, System};
use concur_directory::Survival;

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

/// The largest failure that a recommendation may ask the cluster to survive. `stated` is the system as the user described it.
pub(crate) fn recommended_survival(stated: &System, recommendation: &Recommendation) -> Survival {
    let is_subject = |namespace: &&Namespace| namespace.name == recommendation.namespace;
    let stated_survival = stated.namespaces.iter().find(is_subject).map(|namespace| namespace.survive);
    if stated_survival == Some(Survival::EitherRegion) {
        return Survival::EitherRegion;
    }
    // The cluster judges by majorities, so the strategy's own quorums must survive too.
    if !recommendation.critical_regions.is_empty() {
        return Survival::Node;
    }

    let domains = concur_directory::FailureDomains::from(stated);
    let meets = |survival| domains.meets(recommendation.regions.iter().map(String::as_str), survival);
    if meets(Survival::Region) {
        Survival::Region
    } else if !meets(Survival::Zone) {
        Survival::Node
    } else if stated_survival == Some(Survival::Region) {
        // A cluster accepts this on the zones of too few regions, and spreads out once it has more.
        Survival::Region
    } else {
        Survival::Zone
    }
}

/// A warning if a namespace states a `survive` that its recommendation does not meet, because the lab's files then lack the key.
pub(crate) fn unmet_survival_warning(space: &SearchSpace<'_>, recommendation: &Recommendation) -> Option<String> {
    let stated = &space.scenario.system;
    let name = &recommendation.namespace;
    let survive = stated.namespaces.iter().find(|namespace| namespace.name == *name)?.survive;

    let remedy = match (survive, recommended_survival(stated, recommendation)) {
        (Survival::Region, Survival::Node) if space.may_need_either_region() => {
            format!("That takes three regions. With only two, {EITHER_REGION_ADVICE}")
        }
        (Survival::Region, Survival::Node) => "To require it, write `survive = \"region\"` under `[candidates]`".into(),
        (Survival::Zone, Survival::Node) => "To keep it, list three zones as `regions` under `[candidates]`".into(),
        _ => return None,
    };
    Some(format!("{SUBJECT} does not get its `survive = \"{}\"`, and cluster.toml omits the key. {remedy}.", survive.name()))
}

/// What the user must do so that voters in one region survive the loss of a zone, if the recommendation does not name their zones.
pub(crate) fn unnamed_zones_note(stated: &System, recommendation: &Recommendation) -> Option<String> {
    let Recommendation { namespace, regions, .. } = recommendation;
    let domains = concur_directory::FailureDomains::from(stated);
    let is_shared = |region: &String| regions.iter().filter(|other| *other == region).count() > 1;
    let has_unnamed_zones = regions.iter().any(|region| is_shared(region) && !domains.is_zone(region));

    (has_unnamed_zones && recommended_survival(stated, recommendation) == Survival::Node).then(|| {
        format!(
            "the voters of {namespace} that share a region need separate zones; if each node has its zone as its region, the cluster \
             spreads them, and `survive = \"zone\"` requires that"
        )
    })
}
