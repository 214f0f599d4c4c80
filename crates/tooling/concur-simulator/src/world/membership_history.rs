//! `MembershipHistory` tracks the membership across all configurations that any replica has reached: the machine of each member id, and the
//! latest configuration. It checks that each epoch has the same configuration everywhere, the one that the preceding reconfiguration entry
//! carried.
//!
//! Member ids are never reused in a run, so an id always belongs to one machine. A machine that leaves and rejoins gets a new id.

use crate::checkers::ledger::{Ledger, Violation};
use crate::cluster::node::initial_incarnation;
use crate::schedule::{Group, Schedule};
use concur_base::{Epoch, Phase, ReplicaId, ReplicaSet, Strategy};
use concur_peers::{Configuration, Member, Role};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The membership of a group across all its configurations.
#[derive(Debug)]
pub(crate) struct MembershipHistory {
    configurations: BTreeMap<Epoch, Arc<Configuration>>,
    machines: BTreeMap<ReplicaId, usize>,
    /// Addresses that only a rejected change would have introduced.
    rejected_addresses: BTreeSet<String>,
    /// The group's initial strategy, which need not be registered.
    strategy: Strategy,
}

/// The name of a machine.
pub(crate) fn machine_name(machine: usize) -> String {
    format!("n{}", machine + 1)
}

/// The machine of that name.
fn parse_machine_name(name: &str) -> Option<usize> {
    name.strip_prefix('n')?.parse::<usize>().ok()?.checked_sub(1)
}

impl MembershipHistory {
    /// Creates the initial configuration from the first machines, with or without their disks' incarnations.
    pub(crate) fn new(schedule: &Schedule, spec: &Group) -> Self {
        let Group { strategy, named: names_incarnations, sizes, .. } = *spec;
        let replicas = schedule.replicas;
        let member = |machine: usize| Member {
            id: ReplicaId(machine as u8),
            name: machine_name(machine),
            weight: 1,
            incarnation: if names_incarnations { initial_incarnation(machine) } else { 0 },
            peer: format!("{}:0", machine_name(machine)),
            region: schedule.region_of(machine),
            ..Member::default()
        };
        let mut initial_config = Configuration::initial(strategy.traits.name, (0..replicas).map(member).collect());
        (initial_config.counts, initial_config.level) = (sizes, schedule.initial_feature_level());
        initial_config.quorums_by_region = schedule.begins_by_region(&strategy, sizes);
        initial_config.local_reads_ms = schedule.initial_lease_ms();
        assert!(initial_config.check_strategy(&strategy).is_ok(), "the generated quorums intersect");
        let machines = (0..replicas).map(|machine| (ReplicaId(machine as u8), machine)).collect();
        let configurations = BTreeMap::from([(Epoch(0), Arc::new(initial_config))]);
        Self { configurations, machines, rejected_addresses: BTreeSet::new(), strategy }
    }

    /// The configuration of the latest epoch that any replica has reached.
    pub(crate) fn latest(&self) -> &Arc<Configuration> {
        self.configurations.last_key_value().expect("the initial configuration exists").1
    }

    /// The configuration of an epoch.
    pub(crate) fn configuration_of(&self, epoch: Epoch) -> Option<&Arc<Configuration>> {
        self.configurations.get(&epoch)
    }

    /// All configurations, the latest first.
    pub(crate) fn latest_first(&self) -> impl Iterator<Item = &Arc<Configuration>> {
        self.configurations.values().rev()
    }

    /// The latest configuration that includes this member.
    pub(crate) fn latest_with(&self, id: ReplicaId) -> Option<&Arc<Configuration>> {
        self.configurations.values().rev().find(|configuration| configuration.member(id).is_some())
    }

    /// The machine of a member id.
    pub(crate) fn machine_of(&self, id: ReplicaId) -> Option<usize> {
        self.machines.get(&id).copied()
    }

    /// The protocol of that name.
    pub(crate) fn strategy(&self, name: &str) -> Strategy {
        let other = (name != self.strategy.traits.name).then(|| concur_decision::find(name));
        other.flatten().unwrap_or(self.strategy)
    }

    /// The protocol of an epoch.
    pub(crate) fn strategy_of(&self, epoch: Epoch) -> Strategy {
        self.configuration_of(epoch).map_or(self.strategy, |configuration| self.strategy(&configuration.strategy))
    }

    /// Whether these voters are a quorum for both the prepare and the accept phase.
    pub(crate) fn is_quorum(&self, configuration: &Configuration, voters: ReplicaSet) -> bool {
        let quorums = configuration.quorums(&self.strategy(&configuration.strategy));
        quorums.is_quorum(Phase::Prepare, voters) && quorums.is_quorum(Phase::Accept, voters)
    }

