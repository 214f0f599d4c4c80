//! The checker of goals: once the faults have ended, the groups' real configurations must be those of the last accepted system.

use crate::namespaces::agent::AgentExt;
use crate::namespaces::apply::ApplyExt;
use crate::namespaces::apply::operator::ApplyOperatorExt;
use crate::namespaces::apply::tolerance::ToleranceExt;
use crate::namespaces::apply::voter_names;
use crate::namespaces::apply::zones::{is_named_by, true_region};
use crate::namespaces::convergence::CONVERGENCE_TIMEOUT;
use crate::namespaces::convergence::ConvergenceExt;
use crate::namespaces::host::JobKey;
use crate::namespaces::world::{PRIMARY_ID, World};
use concur_base::{Epoch, GroupId};
use concur_directory::apply::{ClusterSpec, DesiredGroup, Instruction, Observation, Rollout, Step, Voters, plan_changes};
use concur_directory::{Agent, JobId, Placement, QuorumChoice, Survival};
use concur_peers::{Configuration, Role};
use concur_simulator::{Pending, Violation, node_index};
use easy_ext::ext;
use std::collections::BTreeSet;

#[ext(GoalExt)]
pub(super) impl World<'_> {
    /// Waits until the cluster has converged at a goal, if it has one. Then checks that applying that again, or its export, does nothing.
    fn await_goal(&mut self, goal: Option<&ClusterSpec>) -> Result<(), Violation> {
        self.run_until(CONVERGENCE_TIMEOUT, |world| {
            if world.depends_on_lost_disk() {
                return Ok(());
            }
            world.confirm_txn_scopes();
            world.check_converged()?;
            world.check_connected()?;
            world.check_leaders_are_idle()?;
            match goal {
                Some(system) => world.check_goal(system),
                None => world.check_no_pending_order(),
            }
        })?;
        let Some(system) = goal.filter(|_| !self.depends_on_lost_disk()) else { return Ok(()) };

        for (group, _) in self.epochs() {
            self.check_no_needless_dip(group)?;
        }
        self.check_promises()?;
        let view = self.cluster_view(0, false).expect("every node has the directory");
        let export = ClusterSpec::of(&view, system.default_quota_bytes);
        let observation = Observation::from(view);
        self.check_applied_again("the system", system, &observation)?;
        self.check_applied_again("the export", &export, &observation)?;

        let epochs = self.epochs();
        self.run_for(Agent::PASS_INTERVAL_MAX)?;
        if self.epochs() != epochs {
            return Err(Violation::new("goal", format!("the epochs at the goal were {epochs:?}, and are now {:?}", self.epochs())));
        }
        self.forget_repairs();
        Ok(())
    }

    /// Checks that the voters which the cluster has chosen survive what `survive` promises, and that one is where `lead` prefers.
    fn check_promises(&mut self) -> Result<(), Violation> {
        let directory = &self.run.ledger.directory;
        let mut situations = Vec::new();
        for (group, namespace) in directory.live_namespaces() {
            let Placement::Planned { survive, .. } = namespace.spec.placement else { continue };
            let configuration = self.latest_configuration(group);
            let voters = voter_names(&configuration);
            let allowed_nodes = directory.nodes.keys().filter(|name| directory.allows_node(&namespace.spec.regions, name));
            let allowed_labels = BTreeSet::from_iter(allowed_nodes.map(|name| self.region_of(name)));
            let region_count = BTreeSet::from_iter(allowed_labels.iter().map(|label| true_region(label))).len();

            // `survive` is a promise about majorities, whatever quorums the operator has chosen.
            let survived = self.tolerance_of(&Configuration { counts: None, quorums_by_region: false, ..(*configuration).clone() });
            let mut promises = match survive {
                Survival::EitherRegion => vec![("either region survived", self.has_tie_break(&configuration))],
                Survival::Region if region_count >= 3 => vec![("region survived", survived.regions > 0)],
                Survival::Region | Survival::Zone => vec![("zone survived", survived.zones > 0)],
                _ => Vec::new(),
            };

            let has_leader = self.schedule.strategy_named(&configuration.strategy).traits.has_leader;
            let is_attainable = |entry: &&String| has_leader && allowed_labels.iter().any(|label| is_named_by(label, entry));
            if let Some(entry) = namespace.spec.settings.lead.iter().flatten().find(is_attainable) {
                promises.push(("voter placed in lead", voters.iter().any(|name| is_named_by(self.region_of(name), entry))));
            }

            if let Some((promise, _)) = promises.iter().find(|(_, is_kept)| !is_kept) {
                let message = format!("{} has the voters {voters:?}, so not \"{promise}\": {:?}", namespace.name, namespace.spec);
                return Err(Violation::new("promise", message));
            }
            situations.extend(promises.into_iter().map(|(promise, _)| promise));
        }
        self.coverage.extend(situations);
        Ok(())
    }

    /// Checks that every node observes the primary namespace, and that it has as many voters as the directory, whose rule it follows.
    fn check_primary_is_settled(&self) -> Result<(), Pending> {
        let primary = self.latest_configuration(PRIMARY_ID);
        let directory = self.latest_configuration(self.run.ledger.directory_id());
        let is_settled = primary.members.len() == self.nodes.len() && self.voter_spread(&primary) == self.voter_spread(&directory);
        if is_settled { Ok(()) } else { Err(format!("the primary namespace has the voters {:?}", voter_names(&primary))) }
    }

    /// The numbers of voters in the regions that have any, in rising order.
    fn voter_spread(&self, configuration: &Configuration) -> Vec<usize> {
        let mut regions = Vec::from_iter(voter_names(configuration).iter().map(|name| self.region_of(name)));
        regions.sort_unstable();
        let mut counts = Vec::from_iter(regions.chunk_by(|a, b| a == b).map(<[_]>::len));
        counts.sort_unstable();
        counts
    }

    fn check_connected(&self) -> Result<(), Pending> {
        match (0..self.nodes.len()).find(|&node| !self.view(node).unreachable.is_empty()) {
            Some(node) => Err(format!("n{node} does not reach every node")),
            None => Ok(()),
        }
    }

    /// A leader may still be acting on what it saw before the last node returned, and begin another epoch.
    fn check_leaders_are_idle(&self) -> Result<(), Pending> {
        let has_duty = |node: &usize| self.run.hosts[*node].jobs.keys().any(|key| matches!(key, JobKey::Agent(JobId::Lead(_))));
        match (0..self.nodes.len()).find(has_duty) {
            Some(node) => Err(format!("n{node} is performing a leader's duty")),
            None => Ok(()),
        }
    }

    /// An operator who has given up may have left an order of preferred voters.
    fn check_no_pending_order(&self) -> Result<(), Pending> {
        let view = self.cluster_view(0, false).ok_or("n0 has no directory")?;
        match view.namespaces.iter().find(|namespace| !view.is_settled(&namespace.name) || namespace.is_txn_scope_pending) {
            Some(namespace) => Err(format!("{} waits: {:?}", namespace.name, namespace.waiting)),
            None => Ok(()),
        }
    }

    fn check_goal(&self, system: &ClusterSpec) -> Result<(), Pending> {
        let directory = &self.run.ledger.directory;
        for (name, jurisdictions) in &system.regions {
            if !directory.regions.get(name).is_some_and(|region| region.jurisdictions.is_superset(jurisdictions)) {
                return Err(format!("the region {name} is not in {jurisdictions:?}"));
            }
        }
        if let Some((zone, region)) = system.zones.iter().find(|(zone, region)| directory.stated_region(zone) != Some(region)) {
            return Err(format!("{zone} is not a zone of {region}"));
        }
        for namespace in &system.namespaces {
            let group = self.check_group(&namespace.name, &namespace.group)?;
            if directory.txn_scope(group) != namespace.txn_scope.as_deref() || directory.is_txn_scope_pending(group) {
                return Err(format!("{} is not in the scope {:?}", namespace.name, namespace.txn_scope));
            }
        }
        for keyspace in &system.keyspaces {
            let routes = directory.routes(&keyspace.name).map_err(|error| error.to_string())?;
            for desired in &keyspace.routes {
                let route = routes.iter().find(|route| route.prefix == desired.prefix && route.shard_count == desired.shard_count);
                for shard in route.ok_or("a route is missing")?.shard_names(&keyspace.name) {
                    self.check_group(&shard, &desired.group)?;
                }
            }
        }
        Ok(())
    }

    fn check_group(&self, name: &str, desired: &DesiredGroup) -> Result<GroupId, Pending> {
        let directory = &self.run.ledger.directory;
        let (group, namespace) = directory.namespace(name).ok_or_else(|| format!("{name} does not exist"))?;
        let configuration = self.latest_configuration(group);
        let voters = BTreeSet::from_iter(voter_names(&configuration));
        let observers = configuration.members.iter().filter(|member| member.role == Role::Observer);
        let observers = BTreeSet::from_iter(observers.map(|member| member.name.clone()));
        let rule = desired.regions.clone().unwrap_or_default();

        let has_voters = match &desired.voters {
            Some(Voters::Pinned(names)) => namespace.spec.placement == Placement::Pinned && voters == *names,
            Some(Voters::Planned { replicas, survive }) => {
                namespace.spec.placement == Placement::Planned { replicas: *replicas, survive: *survive }
                    && voters.len() == *replicas as usize
            }
            Some(Voters::Preferred(names)) if !names.is_empty() => self.are_preferred_voters(&voters, names),
            _ => self.check_primary_is_settled().is_ok(),
        };
        let quorums = match desired.quorums {
            Some(QuorumChoice::Sizes { prepare, accept, fast }) => (Some((prepare, accept, fast)), false),
            choice => (None, choice == Some(QuorumChoice::ByRegion)),
        };
        let is_inside = configuration.members.iter().all(|member| directory.allows_node(&rule, &member.name));
        let conditions = [
            ("strategy", configuration.strategy == desired.strategy),
            ("quorums", (configuration.counts, configuration.quorums_by_region) == quorums),
            ("voters", has_voters),
            ("observers", desired.observers.as_ref().is_none_or(|names| observers == *names)),
            ("rule", is_inside && configuration.allowed_regions == directory.allowed_regions(&rule).map(Vec::from_iter)),
            ("lead", namespace.spec.settings.lead.iter().flatten().eq(desired.settings.lead.iter().flatten())),
            ("share", namespace.spec.settings.share.unwrap_or(1) == desired.settings.share.unwrap_or(1)),
        ];
        match conditions.into_iter().find(|(_, holds)| !holds) {
            Some((what, _)) => {
                Err(format!("{name} lacks the {what} of {desired:?}: it has the voters {voters:?} and {:?}", namespace.spec))
            }
            None => Ok(group),
        }
    }

    /// A list of these runs names either nodes or regions.
    fn are_preferred_voters(&self, voters: &BTreeSet<String>, preferred: &[String]) -> bool {
        let mut preferred = Vec::from_iter(preferred.iter().map(String::as_str));
        let mut regions = Vec::from_iter(voters.iter().map(|name| self.region_of(name)));
        preferred.sort_unstable();
        regions.sort_unstable();
        voters.iter().eq(&preferred) || regions == preferred
    }

    fn check_applied_again(&self, what: &str, system: &ClusterSpec, observation: &Observation) -> Result<(), Violation> {
        let refusal = |error| Violation::new("goal", format!("{what} is refused at its goal: {error}"));
        let plan = plan_changes(system, observation, self.schedule.strategies).map_err(refusal)?;
        let steps = Vec::from_iter(plan.steps().map(Step::to_string));
        let is_empty = plan.changes.is_empty();
        let mut rollout = Rollout::new(system.clone(), plan, &[], self.schedule.strategies).map_err(refusal)?;
        if is_empty && matches!(rollout.next(observation).map_err(refusal)?, Instruction::Done(_)) {
            return Ok(());
        }
        Err(Violation::new("goal", format!("at its goal, {what} still has the steps {steps:?}")))
    }

    fn epochs(&self) -> Vec<(GroupId, Epoch)> {
        self.run.ledger.directory.live_namespaces().map(|(group, _)| (group, self.latest_configuration(group).epoch)).collect()
    }

    fn region_of(&self, node: &str) -> &str {
        &self.run.hosts[node_index(node)].identity.region
    }
}
