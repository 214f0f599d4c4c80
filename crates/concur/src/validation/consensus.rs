//! Validation rules for the way that each namespace reaches consensus: its quorums, its volume and its execution.

use super::format_members;
use crate::system::group_spec::GroupSpec;
use crate::{Execution, Fanout, Finding, Namespace, Quorums, System};
use concur_base::{Family, Phase, QuorumRule, QuorumSystem, ReplicaSet};

pub(super) fn check_groups(system: &System, findings: &mut Vec<Finding>) {
    let default = GroupCheck::new(system, system.default_group(), None);
    default.check_quorums(findings);
    default.check_own_quorums(findings);
    default.check_volume(findings);
    for ((index, namespace), group) in system.namespaces.iter().enumerate().zip(system.groups().skip(1)) {
        let check = GroupCheck::new(system, group, Some((index, namespace)));
        // Inherited settings that work as they do for the default namespace are reported once, there.
        if namespace.quorums.is_some() {
            check.check_quorums(findings);
        }
        check.check_inherited_weights(findings);
        let has_own_shape = check.quorums != default.quorums || check.group.strategy != default.group.strategy;
        if has_own_shape {
            check.check_own_quorums(findings);
        }
        if has_own_shape || namespace.volume.is_some() || namespace.execution.is_some() {
            check.check_volume(findings);
        }
    }
}

/// One namespace under validation.
struct GroupCheck<'a> {
    system: &'a System,
    group: GroupSpec,
    quorums: QuorumSystem,
    /// The `[[namespace]]` table and its index; `None` for the default namespace.
    table: Option<(usize, &'a Namespace)>,
}

