//! The manifest lists the namespaces and regions of a backup. It is written last, so a directory without one is not a backup.

use super::read_failure;
use super::save::write_durably;
use crate::exit::{CliResult, ExitStatus, Failure};
use concur::offline::{Backup, NamespaceBackup, SavedPlacement, SnapshotOutline, Summary};
use concur_client::directory::{ClusterView, NamespaceSettings, NamespaceView, Placement, RegionRule, Survival};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

const FILE_NAME: &str = "manifest.json";
const VERSION: u64 = 1;

/// The manifest's entry for a namespace whose snapshot is in the file `file_name`.
pub(super) fn entry(cluster: &ClusterView, namespace: &NamespaceView, file_name: &str, summary: &Summary, size_bytes: u64) -> Value {
    let NamespaceSettings { quota_bytes, share, lead, reads, etcd_port, zookeeper_port, move_interval_ms, .. } = &namespace.spec.settings;
    json!({
        "name": namespace.name,
        "file": file_name,
        "hash": format!("{:016x}", summary.hash),
        "bytes": size_bytes,
        "revision": summary.revision,
        "kind": super::summary::kind_name(summary),
        "strategy": summary.configuration.strategy,
        "order": summary.order,
        "cluster": format!("{:016x}", summary.cluster),
        "allowed_regions": summary.configuration.allowed_regions,
        "placement": cluster.has_directory.then(|| placement_json(namespace)),
        "settings": {
            "quota_bytes": quota_bytes,
            "share": share,
            "lead": lead,
            "reads": reads,
            "etcd_port": etcd_port,
            "zookeeper_port": zookeeper_port,
            "move_interval_ms": move_interval_ms,
        },
    })
}

fn placement_json(namespace: &NamespaceView) -> Value {
    let mut value = json!({ "voters": namespace.voters });
    if let Placement::Planned { replicas, survive } = namespace.spec.placement {
        (value["replicas"], value["survive"]) = (json!(replicas), json!(if survive == Survival::Region { "region" } else { "node" }));
    }
    match &namespace.spec.regions {
        RegionRule::Regions(regions) => value["regions"] = json!(regions),
        RegionRule::Jurisdiction(jurisdiction) => value["jurisdiction"] = json!(jurisdiction),
        _ => {}
    }
    value
}

pub(super) fn write(
    directory: &Path,
    cluster: &ClusterView,
    region: Option<&str>,
    entries: &[Value],
    skipped: &BTreeMap<String, String>,
) -> CliResult {
    let regions: BTreeMap<_, _> = cluster.regions.iter().map(|region| (&region.name, &region.jurisdictions)).collect();
    let manifest = json!({ "version": VERSION, "region": region, "regions": regions, "namespaces": entries, "skipped": skipped });
    write_durably(&directory.join(FILE_NAME), format!("{manifest:#}\n").as_bytes())
}

pub(super) fn read(directory: &Path) -> CliResult<Backup> {
    let path = directory.join(FILE_NAME);
    let invalid = |reason: &str| Failure::new(ExitStatus::InvalidInput, format!("{}: {reason}", path.display()));
    let contents = std::fs::read(&path).map_err(|error| match error.kind() {
        ErrorKind::NotFound if directory.is_dir() => invalid("the file is missing, so this is not a complete backup. Use another backup"),
        _ => read_failure(&path, &error),
    })?;
    let manifest: Value = serde_json::from_slice(&contents).map_err(|error| invalid(&format!("the file is damaged: {error}")))?;
    if manifest["version"] != VERSION {
        return Err(invalid(&format!("its version is {}, but this release reads only version {VERSION}", manifest["version"])));
    }
    let entries = manifest["namespaces"].as_array().filter(|entries| !entries.is_empty());
    let parse = |entry| parse_entry(directory, entry).ok_or_else(|| invalid(&format!("this entry is invalid: {entry}")));
    let mut backup = Backup::default();
    backup.namespaces = entries.ok_or_else(|| invalid("it lists no namespace"))?.iter().map(parse).collect::<CliResult<_>>()?;
    let regions: Option<_> = serde_json::from_value(manifest["regions"].clone()).map_err(|_| invalid("its regions are invalid"))?;
    backup.regions = regions.unwrap_or_default();
    Ok(backup)
}

fn parse_entry(directory: &Path, entry: &Value) -> Option<NamespaceBackup> {
    // Names that begin with `@` are reserved for the cluster's own groups.
    let name = entry["name"].as_str().filter(|name| !name.is_empty() && !name.starts_with('@'))?;
    let file_name = entry["file"].as_str().filter(|file_name| !file_name.contains('/'))?;
    let mut backup = NamespaceBackup::new(name, directory.join(file_name), u64::from_str_radix(entry["hash"].as_str()?, 16).ok()?);
    let setting = |key: &str| entry["settings"][key].clone();
    backup.settings.quota_bytes = serde_json::from_value(setting("quota_bytes")).ok()?;
    backup.settings.share = serde_json::from_value(setting("share")).ok()?;
    backup.settings.lead = serde_json::from_value(setting("lead")).ok()?;
    backup.settings.reads = serde_json::from_value(setting("reads")).ok()?;
    backup.settings.etcd_port = serde_json::from_value(setting("etcd_port")).ok()?;
    backup.settings.zookeeper_port = serde_json::from_value(setting("zookeeper_port")).ok()?;
    backup.settings.move_interval_ms = serde_json::from_value(setting("move_interval_ms")).ok()?;
    backup.outline = parse_outline(entry);
    if !entry["placement"].is_null() {
        backup.placement = Some(parse_placement(&entry["placement"])?);
    }
    Some(backup)
}

fn parse_outline(entry: &Value) -> Option<SnapshotOutline> {
    let mut outline = SnapshotOutline::default();
    outline.cluster = u64::from_str_radix(entry["cluster"].as_str()?, 16).ok()?;
    (outline.strategy, outline.is_per_key) = (entry["strategy"].as_str()?.to_owned(), entry["order"] != "total");
    outline.kind = entry["kind"].as_str().filter(|kind| *kind != "store").unwrap_or_default().to_owned();
    outline.allowed_regions = serde_json::from_value(entry["allowed_regions"].clone()).ok()?;
    Some(outline)
}

fn parse_placement(value: &Value) -> Option<SavedPlacement> {
    let mut saved = SavedPlacement::default();
    saved.voters = serde_json::from_value(value["voters"].clone()).ok()?;
    saved.placement = match (serde_json::from_value(value["replicas"].clone()).ok()?, value["survive"].as_str()) {
        (None, None) => Placement::Pinned,
        (Some(replicas), Some("node")) => Placement::Planned { replicas, survive: Survival::Node },
        (Some(replicas), Some("region")) => Placement::Planned { replicas, survive: Survival::Region },
        _ => return None,
    };
    let regions: Option<_> = serde_json::from_value(value["regions"].clone()).ok()?;
    let jurisdiction: Option<_> = serde_json::from_value(value["jurisdiction"].clone()).ok()?;
    saved.regions = regions.map(RegionRule::Regions).or(jurisdiction.map(RegionRule::Jurisdiction)).unwrap_or_default();
    Some(saved)
}
