//! An [`Upload`] stores the snapshot from which a namespace is restored. Its file is deleted unless the directory records the restore.

use super::{AdminError, DirectoryHandle};
use crate::config::GroupOptions;
use bytes::Bytes;
use concur_base::{GroupId, Ordering, ReplicaSet};
use concur_directory::DirectoryError::{Impossible, Invalid, NotFound, NotReady};
use concur_directory::{AdminRequest, Lifecycle, RestoreRequest};
use concur_peers::Configuration;
use concur_replica::machine_key;
use concur_store::snapshot::{SnapshotError, SnapshotHeader, SnapshotWriter};
use std::collections::BTreeSet;
use std::error::Error;
use std::fs::{self, File};
use std::io::BufWriter;
use std::time::{Duration, UNIX_EPOCH};
use tokio::sync::OwnedMutexGuard;

/// A restore needs this multiple of its snapshot's size: for the file, for the engine's copy, and to spare for the other namespaces.
const SPACE_FACTOR: u64 = 3;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The one snapshot that a node is receiving.
#[derive(Debug)]
pub struct Upload {
    directory: DirectoryHandle,
    request: RestoreRequest,
    /// Whether the directory may have recorded the restore.
    is_proposed: bool,
    _lock: OwnedMutexGuard<()>,
}

impl DirectoryHandle {
    /// Checks that this node may receive the snapshot of a restore.
    ///
    /// # Errors
    ///
    /// As for [`request`](Self::request). Also fails if the node will not be a voter, lacks the space, or is receiving another snapshot.
    pub async fn begin_upload(&self, request: RestoreRequest, size_bytes: u64) -> Result<Upload, AdminError> {
        let node = self.node_name();
        if !self.restore_nodes(&request).await?.contains(node) {
            return Err(
                Invalid(format!("{node} will not be a voter of `{}`, so it may not receive its snapshot", request.name).into()).into()
            );
        }
        let lock = tokio::time::timeout(self.0.timeout(), self.0.upload_lock.clone().lock_owned()).await;
        let lock = lock.map_err(|_| NotReady(format!("{node} is receiving another snapshot; retry later").into()))?;
        let is_planned_id =
            request.replaces.map_or(super::is_created_by_directory(request.id, &request.name), |id| id.is_related_to(request.id));
        if !is_planned_id || self.seed_path(request.id).exists() {
            return Err(Invalid("the id of a restore must come from a new plan".into()).into());
        }
        let free_bytes = concur_store::free_bytes_in(&self.0.node.config.data_dir).unwrap_or(u64::MAX);
        if free_bytes / SPACE_FACTOR < size_bytes {
            return Err(Impossible(
                format!("{node} has {free_bytes} bytes free, but needs {SPACE_FACTOR} times the snapshot's {size_bytes}").into(),
            )
            .into());
        }
        Ok(Upload { directory: self.clone(), request, is_proposed: false, _lock: lock })
    }

    /// The reachable nodes that may have a copy of the namespace that a restore replaces.
    pub async fn nodes_with_replaced_copy(&self, request: &RestoreRequest) -> BTreeSet<String> {
        let Some(id) = request.replaces else { return BTreeSet::new() };
        match self.newest_copy().await {
            Some(directory) => directory.nodes_with_copy(id, &self.0.availability.borrow()),
            // Only a preview precedes the directory, and this node then knows only its own groups.
            None => self.0.groups.all().iter().filter(|group| group.id == id).map(|_| self.node_name().to_owned()).collect(),
        }
    }

    /// What a restore waits for; `None` once its namespace serves.
    ///
    /// # Errors
    ///
    /// [`AdminError::Rejected`] if there is no such restore, and [`AdminError::Unavailable`] without a quorum.
    pub async fn restore_wait(&self, id: GroupId) -> Result<Option<String>, AdminError> {
        let directory = self.0.read().await?;
        match directory.namespaces.get(&id).map(|namespace| &namespace.lifecycle) {
            Some(Lifecycle::Ready) => Ok(None),
            Some(Lifecycle::Creating(_)) => Ok(Some("starting from the snapshot".into())),
            _ => {
                let wait = directory.succession_wait(id, &self.0.availability.borrow());
                Ok(Some(wait.ok_or_else(|| NotFound("there is no such restore: it never began, or was withdrawn".into()))?))
            }
        }
    }

