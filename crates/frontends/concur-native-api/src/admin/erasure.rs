//! An erasure in one call. The namespace erases the keys from its state, and the directory, which must not learn them, orders the scrubs.

use super::cluster::DirectoryCall;
use super::operation::OperationHandle;
use super::tree_erasure::{Deletion, TreeErasure};
use super::{CallResult, Reason, id_or_random, or_default, pb};
use crate::NativeFrontend;
use crate::access::{credentials_of, store_of};
use crate::tree_access::tree_of;
use bytes::Bytes;
use concur_access::AdminScope;
use concur_base::{ErrorCause, GroupId, Level, Wire};
use concur_directory::{AdminRequest, AuditEvent, ClusterView};
use concur_kv::purge::ErasureMatch;
use concur_kv::{Answer, Command, KvError, Query, RangeQuery, Reply};
use concur_kv_grpc::{erasure_status, kv_error_status, namespace_response, rejection};
use concur_kv_service::erasure::ErasureStore;
use concur_node::GroupEntry;
use concur_proto::cause::CauseMetadata;
use concur_proto::concur::v1::concur_server::Concur;
use concur_proto::concur::v1::{ExecuteRequest, ReadRequest};
use std::time::Instant;
use tonic::{Request, Response, Status};

impl NativeFrontend {
    pub(super) async fn handle_erase(&self, mut request: Request<pb::EraseRequest>) -> CallResult<pb::EraseResponse> {
        let message = request.get_ref().clone();
        let &pb::EraseRequest { ref namespace, namespace_id, erasure_id, ref key, range_end: _, prefix: _, dry_run, include_cluster } =
            &message;
        let group = self.find_hosted_group(&request, namespace, namespace_id).await?;
        let (name, id) = (&group.name, id_or_random(erasure_id));
        let call = self.directory_call(&request).for_tenant(name).with_options(dry_run, include_cluster);

        // Nothing is deleted unless the directory would accept the order.
        let order = AdminRequest::Erase { id, name: name.clone(), epoch: 0, key_count: 0, revision: 0 };
        let preview = call.request(order, true).await?.into_view();
        let range_end = checked_range_end(&group, key, &message.range_end, message.prefix)?;
        let tree_erasure = tree_of(&group).map(|tree| TreeErasure::new(tree, &message, self.shared.request_timeout)).transpose()?;
        // The dry run above needs less, and unlike a store, a tree does not check its command's author.
        let credentials = credentials_of(&request);
        if tree_erasure.is_some() && !self.shared.access.authenticator.is_tenant_root(&group, &credentials).await {
            self.authorize_directory(&credentials, AdminScope::Cluster).await?;
        }

        let count = async || match &tree_erasure {
            Some(erasure) => erasure.count().await,
            None => self.count_keys(&request, name, range_end.clone()).await,
        };
        if let Some(response) = call.find_repetition(name, group.id, erasure_id).await? {
            // Without a record of the first call, keys that exist now may be new ones, or ones that it never named.
            let is_repetition = match self.shared.recent_erasures.has_range(id, key, &range_end) {
                Some(has_range) => has_range,
                None => count().await? == 0,
            };
            return if is_repetition { Ok(response) } else { Err(reused_id()) };
        }
        let found = self.match_erasure(&group, key.clone(), range_end.clone()).await?;
        if dry_run {
            // Counting checks the caller's permission, as the store does before it refuses a real erasure.
            let key_count = count().await?;
            if found == ErasureMatch::PrefixAsKey {
                return Err(kv_error_status(KvError::PrefixAsKey));
            }
            return Ok(call.describe_erasure(name, id, key_count, 0, preview));
        }
        if let Some(erasure) = &tree_erasure {
            erasure.count().await?;
        }

        if !preview.has_directory {
            call.send(AdminRequest::Bootstrap).await?;
        }
        // The first call may have deleted the keys without ordering the scrubs. The store never refuses the range that has only its key.
        let is_repetition = self.shared.recent_erasures.has_range(id, key, &range_end) == Some(true);
        let range_end = if is_repetition && found == ErasureMatch::PrefixAsKey { [&key[..], &[0]].concat().into() } else { range_end };

        request.metadata_mut().insert(concur_proto::metadata::NAMESPACE_ID, group.id.0.into());
        *request.get_mut() = pb::EraseRequest { namespace: name.clone(), erasure_id: id, range_end, ..message };
        // A client that disconnects must not leave deleted keys without an order to scrub.
        let task = tokio::spawn(self.clone().erase_and_order_scrubs(request, tree_erasure));
        let mut response = task.await.map_err(|_| Status::unknown("the node is stopping; repeat the call"))??;

        let result = response.get_mut();
        result.found_nothing = result.key_count == 0 && found != ErasureMatch::Versions && !is_repetition;
        Ok(response)
    }

