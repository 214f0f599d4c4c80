//! The records of a namespace's snapshots: their start and their end in the audit log, and the time of the last one for the metrics.

use super::{AdminError, DirectoryHandle};
use crate::ids::member_id;
use concur_base::GroupId;
use concur_directory::{ClusterIdentity, Command, DirectoryError, RECEIPT_LEVEL};
use std::collections::BTreeSet;
use std::time::Instant;

/// What the audit log records of a snapshot beside its start, from feature level 7.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotLabel {
    /// The id of its backup.
    pub backup_id: u64,
    /// Whether its member has no quorum.
    pub is_stale: bool,
}

impl DirectoryHandle {
    /// Keeps this node's scrubs from ending a backup's cut within `ttl`, as far as the erasures' deadlines allow.
    pub fn postpone_scrubs(&self, ttl: std::time::Duration) {
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        let until_ms = self.0.node.clock.wall_clock_ms().saturating_add(ttl_ms);
        self.0.cut_until_ms.fetch_max(until_ms, std::sync::atomic::Ordering::Relaxed);
    }

    /// Checks that a client in `region` may save a snapshot of a group, and records its start in the audit log. An empty region is
    /// undeclared. Without a directory, it does nothing.
    ///
    /// # Errors
    ///
    /// [`AdminError::Rejected`] if the region is unknown or outside the rule, and [`AdminError::Unavailable`] without a quorum.
    pub async fn record_backup_start(
        &self,
        group: GroupId,
        region: &str,
        label: Option<SnapshotLabel>,
        operator: &str,
    ) -> Result<(), AdminError> {
        let supports_labels = self.replica_status().await.is_some_and(|status| status.configuration.level >= RECEIPT_LEVEL);
        // Below feature level 5, the entry that says "saved" is the only one that shows that data has left.
        self.record_backup(group, region, label.filter(|_| supports_labels), operator, !self.supports_operators().await).await
    }

    /// Records in the audit log that the snapshot was saved.
    ///
    /// # Errors
    ///
    /// As for [`record_backup_start`](Self::record_backup_start).
    pub async fn record_backup_end(&self, group: GroupId, region: &str, operator: &str) -> Result<(), AdminError> {
        if self.supports_operators().await { self.record_backup(group, region, None, operator, true).await } else { Ok(()) }
    }

    /// When a current snapshot of the group from this node was last saved, in seconds since 1970; 0 if never.
    pub fn last_backup_seconds(&self, group: GroupId) -> u64 {
        self.0.backup_times.get(group).unwrap_or(0)
    }

    /// Sets the [time of the group's last backup](Self::last_backup_seconds) to now.
    pub async fn record_backup_time(&self, group: GroupId) {
        let context = self.0.clone();
        let hosted = context.groups.all().iter().map(|entry| entry.id).collect();
        let _ = tokio::task::spawn_blocking(move || context.backup_times.record(group, &hosted, &context.node.config.data_dir)).await;
    }

    /// Whether this node runs without its data directory, so that only a backup can save its data.
    pub fn is_disk_lost(&self) -> bool {
        self.0.node.gate.is_disk_lost()
    }

    /// The identity of this node's cluster.
    pub fn cluster_identity(&self) -> ClusterIdentity {
        ClusterIdentity::new(self.0.node.local_identity.link_cluster_id, self.0.node.lineage.current())
    }

    /// The incarnations of this node's disk, and of the group's connected members. Two clusters with the same id share none.
    pub async fn member_disks(&self, group: GroupId) -> BTreeSet<u64> {
        let identity = &self.0.node.local_identity;
        let mut disks = BTreeSet::from([identity.disk.incarnation]);
        if let Ok(snapshot) = self.0.control.snapshot().await {
            let members = snapshot.groups.get(&group).into_iter().flat_map(|group| &group.configuration.members);
            let nodes = members.map(|member| member_id(identity.link_cluster_id, &member.name));
            let connected = nodes.filter(|node| snapshot.connected_nodes.contains(node));
            disks.extend(connected.filter_map(|node| snapshot.peer_incarnations.get(&node).copied()));
        }
        disks.remove(&0);
        disks
    }

    async fn record_backup(
        &self,
        id: GroupId,
        region: &str,
        label: Option<SnapshotLabel>,
        operator: &str,
        is_saved: bool,
    ) -> Result<(), AdminError> {
        let deadline = Instant::now() + self.0.timeout();
        while let Some(copy) = self.local_copy() {
            let directory = self.refresh(&copy).await?;
            let command = match (directory.prepare_backup(id, region, is_saved)?, label) {
                (_, Some(SnapshotLabel { backup_id, is_stale })) if directory.namespaces.contains_key(&id) => {
                    Command::RecordIdentifiedBackup { id, region: region.into(), backup: backup_id, is_stale }
                }
                (Some(command), _) => command,
                (None, _) => break,
            };
            match self.0.execute_for(operator, command, Some(directory.fingerprint())).await {
                Err(AdminError::Rejected(DirectoryError::Conflict)) if Instant::now() < deadline => {}
                result => return result,
            }
        }
        Ok(())
    }
}
