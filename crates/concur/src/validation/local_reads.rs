//! Validation rules for a namespace's `local_reads`.

use crate::prediction::predict_group;
use crate::{Execution, Finding, Namespace, NamespaceKind, Order, PeerManagement, Prediction, System};
use concur_base::duration_to_string;
use concur_peers::LOCAL_READS_MS_MAX;
use std::time::Duration;

const LEASE_MIN: Duration = Duration::from_millis(1);
const LEASE_MAX: Duration = Duration::from_millis(LOCAL_READS_MS_MAX);

pub(super) fn check_local_reads(system: &System, findings: &mut Vec<Finding>) {
    for (index, namespace) in system.namespaces.iter().enumerate() {
        let Some(lease) = namespace.local_reads else { continue };
        let field = format!("namespace[{index}].local_reads");

        for (what, why, fix) in conflicts(system, namespace) {
            findings.push(Finding::error("C098", field.clone(), format!("`{}` cannot have local reads, {what}", namespace.name), why, fix));
        }
        findings.extend(check_lease(system, namespace, lease, field));
    }
}

/// The other choices that exclude local reads, each with its consequence and its fix.
fn conflicts(system: &System, namespace: &Namespace) -> Vec<(&'static str, &'static str, &'static str)> {
    let mut conflicts = Vec::new();
    if namespace.name == system.primary_name() {
        conflicts.push((
            "because it is the primary namespace",
            "the cluster's own users and administration would wait for its slow writes",
            "keep the data in another namespace, and give that an `etcd_port` for etcd's clients",
        ));
    }
    if namespace.kind == NamespaceKind::Tree {
        conflicts.push((
            "because it is a tree",
            "its members answer ZooKeeper's reads locally already",
            "remove `local_reads`, or use a store",
        ));
    }
    if namespace.order == Order::PerKey {
        conflicts.push(("because it is ordered per key", "local reads need one order of all writes", "remove `order` or `local_reads`"));
    }
    if !namespace.txn_scope.is_empty() {
        conflicts.push((
            "because it is in a transaction scope",
            "each transaction would hold its locks for several slow writes",
            "remove `txn_scope` or `local_reads`",
        ));
    }
    if system.peer_management == PeerManagement::Static {
        conflicts.push((
            "because the cluster is static",
            "a reconfiguration turns them on, and a static cluster makes none",
            "remove `peer_management` or `local_reads`",
        ));
    }
    conflicts
}

fn check_lease(system: &System, namespace: &Namespace, lease: Duration, field: String) -> Option<Finding> {
    let lease_text = duration_to_string(lease);
    if !(LEASE_MIN..=LEASE_MAX).contains(&lease) {
        let what = format!("`local_reads` is {lease_text}, but must be between 1 ms and {LOCAL_READS_MS_MAX} ms");
        let why = "it is the length of a lease, and every write waits 1.25 times as long";
        return Some(Finding::error(
            "C098",
            field,
            what,
            why,
            "use \"300 ms\" between continents, or remove the key to turn local reads off",
        ));
    }

    let plain = predict_without_lease(system, namespace);
    let (member, slowest_read) = plain.strong_reads.iter().max_by_key(|(_, read)| **read)?;

    // Leases follow each other without a gap from four thirds of the round trip on. The rest is a margin for jitter.
    let useful_lease = slowest_read.saturating_add(*slowest_read / 2);
    if lease >= useful_lease {
        return None;
    }
    let what = format!(
        "`local_reads` of `{}` is {lease_text}, but {member} needs {} ms to renew a lease",
        namespace.name,
        slowest_read.as_millis()
    );
    let why =
        "a lease counts from its request, so little of it is left on arrival, and that member's reads wait whenever a renewal is late";
    let fix = match useful_lease <= LEASE_MAX {
        true => format!("use at least \"{} ms\"", useful_lease.as_micros().div_ceil(1000)),
        false => format!("use \"{LOCAL_READS_MS_MAX} ms\", and let that member's clients read at the level `bounded`"),
    };
    Some(Finding::warning("C099", field, what, why, fix))
}

/// The latencies of renewals, which wait neither for the lease nor for every member.
fn predict_without_lease(system: &System, namespace: &Namespace) -> Prediction {
    let mut group = system.namespace_group(namespace);
    group.local_reads = None;
    group.execution = Execution::OnCommit;

    // Other rules report a group without voters or with too many members.
    let can_predict = !group.voters.is_empty() && system.numbered_members().len() <= concur_base::REPLICAS_MAX;
    if can_predict { predict_group(system, &group) } else { Prediction::default() }
}