    /// A tree has no history, so it has nothing beside the nodes that an erasure deletes.
    async fn match_erasure(&self, group: &GroupEntry, key: Bytes, range_end: Bytes) -> Result<ErasureMatch, Status> {
        let Some(store) = ErasureStore::of(group, &self.shared.directory, self.shared.request_timeout) else {
            return Ok(ErasureMatch::Nothing);
        };
        let (found, _) = store.read(Level::Strong, move |kv| kv.match_erasure(&key, &range_end)).await.map_err(erasure_status)?;
        Ok(found)
    }

    async fn erase_and_order_scrubs(
        self,
        request: Request<pb::EraseRequest>,
        tree_erasure: Option<TreeErasure>,
    ) -> CallResult<pb::EraseResponse> {
        let Deletion { epoch, count, revision } = match tree_erasure {
            Some(erasure) => erasure.delete().await?,
            None => self.delete_keys(&request).await?,
        };
        let message = request.get_ref();
        self.shared.recent_erasures.record(message.erasure_id, &message.key, &message.range_end);
        let call = self.directory_call(&request).with_options(false, message.include_cluster);
        call.order_scrubs(&message.namespace, message.erasure_id, epoch, count, revision).await.map_err(|status| {
            Status::unknown(format!("the keys are deleted, but may still be in the files; repeat the call: {}", status.message()))
        })
    }

    async fn count_keys(&self, request: &Request<pb::EraseRequest>, namespace: &str, range_end: Bytes) -> Result<u64, Status> {
        let range = RangeQuery { key: request.get_ref().key.clone(), range_end, count_only: true, ..RangeQuery::default() };
        let read = ReadRequest { namespace: namespace.into(), query: Query::Range(range.clone()).to_bytes(), ..Default::default() };
        let answer = match self.read(with_message(request, read)).await {
            Err(status) if ErrorCause::attached_to(&status) == Some(ErrorCause::ReadOnlyShard) => {
                return self.count_moved_keys(namespace, range).await;
            }
            response => response?.into_inner().answer,
        };
        match Reply::from_bytes(&answer) {
            Ok(Reply::Read(Answer::Range(range))) => Ok(range.count),
            Ok(Reply::Read(Answer::Refused(error)) | Reply::Refused(error)) => Err(kv_error_status(error)),
            _ => Err(unexpected_reply()),
        }
    }

    /// A moved shard still has keys to erase. Only a user who may read them gets its refusal.
    async fn count_moved_keys(&self, namespace: &str, range: RangeQuery) -> Result<u64, Status> {
        let (group, deadline) = (self.find_group(namespace).await?, Instant::now() + self.shared.request_timeout);
        let store = store_of(&group).ok_or_else(unexpected_reply)?;
        let answer = store.read(Level::Eventual, range.footprint(), deadline, move |kv| kv.range(&range)).await;
        Ok(answer.map_err(concur_kv_grpc::rejection_status)?.map_err(kv_error_status)?.count)
    }

    async fn delete_keys(&self, request: &Request<pb::EraseRequest>) -> Result<Deletion, Status> {
        let pb::EraseRequest { namespace, key, range_end, .. } = request.get_ref().clone();
        let command = Command::Erase { key, range_end }.to_bytes();
        let execution = with_message(request, ExecuteRequest { namespace, command, ..Default::default() });
        let reply = self.execute(execution).await?.into_inner();
        let (erased, stamp) = match (Reply::from_bytes(&reply.reply), reply.stamp) {
            (Ok(Reply::DeleteRange(erased)), Some(stamp)) => (erased, stamp),
            (Ok(Reply::Refused(KvError::Malformed)), _) => {
                return Err(rejection(Reason::NotReady, "erasing keys needs feature level 4; upgrade every member of the namespace first"));
            }
            (Ok(Reply::Refused(error)), _) => return Err(kv_error_status(error)),
            _ => return Err(unexpected_reply()),
        };
        Ok(Deletion { epoch: stamp.epoch, count: erased.deleted, revision: erased.revision.0.unsigned_abs() })
    }
}

