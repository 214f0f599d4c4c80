//! The checker of fault tolerance. It tries every set of failures against each epoch's own quorum system.
//!
//! Without consent, no epoch survives fewer node, zone or region failures than the start. With it, none survives fewer than the plan has
//! announced. Only three repairs of a fault may cost more, and each only one failure:
//!
//! - A *rebuild* takes the vote from a lost disk, or from an absent voter of a group without a leader. It is excused until that member
//!   votes again, or has left and the group is back within its bounds.
//! - A *substitute* is a voter that the cluster chooses because a better node is unreachable or has no disk. It may be in a crowded
//!   region, so it is excused one region failure, and a node failure only under quorums by region. That lasts until the cluster has
//!   converged, because nothing moves a substitute of a planned namespace back.
//! - A *demotion* takes the vote from an absent voter of the primary namespace without a successor: too few nodes are left, or the
//!   cluster's own rule falls from five voters to three. It is excused for as long.
//!
//! A tie-break also depends on other groups, so an epoch may count on it, but the start sets no bound by it. The runs with two regions
//! test that it works.

use crate::namespaces::apply::ApplyExt;
use crate::namespaces::apply::operator::ApplyOperatorExt;
use crate::namespaces::apply::voter_names;
use crate::namespaces::apply::zones::true_region;
use crate::namespaces::apply_state::{Failures, ToleranceBounds};
use crate::namespaces::world::WorldExt;
use crate::namespaces::world::{PRIMARY_ID, World, directory_of};
use concur_base::helpers::CollectMap;
use concur_base::{GroupId, Phase, ReplicaSet};
use concur_directory::{Availability, Command, Directory, Operation, keyspace_of_shard};
use concur_peers::{Change, Configuration, Role};
use concur_simulator::{Violation, node_index};
use easy_ext::ext;
use std::collections::{BTreeMap, BTreeSet};