    /// Deletes the files of restores that the directory has not recorded, as after a crash. If there are any, it waits for a quorum.
    pub async fn remove_abandoned_uploads(self) {
        while self.0.control.snapshot().await.is_ok() {
            let lock = self.0.upload_lock.lock().await;
            let files = fs::read_dir(&self.0.node.config.data_dir).into_iter().flatten().flatten();
            let id_of = |name: &str| u64::from_str_radix(name.strip_prefix("seed-")?.strip_suffix(".snapshot")?, 16).ok();
            let ids: Vec<_> = files.filter_map(|file| id_of(file.file_name().to_str()?)).map(GroupId).collect();
            if ids.is_empty() {
                return;
            }
            if let Ok(directory) = self.0.read().await {
                let abandoned = ids.into_iter().filter(|id| !directory.successions.pending.contains_key(id));
                return abandoned.for_each(|id| drop(fs::remove_file(self.seed_path(id))));
            }
            drop(lock);
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

impl Upload {
    /// The name of the namespace's kind.
    pub fn kind(&self) -> &str {
        self.directory.0.seeder.launcher.kinds.name_of(&self.request.configuration.kind)
    }

    /// Makes a snapshot's entries durable, and checks that this node's state machine loads them. It blocks the thread.
    ///
    /// # Errors
    ///
    /// Fails if the snapshot is damaged or does not fit the request, or if the disk cannot be written.
    pub fn write(
        &mut self,
        saved: Configuration,
        entries: impl Iterator<Item = Result<(Bytes, Bytes), SnapshotError>>,
    ) -> Result<(), Box<dyn Error + Send + Sync>> {
        let (context, group) = (&self.directory.0, self.group_options().ok_or("this node does not know the strategy")?);
        if context.seeder.launcher.kinds.name_of(&saved.kind) != self.kind() {
            return Err(format!("the snapshot does not hold a {}", self.kind()).into());
        }
        let file = concur_store::create_private_file(&self.directory.seed_path(group.id))?;
        let header = SnapshotHeader { cluster: 0, node: 0, group: group.id, mark: Bytes::new() };
        let (mut writer, mut copy_result) = (SnapshotWriter::new(BufWriter::new(&file), &header)?, Ok(()));
        let copied = entries.map(|entry| entry.and_then(|(key, value)| writer.write_entry(&key, &value).map(|()| (key, value))));
        let copied = copied.map_while(|entry| entry.map_err(|error| copy_result = Err(error)).ok()).fuse();
        let mut state = copied.filter_map(|(key, value)| Some((machine_key(&key)?, value)));
        // A machine need not read all its entries.
        let load_result =
            context.seeder.launcher.kinds.kind_of(&group)?.1.check_entries(&group, &mut state).map(move |()| state.for_each(drop));
        copy_result?;
        load_result.map_err(|error| format!("this node cannot load the snapshot as a {}: {error}", self.kind()))?;
        writer.finish()?;
        file.sync_all()?;
        File::open(&context.node.config.data_dir)?.sync_all()?;
        self.request.configuration = Configuration { strategy: group.strategy.traits.name.into(), kind: group.kind, ..saved };
        Ok(())
    }

    /// Orders the restore of the [written](Self::write) snapshot.
    ///
    /// # Errors
    ///
    /// As for [`DirectoryHandle::request`].
    pub async fn commit(mut self, operator: &str) -> Result<(), AdminError> {
        self.is_proposed = true;
        self.request.wall_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        self.directory.request(AdminRequest::RestoreNamespace(Box::new(self.request.clone())), false, Vec::new(), operator).await.map(drop)
    }

    fn group_options(&self) -> Option<GroupOptions> {
        let (config, request) = (&self.directory.0.node.config, &self.request);
        let strategy = (config.find_strategy)(&request.configuration.strategy)?;
        Some(GroupOptions {
            id: request.id,
            name: request.name.clone(),
            kind: request.configuration.kind.clone(),
            strategy,
            order: if request.is_per_key { Ordering::Partial } else { Ordering::Total },
            quorums: (strategy.quorums)(ReplicaSet::first(1)),
            observers: ReplicaSet::EMPTY,
            volume: Default::default(),
            executes_everywhere: false,
            settings: request.spec.settings.clone(),
            checkpoint_bytes: config.checkpoint_bytes,
        })
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        let directory = self.directory.clone();
        if !self.is_proposed {
            let _ = fs::remove_file(directory.seed_path(self.request.id));
        } else if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                // A proposal whose client has left may still commit.
                tokio::time::sleep(directory.0.timeout()).await;
                directory.remove_abandoned_uploads().await;
            });
        }
    }
}
