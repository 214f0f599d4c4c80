//! The Maintenance service.

use concur_kv::{Alarm, AlarmKind, Answer, Command, HashAnswer, Query, Reply, Revision};
use concur_kv_grpc::denial_status;
use concur_kv_service::alarm_name;
use concur_proto::etcdserverpb as pb;
use concur_proto::etcdserverpb::alarm_request::AlarmAction;
use concur_proto::etcdserverpb::downgrade_request::DowngradeAction;
use concur_proto::etcdserverpb::maintenance_server::Maintenance;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::{ETCD_VERSION, Etcd, RequestContext, errors, full_read_footprint, kv_error_status, rejection_status, unexpected_reply};
use crate::metrics::Call;
use concur_kv_service::StoreRequestError;
use concur_node::handle::Level;

/// JSON omits a zero hash, so from this feature level on an empty store reports the hash of etcd's empty store.
const NONZERO_HASH_FEATURE_LEVEL: u32 = 4;
const EMPTY_HASH: u32 = 1_084_519_789;

concur_kv_grpc::grpc_service!(
    impl Maintenance for Etcd {
        type SnapshotStream = ReceiverStream<Result<pb::SnapshotResponse, Status>>;

        async fn alarm(&self, request: Request<pb::AlarmRequest>) -> Result<Response<pb::AlarmResponse>, Status> {
            self.meter(Call::Alarm, &request).run(self.handle_alarm(request)).await
        }

        async fn status(&self, request: Request<pb::StatusRequest>) -> Result<Response<pb::StatusResponse>, Status> {
            self.meter(Call::Status, &request).run(self.handle_status(request)).await
        }

        async fn defragment(&self, request: Request<pb::DefragmentRequest>) -> Result<Response<pb::DefragmentResponse>, Status> {
            let response = async {
                self.authorize_request(Call::Defragment, &request).await?;
                self.store.defragment().await.map_err(|rejection| match rejection {
                    StoreRequestError::NoSpace if self.store.serving_state().is_disk_full() => Status::resource_exhausted(
                        "concur: the disk has no space for a second copy of the state. Free space on the file system, or delete and compact \
                         keys and then restart this member, which reuses the space in its file",
                    ),
                    rejection => rejection_status(rejection),
                })?;
                Ok(Response::new(pb::DefragmentResponse { header: None }))
            };
            self.meter(Call::Defragment, &request).run(response).await
        }

        async fn hash(&self, request: Request<pb::HashRequest>) -> Result<Response<pb::HashResponse>, Status> {
            let response = async {
                let (answer, hash) = self.hash_at(0, &self.authorize_request(Call::Hash, &request).await?).await?;
                Ok(Response::new(pb::HashResponse { header: self.header(answer.revision), hash }))
            };
            self.meter(Call::Hash, &request).run(response).await
        }

        async fn hash_kv(&self, request: Request<pb::HashKvRequest>) -> Result<Response<pb::HashKvResponse>, Status> {
            let response = async {
                let (answer, hash) = self.hash_at(request.get_ref().revision, &self.authorize_request(Call::HashKv, &request).await?).await?;
                Ok(Response::new(pb::HashKvResponse {
                    header: self.header(answer.revision),
                    hash,
                    compact_revision: answer.compacted.0,
                    hash_revision: answer.hash_revision.0,
                }))
            };
            self.meter(Call::HashKv, &request).run(response).await
        }

        async fn snapshot(&self, request: Request<pb::SnapshotRequest>) -> Result<Response<ReceiverStream<Result<pb::SnapshotResponse, Status>>>, Status> {
            let snapshot = async {
                let was_protected = self.store.serving_state().auth().is_enabled();
                let mut caller = self.authorize_snapshot(&request).await?;
                let destination = concur_kv_grpc::backup_destination(request.metadata())?;
                let admission = async {
                    // The member may have learnt only while it caught up that auth is enabled.
                    if !was_protected && self.store.serving_state().auth().is_enabled() {
                        caller = self.authorize_snapshot(&request).await?;
                    }
                    let Some(hosting) = &self.hosting else { return Ok(None) };
                    hosting.access.admit_backup(&hosting.group, &destination, &caller).await.map_err(denial_status).map(Some)
                };
                self.handle_snapshot(request.metadata(), admission).await
            };
            self.meter(Call::Snapshot, &request).run_unsized(snapshot).await
        }

        async fn move_leader(&self, request: Request<pb::MoveLeaderRequest>) -> Result<Response<pb::MoveLeaderResponse>, Status> {
            let transfer = async {
                let context = self.authorize_request(Call::MoveLeader, &request).await?;
                self.transfer_leadership(&context, request.get_ref().target_id).await?;
                Ok(Response::new(pb::MoveLeaderResponse { header: None }))
            };
            self.meter(Call::MoveLeader, &request).run(transfer).await
        }

        async fn downgrade(&self, request: Request<pb::DowngradeRequest>) -> Result<Response<pb::DowngradeResponse>, Status> {
            self.meter(Call::Downgrade, &request).run(self.handle_downgrade(request)).await
        }
    }
);