#[ext(ToleranceExt)]
pub(in crate::namespaces) impl World<'_> {
    fn reset_tolerance_bounds(&mut self) {
        let groups = self.run.ledger.directory.live_namespaces().map(|(group, _)| group);
        let start_epochs = groups.map(|group| (group, self.latest_configuration(group).epoch)).collect_map();
        let bounds = &mut self.run.apply.tolerance;
        bounds.start_epochs = start_epochs;
        bounds.announced.clear();
        bounds.repaired = bounds.rebuilt_members.keys().chain(bounds.substitutions.keys()).copied().collect();
    }

    /// Ends the excuses, in a cluster that has converged without faults. Its state becomes the start.
    fn forget_repairs(&mut self) {
        self.run.apply.tolerance = ToleranceBounds::default();
        self.reset_tolerance_bounds();
    }

    fn check_epoch_tolerance(&mut self, group: GroupId, next: &Configuration) -> Result<(), Violation> {
        let history = &self.run.ledger.groups[&group];
        let Some((_, previous)) = history.configurations.range(..next.epoch).next_back() else { return Ok(()) };
        let mut floor = self.tolerance_of(self.start_configuration(group));
        let mut actual = self.tolerance_of(next);
        if self.has_tie_break(next) {
            actual = Failures { zones: 1, regions: 1, ..actual };
        }
        let bounds = &mut self.run.apply.tolerance;
        if let Some(announced) = bounds.announced.get(keyspace_of_shard(&history.name).unwrap_or(&history.name)) {
            floor = floor.weaker(*announced);
        }
        let is_swap = previous.voters() != next.voters() && previous.voters().len() == next.voters().len();
        self.coverage.extend((group == PRIMARY_ID && is_swap && next.counts.is_some()).then_some("voters swapped under fixed sizes"));

        let substitute_count = bounds.substitutions.get(&group).map_or(0, BTreeSet::len);
        let demotion_count = usize::from(group == PRIMARY_ID && bounds.has_demotion);
        let excused_nodes = if next.quorums_by_region { substitute_count } else { demotion_count };
        let floor_with_substitutes = floor.less(excused_nodes, substitute_count);
        let is_learner = |name: &String| next.member_by_name(name).is_some_and(|member| matches!(member.role, Role::Promised { .. }));
        let mut rebuilt = bounds.rebuilt_members.remove(&group).unwrap_or_default();
        rebuilt.extend(voter_names(previous).into_iter().filter(is_learner));
        rebuilt.retain(|name| match next.member_by_name(name).map(|member| member.role) {
            Some(Role::Voter) => false,
            Some(Role::Promised { .. }) => true,
            _ => !actual.covers(floor_with_substitutes),
        });
        let excused_floor = floor_with_substitutes.less(rebuilt.len(), rebuilt.len());

        if !actual.covers(excused_floor) {
            let message = format!(
                "epoch {} survives {actual:?}, below {floor:?}, with {substitute_count} substitutes and the rebuilds {rebuilt:?}",
                next.epoch.0
            );
            return Err(Violation::new("tolerance", message));
        }
        if !actual.covers(floor) {
            self.coverage.insert(if actual.covers(floor_with_substitutes) { "substitute excused" } else { "rebuild excused" });
        }
        if !rebuilt.is_empty() {
            bounds.repaired.insert(group);
            bounds.rebuilt_members.insert(group, rebuilt);
        }
        Ok(())
    }

    /// Checks that a move between equally many voters under majorities has never been weaker than both its start and its goal. Consent
    /// is no excuse, because some order of the replacements always achieves that.
    fn check_no_needless_dip(&mut self, group: GroupId) -> Result<(), Violation> {
        let start = self.start_configuration(group);
        let goal = self.latest_configuration(group);
        let has_majorities = |configuration: &Configuration| configuration.counts.is_none() && !configuration.quorums_by_region;
        let is_plain_move = has_majorities(start) && has_majorities(&goal) && start.voters().len() == goal.voters().len();
        if !is_plain_move || voter_names(start) == voter_names(&goal) || self.run.apply.tolerance.repaired.contains(&group) {
            return Ok(());
        }

        // An order that keeps the regions may have to give up a zone.
        let floor = Failures { zones: 0, ..self.tolerance_of(start).weaker(self.tolerance_of(&goal)) };
        for (epoch, configuration) in self.run.ledger.groups[&group].configurations.range(start.epoch..) {
            let actual = self.tolerance_of(configuration);
            if !actual.covers(floor) {
                let message = format!("epoch {} of {} survives {actual:?}, its start and goal {floor:?}", epoch.0, self.describe(group));
                return Err(Violation::new("needless dip", message));
            }
        }
        self.coverage.insert("voters moved at equal count");
        Ok(())
    }

    /// Records that a leader's operation chooses a substitute, if it does.
    fn record_substitution(&mut self, node: usize, operation: &Operation, availability: &Availability) {
        let Some(directory) = directory_of(&self.nodes[node]).filter(|_| self.run.apply.is_enabled) else { return };
        let (group, epoch) = match operation {
            Operation::Execute(command) => match &**command {
                Command::Place { id, target, .. } if is_substitute_target(directory, *id, target, availability) => {
                    (*id, directory.namespaces[id].configuration.epoch)
                }
                _ => return,
            },
            Operation::Change(PRIMARY_ID, epoch, Change::Swap { .. } | Change::Promote { .. } | Change::Demote { .. })
                if directory.nodes.keys().any(|name| is_unusable(directory, name, availability)) =>
            {
                (PRIMARY_ID, *epoch)
            }
            _ => return,
        };
        if let Operation::Change(_, _, Change::Demote { id }) = operation {
            let configuration = &self.run.ledger.groups[&group].configurations[&epoch];
            let is_absent = configuration.member(*id).is_some_and(|voter| availability.absent.contains(&voter.name));
            let usable_count = directory.nodes.keys().filter(|name| !is_unusable(directory, name, availability)).count();
            let view = self.cluster_view(node, false);
            let has_no_preference = view.is_some_and(|view| view.namespaces.iter().all(|namespace| namespace.preferred_voters.is_empty()));
            let may_shrink = usable_count < configuration.voters().len() || (has_no_preference && configuration.counts.is_none());
            self.run.apply.tolerance.has_demotion |= is_absent && may_shrink;
        }
        self.run.apply.tolerance.substitutions.entry(group).or_default().insert(epoch);
        self.run.apply.tolerance.repaired.insert(group);
    }

    fn start_configuration(&self, group: GroupId) -> &Configuration {
        let start_epoch = self.run.apply.tolerance.start_epochs.get(&group).copied().unwrap_or_default();
        &self.run.ledger.groups[&group].configurations[&start_epoch]
    }

    /// Whether a directory may break the tie of two voters in each of two regions.
    fn has_tie_break(&self, configuration: &Configuration) -> bool {
        let label_of = |name: &String| self.run.hosts[node_index(name)].identity.region.as_str();
        let mut regions = Vec::from_iter(voter_names(configuration).iter().map(|name| true_region(label_of(name))));
        regions.sort_unstable();
        configuration.arbiter.is_some() && matches!(regions[..], [a, b, c, d] if a == b && b != c && c == d)
    }

    fn tolerance_of(&self, configuration: &Configuration) -> Failures {
        let quorums = configuration.quorums(&self.schedule.strategy_named(&configuration.strategy));
        let can_continue =
            |lost: ReplicaSet| [Phase::Prepare, Phase::Accept].iter().all(|&phase| quorums.is_quorum(phase, quorums.voters.minus(lost)));

        let mut zones: BTreeMap<&str, ReplicaSet> = BTreeMap::new();
        let mut regions: BTreeMap<&str, ReplicaSet> = BTreeMap::new();
        for voter in configuration.members.iter().filter(|member| member.role.votes()) {
            let label = &self.run.hosts[node_index(&voter.name)].identity.region;
            zones.entry(label).or_default().insert(voter.id);
            regions.entry(true_region(label)).or_default().insert(voter.id);
        }
        let nodes = Vec::from_iter(quorums.voters.iter().map(ReplicaSet::one));
        Failures {
            nodes: survivable_count(&nodes, can_continue),
            zones: survivable_count(&Vec::from_iter(zones.into_values()), can_continue),
            regions: survivable_count(&Vec::from_iter(regions.into_values()), can_continue),
        }
    }
}

