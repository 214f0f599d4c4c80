//! Validation rules for the key `history`, of the system, a namespace or a route.

use crate::{Finding, System};
use concur_base::duration_to_string;
use concur_directory::{HISTORY_MS_MAX, HISTORY_MS_MIN, format_period};
use std::time::Duration;

pub(super) fn check_history(system: &System, findings: &mut Vec<Finding>) {
    check_period("system.history".into(), system.history, findings);

    for (i, namespace) in system.namespaces.iter().enumerate() {
        let field = format!("namespace[{i}].history");
        if namespace.history.is_some() && !system.namespace_group(namespace).can_keep_history() {
            let what = format!("`history` does not apply to namespace `{}`", namespace.name);
            findings.push(Finding::error("C054", field, what, "only a store with a total order keeps old versions", "remove the key"));
        } else {
            check_period(field, namespace.history, findings);
        }
    }

    for (i, keyspace) in system.keyspaces.iter().enumerate() {
        for (j, route) in keyspace.routes.iter().enumerate() {
            check_period(format!("keyspace[{i}].route[{j}].history"), route.history, findings);
        }
    }
}

fn check_period(field: String, period: Option<Duration>, findings: &mut Vec<Finding>) {
    let allowed = Duration::from_millis(HISTORY_MS_MIN)..=Duration::from_millis(HISTORY_MS_MAX);
    let Some(period) = period.filter(|period| !period.is_zero() && !allowed.contains(period)) else { return };

    let what = format!("`history` is {}", duration_to_string(period));
    let why = format!("a store keeps its history for {} to {}", format_period(HISTORY_MS_MIN), format_period(HISTORY_MS_MAX));
    findings.push(Finding::error("C054", field, what, why, "use a period such as \"26h\" or \"7d\""));
}
