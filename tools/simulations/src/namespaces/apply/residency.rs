//! The checkers of consent to residency: a namespace may be only where it was allowed at the start, or where an operator has consented.
//!
//! They check the rules. The checkers of every run with namespaces then keep the members and the data within those rules.

use crate::namespaces::apply::ApplyExt;
use crate::namespaces::apply_state::ResidencyBounds;
use crate::namespaces::world::World;
use concur_base::GroupId;
use concur_directory::apply::{ClusterSpec, Consent};
use concur_directory::{Command, Directory, RegionRule, keyspace_of_shard};
use concur_peers::Configuration;
use concur_simulator::{Violation, node_index};
use easy_ext::ext;
use std::collections::BTreeSet;

/// Stands for all regions, also in a consent.
const ANY_REGION: &str = "any";

#[ext(ConsentExt)]
pub(super) impl World<'_> {
    fn reset_residency_bounds(&mut self) {
        let directory = &self.run.ledger.directory;
        let mut bounds = ResidencyBounds::default();
        for (group, namespace) in directory.live_namespaces() {
            // The group may not have recorded its rule yet.
            let mut regions = regions_of_rule(directory, &namespace.spec.regions);
            regions.extend(regions_of_epoch(&self.latest_configuration(group)));
            bounds.start_regions.insert(group, regions);
        }
        self.run.apply.residency = bounds;
    }

    /// Checks that a command which a node has accepted widens no rule beyond the consent of its own operator, whatever a rival has done.
    fn check_step_residency(&mut self, index: usize, before: &Directory, command: &Command) -> Result<(), Violation> {
        let mut after = before.clone();
        if after.execute(command.clone()).is_err() {
            return Ok(());
        }

        let operator = &self.run.apply.operators[index];
        for (group, namespace) in after.live_namespaces() {
            let regions = regions_of_rule(&after, &namespace.spec.regions);
            let previous = match before.namespaces.get(&group) {
                Some(previous) => regions_of_rule(before, &previous.spec.regions),
                None => {
                    self.run.apply.residency.start_regions.insert(group, regions.clone());
                    regions_of_rule(before, &desired_rule(&operator.system, &namespace.name))
                }
            };
            if let Some(region) = regions.iter().find(|region| !is_permitted(&namespace.name, region, &previous, &operator.granted)) {
                let message =
                    format!("operator {index} lets {} into {region} from {previous:?}, with {:?}", namespace.name, operator.granted);
                return Err(Violation::new("consent", message));
            }
        }
        Ok(())
    }

    /// Checks an epoch's rule, and the true regions of its members.
    fn check_epoch_residency(&self, group: GroupId, next: &Configuration) -> Result<(), Violation> {
        let ResidencyBounds { start_regions, consents } = &self.run.apply.residency;
        let name = &self.run.ledger.groups[&group].name;
        let start = &start_regions[&group];
        let member_regions = next.members.iter().map(|member| self.run.hosts[node_index(&member.name)].identity.region.clone());
        for region in regions_of_epoch(next).into_iter().chain(member_regions) {
            if !is_permitted(name, &region, start, consents) {
                let message = format!("epoch {} may be in {region}, but it began in {start:?}, with {consents:?}", next.epoch.0);
                return Err(Violation::new("residency", message));
            }
        }
        Ok(())
    }
}

fn is_permitted(namespace: &str, region: &str, previous: &BTreeSet<String>, consents: &[Consent]) -> bool {
    let subject = keyspace_of_shard(namespace).unwrap_or(namespace);
    let includes_region = |allowed: &String| allowed == region || allowed == ANY_REGION;
    let is_consent =
        |consent: &Consent| matches!(consent, Consent::Residency { name, region } if name == subject && includes_region(region));
    previous.iter().any(includes_region) || consents.iter().any(is_consent)
}

fn regions_of_rule(directory: &Directory, rule: &RegionRule) -> BTreeSet<String> {
    directory.allowed_regions(rule).unwrap_or_else(|| [ANY_REGION.into()].into())
}

fn regions_of_epoch(configuration: &Configuration) -> BTreeSet<String> {
    configuration.allowed_regions.clone().unwrap_or_else(|| vec![ANY_REGION.into()]).into_iter().collect()
}

/// The rule that a system gives a namespace or a shard.
fn desired_rule(system: &ClusterSpec, name: &str) -> RegionRule {
    let namespace = system.namespaces.iter().find(|namespace| namespace.name == name);
    // A system of these runs has at most one route.
    let group = namespace.map_or_else(|| &system.keyspaces[0].routes[0].group, |namespace| &namespace.group);
    group.regions.clone().unwrap_or_default()
}