impl Etcd {
    async fn handle_alarm(&self, request: Request<pb::AlarmRequest>) -> Result<Response<pb::AlarmResponse>, Status> {
        let call = if request.get_ref().action == AlarmAction::Get as i32 { Call::Status } else { Call::Alarm };
        let context = self.authorize_request(call, &request).await?;
        let request = request.into_inner();
        let kind = match pb::AlarmType::try_from(request.alarm) {
            Ok(pb::AlarmType::None) => None,
            Ok(pb::AlarmType::Nospace) => Some(AlarmKind::NoSpace),
            Ok(pb::AlarmType::Corrupt) => Some(AlarmKind::Corrupt),
            Err(_) => return Err(Status::invalid_argument("concur: unknown alarm type")),
        };
        let alarm = kind.map(|kind| Alarm { member: request.member_id, kind });
        let command = match (AlarmAction::try_from(request.action), alarm) {
            (Ok(AlarmAction::Activate), Some(alarm)) => Some(Command::AlarmArm { alarm }),
            (Ok(AlarmAction::Deactivate), Some(alarm)) => Some(Command::AlarmDisarm { alarm }),
            (Ok(_), _) => None,
            (Err(_), _) => return Err(Status::invalid_argument("concur: unknown alarm action; expected GET, ACTIVATE or DEACTIVATE")),
        };
        let (revision, alarms) = match command {
            Some(command) => match self.execute(command, &context).await? {
                Reply::Alarms { revision, alarms } => (revision, alarms),
                _ => return Err(unexpected_reply()),
            },
            None => match self.query(Query::Alarms, Level::Strong, &context).await? {
                Answer::Alarms { revision, alarms } => (revision, alarms),
                _ => return Err(unexpected_reply()),
            },
        };
        // Activating or deactivating the alarm type `NONE` changes nothing and lists nothing.
        let should_list_alarms = request.action == AlarmAction::Get as i32 || kind.is_some();
        let alarms = if should_list_alarms { alarms } else { Vec::new() };
        let matching_alarms = alarms.into_iter().filter(|alarm| kind.is_none_or(|kind| kind == alarm.kind)).map(|alarm| pb::AlarmMember {
            member_id: alarm.member,
            alarm: match alarm.kind {
                AlarmKind::NoSpace => pb::AlarmType::Nospace,
                AlarmKind::Corrupt => pb::AlarmType::Corrupt,
            } as i32,
        });
        Ok(Response::new(pb::AlarmResponse { header: self.header(revision), alarms: matching_alarms.collect() }))
    }