impl DirectoryCall<'_> {
    pub(super) async fn scrub(self, message: &pb::ScrubRequest) -> CallResult<pb::EraseResponse> {
        let &pb::ScrubRequest { ref namespace, erasure_id, epoch, key_count, revision, dry_run, include_cluster } = message;
        let (name, id) = (or_default(namespace), id_or_random(erasure_id));
        let call = self.for_tenant(name).with_options(dry_run, include_cluster);
        let preview = call.request(AdminRequest::Erase { id, name: name.into(), epoch, key_count, revision }, true).await?.into_view();
        let is_other_result = |first: &pb::EraseResponse| ![(0, 0), (first.key_count, first.revision)].contains(&(key_count, revision));
        match call.find_repetition(name, call.find_namespace(&preview, name).await?.id, erasure_id).await? {
            Some(response) if is_other_result(response.get_ref()) => Err(reused_id()),
            Some(response) => Ok(response),
            None => call.order_scrubs(name, id, epoch, key_count, revision).await,
        }
    }

    /// The response to an erasure whose id the audit log already has.
    async fn find_repetition(&self, name: &str, group: GroupId, id: u64) -> Result<Option<Response<pb::EraseResponse>>, Status> {
        if id == 0 {
            return Ok(None);
        }
        let Some(entry) = self.frontend.find_erasure(id).await? else { return Ok(None) };
        match entry.event {
            AuditEvent::KeysErased { key_count, revision, .. } if entry.namespace_id == group.0 => {
                Ok(Some(self.describe_erasure(name, id, key_count, revision, self.list().await?)))
            }
            _ => Err(rejection(Reason::AlreadyExists, "another namespace has used this `erasure_id`; choose a random one")),
        }
    }

    async fn order_scrubs(&self, name: &str, id: u64, epoch: u64, key_count: u64, revision: u64) -> CallResult<pb::EraseResponse> {
        let view = self.send(AdminRequest::Erase { id, name: name.into(), epoch, key_count, revision }).await?;
        Ok(self.describe_erasure(name, id, key_count, revision, view))
    }

    fn describe_erasure(&self, name: &str, id: u64, key_count: u64, revision: u64, view: ClusterView) -> Response<pb::EraseResponse> {
        let operation = self.operation(&OperationHandle::Erasure { namespace: name.into(), id }, &view);
        let namespace_id = view.namespace(name).map(|namespace| namespace.id);
        let message =
            pb::EraseResponse { erasure_id: id, key_count, revision, operation, cluster: self.cluster(view), found_nothing: false };
        match namespace_id {
            Some(namespace_id) => namespace_response(namespace_id, message),
            None => Response::new(message),
        }
    }
}

/// The end of the range to erase. An empty prefix is rejected, so that a forgotten `key` cannot erase the whole store.
pub(super) fn checked_range_end(group: &GroupEntry, key: &Bytes, range_end: &Bytes, is_prefix: bool) -> Result<Bytes, Status> {
    if store_of(group).is_none() && tree_of(group).is_none() {
        return Err(rejection(
            Reason::Invalid,
            format!("the namespace `{}` is not a key-value store or a tree, so it has no keys to erase", group.name),
        ));
    }
    match (key.is_empty(), is_prefix, range_end.is_empty()) {
        (true, ..) => Err(rejection(Reason::Invalid, KvError::EmptyKey.text())),
        (_, true, false) => Err(rejection(Reason::Invalid, "set either `prefix` or `range_end`")),
        (_, true, true) => Ok(concur_base::helpers::prefix_end(key).into()),
        (_, false, _) => Ok(range_end.clone()),
    }
}

/// Another request with the same credentials.
fn with_message<T>(request: &Request<pb::EraseRequest>, message: T) -> Request<T> {
    Request::from_parts(request.metadata().clone(), request.extensions().clone(), message)
}

pub(super) fn reused_id() -> Status {
    let reason = "an earlier erasure has this `erasure_id`, and nothing more was erased. If this call repeats it, the keys in its range were \
                  written later; for other keys, choose a new random id";
    rejection(Reason::AlreadyExists, reason)
}

fn unexpected_reply() -> Status {
    Status::internal("the store returned an unexpected type of reply")
}
