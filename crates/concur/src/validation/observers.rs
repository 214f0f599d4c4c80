//! Validation rules for the members that hold a namespace without voting.

use super::{VOTERS_MAX, check_jurisdiction};
use crate::{Finding, System};
use concur_base::ReplicaId;

const OBSERVERS_MAX: usize = 32;

pub(super) fn check_observers(system: &System, findings: &mut Vec<Finding>) {
    check_names(system, "system.observers", &system.observers, findings);
    let members = system.numbered_members();
    for group in system.groups().filter(|group| group.strategy.0.traits.has_leader && (group.name == "default" || group.lead.is_some())) {
        let is_preferred = |id: ReplicaId| {
            let member = &members[usize::from(id.0)];
            group.lead.as_ref().unwrap_or(&system.lead).iter().any(|name| *name == member.name || *name == member.region)
        };
        let has_named_voters = !system.node_list || !system.voters.is_empty() || group.name != system.primary_name();
        if has_named_voters && group.observers.iter().any(is_preferred) && !group.voters.iter().any(is_preferred) {
            let index = system.namespaces.iter().position(|namespace| namespace.name == group.name);
            let field = index.map_or("system.lead".into(), |index| format!("namespace[{index}].lead"));
            let what = format!("`lead` names only observers of `{}`", group.name);
            findings.push(Finding::warning("C053", field, what, "only a voter can lead", "name a voter, or its region"));
        }
    }
    for (index, namespace) in system.namespaces.iter().enumerate() {
        let (field, group) = (format!("namespace[{index}].observers"), system.namespace_group(namespace));
        check_names(system, &field, &namespace.observers, findings);
        // The primary namespace of a node list takes no rule at all, which has its own finding.
        let is_on_every_node = system.node_list && namespace.name == system.primary_name();
        for id in group.observers.iter().filter(|_| !is_on_every_node) {
            check_jurisdiction(system, index, &members[usize::from(id.0)], field.clone(), findings);
        }
        for name in group.voters.iter().map(|id| &members[usize::from(id.0)].name).filter(|name| namespace.observers.contains(name)) {
            let what = format!("`{name}` is both a voter and an observer of `{}`", namespace.name);
            findings.push(Finding::error("C015", field.clone(), what, "a member has one role", "list only the voters under `members`"));
        }
        // Without observers, the default namespace has at least as many voters, and is reported.
        if group.voters.len() > VOTERS_MAX && !system.observers.is_empty() {
            let what = format!("`{}` has {} voters, but the limit is {VOTERS_MAX}", namespace.name, group.voters.len());
            let why = "each additional voter slows down writes and adds little fault tolerance";
            findings.push(Finding::error("C027", format!("namespace[{index}].members"), what, why, "use 3, 5 or 7"));
        }
    }
}

fn check_names(system: &System, field: &str, names: &[String], findings: &mut Vec<Finding>) {
    if names.len() > OBSERVERS_MAX {
        let what = format!("there are {} observers, but the limit is {OBSERVERS_MAX}", names.len());
        return findings.push(Finding::error("C027", field, what, "each observer receives every write", "list fewer observers"));
    }
    let members = system.numbered_members();
    for (index, name) in names.iter().enumerate().filter(|(_, name)| members.iter().all(|member| member.name != **name)) {
        let (what, why) = (format!("`{name}` is not a member"), "the intended member would have another role");
        findings.push(Finding::error("C015", format!("{field}[{index}]"), what, why, "correct the name, or add the member"));
    }
}
