//! The manifest lists the namespaces and regions of a backup. It is written last, so a directory without one is not a backup.

use concur_directory::{ClusterView, NamespaceSettings, NamespaceView, Placement, RegionRule, Survival};
use concur_server::offline::{Backup, NamespaceBackup, SavedPlacement, SnapshotOutline, Summary};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::{Error, ErrorKind};
use std::path::Path;

const VERSION: u64 = 1;

/// The contents of a backup. It displays as the text of its file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    version: u64,
    /// The region in which the backup is stored, if it was declared.
    pub region: Option<String>,
    /// The jurisdictions of each region.
    regions: Option<BTreeMap<String, Vec<String>>>,
    /// The saved namespaces.
    pub namespaces: Vec<ManifestEntry>,
    /// The namespaces that their residency rules kept out, each with the reason.
    #[serde(default)]
    pub skipped: BTreeMap<String, String>,
    /// The namespaces that could not be saved, each with the error.
    #[serde(default)]
    pub failed: BTreeMap<String, String>,
}

/// One saved namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ManifestEntry {
    /// Its name.
    pub name: String,
    file: String,
    hash: String,
    /// The size of its snapshot.
    pub bytes: u64,
    /// The store's revision, or the tree's zxid.
    pub revision: i64,
    kind: String,
    /// Its strategy.
    pub strategy: String,
    /// Its ordering: "total" or "per-key".
    pub order: String,
    cluster: String,
    allowed_regions: Option<Vec<String>>,
    placement: Option<PlacementEntry>,
    settings: NamespaceSettings,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct PlacementEntry {
    voters: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    replicas: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    survive: Option<Survival>,
    #[serde(skip_serializing_if = "Option::is_none")]
    regions: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    jurisdiction: Option<String>,
}

impl Manifest {
    /// The manifest's file in a backup's directory.
    pub const FILE_NAME: &str = "manifest.json";

    /// A manifest of a cluster, without namespaces.
    pub fn new(cluster: &ClusterView, region: Option<String>) -> Self {
        let regions = Some(cluster.regions.iter().map(|region| (region.name.clone(), region.jurisdictions.clone())).collect());
        Self { version: VERSION, region, regions, namespaces: Vec::new(), skipped: BTreeMap::new(), failed: BTreeMap::new() }
    }

    /// Reads the manifest in a backup's directory. Also returns the input of [`System::restore_backup`](crate::System::restore_backup).
    ///
    /// # Errors
    ///
    /// [`ErrorKind::InvalidData`] if the manifest is missing, damaged or of another version, or the error of reading it.
    pub fn read(directory: &Path) -> Result<(Self, Backup), Error> {
        let path = directory.join(Self::FILE_NAME);
        let invalid = |reason: &str| Error::new(ErrorKind::InvalidData, format!("{}: {reason}", path.display()));
        let damaged = |error| invalid(&format!("the file is damaged: {error}"));
        let contents = std::fs::read(&path).map_err(|error| match error.kind() {
            ErrorKind::NotFound if directory.is_dir() => {
                invalid("the file is missing, so this is not a complete backup. Use another backup")
            }
            kind => Error::new(kind, format!("cannot read {}: {error}", path.display())),
        })?;
        // The parts are decoded first, so that an error names its part.
        let value: Value = serde_json::from_slice(&contents).map_err(damaged)?;
        if value["version"] != VERSION {
            return Err(invalid(&format!("its version is {}, but this release reads only version {VERSION}", value["version"])));
        }
        let mut backup = Backup::default();
        for entry in value["namespaces"].as_array().filter(|entries| !entries.is_empty()).ok_or_else(|| invalid("it lists no namespace"))? {
            let namespace = ManifestEntry::deserialize(entry).ok().and_then(|entry| entry.into_backup(directory));
            backup.namespaces.push(namespace.ok_or_else(|| invalid(&format!("this entry is invalid: {entry}")))?);
        }
        backup.regions = Option::deserialize(&value["regions"]).map_err(|_| invalid("its regions are invalid"))?.unwrap_or_default();
        Ok((Self::deserialize(value).map_err(damaged)?, backup))
    }
}

impl std::fmt::Display for Manifest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        writeln!(f, "{}", serde_json::to_string_pretty(self).map_err(|_| std::fmt::Error)?)
    }
}

impl ManifestEntry {
    /// The entry of a namespace whose snapshot is in the file `file_name`.
    pub fn new(cluster: &ClusterView, namespace: &NamespaceView, file_name: &str, summary: &Summary, size_bytes: u64) -> Self {
        let mut placement = PlacementEntry { voters: namespace.voters.clone(), ..PlacementEntry::default() };
        if let Placement::Planned { replicas, survive } = namespace.spec.placement {
            (placement.replicas, placement.survive) = (Some(replicas), Some(survive));
        }
        match namespace.spec.regions.clone() {
            RegionRule::Regions(regions) => placement.regions = Some(regions),
            RegionRule::Jurisdiction(jurisdiction) => placement.jurisdiction = Some(jurisdiction),
            _ => {}
        }
        let configuration = summary.configuration.clone();
        Self {
            name: namespace.name.clone(),
            file: file_name.into(),
            hash: format!("{:016x}", summary.hash),
            bytes: size_bytes,
            revision: summary.revision,
            kind: if configuration.kind.is_empty() { "store".into() } else { configuration.kind },
            strategy: configuration.strategy,
            order: summary.order.into(),
            cluster: format!("{:016x}", summary.cluster),
            allowed_regions: configuration.allowed_regions,
            placement: cluster.has_directory.then_some(placement),
            settings: namespace.spec.settings.clone(),
        }
    }

    fn into_backup(self, directory: &Path) -> Option<NamespaceBackup> {
        // Names that begin with `@` are reserved for the cluster's own groups.
        if self.name.is_empty() || self.name.starts_with('@') || self.file.is_empty() || self.file.contains('/') {
            return None;
        }
        let mut backup = NamespaceBackup::new(self.name, directory.join(self.file), u64::from_str_radix(&self.hash, 16).ok()?);
        backup.settings = self.settings;
        if let Some(cluster) = u64::from_str_radix(&self.cluster, 16).ok().filter(|_| !self.strategy.is_empty()) {
            let outline = backup.outline.insert(SnapshotOutline::default());
            (outline.cluster, outline.strategy, outline.is_per_key) = (cluster, self.strategy, self.order != "total");
            outline.kind = if self.kind == "store" { String::new() } else { self.kind };
            outline.allowed_regions = self.allowed_regions;
        }
        if let Some(PlacementEntry { voters, replicas, survive, regions, jurisdiction }) = self.placement {
            let saved = backup.placement.insert(SavedPlacement::default());
            saved.voters = voters;
            saved.placement = match (replicas, survive) {
                (None, None) => Placement::Pinned,
                _ => Placement::Planned { replicas: replicas?, survive: survive? },
            };
            saved.regions = regions.map(RegionRule::Regions).or(jurisdiction.map(RegionRule::Jurisdiction)).unwrap_or_default();
        }
        Some(backup)
    }
}
