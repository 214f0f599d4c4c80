//! Presents etcd's snapshot file as the backup of one namespace, so that the online restore takes it like any other.

use super::saved::SavedBackup;
use super::{archive, invalid, with_context};
use crate::etcd::{self, FileError, FileOptions};
use crate::files::StagingArea;
use crate::restore::inspect_snapshot;
use bytes::Bytes;
use concur_base::GroupId;
use concur_peers::{Configuration, FIRST_STRATEGIES};
use concur_replica::{epoch_start_entries, stored_key};
use concur_store::snapshot::{SnapshotHeader, SnapshotWriter};
use serde_json::json;
use std::error::Error;
use std::fs::File;
use std::io::{BufWriter, Result};
use std::path::Path;
use std::time::UNIX_EPOCH;

const FILE_NAME: &str = "etcd.snapshot";

impl SavedBackup {
    /// Whether a path names a file that begins like etcd's snapshot. A pipe is none, and is not read.
    pub fn is_etcd_snapshot(path: &Path) -> bool {
        path.is_file() && File::open(path).and_then(|mut file| crate::restore::etcd::is_etcd_snapshot(&mut file)).unwrap_or(false)
    }

    /// Converts the file of `etcdctl snapshot save` to a backup of `namespace`, for
    /// a restore into a running cluster. The converted file may take `spool_bytes_max`, or [the default](Self::default_spool_bytes_max).
    /// The conversion holds the keys in memory, but not their values.
    ///
    /// # Errors
    ///
    /// Fails if the file is truncated, damaged or too large, or if `namespace` names a keyspace's shard.
    pub fn from_etcd_snapshot(path: &Path, namespace: &str, spool_bytes_max: Option<u64>) -> Result<Self> {
        if let Some(keyspace) = concur_directory::keyspace_of_shard(namespace) {
            return Err(invalid(format!(
                "{namespace} names a shard. Restore etcd's snapshot into a namespace, and then load its keys into {keyspace} with \
                 `concur put --from`"
            )));
        }

        let name = path.display().to_string();
        let source = File::open(path).map_err(with_context(format!("cannot read {name}")))?;
        let bytes_max = spool_bytes_max.unwrap_or_else(Self::default_spool_bytes_max);
        if source.metadata()?.len() > bytes_max {
            return Err(with_context(&name)(archive::spool_error(bytes_max)));
        }

        let contents = etcd::inspect(&source, FileOptions::default()).map_err(|error| match error {
            FileError::Hash(error) => invalid(format!("{name}: {error}. Save it again with `etcdctl snapshot save`")),
            error => invalid(format!("{name}: {error}")),
        })?;
        let temporary = StagingArea::new_in(&std::env::temp_dir())?;
        let directory = temporary.path();
        let converted = directory.join(FILE_NAME);
        std::fs::create_dir(&directory)?;
        convert(&source, &contents, &converted)
            .map_err(|error| invalid(format!("cannot convert {name} in {}, which TMPDIR chooses: {error}", directory.display())))?;

        // The manifest has no time, no ids and no placement, like that of an early release.
        let summary = inspect_snapshot(File::open(&converted)?).map_err(invalid)?;
        let entry = json!({
            "name": namespace, "file": FILE_NAME, "hash": format!("{:x}", summary.hash), "cluster": "0", "bytes": summary.bytes,
            "revision": summary.revision, "kind": summary.kind(), "strategy": summary.configuration.strategy, "order": summary.order,
        });
        let manifest = serde_json::from_value(json!({ "version": 1, "protected": summary.is_protected(), "namespaces": [entry] }))?;
        let backup = Self { name, manifest, directory, is_from_etcd: true, _temporary_directory: Some(temporary) };
        if backup.manifest.namespaces[0].clone().into_backup(&backup.directory).is_none() {
            return Err(invalid(format!("`{namespace}` is not the name of a namespace")));
        }
        Ok(backup)
    }

    /// Whether it comes from [`from_etcd_snapshot`](Self::from_etcd_snapshot).
    pub fn is_from_etcd(&self) -> bool {
        self.is_from_etcd
    }
}

/// Writes the store as a Concur snapshot, of a group without members.
fn convert(source: &File, contents: &etcd::Summary, target: &Path) -> std::result::Result<(), Box<dyn Error>> {
    let header = SnapshotHeader { cluster: 0, node: 0, group: GroupId(0), mark: Bytes::new() };
    let mut writer = SnapshotWriter::new(BufWriter::new(File::create_new(target)?), &header)?;

    // Any cluster accepts the lowest feature level.
    let configuration =
        Configuration { level: 0, term_base: contents.term_base(), ..Configuration::initial(FIRST_STRATEGIES[0], Vec::new()) };
    let mut replica_entries = epoch_start_entries(&configuration);
    replica_entries.sort();
    for (key, value) in replica_entries {
        writer.write_entry(&key, &value)?;
    }

    let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
    etcd::Importer::new(source, contents)?
        .emit_entries(now_ms, |key, value| writer.write_entry(&stored_key(&key), &value).map_err(Box::<dyn Error>::from))?;
    writer.finish()?;
    Ok(())
}
