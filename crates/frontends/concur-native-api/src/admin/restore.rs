//! The calls that restore a namespace from an uploaded snapshot. Nothing changes until this node has stored and loaded all of it.

mod present_users;

use super::{CallResult, Reason, pb};
use crate::NativeFrontend;
use crate::access::credentials_of;
use crate::directory::split_rejection;
use bytes::{Buf, Bytes};
use concur_access::{AdminScope, Caller};
use concur_base::{GroupId, Wire};
use concur_directory::{AdminRequest, Directory, RestoreRequest};
use concur_kv::cross_txn::SHARD_STATE_KEY;
use concur_kv::keyspace::ShardAssignment;
use concur_kv_grpc::{denial_status, directory_error_status, rejection};
use concur_kv_service::{RunningClusterUsers, StoreHandle, USERS_END_KEY, UserPolicy};
use concur_node::handle::Level;
use concur_node::random::random_id;
use concur_node::{AdminError, Upload};
use concur_peers::Configuration;
use concur_replica::{configuration_of, machine_key, stored_key};
use concur_store::snapshot::SnapshotReader;
use present_users::UserSource;
use std::collections::BTreeMap;
use std::error::Error;
use std::io::{self, Read};
use std::time::{Duration, UNIX_EPOCH};
use tokio::sync::mpsc;
use tonic::{Request, Response, Status, Streaming};

/// How long a client may send nothing.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const SURVEY_TIMEOUT: Duration = Duration::from_secs(2);
const BUFFERED_CHUNKS_MAX: usize = 16;

impl NativeFrontend {
    pub(super) async fn handle_plan_restore(&self, request: Request<pb::RestoreTarget>) -> CallResult<pb::PlanRestoreResponse> {
        self.authorize_directory(&credentials_of(&request), self.restore_scope(request.get_ref())).await?;
        let mut restore = self.restore_request(request.get_ref())?;
        restore.id = restore.replaces.map_or(GroupId(random_id()), |replaced| replaced.successor(random_id()));
        let nodes = to_status(self.shared.directory.restore_nodes(&restore).await)?;

        // The receiver takes the present users from its own copy.
        let nodes_with_copy = self.shared.directory.nodes_with_replaced_copy(&restore).await;
        let needs_copy = request.get_ref().keep_users != Some(false) && !nodes.is_disjoint(&nodes_with_copy);
        Ok(Response::new(pb::PlanRestoreResponse {
            id: restore.id.0,
            is_receiver: nodes.contains(&self.shared.name) && (!needs_copy || nodes_with_copy.contains(&self.shared.name)),
            nodes: nodes.into_iter().collect(),
            can_keep_users: Some(!nodes_with_copy.is_empty()),
        }))
    }