/// The largest number such that a group can continue without any that many of these sets of voters.
fn survivable_count(units: &[ReplicaSet], can_continue: impl Fn(ReplicaSet) -> bool) -> usize {
    let mut fatal_count = units.len();
    for selection in 1_u32..1 << units.len() {
        let selected = (0..units.len()).filter(|index| selection & (1 << index) != 0);
        if !can_continue(selected.flat_map(|index| units[index].iter()).collect()) {
            fatal_count = fatal_count.min(selection.count_ones() as usize);
        }
    }
    fatal_count - 1
}

/// Whether a planned namespace's target drops an unusable voter, or passes over an unusable node for a more crowded region or zone.
fn is_substitute_target(directory: &Directory, group: GroupId, target: &BTreeSet<String>, availability: &Availability) -> bool {
    let namespace = &directory.namespaces[&group];
    let previous = namespace.target.clone().unwrap_or_else(|| namespace.voters());
    let crowding = |name: &String| {
        let label = &directory.nodes[name].region;
        let other_labels = || target.iter().filter(|other| *other != name).map(|other| &directory.nodes[other].region);
        let in_region = other_labels().filter(|other| true_region(other) == true_region(label)).count();
        (in_region, other_labels().filter(|other| *other == label).count())
    };
    let is_passed_over = |name: &String| {
        let is_better = target.difference(&previous).any(|newcomer| crowding(name) < crowding(newcomer));
        previous.contains(name) || (is_better && directory.allows_node(&namespace.spec.regions, name))
    };
    directory.nodes.keys().filter(|name| !target.contains(*name) && is_unusable(directory, name, availability)).any(is_passed_over)
}

fn is_unusable(directory: &Directory, name: &str, availability: &Availability) -> bool {
    availability.unreachable.contains(name) || !directory.nodes[name].has_disk()
}