    /// Whether these voters are a quorum for at least one phase, prepare or accept.
    pub(crate) fn is_quorum_for_any_phase(&self, configuration: &Configuration, voters: ReplicaSet) -> bool {
        let quorums = configuration.quorums(&self.strategy(&configuration.strategy));
        quorums.is_quorum(Phase::Prepare, voters) || quorums.is_quorum(Phase::Accept, voters)
    }

    /// Records that the change that would have introduced this address was rejected.
    pub(crate) fn record_rejected(&mut self, address: &str) -> Result<(), Violation> {
        self.rejected_addresses.insert(address.to_owned());
        self.configurations.values().try_for_each(|configuration| self.check_rejected(configuration))
    }

    fn check_rejected(&self, configuration: &Configuration) -> Result<(), Violation> {
        let rejected_member = configuration.members.iter().find(|member| self.rejected_addresses.contains(&member.peer));
        rejected_member.map_or(Ok(()), |member| {
            let message = format!("{} got the address {} through a rejected change: {configuration:?}", member.name, member.peer);
            Err(Violation::new("refused change", message))
        })
    }

    /// Records a replica's configuration. If no replica had it before, returns the preceding one.
    pub(crate) fn record_configuration(
        &mut self,
        ledger: &Ledger,
        configuration: &Arc<Configuration>,
    ) -> Result<Option<Arc<Configuration>>, Violation> {
        let epoch = configuration.epoch;
        if let Some(known_configuration) = self.configurations.get(&epoch) {
            if known_configuration == configuration {
                return Ok(None);
            }
            let message = format!("epoch {} has two configurations: {known_configuration:?} and {configuration:?}", epoch.0);
            return Err(Violation::new("configuration", message));
        }
        let before = epoch.0.checked_sub(1).and_then(|before| self.configuration_of(Epoch(before)).cloned());
        let Some(before) = before.filter(|before| {
            ledger.next_configuration(before.epoch).is_some_and(|committed_configuration| committed_configuration == **configuration)
        }) else {
            let message = format!("epoch {} began without a matching reconfiguration entry: {configuration:?}", epoch.0);
            return Err(Violation::new("configuration", message));
        };
        for member in &configuration.members {
            let machine = parse_machine_name(&member.name)
                .ok_or_else(|| Violation::new("configuration", format!("no machine matches {member:?}")))?;
            if *self.machines.entry(member.id).or_insert(machine) != machine {
                return Err(Violation::new("configuration", format!("{} has the member id of another machine", member.name)));
            }
        }
        self.check_rejected(configuration)?;
        self.configurations.insert(epoch, configuration.clone());
        Ok(Some(before))
    }
}

/// The coverage names for the differences between two consecutive configurations.
pub(crate) fn change_coverage_names(before: &Configuration, next: &Configuration) -> Vec<&'static str> {
    let mut names = Vec::new();
    for member in &next.members {
        let name = match (before.member(member.id), member.role) {
            (None, Role::Voter) => Some("a voter came in at once"),
            (None, Role::Observer) => Some("observer added"),
            (None, Role::Promised { replaces: None }) => Some("voter added"),
            (None, Role::Promised { replaces: Some(_) }) => Some("newcomer to take another's place"),
            (Some(previous), Role::Voter) if previous.role == Role::Observer => Some("observer promoted"),
            (Some(previous), Role::Voter) if !previous.role.votes() => Some("promise kept"),
            (Some(previous), Role::Promised { .. }) if previous.role.votes() => Some("voter rebuilt"),
            (Some(previous), _) if previous.weight != member.weight => Some("vote weighed"),
            (Some(previous), _) if previous.peer != member.peer => Some("member moved"),
            _ => None,
        };
        names.extend(name);
    }
    for removed in before.members.iter().filter(|member| next.member(member.id).is_none()) {
        let is_replaced = next.members.iter().any(|member| {
            before.member(member.id).is_some_and(|previous| previous.role == (Role::Promised { replaces: Some(removed.id) }))
                && member.role.votes()
        });
        names.push(match (is_replaced, removed.role) {
            (true, _) => "member replaced",
            (false, Role::Voter) => "voter removed",
            (false, _) => "observer removed",
        });
    }
    if before.strategy != next.strategy {
        names.push("strategy switched");
    }
    if before.level != next.level {
        names.push("feature level in force");
    }
    match next.voters().len() {
        1 => names.push("a single voter is left"),
        7.. => names.push("seven voters"),
        count if count % 2 == 0 => names.push("an even number of voters"),
        _ => {}
    }
    names
}
