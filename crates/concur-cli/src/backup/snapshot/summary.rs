//! Text and JSON summaries of snapshots, restores and recoveries.

use concur::membership::Configuration;
use concur_backup::{EtcdSummary, RecoveredGroup, RestoredNamespace, SnapshotInfo, Summary};
use serde_json::{Value, json};
use std::path::Path;

pub(super) fn concur_headline(summary: &Summary, size_bytes: u64) -> String {
    let position = snapshot_position(summary);
    format!("{position}   epoch {}   {} entries   {size_bytes} bytes", summary.configuration.epoch.0, summary.entries)
}

fn snapshot_position(summary: &Summary) -> String {
    if summary.is_custom() { "custom state machine".into() } else { format_position(&summary.configuration, summary.revision) }
}

/// A store's revision, a tree's zxid, or another machine's number of decisions.
fn format_position(configuration: &Configuration, revision: i64) -> String {
    match configuration.kind.as_str() {
        "" | "store" => format!("revision {revision}"),
        concur_tree::KIND => format!("zxid {revision:#x}"),
        _ => format!("decision {revision}"),
    }
}

pub(super) fn format_members(configuration: &Configuration) -> String {
    configuration.members.iter().map(|member| format!("{} ({})", member.name, member.role.name())).collect::<Vec<_>>().join(", ")
}

/// The residency rule as a suffix, or nothing.
fn format_rule(configuration: &Configuration) -> String {
    configuration.allowed_regions.as_ref().map(|regions| format!("; must stay in {}", regions.join(", "))).unwrap_or_default()
}

pub(super) fn concur_details(summary: &Summary) -> String {
    let Summary { cluster, node, group, configuration, order, hash, .. } = summary;
    format!(
        "cluster {cluster:x}, saved by member {node:x}, group {:x}, order {order}, hash {hash:016x}\n{}: {}{}\n",
        group.0,
        configuration.strategy,
        format_members(configuration),
        format_rule(configuration)
    )
}

pub(super) fn concur_json(summary: &Summary, file: &Path, size_bytes: u64) -> Value {
    json!({
        "file": file.display().to_string(),
        "namespace": summary.namespace(),
        "group": format!("{:x}", summary.group.0),
        "revision": summary.revision,
        "epoch": summary.configuration.epoch.0,
        "entries": summary.entries,
        "bytes": size_bytes,
        "hash": format!("{:016x}", summary.hash),
        "cluster": format!("{:x}", summary.cluster),
        "node": format!("{:x}", summary.node),
        "kind": summary.kind(),
        "strategy": summary.configuration.strategy,
        "order": summary.order,
        "logged_ms": summary.logged_ms,
        "allowed_regions": summary.configuration.allowed_regions,
        "members": summary.configuration.members.iter().map(|member| &member.name).collect::<Vec<_>>(),
    })
}

pub(super) fn restored_json(restored: &RestoredNamespace) -> Value {
    json!({
        "namespace": restored.namespace,
        "revision": restored.from.as_ref().map(SnapshotInfo::revision),
        "epoch_before": restored.from.as_ref().and_then(SnapshotInfo::epoch).map(|epoch| epoch.0),
        "epoch": restored.after.epoch.0,
        "strategy": restored.after.strategy,
        "allowed_regions": restored.after.allowed_regions,
        "members": restored.after.members.iter().map(|member| &member.name).collect::<Vec<_>>(),
    })
}

pub(super) fn restored_text(name: &str, data_dir: &Path, restored: &[RestoredNamespace]) -> String {
    let mut text = format!("created the data directory of {name}: {}\n", data_dir.display());
    for RestoredNamespace { namespace, from, after, .. } in restored {
        text += &match from {
            Some(snapshot) => {
                let origin = snapshot.epoch().map_or("from etcd".into(), |epoch| format!("epoch {}", epoch.0));
                let position = match snapshot {
                    SnapshotInfo::Concur(summary) => snapshot_position(summary),
                    SnapshotInfo::Etcd(summary) => format_position(after, summary.revision),
                };
                let epoch = after.epoch.0;
                format!(
                    "{namespace}: {position}, {origin} → {}{epoch}, {}: {}\n",
                    if snapshot.epoch().is_none() { "epoch " } else { "" },
                    after.strategy,
                    format_members(after) + &format_rule(after)
                )
            }
            None => format!("{namespace}: empty\n"),
        };
    }
    text
}