    pub(super) async fn handle_restore_namespace(
        &self,
        request: Request<Streaming<pb::RestoreNamespaceRequest>>,
    ) -> CallResult<pb::RestoreProgress> {
        let (credentials, mut messages, directory) = (credentials_of(&request), request.into_inner(), &self.shared.directory);
        let pb::RestoreNamespaceRequest { target, chunk } = next_message(&mut messages).await?.unwrap_or_default();
        let target = target.unwrap_or_default();
        let mut revocation = concur_access::Revocation::new(self.shared.access.clone(), credentials.clone());
        let caller = self.authorize_directory(&credentials, self.restore_scope(&target)).await?;
        if target.creation.as_ref().is_some_and(|creation| creation.dry_run) {
            return Err(rejection(Reason::Invalid, "an upload cannot have `dry_run`; PlanRestore previews a restore"));
        }
        if target.keep_users == Some(true) && target.replaces.is_none() {
            return Err(rejection(Reason::Invalid, "`keep_users` needs `replaces`, because a new namespace has no users to keep"));
        }
        let restore = self.restore_request(&target)?;
        let mut upload = to_status(directory.begin_upload(restore.clone(), target.size_bytes).await)?;
        let copy = directory.newest_copy().await.unwrap_or_default();
        let is_replaced_protected = match restore.replaces.and_then(|id| copy.namespaces.get(&id)) {
            // The directory learns of `auth enable` only after a moment.
            Some(replaced) if !replaced.is_protected => {
                directory.survey_protection(Level::Eventual, SURVEY_TIMEOUT).await.protected.contains(&replaced.name)
            }
            replaced => replaced.is_some(),
        };
        let cluster = RunningClusterUsers {
            directory: copy,
            is_replaced_protected,
            replaces: restore.replaces,
            is_cluster_protected: caller != Caller::Anonymous,
            keeps_open: target.keep_open,
            present: None,
        };
        let is_lost = directory.nodes_with_replaced_copy(&restore).await.is_empty();
        let keeps_users = target.keep_users.or(is_lost.then_some(false));
        let replaced = self.shared.access.namespaces.groups.get(&restore.name).filter(|group| Some(group.id) == restore.replaces);
        let user_source = UserSource(replaced.and_then(|group| group.service::<StoreHandle>().cloned()));

        let mut received_bytes = chunk.len();
        let (sender, chunks) = mpsc::channel(BUFFERED_CHUNKS_MAX);
        let stream = ChunkReader { chunk, chunks }.take(target.size_bytes);
        let writer = tokio::task::spawn_blocking(move || {
            store_snapshot(&mut upload, stream, &restore.name, cluster, keeps_users, &user_source).map(|()| upload)
        });
        while let Some(pb::RestoreNamespaceRequest { target: later_target, chunk }) =
            revocation.unless_revoked(next_message(&mut messages)).await.map_err(denial_status)??
        {
            if later_target.is_some_and(|later_target| later_target != target) {
                return Err(rejection(Reason::Invalid, "nothing was changed: only the first message of an upload sets `target`"));
            }
            received_bytes += chunk.len();
            if sender.send(chunk).await.is_err() {
                break;
            }
        }
        drop(sender);
        let upload = revocation.unless_revoked(writer).await.map_err(denial_status)?.unwrap_or_else(|error| Err(error.into()));
        if received_bytes as u64 > target.size_bytes {
            return Err(rejection(
                Reason::Invalid,
                format!("nothing was changed: the upload exceeds `size_bytes` ({})", target.size_bytes),
            ));
        }
        let upload = upload.map_err(|error| rejection(Reason::Invalid, format!("nothing was changed: {error}")))?;
        // The cluster may have been protected during a long upload.
        if caller == Caller::Anonymous && self.authorize_directory(&credentials, self.restore_scope(&target)).await? != caller {
            return Err(rejection(Reason::Conflict, "auth was enabled during the upload; repeat the restore"));
        }
        to_status(upload.commit(caller.audit_name()).await)?;
        Ok(Response::new(pb::RestoreProgress { done: false, waiting: "the snapshot is uploaded".into() }))
    }

    pub(super) async fn handle_get_restore(&self, request: Request<pb::GetRestoreRequest>) -> CallResult<pb::RestoreProgress> {
        self.authorize_directory(&credentials_of(&request), AdminScope::View).await?;
        let pb::GetRestoreRequest { id } = *request.get_ref();
        let waiting = to_status(self.shared.directory.restore_wait(GroupId(id)).await)?;
        Ok(Response::new(pb::RestoreProgress { done: waiting.is_none(), waiting: waiting.unwrap_or_default() }))
    }

    fn restore_scope(&self, target: &pb::RestoreTarget) -> AdminScope {
        let directory = &self.shared.directory;
        if directory.local_copy().is_some() && target.replaces == Some(directory.primary_group().0) {
            AdminScope::PrimaryRecovery
        } else {
            AdminScope::Cluster
        }
    }

    fn restore_request(&self, target: &pb::RestoreTarget) -> Result<RestoreRequest, Status> {
        let pb::RestoreTarget { creation, replaces, size_bytes: _, keep_open: _, keep_users: _, keep_history } = target;
        if creation.as_ref().is_some_and(|creation| creation.include_cluster) {
            return Err(rejection(Reason::Invalid, "a restore cannot have `include_cluster`; call GetCluster"));
        }

        if *keep_history && replaces.is_some() {
            return Err(rejection(Reason::Invalid, "`keep_history` needs a new name, because clients have seen the revisions of this one"));
        }

        let mut creation = creation.clone().map(AdminRequest::try_from).transpose().map_err(directory_error_status)?;
        if let Some(creation) = &mut creation {
            creation.omit_default_kind(self.shared.directory.default_kind());
        }
        let Some(AdminRequest::CreateNamespace { id, name, kind, strategy, is_per_key, spec, members }) = creation else {
            return Err(rejection(Reason::Invalid, "the target of the restore needs `creation`"));
        };
        Ok(RestoreRequest {
            id,
            name,
            replaces: replaces.map(GroupId),
            node: self.shared.name.clone(),
            configuration: Configuration { kind, strategy: self.strategy_name(&strategy), ..Configuration::default() },
            is_per_key,
            spec,
            members,
            wall_ms: UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64,
            revision_min: if *keep_history { RestoreRequest::KEPT_REVISIONS } else { 0 },
        })
    }
}

