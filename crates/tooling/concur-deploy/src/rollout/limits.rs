//! Compares the limits that the nodes would restart with against the running cluster.
//!
//! A quota is compared with each namespace's size. No node knows how large or how many its clients' next requests are, so the other limits
//! are compared with the values that the nodes run with. The limits on batches, caches and checkpoints reject nothing, and are left out.

use super::consent::{Consent, Risk};
use super::survey::ClusterState;
use concur::{System, apply};

/// `concur status` counts a namespace with less free space as full.
const FREE_BYTES_MIN: u64 = 1024;
/// A queue of this length holds the load of as many clients as a node accepts without shedding any.
const AMPLE_PENDING_COMMANDS: usize = 512;

/// The risks of the limits that the file lowers on any node.
pub(super) fn find_limit_risks(cluster: &ClusterState) -> Vec<Risk> {
    let desired = cluster.apply.system();
    let mut risks: Vec<Risk> = Vec::new();
    for change in cluster.apply.restarts.iter().flat_map(|restart| &restart.settings) {
        let (Some(from), Some(to)) = (&change.from, &change.to) else { continue };
        let mut running = desired.clone();
        if change.is_overridden || running.set(&change.key, from).is_err() {
            continue;
        }

        let mut found = Vec::new();
        if desired.limits.quota_bytes < running.limits.quota_bytes {
            found = find_quota_risks(cluster, desired.limits.quota_bytes);
        } else if let Some(effect) = describe_rejections(&running, desired) {
            let reason = format!("{} falls from {from} to {to}, so {effect}", change.key);
            found.push(Risk { consent: Consent::Lower(change.key.clone()), reason });
        }
        for risk in found {
            if risks.iter().all(|known| known.consent != risk.consent) {
                risks.push(risk);
            }
        }
    }
    risks
}

/// The requests that `desired` would reject, and `running` accepts. The two differ in one key.
fn describe_rejections(running: &System, desired: &System) -> Option<&'static str> {
    if desired.limits.request_bytes_max < running.limits.request_bytes_max {
        Some("larger requests are rejected, also those that rewrite a stored value")
    } else if desired.limits.pending_commands_max < running.limits.pending_commands_max.min(AMPLE_PENDING_COMMANDS) {
        Some("a node rejects any further concurrent write")
    } else if desired.timeouts.request < running.timeouts.request.min(2 * desired.timeouts.election) {
        Some("slower requests fail, as do those that wait for an election")
    } else {
        None
    }
}

/// A quota that the file gives to a namespace does not protect it yet, because the nodes restart before the file is applied.
fn find_quota_risks(cluster: &ClusterState, quota_bytes: u64) -> Vec<Risk> {
    let mut risks = Vec::new();
    for namespace in &cluster.view.namespaces {
        let name = &namespace.name;
        let has_own_quota = namespace.spec.settings.or(&namespace.configured_settings).quota_bytes.is_some();
        let used_bytes = cluster.used_bytes.get(name).copied().unwrap_or_default();
        if has_own_quota || used_bytes.saturating_add(FREE_BYTES_MIN) <= quota_bytes {
            continue;
        }

        let reason = format!(
            "{name} holds {used_bytes} bytes, and limits.quota_bytes falls to {quota_bytes}, so it will refuse writes unless it gets a \
             quota of its own before this rollout"
        );
        let owner = namespace.keyspace.as_ref().unwrap_or(name);
        risks.push(Risk { consent: Consent::Apply(apply::Consent::Clients(owner.clone())), reason });
    }
    risks
}