pub(super) fn recovery_json(data_dir: &Path, recovered: &RecoveredGroup) -> Value {
    json!({
        "namespace": concur_backup::namespace_name(data_dir, recovered.group),
        "group": format!("{:x}", recovered.group.0),
        "epoch_before": recovered.before.epoch.0,
        "epoch": recovered.after.epoch.0,
        "revision_kept": recovered.kept_revision,
        "revision": recovered.revision,
        "strategy": recovered.after.strategy,
        "allowed_regions": recovered.after.allowed_regions,
        "members_before": recovered.before.members.iter().map(|member| &member.name).collect::<Vec<_>>(),
        "members": recovered.after.members.iter().map(|member| &member.name).collect::<Vec<_>>(),
    })
}

/// A warning if the recovered node is outside a namespace's regions.
pub(super) fn residency_warning(data_dir: &Path, RecoveredGroup { group, after, .. }: &RecoveredGroup) -> Option<String> {
    let regions = after.allowed_regions.as_ref()?;
    let member = after.members.iter().find(|member| !regions.contains(&member.region))?;
    let (namespace, name) = (concur_backup::namespace_name(data_dir, *group), &member.name);
    Some(format!("{namespace} must stay in {}, but {name} is outside: add a member there, then remove {name}", regions.join(", ")))
}

pub(super) fn recovery_text(data_dir: &Path, recovered: &[RecoveredGroup]) -> String {
    let mut text = String::new();
    for RecoveredGroup { group, before, after, revision, kept_revision } in recovered {
        let namespace = concur_backup::namespace_name(data_dir, *group);
        let epochs = format!("epoch {} → {}", before.epoch.0, after.epoch.0);
        text += &format!("{namespace}: {epochs}, {} → {}\n", format_members(before), format_members(after));
        let checkpoint_note = if kept_revision < revision && after.kind.is_empty() {
            format!(": {kept_revision} from the last checkpoint, the rest from the log")
        } else {
            String::new()
        };
        text += &format!("{namespace}: continues from {}{checkpoint_note}\n", format_position(after, *revision));
    }
    text += concur_backup::EFFECT_ON_APPLICATIONS;
    let name = recovered.first().and_then(|recovered| recovered.after.members.first()).map_or("NAME", |member| &member.name);
    let has_directory = |recovered: &RecoveredGroup| {
        let is_created = concur_backup::group_id(&concur_backup::namespace_name(data_dir, recovered.group)) != recovered.group;
        is_created || !recovered.before.directory_founders.is_empty()
    };
    let command = if recovered.iter().any(has_directory) {
        text += "dropped the cluster's directory: the namespaces above are pinned, and any others are lost\n";
        if recovered.iter().all(|recovered| recovered.before.directory_founders.is_empty()) {
            return text
                + &format!(
                    "next: start {name} on {} with the same command as before. It lacks the primary namespace, so it cannot add nodes.\n\
                     Recover a member of that namespace too, and add {name} there with `concur node add`. If none survives, save each \
                     namespace with `concur snapshot save --namespace NAME`, and restore the files into a new cluster\n",
                    data_dir.display()
                );
        }
        "concur node add"
    } else {
        "concur member add"
    };
    text + &format!(
        "next: start {name} on {} with the same command as before; then add members with `{command}`.\n\
         Start each with an empty data directory and `--initial-cluster-state existing`, or `--join` for `concur zookeeper`.\n\
         Never start the other members on their old data directories: move them away, and keep them\n",
        data_dir.display()
    )
}

pub(super) fn etcd_headline(summary: &EtcdSummary, size_bytes: u64) -> String {
    let EtcdSummary { revision, keys, versions, leases, .. } = summary;
    let compaction_note = if summary.compacted > 0 { format!(", compacted to {}", summary.compacted) } else { String::new() };
    format!(
        "etcd's format   revision {revision}{compaction_note}   {keys} keys in {versions} versions   {leases} leases   {size_bytes} bytes"
    )
}

pub(super) fn etcd_details(summary: &EtcdSummary) -> String {
    let hash_status = if summary.hash_checked { "SHA-256 verified" } else { "SHA-256 not checked" };
    let version = Some(&summary.storage_version).filter(|version| !version.is_empty());
    let storage_note = version.map(|version| format!("storage {version}, ")).unwrap_or_default();
    format!("{storage_note}{hash_status}, hash {:016x}\n", summary.hash)
}

pub(super) fn etcd_json(summary: &EtcdSummary, file: &Path, size_bytes: u64) -> Value {
    json!({
        "file": file.display().to_string(),
        "format": "etcd",
        "revision": summary.revision,
        "compacted": summary.compacted,
        "keys": summary.keys,
        "versions": summary.versions,
        "leases": summary.leases,
        "bytes": size_bytes,
        "storage_version": summary.storage_version,
        "hash_checked": summary.hash_checked,
        "hash": format!("{:016x}", summary.hash),
    })
}