/// A snapshot begins with the replica's entries and a store's users. Only those are held in memory. If `keeps_users` is
/// `None`, the snapshot's origin decides it.
fn store_snapshot(
    upload: &mut Upload,
    stream: impl Read,
    name: &str,
    mut cluster: RunningClusterUsers,
    keeps_users: Option<bool>,
    user_source: &UserSource,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let reader = SnapshotReader::new(stream)?;
    let saved_id = reader.header().group;
    let mut entries = reader.peekable();
    let is_store = upload.kind() == "store";
    let is_store_shard = cluster.directory.route_of(name).is_some_and(|(route, _)| route.has_stores);
    let end_key = if is_store { stored_key(USERS_END_KEY) } else { stored_key(&[]) };
    let head = std::iter::from_fn(|| entries.next_if(|entry| !entry.as_ref().is_ok_and(|(key, _)| *key >= end_key)));
    let head = head.collect::<Result<Vec<_>, _>>()?;
    let configuration = configuration_of(&head)?.ok_or("the snapshot has no membership")?;

    // Every cluster's `default` has the same id, so a disk must show that the cluster is the same too.
    let is_own_snapshot = cluster.replaces.is_some_and(|id| id.is_related_to(saved_id)) && shares_disk(&configuration, &cluster.directory);
    let present = if is_store && keeps_users.unwrap_or(is_own_snapshot) { Some(user_source.read()?) } else { None };
    cluster.present.clone_from(&present);

    let mut head = BTreeMap::from_iter(head);
    if is_store {
        let mut users = head.iter().filter_map(|(key, value)| Some((machine_key(key)?, value.clone()))).collect();
        UserPolicy::RunningCluster(cluster).apply(&mut users)?;
        head.retain(|key, _| machine_key(key).is_none());
        head.extend(users.into_iter().map(|(key, value)| (stored_key(&key), value)));
    }
    let (shard_key, mut is_same_shard) = (stored_key(SHARD_STATE_KEY), false);
    let entries = entries.inspect(|entry| {
        if let Ok((key, value)) = entry
            && *key == shard_key
        {
            is_same_shard = is_store && ShardAssignment::from_bytes(value).is_ok_and(|shard| shard.namespace == name);
        }
    });
    upload.write(configuration, head.into_iter().map(Ok).chain(entries))?;
    if !is_same_shard && is_store_shard {
        return Err(format!("`{name}` is a shard, and another namespace's snapshot would give it foreign keys").into());
    }
    if let Some(present) = &present {
        user_source.check_unchanged(present)?;
    }
    Ok(())
}

/// Whether a saved member's disk belongs to one of the cluster's nodes.
fn shares_disk(saved: &Configuration, directory: &Directory) -> bool {
    let mut disks = saved.members.iter().map(|member| member.incarnation).filter(|disk| *disk != 0);
    disks.any(|disk| directory.nodes.values().any(|node| node.incarnation == disk))
}

async fn next_message(messages: &mut Streaming<pb::RestoreNamespaceRequest>) -> Result<Option<pb::RestoreNamespaceRequest>, Status> {
    let result = tokio::time::timeout(IDLE_TIMEOUT, messages.message()).await;
    result.map_err(|_| Status::unavailable(format!("the upload sent nothing for {IDLE_TIMEOUT:?}")))?
}

fn to_status<T>(result: Result<T, AdminError>) -> Result<T, Status> {
    split_rejection(result)?.map_err(directory_error_status)
}

struct ChunkReader {
    chunk: Bytes,
    chunks: mpsc::Receiver<Bytes>,
}

impl Read for ChunkReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            let Some(chunk) = self.chunks.blocking_recv() else { return Ok(0) };
            self.chunk = chunk;
        }
        (&mut self.chunk).reader().read(buffer)
    }
}