    /// Validates a downgrade as etcd does: the target must be the previous minor version. No Concur format depends on that version, so
    /// enabling a downgrade is rejected and none is ever in progress. As in etcd, cancelling succeeds anyway.
    async fn handle_downgrade(&self, request: Request<pb::DowngradeRequest>) -> Result<Response<pb::DowngradeResponse>, Status> {
        let context = self.authorize_request(Call::Downgrade, &request).await?;
        let request = request.into_inner();
        let action = DowngradeAction::try_from(request.action).map_err(|_| Status::unknown("etcdserver: unknown method"))?;
        let target_version = match action {
            DowngradeAction::Cancel => None,
            _ => Some(parse_major_minor(&request.version).ok_or(errors::BAD_DOWNGRADE_FORMAT)?),
        };
        let revision = self.read(Level::Strong, self.store.metadata_footprint(), &context, concur_kv::Kv::revision).await?;
        let (major, minor) = parse_major_minor(ETCD_VERSION).unwrap_or_default();
        match (action, target_version) {
            (_, Some(target_version)) if target_version != (major, minor - 1) => Err(errors::INVALID_DOWNGRADE_TARGET.into()),
            (DowngradeAction::Enable, _) => Err(Status::failed_precondition(
                "concur: there is no older version to downgrade to; snapshots can be restored in older etcd versions",
            )),
            _ => Ok(Response::new(pb::DowngradeResponse { header: self.header(revision), version: format!("{major}.{minor}") })),
        }
    }

    /// Reports this member's local status, without contacting its peers.
    async fn handle_status(&self, request: Request<pb::StatusRequest>) -> Result<Response<pb::StatusResponse>, Status> {
        let context = self.authorize_request(Call::Status, &request).await?;
        let store = match self.query(Query::Status, Level::Eventual, &context).await? {
            Answer::Status(store) => store,
            _ => return Err(unexpected_reply()),
        };
        let node_status = self.store.status().await.map_err(rejection_status)?;
        // Both indexes report the applied position. A count of proposals could decrease, because proposals may be dropped.
        let index = node_status.applied_index();
        let mut errors = node_status.errors;
        if node_status.leader == 0 {
            errors.push("etcdserver: no leader".into());
        }
        errors.extend(store.alarms.iter().map(|alarm| format!("memberID:{} alarm:{} ", alarm.member, alarm_name(alarm.kind))));
        Ok(Response::new(pb::StatusResponse {
            header: self.header(store.revision),
            version: ETCD_VERSION.into(),
            db_size: node_status.storage_bytes as i64,
            leader: node_status.leader,
            raft_index: index,
            raft_term: node_status.term,
            raft_applied_index: index,
            errors,
            // Even an empty store uses one page.
            db_size_in_use: node_status.storage_used_bytes.max(node_status.storage_bytes.min(4096)) as i64,
            is_learner: node_status.is_observer,
            storage_version: ETCD_VERSION.into(),
            db_size_quota: store.quota_bytes as i64,
            downgrade_info: Some(pb::DowngradeInfo::default()),
        }))
    }

    /// Returns the store's hash result, and the hash folded to 32 bits.
    async fn hash_at(&self, revision: i64, context: &RequestContext) -> Result<(HashAnswer, u32), Status> {
        let Answer::Hash(mut answer) = self.query(Query::HashAt { revision: Revision(revision) }, Level::Eventual, context).await? else {
            return Err(unexpected_reply());
        };
        // All members must report the same hash, also while some run a release without feature levels.
        let feature_level = self.store.status().await.map_err(rejection_status)?.feature_level;
        if feature_level == 0 {
            let hash_revision = Revision(revision);
            answer = self
                .read(Level::Eventual, full_read_footprint(), context, move |kv| kv.hash_of_history_at(hash_revision))
                .await?
                .map_err(kv_error_status)?;
        }
        let hash = match fold_to_u32(answer.hash) {
            0 if feature_level >= NONZERO_HASH_FEATURE_LEVEL => EMPTY_HASH,
            hash => hash,
        };
        Ok((answer, hash))
    }
}

/// Parses `major.minor` or `major.minor.patch`.
fn parse_major_minor(text: &str) -> Option<(u64, u64)> {
    let numbers = text.split_once(['-', '+']).map_or(text, |(numbers, _)| numbers);
    let numbers: Vec<u64> = numbers.split('.').map(|number| number.parse().ok()).collect::<Option<_>>()?;
    match numbers[..] {
        [major, minor] | [major, minor, _] => Some((major, minor)),
        _ => None,
    }
}

fn fold_to_u32(hash: u64) -> u32 {
    (hash ^ (hash >> 32)) as u32
}
