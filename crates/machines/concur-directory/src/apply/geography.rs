//! What a plan knows about zones, `lead` and tie-breaks: the feature level that they need, and the needs that a namespace's voters miss.
//!
//! The cluster starts no move for these needs on a namespace that an earlier release has placed, so an upgrade moves nothing. The *repair*
//! is then a difference. Its step orders the present intent again, after which the cluster keeps the needs met by itself.

use super::decline::decline_risk;
use super::model::Model;
use super::path::placement_action;
use super::spec::{ClusterSpec, DesiredGroup, Voters};
use super::{Action, Consent, Difference, PlanError, PlannedChange, Replica, Risk, Subject};
use crate::{ClusterView, NamespaceSettings, NamespaceUpdate, Placement, RegionRule, Survival};
use concur_base::GroupId;
use concur_peers::GEOGRAPHY_LEVEL;
use std::collections::BTreeSet;

/// The key of a repair's differences. No file has it, because the file's values stay as they are.
pub(super) const REPAIR_KEY: &str = "placement";

/// How far a set of voters is from its namespace's needs. Less is better, and tolerance outranks `lead`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Shortfall {
    survival: SurvivalShortfall,
    /// The number of entries of `lead` before the first that has a voter.
    lead_rank: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SurvivalShortfall {
    Met,
    /// The voters should survive a region, and survive a zone.
    OnlyZone,
    Unmet,
}

/// Refuses the values that the nodes of an earlier release do not know.
pub(super) fn check_feature_level(spec: &ClusterSpec, view: &ClusterView) -> Result<(), PlanError> {
    if view.feature_level >= GEOGRAPHY_LEVEL {
        return Ok(());
    }
    let refusal = |subject: &Subject, key: &'static str, value: &str| {
        let reason = format!("`{key} = {value:?}` needs feature level {GEOGRAPHY_LEVEL}; first upgrade and start every node");
        Err(PlanError::invalid(subject, Some(key), reason))
    };

    let mut groups = Vec::from_iter(spec.namespaces.iter().map(|desired| (Subject::Namespace(desired.name.clone()), &desired.group)));
    for keyspace in &spec.keyspaces {
        for route in &keyspace.routes {
            groups.push((Subject::Route { keyspace: keyspace.name.clone(), prefix: route.prefix.clone() }, &route.group));
        }
    }
    for (subject, group) in groups {
        if let Some(Voters::Planned { survive: survive @ (Survival::Zone | Survival::EitherRegion), .. }) = &group.voters {
            return refusal(&subject, "survive", survive.name());
        }
    }
    spec.zones.first_key_value().map_or(Ok(()), |(zone, region)| refusal(&Subject::Region(zone.clone()), "zone_of", region))
}

/// The step that orders a goal's present intent again. The namespace that is on every node takes no placement, so its `lead` stands in,
/// or else its rule.
pub(super) fn repair_action(goal: &DesiredGroup) -> Option<Action> {
    match goal.voters.as_ref()? {
        Voters::Planned { .. } => placement_action(goal),
        Voters::Preferred(_) => Some(match goal.settings.lead.as_deref() {
            None | Some([]) => Action::Place(Box::new(NamespaceUpdate { regions: Some(RegionRule::Anywhere), ..Default::default() })),
            Some(lead) => lead_action(lead),
        }),
        Voters::Pinned(_) => None,
    }
}

pub(super) fn lead_action(lead: &[String]) -> Action {
    Action::Configure(Box::new(NamespaceSettings { lead: Some(lead.to_vec()), ..NamespaceSettings::default() }))
}

/// A difference for each need that a repair would meet, or come closer to. A need that no move helps is none.
pub(super) fn repair_differences(model: &Model, id: GroupId, repair: &Action) -> Vec<Difference> {
    let namespace = model.namespace(id);
    let mut repaired = model.isolate(id);
    let Some(request) = Subject::Namespace(namespace.name.clone()).step(repair.clone()).request() else { return Vec::new() };
    if repaired.send(request).is_err() || repaired.settle(id).is_err() {
        return Vec::new();
    }

    let before = model.shortfall(id, &namespace.voters());
    let after = model.shortfall(id, &repaired.namespace(id).voters());
    let mut differences = Vec::new();
    if after.survival < before.survival {
        let failure = if after.survival == SurvivalShortfall::OnlyZone { Survival::Zone } else { model.intended_survival(id) };
        let failure = if failure == Survival::EitherRegion { "either region".into() } else { format!("a {}", failure.name()) };
        differences.push(Difference { key: REPAIR_KEY, from: format!("does not survive {failure}"), to: format!("survives {failure}") });
    }
    if let Some(entry) = namespace.spec.settings.lead.iter().flatten().nth(after.lead_rank).filter(|_| after.lead_rank < before.lead_rank) {
        differences.push(Difference { key: REPAIR_KEY, from: format!("no voter in {entry}"), to: format!("a voter in {entry}") });
    }
    differences
}