impl<'a> GroupCheck<'a> {
    fn new(system: &'a System, group: GroupSpec, table: Option<(usize, &'a Namespace)>) -> Self {
        Self { system, quorums: group.quorum_system(&system.numbered_members()), group, table }
    }

    /// The path of `key` in this namespace's table, or else in the system's `table`.
    fn field(&self, table: &str, key: &str) -> String {
        match self.table {
            Some((index, _)) => format!("namespace[{index}].{key}"),
            None if table.is_empty() => key.into(),
            None => format!("{table}.{key}"),
        }
    }

    fn quorum_field(&self, key: &str) -> String {
        self.field("", &format!("quorums.{key}"))
    }

    fn check_quorums(&self, findings: &mut Vec<Finding>) {
        match self.group.quorums {
            Quorums::Majority => return,
            Quorums::Counts { prepare, accept, fast } => {
                self.check_sizes([("prepare", prepare), ("accept", accept), ("fast", fast)], findings)
            }
            Quorums::ByRegion => self.check_regions(findings),
        }
        if !self.system.has_equal_weights() {
            let why = "a quorum is defined either by member count or by weight, not both";
            let what = "`[quorums]` cannot be combined with member weights".into();
            findings.push(Finding::error("C028", self.field("", "quorums"), what, why, "remove `[quorums]`, or remove every `weight`"));
        }
    }

    /// Weights apply in every namespace, so a leaderless one should not have voters whose weights differ.
    fn check_inherited_weights(&self, findings: &mut Vec<Finding>) {
        let (members, traits) = (self.system.numbered_members(), self.group.strategy.0.traits);
        let mut weights = self.group.voters.iter().map(|id| members[usize::from(id.0)].weight);
        let first_weight = weights.next();
        let is_reported = !self.system.decision_making.0.traits.has_leader;
        if !traits.has_leader && !is_reported && weights.any(|weight| Some(weight) != first_weight) {
            let what = format!("the voters of `{}` have different weights, but {} counts every vote as one", self.group.name, traits.title);
            let why = "its quorums are proved for equal votes; weighted quorums might not intersect";
            let fix = "give its voters the same weight, or choose a leader-based strategy";
            // Such a file must still start, because released versions accept it.
            findings.push(Finding::warning("C024", self.field("system", "decision_making"), what, why, fix));
        }
    }

    /// Checks that nothing replaces the quorums that a strategy defines itself. Other checks cover the strategies with a fast path, and
    /// weights and regions without a leader.
    fn check_own_quorums(&self, findings: &mut Vec<Finding>) {
        let strategy = self.group.strategy.0;
        let voters = self.quorums.voters;
        let is_replaced = strategy.has_own_quorums(voters) && self.quorums != (strategy.quorums)(voters);
        if !is_replaced || strategy.traits.family == Family::Optimistic {
            return;
        }

        let what = |replacement: &str| format!("{replacement} would replace the quorums that {} defines itself", strategy.traits.title);
        let why = "a protocol with its own quorums may be correct only with those";
        let fix = "remove `[quorums]` and every `weight`, or choose another strategy";
        let field = self.field("", "quorums");
        // Such a file must still start, because released versions accept it.
        match self.quorums.rule {
            QuorumRule::Counts { .. } => findings.push(Finding::warning("C022", field, what("these sizes"), why, fix)),
            _ if !strategy.traits.has_leader => {}
            QuorumRule::Regions { .. } => findings.push(Finding::warning("C022", field, what("quorums by region"), why, fix)),
            _ => findings.push(Finding::warning("C024", self.field("system", "decision_making"), what("the weights"), why, fix)),
        }
    }

    fn check_sizes(&self, sizes: [(&str, usize); 3], findings: &mut Vec<Finding>) {
        let (quorums, strategy, voters) = (&self.quorums, self.group.strategy.0, self.quorums.voters.len());
        if let Some((name, size)) = sizes.into_iter().find(|(_, size)| !(1..=voters).contains(size)) {
            let what = format!("`{name}` is {size}, but there are {voters} voters");
            let why = "no quorum of that size exists, so no command could be committed";
            return findings.push(Finding::error("C021", self.quorum_field(name), what, why, format!("use a number from 1 to {voters}")));
        }
        let (prepare, accept) = (quorums.size(Phase::Prepare), quorums.size(Phase::Accept));
        let names = |(a, b): (ReplicaSet, ReplicaSet)| format!("{} and {}", format_members(self.system, a), format_members(self.system, b));
        if let Some(pair) = quorums.find_disjoint_quorums(Phase::Prepare, Phase::Accept).map(names) {
            let what =
                format!("a prepare quorum ({prepare} of {voters}) and an accept quorum ({accept} of {voters}) might not intersect: {pair}");
            let why =
                "an election or a read could miss committed writes, so acknowledged writes could be lost and strong reads could be stale";
            let fix = format!("make `prepare` + `accept` at least {}", voters + 1);
            findings.push(Finding::error("C020", self.quorum_field("prepare"), what, why, fix));
        } else if let Some(pair) =
            quorums.find_disjoint_quorums(Phase::Prepare, Phase::Prepare).filter(|_| strategy.prepares_meet).map(names)
        {
            let what = format!("two prepare quorums ({prepare} of {voters}) might not intersect: {pair}");
            let why = format!("{} could elect two leaders in the same term", strategy.traits.title);
            let alternatives = crate::strategies().iter().filter(|other| other.traits.has_leader && !other.prepares_meet);
            let alternatives: String = alternatives.map(|other| format!(", or choose `{}`", other.traits.name)).collect();
            let fix = format!("make `prepare` at least {}{alternatives}", voters / 2 + 1);
            findings.push(Finding::error("C020", self.quorum_field("prepare"), what, why, fix));
        } else {
            self.check_single_voter_quorums(findings);
        }
        if strategy.traits.family == Family::Optimistic {
            self.check_fast_quorum(findings);
        }
    }

    /// Warns if a single voter out of several is a quorum for a phase.
    fn check_single_voter_quorums(&self, findings: &mut Vec<Finding>) {
        let voters = self.quorums.voters.len();
        let prepare_action = if self.group.strategy.0.traits.has_leader { "can become the leader" } else { "serves strong reads" };
        for (name, phase, action) in [("accept", Phase::Accept, "commits writes"), ("prepare", Phase::Prepare, prepare_action)] {
            if self.quorums.size(phase) == 1 && voters > 1 {
                let what = format!("`{name}` is 1 of {voters}: each voter {action} alone");
                let why = "a member that restarts from an old copy of its disk could proceed alone, and writes that only one member stores are lost \
                     with its disk";
                let fix = "use 2 or more, and never restore a member's disk from a copy";
                findings.push(Finding::warning("C036", self.quorum_field(name), what, why, fix));
            }
        }
    }

    fn check_fast_quorum(&self, findings: &mut Vec<Finding>) {
        let (quorums, strategy, finding_count) = (&self.quorums, self.group.strategy.0, findings.len());
        let (default_quorums, voters, title) = ((strategy.quorums)(quorums.voters), quorums.voters.len(), strategy.traits.title);
        let has_fixed_sizes = matches!(default_quorums.rule, QuorumRule::Counts { .. });
        let recovery_problem = "after a failure, recovery would see too few votes to determine which commands may have been committed";
        for (name, phase) in [("fast", Phase::Fast), ("accept", Phase::Accept), ("prepare", Phase::Prepare)] {
            let (size, required_size) = (quorums.size(phase), default_quorums.size(phase));
            if size < required_size && phase != Phase::Prepare {
                let what = format!("`{name}` is {size} of {voters}, but {title} needs {required_size}");
                let fix = format!("use {required_size}{}, or remove the key", if has_fixed_sizes { "" } else { " or more" });
                findings.push(Finding::error("C022", self.quorum_field(name), what, recovery_problem, fix));
            } else if size != required_size && has_fixed_sizes {
                let what = format!("`{name}` is {size} of {voters}, but {title} uses {required_size}");
                let why = "this strategy's quorum sizes are proved together for each number of voters, and are not configurable";
                findings.push(Finding::error("C022", self.quorum_field(name), what, why, "remove the key, or choose another strategy"));
            }
        }
        if findings.len() == finding_count && !has_fixed_sizes && !quorums.supports_fast_rounds() {
            let (prepare, fast) = (quorums.size(Phase::Prepare), quorums.size(Phase::Fast));
            let what = format!("a prepare quorum ({prepare} of {voters}) and two fast quorums ({fast} of {voters}) might share no voter");
            let fix = format!("make `prepare` + 2 × `fast` at least {}", 2 * voters + 1);
            findings.push(Finding::error("C022", self.quorum_field("prepare"), what, recovery_problem, fix));
        }
    }

    fn check_regions(&self, findings: &mut Vec<Finding>) {
        let QuorumRule::Regions { regions } = &self.quorums.rule else { return };
        let (members, traits, field) = (self.system.numbered_members(), self.group.strategy.0.traits, self.quorum_field("by"));
        let voters_without_region: ReplicaSet =
            self.group.voters.iter().filter(|id| members[usize::from(id.0)].region.is_empty()).collect();
        if !traits.has_leader {
            let what = format!("quorums by region need a strategy with a leader, and {} has none", traits.title);
            let why = "its quorums are proved for equal votes";
            findings.push(Finding::error("C038", field, what, why, "remove `by`, or choose a leader-based strategy"));
        } else if self.system.has_unknown_nodes() {
            // The cluster checks the regions when the file is applied.
        } else if !voters_without_region.is_empty() {
            let what = format!("quorums are counted by region, but {} have no region", format_members(self.system, voters_without_region));
            let why = "each voter counts towards the majority of its region";
            findings.push(Finding::error("C038", field, what, why, "set the `region` of every member"));
        } else if regions.len() == 1 || regions.iter().all(|region| region.len() == 1) {
            let what = "quorums by region are plain majorities here".into();
            let why = if regions.len() == 1 { "all voters are in one region" } else { "each region has one voter" };
            findings.push(Finding::warning("C039", field, what, why, "remove `by`, or use three regions with three voters each"));
        } else if self.quorums.tolerated_failures() < (self.quorums.voters.len() - 1) / 2 && self.quorums.tolerated_failures() == 0 {
            let what = "with quorums by region, the failure of a single voter can stop this namespace".into();
            let why = "a region with one or two voters has no majority without one of them, and too few other regions remain";
            findings.push(Finding::warning("C039", field, what, why, "remove `by`, or use three regions with three voters each"));
        }
    }

    fn check_volume(&self, findings: &mut Vec<Finding>) {
        if self.group.volume == Fanout::Thrifty && self.group.execution == Execution::Everywhere {
            let what = format!("`thrifty` cannot be combined with `everywhere` in the namespace `{}`", self.group.name);
            let why =
                "`thrifty` delays a write's delivery to the members outside the nearest quorum, and `everywhere` waits for those members";
            let fix = "set `volume = \"broadcast\"` for this namespace, or `execution = \"on-commit\"`";
            findings.push(Finding::error("C055", self.field("system", "execution"), what, why, fix));
        }
    }
}
