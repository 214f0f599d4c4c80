//! The failure that a namespace asks its cluster to survive, in the lab's files and commands.

use crate::model::placements::EITHER_REGION_ADVICE;
use crate::model::search_space::SearchSpace;
use crate::model::subjects::SUBJECT;
use crate::search::result::Recommendation;
use concur::{Namespace, System};
use concur_directory::Survival;

/// The largest failure that a recommendation may ask the cluster to survive. `stated` is the system as the user described it.
pub(crate) fn recommended_survival(stated: &System, recommendation: &Recommendation) -> Survival {
    let is_subject = |namespace: &&Namespace| namespace.name == recommendation.namespace;
    let stated_survival = stated.namespaces.iter().find(is_subject).map(|namespace| namespace.survive);
    if recommendation.survives_either_region {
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