/// A risk for each namespace that survives either region in the model `before`, and not in the one `after`. `cause` completes "because".
pub(super) fn tie_break_risks(before: &Model, after: &Model, cause: &str) -> Vec<Risk> {
    let mut owners = BTreeSet::new();
    for (id, namespace) in before.directory.live_namespaces().filter(|(id, _)| before.required_survival(*id) == Survival::EitherRegion) {
        if after.tolerance(id).regions < before.tolerance(id).regions {
            owners.insert(before.directory.keyspace_of(&namespace.name).unwrap_or(&namespace.name));
        }
    }

    owners.into_iter().map(|name| tie_break_risk(name, cause)).collect()
}

fn tie_break_risk(name: &str, cause: &str) -> Risk {
    let reason = format!("{name} will no longer survive the loss of either region, because {cause}");
    Risk { consent: Consent::Tolerance(name.into()), reason }
}

/// Adds the risk that other voters of the primary namespace take the tie-break from namespaces that keep it in the `earlier` changes.
pub(super) fn add_primary_risks(model: &Model, change: &mut PlannedChange, earlier: &[PlannedChange]) {
    let Some(layout) = &change.after else { return };
    let mut after = model.clone();
    after.primary_labels = layout.voters.iter().map(|voter| voter.region.clone()).collect();
    let cause = format!("{}, which has the users, will not", change.subject.name());
    let mut risks = tie_break_risks(model, &after, &cause);

    // The model lacks the moves of the earlier changes, so their own results decide.
    let is_survived = |voter: &Replica| model.domains.survives_region(after.primary_labels.iter().map(String::as_str), &voter.region);
    for other in earlier {
        let Some(result) = &other.after else { continue };
        let risk = tie_break_risk(other.subject.name(), &cause);
        if result.has_tie_break && result.tolerance.regions > 0 && !result.voters.iter().all(is_survived) {
            risks.push(risk);
        } else if !result.has_tie_break && matches!(other.subject, Subject::Namespace(_)) {
            risks.retain(|known| *known != risk);
        }
    }
    change.add_risks(risks);
}

/// Explains the wait of the primary namespace, whose votes follow labels until an earlier change of the plan needs a tie-break. Five
/// votes in zones may then become three in regions.
pub(super) fn explain_spread_of_votes(change: &mut PlannedChange) {
    let Some(Action::Await(reason)) = change.steps.first_mut().map(|step| &mut step.action) else { return };
    *reason = "its votes spread over real regions, because the namespaces above rely on it when a region is lost".into();

    let Some((before, after)) = change.before.as_ref().zip(change.after.as_ref()) else { return };
    change.risks.extend(decline_risk(change.subject.name(), &[before.tolerance, after.tolerance]));
}

impl Model {
    pub(super) fn required_survival(&self, id: GroupId) -> Survival {
        match self.namespace(id).spec.placement {
            Placement::Planned { survive, .. } => survive,
            Placement::Pinned => Survival::Node,
        }
    }

    /// The failure that a repair aims to survive. Where the cluster chooses the primary namespace's voters, that is a region.
    fn intended_survival(&self, id: GroupId) -> Survival {
        let chooses_own_voters = self.directory.is_on_every_node(id) && self.directory.preferred_voters.is_empty();
        if chooses_own_voters { Survival::Region } else { self.required_survival(id) }
    }

    /// How far a namespace would be from its needs with these voters.
    pub(super) fn shortfall(&self, id: GroupId, voters: &BTreeSet<String>) -> Shortfall {
        let meets = |survive| self.domains.meets(voters.iter().map(|name| self.label_of(name)), survive);
        let survival = match self.intended_survival(id) {
            required if meets(required) => SurvivalShortfall::Met,
            Survival::Region if meets(Survival::Zone) => SurvivalShortfall::OnlyZone,
            _ => SurvivalShortfall::Unmet,
        };

        let lead = self.namespace(id).spec.settings.lead.as_deref().unwrap_or_default();
        Shortfall { survival, lead_rank: self.lead_rank(lead, voters) }
    }

    /// The number of entries of `lead` before the first that names one of these voters.
    pub(super) fn lead_rank(&self, lead: &[String], voters: &BTreeSet<String>) -> usize {
        let has_voter = |entry: &String| voters.iter().any(|name| name == entry || self.domains.names(entry, self.label_of(name)));
        lead.iter().position(has_voter).unwrap_or(lead.len())
    }
}
